//! The labels that record a container's networks and its names in them. No I/O.
//!
//! They travel with the pod, so every node derives the same DNS names and isolation from them.
//!
//! | label | value |
//! | --- | --- |
//! | `network.weft.io/NETWORK` | `member`, or `internal` for a network without external access |
//! | `ipv6.weft.io/NETWORK` | empty, if that network enables IPv6 |
//! | `weft.io/ipv6-disabled` | empty, if the container has turned IPv6 off |
//! | `N.alias.weft.io/NETWORK` | a name in that network; number 0 is the container's own |
//! | `N.padded.weft.io/NETWORK` | a name that begins or ends with punctuation, between two `x` |
//! | `N.address.weft.io/NETWORK` | its address in that network, if it has several networks |
//! | `N.fixed.weft.io/NETWORK` | an address outside the pod ranges that it has asked for or was given |
//! | `N.added.weft.io/NETWORK` | an address in the network's subnets that a program in it has added |
//! | `N.subnet.weft.io/NETWORK` | a subnet outside the pod ranges that the network declares |

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::cluster::{Labels, names};

/// The prefix of the label that names a container's network.
pub const NETWORK: &str = "network.weft.io/";
/// The prefix of the label that marks a network that enables IPv6.
pub const DUAL_STACK: &str = "ipv6.weft.io/";
/// The label of a container that does not have its IPv6 addresses.
pub const IPV6_DISABLED: &str = "weft.io/ipv6-disabled";
const ALIAS: &str = ".alias.weft.io/";
const PADDED: &str = ".padded.weft.io/";
const ADDRESS: &str = ".address.weft.io/";
const FIXED: &str = ".fixed.weft.io/";
const ADDED: &str = ".added.weft.io/";
const SUBNET: &str = ".subnet.weft.io/";
/// The label of a container that resolves external names with its own servers.
pub const OWN_DNS: &str = "weft.io/own-dns";
/// The numbered labels with those servers end with this.
const OWN_SERVER: &str = ".dns.weft.io/server";
/// The numbered labels with the addresses that a network keeps from its containers end with this.
const SPARED: &str = ".spared.weft.io/address";
/// The value of a network's label if it has no external access.
pub const INTERNAL: &str = "internal";

/// That of any other network.
pub const MEMBER: &str = "member";

/// A container's place in one network of its runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    /// The network's name. For [`Membership::labels`], it must be a valid label value.
    pub network: String,
    /// Whether the network has no external access.
    pub is_internal: bool,
    /// The container's names in it.
    pub aliases: Vec<String>,
    /// Empty if all of the container's addresses are in this network.
    pub addresses: Vec<IpAddr>,
    /// The addresses that the container has asked for, and then those that it was given in the subnets.
    pub fixed: Vec<IpAddr>,
    /// The subnets that the network declares. One within an earlier one is its `ip_range`.
    pub subnets: Vec<IpNetwork>,
}

impl Membership {
    /// Returns the labels of the container `name`. A name that no label can hold is left out.
    pub fn labels(&self, name: &str) -> BTreeMap<String, String> {
        let network = &self.network;
        let mut seen = BTreeSet::new();
        let all = [name].into_iter().chain(self.aliases.iter().map(String::as_str));
        let distinct = all
            .map(str::to_ascii_lowercase)
            .filter(|alias| !alias.is_empty() && seen.insert(alias.clone()));
        let is_value = |alias: &String| names::label_value(alias).is_ok();
        let (valid, others): (Vec<_>, Vec<_>) = distinct.partition(is_value);
        let padded = others.into_iter().map(|alias| format!("x{alias}x")).filter(is_value);

        let aliases = (0..).zip(valid).map(|(ix, alias)| (format!("{ix}{ALIAS}{network}"), alias));
        let kind = if self.is_internal { INTERNAL } else { MEMBER };
        let mut labels = BTreeMap::from_iter(aliases);
        labels
            .extend((0..).zip(padded).map(|(ix, alias)| (format!("{ix}{PADDED}{network}"), alias)));
        labels.insert(format!("{NETWORK}{network}"), kind.to_owned());
        labels.extend(address_labels(network, self.addresses.iter().copied()));
        labels.extend(prefix_labels(FIXED, network, self.fixed.iter().copied()));
        labels.extend(prefix_labels(SUBNET, network, self.subnets.iter().copied()));
        labels
    }

