//! The nftables chains that keep the packets of and for pods inside the tunnel.
//!
//! They would leave unencrypted by the default route while `weft0` is down, by a route that a
//! routing daemon has learned, or by a routing rule. The host would also forward a pod's packets for
//! an address that it has just given up. The chains outlast the daemon.

use ipnetwork::IpNetwork;

use super::nft::family;

/// At this priority, [`super::firewall_drops`] does not blame a host firewall for the drops.
pub(super) const BEFORE_COUNTERS: i32 = -351;

/// Returns the chains, as part of a table's body. The `own` subnets are the node's leases, which other
/// CNI plugins may serve, and the host's networks inside the Service ranges.
pub(super) fn rules(
    interface: &str,
    own: &[IpNetwork],
    pods: &[IpNetwork],
    services: &[IpNetwork],
) -> String {
    let dropped = |end: &str, ranges: &[IpNetwork]| {
        let rule = |range| format!("{} {end} {range} counter drop\n", family(range));
        String::from_iter(ranges.iter().map(rule))
    };
    let to_own = own.iter().map(|subnet| {
        let ip = family(subnet);
        if pods.iter().any(|range| range.contains(subnet.ip())) {
            // Local pods are on-link. A next hop outside their subnet is a router of the underlay.
            format!("{ip} daddr {subnet} rt {ip} nexthop {subnet} accept\n")
        } else {
            format!("{ip} daddr {subnet} accept\n")
        }
    });
    let from_own = own.iter().map(|subnet| format!("{} saddr {subnet} accept\n", family(subnet)));
    let to = String::from_iter(to_own) + &dropped("daddr", &[pods, services].concat());
    let from = String::from_iter(from_own) + &dropped("saddr", pods);
    format!(
        "chain plaintext_out {{\ntype filter hook postrouting priority srcnat + 1; policy accept;\n\
         oifname {{ \"lo\", \"{interface}\" }} accept\n{to}}}\n\
         chain plaintext_forward {{\ntype filter hook forward priority {BEFORE_COUNTERS}; policy accept;\n\
         oifname \"{interface}\" accept\nct status dnat accept\nct direction reply accept\n{from}}}\n"
    )
}
