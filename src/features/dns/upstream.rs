//! Upstream resolver selection by zone and health. No I/O.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hickory_proto::rr::Name;

pub use super::resolv_conf::ResolvConf;

/// Consecutive failures after which a server is tried last.
const FAILURES_MAX: u32 = 2;

/// Numbers of different names that must fail in a row before the server is considered at fault. A
/// working resolver also times out or returns SERVFAIL for a name in a broken zone.
const TIMEOUT_NAMES: usize = 2;
const ERROR_NAMES: usize = 5;

/// Initial and maximum backoff for a failing server.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long a server with a forwarding loop is skipped.
const LOOP_BACKOFF: Duration = Duration::from_secs(60);

/// How long after its last backoff a server that keeps failing counts as down.
const DOWN_TIME: Duration = Duration::from_secs(20);

/// An upstream resolver and its health.
#[derive(Debug, Clone)]
struct Server {
    address: SocketAddr,
    failures: u32,
    /// The names that failed since the last answer, up to [`ERROR_NAMES`].
    failed_names: Vec<Name>,
    /// Those that it has left unanswered until the deadline, up to [`TIMEOUT_NAMES`].
    unanswered_names: Vec<Name>,
    backoff: Duration,
    /// End of the current backoff.
    until: Option<Instant>,
    looping: bool,
}

impl Server {
    fn back_off(&mut self, now: Instant) {
        self.until = Some(now + self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }
}

/// The servers for one query, in the order in which to ask them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Candidates(pub(crate) Vec<Candidate>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) address: SocketAddr,
    /// Its position in the configuration.
    pub(crate) rank: usize,
    /// Whether it is worth waiting for, however slow it is.
    pub(crate) is_responsive: bool,
}

/// Describes servers of unknown health.
impl FromIterator<SocketAddr> for Candidates {
    fn from_iter<T: IntoIterator<Item = SocketAddr>>(addresses: T) -> Self {
        let describe = |(rank, address)| Candidate { address, rank, is_responsive: true };
        Self(addresses.into_iter().enumerate().map(describe).collect())
    }
}

/// The reason a query to one server failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// No response arrived in time.
    Timeout,
    /// A server that was asked later has answered first.
    Overtaken,
    /// The response was an error, such as SERVFAIL or REFUSED, or was unusable.
    Error,
    /// The network or the server's host rejected the query.
    Unreachable,
}

/// The status of an upstream resolver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerStatus {
    /// The zone forwarded to it; the root for the default.
    pub zone: Name,
    /// The resolver's address.
    pub address: SocketAddr,
    /// Whether it is neither backing off nor looping.
    pub healthy: bool,
    /// Whether it forwards queries back to this server.
    pub looping: bool,
}

/// Upstream resolvers by zone. The root zone's resolvers are the default.
#[derive(Debug, Clone, Default)]
pub struct Upstreams {
    zones: Vec<(Name, Vec<Server>)>,
}

impl Upstreams {
    /// Replaces the resolvers. Those already known keep their health state.
    pub fn set(&mut self, zones: Vec<(Name, Vec<SocketAddr>)>) {
        let known: Vec<Server> = self.zones.drain(..).flat_map(|(_, servers)| servers).collect();
        let server = |address: SocketAddr| {
            let before = known.iter().find(|server| server.address == address);
            before.cloned().unwrap_or(Server {
                address,
                failures: 0,
                failed_names: Vec::new(),
                unanswered_names: Vec::new(),
                backoff: BACKOFF_MIN,
                until: None,
                looping: false,
            })
        };
        self.zones = zones
            .into_iter()
            .map(|(zone, addresses)| (zone, addresses.into_iter().map(&server).collect()))
            .collect();
        self.zones.sort_by_key(|(zone, _)| std::cmp::Reverse(zone.num_labels()));
    }

    /// Returns the servers to try for `name` in configured order, except that those backing off
    /// come last. Looping servers are omitted until their backoff ends.
    pub(crate) fn choose(&self, name: &Name, now: Instant) -> Candidates {
        let Some((_, servers)) = self.zones.iter().find(|(zone, _)| zone.zone_of(name)) else {
            return Candidates::default();
        };
        let mut ranked: Vec<_> = servers
            .iter()
            .enumerate()
            .filter(|(_, server)| !server.looping || server.until.is_none_or(|until| until <= now))
            .map(|(rank, server)| {
                let is_last = server.looping || server.until.is_some_and(|until| until > now);
                let is_silent = server.unanswered_names.len() >= TIMEOUT_NAMES;
                let is_responsive = !server.looping && !is_silent;
                (is_last, Candidate { address: server.address, rank, is_responsive })
            })
            .collect();
        ranked.sort_by_key(|(last, _)| *last);
        Candidates(ranked.into_iter().map(|(_, candidate)| candidate).collect())
    }

