//! The discovery and maintenance of the paths to all peers. Performs no I/O.
//!
//! Every node keeps a direct path to every reachable node, so any of these can relay between any two.
//! A pair starts through a relay, exchanges its endpoints there, and then probes them from both
//! sides. The mesh needs nothing from gossip but the list of members, and is silent until one of
//! them has an alias or a seed does not join.

pub(super) mod hostile;
mod punch;
mod receive;
mod reflection;
mod stuck;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::punch::Mapping;
use self::reflection::Reflection;
use self::stuck::LostRelays;
use super::lans::Lans;
use super::memory::{Memory, RELAYS_MAX};
use super::peer::{Peer, SOURCE_LIFE};
use super::probe::{Challenge, Probe, ProbeKeys, Role, Step};
use super::report::{DropReason, PeerPath, Report};
use super::routes::{Hop, Path, Routes, Way};
use super::wire::{self, GOSSIP, Header, Leg};
use crate::alias::{is_alias, is_private};
use crate::seal::cipher::Salt;
use crate::seal::cookie::CookieSigner;
use crate::seal::{KeyId, KeyRing, Secrets};
use crate::subnet::{Member, SubnetMap};

/// Maximum number of peers.
const PEERS_MAX: usize = 2048;

/// The intervals between reviews of all paths, with peers and without.
const TICK: Duration = Duration::from_millis(200);
const IDLE_TICK: Duration = Duration::from_millis(500);

/// How long gossip alone may try to reach the seeds.
const DIAL_DELAY: Duration = Duration::from_secs(1);
/// Seeds are dialled at every tick at first, and then at these intervals. On Kubernetes, most may be the
/// private addresses of other sites.
const DIAL_PAUSE: Duration = Duration::from_secs(2);
const DIAL_PAUSE_WITH_RELAY: Duration = Duration::from_secs(15);
/// How many of the nodes whose tunnel is silent are dialled at a time.
const SILENT_DIALS: usize = 4;
const EARLY_DIALS: u32 = 8;

/// How long a path is maintained after gossip has sent to a node that is not a live member.
const WANTED_FOR: Duration = Duration::from_secs(10);

/// Relays whose round-trip times differ by less share the load.
const RTT_STEP_MS: u128 = 25;

/// This node.
#[derive(Debug, Clone)]
pub(crate) struct Local {
    pub(crate) network: String,
    /// Its advertised address and gossip port.
    pub(crate) gossip: SocketAddr,
    /// The tunnel's listening socket.
    pub(crate) socket: SocketAddr,
    pub(crate) may_relay: bool,
}

#[derive(Debug, Clone, Copy)]
struct Ports {
    tunnel: u16,
    gossip: u16,
}

#[derive(Debug, Default)]
struct Seed {
    /// The advertised address of the node that has answered there.
    node: Option<IpAddr>,
    dials: u32,
    dialled: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct Mesh {
    local: Local,
    memory: Memory,
    keys: ProbeKeys,
    cookies: CookieSigner,
    random: StdRng,
    started: Instant,
    next_tick: Instant,
    /// The other live members.
    members: BTreeMap<IpAddr, Ports>,
    /// Whether this node or a member has an alias.
    is_active: bool,
    seeds: BTreeMap<SocketAddr, Seed>,
    relays_dialled: Option<Instant>,
    silent_dialled: Option<Instant>,
    lans: Arc<Lans>,
    peers: BTreeMap<IpAddr, Peer>,
    /// The relays with a direct path, the preferred one first.
    relays: Vec<IpAddr>,
    /// The other peers with a direct path, while there is no relay. One may be reachable without knowing it.
    last_resorts: Vec<IpAddr>,
    /// This node's endpoint as its peers see it. A symmetric NAT has one for each.
    public: [Option<SocketAddr>; 2],
    /// The endpoint that its NAT has last used for a new destination.
    mapping: Mapping,
    reflection: Reflection,
    lost: LostRelays,
    routes: Routes,
    outbox: VecDeque<(SocketAddr, Vec<u8>)>,
    openers: VecDeque<(SocketAddr, Vec<u8>)>,
}

impl Mesh {
    pub(crate) fn new(
        local: Local,
        memory: Memory,
        (keys, secrets): (&KeyRing, &Secrets),
        seed: u64,
        now: Instant,
    ) -> Self {
        Self {
            keys: ProbeKeys::new(keys, &local.network),
            cookies: CookieSigner::new(secrets),
            random: StdRng::seed_from_u64(seed),
            started: now,
            next_tick: now,
            members: BTreeMap::new(),
            is_active: is_alias(local.gossip.ip()),
            seeds: BTreeMap::new(),
            relays_dialled: None,
            silent_dialled: None,
            lans: Arc::default(),
            peers: BTreeMap::new(),
            relays: Vec::new(),
            last_resorts: Vec::new(),
            public: [None; 2],
            routes: Routes::new(local.gossip.ip(), local.may_relay),
            outbox: VecDeque::new(),
            openers: VecDeque::new(),
            mapping: Mapping::default(),
            reflection: Reflection::default(),
            lost: LostRelays::default(),
            local,
            memory,
        }
    }

