//! Decentralized cluster membership and subnet leasing, with no external store or leader.
//!
//! [`Gossip`] is a sans-I/O state machine: it owns no socket, clock or thread. The driver
//!
//! 1. passes in received datagrams ([`Gossip::handle_datagram`]) and the current time
//!    ([`Gossip::handle_timeout`], no later than [`Gossip::poll_timeout`]),
//! 2. persists state ([`Gossip::poll_memory`], then [`Gossip::handle_saved`] or
//!    [`Gossip::handle_save_failed`]),
//! 3. sends outgoing datagrams ([`Gossip::poll_transmit`]),
//! 4. reads the [`SubnetMap`], the pods ([`Gossip::pods`]), the [`LeaseState`] and the [`Event`]s.
//!
//! [`swim`] detects failures. [`store`] holds one record per node and [`sync`] replicates the
//! records; [`pod_store`] and [`pod_sync`] do the same for pods. [`publish`] writes the local
//! record, [`claim`] acquires leases, [`seeds`] bootstraps membership and [`view`] builds the map.
//! The protocol is described in `overlay/src/gossip/README.md`.
//!
//! Output is deterministic: the same seed, calls and times produce identical datagrams.

mod addresses;
mod appeal;
mod claim;
mod codec;
mod counters;
mod departure;
mod dialing;
mod entry_sync;
mod envelope;
mod event;
#[cfg(test)]
mod hostile;
mod identity;
mod leasing;
mod origin;
mod persistence;
mod pod_store;
mod pod_sync;
mod publish;
mod receive;
mod record;
mod seeds;
mod session;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod slots;
mod store;
mod strangers;
mod suspects;
mod swim;
mod sync;
mod timing;
mod twin;
mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::appeal::ConfirmationProbes;
use self::claim::Claims;
pub use self::claim::{Release, RememberedLease};
pub use self::codec::DATAGRAM_MAX;
pub(crate) use self::codec::pod_len;
use self::codec::{Envelope, Message};
pub use self::counters::{Ages, Counters, Refused};
use self::entry_sync::EntrySync;
pub use self::entry_sync::{MESSAGE_LEN_MAX, replicates_entries};
pub use self::envelope::Protection;
use self::envelope::{Envelopes, Outgoing};
pub use self::event::{Event, Holdings, LeaseState, PersistedState};
pub(crate) use self::identity::COUNTER_MAX;
use self::identity::Identity;
use self::origin::Origin;
use self::pod_store::PodStore;
use self::pod_sync::PodSync;
pub use self::pod_sync::check_pods;
pub use self::record::{
    LEASES_MAX, NAME_LEN_MAX, SOFTWARE_LEN_MAX, UNDERLAY_MTU_MIN, is_name, is_software,
};
pub use self::seeds::SEEDS_MAX;
use self::seeds::Seeds;
use self::store::Store;
pub use self::strangers::UnauthenticatedPeer;
use self::strangers::UnauthenticatedPeers;
use self::swim::Swim;
use self::sync::{Limiter, Pull};
use self::timing::Size;
pub use self::timing::Timing;
use self::view::Candidate;
use crate::config::{LeaseConfig, Preset};
use crate::node_id::NodeId;
use crate::seal::{KeyId, KeyRing, Secrets};
use crate::subnet::{Conflict, SubnetMap};

use self::departure::Departure;
use self::persistence::Persistence;

/// Settings shared by all nodes of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipConfig {
    /// Network name. Datagrams from other networks are counted and dropped.
    pub network: String,
    /// Subnet allocation settings.
    pub lease: LeaseConfig,
    /// Protocol intervals and timeouts.
    pub timing: Timing,
    /// Cluster size that the timing is tuned for.
    pub preset: Preset,
    /// Maximum number of nodes to track.
    pub nodes_max: usize,
    /// Maximum number of pods to track across all nodes.
    pub pods_max: usize,
}

impl GossipConfig {
    /// Creates a configuration with the default timing and limits.
    pub fn new(network: impl Into<String>, lease: LeaseConfig) -> Self {
        Self {
            network: network.into(),
            lease,
            timing: Timing::default(),
            preset: Preset::Auto,
            nodes_max: 5000,
            pods_max: PODS_MAX,
        }
    }
}