    /// Returns the addresses in this network of a container that has `all`.
    pub fn addresses_among<'a>(&'a self, all: &'a [IpAddr]) -> impl Iterator<Item = IpAddr> {
        all.iter()
            .copied()
            .filter(|address| self.addresses.is_empty() || self.addresses.contains(address))
    }

    /// Returns all memberships in a pod's labels.
    pub fn all(labels: &Labels) -> Vec<Self> {
        let read = |network: &str, kind: &str| {
            let values = |list: &'static str| {
                (0..).map_while(move |ix| labels.get(&format!("{ix}{list}{network}")))
            };
            let prefixes = |list| values(list).filter_map(|value| parse_prefix(value));
            let unpadded =
                values(PADDED).filter_map(|value| value.strip_prefix('x')?.strip_suffix('x'));
            Self {
                network: network.to_owned(),
                is_internal: kind == INTERNAL,
                aliases: values(ALIAS)
                    .map(|alias| &**alias)
                    .chain(unpadded)
                    .map(str::to_owned)
                    .collect(),
                addresses: prefixes(ADDRESS).map(|prefix| prefix.ip()).collect(),
                fixed: prefixes(FIXED).map(|prefix| prefix.ip()).collect(),
                subnets: prefixes(SUBNET).collect(),
            }
        };
        labels
            .iter()
            .filter_map(|(key, kind)| Some(read(key.strip_prefix(NETWORK)?, kind)))
            .collect()
    }
}

/// Whether `key` is one of this module's labels.
pub fn is_membership_label(key: &str) -> bool {
    key.starts_with(NETWORK)
        || key.starts_with(DUAL_STACK)
        || key == IPV6_DISABLED
        || [ADDED, ADDRESS, ALIAS, FIXED, PADDED, SUBNET].iter().any(|list| key.contains(list))
}

/// Returns the labels that record [`Membership::addresses`].
pub fn address_labels(
    network: &str,
    addresses: impl Iterator<Item = IpAddr>,
) -> Vec<(String, String)> {
    prefix_labels(ADDRESS, network, addresses)
}

/// Replaces the labels with the addresses that a container has added in `network`.
pub fn set_added(labels: &mut BTreeMap<String, String>, network: &str, addresses: &[IpAddr]) {
    labels.retain(|key, _| !key.contains(ADDED));
    labels.extend(prefix_labels(ADDED, network, addresses.iter().copied()));
}

/// Returns those addresses.
pub fn added(labels: &Labels, network: &str) -> Vec<IpAddr> {
    listed_addresses(labels, &format!("{ADDED}{network}"))
}

/// Returns the labels of a container with these name servers of its own.
pub fn own_server_labels(servers: &[IpAddr]) -> Vec<(String, String)> {
    let mut labels = prefix_labels(OWN_SERVER, "", servers.iter().copied());
    labels.extend((!servers.is_empty()).then(|| (OWN_DNS.to_owned(), "true".to_owned())));
    labels
}

/// Returns those servers.
pub fn own_servers(labels: &Labels) -> Vec<IpAddr> {
    listed_addresses(labels, OWN_SERVER)
}

/// Returns the labels of a container whose network keeps these addresses for other uses.
pub fn spared_labels(addresses: impl Iterator<Item = IpAddr>) -> Vec<(String, String)> {
    prefix_labels(SPARED, "", addresses)
}

/// Returns those addresses.
pub fn spared(labels: &Labels) -> Vec<IpAddr> {
    listed_addresses(labels, SPARED)
}

fn listed_addresses(labels: &Labels, list: &str) -> Vec<IpAddr> {
    let values = (0..).map_while(|ix| labels.get(&format!("{ix}{list}")));
    values.filter_map(|value| Some(parse_prefix(value)?.ip())).collect()
}

/// Returns numbered labels. A value cannot contain `/` or `:`, so `fd00::/64` is `ip-fd00--_64`.
fn prefix_labels(
    list: &str,
    network: &str,
    prefixes: impl Iterator<Item: Into<IpNetwork>>,
) -> Vec<(String, String)> {
    let values =
        prefixes.map(|prefix| format!("ip-{}", prefix.into()).replace(':', "-").replace('/', "_"));
    values.enumerate().map(|(ix, value)| (format!("{ix}{list}{network}"), value)).collect()
}

fn parse_prefix(value: &str) -> Option<IpNetwork> {
    value.strip_prefix("ip-")?.replace('-', ":").replace('_', "/").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_without_duplicates_and_invalid_ones() {
        let aliases = ["DB", "db", "my_db.example.org", "*", ""].map(str::to_owned).into();
        let given = Membership {
            network: "shop_back".to_owned(),
            is_internal: true,
            aliases,
            addresses: vec![[10, 244, 1, 2].into(), "fd00::".parse().unwrap()],
            fixed: vec![[172, 22, 1, 9].into()],
            subnets: vec!["fd01::/64".parse().unwrap()],
        };
        let labels = given.labels("shop-db-1");
        assert!(
            labels
                .iter()
                .all(|(key, value)| is_membership_label(key) && names::label_value(value).is_ok())
        );
        let aliases = ["shop-db-1", "db", "my_db.example.org"].map(str::to_owned).into();
        assert_eq!(
            Membership::all(&labels.into_iter().collect()),
            [Membership { aliases, ..given }]
        );
    }
}
