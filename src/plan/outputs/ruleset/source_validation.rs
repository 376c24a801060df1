//! nftables rules that accept the cluster's source addresses only from where they belong.
//!
//! Policies trust pod, SNAT and node addresses. The switch validates them on pod ports and on the
//! tunnel, but it cannot see on which link the host received a packet. The rules are strict reverse
//! path filtering (RFC 3704 §2.2) for the cluster's ranges, independent of `rp_filter`. A more
//! specific route, such as that of another plugin's bridge, makes its interface a valid source.

use super::refusals::FOREIGN;
use super::{Builder, Edge, Ip, Rule, stage, when};

/// The packet priority that signals to the fast path that these rules are in place.
pub const VALIDATED: u32 = 0x7765 << 16;

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;
    if !edge.support.source_validation {
        return;
    }

    // These sources may reach the host itself at the given address, but no pod or Service.
    let exempt = host.beside_tunnel.iter().filter(|(from, to)| from.is_ipv4() == to.is_ipv4());
    let exempt = Vec::from_iter(exempt.map(|(from, to)| {
        let ip = Ip::of(*from);
        when!("{ip} saddr {from} {ip} daddr {to}").accept()
    }));

    let spoofed = host.ranges.iter().chain(&host.service_ranges).map(|range| {
        when!("{} saddr {range} iifname != {{ \"lo\", {weft} }}", Ip::of(*range))
            .and("fib saddr . iif oif missing")
    });

    let forwarded = rules.stage(stage::FORWARD_SEEN);
    if !exempt.is_empty() {
        forwarded.extend(spoofed.clone().map(|packets| packets.drop_as(FOREIGN)));
    }
    forwarded.push(when!("oifname {weft} iifname != {weft} fib saddr type local").drop());

    let arriving = rules.stage(stage::UNTRACKED_IN);
    arriving.extend(exempt);
    arriving.extend(spoofed.map(Rule::drop));

    keep_sources(rules, edge);

    if host.has_fast_path {
        let tag = format!("meta priority set {:x}:0", VALIDATED >> 16);
        rules.stage(stage::LEAVING).push(when!("oifname {weft}").run(tag));
    }
}

/// Keeps the source address of what the host forwards to its pods and to Services. Another program's
/// masquerading, such as Docker's, would give it the node's address, which all policies admit. Only the
/// pods of other nodes need that address for their replies.
fn keep_sources(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, families, .. } = edge;

    let forwarded = rules.stage(stage::FORWARDED);
    forwarded.push(when!("oifname != {weft}").leave());
    forwarded.push(when!("fib saddr type local").leave());
    for subnet in &host.subnets {
        forwarded.push(when!("{} daddr {subnet}", Ip::of(*subnet)).goto("keep_source"));
    }
    for range in &host.ranges {
        forwarded.push(when!("{} daddr {range}", Ip::of(*range)).leave());
    }
    forwarded.push(Rule::always().goto("keep_source"));

    for ip in families {
        let of_family = when!("meta nfproto ipv{}", ip.version());
        rules.chain("keep_source").push(of_family.run(format!("snat {ip} to {ip} saddr")));
    }
}
