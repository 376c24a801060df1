//! Upstream resolver selection by zone and health. No I/O.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hickory_proto::rr::Name;

/// Consecutive failures after which a server is tried last.
const FAILURES_MAX: u32 = 2;

/// Initial and maximum backoff for a failing server.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long a server with a forwarding loop is skipped.
const LOOP_BACKOFF: Duration = Duration::from_secs(60);

/// An upstream resolver and its health.
#[derive(Debug, Clone)]
struct Server {
    address: SocketAddr,
    failures: u32,
    backoff: Duration,
    /// End of the current backoff.
    until: Option<Instant>,
    looping: bool,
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

    /// Returns the servers to try for `name`, best first: healthy ones in configured order, then
    /// those due for a retry, then those still backing off. Looping servers are omitted until their
    /// backoff ends.
    pub fn choose(&self, name: &Name, now: Instant) -> Vec<SocketAddr> {
        let Some((_, servers)) = self.zones.iter().find(|(zone, _)| zone.zone_of(name)) else {
            return Vec::new();
        };
        let mut ranked: Vec<_> = servers
            .iter()
            .filter(|server| !server.looping || server.until.is_none_or(|until| until <= now))
            .map(|server| {
                let rank = match server.until {
                    None => 0,
                    Some(until) if until <= now => 1,
                    Some(_) => 2,
                };
                (rank, server.address)
            })
            .collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, address)| address).collect()
    }

    /// Records a successful response.
    pub fn answered(&mut self, address: SocketAddr) {
        for server in self.servers(address).filter(|server| !server.looping) {
            server.failures = 0;
            server.backoff = BACKOFF_MIN;
            server.until = None;
        }
    }

    /// Records a timeout or an error response.
    pub fn failed(&mut self, address: SocketAddr, now: Instant) {
        for server in self.servers(address) {
            server.failures = server.failures.saturating_add(1);
            if server.failures >= FAILURES_MAX {
                server.until = Some(now + server.backoff);
                server.backoff = (server.backoff * 2).min(BACKOFF_MAX);
            }
        }
    }

    /// Records whether a server forwards queries back here. Returns whether that changed.
    pub fn set_looping(&mut self, address: SocketAddr, looping: bool, now: Instant) -> bool {
        let mut changed = false;
        for server in self.servers(address) {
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

/// The parts of resolv.conf(5) that the DNS server uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// The name servers, in file order.
    pub servers: Vec<SocketAddr>,
    /// The search domains.
    pub search: Vec<Name>,
}

impl ResolvConf {
    /// Parses the file contents. Like libc, it ignores unrecognized entries.
    pub fn parse(text: &str) -> Self {
        let mut read = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let word = words.next().unwrap_or_default();
                    // Scoped addresses such as fe80::1%eth0 are skipped: the interface is unknown
                    // here.
                    if let Ok(ip) = word.parse() {
                        read.servers.push(SocketAddr::new(ip, 53));
                    }
                }
                Some("search" | "domain") => {
                    // The last such line wins.
                    read.search = words.filter_map(absolute).collect();
                }
                Some(_) | None => {}
            }
        }
        read
    }
}

fn absolute(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    (!name.is_root()).then_some(name)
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

    #[test]
    fn longest_zone_wins() {
        let (upstreams, now) = (upstreams(), Instant::now());
        assert_eq!(upstreams.choose(&name("a.dev.corp.example."), now), [at(4)]);
        assert_eq!(upstreams.choose(&name("CORP.example."), now), [at(3)]);
        assert_eq!(upstreams.choose(&name("example."), now), [at(1), at(2)]);
    }

    #[test]
    fn failing_server_backs_off_and_recovers() {
        let (mut upstreams, now) = (upstreams(), Instant::now());
        upstreams.failed(at(1), now);
        assert_eq!(upstreams.choose(&name("a."), now)[0], at(1), "one failure is tolerated");
        upstreams.failed(at(1), now);
        assert_eq!(upstreams.choose(&name("a."), now), [at(2), at(1)]);
        let later = now + BACKOFF_MIN;
        assert_eq!(upstreams.choose(&name("a."), later), [at(2), at(1)]);
        assert!(upstreams.status(later)[2].healthy);
        upstreams.failed(at(2), later);
        upstreams.failed(at(2), later);
        assert_eq!(upstreams.choose(&name("a."), later), [at(1), at(2)]);
        upstreams.answered(at(1));
        assert_eq!(upstreams.choose(&name("a."), now)[0], at(1));
        // Replacing the list preserves health state.
        upstreams.set(vec![(Name::root(), vec![at(2), at(1)])]);
        assert_eq!(upstreams.choose(&name("a."), later), [at(1), at(2)]);
    }

    #[test]
    fn looping_server_is_skipped() {
        let (mut upstreams, now) = (upstreams(), Instant::now());
        assert!(upstreams.set_looping(at(1), true, now));
        assert!(!upstreams.set_looping(at(1), true, now));
        assert_eq!(upstreams.choose(&name("a."), now), [at(2)]);
        upstreams.answered(at(1));
        assert_eq!(upstreams.choose(&name("a."), now), [at(2)]);
        assert!(upstreams.set_looping(at(1), false, now));
        assert_eq!(upstreams.choose(&name("a."), now), [at(1), at(2)]);
    }

    #[test]
    fn resolv_conf_parses_like_libc() {
        let text = "# made by hand\nnameserver 192.0.2.1\nnameserver fe80::1%eth0\nnameserver fd00::53\n\
                    domain old.example\nsearch a.example b.example.\noptions ndots:5\nnonsense\n";
        let read = ResolvConf::parse(text);
        assert_eq!(read.servers, [at(1), "[fd00::53]:53".parse().unwrap()]);
        assert_eq!(read.search, [name("a.example."), name("b.example.")]);
        assert_eq!(ResolvConf::parse(""), ResolvConf::default());
    }
}
