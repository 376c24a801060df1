//! A concurrency limit that keeps one client from starving the others.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum numbers of concurrent permits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limits {
    /// Limit across all clients.
    pub(super) all: usize,
    /// Limit per client. A client also gets no more permits once it holds as many as remain free,
    /// which leaves some for others.
    pub(super) each: usize,
}

/// Tracks the permits held by each client.
#[derive(Debug)]
pub(super) struct ClientLimiter {
    limits: Limits,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    all: usize,
    /// Contains only clients that hold a permit.
    each: HashMap<IpAddr, usize>,
}

/// One unit of a client's concurrency, released on drop.
#[derive(Debug)]
pub(super) struct Permit {
    limiter: Arc<ClientLimiter>,
    client: IpAddr,
}

impl ClientLimiter {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, taken: Mutex::default() })
    }

    /// Acquires a permit for `client`, or returns `None` if it is at its limit.
    pub(super) fn take(self: &Arc<Self>, client: IpAddr) -> Option<Permit> {
        let Limits { all, each } = self.limits;
        let mut taken = self.taken();
        let own = taken.each.get(&client).copied().unwrap_or(0);
        if own >= each.min(all - taken.all) {
            return None;
        }
        taken.all += 1;
        taken.each.insert(client, own + 1);
        Some(Permit { limiter: Arc::clone(self), client })
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        // Updates cannot panic partway, so a poisoned lock holds consistent data.
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.limiter.taken();
        taken.all -= 1;
        if let Some(own) = taken.each.get_mut(&self.client) {
            *own -= 1;
            if *own == 0 {
                taken.each.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_exhaust_permits() {
        let limiter = ClientLimiter::new(Limits { all: 16, each: 16 });
        let client = |last: u8| IpAddr::from([10, 244, 1, last]);
        let take = |last: u8| std::iter::from_fn(|| limiter.take(client(last))).collect::<Vec<_>>();
        let greedy = [1, 2, 3, 4, 5].map(take);
        assert_eq!(greedy.each_ref().map(Vec::len), [8, 4, 2, 1, 1]);
        drop(greedy);
        assert!(limiter.taken().each.is_empty());
        assert_eq!(take(1).len(), 8);
        let limiter = ClientLimiter::new(Limits { all: 16, each: 2 });
        let taken: Vec<_> = std::iter::from_fn(|| limiter.take(client(1))).collect();
        assert_eq!(taken.len(), 2);
    }
}
