//! A simulated node: the daemon's components and the state that survives a restart.
//!
//! A [`Daemon`] is the in-memory state of one daemon process. Across restarts, a [`Machine`] keeps
//! what is on disk (gossip state, addresses) and in the kernel (pods and their interfaces).

mod named;
mod planning;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use api::LeasePhase;
use conf::Settings;
use crossbeam::queue::ArrayQueue;
use ipam::Pool;
use ipnetwork::IpNetwork;
use overlay::decap::{Decapsulator, OFFENCES_MAX, RejectedDatagram};
use overlay::encap::{Encapsulator, Transmit};
use overlay::gossip::{Gossip, GossipConfig, Holdings, LeaseState, LocalNode, Protection};
use overlay::node_id::NodeId;
use overlay::seal::{ClusterKey, KeyRing, Secrets};
use overlay::subnet::inner_mtu;
use overlay::tunnel::source_of;
use overlay::udp::Sent;
use overlay::vxlan::Vni;
use plan::inputs::{HeldLease, Run};
use plan::{Plan, compile};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use vswitch::config::Config;
use vswitch::counters::Totals;
use vswitch::frame::{BATCH_MAX, Batch, Frame, Ingress};
use vswitch::mac::Mac;
use vswitch::port::{NodeIx, PortIx};
use vswitch::sim::{Host, HostConfig, SwitchSim};
use vswitch::tables::{ROUTER_V6, Tables};
use vswitch::verdict::Reason;
use vswitch::wire;

use super::objects::{self, Objects};
use super::place::Node;
use super::trace::TraceEvent;
use super::underlay::{Datagram, Underlay, packet_len};

/// The first VXLAN source port and the number of source ports.
const SOURCE_PORT: u16 = 49_152;
const SOURCES: u16 = 8;

/// Maximum datagrams per send, as on Linux (`UDP_MAX_SEGMENTS`, `linux/udp.h`).
const SEGMENTS_MAX: usize = 64;

/// Maximum number of rejected tunnel packets retained for inspection.
const REJECTIONS_MAX: usize = 4096;

/// Why a pod could not be added.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PodError {
    /// The node's daemon is not running.
    #[error("the node's daemon is not running")]
    NotRunning,
    /// The node holds no lease yet.
    #[error("the node has no lease to allocate an address from")]
    NoLease,
    /// All addresses are in use.
    #[error("no address is free in {0}")]
    Exhausted(IpNetwork),
    /// All ports are in use.
    #[error("the node has reached its limit of {0} ports")]
    TooManyPorts(u16),
}

/// The host that a node runs on.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) node: Node,
    /// The daemon's startup parameters. `memory` is its persisted state.
    pub(super) local: LocalNode,
    seeds: Vec<SocketAddr>,
    gossip: GossipConfig,
    config: Settings,
    objects: Objects,
    switch: Config,
    offload: bool,
    lease: HeldLease,
    pods: BTreeMap<PortIx, compile::Pod>,
    cursors: [Option<IpAddr>; 2],
    /// Addresses in this node's lease that are granted to pods on other nodes.
    granted: BTreeMap<IpAddr, NodeId>,
    holdings: Holdings,
    /// Holds the network stacks while the daemon is stopped.
    hosts: BTreeMap<PortIx, Host>,
    has_host_port: bool,
    daemon: Option<Daemon>,
    runs: u64,
    named: named::Named,
    offences: VecDeque<RejectedDatagram>,
    /// Accounting violations from earlier daemon runs.
    pub(super) violations: Vec<String>,
}

/// The in-memory state of a running daemon.
#[derive(Debug)]
struct Daemon {
    gossip: Gossip,
    switch: SwitchSim,
    encapsulator: Encapsulator,
    decapsulator: Decapsulator,
    offences: Arc<ArrayQueue<RejectedDatagram>>,
    run: Run,
    plan: Plan,
    /// The lease phase of that plan.
    phase: LeasePhase,
    /// When the plan has to be made again although nothing happens.
    replan_at: Option<Instant>,
    inbox: VecDeque<Datagram>,
    batch: Batch,
    /// Whether the network stacks need to be polled now.
    needs_poll: bool,
    hosts_wake: Option<Instant>,
}

