//! The part of the mesh that the workers use: its routes, the listening socket and the queues to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use crossbeam::queue::ArrayQueue;
use tokio::sync::Notify;

use super::lans::{Lans, Neighbor};
use super::memory::Memory;
use super::probe;
use super::report::{DropReason, Report};
use super::routes::{Arrival, Hop, Routes, Way};
use super::shares::{Run, Usage, fair_rate};
use super::wire::{self, Header, Leg, TRANSPORT};
use crate::udp::{Detour, ProbeSocket, Sent};

/// The longest gossip datagram, and its length with a header and a port.
pub(crate) const GOSSIP_LEN_MAX: usize = 1200;
const CONTROL_LEN_MAX: usize = wire::LEN + 2 + GOSSIP_LEN_MAX;

/// The capacity of each queue to the mesh.
const QUEUED_MAX: usize = 512;

/// A datagram that waits for the mesh.
#[derive(Debug)]
struct Queued<const N: usize> {
    from: SocketAddr,
    len: usize,
    bytes: [u8; N],
}

impl<const N: usize> Queued<N> {
    fn push(queue: &ArrayQueue<Self>, from: SocketAddr, datagram: &[u8]) -> Result<(), DropReason> {
        let mut bytes = [0; N];
        bytes.get_mut(..datagram.len()).ok_or(DropReason::Unauthentic)?.copy_from_slice(datagram);
        queue.push(Self { from, len: datagram.len(), bytes }).map_err(|_full| DropReason::Full)
    }

    fn drain(queue: &ArrayQueue<Self>, each: &mut impl FnMut(SocketAddr, &[u8])) {
        for Self { from, len, bytes } in (0..queue.len()).map_while(|_| queue.pop()) {
            each(from, &bytes[..len]);
        }
    }
}

/// The paths to nodes behind NAT. It outlives the tunnel and the gossip agent, which both use it.
#[derive(Debug)]
pub struct Sites {
    routes: ArcSwap<Routes>,
    lans: ArcSwap<Lans>,
    /// The listening sockets by their address. That of the underlay has none.
    sockets: Mutex<BTreeMap<Option<IpAddr>, ProbeSocket>>,
    /// The datagrams of verified endpoints, and the probes of others, which cannot displace them.
    known: ArrayQueue<Queued<CONTROL_LEN_MAX>>,
    unknown: ArrayQueue<Queued<{ probe::LEN }>>,
    arrived: Notify,
    started: Instant,
    /// The relay's capacity and each sender's limit, in bytes per second.
    capacity: u64,
    rate: AtomicU64,
    relayed: AtomicU64,
    drops: [AtomicU64; DropReason::ALL.len()],
    report: Mutex<Report>,
    silent_tunnels: Mutex<BTreeSet<IpAddr>>,
    /// What the last agent of this process knew, even if it could not save it.
    memory: Mutex<Option<Memory>>,
}

/// Ignores poisoning, because each value is replaced as a whole.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Sites {
    /// Creates a node without paths that relays at most `relay_bytes_per_s`.
    pub fn new(relay_bytes_per_s: u64) -> Self {
        Self {
            routes: ArcSwap::default(),
            lans: ArcSwap::default(),
            sockets: Mutex::default(),
            known: ArrayQueue::new(QUEUED_MAX),
            unknown: ArrayQueue::new(QUEUED_MAX),
            arrived: Notify::new(),
            started: Instant::now(),
            capacity: relay_bytes_per_s,
            rate: relay_bytes_per_s.into(),
            relayed: AtomicU64::default(),
            drops: Default::default(),
            report: Mutex::default(),
            silent_tunnels: Mutex::default(),
            memory: Mutex::default(),
        }
    }

    /// The state of the paths, at most a second old.
    pub fn report(&self) -> Report {
        lock(&self.report).clone()
    }

    /// Replaces the peers that may be reachable on a further network.
    pub fn set_neighbors(&self, neighbors: Vec<Neighbor>) {
        let lans = Lans::new(neighbors);
        if **self.lans.load() != lans {
            self.lans.store(Arc::new(lans));
        }
    }

    /// Replaces the peers that do not answer the tunnel's encrypted probes.
    pub fn set_silent_tunnels(&self, peers: BTreeSet<IpAddr>) {
        *lock(&self.silent_tunnels) = peers;
    }

    /// The addresses that the host now has on those networks. A tunnel listens at those that it was opened with.
    pub fn lan_addresses(&self) -> BTreeSet<IpAddr> {
        let is_assigned = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
        self.lans.load().addresses().iter().copied().filter(is_assigned).collect()
    }

    /// The bytes that this node has relayed.
    pub fn relayed_bytes(&self) -> u64 {
        self.relayed.load(Ordering::Relaxed)
    }

    /// The number of datagrams that were dropped for `reason`.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.drops[reason as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, reason: DropReason, datagrams: u64) {
        self.drops[reason as usize].fetch_add(datagrams, Ordering::Relaxed);
    }
}

