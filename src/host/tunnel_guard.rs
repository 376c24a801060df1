//! nftables rules that keep tunnel packets on a VPN device.
//!
//! The switch binds its sockets to the device. The kernel's vxlan device cannot be bound, so the
//! fast path needs these rules instead.

use std::net::SocketAddr;

use super::nft::family;

/// The tunnel's address and the only device that may carry it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelGuard {
    pub(crate) address: SocketAddr,
    pub(crate) device: String,
}

impl TunnelGuard {
    /// Returns a script that adds the chains to `table`.
    pub(super) fn script(&self, table: &str) -> String {
        let (address, port, device) = (self.address.ip(), self.address.port(), &self.device);
        let ip = family(&address.into());
        let chain = |hook: &str, end: &str, interface: &str| {
            format!(
                "chain tunnel_{hook} {{\ntype filter hook {hook} priority raw; policy accept;\n\
                 {ip} {end} {address} udp dport {port} {interface} != {{ \"lo\", \"{device}\" }} \
                 counter drop\n}}\n"
            )
        };
        let (inbound, outbound) =
            (chain("input", "daddr", "iifname"), chain("postrouting", "saddr", "oifname"));
        format!("table inet {table} {{\n{inbound}{outbound}}}\n")
    }
}
