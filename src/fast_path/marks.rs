//! A filter of the connections that the switch translates.
//!
//! The replies of a Service look like ordinary traffic between pods, but need reverse NAT. The
//! workers therefore set a bit for each translated flow before they forward its first packet. A
//! packet whose bit is set needs a cached flow or goes to the switch. The filter cannot fill up: a
//! collision only moves a connection to userspace.
//!
//! Each word holds 32 bits twice. A sweep clears one half and marks the live flows again, so a live
//! flow always has a bit, and a stale bit lasts for at most two sweeps.

use std::net::IpAddr;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use aya::maps::MapData;
use rustix::event::{EventfdFlags, eventfd};
use vswitch::flows::{FlowTable, NatObserver, Tuple};

use super::abi::{FlowKey, MARK_WORDS};
use super::mapped::Mapped;

const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Debug)]
pub(super) struct Marks {
    words: Mapped,
    /// Whether the switch has removed a flow, which may be cached.
    has_removal: AtomicBool,
    /// Wakes the cache thread.
    wake: OwnedFd,
}

impl Marks {
    pub(super) fn new(map: &MapData) -> Result<Self> {
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { words: Mapped::new(map, MARK_WORDS)?, has_removal: false.into(), wake })
    }

    /// The eventfd that the cache thread waits for.
    pub(super) fn wake(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }

    pub(super) fn has_removal(&self) -> bool {
        self.has_removal.load(Ordering::SeqCst)
    }

    /// Call this before checking all cached flows.
    pub(super) fn clear_removal(&self) {
        self.has_removal.store(false, Ordering::SeqCst);
    }

    /// Adds the marks of a previous daemon.
    pub(super) fn inherit(&self, previous: &Self) {
        for (word, old) in self.words.iter().zip(previous.words.iter()) {
            word.fetch_or(old.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// Runs sweep number `round`.
    pub(super) fn sweep(&self, round: u64, flows: &FlowTable) {
        let kept = u64::from(u32::MAX) << (round % 2 * 32);
        for word in self.words.iter().filter(|word| word.load(Ordering::Relaxed) & !kept != 0) {
            word.fetch_and(kept, Ordering::SeqCst);
        }
        flows.report_translated();
    }
}

impl NatObserver for Marks {
    fn note(&self, tuple: &Tuple) {
        let Some(key) = FlowKey::of(tuple) else { return };
        let hash = hash(tuple, key.protocol);
        if let Some(word) = usize::try_from(hash >> 5).ok().and_then(|ix| self.words.get(ix)) {
            word.fetch_or(0x1_0000_0001 << (hash & 31), Ordering::SeqCst);
        }
    }

    fn note_removal(&self) {
        if !self.has_removal.swap(true, Ordering::SeqCst) {
            // This fails only if the counter is full, in which case the thread is awake.
            _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
        }
    }
}

/// Must equal `hash_tuple` in `bpf/programs.c`.
fn hash(tuple: &Tuple, protocol: u32) -> u64 {
    let end = |(ip, port): (IpAddr, u16)| {
        let address = super::abi::address(ip);
        let words = address.as_chunks().0.iter().copied().map(u32::from_be_bytes);
        let folded = u64::from(words.fold(0, |all, word| all ^ word));
        let hash = (folded << 16 | u64::from(port)).wrapping_mul(GOLDEN);
        hash ^ hash >> 29
    };
    let ends = end(tuple.source).wrapping_add(end(tuple.destination));
    ends.wrapping_add(protocol.into()).wrapping_mul(GOLDEN) >> 42
}
