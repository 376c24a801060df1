//! The counters of clients that are refused because of a setting.
//!
//! For NodePorts, only the host's resets count: a port that a firewall closes, or on which a program
//! listens, is as its operator wants it.

use super::{Builder, Edge, Ip, stage, when};

/// Clients of a NodePort or a host port at an address that serves none. kube-proxy's iptables mode serves
/// NodePorts on every address, as `portmap` does host ports, so they are common after a migration.
pub const OTHER_ADDRESS: &str = "refused_clients";
/// Pods of foreign peers that arrive beside the tunnel, for anything but the host itself.
pub const FOREIGN: &str = "refused_foreign_pods";
/// Pods at the public address of this node's site.
pub const AT_SITE: &str = "refused_at_site";
/// Pods of other nodes at a port that the host forwards only for its external interface.
pub const UNFORWARDED: &str = "refused_unforwarded";
/// Packets between two other interfaces of a host that is no router.
pub const TRANSIT: &str = "refused_transit";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    // Only the reset that answers a SYN has the sequence number 0 (RFC 9293 §3.5.2).
    let reset = when!("tcp sequence 0 tcp flags rst oifname != \"lo\"");
    rules.stage(stage::FIRST_OUT).push(reset.jump("refusals"));

    for ip in &edge.families {
        let version = ip.version();
        // A host port without a `hostIP` is among those of the loopback address.
        for ports in ["node_ports", "own_ports"] {
            let refused =
                when!("{ip} saddr != @nodes{version} meta l4proto . th sport @{ports}{version}");
            rules.chain("refusals").push(refused.count_as(OTHER_ADDRESS));
        }
    }

    if !edge.host.forwarded_ports.is_empty() {
        count_unforwarded(rules, edge);
    }
}

fn count_unforwarded(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;

    let chain = rules.stage(stage::UNFORWARDED);
    chain.push(when!("iifname != {weft}").leave());
    chain.push(when!("ct status dnat").leave());
    for own in &host.subnets {
        chain.push(when!("{} saddr {own}", Ip::of(*own)).leave());
    }

    // These addresses stand for the host only within the cluster.
    for range in host.ranges.iter().chain(&host.service_ranges) {
        chain.push(when!("{} daddr {range}", Ip::of(*range)).leave());
    }

    for ports in &host.forwarded_ports {
        let ports = format!("{}-{}", ports.start(), ports.end());
        let request = when!("ct state new meta l4proto {{ tcp, udp }} th dport {ports}");
        chain.push(request.count_as(UNFORWARDED).leave());
    }
}
