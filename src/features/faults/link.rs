//! One fault's decisions on the packets from one end to another. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::faults::Effect;
use blake2::{Blake2s256, Digest as _};
use serde::{Deserialize, Serialize};

/// How much longer a reordered packet takes.
const REORDER_DELAY: Duration = Duration::from_millis(10);
/// The longest wait in the queue of a rate limit.
const QUEUE_MAX: Duration = Duration::from_millis(100);
/// What that queue holds at any rate, so that TCP can recover from a loss without a timeout.
const QUEUE_LEN_MIN: usize = 6000;

/// Stands for the protocol of a frame that is not IP.
const NOT_IP: u16 = 256;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Link {
    /// The names of the ends.
    title: String,
    /// By IP protocol. Each has its own random sequence, so that a stray ICMP message does not shift the
    /// losses of a test.
    packets: BTreeMap<u16, u64>,
    /// When the rate limit has passed the packets so far.
    #[serde(skip)]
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
    pub(crate) fn new(title: String) -> Self {
        Self { title, packets: BTreeMap::new(), busy_until: None }
    }

    pub(crate) fn decide(
        &mut self,
        effect: &Effect,
        protocol: Option<u8>,
        len: usize,
        now: Instant,
    ) -> Decision {
        let protocol = protocol.map_or(NOT_IP, u16::from);
        let count = self.packets.entry(protocol).or_default();
        *count += 1;
        let number = *count;
        if effect.first.is_some_and(|first| self.packets.values().sum::<u64>() > first) {
            return Decision::Spare;
        }

        // Each packet draws the same numbers, so that adding a delay leaves the losses as they are.
        let name = format!("{} {} {protocol} {number}", effect.seed, self.title);
        let digest = Blake2s256::digest(name);
        let (words, _) = digest.as_chunks();
        let word = |index: usize| u32::from_le_bytes(words[index]);
        let [loss, duplicate, reorder, corrupt, jitter] =
            std::array::from_fn(|index| f64::from(word(index)) / (f64::from(u32::MAX) + 1.0));
        let bit = word(5);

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
