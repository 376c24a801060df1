//! The nftables chains that send to the switch what the host would route to another node beside the tunnel:
//!
//! - a packet for a frontend whose endpoint is that node's host;
//!
//! and with required encryption:
//!
//! - a pod's packet that a DNAT rule of the host has directed to that node;
//! - the host's own packet for a NodePort or host port of that node, which a pod answers;
//! - the host's own packet for a kubelet behind NAT, which it has no other way to reach.
//!
//! The packet has a [substitute](substitutes) destination while it is routed.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

use super::counted_paths::UNENCRYPTED;
use super::rule::Verdict;
use super::site_ports::PROBE_MSS;
use super::syntax::any_of;
use super::{Builder, Edge, Ip, Rule, Set, frontends, stage, when};
use crate::inputs::attributes::HostPortRange;
use crate::outputs::host::Detour;

/// The conntrack label of a connection of the host that has used the tunnel, and therefore stays in it.
pub const TUNNELLED_LABEL: u8 = 120;

/// The label of a TCP connection whose entry began in its middle, so that its direction means nothing.
const RESUMED_LABEL: u8 = 121;

/// The label of a connection to a frontend whose endpoint it reaches through the tunnel.
const ENDPOINT_LABEL: u8 = 122;

/// The label of a connection that may go around the tunnel.
pub const DIRECT_LABEL: u8 = 124;

/// Returns the prefixes that the host has to route to the switch. Their first addresses are the substitutes.
/// They are reserved (RFC 1112 §4, RFC 6666), and never leave the host.
pub fn substitutes() -> [IpNetwork; 2] {
    let v4 = Ipv4Network::new(Ipv4Addr::new(240, 119, 0, 0), 31);
    let v6 = Ipv6Network::new(Ipv6Addr::new(0x100, 0, 0, 0, 0x7765, 0x6674, 0, 0), 127);
    [v4.expect("31 is a prefix length").into(), v6.expect("127 is a prefix length").into()]
}

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let detour = &edge.host.detour;
    let is_encrypted = edge.host.encrypted_beyond.is_some();

    for substitute in substitutes().map(|prefix| prefix.network()) {
        let ip = Ip::of(substitute);
        if is_encrypted {
            end_released(rules, edge, ip);
        }

        let Some(gateway) = edge.gateway(ip).filter(|_| edge.support.rewrites) else { continue };
        let family = Family { edge, detour, ip, gateway, substitute };

        if let Some(endpoints) = &detour.endpoints {
            family.divert_endpoints(rules, ip.among(endpoints));
        }

        let tunnelled = ip.among(&detour.tunnelled);
        let has_tunnelled = is_encrypted && !tunnelled.is_empty();
        if has_tunnelled {
            rules.declare(
                Set::new(format!("tunnelled_{ip}"), ip.address_type()).with_prefixes(tunnelled),
            );
            family.divert_pods(rules);
            family.divert_host(rules);
            family.divert_frontends(rules);
        }

        if detour.endpoints.is_some() || has_tunnelled {
            family.restore(rules);
        }
    }
}

/// The detour of one IP family.
struct Family<'a> {
    edge: &'a Edge<'a>,
    detour: &'a Detour,
    ip: Ip,
    gateway: IpAddr,
    substitute: IpAddr,
}

