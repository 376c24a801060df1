//! The rules that apply the host's nftables input chains to published ports.
//!
//! On a bridge, those chains protect the ports that Docker's proxy serves. Unlike
//! iptables rules, they cannot be copied. So a client's first packet is
//! not translated. If it passes the input hook, the client is admitted and the packet is dropped. The client
//! then repeats it.

use super::frontends::LOOKUP;
use super::{Builder, Edge, Edit, Ip, Set, stage, when, word};
use crate::inputs::ports::ProxiedPort;

/// How long a client stays admitted, unless the firewall changes. The kernel keeps 65,535 per family.
const TIMEOUT: &str = "10m";

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;

    for ip in families(&host.gated_ports) {
        let own = host.gated_ports.iter().filter(|port| Ip::new(port.is_ipv4) == ip);
        let own = own.map(|port| format!("{} . {}", word(port.protocol), port.number));
        rules.declare(Set::new(format!("gated_{ip}"), "inet_proto . inet_service").with(own));

        let client_type = format!("{} . inet_proto . inet_service", ip.address_type());
        rules.declare(Set::new(format!("admitted_{ip}"), client_type).learned_for(TIMEOUT));

        // The host's own packets have no input interface at first.
        let first = when!("ct state new,untracked meta l4proto . th dport @gated_{ip}")
            .and(format!("iif != 0 iifname != {{ \"lo\", {weft} }}"))
            .and(format!("{ip} daddr . meta l4proto . th dport @ports{}", ip.version()))
            .and("fib daddr type local");
        let client = format!("{ip} saddr . meta l4proto . th dport");

        let admit = format!("add @admitted_{ip} {{ {client} }}");
        rules.stage(stage::ADMIT).push(first.clone().run(admit).drop());

        let unknown = first.and(format!("{client} != @admitted_{ip}"));
        rules.chain(LOOKUP).push(unknown.accept());
    }
}

/// Returns the edits that make all clients of the `ports` pass the firewall again.
pub fn forgetting(ports: &[ProxiedPort]) -> Vec<Edit> {
    families(ports).map(|ip| Edit::Flush(format!("admitted_{ip}"))).collect()
}

fn families(ports: &[ProxiedPort]) -> impl Iterator<Item = Ip> {
    Ip::ALL.into_iter().filter(|ip| ports.iter().any(|port| Ip::new(port.is_ipv4) == *ip))
}
