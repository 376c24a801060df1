//! Soak test: many concurrent TCP flows over a lossy, reordering link, and single flows over a
//! clean one. Every byte must arrive, every packet must be accounted for, and Weft must not
//! reorder.
//!
//! `WEFT_SOAK_SECONDS=60` repeats the flows over the lossy link for that long.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::place::pod;
use crate::common::traffic::End;
use crate::common::wire::{BadWire, Faults};
use crate::common::{IP, StopOnDrop, TestLab, require_labs, require_programs};
use lab::{LabConfig, Namespace, UNDERLAY};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use vswitch::verdict::Reason;

/// Number of concurrent flows. A fifth of them stay within a node.
const FLOWS: usize = 200;

/// Bytes per flow over the lossy link. Each flow then has about 6 packets lost and 12 reordered.
const LOSSY_LEN: usize = 512 * 1024;

/// Minimum number of lost frames. A count, unlike a duration, does not depend on the machine.
const LOSSES_MIN: u64 = 500;

/// The pause between the writes of a flow within a node. Such flows lose nothing, so at full speed they
/// would take all CPU time from the link's relay, whose queues would then delay packets for seconds.
const LOCAL_PAUSE: Duration = Duration::from_millis(200);

/// Number of sequential flows over the clean link.
const SINGLE_FLOWS: usize = 60;

/// Bytes per sequential flow.
const SINGLE_LEN: usize = 4_000_000;

/// Maximum retries of sequential flows after packet loss, which also looks like reordering.
const REPEATS_MAX: usize = 30;

/// How long a peer may be silent: several retransmissions in a row may be lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Time limit for membership to recover after the link is restored.
const MAP_LIMIT: Duration = Duration::from_secs(20);

/// Bytes of one write.
const CHUNK_LEN: usize = 64 * 1024;

/// Length of the repeating payload. A prime, so that lost or duplicated chunks of common sizes are
/// detected.
const CONTENT_LEN: usize = 1_000_003;

/// The two phases run sequentially, because they would disturb each other's timing.
#[test(costly)]
fn flows_stay_ordered_and_survive_loss() {
    require_labs();
    require_programs(&[IP]);
    let lab = TestLab::up(LabConfig::new("soak"));
    let pods: Vec<End> = lab.state().pods().map(|(_, one)| pod(&lab, &one.name)).collect();
    for pod in &pods {
        use_loss_based_congestion_control(&pod.namespace);
    }
    let routes = routes(&pods);
    let content = content();
    single_flows_are_in_order(&lab, &pods, &routes, &content);
    flows_survive_a_lossy_link(&lab, &pods, &routes, &content);
    lab.finish();
}

/// Selects loss-based congestion control (RFC 5681). Under BBR, the default on some kernels,
/// hundreds of flows keep every queue full and some starve for minutes.
fn use_loss_based_congestion_control(namespace: &Namespace) {
    let path = "/proc/sys/net/ipv4/tcp_congestion_control";
    namespace.run(|| fs::write(path, "reno")).unwrap().unwrap_or_else(|e| panic!("{path}: {e}"));
}

/// A sender, a receiver and the destination address.
struct Route<'a> {
    source: &'a End,
    target: &'a End,
    address: IpAddr,
}

/// Returns routes between all pairs of pods, over both IP families.
fn routes(pods: &[End]) -> Vec<Route<'_>> {
    let pairs = pods.iter().flat_map(|source| pods.iter().map(move |target| (source, target)));
    let pairs = pairs.filter(|(source, target)| source.name != target.name);
    let routes = pairs.flat_map(|(source, target)| {
        target.addresses.iter().map(move |address| Route { source, target, address: *address })
    });
    let routes: Vec<_> = routes.collect();
    assert_eq!(routes.len(), 6 * 5 * 2);
    routes
}