    pub(crate) fn set_keys(&mut self, keys: &KeyRing) {
        self.keys = ProbeKeys::new(keys, &self.local.network);
    }

    /// Sets the seeds, which must have the same tunnel port as this node.
    pub(crate) fn set_seeds(&mut self, seeds: impl Iterator<Item = IpAddr>, now: Instant) {
        let mut old = std::mem::take(&mut self.seeds);
        let endpoints = seeds.map(|seed| SocketAddr::new(seed, self.local.socket.port()));
        self.seeds = endpoints.map(|seed| (seed, old.remove(&seed).unwrap_or_default())).collect();
        self.next_tick = now;
    }

    /// Returns the gossip address of a seed, which is not the configured one if it has an alias.
    pub(crate) fn translate_seed(&self, seed: SocketAddr) -> SocketAddr {
        let known = self.seeds.get(&SocketAddr::new(seed.ip(), self.local.socket.port()));
        known.and_then(|known| known.node).map_or(seed, |node| SocketAddr::new(node, seed.port()))
    }

    /// Whether this node has an alias, and a direct path to a seed.
    pub(crate) fn has_reached_a_seed(&self) -> bool {
        let mut seeds = self.seeds.values().filter_map(|seed| self.peers.get(&seed.node?));
        is_alias(self.address()) && seeds.any(|seed| seed.endpoint().is_some())
    }

    pub(crate) fn set_members(&mut self, map: &SubnetMap) {
        let own = self.address();
        let live = map
            .members
            .values()
            .filter(|member| member.state.is_active() && member.underlay != own);
        let ports =
            |member: &Member| Ports { tunnel: member.vxlan_port, gossip: member.gossip_port };
        self.members = live.map(|member| (member.underlay, ports(member))).collect();
        self.is_active = is_alias(own) || self.members.keys().any(|member| is_alias(*member));
    }

    pub(crate) fn set_lans(&mut self, lans: Arc<Lans>) {
        if !Arc::ptr_eq(&self.lans, &lans) {
            self.memory.neighbors = lans.neighbors().to_vec();
            self.lans = lans;
        }
    }

    /// Sets the peers that do not answer the tunnel's encrypted probes.
    pub(crate) fn set_silent_tunnels(&mut self, silent: &BTreeSet<IpAddr>, now: Instant) {
        for (address, peer) in &mut self.peers {
            peer.set_tunnel_silent(silent.contains(address), now);
        }

        // A NAT may lie between this node and those, although none lies before its seed. Their answers show that.
        if !self.is_active && self.silent_dialled.is_none_or(|at| now >= at + DIAL_PAUSE) {
            let ports =
                |address: &IpAddr| Some((*address, self.members.get(address)?.tunnel).into());
            let endpoints: Vec<SocketAddr> =
                silent.iter().filter_map(ports).take(SILENT_DIALS).collect();
            for endpoint in endpoints {
                self.silent_dialled = Some(now);
                let probe = self.dial_probe(endpoint, now);
                self.send(&probe, None, Hop { endpoint, leg: Leg::Direct });
            }
        }
    }

