//! The nftables chains that keep a node's ports from the nodes for which it is the NAT router.
//!
//! Masquerading keeps a guest's source port if it can, so that NAT would have to change the node's own.
//! Such a packet is dropped, and the guest's next one gets another port.

use super::{Builder, Edge, Ip, Set, stage, when};
use crate::outputs::host::Floating;

/// The source ports of guests. The tunnel's own are above them.
const GUEST_PORTS: &str = "10000-60999";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Some(Floating { interface, underlay, ports }) = &edge.host.floating else { return };
    let ip = Ip::of(*underlay);
    let [tunnel, gossip] = ports;
    let ports = format!("{{ {tunnel}, {gossip} }}");
    let between_nodes = || when!("oifname \"{interface}\" udp sport {ports} udp dport {ports}");

    rules.declare(Set::new("nat_guests", ip.address_type()).learned_for("1m"));

    let source = if underlay.is_ipv4() { underlay.to_string() } else { format!("[{underlay}]") };
    let of_guest = between_nodes().and(format!("{ip} saddr @nat_guests"));
    rules
        .stage(stage::SITE_SOURCES)
        .push(of_guest.run(format!("snat {ip} to {source}:{GUEST_PORTS}")));

    let taken = between_nodes()
        .and(format!("{ip} saddr {underlay} ct state new ct original {ip} saddr != {underlay}"))
        .run(format!("update @nat_guests {{ ct original {ip} saddr }}"));
    rules.stage(stage::OWN_PORTS).push(taken.drop());
}
