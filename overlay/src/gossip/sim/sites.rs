//! Simulated NAT routers, and the mesh of each node.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rand::RngExt as _;

use super::{Network, Packet};
use crate::alias;
use crate::gossip::LocalNode;
use crate::seal::Secrets;
use crate::sites::{Arrival, Header, Local, Memory, Mesh, Report};

/// How long a router keeps an unused mapping: the shortest time that is common.
const MAPPING_LIFE: Duration = Duration::from_secs(30);

/// How a router chooses ports. Both kinds accept only replies, and do no hairpinning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NatKind {
    /// One port for each socket.
    Cone,
    /// One port for each socket and destination.
    Symmetric,
}

#[derive(Debug, Default)]
pub(super) struct Sites {
    routers: Vec<Router>,
    /// The nodes that run a mesh.
    hosts: BTreeMap<usize, Host>,
    /// The node with each socket behind each router. Reachable nodes have no router.
    sockets: BTreeMap<(Option<usize>, SocketAddr), usize>,
    /// The router with each public address.
    by_address: BTreeMap<IpAddr, usize>,
    addresses_used: u32,
}

#[derive(Debug)]
struct Router {
    kind: NatKind,
    public: IpAddr,
    /// The port of each socket, with the destination if that matters.
    ports: BTreeMap<(SocketAddr, Option<SocketAddr>), u16>,
    /// For each port and remote endpoint, the socket and its last use.
    mappings: BTreeMap<(u16, SocketAddr), (SocketAddr, Instant)>,
    next_port: u16,
}

#[derive(Debug)]
struct Host {
    router: Option<usize>,
    socket: SocketAddr,
    mesh: Option<Mesh>,
    generation: Option<u64>,
}

impl Router {
    fn translate(&mut self, socket: SocketAddr, to: SocketAddr, now: Instant) -> SocketAddr {
        let key = (socket, (self.kind == NatKind::Symmetric).then_some(to));
        let port = *self.ports.entry(key).or_insert_with(|| {
            self.next_port = self.next_port.wrapping_add(1);
            self.next_port
        });
        self.mappings.insert((port, to), (socket, now));
        SocketAddr::new(self.public, port)
    }

    fn admit(&self, from: SocketAddr, port: u16, now: Instant) -> Option<SocketAddr> {
        let (socket, used) = self.mappings.get(&(port, from))?;
        (now < *used + MAPPING_LIFE).then_some(*socket)
    }
}

impl Sites {
    fn next_address(&mut self, router: usize) -> IpAddr {
        self.addresses_used += 1;
        let address =
            IpAddr::from((u32::from_be_bytes([100, 64, 0, 0]) + self.addresses_used).to_be_bytes());
        self.by_address.insert(address, router);
        address
    }

    fn add_host(&mut self, ix: usize, router: Option<usize>, socket: SocketAddr) {
        self.sockets.insert((router, socket), ix);
        self.hosts.insert(ix, Host { router, socket, mesh: None, generation: None });
    }

    fn mesh(&mut self, ix: usize) -> Option<&mut Mesh> {
        self.hosts.get_mut(&ix)?.mesh.as_mut()
    }

    pub(super) fn poll_timeout(&self, ix: usize) -> Option<Instant> {
        Some(self.hosts.get(&ix)?.mesh.as_ref()?.poll_timeout())
    }

    /// Passes a datagram through its sender's router, and returns its source.
    fn source(&mut self, sender: usize, to: SocketAddr, now: Instant) -> SocketAddr {
        let Host { router, socket, .. } = self.hosts[&sender];
        match router.filter(|_| !self.sockets.contains_key(&(router, to))) {
            Some(router) => self.routers[router].translate(socket, to, now),
            None => socket,
        }
    }

    /// Returns the node that gets a datagram from `sender`.
    fn receiver(
        &self,
        sender: usize,
        from: SocketAddr,
        to: SocketAddr,
        now: Instant,
    ) -> Option<usize> {
        let own = self.hosts.get(&sender)?.router;
        let beyond = || {
            let router = *self.by_address.get(&to.ip()).filter(|router| Some(**router) != own)?;
            self.sockets.get(&(Some(router), self.routers[router].admit(from, to.port(), now)?))
        };
        self.sockets
            .get(&(own, to))
            .or_else(|| self.sockets.get(&(None, to)))
            .or_else(beyond)
            .copied()
    }
}

impl Network {
    /// Adds a router, and returns its number. From now on, all new nodes run a mesh.
    pub fn add_router(&mut self, kind: NatKind) -> usize {
        let number = self.sites.routers.len();
        let public = self.sites.next_address(number);
        let (ports, mappings) = Default::default();
        self.sites.routers.push(Router { kind, public, ports, mappings, next_port: 1024 });
        number
    }

    /// Generates the parameters of the next node, and puts it behind `router`. All sites use the same
    /// private addresses.
    pub fn next_local_behind(&mut self, router: usize) -> LocalNode {
        let local = self.next_local();
        let neighbors =
            self.sites.hosts.values().filter(|host| host.router == Some(router)).count();
        let private = IpAddr::from([192, 168, 1, u8::try_from(10 + neighbors).unwrap_or(u8::MAX)]);
        self.sites.add_host(
            self.nodes.len(),
            Some(router),
            SocketAddr::new(private, local.vxlan_port),
        );
        LocalNode { underlay: alias::of(local.id, private), ..local }
    }

