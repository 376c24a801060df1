//! Fair sharing of the data path's small tables and budgets: the heaviest client loses first.
//!
//! Nothing here allocates after construction. Clients are counted by a hash of their address, so
//! two clients occasionally count as one.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use stable_hash::stable_hash;

use crate::service::address_words;

/// Number of counters in a [`Usage`].
const COUNTERS: u64 = 1024;

/// How much of a budget each client has used in the current period.
#[derive(Debug)]
pub(crate) struct Usage(Box<[AtomicU32]>);

impl Usage {
    pub(crate) fn new() -> Self {
        Self((0..COUNTERS).map(|_| AtomicU32::new(0)).collect())
    }

    /// Whether `client` may use one of the `free` units of a budget of `total`, and if so counts it.
    ///
    /// The more a client has used, the more units it must leave for the others, up to half of the
    /// budget. A busy client therefore stops at a level at which lighter ones are still served.
    pub(crate) fn take(&self, client: IpAddr, free: u64, total: u64) -> bool {
        let ix = stable_hash(0, &address_words(client)) % COUNTERS;
        let used = &self.0[usize::try_from(ix).unwrap_or(0)];
        let is_allowed = free > u64::from(used.load(Ordering::Relaxed)).min(total / 2);
        if is_allowed {
            used.fetch_add(1, Ordering::Relaxed);
        }
        is_allowed
    }

    /// Starts a new period.
    pub(crate) fn clear(&self) {
        self.0.iter().for_each(|used| used.store(0, Ordering::Relaxed));
    }
}

/// Returns the position to overwrite in a bucket: an empty one, or else the oldest entry of the
/// owner with the most entries. Stale entries go before all others.
///
/// `age` returns an entry's age and whether it is stale. `shared` returns the number of owners that
/// two entries have in common.
pub(crate) fn victim<E>(
    bucket: &[Option<E>],
    age: impl Fn(&E) -> (u32, bool),
    shared: impl Fn(&E, &E) -> usize,
) -> usize {
    let rank = |entry: &E| {
        let (age, is_stale) = age(entry);
        let weight = bucket.iter().flatten().map(|other| shared(entry, other)).sum();
        Reverse((if is_stale { usize::MAX } else { weight }, age))
    };
    bucket.iter().position(Option::is_none).unwrap_or_else(|| {
        (0..bucket.len()).min_by_key(|ix| bucket[*ix].as_ref().map(rank)).unwrap_or(0)
    })
}
