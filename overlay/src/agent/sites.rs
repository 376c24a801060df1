//! The driver of the mesh, which carries the gossip of nodes behind NAT.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use crate::alias;
use crate::error::Error;
use crate::gossip::{DATAGRAM_MAX, Gossip, LocalNode};
use crate::seal::{KeyRing, Secrets};
use crate::sites::{DropReason, GOSSIP_LEN_MAX, Local, Memory, Mesh, Sites};
use crate::udp::Sent;

const _: () = assert!(DATAGRAM_MAX <= GOSSIP_LEN_MAX);

/// When a node advertises an alias instead of its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AliasPolicy {
    /// Once another node has seen its address translated.
    Detect,
    /// From the start.
    Always,
    /// Not at all. It can still reach nodes that have one.
    Never,
}

/// The settings for nodes behind NAT.
#[derive(Debug, Clone)]
pub struct SitesOptions {
    shared: Arc<Sites>,
    file: PathBuf,
    policy: AliasPolicy,
}

impl SitesOptions {
    /// The tunnel must use the same `sites`. What the node learns about its place is saved in `file`.
    pub fn new(sites: Arc<Sites>, file: PathBuf, policy: AliasPolicy) -> Self {
        Self { shared: sites, file, policy }
    }
}

#[derive(Debug)]
pub(super) struct Driver {
    mesh: Mesh,
    options: SitesOptions,
    /// The tunnel's address when the mesh started.
    bound: IpAddr,
    /// Whether the node lacks an alias that it would take once it finds itself behind NAT.
    may_need_alias: bool,
    pub(super) needs_alias: watch::Sender<bool>,
    /// The memory to save, and why that fails.
    memory: watch::Sender<Memory>,
    storage: watch::Receiver<Option<String>>,
    /// The versions of the routes and of the map that were last passed on.
    published: u64,
    generation: Option<u64>,
    rebalanced: Instant,
}

impl Driver {
    /// Replaces the address of `node` with its alias, if it has one. `bound` is the tunnel's address.
    pub(super) fn start(
        options: SitesOptions,
        (node, bound): (&mut LocalNode, IpAddr),
        (network, keys): (&str, &KeyRing),
        seed: u64,
    ) -> Result<Self, Error> {
        let memory =
            options.shared.memory().get_or_insert_with(|| Memory::load(&options.file)).clone();
        let is_detected = options.policy == AliasPolicy::Detect;
        let has_alias =
            options.policy == AliasPolicy::Always || (is_detected && memory.public.is_some());
        if has_alias {
            options.shared.set_neighbors(memory.neighbors.clone());
            node.underlay = alias::of(node.id, bound);
        }
        let local = Local {
            network: network.to_owned(),
            gossip: SocketAddr::new(node.underlay, node.gossip_port),
            socket: SocketAddr::new(bound, node.vxlan_port),
            may_relay: options.shared.may_relay(),
        };
        let now = Instant::now();
        let mesh = Mesh::new(local, memory.clone(), (keys, &Secrets::generate()?), seed, now);
        options.shared.set_routes(mesh.routes().clone());
        options.shared.set_report(mesh.report());
        let (memory, changes) = watch::channel(memory);
        let (problem, storage) = watch::channel(None);
        tokio::spawn(save_changes(options.file.clone(), changes, problem));
        Ok(Self {
            published: mesh.routes().version(),
            mesh,
            options,
            bound,
            may_need_alias: is_detected && !has_alias,
            needs_alias: watch::Sender::new(false),
            memory,
            storage,
            generation: None,
            rebalanced: now,
        })
    }

    pub(super) fn mesh(&mut self) -> &mut Mesh {
        &mut self.mesh
    }

    pub(super) fn translate_seed(&self, seed: SocketAddr) -> SocketAddr {
        self.mesh.translate_seed(seed)
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        self.mesh.poll_timeout()
    }

    /// Waits for a datagram, or forever without a driver.
    pub(super) async fn arrival(driver: Option<&Self>) {
        match driver {
            Some(driver) => driver.options.shared.arrival().await,
            None => std::future::pending().await,
        }
    }