/// The arguments of [`Machine::new`].
pub(super) struct Parts {
    pub(super) node: Node,
    pub(super) local: LocalNode,
    pub(super) seeds: Vec<SocketAddr>,
    pub(super) gossip: GossipConfig,
    pub(super) switch: Config,
    pub(super) offload: bool,
}

impl Machine {
    pub(super) fn new(parts: Parts, now: Instant) -> Self {
        let config = objects::config(&parts.gossip.lease.ranges);
        Self {
            objects: Objects::new(&config, &parts.local.name, now),
            config,
            node: parts.node,
            local: parts.local,
            seeds: parts.seeds,
            gossip: parts.gossip,
            switch: parts.switch,
            offload: parts.offload,
            lease: HeldLease::default(),
            pods: BTreeMap::new(),
            cursors: [None; 2],
            granted: BTreeMap::new(),
            holdings: Holdings::default(),
            hosts: BTreeMap::new(),
            has_host_port: false,
            daemon: None,
            runs: 0,
            named: named::Named::default(),
            offences: VecDeque::new(),
            violations: Vec::new(),
        }
    }

    /// Starts the daemon from its persisted state. Does nothing if it is already running.
    pub(super) fn start(&mut self, seed: u64, underlay: &mut Underlay) {
        if self.daemon.is_some() {
            return;
        }
        let now = underlay.clock.now();
        // Derive secrets from the seed, so that runs are reproducible but each restart differs.
        let mut random = StdRng::seed_from_u64(seed);
        let secrets = Secrets::from_bytes(random.random(), random.random());
        let protection =
            Protection::Sealed { keys: KeyRing::new(ClusterKey::from_bytes([0; 32])), secrets };
        let (config, local) = (self.gossip.clone(), self.local.clone());
        let mut gossip = Gossip::new(config, local, protection, seed, now);
        for seed in self.seeds.iter().chain(&self.local.memory.peers) {
            gossip.join(*seed, now);
        }
        let offences = Arc::new(ArrayQueue::new(OFFENCES_MAX));
        let plan = Plan::default();
        let mut switch = SwitchSim::new(&self.switch, Tables::clone(plan.tables()), now);
        for (port, mut host) in std::mem::take(&mut self.hosts) {
            discard_unsent(&mut host, now);
            switch.attach(port, host);
        }
        self.runs += 1;
        self.holdings = Holdings::default();
        self.daemon = Some(Daemon {
            gossip,
            switch,
            encapsulator: Encapsulator::new(Vni::WEFT, SEGMENTS_MAX),
            decapsulator: Decapsulator::new(Vni::WEFT, self.pod_mtu(), Arc::clone(&offences)),
            offences,
            run: Run::new(self.lease != HeldLease::default(), now),
            plan,
            phase: LeasePhase::Waiting,
            replan_at: None,
            inbox: VecDeque::new(),
            batch: Batch::with_capacity(BATCH_MAX),
            needs_poll: true,
            hosts_wake: None,
        });
        self.advertise_pods(now);
        self.poll(underlay);
    }

    /// Stops the daemon as `kill -9` does, keeping disk and kernel state. Packets that its counters
    /// do not account for are recorded as violations.
    pub(super) fn kill(&mut self) {
        self.violations.extend(self.violations_now());
        let Some(mut daemon) = self.daemon.take() else { return };
        self.record_rejections(&daemon.offences);
        let ports: Vec<_> = daemon.switch.hosts().map(|(port, _)| port).collect();
        for port in ports {
            if let Some(host) = daemon.switch.detach(port) {
                self.hosts.insert(port, host);
            }
        }
    }

