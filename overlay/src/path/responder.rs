//! Handling of received probes and replies. Probes are answered and replies are queued for the
//! monitor. Both are rate limited, so that one member cannot overload this node or starve other
//! members' probes.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use crossbeam::queue::ArrayQueue;
use tokio::sync::Notify;
use vswitch::pipeline::icmp_error::RateLimit;
use vswitch::port::NodeIx;
use vswitch::tables::Tables;
use vswitch::verdict::Reason;

use super::message::{self, Kind, Message};

/// Per-node limit on probes and replies per second. An MTU search sends about a hundred.
pub const PER_NODE_S: u32 = 200;

/// Total limit on probes and replies per second.
pub const PER_S: u32 = 5000;

/// Number of rate limit buckets, to which nodes are assigned by a randomly keyed hash.
const BUCKETS: usize = 1024;

/// Maximum number of probes queued until the end of a batch.
const WAITING_MAX: usize = 64;

/// Capacity of the reply queue; more than the workers admit during a task's scheduling delay.
const REPLIES_MAX: usize = 1024;

/// A reply to a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// The sender's address.
    pub from: IpAddr,
    /// The probe's nonce.
    pub nonce: u64,
    /// Longest IP packet that the other node sends to this one.
    pub mtu: u16,
    /// When the worker received it.
    pub at: Instant,
}

/// The queue of replies from the workers to the monitor.
#[derive(Debug)]
pub struct ReplyQueue {
    replies: ArrayQueue<Reply>,
    /// Notified for each reply and any other pending work.
    pub notify: Notify,
}

impl ReplyQueue {
    fn new() -> Self {
        Self { replies: ArrayQueue::new(REPLIES_MAX), notify: Notify::new() }
    }

    /// Removes the oldest reply.
    pub fn pop(&self) -> Option<Reply> {
        self.replies.pop()
    }
}

/// A probe that is to be answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Asked {
    /// The sending node.
    pub node: NodeIx,
    /// The received message.
    pub message: Message,
}

/// Validates and rate limits the probes and replies received from the tunnel.
#[derive(Debug)]
pub struct Responder {
    /// Unprocessed messages of the current batch.
    waiting: Vec<Asked>,
    /// Shared by all receivers, and locked only for a probe or reply.
    limits: Arc<Mutex<Limits>>,
    replies: Arc<ReplyQueue>,
}

/// The total and per-node rate limits.
#[derive(Debug)]
struct Limits {
    all: Option<RateLimit>,
    buckets: Box<[Option<RateLimit>]>,
    hasher: RandomState,
}

impl Default for Responder {
    fn default() -> Self {
        let buckets = (0..BUCKETS).map(|_| None).collect();
        let limits = Limits { all: None, buckets, hasher: RandomState::default() };
        Self::new(Arc::new(Mutex::new(limits)), Arc::new(ReplyQueue::new()))
    }
}

impl Responder {
    fn new(limits: Arc<Mutex<Limits>>, replies: Arc<ReplyQueue>) -> Self {
        Self { waiting: Vec::with_capacity(WAITING_MAX), limits, replies }
    }

    /// Creates a responder for another socket of the same tunnel, sharing the rate limits.
    pub fn another(&self) -> Self {
        Self::new(Arc::clone(&self.limits), Arc::clone(&self.replies))
    }

    /// Returns the queue of received replies.
    pub fn replies(&self) -> &Arc<ReplyQueue> {
        &self.replies
    }

    /// Validates a frame with the probe EtherType from `node` and queues it for
    /// [`Responder::take`].
    ///
    /// # Errors
    /// Returns the drop reason if the frame is malformed, is not from the VTEP of `node` to this
    /// node's, or the queue is full.
    pub fn push(&mut self, frame: &[u8], node: NodeIx, tables: &Tables) -> Result<(), Reason> {
        let (destination, source, message) = message::read(frame)?;
        if destination != tables.node.vtep_mac {
            return Err(Reason::VxlanVtep);
        }
        if tables.peer(node).is_none_or(|peer| peer.vtep_mac != source) {
            return Err(Reason::VxlanSource);
        }
        if self.waiting.len() == WAITING_MAX {
            return Err(Reason::ProbeExcess);
        }
        self.waiting.push(Asked { node, message });
        Ok(())
    }

    /// Returns whether messages are queued.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Processes the next queued message. Returns a probe to answer, `Ok(None)` for a forwarded
    /// reply, or a drop reason. Returns `None` if the queue is empty.
    pub fn take(&mut self, now: Instant, tables: &Tables) -> Option<Result<Option<Asked>, Reason>> {
        let asked = self.waiting.pop()?;
        let Some(peer) = tables.peer(asked.node) else {
            return Some(Err(Reason::NodeGone));
        };
        let from = peer.underlay.ip();
        // The limits stay consistent even if the lock is poisoned.
        let may_take =
            self.limits.lock().unwrap_or_else(PoisonError::into_inner).may_take(from, now);
        if !may_take {
            return Some(Err(Reason::ProbeExcess));
        }
        let Message { kind, nonce, mtu, .. } = asked.message;
        Some(match kind {
            Kind::Probe => Ok(Some(asked)),
            Kind::Reply => match self.replies.replies.push(Reply { from, nonce, mtu, at: now }) {
                Ok(()) => {
                    self.replies.notify.notify_one();
                    Ok(None)
                }
                Err(_) => Err(Reason::ProbeExcess),
            },
        })
    }
}

