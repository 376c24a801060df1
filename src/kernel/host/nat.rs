//! The nftables chain that stands in for the 1:1 NAT gateway, which tunnelled packets bypass.

use std::net::IpAddr;

use super::nft::family;

/// The addresses of a node behind NAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Nat {
    pub public: IpAddr,
    pub private: IpAddr,
}

impl Nat {
    /// Returns the chain, as part of a table's body.
    pub(super) fn rules(self, interface: &str) -> String {
        let (Self { public, private }, ip) = (self, family(&self.public.into()));
        format!(
            "chain public_address {{\ntype nat hook prerouting priority dstnat + 1; policy accept;\n\
             iifname \"{interface}\" {ip} daddr {public} fib daddr type != local dnat {ip} to {private}\n}}\n"
        )
    }
}