    /// Queues a gossip datagram. Returns `false` if it belongs on gossip's own socket instead.
    ///
    /// # Errors
    /// Fails if there is no path yet.
    pub(crate) fn send_gossip(
        &mut self,
        to: SocketAddr,
        datagram: &[u8],
        now: Instant,
    ) -> Result<bool, DropReason> {
        let peer = to.ip();
        if self.routes.is_plain(peer) {
            return Ok(false);
        }
        let known = self.peer(peer, now).ok_or(DropReason::Full)?;
        known.wanted_until = now + WANTED_FOR;
        if !known.is_confirmed() {
            // A probe has to come first, to introduce this node.
            self.maintain(peer, now);
        }
        let Way::Via(hop) = self.routes.way(peer) else { return Err(DropReason::NoPath) };
        let header = Header { kind: GOSSIP, leg: hop.leg }.bytes();
        let port = self.local.gossip.port().to_be_bytes();
        self.outbox.push_back((hop.endpoint, [&header[..], &port, datagram].concat()));
        Ok(true)
    }

    pub(crate) fn poll_transmit(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.outbox.pop_front()
    }

    pub(crate) fn poll_timeout(&self) -> Instant {
        self.next_tick
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.is_active {
            for member in Vec::from_iter(self.members.keys().copied()) {
                if let Some(peer) = self.peer(member, now) {
                    peer.wanted_until = now + WANTED_FOR;
                }
            }
        }
        let mut lans = BTreeMap::<_, Vec<_>>::new();
        for neighbor in self.lans.neighbors() {
            lans.entry(neighbor.peer).or_default().push(neighbor.endpoint);
        }
        for (address, peer) in &mut self.peers {
            peer.set_lans(lans.remove(address).unwrap_or_default(), now);
        }
        // The relays come first, so that their clients move in the same tick.
        self.relays.clone().into_iter().for_each(|relay| self.maintain(relay, now));
        self.survey();
        Vec::from_iter(self.peers.keys().copied())
            .into_iter()
            .for_each(|peer| self.maintain(peer, now));
        self.dial(now);
        self.locate(now);
        self.reflect(now);
        self.test_lost_relays(now);
        self.next_tick =
            now + if self.is_active || !self.peers.is_empty() { TICK } else { IDLE_TICK };
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.routes
    }

    pub(crate) fn memory(&self) -> &Memory {
        &self.memory
    }

    pub(crate) fn report(&self) -> Report {
        let path = |(address, peer): (&IpAddr, &Peer)| {
            let path = match peer.path.filter(|_| peer.is_confirmed()) {
                _ if self.routes.is_plain(*address) => PeerPath::Plain,
                Some(Path::Direct(endpoint)) if peer.is_neighbor(self.local.socket) => {
                    PeerPath::Local(endpoint)
                }
                Some(Path::Direct(endpoint)) => PeerPath::Direct(endpoint),
                Some(Path::Relayed(relay)) => PeerPath::Relayed(relay),
                None => PeerPath::Missing(peer.candidates()),
            };
            (*address, path)
        };
        Report {
            public: self.memory.public,
            is_relay: self.is_active && self.role() == Role::Relay,
            relays: self.relays.iter().copied().collect(),
            paths: self.peers.iter().filter(|_| self.is_active).map(path).collect(),
        }
    }

    fn address(&self) -> IpAddr {
        self.local.gossip.ip()
    }

    fn role(&self) -> Role {
        match (!is_alias(self.address()) || self.memory.is_reachable, self.local.may_relay) {
            (false, _) => Role::Hidden,
            (true, false) => Role::Reachable,
            (true, true) => Role::Relay,
        }
    }

    /// Returns a peer, which is added if there is room.
    fn peer(&mut self, address: IpAddr, now: Instant) -> Option<&mut Peer> {
        if !self.peers.contains_key(&address)
            && self.peers.len() < PEERS_MAX
            && address != self.address()
        {
            let role = if is_alias(address) { Role::Hidden } else { Role::Reachable };
            self.peers.insert(address, Peer::new(self.routes.add_peer(address), role, now));
        }
        let peer = self.peers.get_mut(&address)?;
        peer.known_until = now + SOURCE_LIFE;
        if !is_alias(address) {
            let port = self
                .members
                .get(&address)
                .map_or_else(|| self.local.socket.port(), |ports| ports.tunnel);
            peer.public = [Some(SocketAddr::new(address, port)), None];
        }
        Some(peer)
    }

