//! Transport messages (WireGuard paper, §5.4.6). Any number of threads can use one pair of keys.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use super::{Key, OVERHEAD, Rejection};

pub(super) const TRANSPORT: u8 = 4;

/// The replay window has this many blocks. Workers send in any order, so it spans many batches.
const BLOCKS: usize = 512;
const BLOCK_LEN: u64 = 32;
/// The window stores block numbers in 32 bits. Keys expire long before they get this far.
const MESSAGES_MAX: u64 = BLOCK_LEN << 32;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub(super) struct Header {
    kind: U32,
    pub(super) receiver: U32,
    counter: U64,
}

/// The numbers by which the two sides name a handshake and its keys.
#[derive(Clone, Copy)]
pub(super) struct Indexes {
    pub(super) own: U32,
    pub(super) peer: U32,
}

/// The result of one handshake.
pub(super) struct Keys {
    pub(super) indexes: Indexes,
    pub(super) created: Instant,
    sending: LessSafeKey,
    receiving: LessSafeKey,
    next_counter: AtomicU64,
    window: ReplayWindow,
}

fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&counter.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

impl Keys {
    pub(super) fn new(indexes: Indexes, sending: &Key, receiving: &Key, now: Instant) -> Self {
        let [sending, receiving] = [sending, receiving].map(|key| {
            LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("keys have 32 bytes"))
        });
        let window = ReplayWindow::new();
        Self { indexes, created: now, sending, receiving, next_counter: 0.into(), window }
    }

    /// Writes one message for each payload to `output`, which must have room for them.
    pub(super) fn seal<'a>(
        &self,
        payloads: impl ExactSizeIterator<Item = &'a [u8]>,
        mut output: &mut [u8],
    ) -> Option<()> {
        let count = payloads.len() as u64;
        let first = self.next_counter.fetch_add(count, Ordering::Relaxed);
        if first + count > MESSAGES_MAX {
            return None;
        }
        for (counter, payload) in (first..).zip(payloads) {
            let message = output.split_off_mut(..payload.len() + usize::from(OVERHEAD))?;
            let (header, body) = Header::mut_from_prefix(message).ok()?;
            let (kind, receiver) = (U32::new(TRANSPORT.into()), self.indexes.peer);
            *header = Header { kind, receiver, counter: counter.into() };
            let (sealed, tag) = body.split_at_mut(payload.len());
            self.sending
                .seal_out_of_place_scatter(nonce(counter), Aad::empty(), payload, sealed, &[], tag)
                .ok()?;
        }
        Some(())
    }

    /// Returns a message without a payload.
    pub(super) fn keepalive(&self) -> Option<Vec<u8>> {
        let mut message = vec![0; OVERHEAD.into()];
        self.seal([&[][..]].into_iter(), &mut message).map(|()| message)
    }

    /// Decrypts the `body` of a message in place, and returns its payload.
    pub(super) fn open<'a>(
        &self,
        header: &Header,
        body: &'a mut [u8],
    ) -> Result<&'a mut [u8], Rejection> {
        let counter = header.counter.get();
        let opened = self.receiving.open_in_place(nonce(counter), Aad::empty(), body);
        let payload = opened.map_err(|_unspecified| Rejection::Unauthentic)?;
        // Only an authentic counter may move the window.
        self.window.accept(counter).then_some(payload).ok_or(Rejection::Replayed)
    }
}

/// A ring of blocks as in RFC 6479. Each word holds a block's number above its bitmap, so one atomic
/// update both recycles a block and marks a counter.
struct ReplayWindow([AtomicU64; BLOCKS]);

impl ReplayWindow {
    fn new() -> Self {
        Self([const { AtomicU64::new(0) }; BLOCKS])
    }

    /// Marks `counter`, unless it was seen before or is too old.
    fn accept(&self, counter: u64) -> bool {
        let Ok(block) = u32::try_from(counter / BLOCK_LEN) else { return false };
        let (empty, bit) = (u64::from(block) << BLOCK_LEN, 1 << (counter % BLOCK_LEN));
        let mark = |word: u64| {
            let word = word.max(empty);
            (word >> BLOCK_LEN == u64::from(block) && word & bit == 0).then_some(word | bit)
        };
        self.0[block as usize % BLOCKS]
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, mark)
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn the_window_accepts_each_recent_counter_once() {
        let (window, mut seen) = (ReplayWindow::new(), BTreeSet::new());
        let mut random = StdRng::seed_from_u64(1);
        for lowest in 0..100_000 {
            let counter = lowest + random.random_range(0..30_000);
            let (is_accepted, is_new) = (window.accept(counter), seen.insert(counter));
            let is_recent = seen.last().unwrap() - counter <= 16_000;
            assert!(is_accepted == is_new || !is_accepted && !is_recent, "{counter}");
        }
        assert!(seen.iter().all(|counter| !window.accept(*counter)));
    }

    #[test]
    fn counters_end_instead_of_wrapping() {
        let indexes = Indexes { own: 1.into(), peer: 2.into() };
        let keys = Keys::new(indexes, &[1; 32], &[2; 32], Instant::now());
        keys.next_counter.store(MESSAGES_MAX - 1, Ordering::Relaxed);
        assert!(keys.keepalive().is_some() && keys.keepalive().is_none());
        assert!(keys.window.accept(MESSAGES_MAX - 1) && !keys.window.accept(MESSAGES_MAX));
    }
}
