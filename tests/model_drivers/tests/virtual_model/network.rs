//! The way of a packet through switches, tunnels, kernels and routers. It takes no time.

use std::net::IpAddr;

use model::cluster::Node;
use model::operation::Outage;
use model::route::{Family, Host};
use model_drivers::addresses::{external, on_underlay, public_address, second_address};
use rand::RngExt as _;
use vswitch::frame::Ingress;
use vswitch::port::{NodeIx, PortIx};
use vswitch::verdict::Egress;

use crate::kernel::{Exit, Origin};
use crate::link::{self, LINK_PORT};
use crate::machine::with_subnet;
use crate::packet::Packet;
use crate::simulation::Simulation;

/// This stands in for the TTL.
const HOPS_MAX: usize = 32;

const DEGRADED_LOSS: f64 = 0.05;

/// Where a packet is.
#[derive(Debug, Clone, Copy)]
enum Place {
    Socket(Host),
    Switch(Node, Ingress),
    Kernel(Node, Origin),
}

#[derive(Debug, Clone, Copy)]
struct Hop {
    place: Place,
    packet: Packet,
}

/// A packet at a host's sockets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Delivery {
    pub(crate) host: Host,
    pub(crate) packet: Packet,
}

impl Simulation {
    /// Returns where the packet arrives, or the reset that a switch has answered it with.
    pub(crate) fn transmit(&mut self, sender: Host, packet: Packet) -> Option<Delivery> {
        let mut hop = self.first_hop(sender, packet)?;
        for _ in 0..HOPS_MAX {
            hop = match hop.place {
                Place::Socket(host) => return Some(Delivery { host, packet: hop.packet }),
                Place::Switch(node, ingress) => self.switch(node, ingress, hop.packet)?,
                Place::Kernel(node, origin) => self.route(node, origin, hop.packet)?,
            };
        }
        None
    }

    pub(crate) fn has(&self, outage: Outage) -> bool {
        self.judge.world().outages.contains(&outage)
    }

    pub(crate) fn can_send(&self, node: Node) -> bool {
        !self.has(Outage::Partition(node)) && !self.has(Outage::Unplug(node))
    }

    pub(crate) fn carries(&self, from: Node, to: Node) -> bool {
        self.can_send(from) && !self.has(Outage::Unplug(to))
    }

    pub(crate) fn carries_tunnel(&self, from: Node, to: Node) -> bool {
        self.carries(from, to) && !self.has(Outage::BlockTunnel(from))
    }

    pub(crate) fn is_lost(&mut self) -> bool {
        self.has(Outage::Degrade) && self.random.random_bool(DEGRADED_LOSS)
    }

    fn first_hop(&mut self, sender: Host, packet: Packet) -> Option<Hop> {
        let place = match sender {
            Host::Pod(id) => {
                Place::Switch(id.node, Ingress::Port(self.machines[&id.node].pods.get(&id)?.port))
            }
            Host::Node(node) => Place::Kernel(node, Origin::Socket),
            Host::External => return self.cross_underlay(packet),
            Host::LinkedPod => {
                let place = Place::Switch(self.gateway()?, Ingress::Port(LINK_PORT));
                return Some(Hop { place, packet: link::inward(packet) });
            }
        };
        Some(Hop { place, packet })
    }

    /// Returns the gateway that the linked cluster sends to.
    fn gateway(&self) -> Option<Node> {
        let is_up = |node: &Node| {
            let has_port =
                |daemon: &crate::daemon::Daemon| daemon.plan.tables().port(LINK_PORT).is_some();
            self.can_send(*node) && self.daemons.get(node).is_some_and(has_port)
        };
        self.cluster.nodes().find(is_up).filter(|_| self.judge.world().is_linked)
    }

    fn switch(&mut self, node: Node, ingress: Ingress, packet: Packet) -> Option<Hop> {
        let daemon = self.daemons.get_mut(&node).filter(|daemon| !daemon.run.is_starting)?;
        let (egress, packet) =
            daemon.switch.forward(daemon.plan.tables(), ingress, packet, self.now)?;

        let place = match egress {
            Egress::Node(peer) => self.tunnel(node, peer, packet)?,
            Egress::Port(PortIx::HOST) => Place::Kernel(node, Origin::Switch),
            Egress::Port(LINK_PORT) => {
                let packet = link::outward(packet);
                let arrives = self.judge.world().is_linked && self.can_send(node);
                return arrives.then_some(Hop { place: Place::Socket(Host::LinkedPod), packet });
            }
            Egress::Port(port) => {
                let (id, _) = self.machines[&node].pods.iter().find(|(_, pod)| pod.port == port)?;
                Place::Socket(Host::Pod(*id))
            }
        };
        Some(Hop { place, packet })
    }

