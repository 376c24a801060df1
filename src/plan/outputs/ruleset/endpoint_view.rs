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
use vswitch::service::Family;

use super::set::{self, Elements};
use super::{Builder, Edge, Edit, Ip, Set, other_loopbacks, word};
use crate::compile::destinations::{Destination, Entrance};

/// The contents of the maps from frontends to endpoints.
#[derive(Debug, Default)]
pub struct EndpointView {
    destinations: BTreeMap<Entrance, Destination>,
    /// The entrances that wait for [`EndpointView::finish`].
    removed: BTreeSet<Entrance>,
}

type Changes = BTreeMap<Entrance, Option<Destination>>;

/// The methods return the edits for the table.
impl EndpointView {
    /// Applies all changes but removals. This precedes the switch's tables, so that no packet reaches a pod unseen.
    pub fn begin(&mut self, changes: Changes, pod_ranges: &[IpNetwork]) -> Vec<Edit> {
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
    pub fn finish(&mut self) -> Vec<Edit> {
        let removed = mem::take(&mut self.removed).into_iter();
        self.update(removed.map(|entrance| (entrance, None)).collect())
    }

    fn update(&mut self, changes: Changes) -> Vec<Edit> {
        let mut elements = set::Changes::default();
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
                push(&mut elements.deleted, entrance, former);
                push(&mut elements.added, entrance, destination);
            }
        }

        elements.edits()
    }

    /// Other features use the maps too, so they exist even without the [`chains`].
    pub(super) fn add(&self, rules: &mut Builder, edge: &Edge<'_>) {
        let mut elements = Elements::default();
        for (entrance, destination) in &self.destinations {
            push(&mut elements, *entrance, Some(*destination));
        }

        for ip in Ip::ALL {
            let address = ip.address_type();
            let port = "inet_proto . inet_service";
            for (kind, key) in [("frontend", &*format!("{address} . {port}")), ("node_port", port)]
            {
                let hosts = Set::new(format!("{kind}_hosts_{ip}"), key).to(address);
                let targets = Set::new(format!("{kind}_targets_{ip}"), key).to("inet_service");
                rules.declare(elements.fill(hosts));
                rules.declare(elements.fill(targets));
            }
        }

        if edge.shows_endpoints() {
            chains::add(rules, edge);
        }
    }
}

fn push(elements: &mut Elements, entrance: Entrance, destination: Option<Destination>) {
    let Some(Destination { address, port }) = destination else { return };
    let ip = Ip::from(entrance.family);
    let address = address.unwrap_or_else(|| unknown(ip));

    let ports = format!("{} . {}", word(entrance.protocol), entrance.port);
    let (kind, key) = match entrance.address {
        Some(frontend) => ("frontend", format!("{frontend} . {ports}")),
        None => ("node_port", ports),
    };
    elements.push(format!("{kind}_hosts_{ip}"), format!("{key} : {address}"));
    elements.push(format!("{kind}_targets_{ip}"), format!("{key} : {port}"));
}

/// Returns the value that the maps have for a frontend without a single endpoint.
fn unknown(ip: Ip) -> IpAddr {
    match ip {
        Ip::V4 => IpAddr::from([0; 4]),
        Ip::V6 => IpAddr::from([0; 16]),
    }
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
            [early, view.finish()].map(|edits| !edits.is_empty())
        };

        assert_eq!(change(Some("10.244.1.2")), [true, false]);
        assert_eq!(change(Some("10.244.1.2")), [false, false]);
        assert_eq!(change(Some("192.0.2.1")), [true, false]);
        assert_eq!(change(Some("several")), [false, false], "both have the stand-in");
        assert_eq!(change(None), [false, true]);
    }
}
