//! `weft bench`: overlay and underlay benchmarks.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use api::NodeStatus;
use bench::{self, DEFAULT_PORT, Direction, Outcome, Plan, Protocol, Server, Test};
use clap::{Args, Subcommand, ValueEnum};
use ipnetwork::IpNetwork;
use lab::{self, Labs};
use serde::Serialize;

use super::args::{OutputArgs, TargetArgs};
use super::table::Table;
use super::text::join;

/// Time before measurement starts, so that TCP leaves slow start and caches and neighbour tables
/// are filled.
const WARM_UP: Duration = Duration::from_millis(500);

/// Stream count of the multi-stream test: more than the CPU count of a small machine.
const STREAMS: u16 = 4;

/// Payload size of the UDP rate and round-trip tests, in bytes.
const SMALL_PAYLOAD: u16 = 64;

/// Thread count of the connection rate test.
const CONNECTING: u16 = 4;

/// Measure network performance over the overlay and the underlay
///
/// Run the server on one side and the tests on the other: TCP throughput, UDP packet rate,
/// round-trip time and connection rate. Against a cluster node, each test runs twice: through the
/// overlay to the node's weft0 address, and directly to its underlay address. The ratio shows the
/// overhead of the overlay. To measure between pods, run the same program in a pod with the other
/// pod's address as target.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft bench serve                    on node b
  sudo weft bench run b               on node a: overlay and underlay side by side")]
pub(super) struct BenchArgs {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Debug, Subcommand)]
pub(super) enum BenchCommand {
    /// Run the benchmark server until Ctrl-C
    ///
    /// Listens on one TCP port for control connections. Each test uses additional ephemeral TCP or
    /// UDP ports, which any firewall on the path must allow. The server limits resource use but
    /// does not authenticate clients, so stop it when you are done.
    #[command(after_help = "\
Examples:
  weft bench serve
  weft bench serve --listen 10.244.1.1:5281    listen on the overlay address only
  weft lab exec n2 -- weft bench serve         a node of the lab `lab`")]
    Serve {
        /// Address and port to listen on
        #[arg(long, value_name = "ADDRESS:PORT", default_value = "[::]:5281")]
        listen: SocketAddr,
    },

    /// Run the tests against a server
    ///
    /// Node names are resolved through the local daemon. An address can belong to a pod, a node or
    /// any other host.
    #[command(after_help = "\
Examples:
  sudo weft bench run b                       node b: overlay and underlay side by side
  sudo weft bench run b --overlay-only --test rtt-tcp --test rtt-udp
  weft bench run 10.244.2.7                   a pod's address, from a pod on another node
  weft bench run 192.168.10.12 --test tcp     the underlay only
  weft bench run n2 --node n1                 from node n1 of the lab `lab` to node n2
  sudo weft bench run b -o json | jq '.tests[] | {name, ratio}'")]
    Run(BenchRunArgs),
}

#[derive(Debug, Args)]
pub(super) struct BenchRunArgs {
    /// Host that runs `weft bench serve`: a node name, an address, or ADDRESS:PORT
    target: String,

    /// Run only this test; can be repeated [default: all]
    #[arg(long = "test", value_enum, value_name = "NAME")]
    tests: Vec<BenchTest>,

    /// Duration of each test in seconds
    #[arg(long, default_value_t = 3, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=3600))]
    seconds: u16,

    /// Server port, if TARGET does not include one [default: 5281]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,

    /// Skip the underlay tests when TARGET is a node
    #[arg(long)]
    overlay_only: bool,

    #[command(flatten)]
    from: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// A test selectable with `--test`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum BenchTest {
    /// TCP throughput of one stream to the server
    Tcp,
    /// TCP throughput of one stream from the server
    TcpReceive,
    /// TCP throughput of two streams, one in each direction at once
    TcpBoth,
    /// TCP throughput of four streams to the server
    #[value(name = "tcp-4")]
    Tcp4,
    /// UDP packet rate with 64-byte datagrams
    Udp,
    /// TCP round-trip time with 64-byte messages
    RttTcp,
    /// UDP round-trip time with 64-byte messages
    RttUdp,
    /// TCP connections opened and closed per second
    Connect,
}

