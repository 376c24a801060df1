//! The nftables chain that keeps the packets for pods inside the tunnel.
//!
//! They would leave unencrypted by the default route while `weft0` is down, by a route that a
//! routing daemon has learned, or by a routing rule. The chain outlasts the daemon.

use ipnetwork::IpNetwork;
use plan::outputs::closed_ranges::ClosedRanges;

use super::firewall_drops::UNENCRYPTED;
use super::nft::family;

/// Returns the chain, as part of a table's body. The `own` subnets are the node's leases, which other
/// CNI plugins may serve, and the host's networks inside the Service ranges.
pub(super) fn rules(
    interface: &str,
    own: &[IpNetwork],
    pods: &[IpNetwork],
    services: &[IpNetwork],
    closed: &ClosedRanges,
) -> String {
    let to_own = own.iter().map(|subnet| {
        let ip = family(subnet);
        if pods.iter().any(|range| range.contains(subnet.ip())) {
            // Local pods are on-link. A next hop outside their subnet is a router of the underlay, and a
            // link without Ethernet leads to one.
            format!("meta oiftype ether {ip} daddr {subnet} rt {ip} nexthop {subnet} accept\n")
        } else {
            format!("{ip} daddr {subnet} accept\n")
        }
    });
    let to_own = String::from_iter(to_own);
    let others = pods.iter().chain(services);
    let to_others = String::from_iter(
        others.map(|range| format!("{} daddr {range} counter drop\n", family(range))),
    );
    // Only these maps of `endpoint_view` have the LoadBalancer IPs, and only a statement can test a map.
    let to_frontends = String::from_iter(["ip", "ip6"].map(|ip| {
        format!(
            "meta iif 0 ct direction original {ip} daddr set {ip} daddr . meta l4proto . th dport map @frontend_hosts_{ip} \
             counter name {UNENCRYPTED}_seen drop\n"
        )
    }));
    let exceptions =
        closed.exceptions.iter().map(|range| format!("{} daddr {range} accept\n", family(range)));
    let pools = closed.pools.iter().map(|range| {
        format!("{} daddr {range} ct direction original counter drop\n", family(range))
    });
    // Masquerading has replaced the source by now.
    let of_nodes = closed.of_nodes.iter().flat_map(|range| {
        let ip = family(range);
        let sources = pods.iter().filter(move |pods| family(pods) == ip);
        sources.map(move |pods| {
            format!("{ip} daddr {range} ct direction original ct original {ip} saddr {pods} counter drop\n")
        })
    });
    let to_closed = String::from_iter(exceptions.chain(pools).chain(of_nodes));

    format!(
        "chain plaintext_out {{\ntype filter hook postrouting priority srcnat + 1; policy accept;\n\
         oifname {{ \"lo\", \"{interface}\" }} accept\n{to_own}{to_others}{to_frontends}{to_closed}}}\n"
    )
}
