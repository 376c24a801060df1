//! The nftables chains that stand in for the NAT gateway, which tunnelled packets bypass.

use std::net::IpAddr;

use super::refusals::AT_SITE;
use super::{Builder, Edge, Ip, Rule, frontends, stage, when};
use crate::addresses::Nat;

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;

    if let Some(Nat { public, private }) = host.nat {
        let ip = Ip::of(public);
        let tunnelled = when!("iifname {weft} {ip} daddr {public} fib daddr type != local");
        rules.stage(stage::PUBLIC_ADDRESS).push(tunnelled.run(format!("dnat {ip} to {private}")));
    }
    if let Some(public) = host.assumed_address {
        count_refusals(rules, public);
    }
    if host.has_alias {
        translate_own_sources(rules, edge, Rule::always());
    } else if let Some(to_frontend) = frontends::translated(edge).filter(|_| host.is_behind_nat) {
        translate_own_sources(rules, edge, to_frontend);
    }
}

/// Counts the connections and datagrams to `public` that the host refuses.
fn count_refusals(rules: &mut Builder, public: IpAddr) {
    let ip = Ip::of(public);
    let icmp = ip.icmp();
    let count = when!("ct original {ip} daddr {public}").count_as(AT_SITE);

    rules.stage(stage::PUBLIC_REFUSALS).extend([
        when!("tcp sequence 0 tcp flags rst").then(&count),
        when!("{icmp} type destination-unreachable {icmp} code port-unreachable").then(&count),
    ]);
}

/// Gives the host's `connections` to remote pods a source that all sites know. A socket may be bound to a
/// private address, which means another machine there.
fn translate_own_sources(rules: &mut Builder, edge: &Edge<'_>, connections: Rule) {
    let Edge { host, weft, .. } = edge;
    let own = connections.and(format!("oifname {weft} meta iif 0"));
    rules.stage(stage::SITE_SOURCES).push(own.jump("own_sources"));

    let chain = rules.chain("own_sources");
    for subnet in &host.subnets {
        chain.push(when!("{} daddr {subnet}", Ip::of(*subnet)).leave());
    }
    for range in &host.ranges {
        let ip = Ip::of(*range);
        let Some(own) = edge.gateway(ip) else { continue };
        chain.push(when!("{ip} daddr {range}").run(format!("snat {ip} to {own}")));
    }
}
