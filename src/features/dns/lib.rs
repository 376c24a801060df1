//! The node-local DNS server.
//!
//! Every node serves DNS at the same address (`10.96.0.10`), so a pod's query reaches the server
//! without leaving the node and without DNAT.
//!
//! ```text
//!  pod ──► server (UDP, TCP) ──► resolver ──► records   zones of the configuration   ┐
//!             │    ▲                │ ├──────► cluster   the cluster's zones          ├ pure
//!             ▼    │                │ │           ▲ directory: index of the state     │
//!          message: bytes           │ ├──────► cache     upstream responses           │
//!                                   │ └──────► upstream  server selection             ┘
//!                                   └────────► failover ──► exchange  queries the upstreams
//! ```
//!
//! Cluster names are not cached: each response is built from the current cluster state.

pub mod answer;
pub mod cache;
pub mod cluster;
mod containers;
pub mod directory;
mod exchange;
mod failover;
pub mod lookup;
pub mod message;
pub mod names;
pub mod place;
pub mod records;
pub mod recursion;
pub mod report;
mod resolv_conf;
pub mod resolver;
mod respond;
mod server;
mod sockets;
pub mod stats;
mod tcp;
mod udp;
pub mod upstream;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

pub use conf::DNS_PORT as PORT;
use conf::cluster::ClusterState;
use conf::{DnsConfig, NodeConfig, PodRecords};
use hickory_proto::rr::{Name, RecordType};
use ipnetwork::IpNetwork;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval};

use self::cluster::{ClusterZones, PodNames};
use self::message::Request;
use self::records::StaticZones;
use self::report::DnsAnswer;
use self::resolver::{Resolver, Settings};
pub use self::server::ReservedSockets;
use self::upstream::ResolvConf;

/// How often `resolv.conf` is checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// How often upstream resolvers are probed for forwarding loops.
const LOOP_PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// Builds a resolver from the configuration. `ranges` are the pod and Service CIDRs; the resolver
/// is authoritative for their reverse zones.
pub fn resolver(config: &DnsConfig, ranges: &[IpNetwork], secret: u64) -> Resolver {
    let pods = match config.pods {
        PodRecords::Disabled => PodNames::Disabled,
        PodRecords::Insecure => PodNames::Insecure,
        PodRecords::Verified => PodNames::Verified,
    };
    let zones = config.zones.iter().map(|zone| zone.name().clone());
    let records = config.records.iter().map(|record| record.record().clone());
    Resolver::new(
        Settings {
            cluster: ClusterZones::new(
                config.domain.name().clone(),
                config.ttl_s,
                pods,
                config.addresses.clone(),
                ranges.iter().copied(),
            ),
            statics: StaticZones::new(zones, records, config.ttl_s),
            stubs: config.stubs.iter().map(|stub| stub.zone.name().clone()).collect(),
            autopath: config.autopath,
            cache_entries: usize::try_from(config.cache_entries).unwrap_or(usize::MAX),
            serve_stale: Duration::from_secs(u64::from(config.serve_stale_s)),
        },
        secret,
    )
}

/// Returns the search list for a container or virtual machine in `namespace`: the kubelet's, and
/// the domain of the pods' names.
pub fn search_domains(config: &NodeConfig, namespace: &str) -> Vec<String> {
    let domain = config.dns.domain.to_string();
    let prefixes = [
        format!("{namespace}.svc."),
        "svc.".to_owned(),
        String::new(),
        format!("{namespace}.pod."),
    ];
    let domains = prefixes.into_iter().map(|prefix| prefix + domain.trim_end_matches('.'));
    domains.filter(|_| config.dns.enabled).collect()
}

/// The label below the cluster's domain under which a container finds the members of its networks.
const CONTAINER_ZONE: &str = "container";

/// Returns the search list for a podman container. As on a bridge, its neighbors come first.
pub fn container_search_domains(config: &NodeConfig, namespace: &str) -> Vec<String> {
    let domain = config.dns.domain.to_string();
    let own = format!("{CONTAINER_ZONE}.{}", domain.trim_end_matches('.'));
    [vec![own], search_domains(config, namespace)].concat()
}

