//! The words through which the daemon and the programs coordinate: `struct shared` in `bpf/maps.h`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use aya::maps::MapData;

use super::abi::{CONNECTIONS_MAX, OWNERS, clock_after};
use super::mapped::Mapped;

/// How long after its last heartbeat the programs leave packets to the daemon.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

const ALIVE_UNTIL: usize = 0;
const HANDOVER_UNTIL: usize = 6;
const CHANGES: usize = 9;
const CHANGED: usize = 10;
const OWNED: usize = CHANGED + CONNECTIONS_MAX / 64;

/// The kinds of answers, with the position of their versions.
#[derive(Debug, Clone, Copy)]
pub(super) enum Answers {
    Frontends = 1,
    Verdicts = 3,
}

#[derive(Debug)]
pub(super) struct Shared(Mapped);

impl Shared {
    pub(super) fn new(map: &MapData) -> Result<Self> {
        Mapped::new(map, OWNED + OWNERS).map(Self)
    }

    pub(super) fn beat(&self) {
        self.0[ALIVE_UNTIL].store(clock_after(HEARTBEAT_TIMEOUT), Ordering::Relaxed);
    }

    /// Whether any daemon has sent a heartbeat recently.
    pub(super) fn is_alive(&self) -> bool {
        clock_after(Duration::ZERO) < self.0[ALIVE_UNTIL].load(Ordering::Relaxed)
    }

    /// Makes the programs treat the switch as not ready until a daemon ends the handover.
    pub(super) fn begin_handover(&self) {
        self.0[HANDOVER_UNTIL].store(u64::MAX, Ordering::Relaxed);
    }

    /// Makes them treat it as ready after `delay`.
    pub(super) fn end_handover(&self, delay: Duration) {
        self.0[HANDOVER_UNTIL].store(clock_after(delay), Ordering::Relaxed);
    }

    /// Returns the version that the programs wait for, which is never zero. If the answers
    /// `are_outdated`, that is a new one, and the switch decides until it is applied.
    pub(super) fn wanted(&self, answers: Answers, are_outdated: bool) -> u64 {
        let wanted = &self.0[answers as usize];
        let version = (wanted.load(Ordering::Relaxed) + u64::from(are_outdated)).max(1);
        wanted.store(version, Ordering::SeqCst);
        version
    }

    /// `None` says that the map is incomplete.
    pub(super) fn set_applied(&self, answers: Answers, version: Option<u64>) {
        self.0[answers as usize + 1].store(version.unwrap_or(0), Ordering::SeqCst);
    }

    /// Advances after each update of [`Shared::changed`].
    pub(super) fn changes(&self) -> u64 {
        self.0[CHANGES].load(Ordering::Acquire)
    }

    /// One bit for each connection whose state has changed.
    pub(super) fn changed(&self) -> &[AtomicU64] {
        &self.0[CHANGED..OWNED]
    }
}