    /// Replaces a peer's path if it has failed, and sends the probes that are due.
    fn maintain(&mut self, address: IpAddr, now: Instant) {
        let Some(peer) = self.peers.get_mut(&address) else { return };
        while let Some(source) = peer.expired_source(now) {
            peer.lose_source(source);
            self.routes.remove_source(source);
        }
        if now >= peer.known_until {
            self.peers.remove(&address);
            return self.routes.remove_peer(address);
        }
        let (is_wanted, may_be_relayed) = (now < peer.wanted_until, !self.routes.is_plain(address));
        if is_wanted {
            let relays = self.relays.iter().chain(&self.last_resorts).copied();
            peer.review(relays.filter(|relay| may_be_relayed && *relay != address), now);
        }
        self.routes.set_path(address, peer.path);
        let punches = is_wanted && peer.take_attempt(now);
        // A probe that precedes the peer's own could only make its NAT choose another port.
        let is_unilateral = punches && (peer.role > Role::Hidden || !peer.is_confirmed());
        let follows_up = peer.take_follow_up(now);
        let local = peer.take_local_probes(now);
        let preferred = self.relays.iter().copied().find(|relay| is_wanted && *relay != address);
        let compared = preferred.filter(|relay| peer.take_comparison(*relay, now));
        if let Some(path) = peer.path.filter(|_| is_wanted)
            && peer.take_probe(punches, now)
        {
            self.ask(address, path, punches, now);
        }
        if let Some(relay) = compared {
            self.ask(address, Path::Relayed(relay), false, now);
        }
        if is_unilateral || follows_up {
            self.punch(address, now);
        }
        self.ask_all(address, local, now);
    }

    /// Selects among the endpoints at which peers behind NAT see this node. Such a peer may be inside an
    /// outer NAT of this node, so only a public address replaces one that none of them sees any more.
    fn credible(&self, mut seen: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let Some(known) = self.memory.public else { return Vec::new() };
        if seen.iter().any(|endpoint| endpoint.ip() == known) {
            seen.retain(|endpoint| endpoint.ip() == known);
        } else {
            let own = self.local.socket.ip();
            seen.retain(|endpoint| endpoint.ip() != own && !is_private(endpoint.ip()));
        }
        seen
    }

    /// Derives the usable relays and this node's public endpoints from the direct paths.
    fn survey(&mut self) {
        let direct = self.peers.iter().filter(|(_, peer)| peer.endpoint().is_some());
        let (mut reachable, mut hidden): (Vec<_>, Vec<_>) =
            direct.partition(|(_, peer)| peer.role > Role::Hidden);
        let mut seen = Vec::from_iter(reachable.iter().filter_map(|(_, peer)| peer.seen_as));
        let own = self.local.socket.ip();
        let has_left_nat = !is_private(own) && seen.iter().any(|endpoint| endpoint.ip() == own);
        seen.retain(|endpoint| endpoint.ip() != own);
        if seen.is_empty() {
            seen = self.credible(hidden.iter().filter_map(|(_, peer)| peer.seen_as).collect());
        }
        if seen.is_empty() {
            seen.extend(self.reflection.own);
        }

        let first = seen.first().copied();
        let mut others = self.mapping.beside(first).into_iter().chain(seen.iter().copied());
        self.public = [first, others.find(|other| Some(*other) != first)];
        if !seen.iter().any(|endpoint| Some(endpoint.ip()) == self.memory.public) {
            // A node that knows only its neighbors is behind their router.
            let public = first.or_else(|| self.public_of_neighbor()).map(|endpoint| endpoint.ip());
            let former = self.memory.public.map(|former| if has_left_nat { own } else { former });
            self.memory.public = public.or(former).or_else(|| self.routing_node());
        }

        reachable.retain(|(_, peer)| peer.role == Role::Relay);
        // A neighbor is behind the same router, and reaches no more than this node.
        hidden.retain(|(_, peer)| reachable.is_empty() && !peer.is_near());
        if self.is_active && !reachable.is_empty() {
            self.memory.relays =
                reachable.iter().filter_map(|(_, peer)| peer.endpoint()).take(RELAYS_MAX).collect();
        }
        for endpoint in hidden.iter().filter_map(|(_, peer)| peer.endpoint()) {
            if self.memory.relays.len() < RELAYS_MAX && !self.memory.relays.contains(&endpoint) {
                self.memory.relays.push(endpoint);
            }
        }
        let seed = wire::hash(0, self.address());
        [self.relays, self.last_resorts] = [reachable, hidden].map(|mut peers| {
            peers.sort_by_cached_key(|(address, peer)| {
                (peer.rtt.as_millis() / RTT_STEP_MS, wire::hash(seed, **address))
            });
            peers.into_iter().map(|(address, _)| *address).collect()
        });
    }