/// Parses a query from user input. The name is treated as fully qualified.
///
/// # Errors
/// If the name is invalid or the record type is unknown.
pub fn question(name: &str, kind: &str) -> Result<Request, String> {
    let mut asked =
        Name::from_utf8(name).map_err(|error| format!("invalid DNS name {name}: {error}"))?;
    asked.set_fqdn(true);
    let kind = kind.to_ascii_uppercase();
    let kind = RecordType::from_str(&kind).map_err(|_unknown| {
        format!("unknown record type {kind}; use A, AAAA, SRV, PTR, TXT, ...")
    })?;
    Ok(Request {
        id: 0,
        name: asked,
        kind,
        recursion_desired: true,
        checking_disabled: false,
        edns: None,
    })
}

/// Resolves `from`, an IP address or a pod's `namespace/name`, to a client address.
///
/// # Errors
/// If `from` is neither an address nor a known pod.
pub fn client(resolver: &Resolver, from: &str) -> Result<IpAddr, String> {
    let address = from.parse().ok().or_else(|| resolver.address_of(from));
    address.ok_or_else(|| format!("{from} is neither an address nor a known pod NAMESPACE/NAME"))
}

/// Answers a query offline from `state`, without a running daemon or upstream resolvers. `from` is
/// the client's pod or address.
///
/// # Errors
/// If the name, record type or client is invalid.
pub fn answer_alone(
    config: &NodeConfig,
    state: &ClusterState,
    (name, kind): (&str, &str),
    from: Option<&str>,
) -> Result<DnsAnswer, String> {
    let request = question(name, kind)?;
    let ranges = [&config.lease.ranges[..], &config.services.ranges].concat();
    let resolver = resolver(&config.dns, &ranges, 0);
    resolver.update(|directory| *directory = names::directory(state));
    let client = match from {
        Some(from) => client(&resolver, from)?,
        None => IpAddr::from([127, 0, 0, 1]),
    };
    let (answer, part) = resolver.answer_alone(&request, client);
    Ok(DnsAnswer::new(&answer, part))
}

/// A running DNS server.
#[derive(Debug)]
pub struct Dns {
    resolver: Arc<Resolver>,
    port: u16,
    servers: BTreeMap<SocketAddr, Server>,
    reserved: ReservedSockets,
    /// The listen addresses, which must not be used as upstreams.
    own: watch::Sender<Vec<IpAddr>>,
    upstreams: JoinHandle<()>,
}

/// The tasks serving one address.
#[derive(Debug)]
struct Server {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Dns {
    /// Starts the task that keeps the resolver's upstream list current until `stop` is set. No
    /// sockets are bound until [`Self::listen`] is called, which uses `port`.
    pub fn start(
        config: &DnsConfig,
        resolver: &Arc<Resolver>,
        port: u16,
        stop: &watch::Receiver<bool>,
    ) -> Self {
        let own = watch::Sender::new(config.addresses.clone());
        let mut upstreams = UpstreamWatcher {
            path: config.resolv_conf.clone(),
            fixed: config.upstreams.iter().map(|upstream| upstream.address()).collect(),
            stubs: config
                .stubs
                .iter()
                .map(|stub| {
                    let servers = stub.servers.iter().map(|server| server.address()).collect();
                    (stub.zone.name().clone(), servers)
                })
                .collect(),
            own: own.subscribe(),
            seen: None,
        };
        // Load the upstreams before the first query arrives.
        upstreams.reload(resolver, true);
        let upstreams = tokio::spawn(upstreams.run(Arc::clone(resolver), stop.clone()));
        Self {
            resolver: Arc::clone(resolver),
            port,
            servers: BTreeMap::new(),
            reserved: ReservedSockets::default(),
            own,
            upstreams,
        }
    }

    /// Supplies sockets for the next call of [`Dns::listen`].
    pub fn adopt(&mut self, sockets: ReservedSockets) {
        self.reserved = sockets;
    }

    /// Sets the listen addresses, which need not be assigned to an interface yet. Listeners on
    /// unchanged addresses are not interrupted.
    ///
    /// # Errors
    /// If an address cannot be bound. The remaining addresses are still served, and so are all
    /// previous ones.
    pub fn listen(&mut self, addresses: &[IpAddr]) -> io::Result<()> {
        self.listen_also(addresses, None)
    }