impl Limits {
    fn may_take(&mut self, from: IpAddr, now: Instant) -> bool {
        let ix = usize::try_from(self.hasher.hash_one(from) % BUCKETS as u64).unwrap_or(0);
        let bucket = self.buckets[ix].get_or_insert_with(|| RateLimit::new(PER_NODE_S, now));
        bucket.take(now) && self.all.get_or_insert_with(|| RateLimit::new(PER_S, now)).take(now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use vswitch::mac::Mac;
    use vswitch::tables::{Node, Peer, TablesBuilder};

    use super::*;
    use crate::path::message::REPLY_LEN;

    const OWN: Mac = Mac([2, 0, 0, 0, 0, 1]);

    fn peer_mac(number: u8) -> Mac {
        Mac([2, 0, 0, 0, 1, number])
    }

    fn tables(peers: u8) -> Tables {
        let node = Node {
            vtep_mac: OWN,
            gateway_v4: None,
            gateway_v6: None,
            underlay: None,
            vxlan_port: 4789,
            gossip_port: 7946,
        };
        let mut builder = TablesBuilder::new(1, node, &[]);
        for number in 0..peers {
            let peer = Peer {
                name: format!("n{number}"),
                underlay: ([192, 0, 2, number], 4789).into(),
                vtep_mac: peer_mac(number),
                mtu: 1450,
                leases: Vec::new(),
            };
            assert!(builder.peer(peer).is_some());
        }
        builder.build()
    }

    fn frame(kind: Kind, to: Mac, from: Mac) -> Vec<u8> {
        let mut frame = vec![0; REPLY_LEN];
        message::write(&mut frame, to, from, &Message { kind, nonce: 7, mtu: 1400, len: 60 });
        frame
    }

    #[test]
    fn probe_is_answered_and_reply_is_queued() {
        let (tables, mut responder) = (tables(2), Responder::default());
        let now = Instant::now();
        for kind in [Kind::Probe, Kind::Reply] {
            responder.push(&frame(kind, OWN, peer_mac(1)), NodeIx(1), &tables).unwrap();
        }
        assert_eq!(responder.take(now, &tables), Some(Ok(None)));
        let message = Message { kind: Kind::Probe, nonce: 7, mtu: 1400, len: 60 };
        let asked = Asked { node: NodeIx(1), message };
        assert_eq!(responder.take(now, &tables), Some(Ok(Some(asked))));
        assert_eq!(responder.take(now, &tables), None);
        let reply = Reply { from: [192, 0, 2, 1].into(), nonce: 7, mtu: 1400, at: now };
        assert_eq!(responder.replies().pop(), Some(reply));
        assert_eq!(responder.replies().pop(), None);
    }

    #[test]
    fn wrong_vtep_addresses_are_rejected() {
        let (tables, mut responder) = (tables(2), Responder::default());
        let mut push = |to, from| responder.push(&frame(Kind::Probe, to, from), NodeIx(1), &tables);
        assert_eq!(push(peer_mac(0), peer_mac(1)), Err(Reason::VxlanVtep));
        assert_eq!(push(OWN, peer_mac(0)), Err(Reason::VxlanSource));
        assert_eq!(push(OWN, OWN), Err(Reason::VxlanSource));
        assert_eq!(push(OWN, peer_mac(1)), Ok(()));
    }

    #[test]
    fn flood_is_limited_per_node() {
        let (tables, mut responder) = (tables(2), Responder::default());
        let now = Instant::now();
        let flood = frame(Kind::Probe, OWN, peer_mac(0));
        let mut answered = 0;
        for _ in 0..100 {
            while responder.push(&flood, NodeIx(0), &tables).is_ok() {}
            while let Some(taken) = responder.take(now, &tables) {
                answered += u32::from(taken.is_ok());
            }
        }
        assert_eq!(answered, PER_NODE_S);
        // The two nodes may share a bucket, so wait for it to refill.
        let later = now + Duration::from_secs(1);
        responder.push(&frame(Kind::Probe, OWN, peer_mac(1)), NodeIx(1), &tables).unwrap();
        assert!(matches!(responder.take(later, &tables), Some(Ok(Some(_)))));
    }

    #[test]
    fn total_rate_is_limited() {
        let (tables, mut responder) = (tables(200), Responder::default());
        let now = Instant::now();
        let mut answered = 0;
        for number in 0..200 {
            let flood = frame(Kind::Probe, OWN, peer_mac(number));
            for _ in 0..10 {
                let node = NodeIx(number.into());
                while responder.push(&flood, node, &tables).is_ok() {}
                while let Some(taken) = responder.take(now, &tables) {
                    answered += u32::from(taken.is_ok());
                }
            }
        }
        assert_eq!(answered, PER_S);
    }

    #[test]
    fn limit_is_shared_across_sockets() {
        let (tables, first) = (tables(2), Responder::default());
        let mut sockets = [first.another(), first.another(), first];
        let (now, flood) = (Instant::now(), frame(Kind::Probe, OWN, peer_mac(1)));
        let mut answered = 0;
        for _ in 0..10 {
            for responder in &mut sockets {
                while responder.push(&flood, NodeIx(1), &tables).is_ok() {}
                while let Some(taken) = responder.take(now, &tables) {
                    answered += u32::from(taken.is_ok());
                }
            }
        }
        assert_eq!(answered, PER_NODE_S);
    }

    #[test]
    fn replies_are_dropped_when_queue_is_full() {
        let (tables, mut responder) = (tables(100), Responder::default());
        let now = Instant::now();
        let mut dropped = 0;
        for round in 0..u16::try_from(REPLIES_MAX).unwrap() + 10 {
            let number = u8::try_from(round % 100).unwrap();
            let reply = frame(Kind::Reply, OWN, peer_mac(number));
            responder.push(&reply, NodeIx(number.into()), &tables).unwrap();
            dropped += u16::from(responder.take(now, &tables) == Some(Err(Reason::ProbeExcess)));
        }
        assert_eq!(dropped, 10);
    }
}
