//! The rules that masquerade the pods' traffic when it leaves the cluster.

use super::{Builder, Edge, Ip, Rule, stage, when};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, untracked, .. } = edge;
    if host.masqueraded.is_empty() {
        return;
    }

    let chain = rules.stage(stage::POSTROUTING);
    chain.push(when!("oifname {weft}").leave());
    chain.extend(exemptions(edge));

    for lease in &host.masqueraded {
        let of_pods = when!("{} saddr {lease}", Ip::of(*lease));
        chain.extend(source_nat(&of_pods, "masquerade", untracked));
    }
}

/// Returns the rules that let the packets for the destinations without masquerading leave their chain.
pub(super) fn exemptions(edge: &Edge<'_>) -> Vec<Rule> {
    let ranges = edge.host.exempt.iter().chain(&edge.host.ranges);
    ranges.map(|range| when!("{} daddr {range}", Ip::of(*range)).leave()).collect()
}

/// Returns the rules that apply the statement `nat` to `packets`. Replies to an `untracked` port would
/// not be translated back, so a flow from such a port gets another.
pub(super) fn source_nat(packets: &Rule, nat: &str, untracked: &[u16]) -> Vec<Rule> {
    let moved =
        |port| packets.clone().and(format!("udp sport {port}")).run(format!("{nat} random"));
    untracked.iter().map(moved).chain([packets.clone().run(nat)]).collect()
}
