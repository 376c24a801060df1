//! In-memory gossip simulator that runs the production protocol code with virtual time and seeded
//! faults.
//!
//! ```
//! use std::time::Duration;
//! use overlay::gossip::sim::Network;
//!
//! let mut network = Network::new(42);
//! network.faults.loss = 0.1;
//! for _ in 0..3 {
//!     network.add_node();
//! }
//! let agreed = network.run_until(Duration::from_secs(10), |network| network.agrees_on(3));
//! assert!(agreed);
//! ```
//!
//! Runs are deterministic for a given seed and call sequence. [`Network::kill`] simulates a crash,
//! which preserves only the node's saved state.
//!
//! [`cases`] defines the scenarios, [`trial`] runs one with one seed, [`watch`] checks the
//! invariants after every step, and [`sweep`] runs many seeds.

pub mod cases;
mod clock;
mod crowd;
pub mod history;
mod site_cases;
mod sites;
pub mod sweep;
pub mod trial;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use self::clock::Clock;
use self::history::{Fate, History};
pub use self::sites::NatKind;
use super::envelope::{SEALED_PREFIX, look_into};
use super::{
    Event, Gossip, GossipConfig, Holdings, LocalNode, PersistedState, Protection, check_pods,
};
use crate::config::LeaseConfig;
use crate::node_id::NodeId;
use crate::pods::{LocalPod, PodMap};
use crate::seal::cipher::{Header, NetworkKey, Salt};
use crate::seal::{ClusterKey, KeyRing, Secrets};
use crate::subnet::SubnetMap;

/// Injected network and disk faults.
#[derive(Debug, Clone, PartialEq)]
pub struct Faults {
    /// Probability that a datagram is lost, from 0 to 1.
    pub loss: f64,
    /// Probability that a datagram is duplicated.
    pub duplication: f64,
    /// Probability that a datagram is corrupted.
    pub corruption: f64,
    /// Range of datagram latency. Varying latency causes reordering.
    pub delay: Range<Duration>,
    /// Range of disk write latency. An empty range makes writes immediate.
    pub disk: Range<Duration>,
}

impl Default for Faults {
    fn default() -> Self {
        let delay = Duration::from_micros(200)..Duration::from_millis(2);
        let disk = Duration::ZERO..Duration::ZERO;
        Self { loss: 0.0, duplication: 0.0, corruption: 0.0, delay, disk }
    }
}

/// Simulated nodes and the network between them.
#[derive(Debug)]
pub struct Network {
    /// Active faults. May be changed at any time.
    pub faults: Faults,
    /// Configuration for nodes added from now on.
    pub config: GossipConfig,
    /// Keys for nodes added from now on, or `None` for plaintext gossip.
    pub keys: Option<KeyRing>,
    /// Total length of all datagrams, without UDP and IP headers.
    pub bytes_sent: u64,
    /// The longest datagram so far.
    pub longest_sent: usize,
    started: Instant,
    now: Instant,
    rng: StdRng,
    nodes: Vec<Node>,
    wire: BTreeMap<(Instant, u64), Packet>,
    packets: u64,
    wakes: BTreeSet<(Instant, usize)>,
    /// The nodes bound to each address.
    bound: BTreeMap<SocketAddr, BTreeSet<usize>>,
    /// Blocked (sender, receiver) pairs.
    cuts: BTreeSet<(usize, usize)>,
    capture: Option<Vec<(SocketAddr, SocketAddr, Vec<u8>)>>,
    history: Option<History>,
    sites: sites::Sites,
}

/// A simulated machine.
#[derive(Debug)]
struct Node {
    config: GossipConfig,
    keys: Option<KeyRing>,
    up_since: Duration,
    /// Startup parameters, including the last saved state.
    local: LocalNode,
    seeds: Vec<SocketAddr>,
    gossip: Option<Gossip>,
    /// Number of starts.
    life: u32,
    clock: Clock,
    /// The address bound at the last start.
    address: SocketAddr,
    events: Vec<(Duration, Event)>,
    side: u32,
    disk_refuses: bool,
    /// The pending disk write and its completion time.
    writing: Option<(Instant, PersistedState)>,
    /// Datagrams queued while the node is frozen, or `None` while it is not.
    asleep: Option<VecDeque<(SocketAddr, Vec<u8>)>>,
    /// Whether the freeze is too short to count as a loss of contact.
    is_dozing: bool,
    wake: Option<Instant>,
    /// The pods on the machine, which outlive the daemon.
    pods: Vec<LocalPod>,
}

