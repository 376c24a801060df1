//! The I/O driver for [`Gossip`]: socket, timers and state file.
//!
//! One task owns all state. It drains the socket before handling timeouts, so that a stalled
//! process does not treat unread responses as missing. Disk writes run in the background, so a full
//! or hung disk does not stop gossip; [`Gossip`] holds back anything that must be persisted first.

mod contact;
mod handle;
mod keys;
mod seeds;
mod sharing;
mod sites;
mod suspended;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

pub use self::handle::AgentHandle;
use self::handle::Command;
use self::keys::{load_keys, watch_keys};
pub use self::seeds::resolve;
use self::seeds::{Resolved, spawn_resolver};
pub use self::sharing::Sharing;
pub use self::sites::{AliasPolicy, SitesOptions};
use self::suspended::Suspended;
use crate::error::Error;
use crate::gossip::{
    Counters, DATAGRAM_MAX, Event, Gossip, GossipConfig, LeaseState, LocalNode, PersistedState,
    Protection, UnauthenticatedPeer,
};
use crate::memory_file;
use crate::node_id::NodeId;
use crate::pods::{LocalPod, PodMap};
use crate::seal::{KeyRing, Secrets};
use crate::state_file;
use crate::subnet::{MemberState, SubnetMap};

/// Agent configuration.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// The network's settings.
    pub gossip: GossipConfig,
    /// The local node. The agent fills in `memory` and `has_seeds`.
    pub local: LocalNode,
    /// Seed nodes, as `host`, `host:port`, `address` or `[address]:port`. The port defaults to this
    /// node's gossip port. Names are resolved periodically.
    pub seeds: Vec<String>,
    /// File that persists leases and counters; created if missing.
    pub state_file: PathBuf,
    /// The key file, polled every second; see [`crate::seal::KeyFile`]. With `None`, gossip is
    /// plaintext and any host that can reach the port can join.
    pub key_file: Option<PathBuf>,
}

/// Optional settings of the agent.
#[derive(Debug, Clone, Default)]
pub struct AgentOptions {
    /// The local address, if NAT makes it differ from the advertised [`LocalNode::underlay`].
    pub address: Option<IpAddr>,
    /// The only interface that the socket may use.
    pub device: Option<String>,
    /// How long a node must have been absent before its subnet is taken for lack of a free one.
    pub reclaim_after: Duration,
    /// The local pods at startup. Peers drop the previous run's pods as soon as this run advertises
    /// any list, even an empty one.
    pub pods: Vec<LocalPod>,
    /// The channels for replicated entries. Without them, the agent ignores entries.
    pub sharing: Option<Sharing>,
    /// The paths to and from nodes behind NAT. They need a key file.
    pub sites: Option<SitesOptions>,
}

/// The gossip task.
#[derive(Debug)]
pub struct Agent {
    gossip: Gossip,
    socket: UdpSocket,
    state_file: PathBuf,
    id: NodeId,
    /// The advertised address and the address of the socket.
    addresses: [SocketAddr; 2],
    seeds: watch::Receiver<Resolved>,
    /// Notified while a seed does not answer, because its name may have another address.
    silent_seed: Arc<Notify>,
    /// Whether the seeds' addresses may still change.
    resolving: bool,
    joined: BTreeSet<SocketAddr>,
    /// Whether a configured seed is, or may be, another node.
    expects_seeds: bool,
    has_configured_seeds: bool,
    started: Instant,
    contact: watch::Sender<Vec<String>>,
    /// Completed once no save is pending.
    flushed: Vec<oneshot::Sender<()>>,
    map: watch::Sender<Arc<SubnetMap>>,
    pods: watch::Sender<Arc<PodMap>>,
    /// This node's pods; `None` once the sender is dropped.
    own_pods: Option<watch::Receiver<Vec<LocalPod>>>,
    lease: watch::Sender<LeaseState>,
    counters: watch::Sender<Counters>,
    storage: watch::Sender<Option<String>>,
    /// The keys from the key file, if there is one.
    keys: Option<watch::Receiver<KeyRing>>,
    strangers: watch::Sender<Vec<UnauthenticatedPeer>>,
    renew_at: Instant,
    /// The save in progress.
    saving: Option<JoinHandle<Result<(), Error>>>,
    events: mpsc::Sender<Event>,
    counted: Instant,
    suspended: Suspended,
    sharing: Option<sharing::Link>,
    sites: Option<sites::Driver>,
}

/// Capacity of the event queue. Further events are logged and dropped.
const EVENTS_MAX: usize = 1024;

