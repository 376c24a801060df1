//! Generation of the nftables sets, maps and chains that steer Service traffic to the switch.
//!
//! A NodePort or external IP shares its address with ports that do not belong to Weft, so the host
//! must route these packets by port. Before routing, it rewrites the destination to a *steering
//! address*, which is routed to `weft0`. After routing, it restores the original destination, so
//! the switch sees the packet unmodified.
//!
//! ```text
//!               prerouting              route             postrouting
//!   192.168.77.1:30080 ──► 240.119.0.1:30080 ──► weft0 ──► 192.168.77.1:30080
//! ```
//!
//! The rewrite is stateless, so port changes apply to the next packet, except in an open TCP connection. Conntrack, if in use, sees
//! the original addresses, and so do the host's `raw` and `mangle` rules before and after routing.
//!
//! A reply to a connection of the node may have a steered port as its destination, so replies are
//! left alone. A conntrack entry can also begin with a packet from the switch, after a flush or a
//! timeout. The client's packets then look like replies, so such an entry gets a label.
//!
//! Another program's DNAT may lead to a steered port, as a redirect from port 80 does. Those packets are
//! steered after it.
//!
//! Loopback is a special case, because the kernel rejects loopback addresses on other interfaces.
//! The switch sees a substitute address ([`LOOPBACKS`]). The host restores the loopback address in
//! replies twice: before conntrack, so that a firewall recognizes them, and again after routing
//! and filtering, which need the substitute. Replies of ordinary loopback connections can have any destination
//! port, so they are excluded by their conntrack direction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use plan::compile::exposure::Exposed;
use vswitch::service::{Family, LOOPBACKS, Loopback, Protocol};

use super::names::{TABLE, TO_HOST};
use super::other_loopbacks;

/// Base of the IPv4 steering addresses, in the reserved Class E range (RFC 1112 §4). These
/// addresses never leave the host.
const STEERING_V4: Ipv4Addr = Ipv4Addr::new(240, 119, 0, 0);

/// Base of the IPv6 steering addresses, in the discard prefix (RFC 6666).
const STEERING_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0x7765, 0x6674, 0, 0);

/// Maximum number of steered addresses, counting node addresses and external IPs.
const STEERING_MAX: u16 = 60_000;

/// How many addresses keep their steering address after their last port has gone, for their open connections.
const WITHDRAWN_MAX: usize = 256;

/// The conntrack label of a Service connection whose entry began with a reply.
const REVERSED_LABEL: u8 = 119;

/// The label of a UDP flow that the switch has begun. It is a TFTP transfer if its source is a steered address.
const BEGUN_BY_SWITCH_LABEL: u8 = 122;

/// The label of a steered TCP connection, which stays steered when its port no longer is.
pub(super) const STEERED_LABEL: u8 = 123;

/// The label of a TCP connection that the host itself opened or accepted without steering. A later Service leaves it alone.
const UNSTEERED_LABEL: u8 = 125;

/// The priority of the rewrite. As with kube-proxy, the host's `mangle` rules come before it.
const BEFORE_DNAT: i32 = -101;

/// The priority of the rewrite for the packets that the host's DNAT has changed.
const AFTER_DNAT: i32 = -98;

/// The chain that sees the switch's packets before any other does.
pub(super) const FROM_SWITCH: &str = "prerouting_seen";

/// Returns the steering address ranges, which must be routed to the switch.
pub fn ranges() -> [IpNetwork; 2] {
    [
        IpNetwork::V4(Ipv4Network::new(STEERING_V4, 16).expect("16 is a prefix length")),
        IpNetwork::V6(Ipv6Network::new(STEERING_V6, 112).expect("112 is a prefix length")),
    ]
}

/// The contents of the steering sets and maps.
#[derive(Debug, Default)]
pub struct SteeringRules {
    nodes: BTreeSet<IpAddr>,
    items: BTreeSet<Exposed>,
    /// Steering index and reference count of each address. Being a node address is one reference.
    slots: BTreeMap<IpAddr, (u16, usize)>,
    /// The addresses in `slots` without a reference, the oldest first.
    withdrawn: VecDeque<IpAddr>,
    free: BTreeSet<u16>,
    /// The highest steering index allocated so far.
    next: u16,
}

