//! The kernel's DNAT for NodePorts, host ports, external IPs and LoadBalancer IPs.
//!
//! It serves other machines and the host itself. The switch then gets an ordinary packet for a pod, with its
//! real source, and applies policies and any SNAT. The connections of pods never get here.
//!
//! ```text
//!   frontend ──► choices map ──► a chain that picks an index ──► endpoints map ──► DNAT
//! ```
//!
//! Frontends with the same number of endpoints share that chain, so most changes only edit elements.

mod choice;
mod loopback;
mod parts;
mod replies;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use vswitch::service::{FrontendKind, Service, ServiceTable};

use self::parts::{Parts, Place};
use super::masquerade::source_nat;
use super::set::Elements;
use super::syntax::HAS_PORTS;
use super::{Builder, Edge, Edit, Ip, Rule, Set, Support, Verb, stage, when};
use crate::compile::exposure::Exposed;
use crate::outputs::host::Table;

pub use self::choice::REFUSALS;

/// The conntrack label of the connections that these rules have translated.
pub const LABEL: u8 = 119;

/// How the names of the maps, sets and chains that depend on endpoints begin.
pub const PREFIX: &str = "dnat_";

/// The chain that finds the frontend of a connection's first packet.
pub(super) const LOOKUP: &str = "frontends";

/// The chain that such a packet passes once it has an endpoint.
const TRANSLATING: &str = "translating";

/// The chain that decides on the source of a translated connection.
const SOURCES: &str = "translated_sources";

/// The Services and host ports that the table serves.
#[derive(Debug, Clone)]
pub struct Frontends {
    /// All of them, including those that have only a cluster IP.
    pub services: Arc<ServiceTable>,
    /// Whether the daemon has just restarted, so that the endpoints on other nodes may be missing.
    pub is_incomplete: bool,
}

impl Default for Frontends {
    fn default() -> Self {
        Self { services: Arc::new(ServiceTable::empty()), is_incomplete: false }
    }
}

impl Frontends {
    /// Whether nothing needs the table.
    pub fn is_empty(&self) -> bool {
        !self.services.services().any(Service::is_exposed)
    }

    /// Whether any host port differs from those `before`.
    pub fn changes_host_ports(&self, before: &Self) -> bool {
        let is_host_port = |service: &Service| {
            service.spec().frontends.iter().any(|it| it.kind() == FrontendKind::HostPort)
        };
        let added = self.services.not_in(&before.services);
        let removed = before.services.not_in(&self.services);

        added.chain(removed).any(is_host_port)
    }

    /// Returns the edits that turn the frontends `before` into these, or `None` if that takes a new table.
    pub fn update(&self, before: &Self, table: &Table, support: Support) -> Option<Vec<Edit>> {
        if self.is_incomplete != before.is_incomplete
            || self.services.node_addresses() != before.services.node_addresses()
        {
            return None;
        }

        let Some(host) = &table.host else { return Some(Vec::new()) };
        let edge = Edge::new(host, &table.untracked, support);
        let old = Parts::of(&edge, before, before.services.not_in(&self.services));
        let new = Parts::of(&edge, self, self.services.not_in(&before.services));

        Some(new.edits(&old))
    }