/// Capacity of the command queue.
const COMMANDS_MAX: usize = 16;

/// Maximum number of datagrams read before checking timers.
const READS_MAX: usize = 256;

/// Timeout for leaving the cluster.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// Maximum time to wait for send buffer space before handling other work.
const TRANSMIT_MAX: Duration = Duration::from_millis(100);

/// Interval for publishing counters.
const COUNT_PAUSE: Duration = Duration::from_secs(1);

/// Session renewal interval. A VM restored from a memory snapshot reuses datagram counters, so
/// peers reject it until the next session at the latest.
const SESSION_LIFE: Duration = Duration::from_secs(3600);

/// How long to wait after the socket failed.
const SOCKET_RETRY: Duration = Duration::from_secs(1);

impl Agent {
    /// Binds the socket to the underlay address, loads the saved state and starts gossiping.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound, the state file is unreadable or corrupt, or the keys
    /// cannot be loaded. A failure to write the file is reported by [`AgentHandle::storage`].
    pub async fn spawn(config: AgentConfig) -> Result<AgentHandle, Error> {
        Self::spawn_with(config, &AgentOptions::default()).await
    }

    /// Like [`Agent::spawn`], with `options`.
    ///
    /// # Errors
    ///
    /// As [`Agent::spawn`].
    pub async fn spawn_with(
        config: AgentConfig,
        options: &AgentOptions,
    ) -> Result<AgentHandle, Error> {
        let AgentConfig { gossip, mut local, seeds, state_file, key_file } = config;
        let keys = key_file.as_deref().map(load_keys).transpose();
        let keys = keys.map_err(|error| Error::Keys(Box::new(error)))?;
        let address = SocketAddr::new(options.address.unwrap_or(local.underlay), local.gossip_port);
        let socket =
            UdpSocket::bind(address).await.map_err(|cause| Error::BindGossip { address, cause })?;
        if let Some(device) = &options.device {
            let bound = socket.bind_device(Some(device.as_bytes()));
            bound.map_err(|cause| Error::BindGossip { address, cause })?;
        }
        let sites = options.sites.clone().zip(keys.as_ref()).map(|(sites, keys)| {
            sites::Driver::start(
                sites,
                (&mut local, address.ip()),
                (&gossip.network, keys),
                random_seed()?,
            )
        });
        let sites = sites.transpose()?;
        let needs_alias = sites.as_ref().map(|sites| sites.needs_alias.subscribe());
        let advertised = SocketAddr::new(local.underlay, local.gossip_port);
        local.memory = load(&state_file, local.id)?;
        local.has_seeds = !seeds.is_empty();
        let id = local.id;
        let protection = match keys.clone() {
            Some(keys) => Protection::Sealed { keys, secrets: Secrets::generate()? },
            None => Protection::Insecure,
        };
        let mut gossip = Gossip::new(gossip, local, protection, random_seed()?, Instant::now());
        gossip.set_reclaim_after(options.reclaim_after);
        if sites.is_some() {
            gossip.expect_aliases();
        }

        let (map_in, map) = watch::channel(Arc::clone(gossip.map()));
        let (pods_in, pods) = watch::channel(Arc::clone(gossip.pods()));
        let (own_pods, own_pods_out) = watch::channel(Vec::new());
        let (lease_in, lease) = watch::channel(gossip.lease_state());
        let (counters_in, counters) = watch::channel(Counters::default());
        let (storage_in, storage) = watch::channel(None);
        let (strangers_in, strangers) = watch::channel(Vec::new());
        let (contact_in, contact) = watch::channel(Vec::new());
        let (trouble_in, key_trouble) = watch::channel(None);
        let (events_in, events) = mpsc::channel(EVENTS_MAX);
        let (leave, leave_out) = mpsc::channel(1);
        let (commands, commands_out) = mpsc::channel(COMMANDS_MAX);
        let silent_seed = Arc::default();
        let mut agent = Self {
            gossip,
            socket,
            state_file,
            id,
            expects_seeds: !seeds.is_empty(),
            has_configured_seeds: !seeds.is_empty(),
            started: Instant::now(),
            contact: contact_in,
            flushed: Vec::new(),
            addresses: [advertised, address],
            seeds: spawn_resolver(seeds, advertised, address, Arc::clone(&silent_seed)),
            silent_seed,
            resolving: true,
            joined: BTreeSet::new(),
            map: map_in,
            pods: pods_in,
            own_pods: Some(own_pods_out),
            lease: lease_in,
            counters: counters_in,
            storage: storage_in,
            keys: key_file.zip(keys).map(|(file, keys)| watch_keys(file, keys, trouble_in)),
            strangers: strangers_in,
            renew_at: Instant::now() + SESSION_LIFE,
            saving: None,
            events: events_in,
            counted: Instant::now(),
            suspended: Suspended::new(),
            sharing: options.sharing.clone().map(sharing::Link::new),
            sites,
        };
        agent.set_pods(options.pods.clone());
        if let Some(memory) = agent.gossip.poll_memory() {
            let saved = save(&agent.state_file, id, &memory).map_err(|error| error.to_string());
            if saved.is_err() {
                // Existing pods need their peers even if the disk is full or read-only.
                agent.gossip.waive_reservation();
            }
            agent.conclude_saving(saved);
        }
        let task = tokio::spawn(agent.run(leave_out, commands_out));
        let events = Some(events);
        Ok(AgentHandle {
            map,
            pods,
            own_pods,
            lease,
            counters,
            storage,
            key_trouble,
            strangers,
            contact,
            needs_alias,
            events,
            leave,
            commands,
            task,
        })
    }