/// A set or map element: the name of the set, and the element in nft syntax.
type Element = (&'static str, String);

impl SteeringRules {
    /// Sets the node addresses that serve NodePorts. Returns the script that updates the table,
    /// which is empty if nothing changed.
    pub fn set_nodes(&mut self, nodes: &[IpAddr]) -> String {
        // The loopback address has rules of its own.
        let new: BTreeSet<IpAddr> =
            nodes.iter().copied().filter(|node| !node.is_loopback()).collect();
        let old = std::mem::replace(&mut self.nodes, new.clone());
        let mut script = Script::default();
        for gone in old.difference(&new) {
            script.delete.push((name("nodes", *gone), gone.to_string()));
            self.release(*gone, &mut script);
        }
        for fresh in new.difference(&old) {
            self.acquire(*fresh, &mut script);
            script.add.push((name("nodes", *fresh), fresh.to_string()));
        }
        script.text()
    }

    /// Adds or removes exposed items. Returns the script that updates the table, which is empty if
    /// nothing changed.
    pub fn update(&mut self, changes: impl IntoIterator<Item = (Exposed, bool)>) -> String {
        let mut script = Script::default();
        for (item, is_exposed) in changes {
            if is_exposed == self.items.contains(&item) {
                continue;
            }
            if is_exposed {
                if let Exposed::Port(address, ..) = item
                    && !address.is_loopback()
                    && !self.acquire(address, &mut script)
                {
                    continue;
                }
                self.items.insert(item);
                script.add.extend(element(item));
            } else {
                self.items.remove(&item);
                script.delete.extend(element(item));
                if let Exposed::Port(address, ..) = item {
                    // Does nothing for loopback, which has no steering address.
                    self.release(address, &mut script);
                }
            }
        }
        script.text()
    }

    /// Returns a script that fails if the table lacks one of `items`. It is empty if none of them
    /// needs the table.
    pub fn query(&self, items: &[Exposed]) -> String {
        let mut script = Script::default();
        script.get.extend(items.iter().filter_map(|item| element(*item)));
        script.text()
    }

    /// Returns the LoadBalancer IPs, which are routed to the switch as a whole.
    pub(super) fn routed_addresses(&self) -> Vec<IpAddr> {
        let addresses = self.items.iter().filter_map(|item| match item {
            Exposed::Address(address) => Some(*address),
            Exposed::NodePort(..) | Exposed::Port(..) => None,
        });
        addresses.collect()
    }

    pub(super) fn items(&self) -> impl Iterator<Item = Exposed> {
        self.items.iter().copied()
    }

    /// Whether `item` is steered.
    pub fn has(&self, item: &Exposed) -> bool {
        self.items.contains(item)
    }

    /// Whether nothing needs the table.
    pub fn is_empty(&self) -> bool {
        self.items.iter().all(|item| matches!(item, Exposed::Address(_)))
    }

    fn acquire(&mut self, address: IpAddr, script: &mut Script) -> bool {
        if let Some((_, count)) = self.slots.get_mut(&address) {
            if *count == 0 {
                self.withdrawn.retain(|other| *other != address);
            }
            *count += 1;
            return true;
        }
        if self.slots.len() >= usize::from(STEERING_MAX) {
            self.forget_oldest_withdrawn(script);
        }

        let number = match self.free.pop_first() {
            Some(number) => number,
            None if self.next < STEERING_MAX => {
                self.next += 1;
                self.next
            }
            None => {
                tracing::error!(%address, "cannot serve Service ports on this address: the limit of {STEERING_MAX} addresses is reached");
                return false;
            }
        };
        self.slots.insert(address, (number, 1));
        script.add.extend(map_elements(address, number));
        true
    }

    fn release(&mut self, address: IpAddr, script: &mut Script) {
        let Some((_, count)) = self.slots.get_mut(&address) else { return };
        *count -= 1;
        if *count == 0 {
            self.withdrawn.push_back(address);
        }
        if self.withdrawn.len() > WITHDRAWN_MAX {
            self.forget_oldest_withdrawn(script);
        }
    }

    fn forget_oldest_withdrawn(&mut self, script: &mut Script) {
        if let Some(address) = self.withdrawn.pop_front()
            && let Some((number, _)) = self.slots.remove(&address)
        {
            script.delete.extend(map_elements(address, number));
            self.free.insert(number);
        }
    }

    /// Renders the sets, maps and chains that steer Service traffic to `interface`. `gateways` are
    /// the node's addresses on it. Traffic to the UDP ports in `tunnel` is accepted early.
    pub(super) fn ruleset(&self, interface: &str, gateways: &[IpAddr], tunnel: &[u16]) -> String {
        let mut elements: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let nodes = self.nodes.iter().map(|node| (name("nodes", *node), node.to_string()));
        let ways = self.slots.iter().flat_map(|(address, (ix, _))| map_elements(*address, *ix));
        let items = self.items.iter().filter_map(|item| element(*item));
        for (set, text) in nodes.chain(ways).chain(items) {
            elements.entry(set).or_default().push(text);
        }
        let mut text = String::new();
        for (family, kind) in [("4", "ipv4_addr"), ("6", "ipv6_addr")] {
            for (what, set, kind) in [
                ("set", "nodes", kind.to_owned()),
                ("set", "node_ports", "inet_proto . inet_service".to_owned()),
                ("set", "own_ports", "inet_proto . inet_service".to_owned()),
                ("set", "ports", format!("{kind} . inet_proto . inet_service")),
                ("map", "ways", format!("{kind} : {kind}")),
                ("map", "back", format!("{kind} : {kind}")),
            ] {
                let set = format!("{set}{family}");
                let _ = writeln!(text, "\t{what} {set} {{\n\t\ttype {kind};");
                if let Some(list) = elements.get(set.as_str()) {
                    let _ = writeln!(text, "\t\telements = {{ {} }};", list.join(", "));
                }
                text.push_str("\t}\n");
            }
        }
        text + &loopback_chains(interface, gateways) + &chains(interface, tunnel)
    }
}

/// Returns the commands that steer only the replies that are a client's packets, and that keep open
/// connections on their way, in the table `name`. They need the kernel's conntrack labels.
pub(super) fn reply_rules(name: &str) -> String {
    let mut labels = format!("meta l4proto udp ct label set {BEGUN_BY_SWITCH_LABEL}\n");
    let mut transfers = String::new();
    let mut answered = String::new();
    let mut lasting = String::new();
    for (digit, ip) in [("4", "ip"), ("6", "ip6")] {
        // Masquerading gives the replies to a pod a steered destination too.
        transfers +=
            &format!("ct status ! snat {ip} daddr set {ip} daddr map @ways{digit} accept\n");
        for from_frontend in [
            format!("{ip} saddr . meta l4proto . th sport @ports{digit}"),
            format!("{ip} saddr @nodes{digit} meta l4proto . th sport @node_ports{digit}"),
        ] {
            labels += &format!("{from_frontend} ct label set {REVERSED_LABEL}\n");
            answered += &format!("{from_frontend} ct label set {STEERED_LABEL}\n");
        }
        lasting += &format!("{ip} daddr set {ip} daddr map @ways{digit} accept\n");
    }
    // Loopback is steered after `divert`, so its packets have to get that far.
    let unsteered = format!("oifname != \"lo\" ct label set {UNSTEERED_LABEL}");
    format!(
        "table inet {name} {{\nchain label_reversed {{\n{labels}}}\n\
         chain label_answered {{\n{answered}}}\n\
         chain divert_open {{\n{lasting}}}\n\
         chain divert_replies {{\nct label ! {BEGUN_BY_SWITCH_LABEL} accept\n{transfers}accept\n}}\n}}\n\
         insert rule inet {name} own_routed ct state new,related jump label_reversed\n\
         insert rule inet {name} own_routed tcp flags & syn == syn jump label_answered\n\
         insert rule inet {name} services_out tcp flags & (syn | ack) == syn | ack {unsteered}\n\
         add rule inet {name} services_out tcp flags & (syn | ack) == syn {unsteered}\n\
         insert rule inet {name} divert ct label {UNSTEERED_LABEL} tcp flags & syn == 0 accept\n\
         insert rule inet {name} divert ct label {STEERED_LABEL} tcp flags & syn == 0 goto divert_open\n\
         insert rule inet {name} divert ct direction reply ct label ! {REVERSED_LABEL} goto divert_replies\n"
    )
}

/// Returns the commands that let the host's DNAT precede the host ports in the table `name`, as it may precede
/// Docker's. With Kubernetes, that would give the external IPs to kube-proxy's rules.
pub(super) fn after_host_dnat(name: &str, interface: &str) -> String {
    let is_first = format!("ct state new iifname != \"{interface}\"");
    let mut script =
        format!("add rule inet {name} redirected_in {is_first} goto divert_redirected\n");

    for family in [
        "ip daddr . meta l4proto . th dport @ports4",
        "ip6 daddr . meta l4proto . th dport @ports6",
    ] {
        script += &format!("insert rule inet {name} services_in {is_first} {family} accept\n");
    }
    script
}

fn chains(interface: &str, tunnel: &[u16]) -> String {
    let mut divert = String::new();
    let mut related = String::new();
    let mut redirected = String::new();
    let mut passes = String::new();
    let mut back = String::new();
    let [v4, v6] = ranges();
    for (digit, ip, range, errors) in [
        ("4", "ip", v4, "icmp type { destination-unreachable, time-exceeded, parameter-problem }"),
        (
            "6",
            "ip6",
            v6,
            "icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, parameter-problem }",
        ),
    ] {
        let steer = format!("{ip} daddr set {ip} daddr map @ways{digit} accept");
        let _ = write!(
            divert,
            "\t\t{ip} daddr @nodes{digit} meta l4proto . th dport @node_ports{digit} {steer}\n\
             \t\t{ip} daddr . meta l4proto . th dport @ports{digit} {steer}\n"
        );
        // ICMP errors about replies to a client are also addressed to the node.
        let _ = write!(
            related,
            "\t\t{errors} ct original {ip} daddr . ct original protocol . ct original proto-dst \
             @ports{digit} {steer}\n\
             \t\t{errors} ct original {ip} daddr @nodes{digit} \
             ct original protocol . ct original proto-dst @node_ports{digit} {steer}\n"
        );
        let target = format!("ct reply {ip} saddr . ct reply protocol . ct reply proto-src");
        redirected += &format!(
            "\t\t{ip} daddr . meta l4proto . th dport @ports{digit} {steer}\n\
             \t\t{errors} {target} @ports{digit} {steer}\n"
        );
        let _ = writeln!(
            back,
            "\t\t{ip} daddr {range} {ip} daddr set {ip} daddr map @back{digit} accept"
        );
        for port in tunnel {
            let _ = writeln!(
                passes,
                "\t\tudp dport {port} {ip} daddr . meta l4proto . th dport != @ports{digit} accept"
            );
        }
    }
    format!(
        "\tchain tunnel_ports {{\n{passes}\t}}\n\
         \tchain divert_errors {{\n{related}\t}}\n\
         \tchain divert {{\n\
         \t\tmeta l4proto udp jump tunnel_ports\n{divert}\
         \t\tct state related jump divert_errors\n\
         \t}}\n\
         \tchain services_in {{\n\
         \t\ttype filter hook prerouting priority {BEFORE_DNAT}; policy accept;\n\
         \t\tip daddr {v4} counter drop\n\
         \t\tip6 daddr {v6} counter drop\n\
         \t\tiifname != \"{interface}\" goto divert\n\
         \t\tgoto own_routed\n\
         \t}}\n\
         \tchain services_out {{\n\
         \t\ttype route hook output priority {BEFORE_DNAT}; policy accept;\n\
         \t\tjump divert\n\
         \t\toifname \"lo\" ct direction original jump own\n\
         \t}}\n\
         \tchain divert_redirected {{\n{redirected}\t\toifname \"lo\" goto own\n\t}}\n\
         \tchain redirected_in {{\n\
         \t\ttype filter hook prerouting priority {AFTER_DNAT}; policy accept;\n\
         \t\tct status dnat ct direction original goto divert_redirected\n\
         \t}}\n\
         \tchain redirected_out {{\n\
         \t\ttype route hook output priority {AFTER_DNAT}; policy accept;\n\
         \t\tct status dnat ct direction original goto divert_redirected\n\
         \t}}\n\
         \tchain steered_back {{\n{back}\t}}\n\
         \tchain services_back {{\n\
         \t\ttype filter hook postrouting priority raw; policy accept;\n\
         \t\toifname \"{interface}\" goto steered_back\n\
         \t\tip daddr {v4} counter drop\n\
         \t\tip6 daddr {v6} counter drop\n\
         \t}}\n"
    )
}

/// Renders the chains for connections from the node to its loopback address. `from_switch` also undoes
/// [`vswitch::tables::TablesBuilder::depends_on_host_rules`].
fn loopback_chains(interface: &str, gateways: &[IpAddr]) -> String {
    let (mut own, mut ways, mut restored) = (String::new(), String::new(), String::new());
    let mut routed = String::new();
    let mut redirected = String::new();
    for (one, range) in LOOPBACKS.iter().zip(ranges()) {
        let (ip, digit) = if one.address.is_ipv4() { ("ip", "4") } else { ("ip6", "6") };
        let of_family = |gateway: &&IpAddr| gateway.is_ipv4() == one.address.is_ipv4();
        // Without a subnet of the family, no pod can answer.
        let Some(gateway) = gateways.iter().find(of_family) else { continue };
        let Loopback { address, for_others, for_itself } = one;
        for set in ["own_ports", "node_ports"] {
            let _ = writeln!(
                own,
                "\t\t{ip} daddr {address} meta l4proto . th dport @{set}{digit} goto own_way{digit}"
            );
        }
        let _ = write!(
            ways,
            "\tchain own_way{digit} {{\n\
             \t\t{ip} saddr {address} {ip} saddr set {gateway} {ip} daddr set {for_itself} return\n\
             \t\t{ip} daddr set {for_others}\n\
             \t}}\n"
        );
        let _ = write!(
            restored,
            "\t\t{ip} saddr != {range} return\n\
             \t\t{ip} saddr {for_others} {ip} saddr set {address}\n\
             \t\t{ip} saddr {for_itself} {ip} saddr set {address} {ip} daddr set {address}\n"
        );
        // NAT has already restored the source of such a reply.
        redirected += &format!(
            "\t\t{ip} saddr {address} ct direction reply ct original {ip} saddr {address} {ip} daddr set {address}\n"
        );
        let _ = write!(
            routed,
            "\t\t{ip} saddr != {address} accept\n\
             \t\t{ip} saddr {address} {ip} daddr {address} \
             {ip} saddr set {for_itself} {ip} daddr set {gateway}\n\
             \t\t{ip} saddr {address} {ip} saddr set {for_others}\n"
        );
    }
    format!(
        "{ways}\
         \tchain own {{\n{own}\t}}\n\
         \tchain own_restored {{\n{restored}\t}}\n\
         \tchain own_routed {{\n{routed}\t}}\n\
         \tchain {FROM_SWITCH} {{\n\t}}\n\
         \tchain from_switch {{\n\
         \t\ttcp flags & syn == 0 goto own_restored\n\
         \t\tjump {FROM_SWITCH}\n\
         \t\tgoto own_restored\n\
         \t}}\n\
         \tchain untracked_in {{\n\t\tiifname \"{interface}\" meta pkttype set host goto from_switch\n\t}}\n\
         \tchain {TO_HOST} {{\n\t\tjump own_restored\n{redirected}\t}}\n"
    )
}

#[derive(Debug, Default)]
struct Script {
    delete: Vec<Element>,
    add: Vec<Element>,
    get: Vec<Element>,
}

impl Script {
    /// Renders one statement per set and verb. Deletions come first, because a released steering
    /// address may have been reallocated.
    fn text(&self) -> String {
        let mut text = String::new();
        for (verb, list) in [("delete", &self.delete), ("add", &self.add), ("get", &self.get)] {
            let mut by_set: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (set, element) in list {
                by_set.entry(set).or_default().push(element);
            }
            for (set, elements) in by_set {
                let elements = elements.join(", ");
                let _ = writeln!(text, "{verb} element inet {TABLE} {set} {{ {elements} }}");
            }
        }
        text
    }
}

fn element(item: Exposed) -> Option<Element> {
    match item {
        Exposed::NodePort(Family::V4, protocol, port) => {
            Some(("node_ports4", format!("{} . {port}", word(protocol))))
        }
        Exposed::NodePort(Family::V6, protocol, port) => {
            Some(("node_ports6", format!("{} . {port}", word(protocol))))
        }
        Exposed::Port(address, ..) if other_loopbacks::has(address) => None,
        Exposed::Port(address, protocol, port) if address.is_loopback() => {
            Some((name("own_ports", address), format!("{} . {port}", word(protocol))))
        }
        Exposed::Port(address, protocol, port) => {
            Some((name("ports", address), format!("{address} . {} . {port}", word(protocol))))
        }
        // Handled by a route instead.
        Exposed::Address(_) => None,
    }
}

fn map_elements(address: IpAddr, number: u16) -> [Element; 2] {
    let way: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::from_bits(STEERING_V4.to_bits() | u32::from(number)).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(STEERING_V6.to_bits() | u128::from(number)).into(),
    };
    [
        (name("ways", address), format!("{address} : {way}")),
        (name("back", address), format!("{way} : {address}")),
    ]
}