/// Maximum datagrams queued for a frozen node, modelling the socket buffer.
const INBOX_MAX: usize = 256;

#[derive(Debug)]
struct Packet {
    from: SocketAddr,
    to: SocketAddr,
    /// The sending node and its partition. `None` for injected datagrams, which ignore partitions.
    sender: Option<(usize, u32)>,
    /// Whether it goes to the tunnel's port instead of gossip's.
    is_for_mesh: bool,
    datagram: Vec<u8>,
}

/// Encrypts an arbitrary payload, as a malicious member could. `plain` is the plaintext, and `salt`
/// should name a session that no simulated node uses.
pub fn seal(
    key: &ClusterKey,
    network: &str,
    salt: [u8; 16],
    counter: u64,
    plain: &[u8],
) -> Vec<u8> {
    let (key, session) = (NetworkKey::new(key, network), Salt(salt));
    let header = Header { key: key.id, network: key.tag, session, counter };
    let mut datagram = Vec::new();
    header.write(SEALED_PREFIX, &mut datagram);
    datagram.extend_from_slice(plain);
    key.session(session).seal(counter, &mut datagram);
    datagram
}

/// Result of one simulation step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// This node handled an event.
    At(usize),
    /// A datagram reached no node.
    Nowhere,
}

impl Network {
    /// Creates an empty network. `seed` determines all IDs, losses and delays.
    pub fn new(seed: u64) -> Self {
        let now = Instant::now();
        Self {
            faults: Faults::default(),
            config: GossipConfig::new("sim", LeaseConfig::default()),
            keys: Some(KeyRing::new(Self::key(0))),
            bytes_sent: 0,
            longest_sent: 0,
            started: now,
            now,
            rng: StdRng::seed_from_u64(seed),
            nodes: Vec::new(),
            wire: BTreeMap::new(),
            packets: 0,
            wakes: BTreeSet::new(),
            bound: BTreeMap::new(),
            cuts: BTreeSet::new(),
            capture: None,
            history: None,
            sites: sites::Sites::default(),
        }
    }

    /// The `n`th key of the simulation. Networks begin with the first, whose number is 0.
    pub fn key(n: u8) -> ClusterKey {
        let mut bytes = [n; 32];
        bytes[31] = !n;
        ClusterKey::from_bytes(bytes)
    }

    /// Replaces a node's keys, with immediate effect if it is running.
    pub fn set_keys(&mut self, ix: usize, keys: KeyRing) {
        let node = &mut self.nodes[ix];
        if let Some(gossip) = &mut node.gossip {
            gossip.set_keys(&keys, node.clock.read(self.now));
        }
        node.keys = Some(keys);
        self.set_mesh_keys(ix);
        self.drain(ix);
    }

    /// Renews a node's session, as the real driver does every hour.
    pub fn renew_session(&mut self, ix: usize) {
        let secrets = Secrets::from_bytes(self.rng.random(), self.rng.random());
        if let Some(gossip) = &mut self.nodes[ix].gossip {
            gossip.renew_session(&secrets);
        }
    }

    /// Returns the simulation time at which a node last started.
    pub fn started(&self, ix: usize) -> Duration {
        self.nodes[ix].up_since
    }

    /// The key file of a node.
    pub fn keys(&self, ix: usize) -> Option<&KeyRing> {
        self.nodes[ix].keys.as_ref()
    }

    /// Adds and starts a node with a random ID, the next free address in 198.18.0.0/15 and the
    /// first node as its seed. Returns its index.
    pub fn add_node(&mut self) -> usize {
        let ix = self.nodes.len();
        let seeds: Vec<_> = (ix > 0).then(|| self.address(0)).into_iter().collect();
        let local = self.next_local();
        self.add(local, seeds)
    }

    /// Generates the parameters that [`Network::add_node`] would use next.
    pub fn next_local(&mut self) -> LocalNode {
        let ix = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let mut id = [0; 16];
        self.rng.fill_bytes(&mut id);
        let base = u32::from_be_bytes([198, 18, 0, 1]);
        LocalNode {
            id: NodeId(id),
            name: format!("node-{ix}"),
            underlay: IpAddr::from((base + ix).to_be_bytes()),
            gossip_port: 7946,
            vxlan_port: 4789,
            underlay_mtu: 1500,
            // Not Weft's name, so that peers expect no replicated table.
            software: "test/0.1.0".to_owned(),
            has_seeds: false,
            memory: PersistedState::default(),
        }
    }

