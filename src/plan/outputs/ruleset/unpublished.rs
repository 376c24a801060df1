//! The nftables chain that closes the unpublished ports of containers to other machines.
//!
//! Such a machine needs only a route to reach a pod's own address. The connections to published ports and Services
//! have had DNAT.

use super::{Builder, Edge, Ip, stage, when};
use crate::outputs::unpublished::Unpublished;

/// Connections from the pod ranges are exempt.
pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;
    let Unpublished { subnets, routable } = &host.unpublished;
    if subnets.is_empty() {
        return;
    }

    rules.stage(stage::FORWARD_CHECKS).push(when!("oifname {weft}").jump("unpublished"));

    let chain = rules.chain("unpublished");
    chain.push(when!("ct state established,related").leave());
    chain.push(when!("ct status dnat").leave());
    for range in &host.ranges {
        chain.push(when!("{} saddr {range}", Ip::of(*range)).leave());
    }
    for address in routable {
        chain.push(when!("{} daddr {address}", Ip::of(*address)).leave());
    }
    for subnet in subnets {
        chain.push(when!("{} daddr {subnet}", Ip::of(*subnet)).drop());
    }
}
