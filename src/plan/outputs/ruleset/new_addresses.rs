//! The nftables chains that keep pods from the host's new addresses.
//!
//! This node's policies for `nodes` miss such an address until the daemon has seen it.
//!
//! Other nodes take it for an external one, skip those policies, and send its packets to the holder of an
//! egress address. That holder may not know yet, or any more, which pods have the address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::syntax::any_of;
use super::{Builder, Edge, Ip, Rule, stage, when};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;
    let local = host.neighbors.own.as_ref().map(|own| for_local_pods(edge, own));
    let remote = host.announced.as_ref().map(|announced| for_remote_pods(edge, announced));

    for (name, checks) in [("unknown_addresses", local), ("new_addresses", remote)] {
        let Some(checks) = checks else { continue };
        rules.stage(stage::INPUT_CHECKS).push(when!("iifname {weft}").jump(name));

        let chain = rules.chain(name);
        chain.push(when!("ct direction reply").leave());
        chain.extend(checks);
    }
}

fn for_local_pods(edge: &Edge<'_>, own: &BTreeSet<IpAddr>) -> Vec<Rule> {
    let mut rules = admitting(own);

    for subnet in &edge.host.subnets {
        let ip = Ip::of(*subnet);
        for network in ip.among(&edge.host.neighbors.networks) {
            rules.push(when!("{ip} saddr {subnet} {ip} daddr {network}").drop());
        }
    }
    rules
}

fn for_remote_pods(edge: &Edge<'_>, announced: &BTreeSet<IpAddr>) -> Vec<Rule> {
    let from = |prefix: &ipnetwork::IpNetwork| when!("{} saddr {prefix}", Ip::of(*prefix));

    let mut rules = Vec::from_iter(edge.host.subnets.iter().map(|subnet| from(subnet).leave()));
    rules.extend(admitting(announced));
    rules.extend(edge.host.ranges.iter().map(|range| from(range).drop()));
    rules
}

fn admitting(addresses: &BTreeSet<IpAddr>) -> Vec<Rule> {
    let rule = |ip: Ip| Some(when!("{ip} daddr {}", any_of(ip.among(addresses))?).leave());
    Ip::ALL.into_iter().filter_map(rule).collect()
}
