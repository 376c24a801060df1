//! The nftables chains that keep the packets of and for other nodes' pods inside the tunnel.
//!
//! They would leave unencrypted by the default route while `weft0` is down, by a route that a
//! routing daemon has learned, or by a routing rule. The host would also forward a pod's packets for
//! an address that it has just given up. The chains outlast the daemon.

use ipnetwork::IpNetwork;

use super::nft::family;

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
