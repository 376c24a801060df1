//! The chains that put a steering address in place of a destination, and those that undo it.

use super::loopback::{OWN, OWN_ROUTED};
use super::range;
use crate::outputs::ruleset::{Builder, Edge, Ip, Rule, stage, when};

/// The chain that steers a packet if it is for a Service.
pub(in crate::outputs::ruleset) const DIVERT: &str = "divert";

/// The same for a packet that the host's DNAT has changed.
pub(in crate::outputs::ruleset) const DIVERT_REDIRECTED: &str = "divert_redirected";

/// The conntrack label of a Service connection whose entry began with a reply.
const REVERSED_LABEL: u8 = 119;

/// The label of a UDP flow that the switch has begun. It is a TFTP transfer if its source is a steered address.
const BEGUN_BY_SWITCH_LABEL: u8 = 122;

/// The label of a steered TCP connection, which stays steered when its port no longer is.
pub(in crate::outputs::ruleset) const STEERED_LABEL: u8 = 123;

/// The label of a TCP connection that the host itself opened or accepted without steering. A later Service leaves it alone.
const UNSTEERED_LABEL: u8 = 125;

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    if edge.support.conntrack_labels {
        keep_connections(rules, edge);
    }

    divert(rules, edge);
    divert_arriving(rules, edge);
    divert_own(rules, edge);
    restore(rules, edge);
}

fn steer(ip: Ip) -> Rule {
    let way = format!("{ip} daddr map @ways{}", ip.version());
    Rule::always().rewrite(format!("{ip} daddr"), way).accept()
}

fn to_port(ip: Ip) -> Rule {
    when!("{ip} daddr . meta l4proto . th dport @ports{}", ip.version())
}

/// Returns the rules that keep steering addresses from entering or leaving the host.
fn reserved(edge: &Edge<'_>) -> Vec<Rule> {
    edge.families.iter().map(|ip| when!("{ip} daddr {}", range(*ip)).drop()).collect()
}

/// Steers only the replies that are a client's packets, and keeps open connections on their way.
fn keep_connections(rules: &mut Builder, edge: &Edge<'_>) {
    rules.chain(DIVERT).extend([
        when!("ct direction reply ct label ! {REVERSED_LABEL}").goto("divert_replies"),
        when!("ct label {STEERED_LABEL} tcp flags & syn == 0").goto("divert_open"),
        when!("ct label {UNSTEERED_LABEL} tcp flags & syn == 0").accept(),
    ]);
    rules.chain(OWN_ROUTED).extend([
        when!("tcp flags & syn == syn").jump("label_answered"),
        when!("ct state new,related").jump("label_reversed"),
    ]);

    rules.chain("label_reversed").push(when!("meta l4proto udp").label(BEGUN_BY_SWITCH_LABEL));
    rules.chain("divert_replies").push(when!("ct label ! {BEGUN_BY_SWITCH_LABEL}").accept());

    for &ip in &edge.families {
        let version = ip.version();
        rules.chain("divert_open").push(steer(ip));

        // Masquerading gives the replies to a pod a steered destination too.
        rules.chain("divert_replies").push(when!("ct status ! snat").then(&steer(ip)));

        for from_frontend in [
            when!("{ip} saddr . meta l4proto . th sport @ports{version}"),
            when!("{ip} saddr @nodes{version} meta l4proto . th sport @node_ports{version}"),
        ] {
            rules.chain("label_reversed").push(from_frontend.clone().label(REVERSED_LABEL));
            rules.chain("label_answered").push(from_frontend.label(STEERED_LABEL));
        }
    }
    rules.chain("divert_replies").push(Rule::always().accept());
}

