//! A filter of the connections that the switch translates and the kernel does not have.
//!
//! The replies of a Service look like ordinary traffic between pods, but need reverse NAT. The
//! workers therefore set a bit for each translated flow before they forward its first packet. A
//! packet whose bit is set needs a cached flow or goes to the switch. The filter cannot fill up: a
//! collision only moves a connection to userspace.
//!
//! Each word holds 32 bits twice. A sweep clears one half and marks the live flows again, so a live
//! flow always has a bit, and a stale bit lasts for at most two sweeps.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use anyhow::Result;
use aya::maps::MapData;
use vswitch::flows::{FlowTable, Tuple};

use super::abi::{FlowKey, MARK_WORDS};
use super::mapped::Mapped;

const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Debug)]
pub(super) struct Marks {
    words: Mapped,
    /// The number of sweeps. Two at a time would clear both halves.
    sweeps: Mutex<u64>,
}

impl Marks {
    pub(super) fn new(map: &MapData) -> Result<Self> {
        Ok(Self { words: Mapped::new(map, MARK_WORDS)?, sweeps: Mutex::default() })
    }

    /// Marks every connection.
    pub(super) fn set_all(&self) {
        self.words.iter().for_each(|word| word.store(u64::MAX, Ordering::Relaxed));
    }

    pub(super) fn sweep(&self, flows: &FlowTable) {
        let mut sweeps = self.sweeps.lock().unwrap_or_else(PoisonError::into_inner);
        *sweeps += 1;
        let kept = u64::from(u32::MAX) << (*sweeps % 2 * 32);
        for word in self.words.iter().filter(|word| word.load(Ordering::Relaxed) & !kept != 0) {
            word.fetch_and(kept, Ordering::SeqCst);
        }
        flows.report_translated();
    }

    pub(super) fn note(&self, tuple: &Tuple) {
        if let Some(hash) = hash(tuple) {
            self.words[hash >> 5].fetch_or(0x1_0000_0001 << (hash & 31), Ordering::SeqCst);
        }
    }
}

/// Must equal `hash_tuple` in `bpf/lookups.h`. The programs track only TCP and UDP.
pub(super) fn hash(tuple: &Tuple) -> Option<usize> {
    let protocol = FlowKey::of(tuple)?.protocol;
    let end = |(ip, port): (IpAddr, u16)| {
        let address = super::abi::address(ip);
        let words = address.as_chunks().0.iter().copied().map(u32::from_be_bytes);
        let folded = u64::from(words.fold(0, |all, word| all ^ word));
        let hash = (folded << 16 | u64::from(port)).wrapping_mul(GOLDEN);
        hash ^ hash >> 29
    };
    let ends = end(tuple.source).wrapping_add(end(tuple.destination));
    (ends.wrapping_add(protocol.into()).wrapping_mul(GOLDEN) >> 42).try_into().ok()
}