/// On a clean link, segments arrive in order unless the kernel reports drops due to load.
fn single_flows_are_in_order(lab: &TestLab, pods: &[End], routes: &[Route<'_>], content: &[u8]) {
    let mut repeats = 0;
    for ix in 0..SINGLE_FLOWS {
        let route = &routes[ix % routes.len()];
        loop {
            let (early, lost) = (out_of_order(pods), lost(lab, pods));
            let flow = Flow { route, number: ix, until: Until::Sent(SINGLE_LEN) };
            assert_eq!(flow.run(content), SINGLE_LEN);
            let early = out_of_order(pods) - early;
            if early == 0 {
                break;
            }
            let lost = lost_since(&lost, lab, pods);
            assert!(
                !lost.is_empty(),
                "{early} segments out of order, and none lost: {}",
                flow.what()
            );
            eprintln!("{}: {early} segments out of order, lost {lost:?}", flow.what());
            repeats += 1;
            assert!(repeats <= REPEATS_MAX, "too much loss on a clean link: {lost:?}");
        }
    }
    eprintln!("{SINGLE_FLOWS} single flows in order, {repeats} repeated after losses");
}

fn flows_survive_a_lossy_link(lab: &TestLab, pods: &[End], routes: &[Route<'_>], content: &[u8]) {
    let faults = Faults {
        lost_per_mille: 10,
        late_per_mille: 20,
        late_max: Duration::from_millis(5),
        seed: 0x5eed,
    };
    let wire = BadWire::between_nodes(lab, faults);
    let (early, lost) = (out_of_order(pods), lost(lab, pods));
    let end = Instant::now() + length();
    let mut total = run_concurrent_flows(lab, routes, content);
    while Instant::now() < end {
        total += run_concurrent_flows(lab, routes, content);
    }

    let lost = lost_since(&lost, lab, pods);
    let carried = wire.finish();
    let early = out_of_order(pods) - early;
    eprintln!(
        "{FLOWS} flows, {total} bytes, {early} segments out of order; {carried:?}, and for lack of time {lost:?}"
    );
    assert!([carried.lost, carried.late, early].iter().all(|count| *count >= LOSSES_MIN));
    let nodes: Vec<&str> = lab.nodes().iter().map(|node| node.name.as_str()).collect();
    lab.wait_for_map(&nodes, MAP_LIMIT).unwrap();
    for node in nodes {
        // The link only drops and delays whole packets, so any corruption is Weft's.
        for reason in [Reason::Malformed, Reason::BadChecksum, Reason::BadOffload] {
            assert_eq!(lab.dropped(node, reason), 0, "{node}: {reason:?}");
        }
    }
}

/// Runs the flows within nodes until those between nodes have ended. Returns the bytes of all.
fn run_concurrent_flows(lab: &TestLab, routes: &[Route<'_>], content: &[u8]) -> usize {
    let node_of = |end: &End| &lab.state().pod(&end.name).unwrap().0.name;
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let stop = StopOnDrop(&is_over);
        let mut local = Vec::new();
        let mut lossy = Vec::new();
        for (number, route) in routes.iter().cycle().take(FLOWS).enumerate() {
            let is_local = node_of(route.source) == node_of(route.target);
            let until = if is_local { Until::Set(&is_over) } else { Until::Sent(LOSSY_LEN) };
            let flow = scope.spawn(move || Flow { route, number, until }.run(content));
            if is_local { &mut local } else { &mut lossy }.push(flow);
        }

        let lossy: usize = lossy.into_iter().map(|flow| flow.join().unwrap()).sum();
        drop(stop);
        let local = Vec::from_iter(local.into_iter().map(|flow| flow.join().unwrap()));
        assert!(!local.is_empty(), "no route stays within a node");
        lossy + local.iter().sum::<usize>()
    })
}

fn length() -> Duration {
    let Ok(text) = std::env::var("WEFT_SOAK_SECONDS") else { return Duration::ZERO };
    let seconds = text.parse().unwrap_or_else(|_| panic!("WEFT_SOAK_SECONDS={text} is no number"));
    Duration::from_secs(seconds)
}

/// One TCP connection.
struct Flow<'a> {
    route: &'a Route<'a>,
    /// Identifies the flow and sets its offset into the payload.
    number: usize,
    until: Until<'a>,
}

