//! The nftables sets, maps and chains that steer Service traffic to the switch.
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
//! The switch sees a substitute address ([`vswitch::service::LOOPBACKS`]). The host restores the loopback address in
//! replies twice: before conntrack, so that a firewall recognizes them, and again after routing
//! and filtering, which need the substitute. Replies of ordinary loopback connections can have any destination
//! port, so they are excluded by their conntrack direction.

mod chains;
mod loopback;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

pub(super) use self::chains::{DIVERT, DIVERT_REDIRECTED, STEERED_LABEL};
pub(super) use self::loopback::FROM_SWITCH;
use super::set::{Changes, Elements};
use super::{Builder, Edge, Edit, Ip, Set, Verb, other_loopbacks, word};
use crate::compile::exposure::Exposed;

/// Base of the IPv4 steering addresses, in the reserved Class E range (RFC 1112 §4). These
/// addresses never leave the host.
const STEERING_V4: Ipv4Addr = Ipv4Addr::new(240, 119, 0, 0);

/// Base of the IPv6 steering addresses, in the discard prefix (RFC 6666).
const STEERING_V6: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0x7765, 0x6674, 0, 0);

/// Maximum number of steered addresses, counting node addresses and external IPs.
const STEERING_MAX: u16 = 60_000;

/// How many addresses keep their steering address after their last port has gone, for their open connections.
const WITHDRAWN_MAX: usize = 256;

/// Returns the steering address ranges, which must be routed to the switch.
pub fn ranges() -> [IpNetwork; 2] {
    Ip::ALL.map(range)
}

