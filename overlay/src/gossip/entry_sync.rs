//! Anti-entropy for the [table](crate::entries), and direct messages.
//! Both travel in [`Message::Extended`].
//!
//! ```text
//!  A ── Root: one digest ──────────────► B   equal: the end, whatever the table's size
//!  A ◄─ Sums of 16 ranges of key hashes  B   the sides take turns to narrow down what differs
//!  A ── List of a small range ─────────► B
//!  A ◄─ Parts of entries, Want ───────── B
//! ```
//!
//! New entries are also pushed to a few members. All responses pass through one paced queue, so
//! that a large table does not overflow the receiver's socket.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::seq::IteratorRandom as _;
use serde::{Deserialize, Serialize};

use super::Gossip;
use super::codec::{Field, Message};
use super::counters::Refused;
use super::identity::Identity;
use crate::entries::{self, Contribution, Entry, Key, Merge, Replica};
use crate::node_id::NodeId;

/// Maximum length of a direct message, and of one part of an entry.
pub const MESSAGE_LEN_MAX: usize = 960;
const PARTS_MAX: u8 = 72;
/// Maximum number of incomplete entries, and of unread direct messages.
const PARTIAL_MAX: usize = 64;
const INBOX_MAX: usize = 256;
const LIST_MAX: usize = 48;
const QUEUE_MAX: usize = 1 << 17;
/// The queue sends about this many bytes per interval.
const BURST_BYTES: usize = 16 << 10;
const BURST_INTERVAL: Duration = Duration::from_millis(5);
/// Number of members that get an update, or that an unsynced node asks at once.
const FANOUT: usize = 4;
/// More updates than this are announced by the digest instead of being pushed.
const NEWS_MAX: usize = 32;
/// Interval between the requests of a node that has just started.
const RETRY: Duration = Duration::from_millis(200);

/// Whether a node with this software version replicates entries.
pub fn replicates_entries(software: &str) -> bool {
    software.starts_with("weft/")
}

#[derive(Debug, Serialize, Deserialize)]
enum Note {
    Root {
        all: u64,
        objects: u64,
        is_synced: bool,
        wants_reply: bool,
    },
    Sums {
        range: Range,
        sums: [u64; 16],
    },
    /// The ID and fingerprint of every entry in the range.
    List {
        range: Range,
        items: Vec<(u64, u64)>,
    },
    Want(u64),
    Part {
        fingerprint: u64,
        index: u8,
        count: u8,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    Direct(String),
}

/// The IDs that share their first `digits` hexadecimal digits with `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Range {
    start: u64,
    digits: u8,
}

impl Range {
    const ALL: Self = Self { start: 0, digits: 0 };

    fn ids(self) -> RangeInclusive<u64> {
        let free = u64::MAX.checked_shr(4 * u32::from(self.digits)).unwrap_or(0);
        self.start & !free..=self.start | free
    }

