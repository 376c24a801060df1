//! The nftables rules that let the host's filter rules see where a Service or a host port leads.
//!
//! Under kube-proxy and Docker, DNAT precedes the filter chains, so operators write rules for pod
//! addresses and target ports. Weft's NAT follows them. A packet therefore carries its endpoint only
//! while it passes the hooks `forward` and `output`, and gets its frontend back from conntrack.
//!
//! The switch has yet to select among several endpoints, so the node's SNAT address stands in for those,
//! and for any that is not a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use plan::compile::destinations::{Destination, Entrance};
use plan::outputs::host::TableHost;
use vswitch::service::Family;

use super::firewall_drops::FORWARD_CHECKS;
use super::names::TABLE;
use super::nft::{family, list};
use super::steering;

/// The conntrack label of a connection whose packets have to be restored.
const SHOWN_LABEL: u8 = 122;

/// A rule needs this condition before it can use conntrack's ports.
const HAS_PORTS: &str = "meta l4proto { tcp, udp, sctp }";

/// The priority in the hook `output`.
const AFTER_DNAT: i32 = -99;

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

        let mut early = Changes::new();
        for (entrance, destination) in changes {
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
            if entrance.address.is_some_and(|address| address.is_loopback()) {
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

/// Returns the declarations of the maps, as part of a table's body. They are kept up to date even without the [`rules`].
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

/// Returns the chains, as part of a table's body. Frontends with one of the `kept_ports` show that
/// instead of their target port.
pub(super) fn rules(host: &TableHost, kept_ports: &[String]) -> String {
    let interface = &host.interface;
    let [steering_v4, steering_v6] = steering::ranges();

    let mut text = String::new();
    for subnet in &host.subnets {
        let side = |direction| Side::new(direction, subnet);
        text += &side(Direction::Request).chains(host, kept_ports);
        text += &side(Direction::Reply).chains(host, kept_ports);
    }

    // In `output`, a steered packet still has the interface of its first route.
    text + &format!(
        "chain show_request {{\n}}\nchain show_reply {{\n}}\n\
         chain {FORWARD_CHECKS} {{\n\
         oifname \"{interface}\" ct direction original jump show_request\n\
         ct label {SHOWN_LABEL} ct direction reply jump show_reply\n}}\n\
         chain show_own {{\ntype filter hook output priority {AFTER_DNAT}; policy accept;\n\
         ct direction reply accept\n\
         oifname \"{interface}\" goto show_request\n\
         ip daddr {steering_v4} goto show_request\n\
         ip6 daddr {steering_v6} goto show_request\n}}\n\
         chain restore_frontend {{\n}}\n"
    )
}

/// Returns the command that completes the [`rules`] in the table `name`. It has to precede the end of steering.
pub(super) fn restoration(name: &str) -> String {
    format!(
        "insert rule inet {name} services_back ct label {SHOWN_LABEL} \
         {HAS_PORTS} jump restore_frontend\n"
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Reply,
}

/// The server's end of the packets of one direction and family, in the words of nft.
struct Side {
    name: &'static str,
    /// The conntrack direction.
    direction: &'static str,
    address: String,
    port: &'static str,
    /// The port in conntrack's tuple of that direction.
    tracked_port: &'static str,
    subnet: IpNetwork,
}

impl Side {
    fn new(direction: Direction, subnet: &IpNetwork) -> Self {
        let ip = family(subnet);
        match direction {
            Direction::Request => Self {
                name: "request",
                direction: "original",
                address: format!("{ip} daddr"),
                port: "dport",
                tracked_port: "proto-dst",
                subnet: *subnet,
            },
            Direction::Reply => Self {
                name: "reply",
                direction: "reply",
                address: format!("{ip} saddr"),
                port: "sport",
                tracked_port: "proto-src",
                subnet: *subnet,
            },
        }
    }

    fn chains(&self, host: &TableHost, kept_ports: &[String]) -> String {
        let Self { name, direction, address, tracked_port, subnet, .. } = self;
        let ip = family(subnet);
        let (version, unknown) = if subnet.is_ipv4() { (4, "0.0.0.0") } else { (6, "::") };
        let stand_in = subnet.network();

        let frontend = format!("ct original {ip} daddr");
        let ports = "ct original protocol . ct original proto-dst";
        let show = format!("ct label set {SHOWN_LABEL} {address} set");
        let keep = match kept_ports {
            [] => String::new(),
            kept => format!("{HAS_PORTS} ct original proto-dst {{ {} }} return\n", list(kept)),
        };

        let mut text = String::new();
        let mut lookups = String::new();
        for (kind, condition, key) in [
            ("frontend", String::new(), format!("{frontend} . {ports}")),
            ("node_port", format!("{frontend} @nodes{version} "), ports.to_owned()),
        ] {
            let chain = format!("show_{kind}_{name}_{ip}");
            lookups += &format!(
                "{HAS_PORTS} {condition}{address} set {key} map @{kind}_hosts_{ip} goto {chain}\n"
            );

            let target = self.set_port(&format!("{key} map @{kind}_targets_{ip}"));
            text += &format!(
                "chain {chain} {{\nct label set {SHOWN_LABEL}\n\
                 {address} {unknown} {address} set {stand_in}\n{keep}{target}}}\n"
            );
        }

        // Cluster IPs are too many for the maps.
        for range in host.service_ranges.iter().filter(|range| family(range) == ip) {
            lookups += &format!("{frontend} {range} {show} {stand_in}\n");
        }

        let is_here = format!("meta nfproto ipv{version} ct direction {direction}");
        let restored_port = self.set_port(&format!("ct {direction} {tracked_port}"));
        text + &format!(
            "chain show_{name}_{ip} {{\nct status dnat return\n{lookups}}}\n\
             chain show_{name} {{\nmeta nfproto ipv{version} {HAS_PORTS} goto show_{name}_{ip}\n}}\n\
             chain restore_{name}_{ip} {{\n{address} set ct {direction} {address}\n{restored_port}}}\n\
             chain restore_frontend {{\n{is_here} goto restore_{name}_{ip}\n}}\n"
        )
    }

    /// A reject rule needs TCP's checksum. The others are right again after the restoration, and nft would
    /// corrupt a datagram that has none.
    fn set_port(&self, value: &str) -> String {
        let port = self.port;
        format!(
            "tcp {port} set {value} return\nmeta l4proto {{ udp, sctp }} th {port} set {value}\n"
        )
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
            [early, view.finish()].map(|script| !script.is_empty())
        };

        assert_eq!(change(Some("10.244.1.2")), [true, false]);
        assert_eq!(change(Some("10.244.1.2")), [false, false]);
        assert_eq!(change(Some("192.0.2.1")), [true, false]);
        assert_eq!(change(Some("several")), [false, false], "both have the stand-in");
        assert_eq!(change(None), [false, true]);
    }
}
