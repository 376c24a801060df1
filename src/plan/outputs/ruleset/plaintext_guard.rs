//! The nftables chain that keeps the packets for pods inside the tunnel.
//!
//! They would leave unencrypted by the default route while `weft0` is down, by a route that a
//! routing daemon has learned, or by a routing rule. The chain outlasts the daemon.

use ipnetwork::IpNetwork;

use super::counted_paths::UNENCRYPTED;
use super::{Builder, Edge, Ip, stage, when};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, families, .. } = edge;
    let Some(own) = &host.encrypted_beyond else { return };
    let to = |prefix: &IpNetwork| when!("{} daddr {prefix}", Ip::of(*prefix));

    let chain = rules.stage(stage::PLAINTEXT_OUT);
    chain.push(when!("oifname {{ \"lo\", {weft} }}").accept());

    // These are the node's leases, which other CNI plugins may serve, and the host's networks inside the Service ranges.
    for subnet in own {
        let ip = Ip::of(*subnet);
        if host.ranges.iter().any(|range| range.contains(subnet.ip())) {
            // Local pods are on-link. A next hop outside their subnet is a router of the underlay, and a
            // link without Ethernet leads to one.
            let on_link = when!("meta oiftype ether {ip} daddr {subnet} rt {ip} nexthop {subnet}");
            chain.push(on_link.accept());
        } else {
            chain.push(to(subnet).accept());
        }
    }
    chain.extend(host.ranges.iter().chain(&host.service_ranges).map(|range| to(range).drop()));

    // DNAT has missed the host's packet for a frontend if conntrack has.
    for ip in families {
        let to_frontend =
            when!("meta iif 0 {ip} daddr . meta l4proto . th dport @ports{}", ip.version());
        for request in ["ct direction original", "ct state invalid,untracked"] {
            chain.push(to_frontend.clone().and(request).drop_as(format!("{UNENCRYPTED}_seen")));
        }
    }

    let closed = &host.closed_ranges;
    chain.extend(closed.exceptions.iter().map(|range| to(range).accept()));
    chain.extend(closed.pools.iter().map(|range| to(range).and("ct direction original").drop()));

    // Masquerading has replaced the source by now.
    for range in &closed.of_nodes {
        let ip = Ip::of(*range);
        for pods in ip.among(&host.ranges) {
            let of_pods = format!("ct direction original ct original {ip} saddr {pods}");
            chain.push(to(range).and(of_pods).drop());
        }
    }
}
