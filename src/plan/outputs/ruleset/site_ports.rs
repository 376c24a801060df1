//! The TCP ports that pods use at the public address that this node has taken.
//!
//! The router may forward some of them to other machines. Peers find that out by connecting from the
//! outside with an MSS that this host ignores, so that only another machine can answer.

use super::set::Contents;
use super::{Builder, Edge, Ip, Set, stage, when};

/// The MSS of such a connection. No link has it, and firewalls accept it.
pub const PROBE_MSS: u32 = 541;

/// Maximum number of ports that a node lists.
pub const PORTS_MAX: usize = 16;

/// The set of those that pods have used lately.
pub const SET: &str = "site_ports";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Some(public) = edge.host.assumed_address else { return };

    let contents = Contents::Learned { timeout: "10m".to_owned(), size: Some(PORTS_MAX) };
    rules.declare(Set { contents, ..Set::new(SET, "inet_service") });

    let of_pods = when!("iifname {} {} daddr {public}", edge.weft, Ip::of(public));
    rules.stage(stage::SITE_PORTS).extend([
        when!("tcp flags & (syn | ack) != syn").leave(),
        when!("tcp option maxseg size {PROBE_MSS}").drop(),
        of_pods.run(format!("update @{SET} {{ tcp dport }}")),
    ]);
}
