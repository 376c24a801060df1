//! Limits on what concurrent tasks hold. The heaviest client's permits are revoked first.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::ledger::{Ledger, Ticket};

/// Maximum weights, in a unit of the caller's choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// For all clients together.
    pub all: usize,
    /// For one client.
    pub each: usize,
}

/// The signal that one of a task's permits was revoked. The task must then release its resources.
#[derive(Debug, Clone, Default)]
pub struct Revocation(watch::Sender<bool>);

impl Revocation {
    /// Completes when a permit is revoked.
    pub fn wait(&self) -> impl Future<Output = ()> + Send + use<> {
        let signal = self.0.clone();
        async move {
            // This cannot fail while `signal` exists.
            let _ = signal.subscribe().wait_for(|is_revoked| *is_revoked).await;
        }
    }
}

/// Tracks the permits of each client.
#[derive(Debug)]
pub struct Limiter {
    limits: Limits,
    permits: Mutex<Ledger<Revocation>>,
}

/// A share of the resource, released on drop.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<Limiter>,
    ticket: Ticket,
    /// Tells the holder when a lighter client has taken its place.
    pub revocation: Revocation,
}

impl Limiter {
    /// Creates a limiter without permits.
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, permits: Mutex::default() })
    }

    /// Acquires one unit for a new task; see [`Limiter::take_for`].
    pub fn take(self: &Arc<Self>, client: IpAddr) -> Option<Permit> {
        self.take_for(client, 1, Revocation::default)
    }

    /// Acquires `weight` units, revoking permits of heavier clients if necessary. Returns `None` if
    /// the client is at its own limit, or if it is the heaviest and there is no room.
    pub fn take_for(
        self: &Arc<Self>,
        client: IpAddr,
        weight: usize,
        revocation: impl FnOnce() -> Revocation,
    ) -> Option<Permit> {
        let permits = self.permits();
        let own = permits.weight_of(client) + weight;
        let is_full = permits.total() + weight > self.limits.all;
        let is_rejected = own > self.limits.each || (is_full && own > permits.heaviest_weight());
        (!is_rejected).then(|| self.grant(permits, client, weight, revocation()))
    }

    /// Acquires one unit in any case, revoking the heaviest client's oldest permit if necessary.
    /// This suits clients that share an address: idle ones cannot lock out a new one.
    pub fn displace(self: &Arc<Self>, client: IpAddr) -> Permit {
        self.grant(self.permits(), client, 1, Revocation::default())
    }

    /// Returns the weight of all permits.
    pub fn total(&self) -> usize {
        self.permits().total()
    }

    fn grant(
        self: &Arc<Self>,
        mut permits: MutexGuard<'_, Ledger<Revocation>>,
        client: IpAddr,
        weight: usize,
        revocation: Revocation,
    ) -> Permit {
        while permits.total() + weight > self.limits.all
            && let Some(revoked) = permits.pop_heaviest()
        {
            revoked.0.send_replace(true);
        }
        let ticket = permits.push(client, weight, revocation.clone());
        Permit { limiter: Arc::clone(self), ticket, revocation }
    }

    fn permits(&self) -> MutexGuard<'_, Ledger<Revocation>> {
        // Updates cannot panic partway, so a poisoned lock holds consistent data.
        self.permits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permit {
    /// Returns the client that holds the permit.
    pub fn client(&self) -> IpAddr {
        self.ticket.client
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limiter.permits().remove(self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_clients_lose_permits_to_a_quiet_one() {
        let limiter = Limiter::new(Limits { all: 16, each: 8 });
        let client = |last: u8| IpAddr::from([10, 244, 1, last]);
        let held = |permits: &Vec<Permit>| {
            permits.iter().filter(|permit| !*permit.revocation.0.borrow()).count()
        };
        let quiet = vec![limiter.take(client(9)).unwrap()];
        let take_all = |n: u8| std::iter::from_fn(|| limiter.take(client(n))).collect::<Vec<_>>();
        let first = take_all(1);
        assert_eq!(held(&first), 8);
        let [second, third] = [2, 3].map(take_all);
        assert_eq!([&quiet, &first, &second, &third].map(held), [1, 5, 5, 5]);
        drop((quiet, first, second, third));
        assert_eq!(limiter.permits().total(), 0);
    }
}