pub(super) fn run(arguments: &BenchArgs, out: &mut impl Write) -> Result<()> {
    match &arguments.command {
        BenchCommand::Serve { listen } => serve(*listen, out),
        BenchCommand::Run(arguments) => run_tests(arguments, out),
    }
}

fn serve(listen: SocketAddr, out: &mut impl Write) -> Result<()> {
    let server = Server::start(listen).map_err(|error| {
        let advice = match error.raw_os_error() {
            Some(libc::EADDRINUSE) => {
                "; is another `weft bench serve` running? Choose a port with `--listen \
                 ADDRESS:PORT`"
            }
            Some(libc::EADDRNOTAVAIL) => "; use a local address, or `[::]` for all",
            Some(libc::EAFNOSUPPORT) => "; if IPv6 is disabled, use `--listen 0.0.0.0:5281`",
            _ => "",
        };
        anyhow!("cannot listen on {listen}: {error}{advice}")
    })?;
    // Write all lines at once: a reader may close the pipe after the first one.
    writeln!(
        out,
        "Benchmark server listening on {}, press Ctrl-C to stop.\n\
         On another node:  weft bench run NODE      (this node's name)\n\
         From anywhere:    weft bench run ADDRESS   (an address of this host, node or pod)",
        server.address()
    )?;
    out.flush()?;
    loop {
        rustix::event::pause();
    }
}

fn run_tests(arguments: &BenchRunArgs, out: &mut impl Write) -> Result<()> {
    let paths = paths(arguments)?;
    let tests = match &arguments.tests[..] {
        [] => BenchTest::value_variants(),
        tests => tests,
    };
    let duration = Duration::from_secs(arguments.seconds.into());
    let measured = in_node_namespace(&arguments.from, || {
        tests.iter().map(|test| measure(*test, duration, &arguments.target, &paths)).collect()
    });
    let report = BenchReport { target: arguments.target.clone(), tests: measured? };
    arguments.output.print(&report, out, |out| write!(out, "{}", table(&report)))
}

/// A network path to the target.
#[derive(Debug, Clone, Copy)]
struct Path {
    kind: PathKind,
    address: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum PathKind {
    /// An address given on the command line.
    Address,
    /// The node's overlay address, reached through the tunnel.
    Overlay,
    /// The node's underlay address, bypassing the tunnel.
    Underlay,
}

impl PathKind {
    fn heading(self) -> &'static str {
        match self {
            Self::Address => "RESULT",
            Self::Overlay => "OVERLAY",
            Self::Underlay => "UNDERLAY",
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Address => "",
            Self::Overlay => " through the overlay",
            Self::Underlay => " over the underlay (skip with --overlay-only)",
        }
    }
}

/// Resolves the target to the paths to measure.
fn paths(arguments: &BenchRunArgs) -> Result<Vec<Path>> {
    let target = &arguments.target;
    if let Ok(address) = target.parse::<SocketAddr>() {
        return Ok(vec![Path { kind: PathKind::Address, address }]);
    }
    let port = arguments.port.unwrap_or(DEFAULT_PORT);
    if let Ok(ip) = target.parse::<IpAddr>() {
        let address = SocketAddr::new(ip, port);
        return Ok(vec![Path { kind: PathKind::Address, address }]);
    }
    let nodes = arguments.from.admin().and_then(|admin| admin.nodes()).with_context(|| {
        format!(
            "cannot resolve node {target} (in a pod, or without a local daemon, use an address)"
        )
    })?;
    let (overlay, underlay) = addresses(target, &nodes)?;
    let path = |kind, ip| Path { kind, address: SocketAddr::new(ip, port) };
    let mut paths = vec![path(PathKind::Overlay, overlay)];
    if !arguments.overlay_only {
        paths.push(path(PathKind::Underlay, underlay));
    }
    Ok(paths)
}

