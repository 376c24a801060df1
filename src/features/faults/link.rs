//! One fault's decisions on the packets from one end to another. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::faults::Effect;
use blake2::{Blake2s256, Digest as _};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// How much longer a reordered packet takes.
const REORDER_DELAY: Duration = Duration::from_millis(10);
/// The longest wait in the queue of a rate limit.
const QUEUE_MAX: Duration = Duration::from_millis(100);
/// What that queue holds at any rate, so that TCP can recover from a loss without a timeout.
const QUEUE_LEN_MIN: usize = 6000;

#[derive(Debug)]
pub(crate) struct Link {
    /// The names of the ends.
    title: String,
    packets: u64,
    /// One sequence per IP protocol, so that a stray ICMP message does not shift the losses of a test.
    randoms: BTreeMap<Option<u8>, StdRng>,
    /// When the rate limit has passed the packets so far.
    busy_until: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Decision {
    Spare,
    Lose,
    Change(Change),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Change {
    pub(crate) delay: Duration,
    pub(crate) is_duplicated: bool,
    /// Selects the bit to flip.
    pub(crate) damage: Option<u32>,
}

impl Link {
    pub(crate) fn new(from: &str, to: &str) -> Self {
        let title = format!("{from} {to}");
        Self { title, packets: 0, randoms: BTreeMap::new(), busy_until: None }
    }

    pub(crate) fn decide(
        &mut self,
        effect: &Effect,
        protocol: Option<u8>,
        len: usize,
        now: Instant,
    ) -> Decision {
        self.packets += 1;
        if effect.first.is_some_and(|first| self.packets > first) {
            return Decision::Spare;
        }

        let random = self.randoms.entry(protocol).or_insert_with(|| {
            let name = format!("{} {} {protocol:?}", effect.seed, self.title);
            StdRng::from_seed(Blake2s256::digest(name).into())
        });
        // Each packet draws the same numbers, so that adding a delay leaves the losses as they are.
        let [loss, duplicate, reorder, corrupt, jitter] = [(); 5].map(|()| random.random::<f64>());
        let bit = random.random();

        if loss < effect.loss {
            return Decision::Lose;
        }
        let Some(queued) = self.enqueue(effect.rate_bps, len, now) else { return Decision::Lose };

        let mut delay = queued + Duration::from_micros(effect.delay_us);
        delay += Duration::from_micros(effect.jitter_us).mul_f64(jitter);
        if reorder < effect.reorder {
            delay += REORDER_DELAY;
        }
        Decision::Change(Change {
            delay,
            is_duplicated: duplicate < effect.duplicate,
            damage: (corrupt < effect.corrupt).then_some(bit),
        })
    }

    /// Returns how long the rate limit takes to pass a packet, unless its queue is full.
    fn enqueue(&mut self, rate_bps: Option<u64>, len: usize, now: Instant) -> Option<Duration> {
        let Some(rate_bps) = rate_bps else { return Some(Duration::ZERO) };
        let time_for = |len: usize| Duration::from_nanos(len as u64 * 8_000_000_000 / rate_bps);

        let start = self.busy_until.map_or(now, |until| until.max(now));
        if start > now + QUEUE_MAX.max(time_for(QUEUE_LEN_MIN)) {
            return None;
        }

        let end = start + time_for(len);
        self.busy_until = Some(end);
        Some(end - now)
    }
}