/// Default pod limit: 5000 nodes with 50 pods each, which takes about 450 MB.
const PODS_MAX: usize = 250_000;

/// The local node's advertised properties and persisted state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNode {
    /// Node ID.
    pub id: NodeId,
    /// Node name: 1 to 63 printable characters, see [`is_name`].
    pub name: String,
    /// Underlay address, used both to send and to receive.
    pub underlay: IpAddr,
    /// UDP port for gossip.
    pub gossip_port: u16,
    /// UDP port for VXLAN.
    pub vxlan_port: u16,
    /// MTU of the underlay interface.
    pub underlay_mtu: u16,
    /// Daemon name and version, such as `weft/0.1.3`; see [`is_software`]. Empty if the node does
    /// not run a Weft daemon, in which case peers do not expect its VTEP to answer path probes.
    pub software: String,
    /// Whether seeds are configured, even if not yet resolved. If so, a node without a lease waits
    /// for them before claiming one.
    pub has_seeds: bool,
    /// State saved before the last restart.
    pub memory: PersistedState,
}

/// The gossip protocol state machine of one node.
pub struct Gossip {
    config: GossipConfig,
    /// Timing for a small cluster. `config.timing` holds the active, scaled values.
    base_timing: Timing,
    size: Size,
    local: LocalNode,
    envelopes: Envelopes,
    rng: StdRng,
    started: Instant,
    now: Instant,

    swim: Swim,
    store: Store,
    pods: PodStore,
    pod_sync: PodSync,
    entry_sync: Option<EntrySync>,
    claims: Claims,
    appeals: ConfirmationProbes,
    origin: Origin,
    holdings: Holdings,
    /// Subnets this node used to hold. They are advertised as ranges while local pods still have
    /// addresses in them.
    retained: Vec<IpNetwork>,
    /// Number of addresses that did not fit in the local record.
    left_out: usize,
    /// Whether keys, ranges or holdings changed since the local record was written.
    unpublished: bool,
    /// Whether the local record has advertised a held lease since startup.
    has_held: bool,
    seeds: Seeds,
    /// Whether the configured seeds include this node, or there are none.
    is_own_seed: bool,
    counters: Counters,

    /// Version of the local record.
    version: u64,
    persistence: Persistence,

    pull: Option<Pull>,
    synced: bool,
    /// Peers that were also unsynced when this node synced with them. Cleared once synced.
    newcomers: BTreeSet<SocketAddr>,
    /// Whether this node concluded that no peer knows more, and so bootstraps the cluster.
    begins: bool,
    /// When the wait for the initial sync began: at startup or on resume.
    asking_since: Instant,
    /// `(is_informed, may_claim)` at the last lease evaluation.
    claims_evaluated: (bool, bool),
    /// Whether any record overlapped a local subnet at that evaluation.
    has_rivals: bool,
    replies: Limiter,
    rumors: BTreeSet<NodeId>,
    rumor_at: Option<Instant>,
    next_sync: Instant,
    /// End of the period of faster syncing that follows an update.
    hurry_until: Instant,
    /// When to dial a dead member next, and the current backoff.
    next_dial: Instant,
    dial_pause: Duration,

    twin: Option<twin::Twin>,
    /// Whether `twin` has won the node ID.
    suspended: bool,
    probed_twin: Option<Instant>,
    translated: BTreeMap<SocketAddr, receive::Translation>,
    /// How long such a sender goes unreported.
    translation_grace: Duration,
    candidates: BTreeMap<Conflict, Candidate>,
    /// A sample of members, persisted as seeds for the next start.
    peers: Vec<SocketAddr>,
    departure: Option<Departure>,

    map: Arc<SubnetMap>,
    dirty: bool,
    viewed: Instant,
    /// Checksum of all member incarnations and states at the last check.
    swim_sum: u64,

    strangers: UnauthenticatedPeers,
    outbox: VecDeque<(SocketAddr, Outgoing)>,
    events: VecDeque<Event>,
}

/// Maximum number of queued outgoing datagrams.
const OUTBOX_MAX: usize = 8192;

/// Maximum number of queued events.
const EVENTS_MAX: usize = 1024;