/// For the tunnel.
impl Sites {
    pub(crate) fn set_socket(&self, lan: Option<IpAddr>, listening: ProbeSocket) {
        lock(&self.sockets).insert(lan, listening);
    }

    /// Notes the address at which the tunnel opens, which may have been that on a further network.
    pub(crate) fn set_underlay(&self, underlay: IpAddr) {
        let mut neighbors = self.lans.load().neighbors().to_vec();
        for neighbor in &mut neighbors {
            neighbor.own.take_if(|own| *own == underlay);
        }
        self.set_neighbors(neighbors);
    }

    /// Whether the tunnel listens at another underlay address than `bound`.
    pub(crate) fn has_moved_from(&self, bound: IpAddr) -> bool {
        let current = lock(&self.sockets).get(&None).and_then(ProbeSocket::address);
        current.is_some_and(|current| current != bound && !current.is_unspecified())
    }

    /// Returns the source address for a datagram, unless it is the underlay's.
    pub(super) fn source_for(&self, to: SocketAddr) -> Option<IpAddr> {
        self.lans.load().source_for(to)
    }

    fn socket_for(&self, to: SocketAddr) -> Option<ProbeSocket> {
        lock(&self.sockets).get(&self.source_for(to)).cloned()
    }

    /// Returns the way for some `datagrams` to `peer`, and counts them if there is none.
    pub(crate) fn way(&self, peer: IpAddr, datagrams: u64) -> Way {
        let way = self.routes.load().way(peer);
        if way == Way::Unknown {
            self.count(DropReason::NoPath, datagrams);
        }
        way
    }

    /// Sorts the consecutive datagrams of `stride` bytes in `bytes`. Those for this node's tunnel go to
    /// `deliver` with their sender, and those for other nodes to `forward`.
    pub(crate) fn receive(
        &self,
        from: SocketAddr,
        (stride, mut bytes): (usize, &mut [u8]),
        mut deliver: impl FnMut(SocketAddr, &mut [u8]),
        mut forward: impl FnMut(SocketAddr, &[u8]) -> Sent,
    ) {
        let (routes, stride) = (self.routes.load(), stride.max(1));
        while !bytes.is_empty() {
            // GRO also merges the datagrams for different peers.
            let header = Header::read(bytes).filter(|_| stride >= wire::LEN);
            let count =
                bytes.chunks(stride).take_while(|next| Header::read(next) == header).count();
            let run;
            (run, bytes) = bytes.split_at_mut(bytes.len().min(count * stride));
            match routes.classify(from, header) {
                Arrival::Plain => deliver(from, run),
                Arrival::Tunnel(peer) => {
                    Leg::Direct.stamp(stride, run);
                    deliver(SocketAddr::new(peer, 0), run);
                }
                Arrival::Control { is_known } => {
                    run.chunks(stride).for_each(|datagram| self.enqueue(from, datagram, is_known));
                }
                Arrival::Forward(Hop { endpoint, leg }, usage) => {
                    let admitted = self.admit(usage, header, (stride, count));
                    if admitted < count {
                        self.count(DropReason::RelayLimit, (count - admitted) as u64);
                    }
                    if admitted > 0 {
                        let len = run.len().min(admitted * stride);
                        leg.stamp(stride, &mut run[..len]);
                        let sent = forward(endpoint, &run[..len]);
                        self.relayed.fetch_add(sent.bytes, Ordering::Relaxed);
                        self.count(DropReason::Unsent, admitted as u64 - sent.taken);
                    }
                }
                Arrival::Drop(reason) => self.count(reason, count as u64),
            }
        }
    }