pub(super) fn range(ip: Ip) -> IpNetwork {
    match ip {
        Ip::V4 => Ipv4Network::new(STEERING_V4, 16).expect("16 is a prefix length").into(),
        Ip::V6 => Ipv6Network::new(STEERING_V6, 112).expect("112 is a prefix length").into(),
    }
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

impl SteeringRules {
    /// Sets the node addresses that serve NodePorts. Returns the edits for the table.
    pub fn set_nodes(&mut self, nodes: &[IpAddr]) -> Vec<Edit> {
        // The loopback address has rules of its own.
        let new: BTreeSet<IpAddr> =
            nodes.iter().copied().filter(|node| !node.is_loopback()).collect();
        let old = std::mem::replace(&mut self.nodes, new.clone());
        let mut elements = Changes::default();
        for gone in old.difference(&new) {
            push_node(&mut elements.deleted, *gone);
            self.release(*gone, &mut elements);
        }
        for fresh in new.difference(&old) {
            self.acquire(*fresh, &mut elements);
            push_node(&mut elements.added, *fresh);
        }
        elements.edits()
    }

    /// Adds or removes exposed items. Returns the edits for the table.
    pub fn update(&mut self, changes: impl IntoIterator<Item = (Exposed, bool)>) -> Vec<Edit> {
        let mut elements = Changes::default();
        for (item, is_exposed) in changes {
            if is_exposed == self.items.contains(&item) {
                continue;
            }
            if is_exposed {
                if let Exposed::Port(address, ..) = item
                    && !address.is_loopback()
                    && !self.acquire(address, &mut elements)
                {
                    continue;
                }
                self.items.insert(item);
                push_item(&mut elements.added, item);
            } else {
                self.items.remove(&item);
                push_item(&mut elements.deleted, item);
                if let Exposed::Port(address, ..) = item {
                    // Does nothing for loopback, which has no steering address.
                    self.release(address, &mut elements);
                }
            }
        }
        elements.edits()
    }

    /// Returns the queries that fail if the table lacks one of `items`.
    pub fn query(&self, items: &[Exposed]) -> Vec<Edit> {
        let mut elements = Elements::default();
        for item in items {
            push_item(&mut elements, *item);
        }
        elements.edits(Verb::Get)
    }

    /// Returns the LoadBalancer IPs, which are routed to the switch as a whole.
    pub fn routed_addresses(&self) -> Vec<IpAddr> {
        let addresses = self.items.iter().filter_map(|item| match item {
            Exposed::Address(address) => Some(*address),
            Exposed::NodePort(..) | Exposed::Port(..) => None,
        });
        addresses.collect()
    }

    /// Iterates over what is steered.
    pub fn items(&self) -> impl Iterator<Item = Exposed> {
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

    fn acquire(&mut self, address: IpAddr, elements: &mut Changes) -> bool {
        if let Some((_, count)) = self.slots.get_mut(&address) {
            if *count == 0 {
                self.withdrawn.retain(|other| *other != address);
            }
            *count += 1;
            return true;
        }
        if self.slots.len() >= usize::from(STEERING_MAX) {
            self.forget_oldest_withdrawn(elements);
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
        push_way(&mut elements.added, address, number);
        true
    }

    fn release(&mut self, address: IpAddr, elements: &mut Changes) {
        let Some((_, count)) = self.slots.get_mut(&address) else { return };
        *count -= 1;
        if *count == 0 {
            self.withdrawn.push_back(address);
        }
        if self.withdrawn.len() > WITHDRAWN_MAX {
            self.forget_oldest_withdrawn(elements);
        }
    }

    fn forget_oldest_withdrawn(&mut self, elements: &mut Changes) {
        if let Some(address) = self.withdrawn.pop_front()
            && let Some((number, _)) = self.slots.remove(&address)
        {
            push_way(&mut elements.deleted, address, number);
            self.free.insert(number);
        }
    }

    pub(super) fn add(&self, rules: &mut Builder, edge: &Edge<'_>) {
        let mut elements = Elements::default();
        for node in &self.nodes {
            push_node(&mut elements, *node);
        }
        for (address, (number, _)) in &self.slots {
            push_way(&mut elements, *address, *number);
        }
        for item in &self.items {
            push_item(&mut elements, *item);
        }

        for ip in Ip::ALL {
            let address = ip.address_type();
            let port = "inet_proto . inet_service";
            for set in [
                Set::new(name("nodes", ip), address),
                Set::new(name("node_ports", ip), port),
                Set::new(name("own_ports", ip), port),
                Set::new(name("ports", ip), format!("{address} . {port}")),
                Set::new(name("ways", ip), address).to(address),
                Set::new(name("back", ip), address).to(address),
            ] {
                rules.declare(elements.fill(set));
            }
        }

        chains::add(rules, edge);
        loopback::add(rules, edge);
    }
}

fn push_node(elements: &mut Elements, node: IpAddr) {
    elements.push(name("nodes", Ip::of(node)), node.to_string());
}

fn push_item(elements: &mut Elements, item: Exposed) {
    match item {
        Exposed::NodePort(family, protocol, port) => {
            elements
                .push(name("node_ports", family.into()), format!("{} . {port}", word(protocol)));
        }
        Exposed::Port(address, ..) if other_loopbacks::has(address) => {}
        Exposed::Port(address, protocol, port) if address.is_loopback() => {
            elements
                .push(name("own_ports", Ip::of(address)), format!("{} . {port}", word(protocol)));
        }
        Exposed::Port(address, protocol, port) => {
            let element = format!("{address} . {} . {port}", word(protocol));
            elements.push(name("ports", Ip::of(address)), element);
        }
        // Handled by a route instead.
        Exposed::Address(_) => {}
    }
}

fn push_way(elements: &mut Elements, address: IpAddr, number: u16) {
    let way: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::from_bits(STEERING_V4.to_bits() | u32::from(number)).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(STEERING_V6.to_bits() | u128::from(number)).into(),
    };

    elements.push(name("ways", Ip::of(address)), format!("{address} : {way}"));
    elements.push(name("back", Ip::of(address)), format!("{way} : {address}"));
}

fn name(set: &str, ip: Ip) -> String {
    format!("{set}{}", ip.version())
}

#[cfg(test)]
mod tests {
    use vswitch::service::{Family, LOOPBACKS, Protocol};

    use super::*;

    fn text(edits: Vec<Edit>) -> String {
        edits.into_iter().map(|edit| edit.commands("weft")).collect()
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn updates_are_incremental() {
        let mut rules = SteeringRules::default();
        assert_eq!(
            text(rules.set_nodes(&[ip("192.168.77.1"), ip("fd00:77::1")])),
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
            text(rules.update([
                (node_port(30080), true),
                (node_port(30081), true),
                (external(53), true)
            ])),
            "add element inet weft back4 { 240.119.0.3 : 192.0.2.1 }\n\
             add element inet weft node_ports4 { tcp . 30080, tcp . 30081 }\n\
             add element inet weft ports4 { 192.0.2.1 . udp . 53 }\n\
             add element inet weft ways4 { 192.0.2.1 : 240.119.0.3 }\n"
        );
        assert_eq!(text(rules.update([(node_port(30080), true), (external(54), false)])), "");
        assert_eq!(
            text(rules.update([(external(54), true)])),
            "add element inet weft ports4 { 192.0.2.1 . udp . 54 }\n",
            "the steering address already exists"
        );
        assert_eq!(
            text(rules.update([
                (external(53), false),
                (external(54), false),
                (node_port(30081), false)
            ])),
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
            text(rules.update([(port, true)])) + &text(rules.update([(port, false)]))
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
            text(rules.update([(own, true)])),
            "add element inet weft ports4 { 192.168.77.1 . tcp . 80 }\n"
        );
        assert_eq!(
            text(rules.set_nodes(&[])),
            "delete element inet weft nodes4 { 192.168.77.1 }\n"
        );
        assert!(rules.withdrawn.is_empty());

        rules.update([(own, false)]);
        assert_eq!(rules.withdrawn, [ip("192.168.77.1")]);
    }
}