    /// The 16 parts of a range that has more than one ID.
    fn parts(self) -> impl Iterator<Item = Self> {
        (0..16).filter(move |_| self.digits < 16).map(move |digit: u64| Self {
            start: self.ids().start() | digit << (60 - 4 * self.digits),
            digits: self.digits + 1,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Describe(Range),
    Want(u64),
    Send(u64),
}

#[derive(Debug, Default)]
pub(super) struct EntrySync {
    replica: Replica,
    attributes: String,
    queue: VecDeque<(SocketAddr, Work)>,
    queued: BTreeSet<(SocketAddr, Work)>,
    news: BTreeSet<u64>,
    send_at: Option<Instant>,
    /// When to ask peers next. `None` once this run has had the same table as a peer.
    ask_at: Option<Instant>,
    /// The peers that were not synced either.
    unsynced: BTreeSet<SocketAddr>,
    /// By fingerprint, with the time of the last part.
    partial: BTreeMap<u64, (Instant, BTreeMap<u8, Vec<u8>>)>,
    inbox: VecDeque<(NodeId, String)>,
}

impl EntrySync {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.send_at.into_iter().chain(self.ask_at).min()
    }

    pub(super) fn forget(&mut self, id: NodeId) {
        self.replica.entries.remove(&Key::Node(id));
    }

    fn enqueue(&mut self, to: SocketAddr, work: Work, now: Instant) {
        // The next comparison finds whatever does not fit.
        if self.queue.len() < QUEUE_MAX && self.queued.insert((to, work)) {
            self.queue.push_back((to, work));
            self.send_at.get_or_insert(now);
        }
    }

    fn is_serving(&self, peer: SocketAddr) -> bool {
        self.queued
            .range((peer, Work::Describe(Range::ALL))..)
            .next()
            .is_some_and(|request| request.0 == peer)
    }

    fn sum(&self, range: Range) -> u64 {
        self.replica.entries.fingerprints(range.ids()).fold(0, |sum, print| sum ^ print.1)
    }

    fn root(&self, wants_reply: bool) -> Note {
        let Replica { entries, is_synced } = &self.replica;
        Note::Root {
            all: entries.digest(),
            objects: entries.objects_digest(),
            is_synced: *is_synced,
            wants_reply,
        }
    }

    fn notes(&self, work: Work) -> Vec<Note> {
        match work {
            Work::Want(id) => vec![Note::Want(id)],
            Work::Describe(range) => {
                let items = Vec::from_iter(
                    self.replica.entries.fingerprints(range.ids()).take(LIST_MAX + 1),
                );
                if items.len() <= LIST_MAX {
                    return vec![Note::List { range, items }];
                }
                let mut sums = [0; 16];
                sums.iter_mut().zip(range.parts()).for_each(|(sum, part)| *sum = self.sum(part));
                vec![Note::Sums { range, sums }]
            }
            Work::Send(id) => {
                let Some((fingerprint, entry)) = self.replica.entries.by_id(id) else {
                    return Vec::new();
                };
                let bytes = entry.encode();
                let count = u8::try_from(bytes.len().div_ceil(MESSAGE_LEN_MAX)).unwrap_or(u8::MAX);
                let parts = (0..count).zip(bytes.chunks(MESSAGE_LEN_MAX));
                parts
                    .map(|(index, part)| Note::Part {
                        fingerprint: *fingerprint,
                        index,
                        count,
                        bytes: part.to_vec(),
                    })
                    .collect()
            }
        }
    }

    /// Adds a part, and returns the encoded entry once it is complete. Parts are kept across
    /// retransmissions, so that a long entry arrives despite loss.
    fn assemble(
        &mut self,
        fingerprint: u64,
        (index, count): (u8, u8),
        bytes: Vec<u8>,
        now: Instant,
    ) -> Option<Vec<u8>> {
        let (_, mut parts) =
            self.partial.remove(&fingerprint).unwrap_or_else(|| (now, BTreeMap::new()));
        parts.insert(index, bytes);
        if parts.len() >= usize::from(count) {
            return Some(parts.into_values().flatten().collect());
        }
        if self.partial.len() >= PARTIAL_MAX {
            let oldest = *self.partial.iter().min_by_key(|(_, (at, _))| *at)?.0;
            self.partial.remove(&oldest);
        }
        self.partial.insert(fingerprint, (now, parts));
        None
    }
}

impl Gossip {
    /// Adds this node's objects and attributes to the table. The first call starts replication.
    pub fn contribute(&mut self, own: &Contribution, now: Instant) {
        self.advance(now);
        let sync = self
            .entry_sync
            .get_or_insert_with(|| EntrySync { ask_at: Some(now), ..EntrySync::default() });
        sync.replica.is_synced |= own.was_synced;
        sync.attributes.clone_from(&own.attributes);
        let new = [&own.objects, &own.links].map(|own| own.differing(&sync.replica.entries));
        let new = Vec::from_iter(new.into_iter().flatten().cloned());
        for entry in new {
            self.merge_entry(entry);
        }
        self.write_attributes();
    }

    /// Makes the updates of the table due that are waiting for their batch.
    pub(crate) fn hurry_news(&mut self, now: Instant) {
        if let Some(at) = self.entry_sync.as_mut().and_then(|sync| sync.send_at.as_mut()) {
            *at = now;
        }
    }

    /// Returns this node's view of the table, if it replicates one.
    pub fn replica(&self) -> Option<&Replica> {
        self.entry_sync.as_ref().map(|sync| &sync.replica)
    }

    /// Sends a message of at most [`MESSAGE_LEN_MAX`] bytes to a node, once and unreliably.
    pub fn send_direct(&mut self, to: NodeId, text: String) {
        let record = self.store.get(to).map(|stored| &stored.record);
        match record
            .filter(|record| replicates_entries(&record.software) && text.len() <= MESSAGE_LEN_MAX)
        {
            Some(record) => self.send_notes(record.address(), vec![Note::Direct(text)]),
            None => self.counters.overflowed += 1,
        }
    }

    /// Returns the oldest direct message and its sender.
    pub fn poll_direct(&mut self) -> Option<(NodeId, String)> {
        self.entry_sync.as_mut()?.inbox.pop_front()
    }

    /// Compares the table with that of a random member.
    pub(super) fn start_entry_sync(&mut self) {
        if self.entry_sync.is_some() {
            let peers = self.replicating_peers().into_iter().sample(&mut self.rng, 1);
            self.send_root(&peers, self.awaits_seed());
        }
    }

    /// Runs the timers: the requests after a start, the updates and the queue.
    pub(super) fn tend_entries(&mut self) {
        let now = self.now;
        if self
            .entry_sync
            .as_mut()
            .is_some_and(|sync| sync.ask_at.take_if(|at| *at <= now).is_some())
        {
            self.ask_for_entries();
        }
        if self
            .entry_sync
            .as_mut()
            .is_some_and(|sync| sync.send_at.take_if(|at| *at <= now).is_some())
        {
            self.spread_entries();
            self.send_burst();
        }
    }

    /// Starts the initial sync of the table as soon as the members are known.
    pub(super) fn hurry_entries(&mut self) {
        if let Some(at) = self.entry_sync.as_mut().and_then(|sync| sync.ask_at.as_mut()) {
            *at = self.now;
        }
    }

    fn ask_for_entries(&mut self) {
        let mut peers = self.replicating_peers();
        let may_begin = self.is_informed() && !self.awaits_seed();
        let Some(sync) = &mut self.entry_sync else { return };
        peers.retain(|peer| !sync.unsynced.contains(peer));
        if may_begin && peers.is_empty() {
            sync.replica.is_synced = true;
            return;
        }
        sync.ask_at = Some(self.now + RETRY);
        // A large table comes from one peer at a time.
        let count = if sync.unsynced.is_empty() { 1 } else { FANOUT };
        let peers = peers.into_iter().sample(&mut self.rng, count);
        self.send_root(&peers, true);
    }

    /// Whether a seed may have objects that this node has never had. A node that is its own seed may be
    /// the first one, and so may one whose seeds all answer and are new too.
    fn awaits_seed(&self) -> bool {
        let is_new = self.replica().is_some_and(|replica| !replica.is_synced);
        if !is_new || self.may_be_first() {
            return false;
        }

        let has_peer = self
            .store
            .iter()
            .any(|stored| stored.record.id != self.local.id && stored.dead_since.is_none());
        // A seed that has become a member is no longer dialled.
        let is_member = |seed| self.replicating_peers().contains(&seed);

        !(has_peer && self.seeds.silent().all(is_member))
    }

    fn may_be_first(&self) -> bool {
        !self.local.has_seeds || self.is_own_seed
    }

    fn spread_entries(&mut self) {
        let Some(sync) = self.entry_sync.as_mut().filter(|sync| !sync.news.is_empty()) else {
            return;
        };
        let news = std::mem::take(&mut sync.news);
        let peers = self.replicating_peers().into_iter().sample(&mut self.rng, FANOUT);
        let Some(sync) = self.entry_sync.as_mut().filter(|_| news.len() <= NEWS_MAX) else {
            return self.send_root(&peers[..peers.len().min(1)], false);
        };
        for peer in peers {
            news.iter().for_each(|id| sync.enqueue(peer, Work::Send(*id), self.now));
        }
    }

    fn send_burst(&mut self) {
        let Some(sync) = &mut self.entry_sync else { return };
        let (mut burst, mut len) = (BTreeMap::<SocketAddr, Vec<Note>>::new(), 0);
        while len < BURST_BYTES
            && let Some((to, work)) = sync.queue.pop_front()
        {
            sync.queued.remove(&(to, work));
            let notes = sync.notes(work);
            len += super::codec::encoded_len(&notes);
            burst.entry(to).or_default().extend(notes);
        }
        sync.send_at = (!sync.queue.is_empty()).then_some(self.now + BURST_INTERVAL);
        for (to, notes) in burst {
            self.send_notes(to, notes);
        }
    }

    pub(super) fn receive_note(&mut self, sender: Identity, encoded: &[u8]) -> Result<(), Refused> {
        let (from, now) = (sender.address, self.now);
        let may_be_first = self.may_be_first();
        let Some(sync) = &mut self.entry_sync else { return Ok(()) };
        match postcard::from_bytes(encoded).map_err(|_| Refused::Malformed)? {
            Note::Root { all, objects, is_synced, wants_reply } => {
                let Replica { entries, is_synced: own } = &mut sync.replica;
                *own |= is_synced && objects == entries.objects_digest();
                if all != entries.digest() {
                    if !sync.is_serving(from) {
                        sync.enqueue(from, Work::Describe(Range::ALL), now);
                    }
                } else if is_synced {
                    sync.ask_at = None;
                }
                // The sender of a request may await a seed, which only a first node can disregard.
                if !is_synced
                    && (!wants_reply || may_be_first)
                    && sync.ask_at.is_some()
                    && sync.unsynced.len() < self.config.nodes_max
                    && sync.unsynced.insert(from)
                    && sync.unsynced.len() <= FANOUT
                {
                    // That peer has nothing to send, so a small new cluster need not wait for it.
                    sync.ask_at = Some(now);
                }
                if wants_reply {
                    self.send_root(&[from], false);
                }
            }
            Note::Sums { range, sums } => {
                for (part, sum) in range.parts().zip(sums) {
                    if sync.sum(part) != sum {
                        sync.enqueue(from, Work::Describe(part), now);
                    }
                }
            }
            Note::List { range, items } => {
                let mut theirs = BTreeMap::from_iter(items);
                let entries = sync.replica.entries.clone();
                // The receiver of a stale entry responds with its own.
                for (id, fingerprint) in entries.fingerprints(range.ids()) {
                    if theirs.remove(&id) != Some(fingerprint) {
                        sync.enqueue(from, Work::Send(id), now);
                    }
                }
                theirs.into_keys().for_each(|id| sync.enqueue(from, Work::Want(id), now));
            }
            Note::Want(id) => sync.enqueue(from, Work::Send(id), now),
            Note::Part { index, count, .. } if index >= count || count > PARTS_MAX => {
                return Err(Refused::Malformed);
            }
            Note::Part { fingerprint, index, count, bytes } => {
                let Some(bytes) = sync.assemble(fingerprint, (index, count), bytes, now) else {
                    return Ok(());
                };
                let entry = postcard::from_bytes(&bytes)
                    .ok()
                    .filter(|_| entries::hash(&bytes) == fingerprint);
                return self.receive_entry(from, Arc::new(entry.ok_or(Refused::Malformed)?));
            }
            Note::Direct(_) if sync.inbox.len() >= INBOX_MAX => return Err(Refused::RateLimited),
            Note::Direct(text) => sync.inbox.push_back((sender.id, text)),
        }
        Ok(())
    }

    fn receive_entry(&mut self, from: SocketAddr, entry: Arc<Entry>) -> Result<(), Refused> {
        // Attributes require their node's record.
        if matches!(entry.key(), Key::Node(id) if self.store.get(*id).is_none()) {
            return Ok(());
        }
        let (id, is_own) = (entries::id_of(entry.key()), *entry.key() == Key::Node(self.local.id));
        match (self.merge_entry(entry), &mut self.entry_sync) {
            (Merge::Rejected, _) => return Err(Refused::Oversize),
            (Merge::Stale, Some(sync)) => sync.enqueue(from, Work::Send(id), self.now),
            // These are the attributes of an earlier run.
            (Merge::Stored(_), _) if is_own => self.write_attributes(),
            (Merge::Stored(_) | Merge::Known | Merge::Stale, _) => {}
        }
        Ok(())
    }

    fn merge_entry(&mut self, entry: Arc<Entry>) -> Merge {
        let Some(sync) = &mut self.entry_sync else { return Merge::Rejected };
        let id = entries::id_of(entry.key());
        let merged = sync.replica.entries.merge(entry);
        if matches!(merged, Merge::Stored(_)) {
            sync.news.insert(id);
            sync.send_at.get_or_insert(self.now + self.config.timing.rumor);
        }
        merged
    }

    fn write_attributes(&mut self) {
        let Some(sync) = self.entry_sync.as_ref().filter(|_| !self.suspended) else { return };
        let key = Key::Node(self.local.id);
        let known = sync.replica.entries.get(&key).map(|entry| &**entry);
        if known.and_then(Entry::value).unwrap_or_default() != sync.attributes {
            let entry = Entry::after(known, key, Some(sync.attributes.clone()), self.local.id);
            if self.merge_entry(Arc::new(entry)) == Merge::Rejected {
                self.counters.overflowed += 1;
            }
        }
    }

    fn replicating_peers(&self) -> Vec<SocketAddr> {
        let live = self
            .store
            .iter()
            .filter(|stored| stored.dead_since.is_none())
            .map(|stored| &stored.record);
        let peers = live.filter(|record| {
            record.id != self.local.id && !record.left && replicates_entries(&record.software)
        });
        peers.map(|record| record.address()).collect()
    }

    /// A node that awaits a seed sends only requests. Other new nodes would conclude that the
    /// cluster has no objects.
    fn send_root(&mut self, peers: &[SocketAddr], wants_reply: bool) {
        if !wants_reply && self.awaits_seed() {
            return;
        }

        for peer in peers {
            let root = self.entry_sync.as_ref().map(|sync| sync.root(wants_reply));
            self.send_notes(*peer, root.into_iter().collect());
        }
    }

    fn send_notes(&mut self, to: SocketAddr, notes: Vec<Note>) {
        let fields = notes.iter().map(Field::note).collect();
        for fields in self.chunks(Message::Extended { fields: Vec::new() }, fields) {
            self.send(to, Message::Extended { fields });
        }
    }
}