    /// Like [`Dns::listen`], on `second_port` as well.
    pub fn listen_also(
        &mut self,
        addresses: &[IpAddr],
        second_port: Option<u16>,
    ) -> io::Result<()> {
        let ports = std::iter::once(self.port).chain(second_port);
        let wanted =
            ports.flat_map(|port| addresses.iter().map(move |ip| SocketAddr::new(*ip, port)));
        let wanted: Vec<SocketAddr> = wanted.collect();
        if *self.own.borrow() != addresses {
            self.own.send_replace(addresses.to_vec());
        }
        let (mut reserved, mut first_error) = (std::mem::take(&mut self.reserved), None);
        for address in &wanted {
            if self.servers.contains_key(address) {
                continue;
            }
            let (stop, stopped) = watch::channel(false);
            match server::serve(*address, &mut reserved, &self.resolver, &stopped) {
                Ok(tasks) => drop(self.servers.insert(*address, Server { stop, tasks })),
                Err(error) => {
                    first_error.get_or_insert_with(|| {
                        io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
                    });
                }
            }
        }
        if let Some(error) = first_error {
            return Err(error);
        }
        self.servers.retain(|address, server| {
            let stays = wanted.contains(address);
            if !stays {
                server.stop.send_replace(true);
            }
            stays
        });
        Ok(())
    }

    /// Stops all listeners and background tasks and waits for them to exit.
    pub async fn stopped(self) {
        // The task may be blocked on an unresponsive upstream.
        self.upstreams.abort();
        for server in self.servers.values() {
            server.stop.send_replace(true);
        }
        let servers = self.servers.into_values().flat_map(|server| server.tasks);
        for task in servers.chain([self.upstreams]) {
            // A panic has already been logged.
            let _ended = task.await;
        }
    }
}

/// Tracks the upstream resolvers as `resolv.conf` and the listen addresses change.
struct UpstreamWatcher {
    path: PathBuf,
    fixed: Vec<SocketAddr>,
    stubs: Vec<(Name, Vec<SocketAddr>)>,
    /// This server's listen addresses.
    own: watch::Receiver<Vec<IpAddr>>,
    /// The result of the last read. Interface indexes can change while the file does not.
    seen: Option<Result<ResolvConf, String>>,
}

impl UpstreamWatcher {
    /// Keeps the resolver's upstream list current and probes for forwarding loops.
    async fn run(mut self, resolver: Arc<Resolver>, mut stop: watch::Receiver<bool>) {
        let mut reload_timer = interval(RELOAD_INTERVAL);
        let mut next_loop_probe = Instant::now() + RELOAD_INTERVAL;
        loop {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                _ = reload_timer.tick() => self.reload(&resolver, false),
                Ok(()) = self.own.changed() => self.reload(&resolver, true),
            }
            if Instant::now() >= next_loop_probe {
                next_loop_probe = Instant::now() + LOOP_PROBE_INTERVAL;
                for (server, looping) in resolver.look_for_loops().await {
                    if looping {
                        tracing::warn!(
                            %server,
                            "DNS forwarding loop detected; skipping this upstream. Set upstreams or \
                             resolv_conf under [dns] to the real resolvers"
                        );
                    } else {
                        tracing::info!(%server, "DNS forwarding loop cleared");
                    }
                }
            }
        }
    }

    fn reload(&mut self, resolver: &Resolver, first: bool) {
        let read = fs::read(&self.path).map_err(|error| error.to_string());
        let read = read.map(|bytes| ResolvConf::parse(&String::from_utf8_lossy(&bytes)));
        if self.seen.as_ref() == Some(&read) && !first {
            return;
        }
        self.seen = Some(read.clone());
        let own = self.own.borrow_and_update().clone();
        let read = match read {
            Ok(read) => read,
            Err(error) => {
                tracing::warn!(
                    path = %self.path.display(), %error,
                    "cannot read the node's DNS resolvers; set upstreams or resolv_conf under [dns]"
                );
                ResolvConf::default()
            }
        };
        let all = if self.fixed.is_empty() { read.servers } else { self.fixed.clone() };
        let (own, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|server| own.contains(&server.ip()));
        for server in own {
            tracing::warn!(%server, "ignoring DNS upstream that is this server's own address");
        }
        tracing::info!(servers = ?others, "DNS upstream resolvers configured");
        let mut zones = self.stubs.clone();
        zones.push((Name::root(), others));
        resolver.set_upstreams(zones, read.search);
    }
}

#[cfg(test)]
#[path = "tests/manifests.rs"]
mod tests;
