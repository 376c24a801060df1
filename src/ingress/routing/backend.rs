//! Backends, the choice of an endpoint, and the ejection of failing ones.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use vswitch::service::stable_hash;

/// Number of consecutive failures after which an endpoint is ejected.
const FAILURES_MAX: u32 = 3;

/// How long an ejected endpoint gets no requests. It then gets one, which decides.
const EJECTION: Duration = Duration::from_secs(5);

/// A destination of requests.
#[derive(Debug)]
pub(in crate::ingress) struct Backend {
    /// `namespace/name:port`.
    pub(in crate::ingress) name: Arc<str>,
    pub(in crate::ingress) targets: Targets,
    /// The protocol that the Service port declares.
    pub(in crate::ingress) protocol: Protocol,
    next: AtomicUsize,
}

#[derive(Debug)]
pub(in crate::ingress) enum Targets {
    /// The ready endpoints. Never empty.
    Endpoints(Box<[Arc<Endpoint>]>),
    /// A host name or an IP address, with a port.
    Host(Arc<str>, u16),
    /// There are none, for this reason.
    None(String),
}

/// How to talk to a backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(in crate::ingress) struct Protocol {
    pub(in crate::ingress) is_tls: bool,
    pub(in crate::ingress) is_http2: bool,
}

impl Backend {
    pub(in crate::ingress) fn new(
        name: impl Into<Arc<str>>,
        targets: Targets,
        protocol: Protocol,
    ) -> Self {
        Self { name: name.into(), targets, protocol, next: AtomicUsize::new(0) }
    }

    pub(in crate::ingress) fn endpoints(&self) -> &[Arc<Endpoint>] {
        match &self.targets {
            Targets::Endpoints(endpoints) => endpoints,
            Targets::Host(..) | Targets::None(_) => &[],
        }
    }

    /// Picks the next of `endpoints` that is not among `tried`, preferring healthy ones.
    pub(in crate::ingress) fn pick<'e>(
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
pub(in crate::ingress) struct Endpoint {
    pub(in crate::ingress) address: SocketAddr,
    /// The value of the affinity cookie, which is the same in every proxy.
    pub(in crate::ingress) id: u64,
    failures: AtomicU32,
    ejected_until: Mutex<Option<Instant>>,
}

impl Endpoint {
    pub(in crate::ingress) fn new(backend: &str, address: SocketAddr) -> Self {
        let words: Vec<u64> = format!("{backend} {address}").bytes().map(u64::from).collect();
        Self {
            address,
            id: stable_hash(0, &words),
            failures: AtomicU32::new(0),
            ejected_until: Mutex::new(None),
        }
    }

    pub(in crate::ingress) fn is_ejected(&self) -> bool {
        self.failures.load(Ordering::Relaxed) >= FAILURES_MAX
    }

    /// Whether the endpoint may get a request now.
    pub(in crate::ingress) fn admits(&self, now: Instant) -> bool {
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

    pub(in crate::ingress) fn succeeded(&self) {
        if self.failures.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
        }
    }

    /// Records a failure. Returns whether it ejected the endpoint.
    pub(in crate::ingress) fn failed(&self, now: Instant) -> bool {
        let is_ejection = self.failures.fetch_add(1, Ordering::Relaxed) == FAILURES_MAX - 1;
        if is_ejection {
            *self.ejected_until.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(now + EJECTION);
        }
        is_ejection
    }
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
                shares[usize::from(backend.pick(all, &[], now).unwrap().address.port())] += 1;
            });
            shares
        };
        assert_eq!([(); 3].map(|()| all[0].failed(now)), [false, false, true]);
        assert_eq!(shares(now), [0, 15, 15]);
        assert_eq!(shares(now + EJECTION)[0], 1);
        let tried = [all[1].address, all[2].address];
        assert_eq!(backend.pick(all, &tried, now).unwrap().address.port(), 0, "the last resort");
        all[0].succeeded();
        assert_eq!(shares(now), [10, 10, 10]);
    }
}