fn name(set: &str, address: IpAddr) -> &'static str {
    match (set, address.is_ipv4()) {
        ("nodes", true) => "nodes4",
        ("nodes", false) => "nodes6",
        ("own_ports", true) => "own_ports4",
        ("own_ports", false) => "own_ports6",
        ("ports", true) => "ports4",
        ("ports", false) => "ports6",
        ("ways", true) => "ways4",
        ("ways", false) => "ways6",
        (_, true) => "back4",
        (_, false) => "back6",
    }
}

pub(super) fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn updates_are_incremental() {
        let mut rules = SteeringRules::default();
        assert_eq!(
            rules.set_nodes(&[ip("192.168.77.1"), ip("fd00:77::1")]),
            "add element inet weft back4 { 240.119.0.1 : 192.168.77.1 }\n\
             add element inet weft back6 { 100::7765:6674:0:2 : fd00:77::1 }\n\
             add element inet weft nodes4 { 192.168.77.1 }\n\
             add element inet weft nodes6 { fd00:77::1 }\n\
             add element inet weft ways4 { 192.168.77.1 : 240.119.0.1 }\n\
             add element inet weft ways6 { fd00:77::1 : 100::7765:6674:0:2 }\n"
        );
        let node_port = |port| Exposed::NodePort(Family::V4, Protocol::Tcp, port);
        let external = |port| Exposed::Port(ip("192.0.2.1"), Protocol::Udp, port);
        assert!(rules.is_empty());
        assert_eq!(
            rules.update([
                (node_port(30080), true),
                (node_port(30081), true),
                (external(53), true)
            ]),
            "add element inet weft back4 { 240.119.0.3 : 192.0.2.1 }\n\
             add element inet weft node_ports4 { tcp . 30080, tcp . 30081 }\n\
             add element inet weft ports4 { 192.0.2.1 . udp . 53 }\n\
             add element inet weft ways4 { 192.0.2.1 : 240.119.0.3 }\n"
        );
        assert_eq!(rules.update([(node_port(30080), true), (external(54), false)]), "");
        assert_eq!(
            rules.update([(external(54), true)]),
            "add element inet weft ports4 { 192.0.2.1 . udp . 54 }\n",
            "the steering address already exists"
        );
        assert_eq!(
            rules.update([(external(53), false), (external(54), false), (node_port(30081), false)]),
            "delete element inet weft node_ports4 { tcp . 30081 }\n\
             delete element inet weft ports4 { 192.0.2.1 . udp . 53, 192.0.2.1 . udp . 54 }\n"
        );
    }

    #[test]
    fn only_the_latest_withdrawn_addresses_keep_their_steering_address() {
        let mut rules = SteeringRules::default();
        let mut serve_briefly = |number: usize| {
            let address = Ipv4Addr::from_bits(0xc612_0000 + u32::try_from(number).unwrap());
            let port = Exposed::Port(address.into(), Protocol::Tcp, 80);
            rules.update([(port, true)]) + &rules.update([(port, false)])
        };
        for number in (0..WITHDRAWN_MAX).chain([0]) {
            let script = serve_briefly(number);
            assert!(!script.contains("delete element inet weft ways4"), "{script}");
        }

        let script = serve_briefly(WITHDRAWN_MAX);
        let oldest = "delete element inet weft ways4 { 198.18.0.1 : 240.119.0.2 }";
        assert!(script.contains(oldest), "{script}");

        let script = serve_briefly(WITHDRAWN_MAX + 1);
        assert!(script.contains("add element inet weft back4 { 240.119.0.2 :"), "{script}");
    }

    #[test]
    fn loopback_substitutes_are_never_allocated() {
        for one in &LOOPBACKS {
            for address in [one.for_others, one.for_itself] {
                assert!(ranges().iter().any(|range| range.contains(address)), "{address}");
                let number = match address {
                    IpAddr::V4(v4) => v4.to_bits() & 0xffff,
                    IpAddr::V6(v6) => u32::from(v6.segments()[7]),
                };
                assert!(number > u32::from(STEERING_MAX), "{address}");
            }
        }
    }

    #[test]
    fn external_ip_may_be_a_node_address() {
        let mut rules = SteeringRules::default();
        rules.set_nodes(&[ip("192.168.77.1")]);
        let own = Exposed::Port(ip("192.168.77.1"), Protocol::Tcp, 80);
        assert_eq!(
            rules.update([(own, true)]),
            "add element inet weft ports4 { 192.168.77.1 . tcp . 80 }\n"
        );
        assert_eq!(rules.set_nodes(&[]), "delete element inet weft nodes4 { 192.168.77.1 }\n");
        assert!(rules.withdrawn.is_empty());

        rules.update([(own, false)]);
        assert_eq!(rules.withdrawn, [ip("192.168.77.1")]);
    }
}