    /// Records a successful response.
    pub fn answered(&mut self, address: SocketAddr) {
        for server in self.servers(address).filter(|server| !server.looping) {
            server.failures = 0;
            server.failed_names.clear();
            server.unanswered_names.clear();
            server.backoff = BACKOFF_MIN;
            server.until = None;
        }
    }

    /// Records a failure that does not depend on the queried name.
    pub fn failed(&mut self, address: SocketAddr, now: Instant) {
        for server in self.servers(address).filter(|server| !server.looping) {
            server.failures = server.failures.saturating_add(1);
            if server.failures >= FAILURES_MAX {
                server.back_off(now);
            }
        }
    }

    /// Records a failed query for `name`.
    pub(crate) fn failed_for(
        &mut self,
        address: SocketAddr,
        name: &Name,
        fault: Fault,
        now: Instant,
    ) {
        let limit = match fault {
            Fault::Timeout | Fault::Overtaken => TIMEOUT_NAMES,
            Fault::Error => ERROR_NAMES,
            Fault::Unreachable => return self.failed(address, now),
        };
        for server in self.servers(address).filter(|server| !server.looping) {
            add_name(&mut server.failed_names, name, ERROR_NAMES);
            if fault == Fault::Timeout {
                add_name(&mut server.unanswered_names, name, TIMEOUT_NAMES);
            }
            if server.failed_names.len() >= limit {
                server.back_off(now);
            }
        }
    }

    /// Records whether a server forwards queries back here. Returns whether that changed.
    pub fn set_looping(&mut self, address: SocketAddr, looping: bool, now: Instant) -> bool {
        let mut changed = false;
        // A server that has no loop and had none keeps its failure backoff.
        for server in self.servers(address).filter(|server| looping || server.looping) {
            changed |= server.looping != looping;
            server.looping = looping;
            server.until = looping.then(|| now + LOOP_BACKOFF);
        }
        changed
    }

    /// Returns the distinct addresses of all servers.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut all: Vec<_> =
            self.zones.iter().flat_map(|(_, servers)| servers.iter().map(|s| s.address)).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the default servers if all of them have failed until their backoff reached its maximum.
    pub(crate) fn all_down(&self, now: Instant) -> Option<Vec<SocketAddr>> {
        let is_down = |server: &Server| {
            let is_recent = server.until.is_some_and(|until| now < until + DOWN_TIME);
            is_recent && server.backoff == BACKOFF_MAX
        };
        let (_, servers) = self.zones.iter().find(|(zone, _)| zone.is_root())?;

        let addresses = servers.iter().map(|server| server.address);
        (!servers.is_empty() && servers.iter().all(is_down)).then(|| addresses.collect())
    }

    /// Returns the status of all servers.
    pub fn status(&self, now: Instant) -> Vec<ServerStatus> {
        let of_zone = |(zone, servers): &(Name, Vec<Server>)| {
            let status = |server: &Server| ServerStatus {
                zone: zone.clone(),
                address: server.address,
                healthy: server.until.is_none_or(|until| until <= now) && !server.looping,
                looping: server.looping,
            };
            servers.iter().map(status).collect::<Vec<_>>()
        };
        self.zones.iter().flat_map(of_zone).collect()
    }

    fn servers(&mut self, address: SocketAddr) -> impl Iterator<Item = &mut Server> {
        let servers = self.zones.iter_mut().flat_map(|(_, servers)| servers);
        servers.filter(move |server| server.address == address)
    }
}