    fn tunnel(&mut self, from: Node, peer: NodeIx, packet: Packet) -> Option<Place> {
        let address = self.daemons[&from].plan.tables().peer(peer)?.underlay.ip();
        let has_key = self.has_key(from, address);
        if let (None, Some(id)) = (has_key, packet.probe) {
            self.judge.readable(id, true, "in the tunnel");
        }

        let to = self.machines.values().find(|machine| machine.advertised() == address)?.node;
        if has_key == Some(false) || !self.carries_tunnel(from, to) || self.is_lost() {
            return None;
        }

        let sender = self.machines[&from].advertised();
        let ingress = self.daemons.get(&to)?.plan.tables().peer_by_underlay(sender)?;
        (self.has_key(to, sender) == has_key).then_some(Place::Switch(to, Ingress::Node(ingress)))
    }

    /// Whether the node has the key for its tunnel to `peer`, or `None` if that is not encrypted.
    fn has_key(&self, node: Node, peer: IpAddr) -> Option<bool> {
        let mut sessions = self.daemons[&node].plan.tunnels.sessions.iter();
        Some(sessions.find(|session| session.to.ip() == peer)?.key.is_some())
    }

    fn route(&mut self, node: Node, origin: Origin, packet: Packet) -> Option<Hop> {
        let is_of_pod = origin == Origin::Switch && self.addresses.is_internal(packet.from.ip());
        let (exit, packet) = self.machines.get_mut(&node).unwrap().kernel.route(packet, origin)?;
        let place = match exit {
            Exit::Socket => Place::Socket(Host::Node(node)),
            Exit::Switch => Place::Switch(node, Ingress::Port(PortIx::HOST)),
            Exit::Wire if is_of_pod && self.is_guarded(node, packet.to.ip()) => return None,
            // Nothing answers ARP for the address that the node has just given up.
            Exit::Wire if self.is_former_underlay(node, packet.to.ip()) => return None,
            Exit::Wire => return self.leave(node, packet),
        };
        Some(Hop { place, packet })
    }

    fn is_former_underlay(&self, node: Node, address: IpAddr) -> bool {
        let own = [on_underlay(node.0), on_underlay(node.0 + 10)];
        self.cluster.is_public(node) && own.contains(&address)
    }

    /// Whether the node's guard knows the neighbor that answers for `address`.
    fn is_guarded(&self, node: Node, address: IpAddr) -> bool {
        let site = self.cluster.site_of(node);
        let is_second = with_subnet(second_address(node)).contains(address);
        let owner = self.owner(address, |other| is_second || self.cluster.site_of(other) == site);
        owner.is_some_and(|owner| {
            self.machines[&node].kernel.guard.drops(address, self.machines[&owner].mac())
        })
    }

    /// Sends a packet on one of the node's links, where an eavesdropper sees it.
    fn leave(&mut self, node: Node, mut packet: Packet) -> Option<Hop> {
        let place = format_args!("at {node}, from {} to {}", packet.from, packet.to);
        if self.addresses.is_internal(packet.from.ip()) {
            self.judge.leaked(place.to_string());
        }
        if let Some(id) = packet.probe {
            self.judge.readable(id, false, place);
        }

        let to = packet.to.ip();
        let is_second = with_subnet(second_address(node)).contains(to);
        if is_second && self.cluster.is_on_second_network(node) {
            let owner = self.owner(to, |other| self.cluster.is_on_second_network(other))?;
            let place = Place::Kernel(owner, Origin::Wire);
            return (!self.has(Outage::SecondNetwork)).then_some(Hop { place, packet });
        }
        if !self.can_send(node) || self.is_lost() {
            return None;
        }

        if let Some(site) = self.cluster.site_of(node) {
            if let Some(neighbor) =
                self.owner(to, |other| self.cluster.site_of(other) == Some(site))
            {
                return self.arrive(neighbor, packet);
            }
            let public = public_address(self.judge.world(), site, family(to));
            packet = self.routers.entry(site).or_default().translate(packet, public);
        }
        self.cross_underlay(packet)
    }

    fn cross_underlay(&mut self, packet: Packet) -> Option<Hop> {
        let to = packet.to.ip();
        if to == external(family(to)) {
            return Some(Hop { place: Place::Socket(Host::External), packet });
        }

        for (site, router) in &self.routers {
            if let Some(packet) = router.restore(packet) {
                let node =
                    self.owner(packet.to.ip(), |node| self.cluster.site_of(node) == Some(*site))?;
                return self.arrive(node, packet);
            }
        }

        let is_second = with_subnet(second_address(Node::FIRST)).contains(to);
        let owner = self.owner(to, |node| self.cluster.is_public(node) && !is_second);
        self.arrive(owner.or_else(|| self.announced.get(&to).copied())?, packet)
    }

    fn arrive(&self, node: Node, packet: Packet) -> Option<Hop> {
        let place = Place::Kernel(node, Origin::Wire);
        (!self.has(Outage::Unplug(node))).then_some(Hop { place, packet })
    }

    /// Returns the node that has `address` on a link, among those that `is_near`.
    fn owner(&self, address: IpAddr, is_near: impl Fn(Node) -> bool) -> Option<Node> {
        let mut near = self.machines.values().filter(|machine| is_near(machine.node));
        Some(
            near.find(|machine| machine.kernel.links.iter().any(|link| link.ip() == address))?.node,
        )
    }
}

pub(crate) fn family(address: IpAddr) -> Family {
    if address.is_ipv4() { Family::V4 } else { Family::V6 }
}
