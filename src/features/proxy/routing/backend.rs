//! Backends, the choice of an endpoint, and the ejection of failing ones.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use http::StatusCode;
use stable_hash::stable_hash;

use super::reply::Reply;

/// Number of consecutive failures after which an endpoint is ejected.
const FAILURES_MAX: u32 = 3;

/// How long an ejected endpoint gets no requests. It then gets one, which decides.
const EJECTION: Duration = Duration::from_secs(5);

/// The time in which an endpoint's average latency forgets most of its past.
const LATENCY_DECAY: Duration = Duration::from_secs(10);

/// A destination of requests.
#[derive(Debug)]
pub(crate) struct Backend {
    /// `namespace/name:port`.
    pub(crate) name: Arc<str>,
    /// Identifies it in affinity cookies.
    pub(crate) id: u64,
    pub(crate) targets: Targets,
    /// The protocol that the Service port declares.
    pub(crate) protocol: Protocol,
    /// Its `appProtocol` as written.
    pub(crate) app_protocol: Option<Arc<str>>,
    next: AtomicUsize,
}

#[derive(Debug)]
pub(crate) enum Targets {
    /// The ready endpoints. Never empty.
    Endpoints(Box<[Arc<Endpoint>]>),
    /// A host name or an IP address, with a port.
    Host(Arc<str>, u16),
    /// There are none, for this reason.
    None(String),
    /// No Service is named, and requests get 404.
    NotFound,
}

/// How an endpoint is chosen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Choice {
    #[default]
    RoundRobin,
    /// The faster of two.
    Fastest,
    /// The endpoint with this ID, or else in turn the `among` endpoints that the key ranks highest.
    /// Most keys keep their endpoints when others come and go.
    Key { key: u64, among: usize },
    /// The endpoint that this key ranks highest, even if it fails.
    Only(u64),
}

/// How to talk to a backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Protocol {
    pub(crate) is_tls: bool,
    pub(crate) is_http2: bool,
}

impl Backend {
    pub(crate) fn new(name: impl Into<Arc<str>>, targets: Targets, protocol: Protocol) -> Self {
        let name = name.into();
        Self {
            id: hash(&name),
            name,
            targets,
            protocol,
            app_protocol: None,
            next: AtomicUsize::new(0),
        }
    }

    /// Returns the response to all requests, if none can be sent.
    pub(crate) fn refusal(&self) -> Option<Reply> {
        match &self.targets {
            Targets::Endpoints(_) | Targets::Host(..) => None,
            Targets::None(why) => Some(Reply::unavailable(why.clone())),
            Targets::NotFound => Some(Reply::new(StatusCode::NOT_FOUND, "no route matches")),
        }
    }

    /// Whether a request can be sent.
    pub(crate) fn is_usable(&self) -> bool {
        matches!(self.targets, Targets::Endpoints(_) | Targets::Host(..))
    }

    pub(crate) fn endpoints(&self) -> &[Arc<Endpoint>] {
        match &self.targets {
            Targets::Endpoints(endpoints) => endpoints,
            Targets::Host(..) | Targets::None(_) | Targets::NotFound => &[],
        }
    }

    /// Picks one of `endpoints` that is not among `tried`, preferring healthy ones.
    pub(crate) fn pick<'e>(
        &self,
        endpoints: &'e [Arc<Endpoint>],
        choice: Choice,
        tried: &[SocketAddr],
        now: Instant,
    ) -> Option<&'e Arc<Endpoint>> {
        match choice {
            Choice::RoundRobin => self.next_in_turn(endpoints, tried, now),
            Choice::Only(key) => endpoints.iter().min_by_key(|endpoint| endpoint.rank(key)),
            Choice::Fastest => {
                let first = self.next_in_turn(endpoints, tried, now)?;
                // An ejected endpoint is only picked for its probe.
                let second = self.next_in_turn(endpoints, tried, now).unwrap_or(first);
                let cost =
                    |endpoint: &&Arc<Endpoint>| (!endpoint.is_ejected(), endpoint.latency(now));
                [first, second].into_iter().min_by_key(cost)
            }
            Choice::Key { key, among } => {
                let mut ranked: Vec<_> = endpoints.iter().collect();
                ranked.sort_by_cached_key(|endpoint| endpoint.rank(key));
                let subset = &mut ranked[..among.min(endpoints.len())];
                if subset.len() > 1 {
                    subset.rotate_left(self.next.fetch_add(1, Ordering::Relaxed) % subset.len());
                }
                ranked.retain(|endpoint| !tried.contains(&endpoint.address));
                ranked
                    .iter()
                    .find(|endpoint| endpoint.admits(now))
                    .or_else(|| ranked.first())
                    .copied()
            }
        }
    }

    fn next_in_turn<'e>(
        &self,
        endpoints: &'e [Arc<Endpoint>],
        tried: &[SocketAddr],
        now: Instant,
    ) -> Option<&'e Arc<Endpoint>> {
        let mut untried = None;
        // Advancing past an ejected endpoint spreads its share over all others.
        for _ in endpoints {
            let endpoint = &endpoints[self.next.fetch_add(1, Ordering::Relaxed) % endpoints.len()];
            if !tried.contains(&endpoint.address) {
                if endpoint.admits(now) {
                    return Some(endpoint);
                }
                untried = Some(endpoint);
            }
        }
        untried.or_else(|| endpoints.iter().find(|endpoint| !tried.contains(&endpoint.address)))
    }
}