/// Shortest clock gap that is treated as a suspend.
const SLEEP_MIN: Duration = Duration::from_secs(5);

impl fmt::Debug for Gossip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gossip")
            .field("swim", &self.swim)
            .field("version", &self.version)
            .field("map_generation", &self.map.generation)
            .finish_non_exhaustive()
    }
}

impl Gossip {
    /// Starts a node. `seed` determines all random choices but is not used for secrets.
    pub fn new(
        config: GossipConfig,
        local: LocalNode,
        protection: Protection,
        seed: u64,
        now: Instant,
    ) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let envelopes = Envelopes::new(&config.network, protection, config.nodes_max, now);
        let version = local.memory.counter + 1;
        let identity = Identity {
            id: local.id,
            address: SocketAddr::new(local.underlay, local.gossip_port),
            incarnation: version,
        };
        let timing = config.timing.clone();
        let swim = Swim::new(identity, timing, config.nodes_max, rng.random(), now);
        let mut claims = Claims::new(local.id, config.lease.clone());
        claims.witness(local.memory.clock);
        let remembered: Vec<_> =
            local.memory.leases.iter().map(|lease| claims.remember(*lease)).collect();
        let mut gossip = Self {
            store: Store::new(config.nodes_max),
            pods: PodStore::new(config.pods_max),
            pod_sync: PodSync::new(now),
            entry_sync: None,
            envelopes,
            started: now,
            now,
            base_timing: config.timing.clone(),
            size: Size::default(),
            swim,
            claims,
            appeals: ConfirmationProbes::default(),
            origin: Origin::remembered(local.memory.origin),
            holdings: Holdings::default(),
            retained: local.memory.retained.clone(),
            left_out: 0,
            unpublished: true,
            has_held: false,
            seeds: Seeds::default(),
            counters: Counters::default(),
            version,
            persistence: Persistence::new(version + publish::RESERVE, local.memory.counter),
            pull: None,
            synced: false,
            newcomers: BTreeSet::new(),
            begins: false,
            is_own_seed: false,
            asking_since: now,
            claims_evaluated: (false, false),
            has_rivals: false,
            replies: Limiter::new(sync::ANSWERS_PER_S, now),
            rumors: BTreeSet::new(),
            rumor_at: None,
            next_sync: now + rng.random_range(Duration::ZERO..config.timing.sync),
            hurry_until: now,
            next_dial: now + config.timing.dead_dial,
            dial_pause: config.timing.dead_dial,
            twin: None,
            suspended: false,
            probed_twin: None,
            translated: BTreeMap::new(),
            translation_grace: Duration::ZERO,
            candidates: BTreeMap::new(),
            peers: Vec::new(),
            departure: None,
            map: Arc::new(SubnetMap::default()),
            dirty: true,
            viewed: now,
            swim_sum: 0,
            strangers: UnauthenticatedPeers::default(),
            outbox: VecDeque::new(),
            events: VecDeque::new(),
            rng,
            config,
            local,
        };
        gossip.apply_changes(remembered);
        gossip.peers.clone_from(&gossip.local.memory.peers);
        for peer in gossip.peers.clone() {
            gossip.join(peer, now);
        }
        gossip.publish();
        gossip.view();
        gossip
    }

    /// Adds a seed address. The seed is dialled immediately and redialled indefinitely whenever it
    /// is not a member, so that partitions heal.
    ///
    /// At most [`SEEDS_MAX`] seeds are kept. The node's own address is ignored.
    pub fn join(&mut self, seed: SocketAddr, now: Instant) {
        self.advance(now);
        if seed != self.swim.identity().address && self.seeds.add(seed, &self.config.timing, now) {
            self.dial_seeds();
        }
    }

    /// Sets whether to wait for seeds that have not joined yet; see [`LocalNode::has_seeds`]. A
    /// node that turns out to be its own only seed need not wait.
    pub fn expect_seeds(&mut self, has_seeds: bool) {
        self.local.has_seeds = has_seeds;
    }

    /// Sets whether the configured seeds include this node, or there are none. Otherwise a new node does
    /// not begin with an empty table while a seed is silent.
    pub fn set_own_seed(&mut self, is_own_seed: bool) {
        self.is_own_seed = is_own_seed;
    }

    /// Stops dialling a seed.
    pub fn forget_seed(&mut self, seed: SocketAddr) {
        self.seeds.remove(seed);
    }

    /// Applies a new lease configuration without a restart and advertises its ranges. Held leases
    /// are kept unless they no longer fit; see [`Release`].
    pub fn configure(&mut self, lease: LeaseConfig, now: Instant) {
        self.advance(now);
        self.config.lease = lease.clone();
        self.unpublished = true;
        let changes = self.claims.configure(lease);
        self.persistence.unsaved |= !changes.is_empty();
        self.apply_changes(changes);
        self.claims_evaluated = (false, false);
        self.settle();
    }

    /// Sets how long a node must have been absent before this node takes its subnet for lack of a
    /// free one. The default is zero.
    pub(crate) fn set_reclaim_after(&mut self, absence: Duration) {
        self.claims.reclaim.after = absence;
    }

    /// Allows this node to take the subnets of `id` at once, if that node is absent now.
    pub(crate) fn allow_reclaim(&mut self, id: NodeId, now: Instant) {
        self.advance(now);
        self.claims.reclaim.allowed = Some((id, self.now));
        self.settle();
    }

    /// Reports that the machine was suspended for `gap`, as measured by a clock that kept running.
    ///
    /// After five seconds or more, another node may have taken over a lease. Held leases are then
    /// not used until this node has synced with a peer or found none reachable.
    pub fn handle_sleep(&mut self, gap: Duration, now: Instant) {
        self.advance(now);
        if gap >= SLEEP_MIN && self.departure.is_none() {
            self.wake_up(gap);
            self.settle();
        }
    }

    fn wake_up(&mut self, gap: Duration) {
        self.event(Event::Slept { gap });
        self.synced = false;
        self.newcomers.clear();
        self.begins = false;
        self.asking_since = self.now;
        // A node without peers decides immediately, so force a new evaluation.
        self.claims_evaluated = (false, false);
        self.seeds.ask_again();
        let changes = self.claims.doubt();
        self.apply_changes(changes);
        self.next_sync = self.now;
    }

    /// Sets the addresses of local pods and the addresses in local leases that are granted to pods
    /// on other nodes; see [`SubnetMap::requests`].
    pub fn set_holdings(&mut self, holdings: Holdings, now: Instant) {
        self.advance(now);
        let is_in =
            |prefix: &IpNetwork| holdings.pods.iter().any(|address| prefix.contains(*address));
        let former = self.retained.len();
        self.retained.retain(is_in);
        self.persistence.unsaved |= self.retained.len() != former;
        self.holdings = holdings;
        self.unpublished = true;
        self.settle();
    }

    /// Starts a graceful leave. Keep driving the state machine until [`Gossip::has_left`].
    pub fn leave(&mut self, now: Instant) {
        self.advance(now);
        if self.departure.is_none() {
            self.remember_peers();
            self.departure = Some(Departure::new(now));
            self.publish();
            self.send_leave();
            self.swim.leave(now);
            self.settle();
        }
    }

    /// Returns whether all leave messages have been sent.
    pub fn has_left(&self) -> bool {
        // A node that cannot send because saves are failing would never drain its outbox.
        let is_silent = self.persistence.is_failing() && !self.may_send();
        self.departure.as_ref().is_some_and(|departure| departure.poll_timeout().is_none())
            && (self.outbox.is_empty() || is_silent)
    }

    /// Processes a datagram received on the gossip socket.
    pub fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8], now: Instant) {
        self.advance(now);
        self.counters.received += 1;
        self.counters.received_bytes += datagram.len() as u64;
        if let Err(reason) = self.open(from, datagram) {
            self.counters.refuse(reason);
            self.note_stranger(from, datagram, reason);
        }
        if self.departure.is_none() {
            self.settle();
        }
    }

    /// Replaces the keys without a restart. Has no effect on a node started without keys.
    pub fn set_keys(&mut self, keys: &KeyRing, now: Instant) {
        self.advance(now);
        if let Envelopes::Sealed(sessions) = &mut self.envelopes {
            sessions.set_keys(keys, now);
            self.unpublished = true;
            self.settle();
        }
    }

    /// Switches to a new session with the salt in `secrets`, in case the running machine was
    /// cloned. Each peer challenges the new session once; no messages are lost.
    pub fn renew_session(&mut self, secrets: &Secrets) {
        if let Envelopes::Sealed(sessions) = &mut self.envelopes {
            sessions.renew(secrets);
        }
    }

    /// Returns this node's key IDs, active key first. Empty if gossip is not encrypted.
    pub fn keys(&self) -> Vec<KeyId> {
        self.envelopes.keys()
    }

    /// Returns the senders that recently failed authentication, most recent first.
    pub fn strangers(&self) -> Vec<UnauthenticatedPeer> {
        self.strangers.recent(self.now)
    }

    /// Runs all expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.now);
        self.advance(now);
        if let Some(departure) = &self.departure {
            if departure.poll_timeout().is_some_and(|at| at <= now) {
                self.send_leave();
            }
            return;
        }
        if gap >= SLEEP_MIN {
            self.wake_up(gap);
        }
        self.swim.handle_timeout(now);
        self.dial_seeds();
        if self.next_dial <= now {
            self.dial_pause = (self.dial_pause * 2).min(self.config.timing.dead_dial);
            self.next_dial = now + self.dial_pause;
            self.dial_dead();
        }
        if self.next_sync <= now {
            let pause = self.sync_pause();
            self.next_sync = now + pause.mul_f64(self.rng.random_range(0.9..1.1));
            self.forget_expired();
            self.start_sync(None);
            self.start_entry_sync();
            self.notice_suspicions();
            self.send_seniority();
        }
        if self.rumor_at.is_some_and(|at| at <= now) {
            self.spread_rumors();
        }
        self.tend_pods();
        self.tend_entries();
        self.tend_appeals();
        self.settle();
    }

    /// Returns the deadline for the next call to [`Gossip::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        if let Some(departure) = &self.departure {
            return departure.poll_timeout();
        }
        self.timers().into_iter().filter_map(|(_, at)| at).min()
    }

    /// Returns the name and deadline of each timer.
    fn timers(&self) -> [(&'static str, Option<Instant>); 12] {
        let (was_informed, could_claim) = self.claims_evaluated;
        let waits = (!was_informed && self.claims.is_returning())
            || (!could_claim && !self.persistence.is_failing());
        // A node suspended for a duplicate ID does not claim.
        let waits = waits && !self.synced && !self.suspended;
        let claim_at = waits.then(|| self.claim_deadline());
        let save_at = self.persistence.poll_timeout();
        let dirty = self.dirty || self.pod_sync.is_dirty();
        let view_at = dirty.then(|| self.viewed + self.config.timing.view);
        [
            ("sync", Some(self.next_sync)),
            ("dial", Some(self.next_dial)),
            ("rumor", self.rumor_at),
            ("swim", self.swim.poll_timeout()),
            ("seeds", self.seeds.poll_timeout()),
            ("claims", self.claims.poll_timeout()),
            ("appeals", self.appeals.poll_timeout()),
            ("pods", self.pod_sync.poll_timeout()),
            ("entries", self.entry_sync.as_ref().and_then(EntrySync::poll_timeout)),
            ("claim", claim_at),
            ("save", save_at),
            ("view", view_at),
        ]
    }

    /// Returns the next datagram and its destination, or `None` until the current incarnation is
    /// reserved on disk.
    pub fn poll_transmit(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        if !self.may_send() {
            return None;
        }
        let (to, what) = self.outbox.pop_front()?;
        let datagram = self.envelopes.close(to, what, self.now);
        self.counters.sent += 1;
        self.counters.sent_bytes += datagram.len() as u64;
        Some((to, datagram))
    }

    /// Returns the oldest pending event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns the state to save. Report the result with [`Gossip::handle_saved`] or
    /// [`Gossip::handle_save_failed`]. Returns `None` while a save is pending, and during the
    /// backoff after a failure.
    ///
    /// Sending need not wait for the save: anything that must be durable first is held back.
    pub fn poll_memory(&mut self) -> Option<PersistedState> {
        if !self.persistence.is_due(self.now) {
            return None;
        }
        let memory = self.memory();
        self.persistence.begin(memory.clone());
        Some(memory)
    }

    /// Reports that the last [`Gossip::poll_memory`] result is on disk, which makes its leases and
    /// counters usable.
    pub fn handle_saved(&mut self, now: Instant) {
        self.advance(now);
        let Some(saved) = self.persistence.succeed() else { return };
        if saved.leases == self.claims.to_save() {
            let changes = self.claims.saved(&self.store);
            self.apply_changes(changes);
        } else {
            self.persistence.unsaved = true;
        }
        self.settle();
    }

    /// Reports that the last [`Gossip::poll_memory`] result could not be saved. The save is retried
    /// with exponential backoff.
    ///
    /// Until a save succeeds, the node acquires no new leases and uses only counters already
    /// reserved on disk. Everything else continues, so a node with a full disk stays alive.
    pub fn handle_save_failed(&mut self, now: Instant) {
        self.advance(now);
        self.persistence.fail(self.now);
        if !self.may_send() {
            // These responses would be stale by the time they could be sent.
            self.counters.overflowed += self.outbox.len() as u64;
            self.outbox.clear();
        }
    }

    /// Allows gossip after a restart although the initial counter reservation cannot be saved.
    ///
    /// The next start may then reuse counters, exactly as after restoring the state from a backup.
    /// It recovers in the same way, from the versions that peers report. New leases are still not
    /// claimed until a save succeeds.
    pub(crate) fn waive_reservation(&mut self) {
        self.persistence.on_disk = COUNTER_MAX;
    }

    /// Returns the current subnet map.
    pub fn map(&self) -> &Arc<SubnetMap> {
        &self.map
    }

    /// Returns the counters accumulated since startup.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.local.id
    }

    /// Authenticates a datagram and processes its message if the session is verified.
    fn open(&mut self, from: SocketAddr, datagram: &[u8]) -> Result<(), Refused> {
        let opened = self.envelopes.open(from, datagram, self.now)?;
        for answer in opened.answers {
            if !matches!(answer, Outgoing::Challenge { .. }) {
                // A challenge shows that the sender is reachable.
                self.seeds.note_answer(from, &self.config.timing, self.now);
            }
            self.push_out(from, answer);
        }
        self.counters.unproven += u64::from(opened.unproven);
        match opened.body {
            // A leaving node only answers session challenges.
            Some(message) if self.departure.is_none() => self.receive(from, &message),
            Some(_) | None => Ok(()),
        }
    }

    fn note_stranger(&mut self, from: SocketAddr, datagram: &[u8], reason: Refused) {
        if let Some(stranger) = self.strangers.note(from, datagram, reason, self.now) {
            self.event(Event::Stranger(stranger));
        }
    }

    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Brings leases, the local record and the map up to date after any input.
    fn settle(&mut self) {
        let was_complete = self.claims.is_complete();
        if self.departure.is_none() {
            self.handle_swim_events();
            self.resume_if_alone();
            let changed = self.store.take_changed();
            if !self.suspended {
                self.tend_claims(&changed);
            }
            self.publish();
            self.publish_pods();
        }
        while let Some((to, message)) = self.swim.poll_transmit() {
            self.push_out(to, Outgoing::Message(message));
        }
        // A node that starts to use its lease must already know its peers.
        let is_due = self.now >= self.viewed + self.config.timing.view
            || (!was_complete && self.claims.is_complete());
        if (self.dirty || self.pod_sync.is_dirty()) && is_due {
            self.view();
        }
    }

    fn send(&mut self, to: SocketAddr, message: Message) {
        let envelope = Envelope { from: self.swim.identity(), clock: self.claims.clock(), message };
        self.push_out(to, Outgoing::Message(codec::encode(&envelope)));
    }

    fn push_out(&mut self, to: SocketAddr, what: Outgoing) {
        if self.outbox.len() < OUTBOX_MAX {
            self.outbox.push_back((to, what));
        } else {
            self.counters.overflowed += 1;
        }
    }

    fn event(&mut self, event: Event) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
            self.counters.events_lost += 1;
        }
        self.events.push_back(event);
    }
}
