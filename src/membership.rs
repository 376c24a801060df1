//! The labels that record a container's networks, names and published ports. No I/O.
//!
//! They travel with the pod, so every node derives the same DNS names and isolation from them.
//!
//! | label | value |
//! | --- | --- |
//! | `network.weft.io/NETWORK` | `member`, or `internal` for a network without external access |
//! | `N.alias.weft.io/NETWORK` | a name in that network; number 0 is the container's own |
//! | `port.weft.io/PROTOCOL-FIRST-LAST` | empty; these container ports are published |
//! | `weft.io/isolation` | a digest of the networks and ports |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use aws_lc_rs::digest::{SHA256, digest};
use conf::cluster::{Labels, names};
use ipam::Allocation;
use serde::{Deserialize, Serialize};

/// The network that `weft containers setup` creates by default.
pub(crate) const DEFAULT_NETWORK: &str = "weft";

pub(crate) const NETWORK: &str = "network.weft.io/";
pub(crate) const ISOLATION: &str = "weft.io/isolation";
const ALIAS: &str = ".alias.weft.io/";
const PORT: &str = "port.weft.io/";
/// Only in the node's own records: the order in which a container got its interfaces.
pub(crate) const RANK: &str = "weft.io/interface";
const INTERNAL: &str = "internal";

/// A container's place in one network of its runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) network: String,
    pub(crate) is_internal: bool,
    pub(crate) aliases: Vec<String>,
}

impl Membership {
    /// Returns the labels of the container `name`. A name that is no label value is left out.
    pub(crate) fn labels(&self, name: &str) -> BTreeMap<String, String> {
        let network = label_name(&self.network);
        let mut seen = BTreeSet::new();
        let all = [name].into_iter().chain(self.aliases.iter().map(String::as_str));
        let valid = all.map(str::to_ascii_lowercase).filter(|alias| {
            !alias.is_empty() && names::label_value(alias).is_ok() && seen.insert(alias.clone())
        });
        let aliases = valid.enumerate().map(|(ix, alias)| (format!("{ix}{ALIAS}{network}"), alias));
        let kind = if self.is_internal { INTERNAL } else { "member" };
        aliases.chain([(format!("{NETWORK}{network}"), kind.to_owned())]).collect()
    }

    /// Returns all memberships in a pod's labels.
    pub(crate) fn all(labels: &Labels) -> Vec<Self> {
        let read = |network: &str, kind: &str| {
            let aliases = (0..).map_while(|ix| labels.get(&format!("{ix}{ALIAS}{network}")));
            Self {
                network: network.to_owned(),
                is_internal: kind == INTERNAL,
                aliases: aliases.map(ToString::to_string).collect(),
            }
        };
        labels
            .iter()
            .filter_map(|(key, kind)| Some(read(key.strip_prefix(NETWORK)?, kind)))
            .collect()
    }
}

/// Whether only Weft may set this label. An image must not be able to join a network.
pub(crate) fn is_reserved(key: &str) -> bool {
    [ISOLATION, RANK].contains(&key)
        || key.contains(ALIAS)
        || [NETWORK, PORT].iter().any(|it| key.starts_with(it))
}

/// Whether the network of this interface has no external access.
pub(crate) fn is_internal(interface: &Allocation) -> bool {
    interface.record.labels.iter().any(|(key, kind)| key.starts_with(NETWORK) && kind == INTERNAL)
}

/// Returns an interface's [`RANK`]. A container sends from the address of its first interface, so its
/// names, Services and published ports must use that too: UDP clients would discard its replies.
pub(crate) fn rank(interface: &Allocation) -> u32 {
    interface.record.labels.get(RANK).and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Returns the label of an interface that follows the `earlier` ones, if there are any.
pub(crate) fn rank_after<'a>(
    earlier: impl Iterator<Item = &'a Allocation>,
) -> Option<(String, String)> {
    Some((RANK.to_owned(), earlier.map(rank).max()?.saturating_add(1).to_string()))
}

/// Returns the labels of a container with these interfaces.
pub(crate) fn merged_labels(interfaces: &[&Allocation]) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::from_iter(interfaces.iter().flat_map(|it| it.record.labels.clone()));
    labels.remove(RANK);
    if !labels.keys().any(|key| key.starts_with(NETWORK)) {
        return labels;
    }
    let ports = interfaces.iter().flat_map(|it| &it.record.extras.host_ports);
    let public = ports.filter(|port| port.host_ip.is_none_or(|ip| !ip.is_loopback()));
    let public =
        Vec::from_iter(BTreeSet::from_iter(public.map(|it| (it.protocol, it.container_port))));
    for run in public.chunk_by(|one, next| one.0 == next.0 && next.1 - one.1 == 1) {
        let ((protocol, first), (_, last)) = (run[0], run[run.len() - 1]);
        labels.insert(format!("{PORT}{protocol}-{first}-{last}"), String::new());
    }
    let isolating =
        labels.iter().filter(|(key, _)| key.starts_with(NETWORK) || key.starts_with(PORT));
    let text = String::from_iter(isolating.map(|(key, value)| format!("{key}={value},")));
    labels.insert(ISOLATION.to_owned(), short_digest(&text));
    labels
}

/// Returns the published container ports in a pod's labels, with their IP protocol numbers.
pub(crate) fn published_ports(labels: &Labels) -> impl Iterator<Item = (u8, RangeInclusive<u16>)> {
    labels.iter().filter_map(|(key, _)| {
        let (protocol, ports) = key.strip_prefix(PORT)?.split_once('-')?;
        let (first, last) = ports.split_once('-')?;
        let ports = first.parse().ok()?..=last.parse().ok()?;
        (!ports.is_empty()).then_some((protocol.parse().ok()?, ports))
    })
}

pub(crate) fn short_digest(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    format!("{:016x}", hash.as_ref()[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte)))
}

/// Returns a network's name as it is used in label keys. Different networks stay different.
fn label_name(network: &str) -> String {
    if !network.is_empty() && names::label_value(network).is_ok() {
        return network.to_owned();
    }
    let readable = String::from_iter(network.chars().filter(char::is_ascii_alphanumeric).take(40));
    readable + &short_digest(network)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_without_duplicates_and_invalid_ones() {
        let aliases = ["DB", "db", "my_db.example.org", "*", ""].map(str::to_owned).into();
        let given = Membership { network: "shop_back".to_owned(), is_internal: true, aliases };
        let labels = given.labels("shop-db-1");
        assert!(labels.keys().all(|key| is_reserved(key)));
        let aliases = ["shop-db-1", "db", "my_db.example.org"].map(str::to_owned).into();
        assert_eq!(
            Membership::all(&labels.into_iter().collect()),
            [Membership { aliases, ..given }]
        );
    }

    #[test]
    fn any_network_name_gives_valid_and_distinct_labels() {
        let long = "x".repeat(70);
        let networks = ["a b", "a/b", "ab", "ab_", "", &long, &long[1..]];
        let all = networks
            .map(|it| Membership { network: it.to_owned(), ..Membership::default() }.labels("c"));
        for (key, value) in all.iter().flatten() {
            assert_eq!(overlay::pods::label_fault(key, value), None);
        }
        assert_eq!(BTreeSet::from(all).len(), networks.len());
    }
}
