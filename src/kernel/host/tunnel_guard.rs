//! nftables rules that keep tunnel packets on a VPN device.
//!
//! The switch binds its sockets to the device. The kernel's vxlan device cannot be bound, so the
//! fast path needs these rules instead. In both cases, a host that has just lost its address would
//! forward the packets that peers still send to it along its default route. So would one
//! without its VPN routes the packets of pods for other nodes.

use plan::outputs::host::TunnelGuard;

use super::nft::{family, list};

/// The distance in bits from the UDP header to the VNI.
const VNI_OFFSET: u32 = 96;

/// Returns a script that adds the chains to `table`.
pub(super) fn script(guard: &TunnelGuard, table: &str) -> String {
    let address = guard.address.ip();
    let port = guard.address.port();
    let device = &guard.device;
    let ip = family(&address.into());
    let mut chains = vec![(
        "forward",
        format!(
            "udp dport {port} @th,{VNI_OFFSET},24 {} iifname \"{device}\" oifname != \"{device}\"",
            guard.vni
        ),
    )];

    let nodes = list(guard.nodes.iter().filter(|node| node.is_ipv4() == address.is_ipv4()));
    if !nodes.is_empty() {
        let from_pods = format!("iifname \"{}\"", guard.interface);
        chains.push((
            "forward",
            format!("{from_pods} {ip} daddr {{ {nodes} }} oifname != \"{device}\""),
        ));
    }

    if guard.has_fast_path {
        let elsewhere = |end: &str, interface: &str| {
            format!(
                "{ip} {end} {address} udp dport {port} {interface} != {{ \"lo\", \"{device}\" }}"
            )
        };
        chains.push(("input", elsewhere("daddr", "iifname")));
        chains.push(("postrouting", elsewhere("saddr", "oifname")));
    }
    let chains = String::from_iter(chains.iter().map(|(hook, packets)| {
        format!(
            "chain tunnel_{hook} {{\ntype filter hook {hook} priority raw; policy accept;\n\
             {packets} counter drop\n}}\n"
        )
    }));
    format!("table inet {table} {{\n{chains}}}\n")
}
