//! Gossip with a socket, a clock and a disk: the shell around [`Gossip`].
//!
//! One task owns everything. It reads the socket empty before it looks at the clock, so that a process
//! that stood still does not take unread answers for silence. It writes to the disk beside all that, so
//! that a disk that is full or hangs silences nobody; what must be on disk first, [`Gossip`] holds back.

mod contact;
mod handle;
mod keys;
mod seeds;
mod suspended;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

pub use self::handle::AgentHandle;
use self::handle::Order;
use self::keys::{load_keys, watch_keys};
pub use self::seeds::resolve;
use self::seeds::{Resolved, resolve_for_ever};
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
use crate::subnet::SubnetMap;

/// What an agent is started with.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// The network's settings.
    pub gossip: GossipConfig,
    /// This node. Its memory and `has_seeds` are filled in by the agent.
    pub local: LocalNode,
    /// The way into the cluster: `host`, `host:port`, `address` or `[address]:port`; without a port, the
    /// node's own gossip port. Names are resolved again and again.
    pub seeds: Vec<String>,
    /// Where to remember leases and counters; made if missing.
    pub state_file: PathBuf,
    /// The file with the network's keys, looked at every second; see [`crate::seal::KeyFile`]. `None`: the gossip is in
    /// clear, and whoever reaches its port may join.
    pub key_file: Option<PathBuf>,
}

/// How the gossip socket is bound.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Binding {
    /// The local address, if NAT makes it differ from the advertised [`LocalNode::underlay`].
    pub address: Option<IpAddr>,
    /// The only interface that the socket may use.
    pub device: Option<String>,
}

/// Starts agents.
#[derive(Debug)]
pub struct Agent {
    gossip: Gossip,
    socket: UdpSocket,
    state_file: PathBuf,
    id: NodeId,
    seeds: watch::Receiver<Resolved>,
    /// Whether the seeds' addresses may still change.
    resolving: bool,
    joined: BTreeSet<SocketAddr>,
    /// Whether a configured seed is, or may be, another node.
    expects_seeds: bool,
    started: Instant,
    contact: watch::Sender<Vec<String>>,
    /// Completed once no save is pending.
    flushed: Vec<oneshot::Sender<()>>,
    map: watch::Sender<Arc<SubnetMap>>,
    pods: watch::Sender<Arc<PodMap>>,
    /// This node's pods, until nobody can change them any more.
    own_pods: Option<watch::Receiver<Vec<LocalPod>>>,
    lease: watch::Sender<LeaseState>,
    counters: watch::Sender<Counters>,
    storage: watch::Sender<Option<String>>,
    /// What the key file holds; `None` without one.
    keys: Option<watch::Receiver<KeyRing>>,
    strangers: watch::Sender<Vec<UnauthenticatedPeer>>,
    renew_at: Instant,
    /// What is being written.
    saving: Option<JoinHandle<Result<(), Error>>>,
    events: mpsc::Sender<Event>,
    counted: Instant,
    suspended: Suspended,
}

/// Events that may wait to be read; further ones are dropped with a log line.
const EVENTS_MAX: usize = 1024;

/// Orders that may wait.
const ORDERS_MAX: usize = 16;

/// Datagrams that are read before the clock is looked at.
const READS_MAX: usize = 256;

/// How long a goodbye may take.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// How long to wait for room in the socket before something else is looked at.
const TRANSMIT_MAX: Duration = Duration::from_millis(100);

/// How often totals are published.
const COUNT_PAUSE: Duration = Duration::from_secs(1);

/// How often a new session is begun. A machine that goes on from a picture of its memory counts its
/// datagrams a second time, and is heard again with the next session at the latest.
const SESSION_LIFE: Duration = Duration::from_secs(3600);

/// How long to wait after the socket failed.
const SOCKET_RETRY: Duration = Duration::from_secs(1);

impl Agent {
    /// Opens the socket at the underlay address, reads what was remembered, and starts gossiping.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// When the address cannot be bound, the state file cannot be read or is damaged, or there are
    /// no keys. A failure to write the file is reported by [`AgentHandle::storage`].
    pub async fn spawn(config: AgentConfig) -> Result<AgentHandle, Error> {
        Self::spawn_bound(config, &Binding::default()).await
    }

