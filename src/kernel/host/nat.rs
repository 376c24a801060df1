//! The nftables chain that stands in for the 1:1 NAT gateway, which tunnelled packets bypass.

use plan::addresses::Nat;

use super::nft::family;

/// Returns the chain, as part of a table's body.
pub(super) fn rules(Nat { public, private }: Nat, interface: &str) -> String {
    let ip = family(&public.into());
    format!(
        "chain public_address {{\ntype nat hook prerouting priority dstnat + 1; policy accept;\n\
         iifname \"{interface}\" {ip} daddr {public} fib daddr type != local dnat {ip} to {private}\n}}\n"
    )
}
