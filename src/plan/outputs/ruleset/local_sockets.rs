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

use std::net::IpAddr;

use super::{Builder, Edge, Ip, Rule, Set, TO_HOST, stage, when};

/// The port on which the daemon listens for queries to port 53 of the cluster DNS address. It is
/// privileged, so that no local user can take it during a restart.
pub const DNS_PORT: u16 = 553;

/// An idle UDP client is remembered as long as conntrack's default for UDP streams.
///
/// The kernel limits a dynamic set to 65,535 entries; replies to further clients are not rewritten.
/// With an explicit `size`, it would allocate the whole hash table at once and walk it every second,
/// which costs an idle node about 1% of a CPU.
const CLIENT_TIMEOUT: &str = "2m";

/// The chain for what the host's sockets send from the addresses of the interface to the switch.
const ANSWERS: &str = "answers";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, support, .. } = edge;
    rules.stage(stage::SOCKETS_IN).push(when!("iifname {weft}").jump(TO_HOST));

    for address in &host.dns {
        add_dns(rules, edge, *address);
    }

    if support.udp_replies {
        let request = when!("iifname {weft} meta l4proto udp");
        rules.stage(stage::SOCKETS_IN).push(request.goto("udp_requests"));
        for gateway in &host.gateways {
            add_udp_replies(rules, *gateway);
        }
    }
}

fn add_dns(rules: &mut Builder, edge: &Edge<'_>, address: IpAddr) {
    let ip = Ip::of(address);
    rules.stage(stage::SOCKETS_IN).push(when!("{ip} daddr {address}").jump("dns_queries"));
    rules.stage(stage::FIRST_OUT).push(when!("{ip} saddr {address}").jump(ANSWERS));

    for l4 in ["udp", "tcp"] {
        let response = when!("{ip} saddr {address} {l4} sport {DNS_PORT}");
        rules.chain(ANSWERS).push(response.rewrite(format!("{l4} sport"), 53).leave());

        let to = |port: u16| when!("{ip} daddr {address} {l4} dport {port}");
        let redirect = |port: u16| Rule::always().rewrite(format!("{l4} dport"), port);
        let queries = rules.chain("dns_queries");
        if !edge.support.socket_lookups {
            queries.push(to(53).then(&redirect(DNS_PORT)).accept());
            continue;
        }

        // A server on the wildcard address would deny that the cluster's names exist.
        // Unlike `wildcard`, `transparent` also finds the socket of a handshake.
        queries.extend([
            to(53).and("socket wildcard 1").then(&redirect(DNS_PORT)).accept(),
            to(53).then(&redirect(DNS_PORT)).and("socket transparent 0").accept(),
            to(DNS_PORT).then(&redirect(53)).accept(),
        ]);
    }
}

/// The key of a UDP client.
#[derive(Clone)]
struct Client {
    key_type: String,
    in_request: String,
    in_reply: String,
}

fn add_udp_replies(rules: &mut Builder, gateway: IpAddr) {
    let ip = Ip::of(gateway);
    let by_ports = Client {
        key_type: "inet_service . inet_service".to_owned(),
        in_request: "udp sport . udp dport".to_owned(),
        in_reply: "udp dport . udp sport".to_owned(),
    };
    let exact = Client {
        key_type: format!("{} . {}", ip.address_type(), by_ports.key_type),
        in_request: format!("{ip} saddr . {}", by_ports.in_request),
        in_reply: format!("{ip} daddr . {}", by_ports.in_reply),
    };
    // nft 1.0.6 aborts on a dynamic map with a key of more than 16 bytes.
    let mapped = if ip == Ip::V4 { exact.clone() } else { by_ports };

    let to_gateway = format!("udp_to_gateway{}", ip.version());
    let to_other = format!("udp_to_other{}", ip.version());
    rules.declare(Set::new(&to_gateway, &exact.key_type).learned_for(CLIENT_TIMEOUT));
    rules.declare(
        Set::new(&to_other, &mapped.key_type).to(ip.address_type()).learned_for(CLIENT_TIMEOUT),
    );

    let entry = format!("@{to_other} {{ {} : {ip} daddr }}", mapped.in_request);
    rules.chain("udp_requests").extend([
        when!("{ip} daddr {gateway}")
            .run(format!("update @{to_gateway} {{ {} }}", exact.in_request)),
        when!("{ip} daddr != {gateway} ct direction reply").accept(),
        when!("ct status & confirmed == 0").run(format!("delete {entry}")),
        when!("{ip} daddr != {gateway}").run(format!("update {entry}")),
    ]);

    let source = format!("{ip} saddr");
    let reply = when!("{source} {gateway} {} != @{to_gateway}", exact.in_reply)
        .rewrite(&source, format!("{} map @{to_other}", mapped.in_reply))
        .and("fib saddr type != local")
        .run(format!("delete @{to_other} {{ {} : {source} }}", mapped.in_reply))
        .rewrite(&source, gateway);
    rules.chain(ANSWERS).push(reply);
    rules.stage(stage::FIRST_OUT).push(when!("{source} {gateway} meta l4proto udp").jump(ANSWERS));
}
