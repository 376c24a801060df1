//! The rules that run before conntrack and firewalls. Tunnel and DNS packets bypass conntrack, because no rule
//! depends on their connection state.
//!
//! Untracked packets are never masqueraded. A forwarded packet for another node's tunnel port thus
//! cannot acquire this node's source address, which the peer trusts. Otherwise, pods of another
//! network could inject traffic into this one. With required encryption the tunnel is tracked,
//! because its peers trust only keys.

use std::net::IpAddr;

use conf::DNS_PORT;

use super::{Builder, Ip, stage, when};

/// Adds the rules for the UDP `ports` of the network and the addresses of its `dns` server.
pub(super) fn add(rules: &mut Builder, ports: &[u16], dns: &[IpAddr], veth_prefix: &str) {
    rules.stage(stage::UNTRACKED_IN).extend([
        // A pod's broadcasts also reach the host end of its veth pair, and `rp_filter` accepts those from 0.0.0.0.
        when!("iifname \"{veth_prefix}*\"").drop(),
        when!("meta l4proto != tcp").jump("untracked_ports"),
    ]);

    let untracked = |port: &u16| when!("udp dport {port}").run("notrack");
    rules.chain("untracked_ports").extend(ports.iter().map(|port| untracked(port).leave()));
    rules.stage(stage::FIRST_OUT).extend(ports.iter().map(|port| untracked(port).accept()));

    for address in dns {
        add_dns(rules, *address);
    }
}

fn add_dns(rules: &mut Builder, address: IpAddr) {
    let ip = Ip::of(address);
    let icmp = ip.icmp();

    rules.chain("untracked_ports").extend([
        when!("{ip} daddr {address} udp dport {DNS_PORT}").run("notrack"),
        // Every node has this address and lists it in its multihomed SCTP associations. A peer's
        // packet to it would reach the wrong node, which would abort the association.
        when!("{ip} daddr {address} meta l4proto sctp").drop(),
    ]);

    rules.stage(stage::FIRST_OUT).extend([
        // NAT of the host's own query would not be undone for the untracked response.
        when!("{ip} daddr {address} udp dport {DNS_PORT} oifname \"lo\"").run("notrack"),
        when!("{ip} saddr {address}").jump("dns_responses"),
    ]);

    // Nothing listens during a daemon restart. Resolvers retry on a timeout but give up on a
    // refusal. Only the reset that answers a SYN has the sequence number 0 (RFC 9293 §3.5.2).
    let response = || when!("{ip} saddr {address}");
    let refusal = format!("{icmp} type destination-unreachable {icmp} code port-unreachable");
    rules.chain("dns_responses").extend([
        response().and(format!("udp sport {DNS_PORT}")).run("notrack"),
        response().and(refusal).drop(),
        response().and(format!("tcp sport {DNS_PORT} tcp flags rst tcp sequence 0")).drop(),
    ]);
}
