//! The nftables rules for host ports at the IPv4 loopback addresses other than 127.0.0.1.
//!
//! Steering has substitutes for only one address, so DNAT takes these connections straight to their pod. The
//! kernel routes no packet from 127.0.0.1 to another interface, and `route_localnet` would open the host's
//! loopback ports to pods. The source therefore changes before conntrack, and back after it.

use std::net::{IpAddr, Ipv4Addr};

use vswitch::service::LOOPBACKS;

use super::names::{FIRST_OUT, TO_HOST};

/// The address in the [endpoint maps](super::endpoint_view::maps) of a port that all these addresses have.
pub(super) const ALL: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0));

/// Whether `address` is one of them.
pub(super) fn has(address: IpAddr) -> bool {
    address.is_loopback() && LOOPBACKS.iter().all(|steered| steered.address != address)
}

/// Returns the rules, as part of a table's body.
pub(super) fn rules(gateways: &[IpAddr]) -> String {
    let Some(gateway) = gateways.iter().find(|gateway| gateway.is_ipv4()) else {
        return String::new();
    };

    let mut sources = String::new();
    let mut destinations = String::new();
    for address in ["ip daddr", "ip daddr & 255.0.0.0"] {
        let key = format!("{address} . meta l4proto . th dport");
        let pod = format!("{key} map @frontend_hosts_ip");
        // The first statement only tests for the key, which `nft` 1.0.6 cannot do in another way.
        sources += &format!("ip saddr set {pod} ip saddr set {gateway} return\n");
        destinations += &format!(
            "meta l4proto {{ tcp, udp, sctp }} dnat ip to {pod} : {key} map @frontend_targets_ip\n"
        );
    }

    let others = "127.0.0.2-127.255.255.254";
    format!(
        "chain loopback_sources {{\n{sources}}}\n\
         chain {FIRST_OUT} {{\nip daddr {others} ip saddr 127.0.0.1 jump loopback_sources\n}}\n\
         chain loopback_pods {{\n{destinations}}}\n\
         chain loopback_ports {{\ntype nat hook output priority -100; policy accept;\n\
         ip daddr {others} ip saddr {gateway} goto loopback_pods\n}}\n\
         chain {TO_HOST} {{\nip saddr {others} ip daddr {gateway} ip daddr set 127.0.0.1\n}}\n"
    )
}
