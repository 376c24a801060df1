//! The demo's connectivity and throughput measurements.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::CountersReport;
use lab::probe::{Amount, EchoServer, Ping, PingReport, Transfer, TransferReport, tcp_seen_as};
use lab::{Family, Interrupt, Lab, Namespace, Plan, Wait, address_of};
use serde::Serialize;

use super::DEADLINE;

/// Duration of one throughput measurement.
const TRANSFER_TIME: Duration = Duration::from_millis(1500);

/// Maximum number of pairs to ping sequentially. More pairs are spread over several threads, which
/// compete for the CPU and increase the measured round-trip times.
const QUIET_PAIRS_MAX: usize = 400;

/// Time after which an unanswered ping counts as lost.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// A pod or a node, as the source or destination of test traffic.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) name: String,
    pub(super) node: String,
    pub(super) is_pod: bool,
    namespace: Namespace,
    pub(super) addresses: Vec<IpAddr>,
}

impl Endpoint {
    pub(super) fn namespace(&self) -> &Namespace {
        &self.namespace
    }
}

/// The result of pinging one endpoint from another.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Pair {
    pub(super) source: String,
    pub(super) target: String,
    pub(super) address: IpAddr,
    pub(super) ping: PingReport,
}

/// The source address of a connection, as the client and the server see it.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Seen {
    pub(super) source: String,
    pub(super) target: String,
    /// The client's local address.
    pub(super) own: IpAddr,
    /// The peer address that the server sees.
    pub(super) seen: IpAddr,
    pub(super) rewritten: bool,
}

/// The throughput of one TCP connection.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Speed {
    pub(super) path: &'static str,
    pub(super) source: String,
    pub(super) target: String,
    pub(super) address: IpAddr,
    pub(super) bytes: u64,
    pub(super) bits_per_s: f64,
}

/// A node's packet counters.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Account {
    pub(super) node: String,
    pub(super) counters: CountersReport,
}

/// All pods, then all nodes.
///
/// A node has its underlay address and, for the other IP family, the first address of its lease.
pub(super) fn endpoints(lab: &Lab) -> Result<Vec<Endpoint>> {
    let mut endpoints = Vec::new();
    for (node, pod) in lab.state().pods() {
        endpoints.push(Endpoint {
            name: pod.name.clone(),
            node: node.name.clone(),
            is_pod: true,
            namespace: lab.namespace(&pod.name)?,
            addresses: pod.addresses.clone(),
        });
    }
    for node in lab.nodes() {
        let mut addresses = vec![node.underlay];
        for lease in lab.admin(&node.name)?.status()?.leases {
            if lease.is_ipv4() != node.underlay.is_ipv4() {
                addresses.extend(lease.iter().nth(1));
            }
        }
        endpoints.push(Endpoint {
            name: node.name.clone(),
            node: node.name.clone(),
            is_pod: false,
            namespace: lab.namespace(&node.name)?,
            addresses,
        });
    }
    Ok(endpoints)
}

/// The IP families in which pods have addresses.
pub(super) fn families(endpoints: &[Endpoint]) -> Vec<Family> {
    let has = |family: &Family| {
        let mut pods = endpoints.iter().filter(|endpoint| endpoint.is_pod);
        pods.any(|pod| address_of(&pod.addresses, *family).is_some())
    };
    Family::ALL.into_iter().filter(has).collect()
}

/// Pings every ordered pair of which at least one is a pod.
pub(super) fn ping_all(
    endpoints: &[Endpoint],
    family: Family,
    interrupt: &Interrupt,
) -> Result<Vec<Pair>> {
    let pairs: Vec<_> = pairs(endpoints, family).collect();
    let threads = if pairs.len() <= QUIET_PAIRS_MAX { 1 } else { 8 };
    let chunks = pairs.chunks(pairs.len().div_ceil(threads).max(1));
    std::thread::scope(|scope| {
        let ping = |chunk: &[(&Endpoint, &Endpoint, IpAddr)]| -> Result<Vec<Pair>> {
            chunk
                .iter()
                .map(|(source, target, address)| {
                    interrupt.check()?;
                    ping_one(source, &target.name, *address)
                })
                .collect()
        };
        let running: Vec<_> = chunks.map(|chunk| scope.spawn(move || ping(chunk))).collect();
        let mut results = Vec::new();
        for thread in running {
            let done = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            results.extend(done?);
        }
        Ok(results)
    })
}

fn ping_one(source: &Endpoint, target: &str, address: IpAddr) -> Result<Pair> {
    let ping =
        Ping { interval: Duration::from_millis(2), patience: PING_TIMEOUT, ..Ping::new(address) };
    let report = ping
        .run(&source.namespace)
        .with_context(|| format!("pinging {address} from {}", source.name))?;
    Ok(Pair { source: source.name.clone(), target: target.to_owned(), address, ping: report })
}

/// Connects over TCP between every ordered pair, and records the source address seen.
pub(super) fn see_all(
    endpoints: &[Endpoint],
    family: Family,
    interrupt: &Interrupt,
) -> Result<Vec<Seen>> {
    let mut results = Vec::new();
    for target in endpoints {
        let Some(address) = address_of(&target.addresses, family) else { continue };
        let server = EchoServer::start(&target.namespace, address)
            .with_context(|| format!("listening on {address} in {}", target.name))?;
        let server_address = SocketAddr::new(address, server.port());
        for source in endpoints.iter().filter(|source| is_pair(source, target)) {
            interrupt.check()?;
            let seen = tcp_seen_as(&source.namespace, server_address)
                .with_context(|| format!("connecting from {} to {}", source.name, target.name))?;
            results.push(Seen {
                source: source.name.clone(),
                target: target.name.clone(),
                own: seen.own.ip(),
                seen: seen.seen.ip(),
                rewritten: seen.is_rewritten(),
            });
        }
    }
    Ok(results)
}

