//! The part of the fast path that the switch's workers call.

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::event::{EventfdFlags, eventfd};
use vswitch::flows::{FlowTable, NatObserver, Tuple};

use super::abi::{CLOSED_WORDS, clock_after};
use super::connections::Connections;
use super::mapped::Mapped;
use super::marks::{Marks, hash};

#[derive(Debug)]
pub(super) struct Observer {
    pub(super) marks: Marks,
    pub(super) connections: Connections,
    closed: Mapped,
    /// Whether the switch has removed a flow, which may be cached.
    has_removal: AtomicBool,
    wake: OwnedFd,
}

impl Observer {
    pub(super) fn new(marks: Marks, connections: Connections, closed: Mapped) -> Result<Self> {
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { marks, connections, closed, has_removal: false.into(), wake })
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
}

impl NatObserver for Observer {
    fn note(&self, tuple: &Tuple) {
        self.marks.note(tuple);
    }

    fn note_removal(&self) {
        if !self.has_removal.swap(true, Ordering::SeqCst) {
            // This fails only if the counter is full, in which case the thread is awake.
            _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
        }
    }

    fn catch_up(&self, flows: &FlowTable, now: Instant) {
        self.connections.catch_up(flows, now);
    }

    fn was_closed(&self, tuple: &Tuple) -> bool {
        let until =
            hash(tuple).map_or(0, |hash| self.closed[hash % CLOSED_WORDS].load(Ordering::Relaxed));
        until != 0 && clock_after(Duration::ZERO) < until
    }
}
