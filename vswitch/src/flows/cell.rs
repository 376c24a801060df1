//! A sequence lock: words that can be read without blocking while another thread writes them.
//!
//! A writer makes the sequence number odd, writes, and makes it even again. A reader accepts the
//! words only if it saw the same even number before and after. Writers must be serialized. All
//! words are atomics, so a torn read is detected and discarded, and is never undefined behaviour
//! (Boehm: "Can Seqlocks Get Along with Programming Language Memory Models?", MSPC 2012).

use crate::sync::{AtomicU64, Ordering, fence};

/// `N` words that change together.
#[derive(Debug)]
#[cfg_attr(not(feature = "loom"), derive(zerocopy::FromZeros))]
#[repr(C)]
pub(super) struct Cell<const N: usize> {
    sequence: AtomicU64,
    words: [AtomicU64; N],
}

/// A view of a [`Cell`] during a read.
#[derive(Clone, Copy)]
pub(super) struct Words<'c, const N: usize>(&'c [AtomicU64; N]);

impl<const N: usize> Words<'_, N> {
    #[inline]
    pub(super) fn get(self, ix: usize) -> u64 {
        self.0[ix].load(Ordering::Relaxed)
    }
}

impl<const N: usize> Cell<N> {
    /// Returns the epoch and the words, or `None` if a write is in progress.
    pub(super) fn read(&self) -> Option<(u32, [u64; N])> {
        self.read_with(|words| std::array::from_fn(|ix| words.get(ix)))
    }

    /// Returns the epoch and the result of `read`, or `None` if a write overlapped. In that case
    /// `read` may have seen inconsistent words, and its result is discarded.
    #[inline]
    pub(super) fn read_with<T>(&self, read: impl FnOnce(Words<'_, N>) -> T) -> Option<(u32, T)> {
        let before = self.sequence.load(Ordering::Acquire);
        let made = read(Words(&self.words));
        // Order the word loads before the second load of the sequence number.
        fence(Ordering::Acquire);
        let after = self.sequence.load(Ordering::Relaxed);
        (before == after && before & 1 == 0).then(|| (epoch(before), made))
    }

    /// Writes the words and returns the new epoch, which is never 0. Callers must serialize writes.
    pub(super) fn write(&self, words: &[u64; N]) -> u32 {
        let before = self.sequence.load(Ordering::Relaxed);
        self.sequence.store(before + 1, Ordering::Relaxed);
        // Order the odd sequence number before the word stores.
        fence(Ordering::Release);
        for (to, word) in self.words.iter().zip(words) {
            to.store(*word, Ordering::Relaxed);
        }
        // Skip epoch 0, which is reserved.
        let after = if epoch(before + 2) == 0 { before + 4 } else { before + 2 };
        self.sequence.store(after, Ordering::Release);
        epoch(after)
    }
}

#[cfg(feature = "loom")]
impl<const N: usize> Cell<N> {
    pub(super) fn new() -> Self {
        Self { sequence: AtomicU64::new(0), words: std::array::from_fn(|_| AtomicU64::new(0)) }
    }
}

/// The write count. It wraps after four billion writes, long after any reader has finished.
#[inline]
fn epoch(sequence: u64) -> u32 {
    let [.., a, b, c, d] = (sequence >> 1).to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}
