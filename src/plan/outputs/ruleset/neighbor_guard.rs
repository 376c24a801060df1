//! The nftables rules of the [`NeighborGuard`].
//!
//! Only the egress hook of a `netdev` table sees the destination's MAC address, and by then masquerading
//! has hidden that a pod has sent the packet. The `inet` table therefore tags its priority.

use ipnetwork::IpNetwork;
use vswitch::mac::Mac;

use super::syntax::{any_interface, any_of};
use super::{Builder, Edge, Ip, Rule, Ruleset, stage, when};
use crate::outputs::neighbor_guard::NeighborGuard;

/// The major part of a tagged priority. The minor part keeps the packet's own.
const TAG: &str = "7766";

/// The counter of the drops, in both tables.
pub const COUNTER: &str = "neighbor_guard";

/// Returns the contents of the `netdev` table, or `None` if no link needs it.
pub fn ruleset(guard: &NeighborGuard) -> Option<Ruleset> {
    let devices = any_interface(&guard.links)?;
    let mut rules = Builder::default();

    // `ether daddr` also tests the input interface, which this hook lacks.
    let as_number = |mac: &Mac| format!("0x{}", mac.to_string().replace(':', ""));
    let macs = any_of(guard.macs.iter().map(as_number));

    let egress = rules.stage(stage::NEIGHBOR_GUARD);
    egress.push(when!("meta priority & ffff:0 != {TAG}:0").accept());
    egress.push(Rule::always().run("meta priority set meta priority & 0:ffff"));
    egress.extend(macs.map(|macs| when!("@ll,0,48 {macs}").goto("to_node")));
    rules.chain("to_node").extend(verdicts(guard, "daddr"));

    Some(Ruleset { devices: Some(devices), ..rules.build() })
}

/// Returns the rule that tags the packets from the switch to the guarded links.
pub(super) fn tag(edge: &Edge<'_>) -> Option<Rule> {
    let links = any_interface(&edge.host.neighbors.links)?;
    let leaving = when!("iifname {} oifname {links}", edge.weft);
    Some(leaving.run(format!("meta priority set meta priority | {TAG}:0")))
}

/// Keeps a node's unannounced address from the switch, which would take that host for an external client. It
/// would serve a port that it has yet to hear of in plaintext.
pub(super) fn add_arrivals(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;
    let Some(macs) = any_of(&host.neighbors.macs) else { return };
    if host.encrypted_beyond.is_none() {
        return;
    }

    rules
        .stage(stage::FORWARD_CHECKS)
        .push(when!("oifname {weft} ether saddr {macs}").jump("from_node"));

    let from_node = rules.chain("from_node");
    from_node.push(when!("ct direction reply").leave());
    from_node.extend(verdicts(&host.neighbors, "saddr"));
}

/// Returns the rules that drop a packet with an unannounced address in `field`.
fn verdicts(guard: &NeighborGuard, field: &str) -> Vec<Rule> {
    let within = |ip: Ip, addresses: String| when!("meta protocol {ip} {ip} {field} {addresses}");
    let in_prefix = |prefix: &IpNetwork| within(Ip::of(*prefix), prefix.to_string());

    let mut rules = Vec::new();
    for ip in Ip::ALL {
        rules.extend(any_of(ip.among(&guard.known)).map(|known| within(ip, known).leave()));
    }
    rules.extend(guard.external.iter().map(|range| in_prefix(range).leave()));
    rules.extend(guard.networks.iter().map(|network| in_prefix(network).drop_as(COUNTER)));
    rules
}
