//! The nftables rules that keep the unused addresses of a routed pool from circling between host and router.
//!
//! An address that is in use has a route to the switch. For any other, the host has only its default route.

use super::syntax::any_of;
use super::{Builder, Edge, Ip, stage, when};

/// With `br_netfilter`, the frames that a bridge only switches pass this hook too. Their next hop is their
/// destination, as it is for the packets that the host routes to a guest.
pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;
    if host.routed_pools.is_empty() {
        return;
    }

    let in_transit = when!("iifname != {weft} oifname != {weft}");
    rules.stage(stage::FORWARD_SEEN).push(in_transit.jump("unused_addresses"));

    let chain = rules.chain("unused_addresses");
    chain.push(when!("ct direction reply").leave());
    for ip in Ip::ALL {
        let Some(pools) = any_of(ip.among(&host.routed_pools)) else { continue };
        chain.push(when!("{ip} daddr {pools} meta oiftype ether rt {ip} nexthop {pools}").leave());
        chain.push(when!("{ip} daddr {pools}").drop());
    }
}