#[derive(Clone, Copy)]
enum Until<'a> {
    /// This many bytes are sent at full speed.
    Sent(usize),
    /// One chunk is sent per [`LOCAL_PAUSE`] until the flag is set.
    Set(&'a AtomicBool),
}

impl Flow<'_> {
    fn what(&self) -> String {
        let Route { source, target, address } = self.route;
        format!("flow {} from {} to {} at {address}", self.number, source.name, target.name)
    }

    /// Sends the data, verifies it at the receiver and returns its length.
    fn run(&self, content: &[u8]) -> usize {
        let Route { source, target, address } = self.route;
        let listener = target.namespace.run(|| TcpListener::bind((*address, 0))).unwrap().unwrap();
        let server = listener.local_addr().unwrap();
        let connect = || TcpStream::connect_timeout(&server, SILENCE_MAX);
        let sender = source.namespace.run(connect).unwrap();
        let sender = sender.unwrap_or_else(|error| panic!("connecting {}: {error}", self.what()));
        let (receiver, _) = listener.accept().unwrap();
        let (sent, received) = thread::scope(|scope| {
            let sent = scope.spawn(|| self.send(sender, content));
            let received = self.receive(receiver, content);
            let failed = |error| self.fail(&error, server.port());
            let received = received.unwrap_or_else(failed);
            (sent.join().unwrap().unwrap_or_else(failed), received)
        });
        assert_eq!(sent, received, "{}", self.what());
        received
    }

    /// Panics with both kernels' state for the connection (columns: proc_net_tcp.rst in the kernel
    /// documentation).
    fn fail(&self, error: &std::io::Error, port: u16) -> ! {
        let Route { source, target, .. } = self.route;
        let port = format!(":{port:04X} ");
        let told = [source, target].map(|end| {
            let text = read_net(&end.namespace, "tcp") + &read_net(&end.namespace, "tcp6");
            let lines = text.lines().filter(|line| line.contains(&port));
            format!("\nin {}:\n{}", end.name, lines.collect::<Vec<_>>().join("\n"))
        });
        panic!("{}: {error}{}", self.what(), told.concat());
    }

    /// Returns the payload from `position` in the flow, up to `len_max` bytes or the end of `content`.
    fn payload<'c>(&self, content: &'c [u8], position: usize, len_max: usize) -> &'c [u8] {
        let rest = &content[(self.number * 4999 + position) % content.len()..];
        &rest[..rest.len().min(len_max)]
    }

    fn send(&self, mut stream: TcpStream, content: &[u8]) -> std::io::Result<usize> {
        stream.set_write_timeout(Some(SILENCE_MAX))?;
        let mut sent = 0;
        loop {
            let len_max = match self.until {
                Until::Sent(len) => CHUNK_LEN.min(len - sent),
                Until::Set(is_over) if sent > 0 && is_over.load(Ordering::Relaxed) => 0,
                Until::Set(_) => {
                    thread::park_timeout(LOCAL_PAUSE);
                    CHUNK_LEN
                }
            };
            if len_max == 0 {
                break;
            }
            let chunk = self.payload(content, sent, len_max);
            stream.write_all(chunk)?;
            sent += chunk.len();
        }
        stream.shutdown(Shutdown::Write)?;
        Ok(sent)
    }

    fn receive(&self, mut stream: TcpStream, content: &[u8]) -> std::io::Result<usize> {
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        let mut received = 0;
        let mut buffer = vec![0; CHUNK_LEN];
        loop {
            let expected = self.payload(content, received, CHUNK_LEN);
            match stream.read(&mut buffer[..expected.len()]) {
                Ok(0) => return Ok(received),
                Ok(len) if buffer[..len] == expected[..len] => received += len,
                Ok(_) => {
                    return Err(std::io::Error::other(format!("wrong data after byte {received}")));
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn content() -> Vec<u8> {
    let mut content = vec![0; CONTENT_LEN];
    StdRng::seed_from_u64(0xc0ffee).fill(&mut content[..]);
    content
}

/// Returns the total of out-of-order segments received by the pods. Linux counts them together with
/// `rcv_ooopack` in `TCP_INFO` (`tcp_data_queue_ofo`, net/ipv4/tcp_input.c).
fn out_of_order(pods: &[End]) -> u64 {
    pods.iter().map(|pod| counter(&pod.namespace, "netstat", "TcpExt", "TCPOFOQueue")).sum()
}

/// Returns the loss counters for every place where a packet can be dropped.
fn lost(lab: &TestLab, pods: &[End]) -> BTreeMap<String, u64> {
    let mut lost = BTreeMap::new();
    let names = lab.nodes().iter().map(|node| node.name.as_str());
    for name in names.clone().chain(pods.iter().map(|pod| pod.name.as_str())).chain([UNDERLAY]) {
        let namespace = lab.namespace(name).unwrap();
        for (device, dropped) in dropped_by_devices(&namespace) {
            lost.insert(format!("{name}, {device}"), dropped);
        }
        let full =
            counter(&namespace, "snmp", "Udp", "RcvbufErrors") + buffer_errors_v6(&namespace);
        lost.insert(format!("{name}, UDP receive buffers"), full);
    }
    for name in names {
        for (reason, dropped) in lab.admin(name).unwrap().counters().unwrap().dropped {
            lost.insert(format!("{name}, {reason}"), dropped);
        }
    }
    lost
}

fn lost_since(
    before: &BTreeMap<String, u64>,
    lab: &TestLab,
    pods: &[End],
) -> BTreeMap<String, u64> {
    let mut now = lost(lab, pods);
    for (place, count) in &mut now {
        *count -= before.get(place).copied().unwrap_or(0);
    }
    now.retain(|_, count| *count > 0);
    now
}

/// A counter of a namespace in `/proc/net/snmp` or `netstat`: a line of names, and one of values.
fn counter(namespace: &Namespace, file: &str, group: &str, name: &str) -> u64 {
    let text = read_net(namespace, file);
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(group)?.strip_prefix(": "));
    let (names, values) = (lines.next().unwrap(), lines.next().unwrap());
    let mut pairs = names.split(' ').zip(values.split(' '));
    let (_, value) = pairs.find(|(other, _)| *other == name).unwrap();
    value.parse().unwrap()
}

fn buffer_errors_v6(namespace: &Namespace) -> u64 {
    let text = read_net(namespace, "snmp6");
    let line = text.lines().find_map(|line| line.strip_prefix("Udp6RcvbufErrors"));
    line.map_or(0, |value| value.trim().parse().unwrap())
}

/// Frames that each device has dropped, in either direction.
fn dropped_by_devices(namespace: &Namespace) -> Vec<(String, u64)> {
    // Two header lines, then eight receive columns (bytes, packets, errors, drops and four more)
    // and the same for transmit.
    let text = read_net(namespace, "dev");
    let lines = text.lines().skip(2).map(|line| line.split_once(':').unwrap());
    lines
        .map(|(device, values)| {
            let values: Vec<u64> =
                values.split_whitespace().map(|value| value.parse().unwrap()).collect();
            (device.trim().to_owned(), values[3] + values[11])
        })
        .collect()
}

fn read_net(namespace: &Namespace, file: &str) -> String {
    let path = format!("/proc/thread-self/net/{file}");
    namespace.run(|| fs::read_to_string(&path)).unwrap().unwrap_or_else(|e| panic!("{path}: {e}"))
}