    pub(super) fn leave(&mut self, underlay: &mut Underlay) {
        if let Some(daemon) = &mut self.daemon {
            daemon.gossip.leave(underlay.clock.now());
            self.poll(underlay);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.daemon.is_some()
    }

    /// The daemon's gossip; `None` while it is not running.
    pub(super) fn gossip(&self) -> Option<&Gossip> {
        self.daemon.as_ref().map(|daemon| &daemon.gossip)
    }

    /// Returns the running daemon's counters, or `None` if it is stopped.
    pub(super) fn totals(&self) -> Option<Totals> {
        self.daemon.as_ref().map(|daemon| daemon.switch.totals())
    }

    pub(super) fn switch(&mut self) -> Option<&mut SwitchSim> {
        self.daemon.as_mut().map(|daemon| &mut daemon.switch)
    }

    pub(super) fn take_offences(&mut self) -> Vec<RejectedDatagram> {
        if let Some(daemon) = &self.daemon {
            let offences = Arc::clone(&daemon.offences);
            self.record_rejections(&offences);
        }
        self.offences.drain(..).collect()
    }

    /// Returns the running daemon's accounting violations.
    pub(super) fn violations_now(&self) -> Vec<String> {
        let Some(daemon) = &self.daemon else { return Vec::new() };
        let (name, runs, totals) = (&self.local.name, self.runs, daemon.switch.totals());
        let mut violations = Vec::new();
        if totals.queued() != 0 {
            let queued = totals.queued();
            violations.push(format!("{name}, run {runs}: {queued} packets left over: {totals:?}"));
        }
        let in_use = daemon.switch.buffers_in_use();
        if in_use != 0 {
            violations.push(format!("{name}, run {runs}: {in_use} buffers leaked"));
        }
        violations
    }

    /// Returns the stack on a port. Operations on it take effect when the simulation next runs.
    pub(super) fn host(&mut self, port: PortIx) -> Option<&mut Host> {
        match &mut self.daemon {
            Some(daemon) => {
                daemon.needs_poll = true;
                let mut hosts = daemon.switch.hosts();
                hosts.find(|(at, _)| *at == port).map(|(_, host)| host)
            }
            None => self.hosts.get_mut(&port),
        }
    }

    pub(super) fn pod(&self, port: PortIx) -> Option<&compile::Pod> {
        self.pods.get(&port)
    }

    /// Returns the addresses at which pods reach the host.
    pub(super) fn own_addresses(&self) -> Vec<IpAddr> {
        self.pools().iter().map(Pool::gateway).chain([self.local.underlay]).collect()
    }

    /// Adds a pod, allocating a port and one address per family.
    pub(super) fn add_pod(&mut self, seed: u64, now: Instant) -> Result<PortIx, PodError> {
        if self.daemon.is_none() {
            return Err(PodError::NotRunning);
        }
        let pools = self.pools();
        if pools.is_empty() {
            return Err(PodError::NoLease);
        }
        let mut addresses = Vec::new();
        for pool in &pools {
            let is_taken = |address| {
                let held = self.pods.values().any(|pod| pod.addresses.contains(&address));
                held || self.granted.contains_key(&address)
            };
            let cursor = self.cursors[usize::from(pool.prefix().is_ipv6())];
            let free = pool
                .next_free(cursor, &[], is_taken)
                .ok_or_else(|| PodError::Exhausted(pool.prefix()))?;
            addresses.push((*pool, free));
        }
        let ports_max = self.switch.ports_max;
        let free = (1..ports_max).map(PortIx).find(|port| !self.pods.contains_key(port));
        let port = free.ok_or(PodError::TooManyPorts(ports_max))?;
        for (pool, address) in &addresses {
            self.cursors[usize::from(pool.prefix().is_ipv6())] = Some(*address);
        }
        let host = self.make_pod_host(&addresses, seed);
        let addresses: Vec<_> = addresses.into_iter().map(|(_, address)| address).collect();
        let pod = compile::Pod { port, mac: host.mac, mtu: host.mtu, addresses, is_pod: false };
        self.pods.insert(port, pod);
        if let Some(daemon) = &mut self.daemon {
            daemon.switch.attach(port, Host::new(&host, now));
        }
        self.publish(now);
        Ok(port)
    }

    /// Removes a pod and releases its addresses.
    pub(super) fn remove_pod(&mut self, port: PortIx, now: Instant) {
        self.named.pods.remove(&port);
        self.pods.remove(&port);
        self.hosts.remove(&port);
        if let Some(daemon) = &mut self.daemon {
            daemon.switch.detach(port);
        }
        self.advertise_pods(now);
    }

    /// Queues a received datagram. Returns whether its port has a listener.
    pub(super) fn receive(&mut self, datagram: Datagram) -> bool {
        let ports = [self.local.vxlan_port, self.local.gossip_port];
        match &mut self.daemon {
            Some(daemon) if ports.contains(&datagram.to.port()) => {
                daemon.inbox.push_back(datagram);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Injects a frame into the switch as if it had arrived on `port`.
    pub(super) fn inject(
        &mut self,
        port: PortIx,
        bytes: &[u8],
        describe: impl FnOnce(&mut Frame),
        underlay: &mut Underlay,
    ) {
        let now = underlay.clock.now();
        let Some(daemon) = &mut self.daemon else { return };
        match daemon.switch.make_frame(Ingress::Port(port), bytes) {
            Ok(mut frame) => {
                describe(&mut frame);
                daemon.switch.inject(now, frame);
                daemon.flush_uplink(&self.local, underlay);
            }
            // The frame is too long for an interface; a real port would never see it.
            Err(reason) => {
                let context = daemon.switch.context();
                context.counters.received.add(1);
                context.counters.count_drop(reason, 1);
            }
        }
        daemon.needs_poll = true;
        self.poll(underlay);
    }

    /// Returns when the next poll is due if nothing arrives.
    pub(super) fn next_at(&self, now: Instant) -> Option<Instant> {
        let daemon = self.daemon.as_ref()?;
        if daemon.needs_poll || !daemon.inbox.is_empty() {
            return Some(now);
        }
        [daemon.gossip.poll_timeout(), daemon.hosts_wake, daemon.replan_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Runs one iteration of the daemon's poll loop.
    pub(super) fn poll(&mut self, underlay: &mut Underlay) {
        let now = underlay.clock.now();
        let Some(daemon) = &mut self.daemon else { return };
        daemon.take_inbox(&self.local, now, underlay);
        if daemon.gossip.poll_timeout().is_some_and(|at| at <= now) {
            daemon.gossip.handle_timeout(now);
        }
        self.process_gossip(underlay);
        if let Some(daemon) = &mut self.daemon {
            daemon.run_hosts(&self.local, underlay);
            let offences = Arc::clone(&daemon.offences);
            self.record_rejections(&offences);
        }
        self.serve_dns();
    }

    /// Persists, sends and applies gossip's output, as the gossip agent does.
    fn process_gossip(&mut self, underlay: &mut Underlay) {
        let now = underlay.clock.now();
        self.advertise_holdings(now);
        let Some(daemon) = &mut self.daemon else { return };
        while let Some(memory) = daemon.gossip.poll_memory() {
            self.local.memory = memory;
            daemon.gossip.handle_saved(now);
        }
        let from = SocketAddr::new(self.local.underlay, self.local.gossip_port);
        while let Some((to, datagram)) = daemon.gossip.poll_transmit() {
            underlay.send(from, to, &datagram);
        }
        while let Some(event) = daemon.gossip.poll_event() {
            underlay.trace.note(underlay.clock.elapsed(), TraceEvent::Gossip(self.node, event));
        }
        let is_new = !Arc::ptr_eq(&daemon.plan.nodes.map, daemon.gossip.map())
            || LeasePhase::of(&daemon.gossip.lease_state()) != daemon.phase
            || self.named.is_behind(&daemon.gossip)
            || daemon.replan_at.is_some_and(|at| at <= now);
        let held = match daemon.gossip.lease_state() {
            LeaseState::Held { prefixes } => Some(prefixes),
            LeaseState::Waiting
            | LeaseState::Claiming { .. }
            | LeaseState::Returning { .. }
            | LeaseState::Blocked { .. }
            | LeaseState::Exhausted { .. }
            | LeaseState::Suspended { .. }
            | LeaseState::Left => None,
        };
        let is_over = daemon.gossip.has_left();
        if let Some(prefixes) = held.filter(|prefixes| HeldLease::new(prefixes) != self.lease) {
            self.lease = HeldLease::new(&prefixes);
            underlay.trace.note(underlay.clock.elapsed(), TraceEvent::Lease(self.node, prefixes));
            self.set_up_host(now);
            self.publish(now);
        } else if is_new {
            self.publish(now);
        }
        if is_over {
            underlay.trace.note(underlay.clock.elapsed(), TraceEvent::Left(self.node));
            self.kill();
        }
    }

    /// Grants requested addresses to other nodes and advertises the grants and local pods, as the
    /// daemon does.
    fn advertise_holdings(&mut self, now: Instant) {
        let Some(daemon) = &mut self.daemon else { return };
        let (own, map) = (self.local.id, daemon.gossip.map());
        let pods: BTreeSet<_> =
            self.pods.values().flat_map(|pod| pod.addresses.iter().copied()).collect();
        if matches!(daemon.gossip.lease_state(), LeaseState::Held { .. }) {
            self.granted.retain(|address, to| map.asks(*to, *address).unwrap_or(true));
            for (address, to) in map.requests(own) {
                if !pods.contains(&address) {
                    self.granted.entry(address).or_insert(to);
                }
            }
        }
        let holdings = Holdings { pods, grants: self.granted.clone() };
        if holdings != self.holdings {
            self.holdings = holdings.clone();
            daemon.gossip.set_holdings(holdings, now);
        }
    }

    /// Creates the host's network stack behind `weft0` for the current lease.
    fn set_up_host(&mut self, now: Instant) {
        self.has_host_port = true;
        let addresses =
            self.own_addresses().into_iter().chain(self.named.dns_address()).map(|address| {
                match address {
                    // smoltcp routes need a gateway, so make everything on-link; the switch answers ARP.
                    IpAddr::V4(_) => IpNetwork::new(address, 0),
                    IpAddr::V6(_) => IpNetwork::new(address, 128),
                }
            });
        let config = HostConfig {
            mac: Mac::HOST,
            mtu: self.pod_mtu(),
            addresses: addresses.flatten().collect(),
            gateways: self.lease.v6.map(|_| IpAddr::V6(ROUTER_V6)).into_iter().collect(),
            offload: self.offload,
            seed: self.runs,
        };
        if let Some(daemon) = &mut self.daemon {
            let mut host = Host::new(&config, now);
            self.named.listen(&mut host);
            daemon.switch.attach(PortIx::HOST, host);
        }
    }

    fn make_pod_host(&self, addresses: &[(Pool, IpAddr)], seed: u64) -> HostConfig {
        let v4 = addresses.iter().find_map(|(_, address)| match address {
            IpAddr::V4(v4) => Some(*v4),
            IpAddr::V6(_) => None,
        });
        let v6 = addresses.iter().find_map(|(_, address)| match address {
            IpAddr::V6(v6) => Some(*v6),
            IpAddr::V4(_) => None,
        });
        let networks = addresses.iter().map(|(pool, address)| {
            let len = if address.is_ipv4() { pool.prefix().prefix() } else { 128 };
            IpNetwork::new(*address, len)
        });
        HostConfig {
            mac: Mac(ipam::Mac::for_addresses(v4, v6).0),
            mtu: self.pod_mtu(),
            addresses: networks.flatten().collect(),
            gateways: addresses.iter().map(|(pool, _)| pool.gateway()).collect(),
            offload: self.offload,
            seed,
        }
    }

    /// Returns the lease's pools, IPv4 first, skipping prefixes too small for a pod.
    fn pools(&self) -> Vec<Pool> {
        let v4 = self.lease.v4.map(IpNetwork::V4);
        let v6 = self.lease.v6.map(IpNetwork::V6);
        v4.into_iter().chain(v6).flat_map(Pool::new).collect()
    }

    fn pod_mtu(&self) -> u16 {
        inner_mtu(self.local.underlay_mtu, self.local.underlay)
    }

    fn record_rejections(&mut self, queue: &ArrayQueue<RejectedDatagram>) {
        while let Some(offence) = queue.pop() {
            if self.offences.len() == REJECTIONS_MAX {
                self.offences.pop_front();
            }
            self.offences.push_back(offence);
        }
    }
}

impl Daemon {
    /// Processes received datagrams: VXLAN in batches, as a worker does, and gossip one by one.
    fn take_inbox(&mut self, local: &LocalNode, now: Instant, underlay: &mut Underlay) {
        while let Some(Datagram { from, to, bytes }) = self.inbox.pop_front() {
            if to.port() == local.gossip_port {
                self.gossip.handle_datagram(from, &bytes, now);
                continue;
            }
            let mut context = self.switch.context();
            self.decapsulator.push(from, bytes.len(), &bytes, &mut context, &mut self.batch);
            if self.batch.len() >= BATCH_MAX {
                self.forward_batch(local, now, underlay);
            }
        }
        self.forward_batch(local, now, underlay);
    }

    fn forward_batch(&mut self, local: &LocalNode, now: Instant, underlay: &mut Underlay) {
        self.decapsulator.finish(&self.switch.context(), &mut self.batch);
        if self.decapsulator.has_probes() {
            let from = SocketAddr::new(local.underlay, SOURCE_PORT);
            self.decapsulator.answer_probes(now, &self.switch.context(), |to, datagram| {
                underlay.send(from, to, datagram);
                Sent::taken(1, datagram.len())
            });
        }
        if self.batch.is_empty() {
            return;
        }
        self.needs_poll = true;
        self.switch.forward_batch(now, &mut self.batch);
        for (node, reason) in self.switch.take_foreign() {
            self.decapsulator.note_foreign(self.switch.tables(), node, reason);
        }
        self.flush_uplink(local, underlay);
    }

    /// Polls the network stacks until they are idle, if they have pending work or a timer is due.
    fn run_hosts(&mut self, local: &LocalNode, underlay: &mut Underlay) {
        let now = underlay.clock.now();
        if self.needs_poll || self.hosts_wake.is_some_and(|at| at <= now) {
            self.needs_poll = false;
            while self.switch.turn(now) {
                self.flush_uplink(local, underlay);
            }
            self.flush_uplink(local, underlay);
            // Polling a blocked stack again at the same instant would make no progress.
            let soonest = now + HOST_POLL_DELAY;
            self.hosts_wake = self.switch.next_at(now).map(|at| at.max(soonest));
        }
    }

    /// Sends the frames queued for other nodes, as the tunnel uplink does.
    fn flush_uplink(&mut self, local: &LocalNode, underlay: &mut Underlay) {
        while let Some((node, frame)) = self.switch.take_wire() {
            if let Err(reason) = self.encapsulate(local, node, &frame, underlay) {
                self.switch.dropped(frame, reason);
            } else {
                self.switch.context().pool.put(frame);
            }
        }
        let Self { encapsulator, switch, .. } = self;
        encapsulator.flush(&mut |transmit| send(local, switch, underlay, &transmit));
    }

    fn encapsulate(
        &mut self,
        local: &LocalNode,
        node: NodeIx,
        frame: &Frame,
        underlay: &mut Underlay,
    ) -> Result<(), Reason> {
        let peer = self.switch.tables().peer(node).ok_or(Reason::NodeGone)?.clone();
        let headers = wire::parse(frame.data())?;
        let socket_ix = source_of(&headers, usize::from(SOURCES));
        let Self { encapsulator, switch, .. } = self;
        encapsulator.push(&peer, socket_ix, frame, &headers, &mut |transmit| {
            send(local, switch, underlay, &transmit);
        })
    }
}

/// Discards the frames that a host queued while the daemon was down.
fn discard_unsent(host: &mut Host, now: Instant) {
    const TURNS_MAX: usize = 64;
    let mut frame = Frame::new();
    for _ in 0..TURNS_MAX {
        if !host.poll(now) {
            return;
        }
        while host.send(&mut frame) {
            frame.clear();
        }
    }
}

/// Minimum delay before polling a stack that still has pending work.
const HOST_POLL_DELAY: std::time::Duration = std::time::Duration::from_millis(1);

/// Sends and counts datagrams, as the uplink and the kernel do. Datagrams above the interface MTU
/// are dropped.
fn send(
    local: &LocalNode,
    switch: &mut SwitchSim,
    underlay: &mut Underlay,
    transmit: &Transmit<'_>,
) {
    let socket = u16::try_from(transmit.socket_ix).unwrap_or(SOURCES);
    let from = SocketAddr::new(local.underlay, SOURCE_PORT + socket);
    for datagram in transmit.bytes.chunks(transmit.segment_len) {
        let counters = switch.context().counters;
        if packet_len(local.underlay, datagram.len()) > usize::from(local.underlay_mtu) {
            counters.count_drop(Reason::PathMtu, 1);
            continue;
        }
        counters.delivered.add(1);
        counters.delivered_bytes.add((datagram.len() - overlay::vxlan::HEADER_LEN) as u64);
        underlay.send(from, transmit.to, datagram);
    }
}
