//! What the workers and the agent share: the routes, the socket, the queues and the counters.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use arrayvec::ArrayVec;
use crossbeam::queue::ArrayQueue;
use overlay::udp::ProbeSocket;
use overlay::wireguard::{Links, OVERHEAD, Scratch};
use tokio::sync::Notify;

use super::wire::{self, Header, MTU_MAX};
use crate::gateway_names::GatewayNames;
use crate::link::LinkId;
use crate::ranges::Ranges;

/// The capacity of each queue to the agent.
const QUEUED_MAX: usize = 512;

/// Why a datagram on the port of the links was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// It belongs to no link of this gateway.
    UnknownLink,
    /// It has no session, is replayed or fails authentication.
    Unauthentic,
    /// It is authentic, but not valid.
    Malformed,
    /// An address of its packet is outside the agreed ranges.
    OutsideRanges,
    /// Its packet is not for a pod, and is no reply.
    Forbidden,
    /// A queue or a rate limit has no room for it.
    Full,
    /// The kernel refused to send a message.
    Unsent,
}

impl DropReason {
    /// All reasons, each with its name in metrics.
    pub const ALL: [(Self, &str); 7] = [
        (Self::UnknownLink, "unknown_link"),
        (Self::Unauthentic, "unauthentic"),
        (Self::Malformed, "malformed"),
        (Self::OutsideRanges, "outside_ranges"),
        (Self::Forbidden, "forbidden"),
        (Self::Full, "full"),
        (Self::Unsent, "unsent"),
    ];
}

/// How the workers carry one link.
#[derive(Debug, Clone)]
pub(super) struct Route {
    pub(super) link: LinkId,
    /// This gateway's place among those of its cluster.
    pub(super) slot: u8,
    pub(super) sessions: Arc<Links>,
    pub(super) ranges: Ranges,
    /// The other cluster's gateway in use.
    pub(super) next: Option<(u8, SocketAddr)>,
    /// The names that it announces.
    pub(super) names: Option<GatewayNames>,
}

impl PartialEq for Route {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.sessions, &other.sessions)
            && (self.slot, self.next) == (other.slot, other.next)
            && self.names == other.names
    }
}

/// A datagram for the agent. Of a transport message, it has the decrypted payload.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) header: Header,
    pub(super) from: SocketAddr,
    pub(super) bytes: ArrayVec<u8, { MTU_MAX as usize }>,
}

/// The state of a gateway that outlasts its socket.
#[derive(Debug)]
pub struct Shared {
    pub(super) routes: ArcSwap<Vec<Route>>,
    pub(super) socket: ArcSwap<Option<ProbeSocket>>,
    /// Anyone can fill the queue of handshakes, so the decrypted messages have their own.
    pub(super) handshakes: ArrayQueue<Queued>,
    pub(super) messages: ArrayQueue<Queued>,
    pub(super) arrived: Notify,
    drops: [AtomicU64; DropReason::ALL.len()],
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            routes: ArcSwap::default(),
            socket: ArcSwap::default(),
            handshakes: ArrayQueue::new(QUEUED_MAX),
            messages: ArrayQueue::new(QUEUED_MAX),
            arrived: Notify::new(),
            drops: Default::default(),
        }
    }
}

impl Shared {
    /// The number of datagrams that were dropped for `reason`.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.drops[reason as usize].load(Ordering::Relaxed)
    }

    /// The names of the other cluster's gateways, while the link is up.
    pub fn announced_names(&self, link: LinkId) -> Option<GatewayNames> {
        self.routes.load().iter().find(|route| route.link == link)?.names.clone()
    }

    pub(super) fn count(&self, reason: DropReason, datagrams: usize) {
        self.drops[reason as usize].fetch_add(datagrams as u64, Ordering::Relaxed);
    }

    #[cold]
    pub(super) fn enqueue(
        &self,
        queue: &ArrayQueue<Queued>,
        header: Header,
        from: SocketAddr,
        bytes: &[u8],
    ) {
        let Ok(bytes) = bytes.try_into() else { return self.count(DropReason::Malformed, 1) };
        match queue.push(Queued { header, from, bytes }) {
            Ok(()) => self.arrived.notify_one(),
            Err(_full) => self.count(DropReason::Full, 1),
        }
    }

    /// Sorts consecutive datagrams of `stride` bytes, and passes the decrypted VXLAN datagrams to `deliver`.
    pub(super) fn receive(
        &self,
        from: SocketAddr,
        (stride, mut bytes): (usize, &mut [u8]),
        mut deliver: impl FnMut(&Route, &mut [u8]),
    ) {
        let (routes, stride) = (self.routes.load(), stride.max(1));
        while !bytes.is_empty() {
            // GRO also merges the datagrams of different links.
            let header = Header::read(bytes).filter(|_| stride >= wire::HEADER_LEN);
            let count =
                bytes.chunks(stride).take_while(|next| Header::read(next) == header).count().max(1);
            let run;
            (run, bytes) = bytes.split_at_mut(bytes.len().min(count * stride));
            let route =
                header.and_then(|header| routes.iter().find(|route| route.link == header.link));
            match header.zip(route) {
                None => self.count(DropReason::UnknownLink, count),
                Some((header, route)) if header.kind == wire::TRANSPORT => {
                    wire::unstamp((stride, run));
                    // A keepalive has no payload, and is not a drop.
                    let is_keepalive = |datagram: &&[u8]| datagram.len() == usize::from(OVERHEAD);
                    let mut unopened = count - run.chunks(stride).filter(is_keepalive).count();
                    let sender = SocketAddr::new(wire::slot_address(header.slot), 0);
                    route.sessions.open(
                        sender,
                        (stride, run),
                        &mut Scratch::default(),
                        |payload| {
                            unopened -= 1;
                            match payload[0] {
                                wire::MESSAGE => {
                                    self.enqueue(&self.messages, header, from, payload);
                                }
                                _ => deliver(route, payload),
                            }
                        },
                    );
                    if unopened > 0 {
                        self.count(DropReason::Unauthentic, unopened);
                    }
                }
                Some((header, _)) => {
                    run.chunks(stride).for_each(|datagram| {
                        self.enqueue(&self.handshakes, header, from, datagram);
                    });
                }
            }
        }
    }
}