/// An address of a backend, with its health. It outlives changes of the table.
#[derive(Debug)]
pub(crate) struct Endpoint {
    pub address: SocketAddr,
    /// The same in every proxy.
    pub(crate) id: u64,
    failures: AtomicU32,
    ejected_until: Mutex<Option<Instant>>,
    /// The moving average of the time to a response, and when it was updated.
    latency: Mutex<Option<(Duration, Instant)>>,
}

impl Endpoint {
    pub(crate) fn new(backend: &str, address: SocketAddr) -> Self {
        Self {
            address,
            id: hash(&format!("{backend} {address}")),
            failures: AtomicU32::new(0),
            ejected_until: Mutex::new(None),
            latency: Mutex::new(None),
        }
    }

    /// The rank for rendezvous hashing. The lowest wins.
    pub(crate) fn rank(&self, key: u64) -> u64 {
        if key == self.id { 0 } else { stable_hash(key, &[self.id]) }
    }

    /// Returns the average latency. It fades, so that a slow endpoint is tried again.
    fn latency(&self, now: Instant) -> Duration {
        let latency = *self.latency.lock().unwrap_or_else(PoisonError::into_inner);
        latency.map_or(Duration::ZERO, |(average, at)| average.mul_f64(remaining_weight(at, now)))
    }

    pub(crate) fn record_latency(&self, sample: Duration, now: Instant) {
        let mut latency = self.latency.lock().unwrap_or_else(PoisonError::into_inner);
        let average = latency.map_or(sample, |(average, at)| {
            let weight = remaining_weight(at, now);
            average.mul_f64(weight) + sample.mul_f64(1.0 - weight)
        });
        *latency = Some((average, now));
    }

    pub(crate) fn is_ejected(&self) -> bool {
        self.failures.load(Ordering::Relaxed) >= FAILURES_MAX
    }

    /// Whether the endpoint may get a request now.
    pub(crate) fn admits(&self, now: Instant) -> bool {
        if !self.is_ejected() {
            return true;
        }
        let mut until = self.ejected_until.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = until.is_none_or(|until| now >= until);
        if is_due {
            *until = Some(now + EJECTION);
        }
        is_due
    }

    pub(crate) fn succeeded(&self) {
        if self.failures.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
        }
    }

    /// Records a failure. Returns whether it ejected the endpoint.
    pub(crate) fn failed(&self, now: Instant) -> bool {
        let is_ejection = self.failures.fetch_add(1, Ordering::Relaxed) == FAILURES_MAX - 1;
        if is_ejection {
            *self.ejected_until.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(now + EJECTION);
        }
        is_ejection
    }
}

fn remaining_weight(since: Instant, now: Instant) -> f64 {
    (-now.saturating_duration_since(since).div_duration_f64(LATENCY_DECAY)).exp()
}

/// A hash that is the same in every proxy and release.
pub(crate) fn hash(text: &str) -> u64 {
    stable_hash(0, &text.bytes().map(u64::from).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_endpoint_loses_its_share_until_a_probe_succeeds() {
        let now = Instant::now();
        let endpoint = |port| Arc::new(Endpoint::new("web", ([10, 244, 1, 2], port).into()));
        let backend = Backend::new(
            "web",
            Targets::Endpoints([0, 1, 2].map(endpoint).into()),
            Protocol::default(),
        );
        let all = backend.endpoints();
        let shares = |now| {
            let mut shares = [0; 3];
            (0..30).for_each(|_| {
                shares[usize::from(
                    backend.pick(all, Choice::RoundRobin, &[], now).unwrap().address.port(),
                )] += 1;
            });
            shares
        };
        assert_eq!([(); 3].map(|()| all[0].failed(now)), [false, false, true]);
        assert_eq!(shares(now), [0, 15, 15]);
        assert_eq!(shares(now + EJECTION)[0], 1);
        let tried = [all[1].address, all[2].address];
        assert_eq!(
            backend.pick(all, Choice::RoundRobin, &tried, now).unwrap().address.port(),
            0,
            "the last resort"
        );
        all[0].succeeded();
        assert_eq!(shares(now), [10, 10, 10]);

        all[1].record_latency(Duration::from_secs(1), now);
        let fastest = || backend.pick(all, Choice::Fastest, &[], now).unwrap().address.port();
        assert!((0..30).all(|_| fastest() != 1));
    }

    #[test]
    fn key_moves_only_when_its_endpoint_leaves() {
        let endpoint = |port| Arc::new(Endpoint::new("web", ([10, 244, 1, 2], port).into()));
        let (all, now) = ([0, 1, 2, 3].map(endpoint), Instant::now());
        let backend = Backend::new("web", Targets::NotFound, Protocol::default());
        let pick = |endpoints, key| {
            backend.pick(endpoints, Choice::Key { key, among: 1 }, &[], now).unwrap().address.port()
        };
        let moved = (0..1000).filter(|key| pick(&all, *key) != pick(&all[..3], *key));
        let moved: Vec<u16> = moved.map(|key| pick(&all, key)).collect();
        assert!((200..300).contains(&moved.len()) && moved.iter().all(|port| *port == 3));
        assert_eq!(pick(&all, all[2].id), 2);
    }
}
