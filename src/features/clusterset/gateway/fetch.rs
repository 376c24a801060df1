//! The transfer of a catalog. Performs no I/O.
//!
//! Heartbeats carry the digest of the index, which lists the digests of the shards. The receiver requests
//! the blobs that differ from its own, and repeats the request for the parts that are lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::wire::{Message, Part};
use crate::catalog::{Published, SHARD_LEN_MAX, SHARDS};
use crate::digest;

/// The number of the blob that follows the shards.
const INDEX: u8 = SHARDS;

/// It fits the smallest MTU of IPv6, and the longest shard needs at most 32.
const PART_LEN: usize = 1100;

/// Maximum number of blobs in transit.
const WINDOW: usize = 6;
const RETRY: Duration = Duration::from_millis(500);
/// How long a fetched shard counts as stored before the table confirms it.
const STORING_TIME: Duration = Duration::from_secs(3);

/// The sender's blobs, each with its digest.
#[derive(Debug, Default)]
pub(super) struct Blobs {
    source: Arc<Published>,
    blobs: Vec<(u64, Arc<[u8]>)>,
}

impl Blobs {
    pub(super) fn set(&mut self, published: &Arc<Published>) {
        if Arc::ptr_eq(&self.source, published) {
            return;
        }
        let with_digest = |bytes: Arc<[u8]>| (digest(&bytes), bytes);
        self.blobs =
            published.shards.iter().map(|shard| with_digest(Arc::clone(shard).into())).collect();
        let index = self.blobs.iter().flat_map(|(digest, _)| digest.to_be_bytes()).collect();
        self.blobs.push(with_digest(index));
        self.source = Arc::clone(published);
    }

    pub(super) fn root(&self) -> Option<u64> {
        self.blobs.get(usize::from(INDEX)).map(|(digest, _)| *digest)
    }

    pub(super) fn parts(&self, blob: u8, wanted: u32) -> Vec<Part> {
        let Some((digest, bytes)) = self.blobs.get(usize::from(blob)) else { return Vec::new() };
        let count = u8::try_from(bytes.len().div_ceil(PART_LEN).max(1)).unwrap_or(u8::MAX);
        let part = |index: u8| {
            let bytes = bytes.chunks(PART_LEN).nth(index.into()).unwrap_or_default().to_vec();
            Part { blob, digest: *digest, count, index, bytes }
        };
        // The request may be for an earlier, longer version, so the first part always follows.
        (0..count).filter(|index| *index == 0 || wanted >> index & 1 == 1).map(part).collect()
    }
}

#[derive(Debug, Default)]
struct Transfer {
    requested: Option<Instant>,
    digest: u64,
    parts: BTreeMap<u8, Vec<u8>>,
}

/// The receiver.
#[derive(Debug, Default)]
pub(super) struct Fetcher {
    /// The sender's digests, as far as they are known.
    index: Vec<u64>,
    transfers: BTreeMap<u8, Transfer>,
    fetched: BTreeMap<u8, (u64, Instant)>,
}

impl Fetcher {
    /// Returns the requests that are due, given the sender's `root` and the digests of the `stored` shards.
    pub(super) fn requests(&mut self, root: u64, stored: &[u64], now: Instant) -> Vec<Message> {
        self.fetched.retain(|_, (_, at)| now < *at + STORING_TIME);
        let index = Vec::from_iter(self.index.iter().flat_map(|digest| digest.to_be_bytes()));
        let differs = |(blob, (theirs, stored)): &(u8, (&u64, &u64))| {
            self.fetched.get(blob).map_or(**stored, |(digest, _)| *digest) != **theirs
        };
        let shards = (0..).zip(self.index.iter().zip(stored)).filter(differs).map(|(blob, _)| blob);
        let needed =
            Vec::from_iter((digest(&index) != root).then_some(INDEX).into_iter().chain(shards));
        self.transfers.retain(|blob, _| needed.contains(blob));
        // Under constant change, no shard may wait behind those with lower numbers.
        let (recent, others): (Vec<_>, _) =
            needed.into_iter().partition(|blob| self.fetched.contains_key(blob));
        for blob in others.into_iter().chain(recent) {
            if self.transfers.len() < WINDOW {
                self.transfers.entry(blob).or_default();
            }
        }
        let due = self
            .transfers
            .iter_mut()
            .filter(|(_, transfer)| transfer.requested.is_none_or(|at| at + RETRY <= now));
        let request = |(blob, transfer): (&u8, &mut Transfer)| {
            transfer.requested = Some(now);
            let parts =
                transfer.parts.keys().fold(u32::MAX, |missing, index| missing & !(1 << index));
            Message::Want { blob: *blob, parts }
        };
        due.map(request).collect()
    }

    /// Returns a shard once it is complete.
    pub(super) fn receive(&mut self, part: Part, now: Instant) -> Option<(u8, String)> {
        let Part { blob, count, index, bytes, .. } = part;
        let is_valid = index < count.min(32) && bytes.len() <= PART_LEN;
        let transfer = self.transfers.get_mut(&blob).filter(|_| is_valid)?;
        if std::mem::replace(&mut transfer.digest, part.digest) != part.digest {
            transfer.parts.clear();
        }
        transfer.parts.insert(index, bytes);
        if transfer.parts.len() < count.into() {
            return None;
        }
        let bytes = Vec::from_iter(std::mem::take(&mut transfer.parts).into_values().flatten());
        if digest(&bytes) != part.digest || bytes.len() > SHARD_LEN_MAX {
            return None;
        }
        if blob == INDEX {
            let (digests, _) = bytes.as_chunks();
            self.index =
                digests.iter().copied().map(u64::from_be_bytes).take(SHARDS.into()).collect();
            // It may be newer than the last heartbeat, so the next request has to wait.
            return None;
        }
        let text = String::from_utf8(bytes).ok()?;
        self.transfers.remove(&blob);
        self.fetched.insert(blob, (part.digest, now));
        *self.index.get_mut(usize::from(blob))? = part.digest;
        Some((blob, text))
    }
}
