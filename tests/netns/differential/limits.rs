//! The differences that `docs/limits.md` states.
//!
//! The generated exchanges do not meet these others:
//!
//! - A pod cannot be a next hop, because the switch accepts only a pod's own source addresses.
//! - NodePorts are only on primary addresses, so that a public interface does not expose them.
//! - The Service range has no external host, so that traffic for a deleted Service does not leave the cluster.
//! - A socket that is bound to an interface misses `weft0`, which is the way to all pods and cluster IPs.
//! - An endpoint cannot be a NodePort, because a connection is load balanced only once, on the node that applies
//!   its client's policies.

use std::io::ErrorKind;

use lab::Family;

use super::exchange::{Action, Exchange, Frontend, Host, Target};
use super::sockets::Event;

/// What the two sides have seen of one exchange.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub(super) exchange: &'a Exchange,
    pub(super) linux: &'a [Event],
    pub(super) weft: &'a [Event],
}

impl Comparison<'_> {
    /// An event without a counterpart follows the end of the other side, which differs and has been judged.
    pub(super) fn is_acceptable(&self) -> bool {
        let exchange = self.exchange;
        let mut pairs =
            self.linux.iter().zip(self.weft).map(|(&linux, &weft)| Pair { exchange, linux, weft });
        pairs
            .all(|pair| pair.linux == pair.weft || LIMITS.iter().any(|limit| (limit.covers)(&pair)))
    }
}

/// The events at the same step of an exchange.
struct Pair<'a> {
    exchange: &'a Exchange,
    linux: Event,
    weft: Event,
}

struct Limit {
    /// How the manual begins to state it.
    words: &'static str,
    covers: fn(&Pair<'_>) -> bool,
}

const LIMITS: [Limit; 8] = [
    Limit { words: "A server sees its real client", covers: keeps_the_client },
    Limit {
        words: "An endpoint on a node's own network sees",
        covers: hides_the_client_from_a_host,
    },
    Limit { words: "A TFTP server also sees", covers: hides_the_client_from_tftp },
    Limit { words: "Every Service has the pods' MTU", covers: has_the_mtu_of_pods },
    Limit { words: "The switch counts as a router", covers: counts_other_hops },
    Limit {
        words: "A node's datagram for a Service without endpoints",
        covers: refuses_differently,
    },
    Limit { words: "Some exchanges work only under Weft", covers: works_without_nat },
    Limit { words: "Conntrack helpers do not apply to those", covers: has_no_helpers },
];

const EXPIRED: Event = Event::Error(ErrorKind::HostUnreachable);

fn keeps_the_client(pair: &Pair<'_>) -> bool {
    let Exchange { client, target, .. } = *pair.exchange;
    let is_masqueraded = matches!(pair.linux, Event::Client(Some(Host::Node1 | Host::Node2)));
    let is_nearer = matches!(pair.weft, Event::Client(Some(seen)) if seen == client || Some(seen) == client.node());
    let is_in_cluster = target.server().is_some_and(|server| server.node().is_some());
    is_masqueraded && is_nearer && (is_in_cluster || pair.weft == Event::Client(client.node()))
}

/// Without SNAT, the endpoint's replies would miss the switch.
fn hides_the_client_from_a_host(pair: &Pair<'_>) -> bool {
    let is_host = |seen| pair.exchange.target.server() == Some(seen) && Host::NODES.contains(&seen);
    pair.is_for_service()
        && matches!(pair.linux, Event::Client(_))
        && matches!(pair.weft, Event::Client(Some(seen)) if is_host(seen))
}

/// All packets for a cluster IP pass `weft0`.
fn has_the_mtu_of_pods(pair: &Pair<'_>) -> bool {
    pair.is_for_service() && pair.weft == Event::TooBig(1450)
}

fn counts_other_hops(pair: &Pair<'_>) -> bool {
    let Exchange { client, target, action, .. } = *pair.exchange;
    let is_local = Host::PODS.contains(&client)
        && target == Target::Direct(Host::Pod)
        && client.node() == Some(Host::Node1);
    let events = [pair.linux, pair.weft];
    matches!(action, Action::Ttl(_))
        && (pair.is_for_service() || is_local)
        && events.contains(&EXPIRED)
        && !events.contains(&Event::Silence)
}

/// Weft rejects the datagram at another place than kube-proxy does.
fn refuses_differently(pair: &Pair<'_>) -> bool {
    // A socket without a peer, as in TFTP, is told of no ICMP error.
    let is_unconnected = pair.exchange.action == Action::Tftp;
    let refusal =
        if is_unconnected { Event::Silence } else { Event::Error(ErrorKind::ConnectionRefused) };
    let unsent = Event::Error(ErrorKind::PermissionDenied);

    let Exchange { client, target, .. } = *pair.exchange;
    match target {
        Target::Service(_, Frontend::ClusterIp) => (pair.linux, pair.weft) == (unsent, refusal),
        Target::Service(_, Frontend::NodePort(node)) if node == client => {
            (pair.linux, pair.weft) == (refusal, unsent)
        }
        Target::Service(..) | Target::Direct(_) => false,
    }
}

fn works_without_nat(pair: &Pair<'_>) -> bool {
    let Exchange { target, family, action, .. } = *pair.exchange;
    let is_large =
        family == Family::V6 && action.is_large() && matches!(action, Action::Datagram { .. });
    let has_answer = action == Action::Tftp && matches!(pair.weft, Event::FromAskedAddress(_));

    // If masquerading happens to draw the client's own port, the answer arrives without reverse NAT.
    let is_lucky = pair.linux == Event::FromAskedAddress(false)
        && pair.weft == Event::FromAskedAddress(true)
        && Host::NODES.contains(&pair.exchange.client);

    // A node that forwards with NAT may drop the rest of an established stream, which Weft delivers intact.
    let is_delivered = matches!(action, Action::Stream { .. })
        && matches!(target, Target::Service(..))
        && pair.weft == Event::Data;

    is_lucky
        || (pair.linux == Event::Silence
            && (has_answer || is_delivered || (is_large && reaches_an_endpoint(target))))
}

/// Whether the target is a NodePort whose traffic policy lets any client's packets in.
fn reaches_an_endpoint(target: Target) -> bool {
    let Target::Service(service, Frontend::NodePort(node)) = target else { return false };
    !service.is_local || service.endpoint.and_then(Host::node) == Some(node)
}

fn has_no_helpers(pair: &Pair<'_>) -> bool {
    let Exchange { client, target, source_port, .. } = *pair.exchange;
    let lacks_snat = match target {
        Target::Service(..) => Host::PODS.contains(&client),
        // An earlier flow to a Service may still have a fixed port.
        Target::Direct(_) => source_port != 0,
    };

    lacks_snat
        && matches!(pair.linux, Event::FromAskedAddress(_))
        && matches!(pair.weft, Event::FromAskedAddress(false) | Event::Silence)
}

fn hides_the_client_from_tftp(pair: &Pair<'_>) -> bool {
    pair.exchange.action == Action::Tftp
        && pair.is_for_service()
        && matches!(pair.linux, Event::Client(_))
        && matches!(pair.weft, Event::Client(Some(Host::Node1 | Host::Node2)))
}

impl Pair<'_> {
    fn is_for_service(&self) -> bool {
        matches!(self.exchange.target, Target::Service(..))
    }
}

#[test]
fn the_manual_states_each_difference() {
    let manual = include_str!("../../../docs/limits.md");
    for Limit { words, .. } in LIMITS {
        assert!(manual.contains(words), "docs/limits.md lacks: {words}");
    }
}