/// Returns the overlay and underlay addresses of a node.
fn addresses(name: &str, nodes: &[NodeStatus]) -> Result<(IpAddr, IpAddr)> {
    let Some(node) = nodes.iter().find(|node| node.name == name) else {
        let names: Vec<_> = nodes.iter().map(|node| &node.name).collect();
        bail!("node `{name}` not found; use an address or one of: {}", join(&names));
    };
    if node.this_node {
        bail!("{name} is this node, so no traffic would cross the network; choose another node");
    }
    if !node.state.is_active() {
        bail!("node {name} is {}: see `weft nodes`", node.state.name());
    }
    let first = node.leases.iter().find(|lease| lease.is_ipv4()).or_else(|| node.leases.first());
    // The node uses the first address after the network address (see `control`).
    let overlay = first.and_then(|lease| match lease {
        IpNetwork::V4(lease) => lease.nth(1).map(IpAddr::from),
        IpNetwork::V6(lease) => lease.nth(1).map(IpAddr::from),
    });
    let overlay =
        overlay.with_context(|| format!("node {name} has no lease yet; try again later"))?;
    Ok((overlay, node.underlay))
}

/// Runs `work` in the namespace of the selected lab node, or else in the current namespace.
fn in_node_namespace<T: Send>(
    from: &TargetArgs,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let Some(node) = &from.node else { return work() };
    let labs = Labs::of_user();
    let name = from.lab_name();
    let state = labs.read(name)?;
    super::lab::enter(&state)?;
    lab::namespace_in(&labs.dir(name), &state, node)?.run(work)?
}

/// Runs one test over each path in turn.
fn measure(
    test: BenchTest,
    duration: Duration,
    target: &str,
    paths: &[Path],
) -> Result<TestReport> {
    let plan = Plan { test: test_definition(test), warm_up: WARM_UP, duration };
    let mut measured = Vec::new();
    for Path { kind, address } in paths {
        let way = if *kind == PathKind::Address { "" } else { kind.heading() };
        eprint!("{:<24}{:<10}", title(test), way.to_lowercase());
        let outcome = bench::run(*address, &plan);
        match &outcome {
            Ok(outcome) => eprintln!("{}", figures(outcome)[0].text),
            Err(_) => eprintln!("failed"),
        }
        let outcome = outcome.with_context(|| format!("{target}{}", kind.describe()))?;
        measured.push(PathReport { path: *kind, address: *address, outcome });
    }
    let name = test.to_possible_value().map(|value| value.get_name().to_owned());
    let ratio = match &measured[..] {
        [one, other] => figures(&one.outcome)[0].ratio(&figures(&other.outcome)[0]),
        _ => None,
    };
    Ok(TestReport {
        name: name.unwrap_or_default(),
        title: title(test),
        plan,
        paths: measured,
        ratio,
    })
}

/// Benchmark results, as printed by `-o json`.
#[derive(Debug, Serialize)]
struct BenchReport {
    target: String,
    tests: Vec<TestReport>,
}

#[derive(Debug, Serialize)]
struct TestReport {
    name: String,
    #[serde(skip)]
    title: &'static str,
    plan: Plan,
    paths: Vec<PathReport>,
    /// The primary overlay result divided by the underlay result.
    ratio: Option<f64>,
}

#[derive(Debug, Serialize)]
struct PathReport {
    path: PathKind,
    address: SocketAddr,
    outcome: Outcome,
}

