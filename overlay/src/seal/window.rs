//! The anti-replay window: each counter of a session is accepted once, with limited reordering.

/// Maximum distance behind the highest counter. A sender uses one counter for all receivers, so
/// this is how many datagrams it can send while one is in flight: two seconds at 1000 per second.
pub(crate) const WINDOW: u64 = 2048;

/// A sliding window over one session's counters. Most sessions send rarely, so the bitmap is sparse
/// and stores only non-zero words.
#[derive(Debug, Clone)]
pub(crate) struct Window {
    /// Lower counters are too old.
    floor: u64,
    /// One more than the highest counter seen.
    next: u64,
    /// Word index (counter / 64) and bitmap of seen counters, in ascending order.
    seen: Vec<(u64, u64)>,
}

/// The classification of a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Not seen before.
    Fresh,
    /// A replay.
    Seen,
    /// Behind the window.
    Old,
    /// Sent before the session was proven live.
    Early,
}

impl Window {
    /// Creates a window that rejects counters below `floor`.
    pub(crate) fn new(floor: u64) -> Self {
        Self { floor, next: floor, seen: Vec::new() }
    }

    /// Classifies a counter without recording it, before its datagram is authenticated.
    pub(crate) fn judge(&self, counter: u64) -> Verdict {
        // A real sender never reaches `u64::MAX`, and `mark` would overflow on it.
        if counter == u64::MAX || counter.saturating_add(WINDOW) < self.next {
            Verdict::Old
        } else if counter < self.floor {
            Verdict::Early
        } else if counter < self.next && self.bit(counter) {
            Verdict::Seen
        } else {
            Verdict::Fresh
        }
    }

    /// Marks a counter as seen. It must be fresh.
    pub(crate) fn mark(&mut self, counter: u64) {
        if counter >= self.next {
            self.next = counter + 1;
            let oldest = self.next.saturating_sub(WINDOW) / 64;
            let old = self.seen.iter().take_while(|(word, _)| *word < oldest).count();
            self.seen.drain(..old);
        }
        let bit = 1 << (counter % 64);
        match self.place(counter) {
            Ok(ix) => self.seen[ix].1 |= bit,
            Err(ix) => self.seen.insert(ix, (counter / 64, bit)),
        }
    }

    /// Rejects counters below `floor` from now on.
    pub(crate) fn raise(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
    }

    fn bit(&self, counter: u64) -> bool {
        self.place(counter).is_ok_and(|ix| self.seen[ix].1 >> (counter % 64) & 1 == 1)
    }

    /// Returns the index of a counter's word, or its insertion point.
    fn place(&self, counter: u64) -> Result<usize, usize> {
        self.seen.binary_search_by_key(&(counter / 64), |(word, _)| *word)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn window_boundaries() {
        let mut window = Window::new(10);
        assert_eq!(window.judge(9), Verdict::Early);
        assert_eq!(window.judge(10), Verdict::Fresh);
        window.mark(10);
        assert_eq!(window.judge(10), Verdict::Seen);
        window.mark(10 + WINDOW);
        assert_eq!(window.judge(10), Verdict::Old);
        assert_eq!(window.judge(11), Verdict::Fresh);
        assert_eq!(window.judge(u64::MAX), Verdict::Old);
        window.mark(u64::MAX - 1);
        assert_eq!(window.judge(11), Verdict::Old);
        assert_eq!(window.judge(u64::MAX - 1), Verdict::Seen);
        assert_eq!(window.judge(u64::MAX - 2), Verdict::Fresh);
        assert_eq!(window.judge(u64::MAX), Verdict::Old);
    }

    proptest! {
        /// Compares the window with a set of all accepted counters.
        #[test]
        fn replays_are_rejected_and_recent_counters_accepted(
            steps in proptest::collection::vec((0_u64..6, 0_u64..3000), 1..400),
        ) {
            let mut window = Window::new(5);
            let mut accepted = BTreeSet::new();
            let mut top = 5_u64;
            for (kind, by) in steps {
                let counter = match kind {
                    0 => top + by,
                    1 | 2 => top + by % 4,
                    _ => top.saturating_sub(by),
                };
                let fresh = window.judge(counter) == Verdict::Fresh;
                let recent = counter >= 5 && counter + WINDOW > top;
                if fresh {
                    prop_assert!(!accepted.contains(&counter));
                    window.mark(counter);
                    accepted.insert(counter);
                    top = top.max(counter);
                } else {
                    prop_assert!(!recent || accepted.contains(&counter), "{counter} below {top}");
                }
            }
        }
    }
}
