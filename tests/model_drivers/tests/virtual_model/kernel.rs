//! A host's routes and nftables rules, which outlast its daemon.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use plan::Plan;
use plan::compile::Compiler;
use plan::compile::exposure::Exposed;
use plan::inputs::attributes::HostPortRange;
use plan::outputs::host::{Interface, TableHost};
use plan::outputs::neighbor_guard::NeighborGuard;
use plan::paths::egress::EgressRules;
use vswitch::service::Family;

use crate::dnat::{Dnat, Verdict};
use crate::nat::{Entry, Nat};
use crate::packet::Packet;

#[derive(Debug, Default)]
pub(crate) struct Kernel {
    /// The addresses of the host's links, with their subnets. The first is the underlay address.
    pub(crate) links: Vec<IpNetwork>,
    pub(crate) interface: Option<Interface>,
    pub(crate) table: Option<TableHost>,
    pub(crate) guard: NeighborGuard,
    exposed: BTreeSet<Exposed>,
    node_port_addresses: Vec<IpAddr>,
    egress: Arc<EgressRules>,
    nat: Nat,
    dnat: Dnat,
    /// The rules from before a boot, which `weft-guard.service` turns into drops until there is a table.
    saved: Option<Box<Self>>,
}

/// How a packet has entered the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Socket,
    Switch,
    Wire,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Exit {
    Socket,
    Switch,
    Wire,
}

fn covers(ranges: &[IpNetwork], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}

impl Kernel {
    pub(crate) fn with_links(links: Vec<IpNetwork>) -> Self {
        Self { links, ..Self::default() }
    }

    pub(crate) fn reboot(&mut self) {
        let mut before = std::mem::replace(self, Self::with_links(self.links.clone()));
        let requires_encryption =
            before.table.as_ref().is_some_and(|table| table.encrypted_beyond.is_some());

        self.saved = before.saved.take().or_else(|| requires_encryption.then(|| Box::new(before)));
    }

    pub(crate) fn apply(&mut self, plan: &Plan, compiled: &mut Compiler) {
        self.interface = plan.host.interface.clone().or_else(|| self.interface.take());
        let Some(table) = &plan.host.table else { return };

        self.saved = None;
        self.table.clone_from(&table.host);
        self.guard = plan.host.neighbor_guard.clone().unwrap_or_default();
        self.exposed = compiled.service_tables.exposure().iter().collect();
        self.node_port_addresses = compiled.service_tables.node_addresses().to_vec();
        if !(plan.tables().is_incomplete() && self.dnat.has_services()) {
            self.dnat.set_services(&compiled.services);
        }

        let rules = &plan.egress.routes.rules;
        if *rules != self.egress {
            let subnets = self.table.as_ref().map_or(&[][..], |table| &table.subnets);
            let changed = rules.pods_to_clean(&self.egress, subnets);
            let former = std::mem::replace(&mut self.egress, Arc::clone(rules));
            let is_wrong = |Entry { client, server, source }| {
                let allowed = rules.allows(client, server, source);
                allowed.map_or_else(|| former.addresses().any(|old| old == source), |ok| !ok)
            };
            self.nat.forget(|entry| changed.contains(&entry.client) && is_wrong(entry));
        }
    }

    /// Masquerading forgets the connections of an address that the host loses.
    pub(crate) fn remove_address(&mut self, address: IpAddr) {
        self.links.retain(|link| link.ip() != address);
        self.nat.forget(|entry| entry.source == address);
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.interface.iter().flat_map(|own| own.gateways.iter().chain(&own.dns));
        self.links.iter().map(IpNetwork::ip).chain(own.copied())
    }

    /// Returns the source address for a socket's first packet, which does not have one yet.
    pub(crate) fn source_for(&self, packet: &Packet) -> IpAddr {
        let to = packet.to.ip();
        if self.is_local(to) {
            return to;
        }

        let on_link = self.link_address(to);
        let is_unknown = |table: &TableHost| !table.detour.sources.contains(&on_link);
        let needs_gateway = self.is_routed_to_switch(to)
            || (self.is_detoured(packet) && self.table.as_ref().is_some_and(is_unknown));

        let mut gateways = self.interface.iter().flat_map(|own| &own.gateways).copied();
        gateways.find(|own| needs_gateway && own.is_ipv4() == to.is_ipv4()).unwrap_or(on_link)
    }

    /// Returns where the packet leaves and how it looks then, unless it is dropped.
    pub(crate) fn route(&mut self, packet: Packet, origin: Origin) -> Option<(Exit, Packet)> {
        let restored = self.nat.restore(packet).filter(|_| origin != Origin::Socket);
        if let Some(reply) = self.dnat.restore(restored.unwrap_or(packet)) {
            let exit = if self.is_local(reply.to.ip()) { Exit::Socket } else { Exit::Wire };
            return Some((exit, reply));
        }
        let packet = restored.filter(|_| origin == Origin::Wire).unwrap_or(packet);

        if origin != Origin::Switch {
            match self.dnat.translate(packet, origin == Origin::Socket) {
                Verdict::NoFrontend => {}
                Verdict::Translated(translated) => {
                    return self.route_translated(translated, origin);
                }
                Verdict::Refused => return None,
            }
        }
        let to = packet.to.ip();

        if self.is_local(to) {
            let is_dropped = origin == Origin::Switch && self.is_for_new_address(&packet);
            return (!is_dropped).then_some((Exit::Socket, packet));
        }
        if self.is_routed_to_switch(to) || (origin == Origin::Socket && self.is_detoured(&packet)) {
            return Some((Exit::Switch, packet));
        }

        match origin {
            Origin::Socket => (!self.is_guarded(&packet)).then_some((Exit::Wire, packet)),
            Origin::Switch => Some((Exit::Wire, self.leave(packet)?)),
            Origin::Wire => None,
        }
    }

