//! The nftables rules that fit the packets for the switch to the pods' MTU.
//!
//! A socket takes its MTU from the route to the frontend, such as the loopback for the node's own NodePort.
//! It does not learn that steering sends its packets another way, so the server's MSS has to limit a TCP
//! socket. The switch fragments a longer datagram.
//!
//! A pod may route for a network with a larger MTU, as with Docker in Docker. Its MSS is lowered too, because
//! many external servers get no ICMP errors.

use plan::outputs::host::TableHost;

use super::firewall_drops::FORWARD_CHECKS;
use super::names::TO_HOST;

/// The IP and TCP headers without options (RFC 9293 §3.7.1).
const HEADERS_V4: u16 = 40;
const HEADERS_V6: u16 = 60;

/// Returns the commands for the table `name`. The kernel only ever lowers the option.
pub(super) fn rules(host: &TableHost, name: &str) -> String {
    let rule = |family, headers| {
        let limit = host.mtu.saturating_sub(headers);
        let clamp = format!("meta nfproto {family} tcp option maxseg size set {limit}");
        format!(
            "insert rule inet {name} {TO_HOST} tcp flags & syn == syn {clamp}\n\
             insert rule inet {name} {FORWARD_CHECKS} tcp flags & syn == syn iifname \"{}\" {clamp}\n",
            host.interface
        )
    };
    rule("ipv4", HEADERS_V4) + &rule("ipv6", HEADERS_V6)
}