    /// Returns how many datagrams of the run the sender's share admits.
    fn admit(&self, usage: &Usage, header: Option<Header>, run: Run) -> usize {
        let now = self.started.elapsed();
        match header.is_some_and(|header| header.kind == TRANSPORT) {
            true => usage.admit_data(run, self.rate.load(Ordering::Relaxed), now),
            false => usage.admit_control(run, now),
        }
    }

    #[cold]
    fn enqueue(&self, from: SocketAddr, datagram: &[u8], is_known: bool) {
        let pushed = match is_known {
            true => Queued::push(&self.known, from, datagram),
            false => Queued::push(&self.unknown, from, datagram),
        };
        match pushed {
            Ok(()) => self.arrived.notify_one(),
            Err(reason) => self.count(reason, 1),
        }
    }

    /// Sends one datagram from the listening port. Returns `None` while the tunnel is closed.
    pub(crate) fn send(&self, to: SocketAddr, datagram: &[u8]) -> Option<Sent> {
        self.socket_for(to)?.send(to, datagram)
    }

    /// Sends a datagram that passes this node's router and expires at the next one.
    pub(crate) fn send_opener(&self, to: SocketAddr, datagram: &[u8]) -> Option<Sent> {
        self.socket_for(to)?.send_within(2, to, datagram)
    }
}

impl Detour for Sites {
    fn send_to_peer(&self, peer: IpAddr, datagram: &[u8]) -> Option<Sent> {
        let sent = match self.way(peer, 1) {
            Way::Plain => return None,
            Way::Unknown => None,
            Way::Via(Hop { endpoint, leg }) => {
                let mut datagram = datagram.to_vec();
                leg.stamp_own(&mut datagram);
                self.send(endpoint, &datagram)
            }
        };
        Some(sent.unwrap_or_else(|| Sent { refused: 1, ..Sent::default() }))
    }
}

/// For the agent.
impl Sites {
    pub(crate) fn may_relay(&self) -> bool {
        self.capacity > 0
    }

    pub(crate) fn silent_tunnels(&self) -> BTreeSet<IpAddr> {
        lock(&self.silent_tunnels).clone()
    }

    pub(crate) fn lans(&self) -> Arc<Lans> {
        self.lans.load_full()
    }

    /// Waits until a datagram may be queued.
    pub(crate) async fn arrival(&self) {
        self.arrived.notified().await;
    }

    pub(crate) fn drain(&self, mut each: impl FnMut(SocketAddr, &[u8])) {
        Queued::drain(&self.unknown, &mut each);
        Queued::drain(&self.known, &mut each);
    }

    pub(crate) fn set_routes(&self, routes: Routes) {
        self.routes.store(Arc::new(routes));
    }

    /// Adjusts the senders' shares to their demand in the last `period`.
    pub(crate) fn rebalance(&self, period: Duration) {
        let rate = fair_rate(self.routes.load().usages(), self.capacity, period);
        self.rate.store(rate, Ordering::Relaxed);
    }

    pub(crate) fn set_report(&self, report: Report) {
        *lock(&self.report) = report;
    }

    pub(crate) fn memory(&self) -> MutexGuard<'_, Option<Memory>> {
        lock(&self.memory)
    }
}