fn test_definition(test: BenchTest) -> Test {
    let tcp = |streams, direction| Test::TcpThroughput { streams, direction };
    let round_trip = |protocol| Test::RoundTrip { protocol, payload: SMALL_PAYLOAD };
    match test {
        BenchTest::Tcp => tcp(1, Direction::Send),
        BenchTest::TcpReceive => tcp(1, Direction::Receive),
        BenchTest::TcpBoth => tcp(1, Direction::Both),
        BenchTest::Tcp4 => tcp(STREAMS, Direction::Send),
        BenchTest::Udp => Test::UdpRate { payload: SMALL_PAYLOAD, flows: 1 },
        BenchTest::RttTcp => round_trip(Protocol::Tcp),
        BenchTest::RttUdp => round_trip(Protocol::Udp),
        BenchTest::Connect => Test::ConnectRate { parallel: CONNECTING },
    }
}

fn title(test: BenchTest) -> &'static str {
    match test {
        BenchTest::Tcp => "TCP, 1 stream, sent",
        BenchTest::TcpReceive => "TCP, 1 stream, received",
        BenchTest::TcpBoth => "TCP, both ways at once",
        BenchTest::Tcp4 => "TCP, 4 streams, sent",
        BenchTest::Udp => "UDP, 64 bytes",
        BenchTest::RttTcp => "round trip, TCP",
        BenchTest::RttUdp => "round trip, UDP",
        BenchTest::Connect => "TCP connections",
    }
}

/// One row of the result table.
struct Figure {
    name: &'static str,
    text: String,
    /// The numeric value, if a ratio of it is meaningful.
    value: Option<f64>,
}

impl Figure {
    fn ratio(&self, to: &Self) -> Option<f64> {
        let (value, to) = (self.value?, to.value?);
        (to > 0.0).then(|| value / to)
    }
}

/// Returns the table rows for an outcome, primary result first.
fn figures(outcome: &Outcome) -> Vec<Figure> {
    let rate = |count: u64, elapsed: &Duration| count as f64 / elapsed.as_secs_f64().max(1e-9);
    let counted = |name, text| Figure { name, text, value: None };
    match outcome {
        Outcome::Throughput { bytes, elapsed, retransmits, reordering_seen } => {
            let bits = rate(*bytes, elapsed) * 8.0;
            vec![
                Figure { name: "", text: format!("{:.2} Gbit/s", bits / 1e9), value: Some(bits) },
                counted("retransmitted segments", retransmits.to_string()),
                counted("out-of-order segments", reordering_seen.to_string()),
            ]
        }
        Outcome::Rate { sent, received, elapsed } => {
            let arrived = rate(*received, elapsed);
            let lost = sent.saturating_sub(*received) as f64 / (*sent).max(1) as f64;
            vec![
                Figure {
                    name: "",
                    text: format!("{:.3} Mpps", arrived / 1e6),
                    value: Some(arrived),
                },
                counted("lost", format!("{:.1} %", lost * 100.0)),
            ]
        }
        Outcome::RoundTrip { lost, p50, p99, max, .. } => {
            let time = |name, time: &Duration| {
                let value = time.as_secs_f64();
                Figure { name, text: format!("{:.1} µs", value * 1e6), value: Some(value) }
            };
            let lost = counted("lost", lost.to_string());
            vec![
                time("p50", p50),
                time("p99", p99),
                Figure { value: None, ..time("max", max) },
                lost,
            ]
        }
        Outcome::Connects { count, failed, elapsed } => {
            let value = rate(*count, elapsed);
            vec![
                Figure { name: "", text: format!("{value:.0} /s"), value: Some(value) },
                counted("failed", failed.to_string()),
            ]
        }
    }
}

