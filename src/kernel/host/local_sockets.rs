//! nftables rules for sockets on the host that are bound to the wildcard address.
//!
//! **Port 53.** A DNS server on `0.0.0.0:53` and a listener on port 53 of the cluster DNS address
//! exclude each other. The daemon therefore listens on [`DNS_PORT`]. The port is rewritten after
//! the last input filter and before the first output filter, so conntrack and firewalls see 53.
//! While the daemon is down, a server that has bound that very address gets the queries, as NodeLocal DNSCache does.
//!
//! **UDP replies.** The kernel gives the reply of a wildcard UDP socket the source address of the
//! route, which for pods is the gateway address. A pod that sent to another address of the node
//! discards such a reply. A map records the address that each client used and restores it. An update
//! only prolongs an entry, so a flow's first request deletes the old one, and so does a reply if the host
//! has lost its address. The replies to the host's own requests make no entry, or its next request from
//! that port would be taken for a reply.

use std::fmt::Write as _;

use super::features::Features;
use super::names::TO_HOST;
use super::nft::{FIRST_OUT, HostRules, family};

/// The port on which the daemon listens for queries to port 53 of the cluster DNS address. It is
/// privileged, so that no local user can take it during a restart.
pub const DNS_PORT: u16 = 553;

/// The sets of UDP clients. An idle entry lives as long as conntrack's default for UDP streams.
///
/// The kernel limits a dynamic set to 65,535 entries; replies to further clients are not rewritten.
/// With an explicit `size`, it would allocate the whole hash table at once and walk it every second,
/// which costs an idle node about 1% of a CPU.
const CLIENT_SET: &str = "flags dynamic,timeout; timeout 2m;";

/// Returns the commands for the table `name`, which must already have its other chains.
pub(super) fn script(host: &HostRules<'_>, name: &str, features: Features) -> String {
    let interface = host.interface;
    let mut sets = String::new();
    let mut input = String::new();
    let mut dns_queries = String::new();
    let mut udp_requests = String::new();
    let mut output = String::new();

    for address in host.dns {
        let ip = if address.is_ipv4() { "ip" } else { "ip6" };
        let _ = writeln!(input, "{ip} daddr {address} jump dns_queries");
        for l4 in ["udp", "tcp"] {
            dns_queries += &queries(&format!("{ip} daddr {address}"), l4, features);
            let _ = writeln!(
                output,
                "{ip} saddr {address} {l4} sport {DNS_PORT} {l4} sport set 53 return"
            );
        }
    }
    for gateway in host.gateways.iter().filter(|_| features.udp_replies) {
        let (ip, v) = if gateway.is_ipv4() { ("ip", 4) } else { ("ip6", 6) };
        // Each key as its type, its value in a request and its value in the reply.
        let ports =
            ["inet_service . inet_service", "udp sport . udp dport", "udp dport . udp sport"];
        let client = [
            format!("ipv{v}_addr . {}", ports[0]),
            format!("{ip} saddr . {}", ports[1]),
            format!("{ip} daddr . {}", ports[2]),
        ];
        let [set_type, set_request, set_reply] = client.each_ref().map(String::as_str);
        // nft 1.0.6 aborts on a dynamic map with a key of more than 16 bytes.
        let [map_type, map_request, map_reply] =
            if gateway.is_ipv4() { [set_type, set_request, set_reply] } else { ports };
        let _ = write!(
            sets,
            "set udp_to_gateway{v} {{ type {set_type}; {CLIENT_SET} }}\n\
             map udp_to_other{v} {{ type {map_type} : ipv{v}_addr; {CLIENT_SET} }}\n"
        );
        let _ = write!(
            udp_requests,
            "{ip} daddr {gateway} update @udp_to_gateway{v} {{ {set_request} }}\n\
             {ip} daddr != {gateway} ct direction reply accept\n\
             ct status & confirmed == 0 delete @udp_to_other{v} {{ {map_request} : {ip} daddr }}\n\
             {ip} daddr != {gateway} update @udp_to_other{v} {{ {map_request} : {ip} daddr }}\n"
        );
        let _ = writeln!(
            output,
            "{ip} saddr {gateway} {set_reply} != @udp_to_gateway{v} {ip} saddr set {map_reply} map @udp_to_other{v} \
             fib saddr type != local delete @udp_to_other{v} {{ {map_reply} : {ip} saddr }} {ip} saddr set {gateway}"
        );
    }

    // The host's sockets answer from these addresses. A client may have the tunnel's port number.
    let of_dns = host.dns.iter().map(|address| (address, ""));
    let of_gateways = host.gateways.iter().map(|address| (address, "meta l4proto udp"));
    let answers = String::from_iter(of_dns.chain(of_gateways).map(|(address, protocol)| {
        let ip = family(&(*address).into());
        format!(
            "insert rule inet {name} {FIRST_OUT} {ip} saddr {address} {protocol} jump answers\n"
        )
    }));

    format!(
        "table inet {name} {{\n{sets}\
         chain dns_queries {{\n{dns_queries}}}\n\
         chain udp_requests {{\n{udp_requests}}}\n\
         chain answers {{\n{output}}}\n\
         chain sockets_in {{\ntype filter hook input priority 2000000001; policy accept;\n\
         iifname \"{interface}\" jump {TO_HOST}\n\
         {input}iifname \"{interface}\" meta l4proto udp goto udp_requests\n}}\n}}\n\
         {answers}"
    )
}

/// Returns the rules that take the queries which match `destination` to the daemon's port.
fn queries(destination: &str, l4: &str, features: Features) -> String {
    let query = format!("{destination} {l4} dport 53");
    let to_daemon = format!("{l4} dport set {DNS_PORT}");
    if !features.socket_lookups {
        return format!("{query} {to_daemon} accept\n");
    }

    // A server on the wildcard address would deny that the cluster's names exist.
    // Unlike `wildcard`, `transparent` also finds the socket of a handshake.
    format!(
        "{query} socket wildcard 1 {to_daemon} accept\n\
         {query} {to_daemon} socket transparent 0 accept\n\
         {destination} {l4} dport {DNS_PORT} {l4} dport set 53 accept\n"
    )
}
