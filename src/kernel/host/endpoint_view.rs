//! The nftables rules that let the host's filter rules see where a Service or a host port leads.
//!
//! Under kube-proxy and Docker, DNAT precedes the filter chains, so operators write rules for pod
//! addresses and target ports. Weft's NAT follows them. A packet therefore carries its endpoint only
//! while it passes their chains, and gets its frontend back from conntrack.
//!
//! The switch has yet to select among several endpoints, so the node's SNAT address stands in for those,
//! and for any that is not a pod.

pub(super) mod chains;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use plan::compile::destinations::{Destination, Entrance};
use vswitch::service::Family;

use super::names::TABLE;
use super::nft::list;
use super::{other_loopbacks, steering};

/// The contents of the maps from frontends to endpoints.
#[derive(Debug, Default)]
pub struct EndpointView {
    destinations: BTreeMap<Entrance, Destination>,
    /// The entrances that wait for [`EndpointView::finish`].
    removed: BTreeSet<Entrance>,
}

type Changes = BTreeMap<Entrance, Option<Destination>>;

/// The methods return the script that updates the table, which is empty if nothing changed.
impl EndpointView {
    /// Applies all changes but removals. This precedes the switch's tables, so that no packet reaches a pod unseen.
    pub fn begin(&mut self, changes: Changes, pod_ranges: &[IpNetwork]) -> String {
        let is_pod = |address: &IpAddr| pod_ranges.iter().any(|range| range.contains(*address));

        // The ports at the containers' gateway are those that are published on every address.
        let everywhere = changes.iter().filter(|(entrance, _)| {
            entrance.family == Family::V4 && entrance.address.as_ref().is_some_and(is_pod)
        });
        let on_loopback = Changes::from_iter(everywhere.map(|(entrance, destination)| {
            (Entrance { address: Some(other_loopbacks::ALL), ..*entrance }, *destination)
        }));

        let mut early = Changes::new();
        for (entrance, destination) in changes.into_iter().chain(on_loopback) {
            let Some(Destination { address, port }) = destination else {
                self.removed.insert(entrance);
                continue;
            };

            // Open connections may still lead to a pod.
            let address = address.filter(is_pod);
            self.removed.remove(&entrance);
            early.insert(entrance, Some(Destination { address, port }));
        }
        self.update(early)
    }

    /// Applies the removals.
    pub fn finish(&mut self) -> String {
        let removed = mem::take(&mut self.removed).into_iter();
        self.update(removed.map(|entrance| (entrance, None)).collect())
    }

    fn update(&mut self, changes: Changes) -> String {
        let mut deleted = Elements::default();
        let mut added = Elements::default();
        for (entrance, destination) in changes {
            // Conntrack does not have the substitutes of a loopback address.
            let is_steered =
                |address: IpAddr| address.is_loopback() && !other_loopbacks::has(address);
            if entrance.address.is_some_and(is_steered) {
                continue;
            }

            let former = match destination {
                Some(destination) => self.destinations.insert(entrance, destination),
                None => self.destinations.remove(&entrance),
            };
            if former != destination {
                deleted.insert(entrance, former);
                added.insert(entrance, destination);
            }
        }

        deleted.script("delete", TABLE) + &added.script("add", TABLE)
    }

    /// Returns the commands that fill the [`maps`] of the table `name`.
    pub(super) fn script(&self, name: &str) -> String {
        let mut all = Elements::default();
        for (entrance, destination) in &self.destinations {
            all.insert(*entrance, Some(*destination));
        }
        all.script("add", name)
    }
}

/// Map elements in nft syntax, by the name of their map.
#[derive(Debug, Default)]
struct Elements(BTreeMap<String, Vec<String>>);

impl Elements {
    fn insert(&mut self, entrance: Entrance, destination: Option<Destination>) {
        let Some(Destination { address, port }) = destination else { return };
        let (ip, unknown) = match entrance.family {
            Family::V4 => ("ip", IpAddr::from([0; 4])),
            Family::V6 => ("ip6", IpAddr::from([0; 16])),
        };
        let address = address.unwrap_or(unknown);

        let ports = format!("{} . {}", steering::word(entrance.protocol), entrance.port);
        let (kind, key) = match entrance.address {
            Some(frontend) => ("frontend", format!("{frontend} . {ports}")),
            None => ("node_port", ports),
        };
        self.0.entry(format!("{kind}_hosts_{ip}")).or_default().push(format!("{key} : {address}"));
        self.0.entry(format!("{kind}_targets_{ip}")).or_default().push(format!("{key} : {port}"));
    }

    fn script(&self, verb: &str, table: &str) -> String {
        let commands = self.0.iter().map(|(map, elements)| {
            format!("{verb} element inet {table} {map} {{ {} }}\n", list(elements))
        });
        commands.collect()
    }
}

/// Returns the declarations of the maps, as part of a table's body. They are kept up to date even without the [`chains`].
pub(super) fn maps() -> String {
    let mut text = String::new();
    for (ip, address) in [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")] {
        let ports = "inet_proto . inet_service";
        text += &format!(
            "map frontend_hosts_{ip} {{ type {address} . {ports} : {address}; }}\n\
             map frontend_targets_{ip} {{ type {address} . {ports} : inet_service; }}\n\
             map node_port_hosts_{ip} {{ type {ports} : {address}; }}\n\
             map node_port_targets_{ip} {{ type {ports} : inet_service; }}\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use vswitch::service::Protocol;

    use super::*;

    #[test]
    fn a_frontend_shows_a_pod_before_the_switch_has_it_and_until_the_switch_has_lost_it() {
        let entrance =
            Entrance { address: None, family: Family::V4, protocol: Protocol::Tcp, port: 30_080 };
        let mut view = EndpointView::default();
        let mut change = |address: Option<&str>| {
            let destination =
                address.map(|text| Destination { address: text.parse().ok(), port: 8080 });
            let early =
                view.begin([(entrance, destination)].into(), &["10.244.0.0/16".parse().unwrap()]);
            [early, view.finish()].map(|script| !script.is_empty())
        };

        assert_eq!(change(Some("10.244.1.2")), [true, false]);
        assert_eq!(change(Some("10.244.1.2")), [false, false]);
        assert_eq!(change(Some("192.0.2.1")), [true, false]);
        assert_eq!(change(Some("several")), [false, false], "both have the stand-in");
        assert_eq!(change(None), [false, true]);
    }
}