    /// Makes a router forget its mappings. It also gets another public address if it `is_renumbered`.
    pub fn reset_router(&mut self, router: usize, is_renumbered: bool) {
        if is_renumbered {
            self.sites.by_address.remove(&self.sites.routers[router].public);
            self.sites.routers[router].public = self.sites.next_address(router);
        }
        self.sites.routers[router].ports.clear();
        self.sites.routers[router].mappings.clear();
    }

    /// Returns a node's paths, or `None` if it runs no mesh.
    pub fn paths(&self, ix: usize) -> Option<Report> {
        self.gossip(ix).and(self.sites.hosts.get(&ix)?.mesh.as_ref()).map(Mesh::report)
    }

    pub(super) fn start_mesh(&mut self, ix: usize) {
        let node = &self.nodes[ix];
        let Some(keys) = node.keys.as_ref().filter(|_| !self.sites.routers.is_empty()) else {
            return;
        };
        if !self.sites.hosts.contains_key(&ix) {
            self.sites.add_host(
                ix,
                None,
                SocketAddr::new(node.local.underlay, node.local.vxlan_port),
            );
        }
        let Some(host) = self.sites.hosts.get_mut(&ix) else { return };
        let local = Local {
            network: node.config.network.clone(),
            gossip: node.address,
            socket: host.socket,
            may_relay: true,
        };
        let memory =
            host.mesh.as_ref().map_or_else(Memory::default, |former| former.memory().clone());
        let (secrets, now) =
            (Secrets::from_bytes(self.rng.random(), self.rng.random()), node.clock.read(self.now));
        let mut mesh = Mesh::new(local, memory, (keys, &secrets), self.rng.random(), now);
        mesh.set_seeds(node.seeds.iter().map(SocketAddr::ip), now);
        (host.mesh, host.generation) = (Some(mesh), None);
    }

    pub(super) fn set_mesh_keys(&mut self, ix: usize) {
        if let Some((mesh, keys)) = self.sites.mesh(ix).zip(self.nodes[ix].keys.as_ref()) {
            mesh.set_keys(keys);
        }
    }

    /// Acts as the driver of a node's mesh, and leaves in `gossip` what the mesh does not carry.
    pub(super) fn drive_mesh(&mut self, ix: usize, gossip: &mut Vec<Packet>) {
        let (node, Some(Host { mesh: Some(mesh), generation, .. })) =
            (&self.nodes[ix], self.sites.hosts.get_mut(&ix))
        else {
            return;
        };
        let now = node.clock.read(self.now);
        if let Some(map) =
            node.gossip.as_ref().map(|gossip| gossip.map()).filter(|_| node.asleep.is_none())
        {
            if generation.replace(map.generation) != Some(map.generation) {
                mesh.set_members(map);
            }
            if mesh.poll_timeout() <= now {
                mesh.handle_timeout(now);
            }
        }
        gossip.retain(|packet| mesh.send_gossip(packet.to, &packet.datagram, now) == Ok(false));
        let openers = Vec::from_iter(std::iter::from_fn(|| mesh.poll_opener()));
        let datagrams = Vec::from_iter(std::iter::from_fn(|| mesh.poll_transmit()));
        for (to, _expires) in openers {
            self.sites.source(ix, to, self.now);
        }
        for (to, datagram) in datagrams {
            self.send_from_port(ix, to, datagram);
        }
    }

    fn send_from_port(&mut self, ix: usize, to: SocketAddr, datagram: Vec<u8>) {
        let from = self.sites.source(ix, to, self.now);
        self.send(Packet {
            from,
            to,
            sender: Some((ix, self.nodes[ix].side)),
            is_for_mesh: true,
            datagram,
        });
    }

    /// Delivers or relays a datagram as the workers would. Returns the node if its gossip has got it.
    pub(super) fn deliver_to_port(&mut self, packet: Packet) -> Option<usize> {
        let Packet { from, to, sender, mut datagram, .. } = packet;
        let (sender, side) = sender?;
        let ix = self.sites.receiver(sender, from, to, self.now)?;
        let node = &self.nodes[ix];
        if node.gossip.is_none()
            || node.asleep.is_some()
            || node.side != side
            || self.cuts.contains(&(sender, ix))
        {
            return None;
        }
        let (now, mesh) = (node.clock.read(self.now), self.sites.mesh(ix)?);
        match mesh.routes().classify(from, Header::read(&datagram)) {
            Arrival::Forward(hop, _) => {
                hop.leg.stamp(datagram.len(), &mut datagram);
                self.send_from_port(ix, hop.endpoint, datagram);
            }
            Arrival::Control { .. } => match mesh.receive(from, &datagram, now) {
                Ok(Some((from, gossip))) => {
                    self.hand_in(ix, from, gossip);
                    return Some(ix);
                }
                Ok(None) | Err(_) => self.drive_mesh(ix, &mut Vec::new()),
            },
            Arrival::Plain | Arrival::Tunnel(_) | Arrival::Drop(_) => {}
        }
        None
    }
}
