//! Seed addresses for joining the cluster, retried indefinitely with backoff.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::timing::Timing;

/// Maximum number of seed addresses. Additional seeds are not dialled.
pub const SEEDS_MAX: usize = 64;

/// Number of initial dials sent half of `seed_retry` apart, before backoff starts. A node that gets
/// no response soon proceeds alone, and packet loss should not be the cause of that.
const FIRST_DIALS: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Seeds {
    seeds: BTreeMap<SocketAddr, Seed>,
}

#[derive(Debug)]
struct Seed {
    next: Instant,
    pause: Duration,
    unanswered: u32,
    answered: bool,
}

impl Seeds {
    /// Adds a seed to be dialled immediately. Returns `false` if the limit is reached.
    pub(super) fn add(&mut self, address: SocketAddr, timing: &Timing, now: Instant) -> bool {
        let room = self.seeds.len() < SEEDS_MAX || self.seeds.contains_key(&address);
        if room {
            let seed = Seed { next: now, pause: timing.seed_retry, unanswered: 0, answered: false };
            self.seeds.entry(address).or_insert(seed);
        }
        room
    }

    pub(super) fn remove(&mut self, address: SocketAddr) {
        self.seeds.remove(&address);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.seeds.is_empty()
    }

    /// Marks all seeds as not having responded.
    pub(super) fn ask_again(&mut self) {
        for seed in self.seeds.values_mut() {
            seed.answered = false;
        }
    }

    /// The seeds that have answered.
    pub(super) fn answered(&self) -> impl Iterator<Item = SocketAddr> {
        self.that_are(|seed| seed.answered)
    }

    /// The seeds that have not answered.
    pub(super) fn silent(&self) -> impl Iterator<Item = SocketAddr> {
        self.that_are(|seed| !seed.answered)
    }

    fn that_are(&self, what: fn(&Seed) -> bool) -> impl Iterator<Item = SocketAddr> {
        self.seeds.iter().filter(move |(_, seed)| what(seed)).map(|(address, _)| *address)
    }

    /// Returns the seeds to dial now, each with its count of consecutive unanswered dials.
    ///
    /// Seeds for which `is_member` is true are only rescheduled. A node that is `alone` uses a
    /// lower maximum backoff.
    pub(super) fn due(
        &mut self,
        timing: &Timing,
        now: Instant,
        alone: bool,
        is_member: impl Fn(SocketAddr) -> bool,
    ) -> Vec<(SocketAddr, u32)> {
        let mut due = Vec::new();
        let pause_max = if alone { timing.dead_dial } else { timing.seed_retry_max };
        for (address, seed) in self.seeds.iter_mut().filter(|(_, seed)| seed.next <= now) {
            if is_member(*address) {
                seed.next = now + timing.seed_retry_max;
                seed.pause = timing.seed_retry;
                seed.unanswered = 0;
                continue;
            }
            due.push((*address, seed.unanswered));
            seed.unanswered = seed.unanswered.saturating_add(1);
            if seed.unanswered <= FIRST_DIALS {
                seed.next = now + timing.seed_retry / 2;
                continue;
            }
            seed.pause = seed.pause.min(pause_max);
            seed.next = now + seed.pause;
            seed.pause = (seed.pause * 2).min(timing.seed_retry_max);
        }
        due
    }

    /// Records a response from `address`.
    pub(super) fn note_answer(&mut self, address: SocketAddr, timing: &Timing, now: Instant) {
        if let Some(seed) = self.seeds.get_mut(&address) {
            seed.answered = true;
            seed.unanswered = 0;
            seed.pause = timing.seed_retry;
            // Redial soon in case the rest of the exchange is lost.
            seed.next = seed.next.min(now + timing.seed_retry);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.seeds.values().map(|seed| seed.next).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_retried_forever_with_backoff() {
        let (timing, start) = (Timing::default(), Instant::now());
        let mut seeds = Seeds::default();
        let address: SocketAddr = "192.0.2.1:7946".parse().unwrap();
        assert!(seeds.add(address, &timing, start));
        let mut dials = Vec::new();
        while dials.len() < 17 {
            let now = seeds.poll_timeout().unwrap();
            assert_eq!(seeds.due(&timing, now, false, |_| false).len(), 1);
            dials.push((now - start).as_millis() / 100);
        }
        assert_eq!(dials[..9], [0, 5, 10, 15, 20, 25, 30, 35, 40]);
        assert_eq!(dials[9..], [50, 70, 110, 190, 350, 650, 950, 1250]);
        seeds.note_answer(address, &timing, start + Duration::from_secs(125));
        let now = seeds.poll_timeout().unwrap();
        assert_eq!(now, start + Duration::from_secs(126));
        assert_eq!(seeds.due(&timing, now, false, |_| true), []);
        assert_eq!(seeds.poll_timeout(), Some(now + timing.seed_retry_max));
        assert_eq!(seeds.answered().collect::<Vec<_>>(), [address]);
        assert_eq!(seeds.silent().count(), 0);
    }

    #[test]
    fn seed_count_is_limited() {
        let (timing, now) = (Timing::default(), Instant::now());
        let mut seeds = Seeds::default();
        for port in 1..=64 {
            assert!(seeds.add(SocketAddr::from(([192, 0, 2, 1], port)), &timing, now));
        }
        assert!(!seeds.add(SocketAddr::from(([192, 0, 2, 1], 65)), &timing, now));
    }
}