    /// Like [`Agent::spawn`], with the socket bound as `binding` says.
    ///
    /// # Errors
    ///
    /// As [`Agent::spawn`].
    pub async fn spawn_bound(config: AgentConfig, binding: &Binding) -> Result<AgentHandle, Error> {
        let AgentConfig { gossip, mut local, seeds, state_file, key_file } = config;
        let keys = key_file.as_deref().map(load_keys).transpose();
        let keys = keys.map_err(|error| Error::Keys(Box::new(error)))?;
        let advertised = SocketAddr::new(local.underlay, local.gossip_port);
        let address = SocketAddr::new(binding.address.unwrap_or(local.underlay), local.gossip_port);
        let socket =
            UdpSocket::bind(address).await.map_err(|cause| Error::BindGossip { address, cause })?;
        if let Some(device) = &binding.device {
            let bound = socket.bind_device(Some(device.as_bytes()));
            bound.map_err(|cause| Error::BindGossip { address, cause })?;
        }
        local.memory = load(&state_file, local.id)?;
        local.has_seeds = !seeds.is_empty();
        let id = local.id;
        let protection = match keys.clone() {
            Some(keys) => Protection::Sealed { keys, secrets: Secrets::generate()? },
            None => Protection::Insecure,
        };
        let gossip = Gossip::new(gossip, local, protection, random_seed()?, Instant::now());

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
        let (orders, orders_out) = mpsc::channel(ORDERS_MAX);
        let mut agent = Self {
            gossip,
            socket,
            state_file,
            id,
            expects_seeds: !seeds.is_empty(),
            started: Instant::now(),
            contact: contact_in,
            flushed: Vec::new(),
            seeds: resolve_for_ever(seeds, advertised, address),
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
        };
        if let Some(memory) = agent.gossip.poll_memory() {
            let saved = save(&agent.state_file, id, &memory).map_err(|error| error.to_string());
            if saved.is_err() {
                // Existing pods need their peers even if the disk is full or read-only.
                agent.gossip.waive_reservation();
            }
            agent.conclude_saving(saved);
        }
        let task = tokio::spawn(agent.run(leave_out, orders_out));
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
            events,
            leave,
            orders,
            task,
        })
    }

    async fn run(
        mut self,
        mut leave: mpsc::Receiver<oneshot::Sender<()>>,
        mut orders: mpsc::Receiver<Order>,
    ) {
        let mut buffer = vec![0; DATAGRAM_MAX + 1];
        let mut left = None;
        let mut give_up = None;
        loop {
            self.start_saving();
            if self.saving.is_none() {
                for done in self.flushed.drain(..) {
                    let _stopped_waiting = done.send(());
                }
            }
            // What finds no room stays where it is, and is tried again in the next round.
            let _in_time = tokio::time::timeout(TRANSMIT_MAX, self.transmit()).await;
            self.publish();
            let said = self.gossip.has_left() && self.saving.is_none();
            if left.is_some() && (said || give_up.is_some_and(|at| Instant::now() >= at)) {
                break;
            }
            let wake = [self.gossip.poll_timeout(), give_up].into_iter().flatten().min();
            let wake = wake.unwrap_or_else(|| Instant::now() + COUNT_PAUSE);
            tokio::select! {
                // What comes seldom is looked at first, so that a flood of datagrams cannot hide it.
                biased;
                asked = leave.recv(), if left.is_none() => {
                    // Without anybody left to ask for it, the handle is gone: go as well.
                    left = Some(asked);
                    give_up = Some(Instant::now() + LEAVE_MAX);
                    self.gossip.remember_peers();
                    self.gossip.leave(Instant::now());
                    continue;
                }
                Some(order) = orders.recv() => self.obey(order),
                saved = finished(&mut self.saving) => self.conclude_saving(saved),
                changed = self.seeds.changed(), if self.resolving => {
                    self.resolving = changed.is_ok();
                    self.join_seeds();
                }
                pods = next_pods(&mut self.own_pods) => self.set_pods(pods),
                keys = new_keys(&mut self.keys) => self.gossip.set_keys(&keys, Instant::now()),
                readable = self.socket.readable() => {
                    if let Err(error) = readable {
                        tracing::warn!(%error, "the gossip socket failed");
                        tokio::time::sleep(SOCKET_RETRY).await;
                    }
                    self.receive(&mut buffer);
                }
                () = tokio::time::sleep_until(wake.into()) => {}
            }
            let now = Instant::now();
            if self.gossip.poll_timeout().is_some_and(|at| at <= now) {
                self.receive(&mut buffer);
                self.gossip.handle_timeout(now);
            }
        }
        if let Some(Some(done)) = left {
            // Whoever asked may have stopped waiting.
            let _gone = done.send(());
        }
    }

    fn obey(&mut self, order: Order) {
        let now = Instant::now();
        match order {
            Order::Holdings(holdings) => self.gossip.set_holdings(holdings, now),
            Order::Configure(lease) => self.gossip.configure(lease, now),
            Order::Flush(done) => {
                self.gossip.remember_peers();
                self.flushed.push(done);
            }
        }
    }

    /// Reads what has arrived, within reason.
    fn receive(&mut self, buffer: &mut [u8]) {
        // First: what has arrived is news to a machine that slept.
        if let Some(gap) = self.suspended.take() {
            self.gossip.handle_sleep(gap, Instant::now());
        }
        for _ in 0..READS_MAX {
            match self.socket.try_recv_from(buffer) {
                Ok((len, from)) => {
                    self.gossip.handle_datagram(from, &buffer[..len], Instant::now());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // An ICMP error about something that was sent earlier: the failure detector will see.
                Err(error) => tracing::debug!(%error, "the gossip socket reports an error"),
            }
        }
    }

    /// Begins to write what is to be saved, on a thread where that may take long.
    fn start_saving(&mut self) {
        // A seed has no other way back to its peers, so they are saved as soon as they are known.
        if self.map.borrow().generation != self.gossip.map().generation {
            self.gossip.remember_peers();
        }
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
                    "{error}. This node takes no new subnet, and a restart may forget what it holds, \
                     until that file can be written: make room on the disk, or its directory writable. \
                     It is tried again every few seconds"
                ))
            }
        };
        self.storage.send_if_modified(|published| {
            let changed = *published != trouble;
            if changed {
                match &trouble {
                    Some(trouble) => tracing::error!("{trouble}"),
                    None => tracing::info!(path = %self.state_file.display(), "written again"),
                }
                *published = trouble;
            }
            changed
        });
    }

    async fn transmit(&mut self) {
        while let Some((to, datagram)) = self.gossip.poll_transmit() {
            if let Err(error) = self.socket.send_to(&datagram, to).await {
                tracing::debug!(%to, %error, "gossip was not sent");
            }
        }
    }

    fn publish(&mut self) {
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
            if self.renew_at <= self.counted {
                self.renew_session();
            }
        }
        while let Some(event) = self.gossip.poll_event() {
            if matches!(event, Event::Slept { .. }) {
                self.renew_session();
            }
            if let Err(mpsc::error::TrySendError::Full(event)) = self.events.try_send(event) {
                tracing::warn!(?event, "nobody reads the events of gossip");
            }
        }
    }

    fn set_pods(&mut self, pods: Vec<LocalPod>) {
        if let Err(error) = self.gossip.set_pods(pods, Instant::now()) {
            tracing::error!(%error, "pods were given to gossip unchecked");
        }
    }

    /// Goes on in a session that no copy of this machine has.
    fn renew_session(&mut self) {
        match Secrets::generate() {
            Ok(secrets) => self.gossip.renew_session(&secrets),
            Err(error) => tracing::warn!(%error, "the gossip goes on in its former session"),
        }
        self.renew_at = Instant::now() + SESSION_LIFE;
    }

    fn join_seeds(&mut self) {
        let resolved = self.seeds.borrow_and_update().clone();
        let now = Instant::now();
        for gone in self.joined.difference(&resolved.addresses) {
            self.gossip.forget_seed(*gone);
        }
        for seed in &resolved.addresses {
            self.gossip.join(*seed, now);
        }
        // A node that is its own only seed is the first one.
        self.expects_seeds = !resolved.complete || !resolved.addresses.is_empty();
        self.gossip.expect_seeds(self.expects_seeds);
        self.joined = resolved.addresses;
    }
}

/// The next set of this node's pods; never, once nobody can change it any more.
async fn next_pods(own: &mut Option<watch::Receiver<Vec<LocalPod>>>) -> Vec<LocalPod> {
    if let Some(pods) = own
        && pods.changed().await.is_ok()
    {
        return pods.borrow_and_update().clone();
    }
    *own = None;
    std::future::pending().await
}

/// The end of what is being written; never, if nothing is.
async fn finished(saving: &mut Option<JoinHandle<Result<(), Error>>>) -> Result<(), String> {
    let Some(task) = saving else { return std::future::pending().await };
    let result = task.await;
    *saving = None;
    match result {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(error) => Err(format!("writing the state was interrupted: {error}")),
    }
}

/// The keys, once they have changed; never, if there are none.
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
    // The identity was given up on purpose; what belonged to it stays with it.
    tracing::warn!(path = %path.display(), %former, "ignoring another node's state");
    Ok(PersistedState::default())
}

#[cfg(test)]
mod tests;
