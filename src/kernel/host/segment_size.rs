//! The nftables rules that limit the TCP segments of the host's own connections through the switch.
//!
//! A socket takes its MTU from the route to the frontend, such as the loopback for the node's own NodePort.
//! It does not learn that steering sends its packets another way, so the server's MSS has to tell it.

use plan::outputs::host::TableHost;

use super::names::TO_HOST;

/// The IP and TCP headers without options (RFC 9293 §3.7.1).
const HEADERS_V4: u16 = 40;
const HEADERS_V6: u16 = 60;

/// Returns the commands for the table `name`. The kernel only ever lowers the option.
pub(super) fn rules(host: &TableHost, name: &str) -> String {
    let rule = |family, headers| {
        format!(
            "insert rule inet {name} {TO_HOST} tcp flags & syn == syn meta nfproto {family} \
             tcp option maxseg size set {}\n",
            host.mtu.saturating_sub(headers)
        )
    };
    rule("ipv4", HEADERS_V4) + &rule("ipv6", HEADERS_V6)
}
