//! The chains for connections from the node to its loopback address.

use std::net::IpAddr;

use vswitch::service::{LOOPBACKS, Loopback};

use super::range;
use crate::outputs::ruleset::{Builder, Edge, Ip, Rule, TO_HOST, stage, when};

/// The chain that sees the switch's packets before any other does.
pub(in crate::outputs::ruleset) const FROM_SWITCH: &str = "prerouting_seen";

/// The chain that steers the node's packets for a port at its loopback address.
pub(super) const OWN: &str = "own";

/// The chain for the switch's packets between conntrack and routing.
pub(super) const OWN_ROUTED: &str = "own_routed";

/// The chain that puts the loopback address back into replies.
const OWN_RESTORED: &str = "own_restored";

/// This also undoes [`vswitch::tables::TablesBuilder::depends_on_host_rules`].
pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let from_switch = when!("iifname {}", edge.weft).run("meta pkttype set host");
    rules.stage(stage::UNTRACKED_IN).push(from_switch.goto("from_switch"));

    rules.chain("from_switch").extend([
        when!("tcp flags & syn == 0").goto(OWN_RESTORED),
        Rule::always().jump(FROM_SWITCH),
        Rule::always().goto(OWN_RESTORED),
    ]);
    rules.chain(TO_HOST).push(Rule::always().jump(OWN_RESTORED));

    for loopback in &LOOPBACKS {
        // Without a subnet of the family, no pod can answer.
        if let Some(gateway) = edge.gateway(Ip::of(loopback.address)) {
            add_family(rules, loopback, gateway);
        }
    }
}

fn add_family(rules: &mut Builder, loopback: &Loopback, gateway: IpAddr) {
    let Loopback { address, for_others, for_itself } = loopback;
    let ip = Ip::of(*address);
    let version = ip.version();
    let source = &format!("{ip} saddr");
    let destination = &format!("{ip} daddr");

    let way = format!("own_way{version}");
    for set in ["own_ports", "node_ports"] {
        let to_port = when!("{destination} {address} meta l4proto . th dport @{set}{version}");
        rules.chain(OWN).push(to_port.goto(&way));
    }
    rules.chain(way).extend([
        when!("{source} {address}")
            .rewrite(source, gateway)
            .rewrite(destination, for_itself)
            .leave(),
        Rule::always().rewrite(destination, for_others),
    ]);

    rules.chain(OWN_RESTORED).extend([
        when!("{source} != {}", range(ip)).leave(),
        when!("{source} {for_others}").rewrite(source, address),
        when!("{source} {for_itself}").rewrite(source, address).rewrite(destination, address),
    ]);

    let to_itself = when!("{source} {address} {destination} {address}");
    rules.chain(OWN_ROUTED).extend([
        when!("{source} != {address}").accept(),
        to_itself.rewrite(source, for_itself).rewrite(destination, gateway),
        when!("{source} {address}").rewrite(source, for_others),
    ]);

    // NAT has already restored the source of such a reply.
    let redirected = when!("{source} {address} ct direction reply ct original {source} {address}");
    rules.chain(TO_HOST).push(redirected.rewrite(destination, address));
}