    /// Handles the queued datagrams, and then the timers.
    pub(super) fn advance(&mut self, gossip: &mut Gossip) {
        let (mesh, shared) = (&mut self.mesh, &self.options.shared);
        if self.generation.replace(gossip.map().generation) != Some(gossip.map().generation) {
            mesh.set_members(gossip.map());
        }
        mesh.set_lans(shared.lans());
        shared.drain(|from, datagram| match mesh.receive(from, datagram, Instant::now()) {
            Ok(Some((from, datagram))) => gossip.handle_datagram(from, datagram, Instant::now()),
            Ok(None) => {}
            Err(reason) => shared.count(reason, 1),
        });
        let now = Instant::now();
        if mesh.poll_timeout() <= now {
            mesh.set_silent_tunnels(&shared.silent_tunnels(), now);
            mesh.handle_timeout(now);
            shared.rebalance(now - std::mem::replace(&mut self.rebalanced, now));
        }
    }

    /// Handles a datagram from gossip's own socket. Returns `false` if it is gossip's.
    pub(super) fn receive(&mut self, from: SocketAddr, datagram: &[u8]) -> bool {
        let handled = self.mesh.receive_on_gossip_port(from, datagram, Instant::now());
        if let Some(Err(reason)) = handled {
            self.options.shared.count(reason, 1);
        }
        handled.is_some()
    }

    /// Returns `false` if the datagram belongs on gossip's own socket.
    pub(super) fn send_gossip(&mut self, to: SocketAddr, datagram: &[u8]) -> bool {
        self.mesh.send_gossip(to, datagram, Instant::now()).unwrap_or_else(|reason| {
            self.options.shared.count(reason, 1);
            true
        })
    }

    /// Publishes what has changed, and sends the datagrams, whose responses may depend on that.
    pub(super) fn flush(&mut self) {
        let (mesh, shared) = (&mut self.mesh, &self.options.shared);
        if std::mem::replace(&mut self.published, mesh.routes().version()) != self.published {
            shared.set_routes(mesh.routes().clone());
        }
        let count = |sent: Option<Sent>| {
            shared.count(DropReason::Unsent, 1 - sent.map_or(0, |sent| sent.taken));
        };
        while let Some((to, datagram)) = mesh.poll_opener() {
            count(shared.send_opener(to, &datagram));
        }
        while let Some((to, datagram)) = mesh.poll_transmit() {
            count(shared.send(to, &datagram));
        }

        // The tunnel moves to a new address before this agent ends. Peers then see that address, which the
        // mesh takes for a NAT router's.
        if *self.memory.borrow() != *mesh.memory() && !shared.has_moved_from(self.bound) {
            *shared.memory() = Some(mesh.memory().clone());
            self.memory.send_replace(mesh.memory().clone());
            self.needs_alias.send_replace(self.may_need_alias && mesh.memory().public.is_some());
        }
    }

    pub(super) fn publish_report(&self) {
        self.options.shared.set_report(self.mesh.report());
    }

    /// Whether a peer sends from `address`, so that its rejected gossip is only a first attempt.
    pub(super) fn has_source(&self, address: IpAddr) -> bool {
        self.mesh.routes().has_source(address)
    }

    pub(super) fn has_reached_a_seed(&self) -> bool {
        self.mesh.has_reached_a_seed()
    }

    pub(super) fn storage_problem(&self) -> Option<String> {
        self.storage.borrow().clone()
    }
}

/// Saves each change in the background, so that a hung disk does not block gossip.
async fn save_changes(
    file: PathBuf,
    mut changes: watch::Receiver<Memory>,
    problem: watch::Sender<Option<String>>,
) {
    while changes.changed().await.is_ok() {
        let (file, memory) = (file.clone(), changes.borrow_and_update().clone());
        let saved = tokio::task::spawn_blocking(move || {
            memory.save(&file).map_err(|error| error.to_string())
        });
        let failure = saved.await.unwrap_or_else(|panic| Err(panic.to_string())).err();
        let has_failed = failure.is_some();
        problem.send_replace(failure.map(|why| {
            format!("{why}. After a restart, this node needs a seed to find its peers")
        }));
        if has_failed && !problem.is_closed() {
            tokio::time::sleep(super::SOCKET_RETRY).await;
            changes.mark_changed();
        }
    }
}