/// The source address that an external host sees for a pod's connection.
pub(super) fn seen_by_world(lab: &Lab, pod: &Endpoint, family: Family) -> Result<Seen> {
    let world = Plan::world(family).ip();
    let server = EchoServer::start(&lab.namespace(lab::WORLD)?, world)?;
    let seen = tcp_seen_as(&pod.namespace, SocketAddr::new(world, server.port()))
        .with_context(|| format!("connecting from {} to the external host {world}", pod.name))?;
    Ok(Seen {
        source: pod.name.clone(),
        target: lab::WORLD.to_owned(),
        own: seen.own.ip(),
        seen: seen.seen.ip(),
        rewritten: seen.is_rewritten(),
    })
}

/// Measures one TCP stream between pods on the same node, and one across nodes.
pub(super) fn speeds(endpoints: &[Endpoint], family: Family) -> Result<Vec<Speed>> {
    let pods = || endpoints.iter().filter(|endpoint| endpoint.is_pod);
    let Some(source) = pods().next() else { return Ok(Vec::new()) };
    let same = pods().find(|pod| pod.node == source.node && pod.name != source.name);
    let cross = pods().find(|pod| pod.node != source.node);
    let mut speeds = Vec::new();
    for (path, target) in [("same node", same), ("cross node", cross)] {
        let Some(target) = target else { continue };
        let Some(address) = address_of(&target.addresses, family) else { continue };
        let transfer = Transfer { amount: Amount::For(TRANSFER_TIME), verify: true };
        let report: TransferReport = transfer
            .run(&source.namespace, &target.namespace, address)
            .with_context(|| format!("sending from {} to {}", source.name, target.name))?;
        speeds.push(Speed {
            path,
            source: source.name.clone(),
            target: target.name.clone(),
            address,
            bytes: report.bytes,
            bits_per_s: report.bits_per_s(),
        });
    }
    Ok(speeds)
}

/// Waits until pods on every two nodes reach each other. A node installs its routes to a peer
/// shortly after it learns of the peer.
pub(super) fn wait_for_tunnels(
    endpoints: &[Endpoint],
    family: Family,
    interrupt: &Interrupt,
) -> Result<()> {
    let mut pods: Vec<&Endpoint> = endpoints.iter().filter(|endpoint| endpoint.is_pod).collect();
    pods.dedup_by(|one, other| one.node == other.node);
    for (ix, source) in pods.iter().enumerate() {
        for target in &pods[..ix] {
            first_reply(source, target, family, interrupt)?;
        }
    }
    Ok(())
}

/// Pings `target` from `source` until a reply arrives, and returns how long that took.
pub(super) fn first_reply(
    source: &Endpoint,
    target: &Endpoint,
    family: Family,
    interrupt: &Interrupt,
) -> Result<Duration> {
    let start = Instant::now();
    let address = address_of(&target.addresses, family).context("the target has no address")?;
    interrupt.wait_for(DEADLINE, || {
        let patience = probe_timeout(Duration::from_millis(50), start);
        let ping = Ping { count: 1, patience, ..Ping::new(address) };
        Ok(if ping.run(&source.namespace)?.is_ok() {
            Wait::Done(())
        } else {
            Wait::NotYet(format!("{} cannot reach {} ({address})", source.name, target.name))
        })
    })?;
    Ok(start.elapsed())
}

/// The timeout for a probe that has been retried since `start`. It starts short, for a precise
/// measurement, and grows until it exceeds the round-trip time of a slow machine.
pub(super) fn probe_timeout(initial: Duration, start: Instant) -> Duration {
    (start.elapsed() / 4).min(PING_TIMEOUT).max(initial)
}

/// Each node's counters at a moment when no packet is queued, or at the deadline if there is none.
pub(super) fn accounts(lab: &Lab, interrupt: &Interrupt) -> Result<Vec<Account>> {
    let mut accounts = Vec::new();
    let start = Instant::now();
    for node in lab.nodes() {
        let admin = lab.admin(&node.name)?;
        let counters = interrupt.wait_for(DEADLINE, || {
            let counters = admin.counters()?;
            Ok(if counters.queued == 0 || start.elapsed() >= DEADLINE {
                Wait::Done(counters)
            } else {
                Wait::NotYet(format!("{} has {} queued packets", node.name, counters.queued))
            })
        })?;
        accounts.push(Account { node: node.name.clone(), counters });
    }
    Ok(accounts)
}

fn pairs(
    endpoints: &[Endpoint],
    family: Family,
) -> impl Iterator<Item = (&Endpoint, &Endpoint, IpAddr)> {
    endpoints.iter().flat_map(move |source| {
        let targets = endpoints.iter().filter(move |target| is_pair(source, target));
        targets.filter_map(move |target| {
            Some((source, target, address_of(&target.addresses, family)?))
        })
    })
}

fn is_pair(source: &Endpoint, target: &Endpoint) -> bool {
    source.name != target.name && (source.is_pod || target.is_pod)
}
