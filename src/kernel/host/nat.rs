//! The nftables chain that stands in for the 1:1 NAT gateway, which tunnelled packets bypass.

use std::net::IpAddr;

use plan::addresses::Nat;

use super::nft::family;
use super::refused_clients::AT_SITE;

/// Returns the chain, as part of a table's body.
pub(super) fn rules(Nat { public, private }: Nat, interface: &str) -> String {
    let ip = family(&public.into());
    format!(
        "chain public_address {{\ntype nat hook prerouting priority dstnat + 1; policy accept;\n\
         iifname \"{interface}\" {ip} daddr {public} fib daddr type != local dnat {ip} to {private}\n}}\n"
    )
}

/// Returns the chain that counts the connections to `public` that the host refuses.
pub(super) fn refusals(public: IpAddr) -> String {
    let ip = family(&public.into());
    format!(
        "chain public_refusals {{\ntype filter hook output priority filter; policy accept;\n\
         tcp sequence 0 tcp flags rst ct original {ip} daddr {public} counter name {AT_SITE}\n}}\n"
    )
}
