//! The probing task, which drives [`Paths`] with the tunnel's sockets and timers.
//!
//! It shares no lock with the workers. The one lock shared with the control plane is held for a
//! single iteration.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crossbeam::queue::ArrayQueue;
use crossbeam::utils::CachePadded;
use tokio::sync::{Notify, mpsc};
use vswitch::counters::WorkerCounters;
use vswitch::mac::Mac;
use vswitch::wire::ETHERNET_LEN;

use super::activity::Activity;
use super::kernel::path_mtu;
use super::message::{self, Message, PROBE_LEN_MAX};
use super::peers::{Outcome, PathTarget, Paths, ProbeCounters};
use super::probe::{PathEvent, PathReport};
use super::responder::ReplyQueue;
use crate::node_id::NodeId;
use crate::udp::{ProbeSocket, Sent};
use crate::vxlan::{self, HEADER_LEN, Vni};

/// Minimum interval between iterations, so that replies are processed in batches.
const TURN_PAUSE: Duration = Duration::from_millis(20);

/// Interval for reading the kernel's path MTU to endpoints that do not answer probes.
const KERNEL_PAUSE: Duration = Duration::from_secs(1);

/// Capacity of the event queue.
const FINDINGS_MAX: usize = 1024;

/// The tunnel resources used for probing. Sends fail once the tunnel is closed.
#[derive(Debug, Clone)]
pub struct ProbePort {
    /// This node's address on the underlay.
    pub underlay: IpAddr,
    /// The VXLAN network identifier.
    pub vni: Vni,
    /// The workers' send sockets, which probes use round-robin.
    pub sockets: Arc<[ProbeSocket]>,
    /// Replies that the workers received.
    pub replies: Arc<ReplyQueue>,
    /// Destinations for which the kernel refused a datagram as too long.
    pub narrow: Arc<ArrayQueue<SocketAddr>>,
    /// Which nodes the workers send to.
    pub activity: Arc<Activity>,
}

/// Probes the paths to all nodes. Cheap to clone.
#[derive(Clone)]
pub struct PathMonitor {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    /// Signals a change of targets or tunnel.
    changed: Notify,
    findings: mpsc::Sender<(NodeId, PathEvent)>,
}

struct State {
    paths: Paths,
    own_mac: Mac,
    port: Option<ProbePort>,
    counters: Arc<CachePadded<WorkerCounters>>,
    buffer: Box<[u8]>,
    next_socket: usize,
    next_kernel: Instant,
}

impl fmt::Debug for PathMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PathMonitor").finish_non_exhaustive()
    }
}

impl PathMonitor {
    /// Creates a monitor for the VTEP `own_mac`, and the receiver of its events. The monitor must
    /// be the only writer of `counters`, where it counts sent probes. See [`Paths::new`] for the
    /// other arguments. Call [`PathMonitor::run`] to start probing.
    pub fn new(
        own_mac: Mac,
        counters: Arc<CachePadded<WorkerCounters>>,
        idle_per_s: u32,
        seed: u64,
    ) -> (Self, mpsc::Receiver<(NodeId, PathEvent)>) {
        let now = Instant::now();
        let (findings, found) = mpsc::channel(FINDINGS_MAX);
        let state = State {
            paths: Paths::new(idle_per_s, seed, now),
            own_mac,
            port: None,
            counters,
            buffer: vec![0; HEADER_LEN + PROBE_LEN_MAX].into_boxed_slice(),
            next_socket: 0,
            next_kernel: now,
        };
        let shared = Shared { state: Mutex::new(state), changed: Notify::new(), findings };
        (Self { shared: Arc::new(shared) }, found)
    }

    /// Sets the nodes to probe, in the order of the switch's tables.
    pub fn set_targets(&self, targets: Vec<PathTarget>) {
        self.lock().paths.set_targets(targets, Instant::now());
        self.shared.changed.notify_one();
    }

    /// Sets the open tunnel, or `None` if it is closed.
    pub fn set_port(&self, port: Option<ProbePort>) {
        self.lock().port = port;
        self.shared.changed.notify_one();
    }

