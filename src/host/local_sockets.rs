//! nftables rules for sockets on the host that are bound to the wildcard address.
//!
//! **Port 53.** A DNS server on `0.0.0.0:53` and a listener on port 53 of the cluster DNS address
//! exclude each other. The daemon therefore listens on [`DNS_PORT`]. The port is rewritten after
//! the last input filter and before the first output filter, so conntrack and firewalls see 53.
//!
//! **UDP replies.** The kernel gives the reply of a wildcard UDP socket the source address of the
//! route, which for pods is the gateway address. A pod that sent to another address of the node
//! discards such a reply. A map records the address that each client used and restores it.

use std::fmt::Write as _;

use super::nft::HostRules;

/// The port on which the daemon listens for queries to port 53 of the cluster DNS address.
pub(crate) const DNS_PORT: u16 = 7953;

/// Maximum number of UDP clients per set. Replies to further clients are not rewritten.
const CLIENTS_MAX: u32 = 65_535;

/// Lifetime of an idle entry; the same as conntrack's default for UDP streams.
const CLIENT_TIMEOUT: &str = "2m";

/// Returns the sets and chains, as part of a table's body.
pub(super) fn rules(host: &HostRules<'_>) -> String {
    let interface = host.interface;
    let (mut sets, mut input, mut output) = (String::new(), String::new(), String::new());
    for address in host.dns {
        let ip = if address.is_ipv4() { "ip" } else { "ip6" };
        for l4 in ["udp", "tcp"] {
            let _ = writeln!(
                input,
                "{ip} daddr {address} {l4} dport 53 {l4} dport set {DNS_PORT} accept"
            );
            let _ = writeln!(
                output,
                "{ip} saddr {address} {l4} sport {DNS_PORT} {l4} sport set 53 accept"
            );
        }
    }
    for gateway in host.gateways {
        let (ip, v) = if gateway.is_ipv4() { ("ip", 4) } else { ("ip6", 6) };
        let key = format!("ipv{v}_addr . inet_service . inet_service");
        let options =
            format!("size {CLIENTS_MAX}; flags dynamic,timeout; timeout {CLIENT_TIMEOUT};");
        let request = format!("{ip} saddr . udp sport . udp dport");
        let reply = format!("{ip} daddr . udp dport . udp sport");
        let _ = write!(
            sets,
            "set udp_to_gateway{v} {{ type {key}; {options} }}\n\
             map udp_to_other{v} {{ type {key} : ipv{v}_addr; {options} }}\n"
        );
        let _ = write!(
            input,
            "iifname \"{interface}\" {ip} daddr {gateway} update @udp_to_gateway{v} {{ {request} }}\n\
             iifname \"{interface}\" {ip} daddr != {gateway} update @udp_to_other{v} {{ {request} : {ip} daddr }}\n"
        );
        let _ = writeln!(
            output,
            "{ip} saddr {gateway} {reply} != @udp_to_gateway{v} {ip} saddr set {reply} map @udp_to_other{v}"
        );
    }
    format!(
        "{sets}\
         chain sockets_in {{\ntype filter hook input priority 2000000001; policy accept;\n{input}}}\n\
         chain sockets_out {{\ntype filter hook output priority -310; policy accept;\n{output}}}\n"
    )
}
