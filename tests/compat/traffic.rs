//! A three-node cluster with a Service and a NetworkPolicy, and verified traffic through it.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use ipnetwork::IpNetwork;
use lab::{Interrupt, Lab, LabConfig, Labs, Namespace, Nat, WORLD, Wait};

use crate::outside;
use crate::scenario::{self, Scenario};

/// The longest that a step, or a single UDP exchange, may take.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// TCP doubles its retransmission timeout, so it resumes up to twice as late as an outage ends.
const TCP_DEADLINE: Duration = DEADLINE.saturating_mul(2);

pub(crate) const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub(crate) const ALLOWED_PORT: u16 = 7000;
const DENIED_PORT: u16 = 7001;
const NODE_PORT: u16 = 30700;
const CLUSTER_IP: [u8; 4] = [10, 96, 0, 70];
const DNS_SERVER: ([u8; 4], u16) = ([10, 96, 0, 10], 53);

/// The pause between exchanges.
const INTERVAL: Duration = Duration::from_millis(20);

const CLIENT_NICENESS: i32 = 19;

/// The UDP retransmission timeout.
const RETRY: Duration = Duration::from_millis(100);

/// The endpoints come from an EndpointSlice, as in Kubernetes.
const SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  clusterIP: 10.96.0.70
  ports:
  - {name: tcp, port: 7000, nodePort: 30700}
  - {name: udp, port: 7000, nodePort: 30700, protocol: UDP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: tcp, port: 7000}, {name: udp, port: 7000, protocol: UDP}]
endpoints:
";

/// Isolates the clients too, so replies pass only while their connections are tracked.
const POLICY: &str = "\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-7000}
spec:
  podSelector: {}
  ingress:
  - ports: [{port: 7000}, {port: 7000, protocol: UDP}]
";

/// Polls `check` until it succeeds; fails with its last error at the deadline.
pub(crate) fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    Interrupt::default().wait_for(DEADLINE, || {
        Ok(check().map_or_else(|error| Wait::NotYet(format!("{error:#}")), Wait::Done))
    })
}

/// Starts the cluster. Each node `nN` has a server pod `nN-p1` and a client pod `nN-p2`.
pub(crate) fn cluster(labs: &Labs, released: &Path, scenario: Scenario) -> Result<Lab> {
    let (program, extra) = (Some(released.to_owned()), scenario.settings().to_owned());
    let config = LabConfig { pods_per_node: 0, program, extra, ..LabConfig::new("upgrade") };
    let mut lab =
        if scenario == Scenario::Sites { sites(labs, config)? } else { Lab::up(labs, config)? };
    if scenario == Scenario::Public {
        scenario::move_to_public_addresses(&mut lab)?;
    }

    let mut service = SERVICE.to_owned();
    for (number, node) in (1..).zip(NODES) {
        let server = lab.add_pod_as(node, "default", [("app".into(), "web".into())].into())?;
        serve(&lab.namespace(&server)?, &server, ALLOWED_PORT)?;
        serve(&lab.namespace(&server)?, &server, DENIED_PORT)?;
        if scenario.has_segment() {
            lab.join_segment(&server, "lan", &[IpNetwork::new(segment_address(number), 24)?])?;
        }
        let address = lab.state().pod(&server)?.1.addresses[0];
        service += &format!("- {{addresses: [{address}], nodeName: {node}}}\n");
        lab.add_pod_as(node, "default", [].into())?;
    }
    lab.wait_for_map(&NODES, DEADLINE)?;
    // The port answers now, so its later silence is the policy's doing.
    for (client, server) in denied_paths(&lab)? {
        udp_exchange(&udp_socket(&lab.namespace(&client)?, server)?, 0)?;
    }
    if scenario.applies_objects() {
        apply(&lab, "n1", released, &format!("{service}---\n{POLICY}"))?;
    } else {
        fs::write(lab.manifests().join("service.yaml"), service)?;
        fs::write(lab.manifests().join("policy.yaml"), POLICY)?;
    }
    for node in NODES {
        let admin = lab.admin(node)?;
        eventually(|| {
            ensure!(admin.policies()?.policies.len() == 1, "{node} lacks the policy");
            let endpoints = admin.endpoints()?.len();
            ensure!(endpoints >= NODES.len(), "{node} has {endpoints} endpoints");
            Ok(())
        })?;
    }
    if scenario.reaches_outside() {
        outside::set_up(&mut lab, released)?;
    }
    Ok(lab)
}