    /// Routes a packet for a frontend to its endpoint.
    fn route_translated(&mut self, packet: Packet, origin: Origin) -> Option<(Exit, Packet)> {
        let table = self.table.as_ref()?;
        let to = packet.to.ip();
        if self.is_local(to) {
            return Some((Exit::Socket, packet));
        }

        let gateway = *table.gateways.iter().find(|own| own.is_ipv4() == to.is_ipv4())?;
        let is_on_node = table.detour.endpoints.iter().any(|nodes| nodes.contains(&to));
        let new_source = if self.is_routed_to_switch(to) {
            let is_unknown = origin == Origin::Socket && table.is_behind_nat;
            (is_unknown && !covers(&table.subnets, to)).then_some(gateway)
        } else {
            Some(if is_on_node { gateway } else { self.link_address(to) })
        };

        let Some(source) = self.nat.source_of(&packet).or(new_source) else {
            return Some((Exit::Switch, packet));
        };
        let exit = if source == gateway { Exit::Switch } else { Exit::Wire };
        Some((exit, self.nat.translate(packet, source)))
    }

    /// Applies egress addresses and masquerading.
    fn leave(&mut self, packet: Packet) -> Option<Packet> {
        let Some(table) = &self.table else { return Some(packet) };
        let from = packet.from.ip();
        let to = packet.to.ip();

        if table.own_addresses.contains(&to) {
            return None;
        }

        let mut held = self.egress.rules.iter().filter_map(|rule| rule.held());
        if self.egress.allows(from, to, from).is_some() {
            let address =
                held.find(|address| self.egress.allows(from, to, *address) == Some(true))?;
            let has_other = self.nat.source_of(&packet).is_some_and(|source| source != address);
            return (!has_other).then(|| self.nat.translate(packet, address));
        }

        if covers(&table.masqueraded, from) {
            let source = self.nat.source_of(&packet).unwrap_or_else(|| self.link_address(to));
            return Some(self.nat.translate(packet, source));
        }

        (!covers(&table.ranges, from)).then_some(packet)
    }

    /// Whether a pod sends to an address that its node may not know.
    fn is_for_new_address(&self, packet: &Packet) -> bool {
        let Some(table) = &self.table else { return false };
        let from = packet.from.ip();

        if covers(&table.subnets, from) {
            return table.neighbors.drops_own(packet.to.ip());
        }
        table.announced.as_ref().is_some_and(|announced| !announced.contains(&packet.to.ip()))
            && covers(&table.ranges, from)
    }

    fn is_guarded(&self, packet: &Packet) -> bool {
        self.saved.as_ref().is_some_and(|saved| {
            saved.is_routed_to_switch(packet.to.ip())
                || saved.is_for_frontend(packet)
                || saved.is_detoured(packet)
        })
    }

    fn is_local(&self, address: IpAddr) -> bool {
        self.addresses().any(|own| own == address)
    }

    fn link_address(&self, to: IpAddr) -> IpAddr {
        let mut of_family = self.links.iter().filter(|link| link.is_ipv4() == to.is_ipv4());
        of_family.clone().find(|link| link.contains(to)).or_else(|| of_family.next()).unwrap().ip()
    }

    fn is_routed_to_switch(&self, to: IpAddr) -> bool {
        self.interface.as_ref().is_some_and(|interface| covers(&interface.ranges, to))
            || self.exposed.contains(&Exposed::Address(to))
    }

    fn is_node_port(&self, packet: &Packet) -> bool {
        let family = Family::of(packet.to.ip());
        self.exposed.contains(&Exposed::NodePort(family, packet.protocol(), packet.to.port()))
    }

    fn is_for_frontend(&self, packet: &Packet) -> bool {
        let to = packet.to.ip();
        self.exposed.contains(&Exposed::Port(to, packet.protocol(), packet.to.port()))
            || (self.node_port_addresses.contains(&to) && self.is_node_port(packet))
    }

    /// Whether required encryption sends the host's own packet through the tunnel.
    fn is_detoured(&self, packet: &Packet) -> bool {
        let Some(table) = self.table.as_ref().filter(|table| table.encrypted_beyond.is_some())
        else {
            return false;
        };

        let is_host_port = |&HostPortRange(address, protocol, first, last): &HostPortRange| {
            address == packet.to.ip()
                && protocol == packet.protocol().number()
                && (first..=last).contains(&packet.to.port())
        };
        covers(&table.detour.tunnelled, packet.to.ip())
            && (self.is_node_port(packet) || table.detour.host_ports.iter().any(is_host_port))
    }
}
