//! Which names the daemon looks up on behalf of a pod with domain rules.
//!
//! A pod may keep an address beyond its TTL, or get it from another resolver. It could ask for any
//! of these names itself, so such a lookup allows nothing that its rules do not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use vswitch::pipeline::domains::Client;

/// How long before its end a response is renewed.
const LEAD_S: u32 = 3;

/// The minimum interval between two lookups of the names in a pod's rules.
const RULE_NAMES_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of addresses that are remembered for clients other than local pods.
const RELAYED_MAX: usize = 4096;

/// Maximum number of denied destinations that wait per pod.
const DENIED_MAX: usize = 64;

/// A query to make for a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnLookup {
    pub(crate) pod: IpAddr,
    pub(crate) name: String,
    pub(crate) is_ipv4: bool,
}

#[derive(Debug)]
struct Relayed {
    name: String,
    address: IpAddr,
}

#[derive(Debug, Default)]
pub(super) struct OwnLookups {
    /// The destinations that were denied to each source.
    denied: BTreeMap<IpAddr, BTreeSet<IpAddr>>,
    /// When the names of a source's rules were last due.
    rule_names_at: BTreeMap<IpAddr, Instant>,
    /// The latest responses to other clients, such as a DNS cache on the node. They reveal the
    /// names behind a wildcard.
    relayed: VecDeque<Relayed>,
}

impl OwnLookups {
    pub(super) fn note_denial(&mut self, from: IpAddr, to: IpAddr) {
        let denied = self.denied.entry(from).or_default();
        if denied.len() < DENIED_MAX {
            denied.insert(to);
        }
    }

    pub(super) fn note_relayed(&mut self, name: &str, addresses: impl Iterator<Item = IpAddr>) {
        self.relayed.extend(addresses.map(|address| Relayed { name: name.to_owned(), address }));
        self.relayed.drain(..self.relayed.len().saturating_sub(RELAYED_MAX));
    }

    /// Returns the queries that are due. `pods` are those that have lookups, and `ruled` finds a
    /// pod with domain rules by an address.
    pub(super) fn take_due<'t>(
        &mut self,
        pods: &[IpAddr],
        ruled: impl Fn(IpAddr) -> Option<Client<'t>>,
        now: Instant,
    ) -> BTreeSet<OwnLookup> {
        let mut due = BTreeSet::new();
        let mut add = |pod, name: &str, address: IpAddr| {
            due.insert(OwnLookup { pod, name: name.to_owned(), is_ipv4: address.is_ipv4() });
        };

        for &pod in pods {
            for expiring in ruled(pod).iter().flat_map(|client| client.take_expiring(LEAD_S, now)) {
                add(pod, &expiring.name, expiring.address);
            }
        }

        self.rule_names_at.retain(|_, at| now.duration_since(*at) < RULE_NAMES_INTERVAL);
        for (pod, denied) in std::mem::take(&mut self.denied) {
            let Some(client) = ruled(pod) else { continue };
            for Relayed { name, address } in &self.relayed {
                if denied.contains(address) && client.is_mentioned(name) {
                    add(pod, name, *address);
                }
            }

            if *self.rule_names_at.entry(pod).or_insert(now) == now {
                client.exact_names().for_each(|name| add(pod, name, pod));
            }
        }
        due
    }
}
