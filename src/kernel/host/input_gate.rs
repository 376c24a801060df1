//! The rules that apply the host's nftables input chains to published ports.
//!
//! On a bridge, those chains protect the ports that Docker's proxy serves. Unlike
//! [iptables rules](super::iptables::input_rules), they cannot be copied. So a client's first packet is
//! not steered. If it passes the input hook, the client is admitted and the packet is dropped. The client
//! then repeats it.

use std::io;

use plan::inputs::ports::ProxiedPort;
use rustix::net::netlink::NETFILTER;

use super::member_maps::MemberMaps;
use super::netlink::{Family, Socket};
use super::nft::{TABLE, list};
use super::{filters, steering};

const NF_INET_LOCAL_IN: u32 = 1;

/// How long a client stays admitted, unless the firewall changes. The kernel keeps 65,535 per family.
const TIMEOUT: &str = "10m";

/// After all filter chains, but before conntrack confirms a connection.
const LAST: i32 = i32::MAX - 1;

/// Whether the host has such a chain for a family.
pub(super) fn has_chain(is_ipv4: bool) -> io::Result<bool> {
    let mut socket = Socket::open(Some(NETFILTER), &[])?;
    let filters = filters::foreign(&mut socket, is_ipv4, |chain| {
        chain.family != Family::Netdev as u8 && chain.hook == NF_INET_LOCAL_IN
    })?;
    Ok(filters.iter().any(|filter| !filter.is_of_iptables))
}

/// Returns the commands for the `ports`. They follow those of [`steering`], whose rules they precede.
pub(super) fn script(ports: &[ProxiedPort], name: &str, interface: &str) -> String {
    // The host's own packets have no input interface at first.
    let is_external = format!("iif != 0 iifname != {{ \"lo\", \"{interface}\" }}");
    let mut script = String::new();

    for is_ipv4 in families(ports) {
        let MemberMaps { ip, kind } = MemberMaps::of_family(is_ipv4);
        let digit = if is_ipv4 { 4 } else { 6 };
        let own = ports.iter().filter(|port| port.is_ipv4 == is_ipv4);
        let own =
            list(own.map(|port| format!("{} . {}", steering::word(port.protocol), port.number)));

        let client = format!("{ip} saddr . meta l4proto . th dport");
        let is_first = format!(
            "ct state new,untracked meta l4proto . th dport @gated_{ip} {is_external} \
             {ip} daddr . meta l4proto . th dport @ports{digit} fib daddr type local"
        );
        script += &format!(
            "table inet {name} {{\n\
             set gated_{ip} {{ type inet_proto . inet_service; elements = {{ {own} }}; }}\n\
             set admitted_{ip} {{ type {kind} . inet_proto . inet_service; flags dynamic,timeout; timeout {TIMEOUT}; }}\n\
             chain admit_{ip} {{\ntype filter hook input priority {LAST}; policy accept;\n\
             {is_first} add @admitted_{ip} {{ {client} }} counter drop\n}}\n}}\n"
        );
        for chain in ["divert", "divert_redirected"] {
            script += &format!(
                "insert rule inet {name} {chain} {is_first} {client} != @admitted_{ip} accept\n"
            );
        }
    }
    script
}

/// Returns the commands that make all clients of the `ports` pass the firewall again.
pub(super) fn forgetting(ports: &[ProxiedPort]) -> String {
    let flush = |is_ipv4| {
        format!("flush set inet {TABLE} admitted_{}\n", MemberMaps::of_family(is_ipv4).ip)
    };
    families(ports).map(flush).collect()
}

fn families(ports: &[ProxiedPort]) -> impl Iterator<Item = bool> {
    [true, false].into_iter().filter(|is_ipv4| ports.iter().any(|port| port.is_ipv4 == *is_ipv4))
}
