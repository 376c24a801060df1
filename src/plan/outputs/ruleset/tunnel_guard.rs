//! nftables rules that keep tunnel packets on a VPN device.
//!
//! The switch binds its sockets to the device. The kernel's vxlan device cannot be bound, so the
//! fast path needs these rules instead. In both cases, a host that has just lost its address would
//! forward the packets that peers still send to it along its default route. So would one
//! without its VPN routes the packets of pods for other nodes.

use super::syntax::any_of;
use super::{Builder, Ip, stage, when};
use crate::outputs::host::TunnelGuard;

/// The distance in bits from the UDP header to the VNI.
const VNI_OFFSET: u32 = 96;

pub(super) fn add(rules: &mut Builder, guard: &TunnelGuard) {
    let TunnelGuard { nodes, interface, vni, .. } = guard;
    let address = guard.address.ip();
    let port = guard.address.port();
    let ip = Ip::of(address);
    let device = format!("\"{}\"", guard.device);

    let leaves = when!("oifname != {device}").drop();
    let forwarded = rules.stage(stage::TUNNEL_FORWARD);
    forwarded
        .push(when!("udp dport {port} @th,{VNI_OFFSET},24 {vni} iifname {device}").then(&leaves));
    if let Some(nodes) = any_of(ip.among(nodes)) {
        forwarded.push(when!("iifname \"{interface}\" {ip} daddr {nodes}").then(&leaves));
    }

    if guard.has_fast_path {
        let elsewhere = |end: &str, link: &str| {
            when!("{ip} {end} {address} udp dport {port} {link} != {{ \"lo\", {device} }}").drop()
        };
        rules.stage(stage::TUNNEL_INPUT).push(elsewhere("daddr", "iifname"));
        rules.stage(stage::TUNNEL_POSTROUTING).push(elsewhere("saddr", "oifname"));
    }
}
