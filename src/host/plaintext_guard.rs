//! The nftables chains that keep the packets of and for other nodes' pods inside the tunnel.
//!
//! They would leave unencrypted by the default route while `weft0` is down, by a route that a
//! routing daemon has learned, or by a routing rule. The host would also forward a pod's packets for
//! an address that it has just given up. The chains outlast the daemon.

use ipnetwork::IpNetwork;

use super::nft::family;
use super::steering;

/// At this priority, [`super::firewall_drops`] does not blame a host firewall for the drops.
pub(super) const BEFORE_COUNTERS: i32 = -351;

/// Returns the chains, as part of a table's body. Other CNI plugins may serve the `own` subnets.
pub(super) fn rules(
    interface: &str,
    own: &[IpNetwork],
    pods: &[IpNetwork],
    services: &[IpNetwork],
) -> String {
    let foreign = |end: &str, ranges: &[IpNetwork]| {
        let rule = |prefix: &IpNetwork, verdict: &str| {
            format!("{} {end} {prefix} {verdict}\n", family(prefix))
        };
        let own = own.iter().map(|prefix| rule(prefix, "accept"));
        String::from_iter(own.chain(ranges.iter().map(|prefix| rule(prefix, "counter drop"))))
    };
    let (to, from) = (foreign("daddr", &[pods, services].concat()), foreign("saddr", pods));
    format!(
        "chain plaintext_out {{\ntype filter hook postrouting priority srcnat + 1; policy accept;\n\
         oifname {{ \"lo\", \"{interface}\" }} accept\n{to}}}\n\
         chain plaintext_forward {{\ntype filter hook forward priority {BEFORE_COUNTERS}; policy accept;\n\
         oifname \"{interface}\" accept\nct status dnat accept\nct direction reply accept\n{from}}}\n"
    )
}

/// Returns the chains that send a pod's packet back to the switch if a DNAT rule of the host has
/// directed it to one of the `tunnelled` addresses.
///
/// As with [`steering`], the packet has a substitute destination while it is routed.
pub(super) fn detour(interface: &str, tunnelled: &[IpNetwork]) -> String {
    let (mut sets, mut before, mut after) = (String::new(), String::new(), String::new());
    for (range, kind) in steering::ranges().into_iter().zip(["ipv4_addr", "ipv6_addr"]) {
        let of_family = tunnelled.iter().filter(|it| it.is_ipv4() == range.is_ipv4());
        let elements = Vec::from_iter(of_family.map(IpNetwork::to_string)).join(", ");
        if elements.is_empty() {
            continue;
        }
        // Steering never allocates the first address of its range.
        let (ip, substitute) = (family(&range), range.network());
        sets += &format!(
            "set tunnelled_{ip} {{ type {kind}; flags interval; auto-merge; elements = {{ {elements} }}; }}\n"
        );
        before += &format!(
            "iifname \"{interface}\" ct status dnat ct direction original {ip} daddr @tunnelled_{ip} \
             {ip} daddr set {substitute}\n"
        );
        after += &format!("{ip} daddr {substitute} {ip} daddr set ct reply {ip} saddr\n");
    }
    format!(
        "{sets}chain detour {{\ntype filter hook prerouting priority dstnat + 10; policy accept;\n{before}}}\n\
         chain detour_back {{\ntype filter hook forward priority {BEFORE_COUNTERS}; policy accept;\n{after}}}\n"
    )
}
