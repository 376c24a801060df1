//! Conflicts and overlaps among the listeners of a Gateway and its ListenerSets.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use objects::cluster::gateway::ListenerProtocol;

use super::slot::Slot;
use super::status::Problem;
use crate::routing::listener::covering_keys;
use crate::routing::port::Port;
use crate::routing::table::host_key;

const SAME_HOST: &str = "HostnameConflict";

/// The ports and host names that are taken.
#[derive(Debug, Default)]
pub(super) struct Claims(HashMap<Port, (ListenerProtocol, HashSet<Box<str>>)>);

impl Claims {
    /// Adds the listeners of one object. They lose against earlier objects. Among themselves none
    /// wins, as the specification demands.
    pub(super) fn add(&mut self, slots: &mut [Slot]) {
        for slot in slots.iter_mut() {
            if let Some((protocol, hosts)) = self.0.get(&slot.port()) {
                slot.conflict = conflict(slot, *protocol, hosts.contains(&*slot.spec.hostname));
            }
        }
        let remaining = Vec::from_iter((0..slots.len()).filter(|ix| slots[*ix].conflict.is_none()));
        for &ix in &remaining {
            let slot = &slots[ix];
            let others = remaining.iter().filter(|other| **other != ix).map(|other| &slots[*other]);
            let mut rivals = others.filter(|other| other.port() == slot.port());
            slots[ix].conflict = rivals.find_map(|rival| {
                conflict(slot, rival.spec.protocol?, rival.spec.hostname == slot.spec.hostname)
            });
        }
        for (ix, slot) in slots.iter_mut().enumerate() {
            // A host name that no listener wins stays closed, or a wildcard would get its traffic.
            let stalemate = slot
                .conflict
                .as_ref()
                .filter(|problem| problem.reason == SAME_HOST && remaining.contains(&ix));
            match stalemate.zip(slot.listener.as_mut()) {
                Some((problem, listener)) => {
                    Arc::get_mut(&mut listener.settings).expect("no table has it yet").fault =
                        Some(problem.message.clone());
                }
                None => drop(slot.listener.take_if(|_| slot.conflict.is_some())),
            }
            if let Some(listener) = &slot.listener {
                let (_, hosts) = self
                    .0
                    .entry(slot.port())
                    .or_insert_with(|| (listener.settings.protocol, HashSet::default()));
                hosts.insert((*slot.spec.hostname).into());
            }
        }
    }
}

/// Returns the conflict with another listener on the same port.
fn conflict(slot: &Slot, other: ListenerProtocol, has_same_host: bool) -> Option<Problem> {
    let (own, port) = (slot.spec.protocol?, slot.port());
    if own != other && !(own.is_tls() && other.is_tls()) {
        return Some(Problem::new(
            "ProtocolConflict",
            format!("another listener uses {port} for another protocol"),
        ));
    }
    has_same_host.then(|| {
        Problem::new(SAME_HOST, format!("another listener has {port} and the same host name"))
    })
}

/// Marks the TLS listeners for which a client might reuse another listener's connection.
pub(super) fn mark_overlaps<'s>(slots: impl Iterator<Item = &'s mut Slot>) {
    let is_tls = |slot: &&mut Slot| {
        slot.listener.as_ref().is_some_and(|listener| listener.settings.protocol.is_tls())
    };
    let mut slots: Vec<&mut Slot> = slots.filter(is_tls).collect();
    let by_host = overlapping(&slots, |slot| vec![&slot.spec.hostname]);
    let by_certificate = overlapping(&slots, |slot| {
        let certificates =
            slot.listener.iter().flat_map(|listener| &listener.settings.certificates);
        certificates.flat_map(|identity| identity.names.iter()).collect()
    });
    // The second reason takes precedence.
    for (found, reason) in
        [(by_host, "OverlappingHostnames"), (by_certificate, "OverlappingCertificates")]
    {
        for ix in found {
            slots[ix].overlap = Some(Problem::new(
                reason,
                "a request on another listener's connection gets 421, and the client reconnects",
            ));
        }
    }
}

/// Returns the indexes of the listeners that have a name in common with another on their port.
fn overlapping(slots: &[&mut Slot], names: fn(&Slot) -> Vec<&str>) -> HashSet<usize> {
    let mut holders: HashMap<(u16, &str), HashSet<usize>> = HashMap::default();
    for (ix, slot) in slots.iter().enumerate() {
        for name in names(slot) {
            holders.entry((slot.spec.port, host_key(name))).or_default().insert(ix);
        }
    }
    let covering = |&(port, key)| {
        let all = covering_keys(key).filter_map(|wider| holders.get(&(port, wider)));
        HashSet::from_iter(all.flatten().copied())
    };
    holders.keys().map(covering).filter(|all| all.len() > 1).flatten().collect()
}