/// Starts n2 and n3 behind routers that allow no direct path between them.
fn sites(labs: &Labs, config: LabConfig) -> Result<Lab> {
    let nodes = config.nodes;
    let mut lab = Lab::up(labs, LabConfig { nodes: 0, ..config })?;
    lab.add_site("home", Nat::Symmetric, &["n2"])?;
    lab.add_site("office", Nat::Symmetric, &["n3"])?;
    lab.add_nodes(nodes)?;
    Ok(lab)
}

/// Applies `manifest` through `node`, and waits until all nodes have stored it.
pub(crate) fn apply(lab: &Lab, node: &str, program: &Path, manifest: &str) -> Result<()> {
    let file = lab.dir().join("applied.yaml");
    fs::write(&file, manifest)?;
    weft(lab, node, program, &["apply", "--wait", "-f", &file.to_string_lossy()]).map(drop)
}

/// Runs `program` as a client of the daemon of `node`, and returns its output.
pub(crate) fn weft(lab: &Lab, node: &str, program: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    let output = command.args(arguments).arg("--socket").arg(lab.admin(node)?.socket()).output()?;
    ensure!(output.status.success(), "weft {arguments:?} failed on {node}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// The address of a node's server pod in the L2 segment.
fn segment_address(number: u8) -> IpAddr {
    [192, 168, 50, number].into()
}

/// Each client with the denied port of the next node's server.
fn denied_paths(lab: &Lab) -> Result<Vec<(String, SocketAddr)>> {
    let pairs = NODES.iter().zip(NODES.iter().cycle().skip(1));
    pairs
        .map(|(node, next)| {
            let address = lab.state().pod(&format!("{next}-p1"))?.1.addresses[0];
            Ok((format!("{node}-p2"), (address, DENIED_PORT).into()))
        })
        .collect()
}

/// Echoes TCP lines and UDP datagrams until the process exits. A UDP reply also names the server
/// and the client address that it saw.
pub(crate) fn serve(namespace: &Namespace, name: &str, port: u16) -> Result<()> {
    let any = (Ipv6Addr::UNSPECIFIED, port);
    let listener = namespace.run(|| TcpListener::bind(any))??;
    let socket = namespace.run(|| UdpSocket::bind(any))??;
    // A server error ends its thread, which the client reports as a lost connection.
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (stream, _) = listener.accept()?;
            thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    let name = name.to_owned();
    thread::spawn(move || -> io::Result<()> {
        let mut request = [0; 64];
        loop {
            let (len, client) = socket.recv_from(&mut request)?;
            let request = String::from_utf8_lossy(&request[..len]);
            socket.send_to(format!("{request} {name} saw {client}").as_bytes(), client)?;
        }
    });
    Ok(())
}

pub(crate) fn udp_socket(namespace: &Namespace, server: SocketAddr) -> Result<UdpSocket> {
    let any = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = namespace.run(|| UdpSocket::bind(any))??;
    socket.connect(server)?;
    socket.set_read_timeout(Some(RETRY))?;
    Ok(socket)
}

/// Retransmits `request` until a reply starts with `id`. Datagrams may be lost while no daemon
/// runs; the flow must survive.
fn udp_request(socket: &UdpSocket, request: &[u8], id: &[u8]) -> Result<Vec<u8>> {
    let (started, mut reply) = (Instant::now(), [0; 512]);
    let mut receive = || loop {
        let len = socket.recv(&mut reply)?;
        if let Some(rest) = reply[..len].strip_prefix(id) {
            return io::Result::Ok(rest.to_vec());
        }
    };
    loop {
        match socket.send(request).and_then(|_| receive()) {
            Ok(reply) => return Ok(reply),
            Err(error) if started.elapsed() > DEADLINE => bail!("no reply: {error}"),
            Err(_) => thread::park_timeout(INTERVAL),
        }
    }
}

/// Returns the server's name and the client address that it saw.
pub(crate) fn udp_exchange(socket: &UdpSocket, sequence: u64) -> Result<String> {
    let request = format!("{sequence}:").into_bytes();
    Ok(String::from_utf8(udp_request(socket, &request, &request)?)?)
}

type Exchange = Box<dyn FnMut(u64) -> Result<()> + Send>;

/// One connection that must echo every multi-segment line unchanged.
fn tcp(namespace: &Namespace, server: SocketAddr) -> Result<Exchange> {
    let stream = namespace.run(|| TcpStream::connect_timeout(&server, DEADLINE))??;
    stream.set_read_timeout(Some(TCP_DEADLINE))?;
    stream.set_nodelay(true)?;

    let mut stream = BufReader::new(stream);
    Ok(Box::new(move |sequence| {
        let (line, mut echo) = (format!("{sequence:08}").repeat(400) + "\n", String::new());
        stream.get_mut().write_all(line.as_bytes())?;
        stream.read_line(&mut echo)?;
        ensure!(echo == line, "the echo differs ({} bytes)", echo.len());
        Ok(())
    }))
}

/// One flow that must keep its endpoint and its source address.
fn udp(namespace: &Namespace, server: SocketAddr) -> Result<Exchange> {
    let socket = udp_socket(namespace, server)?;
    let first = udp_exchange(&socket, 0)?;
    Ok(Box::new(move |sequence| {
        let reply = udp_exchange(&socket, sequence)?;
        ensure!(reply == first, "the flow changed from `{first}` to `{reply}`");
        Ok(())
    }))
}

/// An external client's exchanges with a NodePort. It may connect again once for each time that `may_end` is set.
fn external(
    open: fn(&Namespace, SocketAddr) -> Result<Exchange>,
    namespace: Namespace,
    server: SocketAddr,
    may_end: Arc<AtomicBool>,
) -> Result<Exchange> {
    let mut exchange = open(&namespace, server)?;
    Ok(Box::new(move |sequence| {
        exchange(sequence).or_else(|error| {
            ensure!(may_end.swap(false, Ordering::Relaxed), error);
            exchange = open(&namespace, server)?;
            exchange(sequence)
        })
    }))
}

/// Lookups of the Service, all of which must return its ClusterIP.
fn dns(namespace: &Namespace) -> Result<Exchange> {
    const QUERY: &[u8] =
        b"\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
    let socket = udp_socket(namespace, DNS_SERVER.into())?;
    Ok(Box::new(move |sequence| {
        let id = &sequence.to_be_bytes()[6..];
        let reply = udp_request(&socket, &[id, QUERY].concat(), id)?;
        ensure!(reply.ends_with(&CLUSTER_IP), "wrong DNS response {reply:02x?}");
        Ok(())
    }))
}

/// Datagrams that the policy denies, none of which may be answered.
fn denied(namespace: &Namespace, server: SocketAddr) -> Result<Exchange> {
    let socket = udp_socket(namespace, server)?;
    Ok(Box::new(move |_| {
        let reply = socket.send(b"denied").and_then(|_| socket.recv(&mut [0; 512]));
        ensure!(reply.is_err(), "the NetworkPolicy was not enforced");
        Ok(())
    }))
}

struct Client {
    name: String,
    exchanges: Arc<AtomicU64>,
    /// Ends at the first failure or when stopped, and returns the slowest exchange.
    thread: JoinHandle<Result<Duration>>,
}

/// Clients that run until they are stopped.
pub(crate) struct Traffic {
    clients: Vec<Client>,
    stop: Interrupt,
    /// For each client of a NodePort, its node and whether its connection may end.
    external: Vec<(&'static str, Arc<AtomicBool>)>,
}

impl Traffic {
    pub(crate) fn start(lab: &Lab, scenario: Scenario) -> Result<Self> {
        let mut traffic =
            Self { clients: Vec::new(), stop: Interrupt::default(), external: Vec::new() };
        let mut paths = Vec::new();
        for node in NODES {
            let client = format!("{node}-p2");
            for server in NODES {
                let addresses = &lab.state().pod(&format!("{server}-p1"))?.1.addresses;
                paths.extend(
                    addresses
                        .iter()
                        .map(|address| (client.clone(), (*address, ALLOWED_PORT).into())),
                );
            }
            paths.push((client.clone(), SocketAddr::from((CLUSTER_IP, ALLOWED_PORT))));
            let is_behind_nat = scenario == Scenario::Sites && node != "n1";
            if !is_behind_nat {
                traffic.add_external(lab, node)?;
            }
            traffic.add(format!("DNS from {client}"), dns(&lab.namespace(&client)?)?);
        }
        if scenario.has_segment() {
            for (client, server) in [("n1-p1", 2), ("n2-p1", 3), ("n3-p1", 1)] {
                paths.push((client.to_owned(), (segment_address(server), ALLOWED_PORT).into()));
            }
        }
        if scenario.reaches_outside() {
            paths.extend(outside::connections(lab)?.into_iter().map(|it| (it.client, it.server)));
        }
        for (client, server) in paths {
            let namespace = lab.namespace(&client)?;
            let path = format!("from {client} to {server}");
            let stream = tcp(&namespace, server);
            traffic.add(format!("TCP {path}"), stream.context(path.clone())?);
            let flow = udp(&namespace, server);
            traffic.add(format!("UDP {path}"), flow.context(path)?);
        }
        for (client, server) in denied_paths(lab)? {
            let exchange = denied(&lab.namespace(&client)?, server)?;
            traffic.add(format!("denied UDP from {client} to {server}"), exchange);
        }
        Ok(traffic)
    }

    fn add_external(&mut self, lab: &Lab, node: &'static str) -> Result<()> {
        let server = SocketAddr::new(lab.state().node(node)?.underlay, NODE_PORT);
        for (protocol, open) in [("TCP", tcp as fn(&Namespace, SocketAddr) -> _), ("UDP", udp)] {
            let name = format!("{protocol} from {WORLD} to {server}");
            let may_end = Arc::new(AtomicBool::new(false));
            let exchange = external(open, lab.namespace(WORLD)?, server, Arc::clone(&may_end));

            self.add(name.clone(), exchange.context(name)?);
            self.external.push((node, may_end));
        }
        Ok(())
    }

    /// Lets each connection to the NodePort of `node` end once, as the changelog allows when its release changes.
    pub(crate) fn allow_reset(&self, node: &str) {
        for (_, may_end) in self.external.iter().filter(|(own, _)| *own == node) {
            may_end.store(true, Ordering::Relaxed);
        }
    }

    fn add(&mut self, name: String, mut exchange: Exchange) {
        let exchanges = Arc::new(AtomicU64::new(0));
        let (count, stop) = (Arc::clone(&exchanges), self.stop.clone());
        let thread = thread::spawn(move || {
            // On a busy machine, the many clients would starve the daemons. This affects one thread.
            rustix::process::setpriority_process(None, CLIENT_NICENESS)?;
            let mut slowest = Duration::ZERO;
            while !stop.is_set() {
                let started = Instant::now();
                exchange(count.load(Ordering::Relaxed) + 1)?;
                slowest = slowest.max(started.elapsed());
                count.fetch_add(1, Ordering::Relaxed);
                thread::park_timeout(INTERVAL);
            }
            Ok(slowest)
        });
        self.clients.push(Client { name, exchanges, thread });
    }

    /// Waits until every client has completed 20 more exchanges.
    pub(crate) fn verify(&mut self) -> Result<()> {
        let count = |client: &Client| client.exchanges.load(Ordering::Relaxed);
        let goals: Vec<_> = self.clients.iter().map(|client| count(client) + 20).collect();
        for (client, goal) in self.clients.iter().zip(goals) {
            eventually(|| {
                let is_settled = count(client) >= goal || client.thread.is_finished();
                ensure!(is_settled, "{} is stalled", client.name);
                Ok(())
            })?;
        }
        if self.clients.iter().any(|client| client.thread.is_finished()) {
            self.finish()?;
        }
        Ok(())
    }

    /// Stops the clients. Returns a summary, or the failure of each client that failed.
    pub(crate) fn finish(&mut self) -> Result<String> {
        self.stop.set();
        let clients = self.clients.len();
        let (mut total, mut slowest, mut failures) = (0, Duration::ZERO, Vec::new());
        for Client { name, exchanges, thread } in self.clients.drain(..) {
            match thread.join().unwrap_or_else(|_| Err(anyhow!("panicked"))) {
                Ok(duration) => slowest = slowest.max(duration),
                Err(error) => failures.push(format!("{name}: {error:#}")),
            }
            total += exchanges.load(Ordering::Relaxed);
        }
        ensure!(failures.is_empty(), "traffic failed:\n  {}", failures.join("\n  "));
        Ok(format!("{clients} clients, {total} exchanges, the slowest took {slowest:.1?}"))
    }
}