    async fn run(
        mut self,
        mut leave: mpsc::Receiver<oneshot::Sender<()>>,
        mut commands: mpsc::Receiver<Command>,
    ) {
        let mut buffer = vec![0; DATAGRAM_MAX + 1];
        let mut left = None;
        let mut give_up = None;
        loop {
            self.start_saving();
            // On timeout, the remaining datagrams stay queued for the next iteration.
            let _in_time = tokio::time::timeout(TRANSMIT_MAX, self.transmit()).await;
            self.publish();
            if self.saving.is_none() {
                for done in self.flushed.drain(..) {
                    let _stopped_waiting = done.send(());
                }
            }
            let said = self.gossip.has_left() && self.saving.is_none();
            if left.is_some() && (said || give_up.is_some_and(|at| Instant::now() >= at)) {
                break;
            }
            let mesh_due = self.sites.as_ref().map(sites::Driver::poll_timeout);
            let wake = [self.gossip.poll_timeout(), mesh_due, give_up].into_iter().flatten().min();
            let wake = wake.unwrap_or_else(|| Instant::now() + COUNT_PAUSE);
            tokio::select! {
                // Poll rare events first, so that a datagram flood cannot starve them.
                biased;
                asked = leave.recv(), if left.is_none() => {
                    // `None` means that the handle was dropped, which also ends the agent.
                    left = Some(asked);
                    give_up = Some(Instant::now() + LEAVE_MAX);
                    self.gossip.leave(Instant::now());
                    continue;
                }
                Some(command) = commands.recv() => self.handle_command(command),
                saved = finished(&mut self.saving) => self.conclude_saving(saved),
                changed = self.seeds.changed(), if self.resolving => {
                    self.resolving = changed.is_ok();
                    self.join_seeds();
                }
                pods = next_pods(&mut self.own_pods) => self.set_pods(pods),
                input = sharing::Link::next(&mut self.sharing) => input.apply(&mut self.gossip),
                keys = new_keys(&mut self.keys) => {
                    self.gossip.set_keys(&keys, Instant::now());
                    self.sites.iter_mut().for_each(|sites| sites.mesh().set_keys(&keys));
                }
                readable = self.socket.readable() => {
                    if let Err(error) = readable {
                        tracing::warn!(%error, "the gossip socket failed");
                        tokio::time::sleep(SOCKET_RETRY).await;
                    }
                    self.receive(&mut buffer);
                }
                () = sites::Driver::arrival(self.sites.as_ref()) => self.receive(&mut buffer),
                () = tokio::time::sleep_until(wake.into()) => {}
            }
            let now = Instant::now();
            if mesh_due.is_some_and(|at| at <= now) {
                self.receive(&mut buffer);
            }
            if self.gossip.poll_timeout().is_some_and(|at| at <= now) {
                self.receive(&mut buffer);
                self.gossip.handle_timeout(now);
            }
        }
        if let Some(Some(done)) = left {
            // The caller may have stopped waiting.
            let _gone = done.send(());
        }
    }

