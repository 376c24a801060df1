//! Per-destination UDP GSO (`UDP_SEGMENT`) state, with fallback and retry.
//!
//! Support depends on the route. Before Linux 6.11, devices without checksum offload reject GSO
//! sends, as does every route with an IPsec policy (EIO, `udp_send_skb`, `net/ipv4/udp.c`). Routes
//! and devices change, so a rejection disables GSO for one destination only, with exponential
//! backoff from 10 s to 10 min. Peers behind other devices are unaffected, and a retry costs one
//! system call.
//!
//! Each worker has its own [`SendOffload`]. Without fallbacks, a send only checks that a map is
//! empty; the clock is read only for destinations in fallback. [`Fallbacks`] publishes changes to
//! the control plane.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;

use crate::udp::Capabilities;

/// Initial backoff after a rejected GSO send.
pub const PAUSE_MIN: Duration = Duration::from_secs(10);

/// Maximum backoff.
pub const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Maximum number of tracked destinations, above the default node limit of gossip. On overflow the
/// map is cleared, which costs one retry per destination.
const LOST_MAX: usize = 8192;

/// One worker's UDP GSO state.
#[derive(Debug)]
pub struct SendOffload {
    /// Whether the kernel supports UDP GSO.
    available: bool,
    lost: HashMap<SocketAddr, Pause, FixedState>,
    fallbacks: Arc<Fallbacks>,
}

#[derive(Debug, Clone, Copy)]
struct Pause {
    len: Duration,
    until: Instant,
}

/// One worker's GSO fallbacks, shared with the control plane.
#[derive(Debug, Default)]
pub struct Fallbacks {
    count: AtomicU64,
    lost: Mutex<BTreeMap<SocketAddr, Fallback>>,
}

/// A destination for which GSO is temporarily disabled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fallback {
    /// The destination.
    pub to: SocketAddr,
    /// The error from the last attempt.
    pub why: String,
    /// Time of the first rejection.
    pub since: Instant,
    /// Earliest time of the next GSO attempt.
    pub next_try: Instant,
}

impl SendOffload {
    /// Creates the initial state from the probed `capabilities`.
    pub fn new(capabilities: &Capabilities) -> Self {
        Self {
            available: capabilities.send_offload.is_ok(),
            lost: HashMap::default(),
            fallbacks: Arc::default(),
        }
    }

    /// Returns the fallback status for the control plane.
    pub fn fallbacks(&self) -> Arc<Fallbacks> {
        Arc::clone(&self.fallbacks)
    }

    /// Returns whether the next send to `to` should use GSO, possibly as a retry.
    pub fn may_merge(&self, to: SocketAddr, now: impl FnOnce() -> Instant) -> bool {
        if self.lost.is_empty() {
            return self.available;
        }
        self.available && self.lost.get(&to).is_none_or(|pause| now() >= pause.until)
    }

    /// Records a successful GSO send to `to`.
    pub fn regain(&mut self, to: SocketAddr) {
        if !self.lost.is_empty() && self.lost.remove(&to).is_some() {
            self.fallbacks.lock().remove(&to);
        }
    }

    /// Records that the kernel rejected a GSO send to `to` but accepted the individual datagrams.
    pub fn lose(&mut self, to: SocketAddr, error: &io::Error, now: Instant) {
        if self.lost.len() >= LOST_MAX && !self.lost.contains_key(&to) {
            self.lost.clear();
            self.fallbacks.lock().clear();
        }
        let len = match self.lost.get(&to) {
            Some(pause) => (pause.len * 2).min(PAUSE_MAX),
            None => PAUSE_MIN,
        };
        let until = now + len;
        self.lost.insert(to, Pause { len, until });

        self.fallbacks.count.fetch_add(1, Ordering::Relaxed);
        let mut reported = self.fallbacks.lock();
        let since = reported.get(&to).map_or(now, |fallback| fallback.since);
        reported.insert(to, Fallback { to, why: error.to_string(), since, next_try: until });
    }
}

impl Fallbacks {
    /// Returns the number of rejected GSO sends, including retries.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the destinations in fallback, ordered by address.
    pub fn lost(&self) -> Vec<Fallback> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Fallback>> {
        // Each update is a single call, so the map is consistent even if the lock is poisoned.
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offload(available: bool) -> SendOffload {
        let send_offload = if available { Ok(()) } else { Err("no".to_owned()) };
        SendOffload::new(&Capabilities {
            receive_offload: Ok(()),
            send_offload,
            segments_max: 64,
            receive_buffer: 0,
            send_buffer: 0,
        })
    }

    fn to(number: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], number))
    }

    fn refused() -> io::Error {
        io::Error::from_raw_os_error(libc::EIO)
    }

    #[test]
    fn clock_is_not_read_without_fallbacks() {
        assert!(offload(true).may_merge(to(1), || unreachable!()));
        assert!(!offload(false).may_merge(to(1), || unreachable!()));
    }

    #[test]
    fn fallback_is_per_destination_and_ends_on_success() {
        let mut offload = offload(true);
        let start = Instant::now();
        offload.lose(to(1), &refused(), start);
        assert!(offload.may_merge(to(2), || unreachable!()));
        assert!(!offload.may_merge(to(1), || start + PAUSE_MIN - Duration::from_nanos(1)));
        assert!(offload.may_merge(to(1), || start + PAUSE_MIN));
        let reported = offload.fallbacks().lost();
        let expected = Fallback {
            to: to(1),
            why: refused().to_string(),
            since: start,
            next_try: start + PAUSE_MIN,
        };
        assert_eq!(reported, [expected]);

        offload.regain(to(1));
        assert!(offload.may_merge(to(1), || unreachable!()));
        assert_eq!(offload.fallbacks().lost(), []);
        assert_eq!(offload.fallbacks().count(), 1);
    }

    #[test]
    fn retries_back_off_up_to_maximum() {
        let mut offload = offload(true);
        let start = Instant::now();
        let mut now = start;
        for secs in [10, 20, 40, 80, 160, 320, 600, 600, 600] {
            assert!(offload.may_merge(to(1), || now));
            offload.lose(to(1), &refused(), now);
            assert_eq!(offload.fallbacks().lost()[0].since, start);
            now += Duration::from_secs(secs);
            assert!(!offload.may_merge(to(1), || now - Duration::from_nanos(1)), "{secs}");
        }
        assert!(offload.may_merge(to(1), || now));
        offload.regain(to(1));
        offload.lose(to(1), &refused(), now);
        assert!(offload.may_merge(to(1), || now + PAUSE_MIN), "success resets the backoff");
    }

    #[test]
    fn fallback_map_is_bounded() {
        let mut offload = offload(true);
        let now = Instant::now();
        for number in 0..=u16::try_from(LOST_MAX).unwrap() {
            offload.lose(to(number), &refused(), now);
        }
        assert_eq!((offload.lost.len(), offload.fallbacks().lost().len()), (1, 1));
    }
}
