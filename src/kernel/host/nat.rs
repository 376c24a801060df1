//! The nftables chains that stand in for the NAT gateway, which tunnelled packets bypass.

use std::net::IpAddr;

use plan::addresses::Nat;
use plan::outputs::host::TableHost;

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

/// Returns the chain that counts the connections and datagrams to `public` that the host refuses.
pub(super) fn refusals(public: IpAddr) -> String {
    let ip = family(&public.into());
    let icmp = if public.is_ipv4() { "icmp" } else { "icmpv6" };
    let count = format!("ct original {ip} daddr {public} counter name {AT_SITE}");

    format!(
        "chain public_refusals {{\ntype filter hook output priority filter; policy accept;\n\
         tcp sequence 0 tcp flags rst {count}\n\
         {icmp} type destination-unreachable {icmp} code port-unreachable {count}\n}}\n"
    )
}

/// Returns the chain that gives the host's connections to remote pods a source that all sites know. A
/// socket may be bound to a private address, which means another machine there.
pub(super) fn own_sources(host: &TableHost) -> String {
    if !host.has_alias {
        return String::new();
    }

    let mut rules = format!("oifname != \"{}\" return\nmeta iif != 0 return\n", host.interface);
    for subnet in &host.subnets {
        rules += &format!("{} daddr {subnet} return\n", family(subnet));
    }
    for range in &host.ranges {
        let ip = family(range);
        let gateway = host.gateways.iter().find(|own| own.is_ipv4() == range.is_ipv4());
        rules.extend(gateway.map(|own| format!("{ip} daddr {range} snat {ip} to {own}\n")));
    }
    format!(
        "chain own_sources {{\ntype nat hook postrouting priority srcnat - 15; policy accept;\n{rules}}}\n"
    )
}