    /// Adds and starts a node. Returns its index.
    pub fn add(&mut self, local: LocalNode, seeds: Vec<SocketAddr>) -> usize {
        let ix = self.install(local, seeds);
        self.start(ix);
        ix
    }

    /// Adds a node without starting it.
    fn install(&mut self, local: LocalNode, seeds: Vec<SocketAddr>) -> usize {
        self.nodes.push(Node {
            config: self.config.clone(),
            keys: self.keys.clone(),
            up_since: Duration::ZERO,
            address: SocketAddr::new(local.underlay, local.gossip_port),
            local,
            seeds,
            gossip: None,
            life: 0,
            clock: Clock::right(self.now),
            events: Vec::new(),
            side: 0,
            disk_refuses: false,
            writing: None,
            asleep: None,
            is_dozing: false,
            wake: None,
            pods: Vec::new(),
        });
        self.nodes.len() - 1
    }

    /// Restarts a killed node from its saved state.
    pub fn start(&mut self, ix: usize) {
        let seed = self.rng.random();
        let secrets = Secrets::from_bytes(self.rng.random(), self.rng.random());
        let node = &mut self.nodes[ix];
        let protection = match node.keys.clone() {
            Some(keys) => Protection::Sealed { keys, secrets },
            None => Protection::Insecure,
        };
        let now = node.clock.read(self.now);
        if let Some(there) = self.bound.get_mut(&node.address) {
            there.remove(&ix);
        }
        node.address = SocketAddr::new(node.local.underlay, node.local.gossip_port);
        self.bound.entry(node.address).or_default().insert(ix);
        let mut gossip =
            Gossip::new(node.config.clone(), node.local.clone(), protection, seed, now);
        for seed in &node.seeds {
            gossip.join(*seed, now);
        }
        gossip.set_pods(node.pods.clone(), now).expect("pods were validated by set_pods");
        node.life += 1;
        node.gossip = Some(gossip);
        node.up_since = self.now - self.started;
        node.asleep = None;
        node.writing = None;
        self.start_mesh(ix);
        self.drain(ix);
    }

    /// Kills a node, like `kill -9`.
    pub fn kill(&mut self, ix: usize) {
        self.nodes[ix].gossip = None;
        self.nodes[ix].writing = None;
        self.reschedule(ix);
    }

    /// Suspends a node's process, as a hypervisor would. Incoming datagrams are queued.
    pub fn freeze(&mut self, ix: usize) {
        self.nodes[ix].asleep.get_or_insert_default();
        self.reschedule(ix);
    }

    /// Resumes a frozen node, which processes its queued datagrams and then its timers.
    pub fn thaw(&mut self, ix: usize) {
        let Some(inbox) = self.nodes[ix].asleep.take() else { return };
        for (from, datagram) in inbox {
            self.hand_in(ix, from, &datagram);
        }
        self.wake_up(ix);
    }

    /// Moves a node's clock forward.
    pub fn jump(&mut self, ix: usize, ahead: Duration) {
        let node = &mut self.nodes[ix];
        node.clock = node.clock.ahead(self.now, ahead);
        self.reschedule(ix);
    }

    /// Erases a killed node's saved state.
    pub fn wipe_disk(&mut self, ix: usize) {
        self.nodes[ix].local.memory = PersistedState::default();
    }

    /// Returns a node's saved state.
    pub fn disk(&mut self, ix: usize) -> &mut PersistedState {
        &mut self.nodes[ix].local.memory
    }

    /// Sets whether a node's disk writes fail, as on a full disk.
    pub fn refuse_writes(&mut self, ix: usize, refuses: bool) {
        self.nodes[ix].disk_refuses = refuses;
    }

    /// Returns a node's startup parameters. Changes take effect at its next start.
    pub fn local(&mut self, ix: usize) -> &mut LocalNode {
        &mut self.nodes[ix].local
    }

    /// Sets the complete list of pods on a node.
    ///
    /// # Panics
    /// Panics if a pod cannot be advertised.
    pub fn set_pods(&mut self, ix: usize, pods: Vec<LocalPod>) {
        check_pods(&pods).expect("pods must be valid");
        let node = &mut self.nodes[ix];
        node.pods.clone_from(&pods);
        if let Some(gossip) = &mut node.gossip {
            let now = node.clock.read(self.now);
            gossip.set_pods(pods, now).expect("pods were validated above");
        }
        self.drain(ix);
    }