    /// Returns the outer path MTU to a node; `None` if the node is not a target.
    pub fn mtu(&self, id: NodeId) -> Option<u16> {
        self.lock().paths.mtu(id)
    }

    /// Returns the path status of each node.
    pub fn reports(&self) -> BTreeMap<NodeId, PathReport> {
        self.lock().paths.reports()
    }

    /// Returns the probe counters.
    pub fn counters(&self) -> ProbeCounters {
        self.lock().paths.counters()
    }

    /// Runs the probe loop forever.
    pub async fn run(self) {
        loop {
            let (next, replies) = self.turn();
            let turned = Instant::now();
            let next = next.unwrap_or(turned + KERNEL_PAUSE);
            let replied = async {
                match &replies {
                    Some(replies) => replies.notify.notified().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => {}
                () = replied => {}
                () = self.shared.changed.notified() => {}
            }
            tokio::time::sleep_until((turned + TURN_PAUSE).into()).await;
        }
    }

    /// Runs one iteration. Returns the next deadline and the queue that can trigger an earlier one.
    fn turn(&self) -> (Option<Instant>, Option<Arc<ReplyQueue>>) {
        let mut state = self.lock();
        let Some(port) = state.port.clone() else {
            return (None, None);
        };
        state.turn(&port, Instant::now());
        while let Some(finding) = state.paths.poll_finding() {
            if let Err(error) = self.shared.findings.try_send(finding) {
                tracing::debug!(%error, "cannot queue path event");
            }
        }
        let kernel = state.paths.unprobed().next().map(|_| state.next_kernel);
        (state.paths.poll_timeout().into_iter().chain(kernel).min(), Some(port.replies))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn turn(&mut self, port: &ProbePort, now: Instant) {
        while let Some(reply) = port.replies.pop() {
            self.paths.handle_reply(&reply);
        }
        let is_refused = std::iter::from_fn(|| port.narrow.pop()).count() > 0;
        if is_refused || self.next_kernel <= now {
            self.next_kernel = now + KERNEL_PAUSE;
            let unprobed: Vec<_> = self.paths.unprobed().collect();
            for to in unprobed {
                self.query_kernel(port, to, now);
            }
        }
        let Self { paths, own_mac, counters, buffer, next_socket, .. } = self;
        let is_active = |node| port.activity.take(node);
        paths.turn(now, is_active, |target, message| {
            let datagram = write(buffer, port.vni, *own_mac, target, message);
            *next_socket = next_socket.wrapping_add(1);
            let socket = port.sockets.get(*next_socket % port.sockets.len().max(1));
            // Treat a closing tunnel like a full send buffer.
            let full = Sent { full: 1, ..Sent::default() };
            let sent = socket.and_then(|socket| socket.send(target.to, datagram)).unwrap_or(full);
            counters.originated.add(1);
            sent.count(counters);
            if sent.full > 0 { Outcome::NoRoom } else { Outcome::Sent }
        });
    }

    /// Applies the kernel's path MTU. Does nothing while there is no route.
    fn query_kernel(&mut self, port: &ProbePort, to: SocketAddr, now: Instant) {
        if let Ok(mtu) = path_mtu(port.underlay, to) {
            self.paths.handle_kernel(to.ip(), mtu, now);
        }
    }
}

/// Writes a probe with its VXLAN header to the beginning of `buffer`.
fn write<'a>(
    buffer: &'a mut [u8],
    vni: Vni,
    own_mac: Mac,
    target: &PathTarget,
    message: &Message,
) -> &'a [u8] {
    debug_assert!(usize::from(message.len) >= ETHERNET_LEN);
    let (header, frame) = buffer.split_at_mut(HEADER_LEN);
    header.copy_from_slice(&vxlan::encode(vni));
    message::write(&mut frame[..message.len.into()], target.vtep_mac, own_mac, message);
    &buffer[..HEADER_LEN + usize::from(message.len)]
}