fn table(report: &BenchReport) -> Table {
    let mut heading = vec!["TEST".to_owned()];
    let paths = report.tests.first().map_or(&[][..], |test| &test.paths);
    heading.extend(paths.iter().map(|path| path.path.heading().to_owned()));
    let is_compared = paths.len() == 2;
    if is_compared {
        heading.push("RATIO".to_owned());
    }
    let mut table = Table::wide(heading).right(1..4);
    for test in &report.tests {
        let columns: Vec<_> = test.paths.iter().map(|path| figures(&path.outcome)).collect();
        let rows = columns.iter().map(Vec::len).min().unwrap_or(0);
        for ix in 0..rows {
            let name = columns[0][ix].name;
            let mut row = vec![match (ix, name) {
                (0, "") => test.title.to_owned(),
                (0, name) => format!("{}: {name}", test.title),
                (_, name) => format!("  {name}"),
            }];
            row.extend(columns.iter().map(|figures| figures[ix].text.clone()));
            if is_compared {
                let ratio = columns[0][ix].ratio(&columns[1][ix]);
                row.push(ratio.map_or_else(|| " ".to_owned(), |ratio| format!("{ratio:.2}")));
            }
            table.row(row);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use overlay::subnet::MemberState;
    use vswitch::mac::Mac;

    use super::*;

    fn node(name: &str, state: MemberState, lease: Option<&str>) -> NodeStatus {
        NodeStatus {
            name: name.to_owned(),
            node_id: "00ff".to_owned(),
            state,
            this_node: name == "a",
            underlay: "192.168.10.12".parse().unwrap(),
            underlay_mtu: 1500,
            vtep_mac: Mac([2, 0, 0, 0, 0, 1]),
            leases: lease.map(|lease| lease.parse().unwrap()).into_iter().collect(),
            version: 1,
            since_s: 0,
            software: String::new(),
            path: None,
            keys: Vec::new(),
        }
    }

    #[test]
    fn only_live_remote_nodes_resolve() {
        let nodes = [
            node("a", MemberState::Alive, Some("10.244.1.0/24")),
            node("b", MemberState::Alive, Some("10.244.2.0/24")),
            node("c", MemberState::Dead, Some("10.244.3.0/24")),
            node("d", MemberState::Alive, None),
            node("e", MemberState::Alive, Some("fd00:10:244:5::/64")),
        ];
        let underlay: IpAddr = "192.168.10.12".parse().unwrap();
        let of = |name| addresses(name, &nodes);
        assert_eq!(of("b").unwrap(), ("10.244.2.1".parse().unwrap(), underlay));
        assert_eq!(of("e").unwrap(), ("fd00:10:244:5::1".parse().unwrap(), underlay));
        for (name, why) in
            [("a", "is this node"), ("c", "is dead"), ("d", "no lease yet"), ("x", "a, b, c, d, e")]
        {
            let error = of(name).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn table_compares_overlay_and_underlay() {
        let second = Duration::from_secs(1);
        let path =
            |path, outcome| PathReport { path, address: "[::1]:1".parse().unwrap(), outcome };
        let throughput = |bytes| Outcome::Throughput {
            bytes,
            elapsed: second,
            retransmits: 0,
            reordering_seen: 0,
        };
        let round_trip = |p50| Outcome::RoundTrip {
            count: 9,
            lost: 0,
            p50: Duration::from_nanos(p50),
            p90: second,
            p99: second,
            max: second,
        };
        let test = |test, overlay, underlay| TestReport {
            name: String::new(),
            title: title(test),
            plan: Plan { test: test_definition(test), warm_up: WARM_UP, duration: second },
            paths: vec![path(PathKind::Overlay, overlay), path(PathKind::Underlay, underlay)],
            ratio: None,
        };
        let tests = vec![
            test(BenchTest::Tcp, throughput(900_000_000), throughput(1_000_000_000)),
            test(BenchTest::RttUdp, round_trip(30_000), round_trip(20_000)),
        ];
        let report = BenchReport { target: "b".to_owned(), tests };
        assert_eq!(
            table(&report).to_string(),
            "\
TEST                           OVERLAY      UNDERLAY  RATIO
TCP, 1 stream, sent        7.20 Gbit/s   8.00 Gbit/s   0.90
  retransmitted segments             0             0
  out-of-order segments              0             0
round trip, UDP: p50           30.0 µs       20.0 µs   1.50
  p99                     1000000.0 µs  1000000.0 µs   1.00
  max                     1000000.0 µs  1000000.0 µs
  lost                               0             0
"
        );
    }
}
