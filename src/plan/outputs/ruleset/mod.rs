//! The nftables table of a network, as a value. [`stage`] lists its base chains in order.
//!
//! Each other module adds the rules of one feature, and none if the node does not use it. The files in
//! `snapshots` show the results for typical nodes. `WEFT_WRITE_DOCS=1 cargo test -p plan ruleset` rewrites them.

pub mod added_tags;
mod confined;
pub mod counted_paths;
pub mod detour;
pub mod egress;
pub mod floating;
pub mod frontends;
mod guest_ports;
pub mod input_gate;
mod invalid_packets;
mod leaving;
mod link_local;
mod linked;
pub mod local_sockets;
mod masquerade;
pub mod member_maps;
mod nat;
pub mod neighbor_guard;
mod new_addresses;
pub mod new_bridges;
mod plaintext_guard;
pub mod refusals;
mod rule;
mod segment_size;
mod set;
pub mod site_ports;
pub mod source_validation;
pub mod stage;
mod subnet_members;
mod syntax;
mod table;
#[cfg(test)]
pub(super) mod tests;
mod text;
pub mod transit;
mod tunnel_guard;
mod unpublished;
mod untracked;
mod unused_addresses;

use self::frontends::Frontends;
use self::rule::when;
use self::table::Builder;
use self::transit::Transit;
use super::host::{Table, TableHost};
use crate::paths::egress::EgressRules;

pub use self::rule::Rule;
pub use self::set::{Edit, Set, Verb};
pub use self::syntax::{Ip, word};
pub use self::table::{Chain, Ruleset};

/// The chain for the switch's packets to the host itself. It runs after the host's filter rules.
const TO_HOST: &str = "own_in";

/// What a table has besides the planned [`Table`].
#[derive(Debug, Clone, Copy)]
pub struct Contents<'a> {
    /// The ports and addresses of Services.
    pub frontends: &'a Frontends,
    /// Whether their endpoints stay as the previous daemon has left them.
    pub inherits_endpoints: bool,
    /// The egress addresses.
    pub egress: &'a EgressRules,
    /// What the host must not route.
    pub transit: &'a Transit,
    /// How the names of the pods' host devices begin.
    pub veth_prefix: &'a str,
}

/// The parts of the table that the kernel and `nft` accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Support {
    /// Statements that write to a packet's header.
    pub rewrites: bool,
    /// The `fib` expression, for the checks of source addresses.
    pub source_validation: bool,
    /// Dynamic maps, for the source of UDP replies.
    pub udp_replies: bool,
    /// Conntrack labels.
    pub conntrack_labels: bool,
    /// The `socket` expression.
    pub socket_lookups: bool,
}

impl Support {
    /// What a current system has.
    pub const ALL: Self = Self {
        rewrites: true,
        source_validation: true,
        udp_replies: true,
        conntrack_labels: true,
        socket_lookups: true,
    };
}

/// What the rules of most features need to know about the primary network's host.
struct Edge<'a> {
    host: &'a TableHost,
    /// The name of the interface to the switch, in quotes.
    weft: String,
    /// The families of the pods and Services.
    families: Vec<Ip>,
    /// The UDP ports that bypass conntrack.
    untracked: &'a [u16],
    support: Support,
}

impl<'a> Edge<'a> {
    fn new(host: &'a TableHost, untracked: &'a [u16], support: Support) -> Self {
        let ranges = || host.subnets.iter().chain(&host.ranges).chain(&host.service_ranges);
        let families = Ip::ALL.into_iter().filter(|ip| !ip.among(ranges()).is_empty()).collect();

        Self { host, weft: format!("\"{}\"", host.interface), families, untracked, support }
    }

    /// Returns the node's address on the interface to the switch.
    fn gateway(&self, ip: Ip) -> Option<std::net::IpAddr> {
        ip.among(&self.host.gateways).pop()
    }
}

impl Ruleset {
    /// Returns the contents of a network's `inet` table.
    pub fn new(table: &Table, contents: Contents<'_>, support: Support) -> Self {
        let mut rules = Builder::default();

        match &table.host {
            Some(host) => {
                add_edge(&mut rules, &Edge::new(host, &table.untracked, support), contents);
            }
            None => untracked::add(&mut rules, &table.untracked, &[], contents.veth_prefix),
        }
        if let Some(guard) = &table.guard {
            tunnel_guard::add(&mut rules, guard);
        }

        if !support.rewrites {
            rules.remove_rewrites();
        }
        rules.build()
    }
}

/// The order of the calls is that of the rules in the chains that features share.
fn add_edge(rules: &mut Builder, edge: &Edge<'_>, contents: Contents<'_>) {
    input_gate::add(rules, edge);
    contents.frontends.add(rules, edge, contents.inherits_endpoints);

    // A client of a local socket may have the tunnel's port, and tunnel packets leave their stage early.
    local_sockets::add(rules, edge);
    untracked::add(rules, edge.untracked, &edge.host.dns, contents.veth_prefix);
    accept_from_switch(rules, edge);

    skip_checked(rules, edge, contents.egress);
    segment_size::add(rules, edge);
    egress::add(rules, edge, contents.egress);
    transit::add(rules, edge, contents.transit);
    unused_addresses::add(rules, edge);
    leaving::add(rules, edge, contents.egress);
    link_local::add(rules, edge);
    source_validation::add(rules, edge);
    invalid_packets::add(rules, edge);
    new_bridges::add(rules, edge);

    // The counters follow the checks, whose drops must not be blamed on a firewall.
    counted_paths::add(rules, edge);
    refusals::add(rules, edge);

    // With required encryption.
    detour::add(rules, edge);
    plaintext_guard::add(rules, edge);
    neighbor_guard::add_arrivals(rules, edge);

    // Behind NAT.
    floating::add(rules, edge);
    guest_ports::add(rules, edge);
    nat::add(rules, edge);
    site_ports::add(rules, edge);

    // With containers.
    unpublished::add(rules, edge);
    confined::add(rules, edge);
    subnet_members::add(rules, edge, contents.egress);

    linked::add(rules, edge);
    new_addresses::add(rules, edge);
    masquerade::add(rules, edge);
}

/// Undoes [`vswitch::tables::TablesBuilder::depends_on_host_rules`].
fn accept_from_switch(rules: &mut Builder, edge: &Edge<'_>) {
    let from_switch = when!("iifname {}", edge.weft).run("meta pkttype set host");
    rules.stage(stage::UNTRACKED_IN).push(from_switch.goto(counted_paths::FROM_SWITCH));
}

/// Lets an open TCP connection with NAT skip the checks that it has passed when it got that. Egress
/// addresses and the guard for new addresses need every packet.
fn skip_checked(rules: &mut Builder, edge: &Edge<'_>, egress: &EgressRules) {
    if !egress.rules.is_empty() || neighbor_guard::tag(edge).is_some() {
        return;
    }

    let open = when!("tcp flags & syn == 0 ct state established").accept();
    let with_nat = frontends::translated(edge).into_iter().chain([when!("ct status snat")]);
    rules.stage(stage::FORWARD_SEEN).extend(with_nat.map(|packets| packets.then(&open)));
}
