//! The nftables checks of the requests that the host forwards from the switch to another link.
//!
//! Masquerading covers only this node's pods. The packets of other nodes' pods arrive for one of the
//! host's addresses or for an egress address. Once the host has lost that, it would forward them unchanged.
//! It would also forward those of its own pods, which policies have let reach only their node.

use super::syntax::any_of;
use super::{Builder, Edge, Ip, Rule, neighbor_guard, stage, when};
use crate::paths::egress::EgressRules;

/// The chain that drops the requests of other nodes' pods.
pub(super) const FOREIGN_SOURCES: &str = "foreign_sources";

/// The chain that precedes it if there are egress addresses.
pub(super) const EGRESS_CHECK: &str = "egress_check";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>, egress: &EgressRules) {
    let Edge { host, weft, .. } = edge;
    rules.stage(stage::FORWARD_SEEN).push(when!("oifname != {weft}").jump("leaving_requests"));

    let requests = rules.chain("leaving_requests");
    requests.push(when!("ct direction reply").leave());
    for ip in Ip::ALL {
        let Some(own) = any_of(ip.among(&host.own_addresses)) else { continue };
        requests.push(when!("iifname {weft} {ip} daddr {own}").drop());
    }
    requests.extend(neighbor_guard::tag(edge));

    let next = if egress.rules.is_empty() { FOREIGN_SOURCES } else { EGRESS_CHECK };
    requests.push(Rule::always().goto(next));

    rules.chain(FOREIGN_SOURCES).extend(foreign_sources(edge));
}

fn foreign_sources(edge: &Edge<'_>) -> Vec<Rule> {
    let Edge { host, weft, .. } = edge;
    let mut checks = Vec::new();

    for subnet in &host.subnets {
        checks.push(when!("{} saddr {subnet}", Ip::of(*subnet)).leave());
    }

    // A routed client has asked for what a conntrack helper expects.
    checks.push(when!("ct status expected").leave());

    // Another CNI plugin may serve a part of the node's subnets.
    checks.push(when!("iifname != {weft}").leave());
    checks.push(when!("ct status dnat").leave());
    for subnet in &host.subnets {
        checks.push(when!("{} daddr {subnet}", Ip::of(*subnet)).leave());
    }

    for range in &host.ranges {
        checks.push(when!("{} saddr {range}", Ip::of(*range)).drop());
    }
    checks
}
