//! The nftables rules inside a container that bring its DNS queries to Weft.
//!
//! Each function changes the calling thread's network namespace.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::nft::{self, Error, family};

/// The address of Docker's embedded resolver.
pub(crate) const EMBEDDED: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The source address whose queries still reach the embedded resolver.
pub(crate) const FORWARDER: Ipv4Addr = Ipv4Addr::new(127, 119, 0, 1);

/// How long after the daemon's last datagram the queries return to the embedded resolver.
pub(crate) const INTERCEPTION_TIMEOUT: Duration = Duration::from_secs(10);

const TABLE: &str = "weft-dns";

/// Rewrites the queries for Docker's resolver to these ports of its address, ahead of Docker's DNAT.
/// Port 53 stays free for a DNS server in the container.
pub(crate) fn intercept(udp: u16, tcp: u16) -> Result<(), Error> {
    let rules = [("udp", udp), ("tcp", tcp)].map(|(l4, port)| {
        format!(
            "ip daddr @served ip saddr != {FORWARDER} {l4} dport 53 {l4} dport set {port} notrack accept\n\
             ip saddr {EMBEDDED} {l4} sport {port} {l4} sport set 53 notrack\n"
        )
    });
    let body = format!(
        "set served {{ type ipv4_addr; size 16; flags dynamic,timeout; timeout {}s; elements = {{ {EMBEDDED} }}; }}\n\
         chain output {{\ntype filter hook output priority raw; policy accept;\n\
         ip saddr {EMBEDDED} udp sport {udp} update @served {{ ip saddr }}\n{}}}\n",
        INTERCEPTION_TIMEOUT.as_secs(),
        rules.concat(),
    );
    nft::run(
        TABLE,
        &format!(
            "table inet {TABLE}\ndelete table inet {TABLE}\ntable inet {TABLE} {{\n{body}}}\n"
        ),
    )
}

/// Undoes [`intercept`].
pub(crate) fn stop_intercepting() -> Result<(), Error> {
    nft::remove(TABLE)
}

/// Sends the queries for `servers` that leave by the interface `index` to the `cluster` DNS instead.
/// They are dropped in a family that it lacks.
pub(crate) fn redirect(index: u32, servers: &[IpAddr], cluster: &[IpAddr]) -> Result<(), Error> {
    let rules = String::from_iter(servers.iter().map(|server| {
        let ip = family(&(*server).into());
        let target = cluster.iter().find(|it| it.is_ipv4() == server.is_ipv4());
        let action =
            target.map_or_else(|| "counter drop".to_owned(), |it| format!("dnat {ip} to {it}"));
        format!(
            "oif {index} {ip} daddr {server} meta l4proto {{ tcp, udp }} th dport 53 {action}\n"
        )
    }));
    let chain =
        format!("chain output {{\ntype nat hook output priority -100; policy accept;\n{rules}}}\n");
    nft::run(TABLE, &format!("table inet {TABLE} {{\n{chain}}}\n"))
}