fn divert(rules: &mut Builder, edge: &Edge<'_>) {
    rules.chain(DIVERT).push(when!("meta l4proto udp").jump("tunnel_ports"));

    for &ip in &edge.families {
        let version = ip.version();
        let steer = steer(ip);

        let to_tunnel = edge.untracked.iter().map(|port| {
            when!("udp dport {port} {ip} daddr . meta l4proto . th dport != @ports{version}")
        });
        rules.chain("tunnel_ports").extend(to_tunnel.map(Rule::accept));

        let to_node_port =
            when!("{ip} daddr @nodes{version} meta l4proto . th dport @node_ports{version}");
        rules.chain(DIVERT).extend([to_node_port.then(&steer), to_port(ip).then(&steer)]);

        // ICMP errors about replies to a client are also addressed to the node.
        let errors = match ip {
            Ip::V4 => "icmp type { destination-unreachable, time-exceeded, parameter-problem }",
            Ip::V6 => {
                "icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, parameter-problem }"
            }
        };
        let address = format!("ct original {ip} daddr");
        let port = "ct original protocol . ct original proto-dst";
        rules.chain("divert_errors").extend([
            when!("{errors} {address} . {port} @ports{version}").then(&steer),
            when!("{errors} {address} @nodes{version} {port} @node_ports{version}").then(&steer),
        ]);

        let target = format!("ct reply {ip} saddr . ct reply protocol . ct reply proto-src");
        rules.chain(DIVERT_REDIRECTED).extend([
            to_port(ip).then(&steer),
            when!("{errors} {target} @ports{version}").then(&steer),
        ]);
    }

    rules.chain(DIVERT).push(when!("ct state related").jump("divert_errors"));
    rules.chain(DIVERT_REDIRECTED).push(when!("oifname \"lo\"").goto(OWN));
}

fn redirected() -> Rule {
    when!("ct status dnat ct direction original").goto(DIVERT_REDIRECTED)
}

fn divert_arriving(rules: &mut Builder, edge: &Edge<'_>) {
    let weft = &edge.weft;
    rules.stage(stage::REDIRECTED_IN).push(redirected());

    // The host's DNAT precedes the host ports, as it may precede Docker's. With Kubernetes, that would
    // give the external IPs to kube-proxy's rules.
    if edge.host.yields_to_dnat {
        let first = || when!("ct state new iifname != {weft}");
        rules.stage(stage::REDIRECTED_IN).push(first().goto(DIVERT_REDIRECTED));
        for &ip in &edge.families {
            rules.stage(stage::SERVICES_IN).push(first().then(&to_port(ip)).accept());
        }
    }

    let arriving = rules.stage(stage::SERVICES_IN);
    arriving.extend(reserved(edge));
    arriving.push(when!("iifname != {weft}").goto(DIVERT));
    arriving.push(Rule::always().goto(OWN_ROUTED));
}

fn divert_own(rules: &mut Builder, edge: &Edge<'_>) {
    // Loopback is steered after `divert`, so its packets have to get that far.
    let unsteered = |flags: &str| {
        let handshake = when!("tcp flags & (syn | ack) == {flags} oifname != \"lo\"");
        edge.support.conntrack_labels.then(|| handshake.label(UNSTEERED_LABEL))
    };

    let sending = rules.stage(stage::SERVICES_OUT);
    sending.extend(unsteered("syn | ack"));
    sending.push(Rule::always().jump(DIVERT));
    sending.push(when!("oifname \"lo\" ct direction original").jump(OWN));
    sending.extend(unsteered("syn"));

    rules.stage(stage::REDIRECTED_OUT).push(redirected());
}

fn restore(rules: &mut Builder, edge: &Edge<'_>) {
    let leaving = rules.stage(stage::SERVICES_BACK);
    leaving.push(when!("oifname {}", edge.weft).goto("steered_back"));
    leaving.extend(reserved(edge));

    for &ip in &edge.families {
        let original = format!("{ip} daddr map @back{}", ip.version());
        let steered = when!("{ip} daddr {}", range(ip));
        rules.chain("steered_back").push(steered.rewrite(format!("{ip} daddr"), original).accept());
    }
}