impl Family<'_> {
    fn request(&self) -> Rule {
        when!("ct direction original {0} daddr @tunnelled_{0}", self.ip)
    }

    fn divert(&self) -> Rule {
        Rule::always().rewrite(format!("{} daddr", self.ip), self.substitute)
    }

    /// Returns a rule that sets this label, if the kernel has labels.
    fn labelling(&self, label: u8) -> Rule {
        if self.edge.support.conntrack_labels {
            Rule::always().label(label)
        } else {
            Rule::always()
        }
    }

    fn divert_pods(&self, rules: &mut Builder) {
        let Self { ip, edge: Edge { weft, support, .. }, .. } = self;
        let chain = rules.stage(stage::DETOUR);
        chain.push(
            when!("iifname {weft} ct status dnat").then(&self.request()).then(&self.divert()),
        );

        // A connection stays in the tunnel when its conntrack entry is lost and a reply begins the next one.
        if support.conntrack_labels {
            let arrival = format!("ct state new {ip} saddr @tunnelled_{ip}");
            chain.push(when!("iifname {weft} {arrival}").label(TUNNELLED_LABEL));
            chain.push(when!("tcp flags & syn == 0 {arrival}").label(RESUMED_LABEL));
        }
    }

    fn divert_host(&self, rules: &mut Builder) {
        let Self { ip, detour, .. } = self;
        let icmp = ip.icmp();
        let frontends = format!("frontends_{ip}");
        let to_node = format!("{ip} daddr @tunnelled_{ip}");

        let name = format!("host_detour_{ip}");
        let of_family = when!("meta nfproto ipv{}", ip.version());
        rules.stage(stage::HOST_DETOUR).push(of_family.goto(&name));
        let chain = rules.chain(name);

        // An error about a late or incomplete reply would quote it.
        let mut unreachable = self.request().and(format!("{icmp} type destination-unreachable"));
        if *ip == Ip::V4 {
            unreachable = unreachable.and("icmp code != frag-needed");
        }
        chain.push(unreachable.drop());
        chain.push(self.request().and(format!("{icmp} type time-exceeded")).drop());
        chain.extend(self.exemptions());

        if let Some(hosts) = any_of(ip.among(&detour.hosts)) {
            chain.push(when!("udp sport {}", detour.tunnel_port).leave());
            chain.push(when!("ct direction original {ip} daddr {hosts}").then(&self.divert()));
        }
        chain.push(self.request().jump(&frontends));

        // Without conntrack, the destination cannot be restored, so such a packet is dropped in the end.
        chain.push(when!("ct state invalid,untracked {to_node}").jump(&frontends));

        // A connection also stays in the tunnel when its port is closed.
        if self.edge.support.conntrack_labels {
            chain.push(when!("ct label {RESUMED_LABEL} {to_node}").jump(&frontends));
            chain.push(when!("ct label {TUNNELLED_LABEL} {to_node}").then(&self.divert()));
        }
    }

    /// The other host sends only its replies to the gateway through the tunnel. A connection keeps that
    /// source, so it also keeps its way when the node comes or goes.
    fn divert_endpoints(&self, rules: &mut Builder, endpoints: Vec<IpAddr>) {
        let Self { ip, gateway, edge, .. } = self;
        let Some(translated) = frontends::translated(edge) else { return };

        let set = format!("node_endpoints_{ip}");
        rules.declare(Set::new(&set, ip.address_type()).with(endpoints));

        let first = translated.and(format!("ct status & confirmed == 0 {ip} daddr @{set}"));
        let request = when!("ct label {ENDPOINT_LABEL} ct direction original");
        for stage in [stage::DETOUR, stage::HOST_DETOUR] {
            rules.stage(stage).push(first.clone().label(ENDPOINT_LABEL));
            rules.stage(stage).push(request.clone().then(&self.divert()));
        }
        rules.stage(stage::HOST_DETOUR_SOURCE).push(request.run(format!("snat {ip} to {gateway}")));
    }

    /// Returns the rules for the host's packets that have nothing to hide, and would miss their purpose in the tunnel.
    fn exemptions(&self) -> Vec<Rule> {
        let ip = self.ip;
        let exempt = self.labelling(DIRECT_LABEL).leave();

        // This is the probe of `site_ports`.
        let probe = when!("tcp flags & (syn | ack) == syn tcp option maxseg size {PROBE_MSS}");
        let mut rules = vec![probe.then(&exempt)];
        if self.edge.support.conntrack_labels {
            rules.push(when!("ct label {DIRECT_LABEL}").leave());
        }

        // wg-quick marks its own packets, and routes all others into its VPN, including the tunnel's.
        // A WireGuard message begins with its type and three zero bytes.
        if let Some(servers) = any_of(ip.among(&self.detour.vpn_servers)) {
            let marked = when!("meta mark != 0 {ip} daddr {servers}");
            rules.push(marked.and("meta l4proto udp @th,64,8 1-4 @th,72,24 0").then(&exempt));
        }
        rules
    }

    /// Addresses with the same host ports share a chain, because sets with ranges of concatenations need Linux 5.6.
    fn divert_frontends(&self, rules: &mut Builder) {
        let ip = self.ip;
        let divert = self.labelling(TUNNELLED_LABEL).then(&self.divert());

        let mut ports = BTreeMap::<IpAddr, BTreeMap<u8, Vec<String>>>::new();
        for HostPortRange(address, protocol, first, last) in &self.detour.host_ports {
            if Ip::of(*address) == ip {
                let text = if first < last { format!("{first}-{last}") } else { first.to_string() };
                ports.entry(*address).or_default().entry(*protocol).or_default().push(text);
            }
        }

        let mut names = BTreeMap::new();
        let mut chains = Vec::new();
        for (address, by_protocol) in &ports {
            let name = names.entry(by_protocol).or_insert_with(|| {
                let name = format!("host_ports_{ip}_{}", chains.len());
                for (protocol, ranges) in by_protocol {
                    let to_port =
                        when!("meta l4proto {protocol} th dport {{ {} }}", ranges.join(", "));
                    rules.chain(&name).push(to_port.then(&divert));
                }
                name
            });
            chains.push((address.to_string(), name.clone()));
        }

        let frontends = rules.chain(format!("frontends_{ip}"));
        let to_node_port = when!("meta l4proto . th dport @node_ports{}", ip.version());
        frontends.push(to_node_port.then(&divert).leave());
        if !chains.is_empty() {
            frontends
                .push(Rule::always().end(Verdict::JumpBy { key: format!("{ip} daddr"), chains }));
        }
    }

    fn restore(&self, rules: &mut Builder) {
        let Self { ip, detour, gateway, substitute, edge: Edge { weft, .. } } = self;
        let destination = format!("{ip} daddr");
        let diverted = || when!("{destination} {substitute}");
        let restore = diverted().rewrite(&destination, format!("ct reply {ip} saddr"));
        rules.stage(stage::FORWARD_CHECKS).push(restore.clone());

        // The other host has a route back only to the gateway.
        let from_gateway = format!("snat {ip} to {gateway}");
        let sources = rules.stage(stage::HOST_DETOUR_SOURCE);
        if let Some(hosts) = any_of(ip.among(&detour.hosts)) {
            sources
                .push(diverted().and(format!("ct original {ip} daddr {hosts}")).run(&from_gateway));
        }
        if let Some(known) = any_of(ip.among(detour.sources.iter().chain([gateway]))) {
            sources.push(diverted().and(format!("{ip} saddr != {known}")).run(&from_gateway));
        }

        let reply = when!("oifname {weft} ct direction reply").then(&diverted());
        rules.stage(stage::HOST_DETOUR_BACK).extend([
            reply.rewrite(&destination, format!("ct original {ip} saddr")),
            when!("oifname {weft}").then(&restore),
            diverted().and("ct state untracked").count_as(format!("{UNENCRYPTED}_seen")),
            diverted().drop(),
        ]);
    }
}

/// Ends the connections that began in the tunnel, to the addresses that no node has any more. The host has
/// seen none of the pods', so they begin in their middle.
fn end_released(rules: &mut Builder, edge: &Edge<'_>, ip: Ip) {
    let released = ip.among(&edge.host.detour.released);
    if released.is_empty() {
        return;
    }
    rules.declare(Set::new(format!("released_{ip}"), ip.address_type()).with_prefixes(released));

    let leaving = || when!("{ip} daddr @released_{ip} oifname != {{ \"lo\", {} }}", edge.weft);
    let chain = rules.stage(stage::TO_RELEASED);
    chain.push(leaving().and("tcp flags & (syn | rst) == 0 ct state new,invalid").drop());
    if edge.support.conntrack_labels {
        chain.push(leaving().and(format!("ct label {TUNNELLED_LABEL}")).drop());
    }
}