    /// Adds a running node's objects and attributes to the replicated table. Repeat this after a
    /// restart.
    pub fn contribute(&mut self, ix: usize, own: &crate::entries::Contribution) {
        let node = &mut self.nodes[ix];
        if let Some(gossip) = &mut node.gossip {
            gossip.contribute(own, node.clock.read(self.now));
        }
        self.drain(ix);
    }

    /// Returns a node's pod map, or `None` if it is not running.
    pub fn pods(&self, ix: usize) -> Option<&PodMap> {
        self.gossip(ix).map(|gossip| &**gossip.pods())
    }

    /// Whether every running node knows exactly the pods that the running nodes have.
    pub fn agrees_on_pods(&self) -> bool {
        let real: BTreeSet<_> = self
            .running()
            .flat_map(|ix| self.nodes[ix].pods.iter().map(move |local| (self.id(ix), &local.pod)))
            .collect();
        self.running().all(|ix| {
            self.pods(ix).is_some_and(|map| {
                map.len() == real.len()
                    && map.iter().all(|entry| real.contains(&(entry.node, &*entry.pod)))
            })
        })
    }

    /// Starts a graceful leave, after which the node stops.
    pub fn leave(&mut self, ix: usize) {
        let node = &mut self.nodes[ix];
        if let Some(gossip) = &mut node.gossip {
            gossip.leave(node.clock.read(self.now));
        }
        self.drain(ix);
    }

    /// Gives a node another lease configuration while it runs.
    pub fn configure(&mut self, ix: usize, lease: LeaseConfig) {
        let node = &mut self.nodes[ix];
        node.config.lease = lease.clone();
        if let Some(gossip) = &mut node.gossip {
            gossip.configure(lease, node.clock.read(self.now));
        }
        self.drain(ix);
    }

    /// Sets a node's pod addresses and grants, as its daemon would.
    pub fn set_holdings(&mut self, ix: usize, holdings: Holdings) {
        let node = &mut self.nodes[ix];
        if let Some(gossip) = &mut node.gossip {
            gossip.set_holdings(holdings, node.clock.read(self.now));
        }
        self.drain(ix);
    }

    /// Partitions `group` from all other nodes.
    pub fn isolate(&mut self, group: &[usize]) {
        let side = self.nodes.iter().map(|node| node.side).max().unwrap_or_default() + 1;
        for ix in group {
            self.nodes[*ix].side = side;
        }
    }

    /// Blocks traffic from `from` to `to`, in that direction only.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Removes all partitions and blocked links.
    pub fn heal(&mut self) {
        self.cuts.clear();
        for node in &mut self.nodes {
            node.side = 0;
        }
    }

    /// Whether datagrams get from one node to another.
    fn gets_through(&self, from: usize, to: usize) -> bool {
        self.nodes[from].side == self.nodes[to].side && !self.cuts.contains(&(from, to))
    }

    /// Injects a datagram that ignores partitions.
    pub fn inject(&mut self, from: SocketAddr, to: SocketAddr, datagram: Vec<u8>) {
        self.send(Packet { from, to, sender: None, is_for_mesh: false, datagram });
    }

    /// Starts capturing sent datagrams and returns those captured so far as (source, destination,
    /// payload).
    pub fn capture(&mut self) -> Vec<(SocketAddr, SocketAddr, Vec<u8>)> {
        self.capture.replace(Vec::new()).unwrap_or_default()
    }

    /// How long the network has been running.
    pub fn elapsed(&self) -> Duration {
        self.now - self.started
    }

    /// A node's protocol state; `None` while it is not running.
    pub fn gossip(&self, ix: usize) -> Option<&Gossip> {
        self.nodes[ix].gossip.as_ref()
    }

    /// A node's map; `None` while it is not running.
    pub fn map(&self, ix: usize) -> Option<&SubnetMap> {
        self.gossip(ix).map(|gossip| &**gossip.map())
    }

    /// Returns the subnets that a node considers its own.
    pub fn held(&self, ix: usize) -> Vec<IpNetwork> {
        self.gossip(ix).map(|gossip| gossip.lease_state().held().to_vec()).unwrap_or_default()
    }

    /// A node's id.
    pub fn id(&self, ix: usize) -> NodeId {
        self.nodes[ix].local.id
    }

    /// A node's gossip address.
    pub fn address(&self, ix: usize) -> SocketAddr {
        SocketAddr::new(self.nodes[ix].local.underlay, self.nodes[ix].local.gossip_port)
    }