    /// With `inherits`, the endpoints stay as the previous daemon has left them.
    pub(super) fn add(&self, rules: &mut Builder, edge: &Edge<'_>, inherits: bool) {
        let parts = Parts::of(edge, self, self.services.services());
        let mut elements = parts.elements();
        if !inherits {
            parts.add_chains(rules);
        }

        let has_labels = edge.support.conntrack_labels;
        rules.chain(TRANSLATING).extend(has_labels.then(|| Rule::always().label(LABEL)));

        let stage =
            if edge.host.yields_to_dnat { stage::LATE_FRONTENDS_IN } else { stage::FRONTENDS_IN };
        rules.stage(stage).push(when!("iifname {}", edge.weft).accept());

        for &ip in &edge.families {
            // A neighbor can send to such an address, and only routing would drop the packet.
            rules.stage(stage).push(when!("{ip} daddr {}", ip.loopback()).accept());

            let nodes = Set::new(format!("nodes{}", ip.version()), ip.address_type());
            rules.declare(nodes.with(ip.among(self.services.node_addresses())));
            rules.declare(elements.fill(parts::own_ports(ip)));

            for place in [Place::Address, Place::Nodes] {
                let [choices, endpoints] = [place.choices(ip), place.endpoints(ip)];
                rules.declare(elements.fill(place.ports(ip)));
                for map in [choices, endpoints] {
                    rules.declare(if inherits { map.inherited() } else { elements.fill(map) });
                }
                translate(rules, ip, place);
            }
        }
        rules.stage(stage).push(Rule::always().goto(LOOKUP));

        loopback::add(rules, edge);
        rules.stage(stage::FRONTENDS_OUT).push(Rule::always().goto(LOOKUP));

        replies::add(rules, edge);
        if has_labels {
            decide_sources(rules, edge);
        }
    }
}

/// Returns the condition for the packets of a translated connection, if the kernel has labels.
pub(super) fn translated(edge: &Edge<'_>) -> Option<Rule> {
    edge.support.conntrack_labels.then(|| when!("ct label {LABEL}"))
}

/// Returns the queries that fail if the table lacks one of the host `ports`.
pub fn query(ports: &[Exposed]) -> Vec<Edit> {
    let mut elements = Elements::default();
    for port in ports {
        if let Exposed::Port(address, protocol, port) = *port {
            let set = Place::Address.ports(Ip::of(address));
            elements.push(set.name, parts::key(Some(address), protocol, port));
        }
    }
    elements.edits(Verb::Get)
}

fn translate(rules: &mut Builder, ip: Ip, place: Place) {
    let key = place.packet_key(ip);
    let chain = place.chain(ip);

    let to_frontend = match place {
        Place::Address => Rule::always(),
        Place::Nodes => when!("{ip} daddr @nodes{}", ip.version()),
    };
    let to_frontend = to_frontend.and(format!("{key} @{}", place.ports(ip).name));
    rules.chain(LOOKUP).push(to_frontend.goto(&chain));

    let endpoint = format!("{key} . {} map @{}", choice::INDEX, place.endpoints(ip).name);
    rules.chain(chain).extend([
        Rule::always().run(format!("{key} vmap @{}", place.choices(ip).name)),
        Rule::always().jump(TRANSLATING),
        when!("{HAS_PORTS}").run(format!("dnat {ip} to {endpoint}")),
    ]);
}

/// The replies of an endpoint outside the pods would bypass this host without masquerading. All other
/// connections keep their source for the policies, whatever another program masquerades.
fn decide_sources(rules: &mut Builder, edge: &Edge<'_>) {
    rules.stage(stage::FORWARDED).push(when!("ct label {LABEL}").goto(SOURCES));

    let to_machine = when!("oifname != {{ \"lo\", {} }}", edge.weft);
    rules.chain(SOURCES).extend(source_nat(&to_machine, "masquerade", edge.untracked));

    // A UDP server of this host answers from the address to which it sends. The host's own clients have
    // the gateway's address if they connect to a load balancer or to a loopback address.
    for &ip in &edge.families {
        let Some(gateway) = edge.gateway(ip) else { continue };
        let to_host = when!("{ip} saddr {gateway} oifname \"lo\"");
        rules.chain(SOURCES).push(to_host.run(format!("snat {ip} to {ip} daddr")));
    }
    rules.chain(SOURCES).extend(loopback::sources(edge));

    for ip in &edge.families {
        let of_family = when!("meta nfproto ipv{}", ip.version());
        rules.chain(SOURCES).push(of_family.run(format!("snat {ip} to {ip} saddr")));
    }
}
