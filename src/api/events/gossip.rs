//! Conversion of gossip events into log events.

use overlay::gossip::Event;
use overlay::subnet::Conflict;

use super::{Code, EventLog};

/// Emits the log event for a gossip event.
pub fn log_gossip(log: &EventLog, event: &Event) {
    match event {
        Event::MemberUp { id, name, underlay } => {
            let about: [(&str, &dyn ToString); 3] =
                [("node", name), ("id", id), ("underlay", underlay)];
            log.emit(Code::NodeUp, format!("node {name} is up"), &about);
        }
        Event::MemberDown { id, name } => {
            let about: [(&str, &dyn ToString); 2] = [("node", name), ("id", id)];
            log.emit(Code::NodeUnreachable, format!("node {name} is unreachable"), &about);
        }
        Event::MemberLeft { id, name } => {
            let about: [(&str, &dyn ToString); 2] = [("node", name), ("id", id)];
            log.emit(Code::NodeLeft, format!("node {name} has left"), &about);
        }
        Event::Synced { with } => log.emit(Code::Synced, "the map is complete", &[("with", with)]),
        Event::LeaseClaimed { prefix } => {
            log.emit(Code::LeaseClaimed, "lease claimed", &[("prefix", prefix)]);
        }
        Event::ClusterJoined { former, origin } => {
            let text = "this node's cluster is merging into a separately bootstrapped one: overlapping \
             subnets are resolved by lease precedence (see `weft leases`)";
            log.emit(Code::ClusterJoined, text, &[("former", former), ("origin", origin)]);
        }
        Event::LeaseHeld { prefix } => {
            log.emit(Code::LeaseHeld, "lease held", &[("prefix", prefix)]);
        }
        Event::LeaseLost { prefix, winner, held: true } => {
            let text = "lease lost to a better claim: existing pods keep their addresses unless the \
             winner has allocated them; new pods get addresses from another lease";
            log.emit(Code::LeaseLost, text, &[("prefix", prefix), ("winner", winner)]);
        }
        Event::LeaseLost { prefix, winner, held: false } => {
            let text = "another node has a better claim; claiming another subnet";
            log.emit(Code::LeaseYielded, text, &[("prefix", prefix), ("winner", winner)]);
        }
        Event::LeaseUnproven { prefix } => {
            let text = "the saved lease is not used until it is confirmed to be free";
            log.emit(Code::LeaseUnproven, text, &[("prefix", prefix)]);
        }
        Event::LeaseReleased { prefix, why } => {
            let text = format!("lease released: {}", why.describe());
            log.emit(Code::LeaseReleased, text, &[("prefix", prefix)]);
        }
        Event::LeaseBlocked { prefix, by } => {
            let text = "this node's fixed subnet is also fixed for another node, which holds it: \
             change one of the two";
            log.emit(Code::LeaseBlocked, text, &[("prefix", prefix), ("by", by)]);
        }
        Event::LeaseExhausted { v6 } => {
            let family = if *v6 { "IPv6" } else { "IPv4" };
            let text = format!("no {family} subnet is free in the cluster range");
            log.emit(Code::LeaseExhausted, text, &[]);
        }
        Event::ExceptionsLeftOut { left_out } => {
            let text =
                "more pods have addresses from a lost lease than can be advertised: restart them";
            log.emit(Code::ExceptionsLeftOut, text, &[("left_out", left_out)]);
        }
        Event::Conflict(conflict) => {
            let code = match conflict {
                Conflict::Identity { .. } => Code::ConflictIdentity,
                Conflict::Address { .. } => Code::ConflictAddress,
                Conflict::Lease { .. } => Code::ConflictLease,
                Conflict::Exception { .. } => Code::ConflictException,
            };
            log.emit(code, format!("conflict: {conflict}"), &[]);
        }
        Event::ConflictResolved(conflict) => {
            log.emit(Code::ConflictResolved, format!("resolved: {conflict}"), &[]);
        }
        Event::SeedUnreachable { address, unanswered } => {
            let about: [(&str, &dyn ToString); 2] =
                [("address", address), ("unanswered", unanswered)];
            let text = "a seed, or a peer from before the restart, does not answer; retrying";
            log.emit(Code::SeedUnreachable, text, &about);
        }
        Event::AddressTranslated { claimed, seen } => {
            let text = "a node's gossip arrives from a different address than it advertises: there is \
             NAT between the nodes, or it selected the wrong interface; set address under \
             [underlay] there";
            log.emit(Code::AddressTranslated, text, &[("claimed", claimed), ("seen", seen)]);
        }
        Event::Stranger(peer) => {
            let reason = peer.reason.name();
            let about: [(&str, &dyn ToString); 2] =
                [("address", &peer.address), ("reason", &reason)];
            log.emit(Code::Stranger, format!("gossip rejected: {peer}"), &about);
        }
        Event::Slept { gap } => {
            log.emit(Code::Slept, format!("this process was stalled for {gap:.1?}"), &[]);
        }
        Event::MemoryRecovered { version } => {
            let text = "the cluster has a newer record of this node than its own state directory";
            log.emit(Code::MemoryRecovered, text, &[("version", version)]);
        }
    }
}