    fn handle_command(&mut self, command: Command) {
        let now = Instant::now();
        match command {
            Command::Holdings(holdings) => self.gossip.set_holdings(holdings, now),
            Command::Configure(lease) => self.gossip.configure(lease, now),
            Command::AllowReclaim(id) => self.gossip.allow_reclaim(id, now),
            Command::Seeds(seeds) => {
                let [advertised, bound] = self.addresses;
                self.seeds =
                    spawn_resolver(seeds, advertised, bound, Arc::clone(&self.silent_seed));
                (self.resolving, self.has_configured_seeds) = (true, true);
            }
            Command::Flush(done) => {
                self.gossip.remember_peers();
                if let Some(link) = &mut self.sharing {
                    link.flush(&mut self.gossip, now);
                }
                self.flushed.push(done);
            }
        }
    }

    /// Handles up to `READS_MAX` pending datagrams, and runs the mesh.
    fn receive(&mut self, buffer: &mut [u8]) {
        // Handle a suspend first, so that datagrams are processed with the gap known.
        if let Some(gap) = self.suspended.take() {
            self.gossip.handle_sleep(gap, Instant::now());
        }
        for _ in 0..READS_MAX {
            match self.socket.try_recv_from(buffer) {
                Ok((len, from)) => {
                    if !self.sites.as_mut().is_some_and(|sites| sites.receive(from, &buffer[..len]))
                    {
                        self.gossip.handle_datagram(from, &buffer[..len], Instant::now());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // An ICMP error for an earlier send. The failure detector handles the loss.
                Err(error) => tracing::debug!(%error, "the gossip socket reports an error"),
            }
        }
        if let Some(sites) = &mut self.sites {
            sites.advance(&mut self.gossip);
            if self.seed_addresses() != self.joined {
                self.join_seeds();
            }
        }
    }

    /// Starts saving pending state on a blocking thread.
    fn start_saving(&mut self) {
        if self.saving.is_none()
            && let Some(memory) = self.gossip.poll_memory()
        {
            let (path, id) = (self.state_file.clone(), self.id);
            self.saving = Some(tokio::task::spawn_blocking(move || save(&path, id, &memory)));
        }
    }

    fn conclude_saving(&mut self, result: Result<(), String>) {
        let now = Instant::now();
        let trouble = match result {
            Ok(()) => {
                self.gossip.handle_saved(now);
                None
            }
            Err(error) => {
                self.gossip.handle_save_failed(now);
                Some(format!(
                    "{error}. Until the file is writable, this node claims no new subnet and may \
                     lose its lease on restart: free disk space or make the directory writable. \
                     Retrying every few seconds"
                ))
            }
        };
        self.storage.send_if_modified(|published| {
            let changed = *published != trouble;
            if changed {
                match &trouble {
                    Some(trouble) => tracing::error!("{trouble}"),
                    None => tracing::info!(path = %self.state_file.display(), "gossip state is writable again"),
                }
                *published = trouble;
            }
            changed
        });
    }

    async fn transmit(&mut self) {
        while let Some((to, test)) = self.sites.as_mut().and_then(|sites| sites.mesh().poll_test())
        {
            if let Err(error) = self.socket.send_to(&test, to).await {
                tracing::debug!(%to, %error, "cannot test the path to a relay");
            }
        }
        while let Some((to, datagram)) = self.gossip.poll_transmit() {
            let is_carried =
                self.sites.as_mut().is_some_and(|sites| sites.send_gossip(to, &datagram));
            if !is_carried && let Err(error) = self.socket.send_to(&datagram, to).await {
                tracing::debug!(%to, %error, "cannot send gossip datagram");
            }
        }
    }

    fn publish(&mut self) {
        self.sites.iter_mut().for_each(sites::Driver::flush);
        if let Some(link) = &self.sharing {
            link.publish(&mut self.gossip);
        }
        let map = self.gossip.map();
        self.map.send_if_modified(|published| {
            let newer = published.generation != map.generation;
            if newer {
                *published = Arc::clone(map);
            }
            newer
        });
        let pods = self.gossip.pods();
        self.pods.send_if_modified(|published| {
            let newer = published.generation != pods.generation;
            if newer {
                *published = Arc::clone(pods);
            }
            newer
        });
        let lease = self.gossip.lease_state();
        self.lease.send_if_modified(|published| {
            let newer = *published != lease;
            if newer {
                *published = lease;
            }
            newer
        });
        if self.counted.elapsed() >= COUNT_PAUSE {
            self.counted = Instant::now();
            self.counters.send_replace(self.gossip.counters().clone());
            self.strangers.send_replace(self.gossip.strangers());
            self.contact.send_replace(self.contact_problems());
            self.sites.iter().for_each(sites::Driver::publish_report);
            if self.has_silent_seed() {
                self.silent_seed.notify_one();
            }
            if self.renew_at <= self.counted {
                self.renew_session();
            }
        }
        while let Some(event) = self.gossip.poll_event() {
            if matches!(event, Event::Slept { .. }) {
                self.renew_session();
            }
            if let Err(mpsc::error::TrySendError::Full(event)) = self.events.try_send(event) {
                tracing::warn!(?event, "gossip event queue is full; dropping event");
            }
        }
    }

    fn set_pods(&mut self, pods: Vec<LocalPod>) {
        if let Err(error) = self.gossip.set_pods(pods, Instant::now()) {
            tracing::error!(%error, "cannot advertise invalid local pods");
        }
    }

    /// Starts a new session, which no clone of this machine shares.
    fn renew_session(&mut self) {
        match Secrets::generate() {
            Ok(secrets) => self.gossip.renew_session(&secrets),
            Err(error) => {
                tracing::warn!(%error, "cannot renew gossip session; keeping the current one");
            }
        }
        self.renew_at = Instant::now() + SESSION_LIFE;
    }

    fn join_seeds(&mut self) {
        let resolved = self.seeds.borrow_and_update().clone();
        let now = Instant::now();
        if let Some(sites) = &mut self.sites {
            sites.mesh().set_seeds(resolved.addresses.iter().map(SocketAddr::ip), now);
        }
        let addresses = self.seed_addresses();
        for gone in self.joined.difference(&addresses) {
            self.gossip.forget_seed(*gone);
        }
        for seed in &addresses {
            self.gossip.join(*seed, now);
        }
        // A node whose only seed is itself bootstraps the cluster.
        self.expects_seeds = !resolved.complete || !resolved.addresses.is_empty();
        self.gossip.expect_seeds(self.expects_seeds);
        self.gossip.set_own_seed(resolved.has_own || !self.has_configured_seeds);
        self.joined = addresses;
    }

    fn has_silent_seed(&self) -> bool {
        let members = self.gossip.map().members.values();
        let alive = members.filter(|member| member.state == MemberState::Alive);
        let alive = BTreeSet::from_iter(alive.map(|member| member.underlay));
        self.joined.iter().any(|seed| !alive.contains(&seed.ip()))
    }

    /// Returns the addresses by which gossip knows the seeds.
    fn seed_addresses(&self) -> BTreeSet<SocketAddr> {
        let translate = |seed: &SocketAddr| {
            self.sites.as_ref().map_or(*seed, |sites| sites.translate_seed(*seed))
        };
        self.seeds.borrow().addresses.iter().map(translate).collect()
    }
}

/// Waits for the local pods to change. Never completes once the sender is dropped.
async fn next_pods(own: &mut Option<watch::Receiver<Vec<LocalPod>>>) -> Vec<LocalPod> {
    if let Some(pods) = own
        && pods.changed().await.is_ok()
    {
        return pods.borrow_and_update().clone();
    }
    *own = None;
    std::future::pending().await
}

/// Waits for the save in progress. Never completes if there is none.
async fn finished(saving: &mut Option<JoinHandle<Result<(), Error>>>) -> Result<(), String> {
    let Some(task) = saving else { return std::future::pending().await };
    let result = task.await;
    *saving = None;
    match result {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(error) => Err(format!("writing the state was interrupted: {error}")),
    }
}

/// Waits for the keys to change. Never completes without a key file.
async fn new_keys(keys: &mut Option<watch::Receiver<KeyRing>>) -> KeyRing {
    if let Some(keys) = keys
        && keys.changed().await.is_ok()
    {
        return keys.borrow_and_update().clone();
    }
    std::future::pending().await
}

fn random_seed() -> Result<u64, Error> {
    let [a, b, c, d, e, f, g, h, ..] = NodeId::generate()?.0;
    Ok(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

fn save(path: &Path, node_id: NodeId, memory: &PersistedState) -> Result<(), Error> {
    state_file::write(path, &memory_file::encode(path, node_id, memory)?)
}

fn load(path: &Path, node_id: NodeId) -> Result<PersistedState, Error> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => {
            return Ok(PersistedState::default());
        }
        Err(cause) => return Err(Error::ReadState { path: path.to_owned(), cause }),
    };
    let (former, memory) = memory_file::decode(path, &text)?;
    if former == node_id {
        return Ok(memory);
    }
    // The node id was reset deliberately, so do not inherit the old id's state.
    tracing::warn!(path = %path.display(), %former, "ignoring another node's state");
    Ok(PersistedState::default())
}

#[cfg(test)]
mod tests;
