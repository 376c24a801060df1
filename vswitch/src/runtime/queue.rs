//! Source ordering and worker priority.
//!
//! A source whose last batch was small probably has another small one, such as a request, response
//! or acknowledgment. These are cheap and latency-sensitive, so they are served before large
//! batches. No source starves, because each ready source has a turn in every loop iteration.
//!
//! A worker becomes urgent ([`crate::runtime::slice`]) when small batches are being delayed: either
//! small and large batches are ready together, or it has only small batches and loses the CPU.
//! Large batches alone are not urgent, because a delay just makes the next batch larger.
//!
//! The caller supplies the time.

use std::time::{Duration, Instant};

use crate::frame::Frame;

/// Maximum bytes in a small batch.
pub const SMALL_BYTES_MAX: usize = 8192;

/// Maximum packets in a small batch.
pub const SMALL_PACKETS_MAX: u64 = 16;

/// Maximum time that a worker stays urgent. It spans many scheduler slices, so that the priority
/// does not change on every iteration.
pub const URGENT_FOR: Duration = Duration::from_millis(50);

/// A worker that lost the CPU stays urgent for this multiple of the time lost. CPU-bound tasks take
/// whole slices repeatedly, whereas the effect of a brief kernel thread wears off quickly.
pub const URGENT_PER_LOSS: u32 = 16;

/// Whether a batch exceeds the limits of a small batch.
pub fn is_bulky(batch: &[Frame]) -> bool {
    let bytes: usize = batch.iter().map(Frame::len).sum();
    bytes > SMALL_BYTES_MAX || batch.iter().map(Frame::packets).sum::<u64>() > SMALL_PACKETS_MAX
}

/// Tracks whether small batches were recently delayed.
#[derive(Debug, Default)]
pub struct Urgency {
    until: Option<Instant>,
}

impl Urgency {
    /// Records that a small batch was ready together with a large one at `now`.
    pub fn note(&mut self, now: Instant) {
        self.until = Some(now + URGENT_FOR);
    }

    /// Records that the worker lost the CPU for `lost`, ending at `now`.
    pub fn note_loss(&mut self, lost: Duration, now: Instant) {
        self.until = self.until.max(Some(now + URGENT_FOR.min(lost * URGENT_PER_LOSS)));
    }

    /// Whether the worker is urgent at `now`.
    pub fn is_urgent(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Gso, GsoKind, Pool};

    fn frame(len: usize, packets: u16) -> Frame {
        let mut frame = Pool::new(1).take().unwrap();
        assert!(frame.append(&vec![0; len]));
        frame.meta.gso = Some(Gso { kind: GsoKind::Udp, size: 1, segments: packets });
        frame
    }

    #[test]
    fn many_bytes_or_many_packets_are_bulky() {
        assert!(!is_bulky(&[]));
        assert!(!is_bulky(&[frame(1500, 1), frame(1500, 1)]));
        assert!(is_bulky(&[frame(60_000, 1)]));
        assert!(is_bulky(&[frame(5000, 1), frame(5000, 1)]));
        assert!(is_bulky(&[frame(1000, 17)]));
    }

    #[test]
    fn urgency_expires_after_last_delay() {
        let (mut urgency, start) = (Urgency::default(), Instant::now());
        assert!(!urgency.is_urgent(start));
        urgency.note(start);
        assert!(urgency.is_urgent(start + URGENT_FOR / 2));
        urgency.note(start + URGENT_FOR / 2);
        assert!(urgency.is_urgent(start + URGENT_FOR));
        assert!(!urgency.is_urgent(start + 2 * URGENT_FOR));
    }

    #[test]
    fn urgency_is_proportional_to_lost_time() {
        let start = Instant::now();
        let [short, long] = [Duration::from_micros(200), Duration::from_millis(3)];
        let mut urgency = Urgency::default();
        urgency.note_loss(short, start);
        assert!(urgency.is_urgent(start + short));
        assert!(!urgency.is_urgent(start + URGENT_FOR / 4));
        urgency.note_loss(long, start);
        urgency.note_loss(short, start);
        assert!(
            urgency.is_urgent(start + URGENT_FOR / 2),
            "a short loss does not shorten the urgent period"
        );
        assert!(!urgency.is_urgent(start + URGENT_FOR));
    }
}
