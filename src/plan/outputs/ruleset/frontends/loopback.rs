//! The rules for the host's connections from a loopback address to a frontend.
//!
//! SNAT gives them another source, but only after routing, and the kernel routes no loopback address through
//! another interface. `route_localnet` would lift that only for IPv4, and only by opening the loopback
//! ports to that interface. The packets therefore carry the node's gateway address while they are routed.

use std::net::IpAddr;

use super::parts::{ANY_LOOPBACK, Place};
use super::{LABEL, TRANSLATING};
use crate::outputs::ruleset::{Builder, Edge, Ip, Rule, stage, when};

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    for &ip in &edge.families {
        match stand_in(edge, ip) {
            Some(gateway) => add_family(rules, ip, gateway),
            None => {
                let from_loopback = when!("{ip} saddr {}", ip.loopback());
                rules.stage(stage::FRONTENDS_OUT).push(from_loopback.accept());
            }
        }
    }
}

/// Returns the SNAT rules for these connections.
pub(super) fn sources(edge: &Edge<'_>) -> Vec<Rule> {
    let mut rules = Vec::new();
    for &ip in &edge.families {
        let Some(gateway) = stand_in(edge, ip) else { continue };
        let from_loopback = when!("ct original {ip} saddr {}", ip.loopback());
        rules.push(from_loopback.run(format!("snat {ip} to {gateway}")));
    }
    rules
}

/// Returns the address that replaces the loopback address, if the system can do that.
fn stand_in(edge: &Edge<'_>, ip: Ip) -> Option<IpAddr> {
    edge.gateway(ip).filter(|_| edge.support.rewrites && edge.support.conntrack_labels)
}

fn add_family(rules: &mut Builder, ip: Ip, gateway: IpAddr) {
    let loopback = ip.loopback();
    let source = &format!("{ip} saddr");
    let destination = &format!("{ip} daddr");

    let request = || when!("{source} {loopback}");
    let later = request().and(format!("ct label {LABEL} ct direction original"));
    rules.chain(TRANSLATING).push(request().rewrite(source, gateway));
    rules.stage(stage::OUTPUT_SEEN).push(later.rewrite(source, gateway));

    let reply = when!("{destination} {loopback} ct label {LABEL} ct direction reply");
    rules.stage(stage::PREROUTING_PASSED).push(reply.rewrite(destination, gateway));

    let client = format!("ct original {source}");
    let routed = when!("{destination} {gateway} ct label {LABEL} {client} {loopback}");
    rules.stage(stage::SOCKETS_IN).push(routed.rewrite(destination, client));

    if ip == Ip::V4 {
        serve_all_addresses(rules);
    }
}

/// A container's port is on all IPv4 loopback addresses.
fn serve_all_addresses(rules: &mut Builder) {
    let place = Place::Address;
    let ports = place.ports(Ip::V4).name;

    let key = "ip daddr & 255.0.0.0 . meta l4proto . th dport";
    let to_any = when!("ip daddr 127.0.0.2-127.255.255.254 {key} @{ports}");
    rules
        .stage(stage::FRONTENDS_OUT)
        .push(to_any.rewrite("ip daddr", ANY_LOOPBACK).goto(place.chain(Ip::V4)));
}
