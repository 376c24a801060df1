//! The nftables rules for host ports at the IPv4 loopback addresses other than 127.0.0.1.
//!
//! Steering has substitutes for only one address, so DNAT takes these connections straight to their pod. The
//! kernel routes no packet from 127.0.0.1 to another interface, and `route_localnet` would open the host's
//! loopback ports to pods. The source therefore changes before conntrack, and back after it.

use std::net::{IpAddr, Ipv4Addr};

use vswitch::service::LOOPBACKS;

use super::syntax::HAS_PORTS;
use super::{Builder, Edge, Ip, Rule, TO_HOST, stage, when};

/// The address in the [endpoint maps](super::endpoint_view) of a port that all these addresses have.
pub(super) const ALL: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0));

const OTHERS: &str = "127.0.0.2-127.255.255.254";

/// Whether `address` is one of them.
pub(super) fn has(address: IpAddr) -> bool {
    address.is_loopback() && LOOPBACKS.iter().all(|steered| steered.address != address)
}

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Some(gateway) = edge.gateway(Ip::V4) else { return };

    let from = |source: IpAddr| when!("ip daddr {OTHERS} ip saddr {source}");
    rules.stage(stage::FIRST_OUT).push(from(Ipv4Addr::LOCALHOST.into()).jump("loopback_sources"));
    rules.stage(stage::LOOPBACK_PORTS).push(from(gateway).goto("loopback_pods"));

    let reply = when!("ip saddr {OTHERS} ip daddr {gateway}");
    rules.chain(TO_HOST).push(reply.rewrite("ip daddr", Ipv4Addr::LOCALHOST));

    for address in ["ip daddr", "ip daddr & 255.0.0.0"] {
        let key = format!("{address} . meta l4proto . th dport");
        let pod = format!("{key} map @frontend_hosts_ip");

        // The first statement only tests for the key, which `nft` 1.0.6 cannot do in another way.
        let is_published = Rule::always().rewrite("ip saddr", &pod);
        rules.chain("loopback_sources").push(is_published.rewrite("ip saddr", gateway).leave());

        let to_pod = format!("dnat ip to {pod} : {key} map @frontend_targets_ip");
        rules.chain("loopback_pods").push(when!("{HAS_PORTS}").run(to_pod));
    }
}
