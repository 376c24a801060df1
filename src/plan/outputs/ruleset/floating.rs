//! The nftables chain that lets nodes join a server at a floating or second address.
//!
//! Gossip and the tunnel listen only at the underlay address. With DNAT, the server looks to such a
//! node like one behind 1:1 NAT. Private sources are left out, because neighbors try all of a node's
//! addresses and would then report a wrong public one.

use super::{Builder, Edge, Ip, Rule, stage, when};
use crate::outputs::host::Floating;

/// The identifier of the pings that look for another machine at a node's address.
pub const PROBE_ID: u16 = 0x7766;

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Some(Floating { interface, underlay, ports }) = &edge.host.floating else { return };
    let [tunnel, gossip] = ports;
    let ip = Ip::of(*underlay);
    let private = match ip {
        Ip::V4 => "10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16",
        Ip::V6 => "fc00::/7, fe80::/10",
    };

    let at_other_address = when!("udp dport {{ {tunnel}, {gossip} }} iifname \"{interface}\"")
        .and(format!("{ip} daddr != {underlay} {ip} saddr != {{ {private} }}"))
        .and("fib daddr type local");
    rules.stage(stage::FLOATING).push(at_other_address.goto("to_underlay"));

    // Another network's daemon may listen there.
    let to_underlay = rules.chain("to_underlay");
    to_underlay.extend(edge.support.socket_lookups.then(|| when!("socket wildcard 0").leave()));
    to_underlay.push(Rule::always().run(format!("dnat {ip} to {underlay}")));

    // A node must not answer those pings. Unlike ordinary ones, they have no payload.
    rules.stage(stage::TUNNEL_INPUT).extend([
        when!("icmp type echo-request icmp id {PROBE_ID} ip length 28").drop(),
        when!("icmpv6 type echo-request icmpv6 id {PROBE_ID} ip6 length 8").drop(),
    ]);
}