    /// Probes the seeds that are not connected, and the former relays if there is no other.
    fn dial(&mut self, now: Instant) {
        if !self.is_active && now < self.started + DIAL_DELAY {
            return;
        }
        let mut due = Vec::new();
        let pause = if self.relays.is_empty() { DIAL_PAUSE } else { DIAL_PAUSE_WITH_RELAY };
        for (endpoint, seed) in &mut self.seeds {
            let node = seed.node.unwrap_or_else(|| endpoint.ip());
            let is_connected = match self.is_active || is_alias(node) {
                true => {
                    seed.node.is_some()
                        && self.peers.get(&node).is_some_and(|peer| peer.endpoint().is_some())
                }
                false => self.members.contains_key(&node),
            };
            if is_connected {
                seed.dials = 0;
            } else if seed.dials < EARLY_DIALS || seed.dialled.is_none_or(|at| now >= at + pause) {
                (seed.dials, seed.dialled) = (seed.dials.saturating_add(1), Some(now));
                due.push(*endpoint);
            }
        }
        let is_stranded = self.relays.is_empty() && (self.is_active || self.members.is_empty());
        if is_stranded && self.relays_dialled.is_none_or(|at| now >= at + DIAL_PAUSE) {
            self.relays_dialled = Some(now);
            due.extend(self.memory.relays.iter().filter(|relay| !self.seeds.contains_key(relay)));
        }
        for endpoint in due {
            let probe = self.dial_probe(endpoint, now);
            self.send(&probe, None, Hop { endpoint, leg: Leg::Direct });
        }
    }

    /// Returns a probe for whichever node is at `endpoint`.
    fn dial_probe(&self, endpoint: SocketAddr, now: Instant) -> Probe {
        let path = Path::Direct(endpoint);
        let challenge = Some(self.challenge(endpoint.ip(), path, now));
        Probe { to: None, challenge, ..self.probe(Step::Ask, endpoint.ip(), path) }
    }

    fn ask(&mut self, address: IpAddr, path: Path, punches: bool, now: Instant) {
        let challenge = Some(self.challenge(address, path, now));
        let probe = Probe { challenge, punches, ..self.probe(Step::Ask, address, path) };
        if let Some(hop) = self.routes.hop(address, path) {
            self.send(&probe, self.peers.get(&address).and_then(|peer| peer.key), hop);
        }
    }

    /// Returns a probe without a challenge or an echo.
    fn probe(&self, step: Step, to: IpAddr, path: Path) -> Probe {
        let endpoint = match path {
            Path::Direct(endpoint) => Some(endpoint),
            Path::Relayed(_) => None,
        };
        Probe {
            step,
            from: self.address(),
            to: Some(to),
            endpoint,
            challenge: None,
            echo: None,
            local: self.local.socket,
            public: self.public,
            role: self.role(),
            is_for_seed: endpoint.is_some_and(|endpoint| self.seeds.contains_key(&endpoint)),
            punches: false,
        }
    }

    fn challenge(&self, peer: IpAddr, path: Path, now: Instant) -> Challenge {
        let ((salt, address), sent_ms) = (cookie_subject(peer, path), self.clock_ms(now));
        Challenge { cookie: self.cookies.bake(salt, address, sent_ms).0, sent_ms }
    }

    fn clock_ms(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started).as_millis().try_into().unwrap_or(u64::MAX)
    }

    fn seal(&mut self, probe: &Probe, key: Option<KeyId>) -> Vec<u8> {
        self.keys.seal(probe, key, self.random.random())
    }

    fn send(&mut self, probe: &Probe, key: Option<KeyId>, hop: Hop) {
        if self.lost.is_paused(hop.endpoint) {
            return;
        }

        let mut datagram = self.seal(probe, key);
        hop.leg.stamp(datagram.len(), &mut datagram);
        self.outbox.push_back((hop.endpoint, datagram));
    }
}

/// Returns what a cookie is bound to. A direct one suits any peer, because a seed is not known yet.
fn cookie_subject(peer: IpAddr, path: Path) -> (Salt, SocketAddr) {
    match path {
        Path::Direct(endpoint) => (Salt([0; 16]), endpoint),
        Path::Relayed(relay) => (Salt(wire::octets(peer)), SocketAddr::new(relay, 0)),
    }
}