    /// Returns all events that a node has emitted, with their simulation times.
    pub fn events(&self, ix: usize) -> &[(Duration, Event)] {
        &self.nodes[ix].events
    }

    /// The indexes of all nodes that are running.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|ix| self.nodes[*ix].gossip.is_some())
    }

    /// Returns whether every running node holds its leases, sees exactly `nodes` live members and
    /// routes every subnet to its holder.
    pub fn agrees_on(&self, nodes: usize) -> bool {
        let routes = |map: &SubnetMap| -> BTreeSet<(IpNetwork, NodeId)> {
            let members = map.members.values();
            members.flat_map(|m| m.routes().map(|prefix| (prefix, m.id))).collect()
        };
        let held = self.running().flat_map(|ix| {
            self.held(ix).into_iter().map(move |prefix| (prefix, self.id(ix))).collect::<Vec<_>>()
        });
        let held: BTreeSet<_> = held.collect();
        self.running().all(|ix| {
            self.map(ix).is_some_and(|map| {
                let alive = map.members.values().filter(|member| member.state.is_active());
                !self.held(ix).is_empty() && alive.count() == nodes && routes(map) == held
            })
        })
    }

    /// Runs for some time.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.step(end).is_some() {}
        self.now = end;
    }

    /// Runs until `goal` is true, for at most `time`. Returns whether it became true.
    ///
    /// The goal is checked every 20 ms.
    pub fn run_until(&mut self, time: Duration, goal: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + time;
        while !goal(self) {
            if self.now >= end {
                return false;
            }
            self.run_for(Duration::from_millis(20).min(end - self.now));
        }
        true
    }

    /// Processes the next event, or returns `None` if there is none up to `end`.
    fn step(&mut self, end: Instant) -> Option<Step> {
        let wake = self.wakes.first().copied();
        let arrival = self.wire.first_key_value().map(|(key, _)| *key);
        match (arrival, wake) {
            (Some((at, _)), wake) if at <= end && wake.is_none_or(|(wake, _)| at <= wake) => {
                self.now = self.now.max(at);
                let (_, packet) = self.wire.pop_first()?;
                Some(self.deliver(packet).map_or(Step::Nowhere, Step::At))
            }
            (_, Some((at, ix))) if at <= end => {
                self.now = self.now.max(at);
                self.wake_up(ix);
                Some(Step::At(ix))
            }
            (Some(_) | None, Some(_) | None) => None,
        }
    }

    /// Completes a node's due disk write and runs its expired timers.
    fn wake_up(&mut self, ix: usize) {
        let node = &mut self.nodes[ix];
        let now = node.clock.read(self.now);
        if let Some((_, memory)) = node.writing.take_if(|(done, _)| *done <= self.now) {
            node.local.memory = memory;
            if let Some(gossip) = &mut node.gossip {
                gossip.handle_saved(now);
            }
        }
        if let Some(gossip) = &mut node.gossip
            && gossip.poll_timeout().is_some_and(|at| at <= now)
        {
            gossip.handle_timeout(now);
        }
        self.drain(ix);
    }

    /// Delivers a datagram and returns the receiving node.
    fn deliver(&mut self, packet: Packet) -> Option<usize> {
        if packet.is_for_mesh {
            return self.deliver_to_port(packet);
        }
        let reaches = |ix: &usize| {
            let sent = |(from, side): (usize, u32)| {
                side == self.nodes[*ix].side && !self.cuts.contains(&(from, *ix))
            };
            self.nodes[*ix].gossip.is_some() && packet.sender.is_none_or(sent)
        };
        let there = self.bound.get(&packet.to).into_iter().flatten();
        let mut receivers = there.copied().filter(reaches);
        let count = receivers.clone().count();
        if count == 0 {
            self.note(&packet, Fate::CutOff);
            return None;
        }
        // If several nodes share the address, a random one receives it.
        let ix = receivers.nth(self.rng.random_range(0..count))?;
        self.note(&packet, Fate::Arrives(ix));
        if let Some(inbox) = &mut self.nodes[ix].asleep {
            if inbox.len() < INBOX_MAX {
                inbox.push_back((packet.from, packet.datagram));
            }
            return Some(ix);
        }
        self.hand_in(ix, packet.from, &packet.datagram);
        Some(ix)
    }

    fn hand_in(&mut self, ix: usize, from: SocketAddr, datagram: &[u8]) {
        let node = &mut self.nodes[ix];
        if let Some(gossip) = &mut node.gossip {
            gossip.handle_datagram(from, datagram, node.clock.read(self.now));
        }
        self.drain(ix);
    }

    /// Acts as the node's driver: saves state, sends datagrams and collects events.
    fn drain(&mut self, ix: usize) {
        let node = &mut self.nodes[ix];
        let mut sent = Vec::new();
        if let Some(gossip) = &mut node.gossip {
            let now = node.clock.read(self.now);
            while let Some(memory) = gossip.poll_memory() {
                if node.disk_refuses {
                    gossip.handle_save_failed(now);
                } else if self.faults.disk.is_empty() {
                    node.local.memory = memory;
                    gossip.handle_saved(now);
                } else {
                    let takes = self.rng.random_range(self.faults.disk.clone());
                    node.writing = Some((self.now + takes, memory));
                    break;
                }
            }
            while let Some((to, datagram)) = gossip.poll_transmit() {
                let sender = Some((ix, node.side));
                sent.push(Packet { from: node.address, to, sender, is_for_mesh: false, datagram });
            }
            while let Some(event) = gossip.poll_event() {
                let at = self.now - self.started;
                if let Some(history) = &mut self.history {
                    history.event(at, &node.local.name, &event);
                }
                node.events.push((at, event));
            }
            if gossip.has_left() {
                node.gossip = None;
                node.writing = None;
            }
        }
        self.drive_mesh(ix, &mut sent);
        for packet in sent {
            self.send(packet);
        }
        self.reschedule(ix);
    }

    fn reschedule(&mut self, ix: usize) {
        let node = &mut self.nodes[ix];
        let due = node.gossip.as_ref().and_then(Gossip::poll_timeout);
        let mesh_due = self.sites.poll_timeout(ix).filter(|_| node.gossip.is_some());
        let due = due.into_iter().chain(mesh_due).min().map(|at| node.clock.when(at));
        let written = node.writing.as_ref().map(|(done, _)| *done);
        let wake = [due, written].into_iter().flatten().min();
        let wake = wake.filter(|_| node.asleep.is_none());
        if wake != node.wake {
            if let Some(former) = std::mem::replace(&mut node.wake, wake) {
                self.wakes.remove(&(former, ix));
            }
            self.wakes.extend(wake.map(|wake| (wake, ix)));
        }
    }

    fn send(&mut self, mut packet: Packet) {
        self.bytes_sent += packet.datagram.len() as u64;
        self.longest_sent = self.longest_sent.max(packet.datagram.len());
        if let Some(capture) = &mut self.capture {
            capture.push((packet.from, packet.to, packet.datagram.clone()));
        }
        if self.rng.random_bool(self.faults.loss) {
            self.note(&packet, Fate::Lost);
            return;
        }
        if self.rng.random_bool(self.faults.duplication) {
            self.put_on_wire(Packet { datagram: packet.datagram.clone(), ..packet });
        }
        if self.rng.random_bool(self.faults.corruption) && !packet.datagram.is_empty() {
            for _ in 0..self.rng.random_range(1..8) {
                let at = self.rng.random_range(0..packet.datagram.len());
                packet.datagram[at] = self.rng.random();
            }
        }
        self.put_on_wire(packet);
    }

    fn put_on_wire(&mut self, packet: Packet) {
        let delay = self.rng.random_range(self.faults.delay.clone());
        self.packets += 1;
        self.wire.insert((self.now + delay, self.packets), packet);
    }

    /// Records a datagram's outcome in the history.
    fn note(&mut self, packet: &Packet, fate: Fate) {
        let Some(history) = &mut self.history else { return };
        let name = |address: SocketAddr, ix: Option<usize>| match ix {
            Some(ix) => self.nodes[ix].local.name.clone(),
            None => address.to_string(),
        };
        let from = name(packet.from, packet.sender.map(|(ix, _)| ix));
        let to = match fate {
            Fate::Arrives(ix) => Some(ix),
            Fate::Lost | Fate::CutOff => {
                self.bound.get(&packet.to).and_then(|there| there.first().copied())
            }
        };
        let keys = packet.sender.and_then(|(ix, _)| self.nodes[ix].keys.as_ref());
        let said = look_into(&self.config.network, keys, &packet.datagram);
        let at = self.now - self.started;
        history.datagram(at, &from, &name(packet.to, to), fate, said.as_deref());
    }
}