fn add_name(names: &mut Vec<Name>, name: &Name, names_max: usize) {
    if names.len() < names_max && !names.contains(name) {
        names.push(name.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    fn at(last: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, last], 53))
    }

    fn upstreams() -> Upstreams {
        let mut upstreams = Upstreams::default();
        upstreams.set(vec![
            (Name::root(), vec![at(1), at(2)]),
            (name("corp.example."), vec![at(3)]),
            (name("dev.corp.example."), vec![at(4)]),
        ]);
        upstreams
    }

    fn order(upstreams: &Upstreams, of: &str, now: Instant) -> Vec<SocketAddr> {
        let Candidates(servers) = upstreams.choose(&name(of), now);
        servers.iter().map(|server| server.address).collect()
    }

    #[test]
    fn only_a_server_that_misses_deadlines_is_not_worth_waiting_for() {
        for (fault, expected) in
            [(Fault::Overtaken, true), (Fault::Error, true), (Fault::Timeout, false)]
        {
            let (mut upstreams, now) = (upstreams(), Instant::now());
            for number in 0..ERROR_NAMES {
                upstreams.failed_for(at(1), &name(&format!("n{number}.")), fault, now);
            }
            let first = Candidate { address: at(1), rank: 0, is_responsive: expected };
            assert_eq!(upstreams.choose(&name("a."), now).0[1], first, "{fault:?}");

            upstreams.answered(at(1));
            assert!(upstreams.choose(&name("a."), now).0[0].is_responsive, "{fault:?}");
        }
    }

    #[test]
    fn longest_zone_wins() {
        let (upstreams, now) = (upstreams(), Instant::now());
        assert_eq!(order(&upstreams, "a.dev.corp.example.", now), [at(4)]);
        assert_eq!(order(&upstreams, "CORP.example.", now), [at(3)]);
        assert_eq!(order(&upstreams, "example.", now), [at(1), at(2)]);
    }

    #[test]
    fn the_default_servers_are_down_while_all_keep_failing() {
        let (mut upstreams, now) = (upstreams(), Instant::now());
        (0..9).for_each(|_| upstreams.failed(at(1), now));
        (0..2).for_each(|_| upstreams.failed(at(2), now));
        assert_eq!(upstreams.all_down(now), None);

        (0..7).for_each(|_| upstreams.failed(at(2), now));
        assert_eq!(upstreams.all_down(now), Some(vec![at(1), at(2)]));
        assert_eq!(upstreams.all_down(now + BACKOFF_MAX + DOWN_TIME), None, "nobody asks");

        upstreams.answered(at(2));
        assert_eq!(upstreams.all_down(now), None);
    }

    #[test]
    fn failing_server_backs_off_and_recovers() {
        let (mut upstreams, now) = (upstreams(), Instant::now());
        upstreams.failed(at(1), now);
        assert_eq!(order(&upstreams, "a.", now)[0], at(1), "one failure is tolerated");
        upstreams.failed(at(1), now);
        assert_eq!(order(&upstreams, "a.", now), [at(2), at(1)]);
        let later = now + BACKOFF_MIN;
        assert_eq!(order(&upstreams, "a.", later), [at(1), at(2)], "the backoff ended");
        assert!(upstreams.status(later)[2].healthy);
        upstreams.failed(at(2), later);
        upstreams.failed(at(2), later);
        assert_eq!(order(&upstreams, "a.", later), [at(1), at(2)]);
        upstreams.answered(at(1));
        assert_eq!(order(&upstreams, "a.", now)[0], at(1));
        // Replacing the list preserves health state.
        upstreams.set(vec![(Name::root(), vec![at(2), at(1)])]);
        assert_eq!(order(&upstreams, "a.", later), [at(1), at(2)]);
    }

    #[test]
    fn looping_server_is_skipped() {
        let (mut upstreams, now) = (upstreams(), Instant::now());
        assert!(upstreams.set_looping(at(1), true, now));
        assert!(!upstreams.set_looping(at(1), true, now));
        assert_eq!(order(&upstreams, "a.", now), [at(2)]);
        upstreams.answered(at(1));
        assert_eq!(order(&upstreams, "a.", now), [at(2)]);
        assert!(upstreams.set_looping(at(1), false, now));
        assert_eq!(order(&upstreams, "a.", now), [at(1), at(2)]);
    }

    #[test]
    fn loop_probe_and_failure_backoffs_are_independent() {
        let (mut upstreams, now) = (upstreams(), Instant::now());
        upstreams.failed(at(1), now);
        upstreams.failed(at(1), now);
        assert!(!upstreams.set_looping(at(1), false, now));
        assert_eq!(order(&upstreams, "a.", now), [at(2), at(1)]);
        upstreams.set_looping(at(1), true, now);
        upstreams.failed(at(1), now);
        assert_eq!(order(&upstreams, "a.", now + BACKOFF_MAX), [at(2)]);
    }

    #[test]
    fn backoff_requires_failures_for_different_names() {
        for (fault, limit) in [(Fault::Timeout, TIMEOUT_NAMES), (Fault::Error, ERROR_NAMES)] {
            let (mut upstreams, now) = (upstreams(), Instant::now());
            for number in 0..limit {
                assert_eq!(order(&upstreams, "a.", now), [at(1), at(2)], "{fault:?}");
                for _ in 0..10 {
                    upstreams.failed_for(at(1), &name(&format!("n{number}.")), fault, now);
                }
            }
            assert_eq!(order(&upstreams, "a.", now), [at(2), at(1)], "{fault:?}");
        }
    }
}
