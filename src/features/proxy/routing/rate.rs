//! Limits on the request rate and concurrency of each client of an Ingress.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;

/// Maximum number of clients tracked per Ingress.
const CLIENTS_MAX: usize = 16_384;

/// A rate as the interval between requests, and the number of requests that may come early.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rate {
    pub(crate) interval: Duration,
    pub(crate) burst: u32,
}

#[derive(Debug, Default)]
pub(crate) struct RateLimits {
    /// The limits per second and per minute.
    pub(crate) rates: [Option<Rate>; 2],
    pub(crate) concurrent_max: Option<u32>,
    pub(crate) exempt: Vec<IpNetwork>,
    pub(crate) clients: Mutex<HashMap<IpAddr, Client>>,
}

#[derive(Debug)]
pub(crate) struct Client {
    /// For each rate, when the next request is due (the generic cell rate algorithm).
    due: [Instant; 2],
    active: u32,
}

/// A request in progress, which counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Active(Option<(Arc<RateLimits>, IpAddr)>);

/// The kind of limit that a client has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Rate,
    Concurrency,
}

impl RateLimits {
    /// Admits a request, unless its client is over a limit.
    pub(crate) fn admit(
        self: &Arc<Self>,
        address: IpAddr,
        now: Instant,
    ) -> Result<Active, Exceeded> {
        if self.exempt.iter().any(|range| range.contains(address)) {
            return Ok(Active(None));
        }
        let key = owner(address);
        let mut clients = self.clients();
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&key) {
            forget_lightest(&mut clients);
        }
        let client = clients.entry(key).or_insert(Client { due: [now; 2], active: 0 });
        let is_early = |(rate, due): (&Option<Rate>, &Instant)| {
            rate.is_some_and(|rate| due.saturating_duration_since(now) > rate.interval * rate.burst)
        };
        if self.rates.iter().zip(&client.due).any(is_early) {
            return Err(Exceeded::Rate);
        } else if self.concurrent_max.is_some_and(|max| client.active >= max) {
            return Err(Exceeded::Concurrency);
        }
        for (rate, due) in self.rates.iter().zip(&mut client.due) {
            *due = now.max(*due) + rate.map_or(Duration::ZERO, |rate| rate.interval);
        }
        client.active += 1;
        Ok(Active(Some((Arc::clone(self), key))))
    }

    fn clients(&self) -> MutexGuard<'_, HashMap<IpAddr, Client>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the address under which a client is counted. One IPv6 host usually controls a whole /64.
pub(crate) fn owner(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
    }
}

/// Forgets the half of the idle clients that have used the least of their budget.
fn forget_lightest(clients: &mut HashMap<IpAddr, Client>) {
    let due = |client: &Client| client.due[0].max(client.due[1]);
    let mut idle: Vec<Instant> =
        clients.values().filter(|client| client.active == 0).map(due).collect();
    idle.sort_unstable();
    let median = idle.get(idle.len() / 2).copied();
    clients.retain(|_, client| client.active > 0 || Some(due(client)) > median);
}

impl Drop for Active {
    fn drop(&mut self) {
        if let Some((limits, key)) = &self.0
            && let Some(client) = limits.clients().get_mut(key)
        {
            client.active -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_gets_its_burst_and_rate_in_bounded_memory() {
        let rate = Rate { interval: Duration::from_millis(100), burst: 5 };
        let limits = Arc::new(RateLimits { rates: [Some(rate), None], ..RateLimits::default() });
        let (now, busy) = (Instant::now(), IpAddr::from([192, 0, 2, 1]));
        let admitted = |at| (0..50).filter(|_| limits.admit(busy, at).is_ok()).count();
        assert_eq!(admitted(now), 6);
        assert!((0..40_000_u32).all(|n| limits.admit(n.to_be_bytes().into(), now).is_ok()));
        assert!(limits.clients().len() <= CLIENTS_MAX);
        assert_eq!(
            admitted(now + Duration::from_millis(200)),
            2,
            "the busy client is not forgotten"
        );
    }

    #[test]
    fn finished_request_frees_its_slot() {
        let limits = Arc::new(RateLimits { concurrent_max: Some(1), ..RateLimits::default() });
        let admit = |client: &str| limits.admit(client.parse().unwrap(), Instant::now());
        let first = admit("2001:db8::1");
        assert!(first.is_ok() && admit("2001:db8::2").is_err());
        drop(first);
        assert!(admit("2001:db8::2").is_ok());
    }
}
