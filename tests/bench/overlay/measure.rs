//! Execution of one measurement on one contestant.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bench::{self, Direction, Outcome, Plan, Protocol, Server, Test};
use lab::{Family, Interrupt, Wait};

use super::cpu::{self, OtherWork, Window};
use super::lines::Job;
use super::mesh;
use super::topology::{Frontend, Pod, Service, Stage, add_many_services};

/// A measurement's figures, with the names and units of [`super::lines::LINES`].
pub(crate) type Figures = Vec<(&'static str, f64)>;

/// How long each part of a measurement takes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    /// The unmeasured warm-up.
    pub(crate) warm_up: Duration,
    /// The measured period.
    pub(crate) duration: Duration,
}

/// Bytes of a small datagram and of a request.
const SMALL_LEN: u16 = 64;

/// How long the bulk stream of [`Job::Fair`] runs before and after the latency measurement.
const MARGIN: Duration = Duration::from_millis(300);

/// Number of connecting threads: one per CPU of the machine that the targets assume.
const CONNECTING_THREADS: u16 = 2;

/// Timeout for the first connection between pods.
const REACH_LIMIT: Duration = Duration::from_secs(20);

/// Runs `job` on `stage`.
pub(crate) fn measure(
    job: Job,
    stage: &Stage,
    timing: Timing,
    interrupt: &Interrupt,
) -> Result<Figures> {
    let remote =
        || -> Result<Route<'_>> { Ok(Route::between(&stage.pods(0)[0], &stage.pods(1)[0])) };
    let local =
        || -> Result<Route<'_>> { Ok(Route::between(&stage.pods(0)[0], &stage.pods(0)[1])) };
    let tcp = |streams, direction| Test::TcpThroughput { streams, direction };
    let round_trip = |protocol| Test::RoundTrip { protocol, payload: SMALL_LEN };
    let flood = Test::UdpRate { payload: SMALL_LEN, flows: 1 };
    let (stream, connect) =
        (tcp(1, Direction::Send), Test::ConnectRate { parallel: CONNECTING_THREADS });
    let egress = |test| Route::between(&stage.pods(0)[0], &stage.external).run(test, timing);
    let node_port = |node, test| {
        let route = Route::between(&stage.external, &stage.pods(node)[0]);
        route.run_through(&Service::make(stage, node, Frontend::NodePort)?, test, timing, interrupt)
    };
    match job {
        Job::Tcp1 => tcp_with_costs(&remote()?, timing),
        Job::Tcp4 => throughput("tcp4", &remote()?.run(tcp(4, Direction::Send), timing)?),
        Job::Bidir => throughput("bidir", &remote()?.run(tcp(1, Direction::Both), timing)?),
        Job::Udp64 => rate("udp64", &remote()?.run(flood, timing)?),
        Job::RttTcp => {
            let outcome = remote()?.run(round_trip(Protocol::Tcp), timing)?;
            percentiles(["rtt-tcp-p50", "rtt-tcp-p99"], &outcome)
        }
        Job::RttUdp => {
            let outcome = remote()?.run(round_trip(Protocol::Udp), timing)?;
            percentiles(["rtt-udp-p50", "rtt-udp-p99"], &outcome)
        }
        Job::BusyTcp => {
            let _busy = OtherWork::start()?;
            let outcome = remote()?.run(round_trip(Protocol::Tcp), timing)?;
            percentiles(["busy-tcp-p50", "busy-tcp-p99"], &outcome)
        }
        Job::BusyUdp => {
            let _busy = OtherWork::start()?;
            let outcome = remote()?.run(round_trip(Protocol::Udp), timing)?;
            percentiles(["busy-udp-p50", "busy-udp-p99"], &outcome)
        }
        Job::Connect => connects("connect", &remote()?.run(connect, timing)?),
        Job::ServiceConnect => {
            connects("service-connect", &through_a_service(stage, connect, timing, interrupt)?)
        }
        Job::ServiceTcp1 => {
            let outcome = through_a_service(stage, tcp(1, Direction::Send), timing, interrupt)?;
            throughput("service-tcp1", &outcome)
        }
        Job::ServiceUdp64 => {
            rate("service-udp64", &through_a_service(stage, flood, timing, interrupt)?)
        }
        Job::ServiceRtt => {
            let test = round_trip(Protocol::Tcp);
            let outcome = through_a_service(stage, test, timing, interrupt)?;
            percentiles(["service-rtt-p50", "service-rtt-p99"], &outcome)
        }
        Job::NodePortTcp1 => throughput("node-port-tcp1", &node_port(0, stream)?),
        Job::NodePortConnect => connects("node-port-connect", &node_port(0, connect)?),
        Job::NodePortRtt => percentiles(
            ["node-port-rtt-p50", "node-port-rtt-p99"],
            &node_port(0, round_trip(Protocol::Tcp))?,
        ),
        Job::NodePortRemote => throughput("node-port-remote", &node_port(1, stream)?),
        Job::EgressTcp1 => throughput("egress-tcp1", &egress(stream)?),
        Job::EgressConnect => connects("egress-connect", &egress(connect)?),
        Job::EgressRtt => {
            percentiles(["egress-rtt-p50", "egress-rtt-p99"], &egress(round_trip(Protocol::Tcp))?)
        }
        Job::NodeTcp1 => {
            let node = Pod { namespace: stage.node(0)?, addresses: Vec::new() };
            throughput("node-tcp1", &Route::between(&node, &stage.pods(1)[0]).run(stream, timing)?)
        }
        Job::Large => {
            add_many_services(stage, interrupt)?;
            // The daemon reads files that it found just written once more.
            pass(2 * IDLE_TIME, interrupt)?;
            idle(["large-cpu", "large-memory"], stage, interrupt)
        }
        Job::Fair => percentiles(["fair-p50", "fair-p99"], &beside_a_stream(stage, 1, timing)?),
        Job::FairSamePod => {
            percentiles(["same-pod-p50", "same-pod-p99"], &beside_a_stream(stage, 0, timing)?)
        }
        Job::LocalTcp1 => throughput("local-tcp1", &local()?.run(tcp(1, Direction::Send), timing)?),
        Job::LocalUdp64 => rate("local-udp64", &local()?.run(flood, timing)?),
        Job::LocalRtt => {
            let outcome = local()?.run(round_trip(Protocol::Tcp), timing)?;
            percentiles(["local-rtt-p50", "local-rtt-p99"], &outcome)
        }
        Job::Tcp1V6 => {
            let outcome = remote()?.over_v6().run(tcp(1, Direction::Send), timing)?;
            throughput("tcp1-v6", &outcome)
        }
        Job::RttV6 => {
            let outcome = remote()?.over_v6().run(round_trip(Protocol::Tcp), timing)?;
            let [p50, _] = percentiles(["rtt-v6-p50", "rtt-v6-p99"], &outcome)?[..] else {
                bail!("expected two percentiles");
            };
            Ok(vec![p50])
        }
        Job::Mesh => {
            let bits_per_s = mesh::bits_per_s(stage, timing, interrupt)?;
            Ok(vec![("mesh", bits_per_s / 1e9)])
        }
        Job::Idle => idle(["idle-cpu", "idle-memory"], stage, interrupt),
        Job::Full => idle(["full-cpu", "full-memory"], stage, interrupt),
    }
}

/// Waits until a stage's pods reach each other, which also warms the neighbor caches.
pub(crate) fn wait_until_reachable(stage: &Stage, interrupt: &Interrupt) -> Result<()> {
    use lab::probe::Ping;

    let source = stage.pods(0).first().context("the first node has no pods")?;
    for target in [stage.pods(0).last(), stage.pods(1).first()].into_iter().flatten() {
        for address in &target.addresses {
            interrupt.wait_for(REACH_LIMIT, || {
                let ping = Ping { count: 1, ..Ping::new(*address) };
                let report = ping.run(&source.namespace)?;
                Ok(if report.is_ok() {
                    Wait::Done(())
                } else {
                    Wait::NotYet(format!(
                        "{} cannot reach pod {address}: {report:?}",
                        stage.contestant
                    ))
                })
            })?;
        }
    }
    Ok(())
}

/// Transfers enough data between two nodes to produce every kind of frame.
pub(crate) fn send_a_little(stage: &Stage, from: usize, to: usize) -> Result<()> {
    let timing = Timing { warm_up: Duration::ZERO, duration: Duration::from_millis(200) };
    let test = Test::TcpThroughput { streams: 2, direction: Direction::Send };
    Route::between(&stage.pods(from)[0], &stage.pods(to)[0]).run(test, timing).map(drop)
}

/// The path of a measurement's traffic.
#[derive(Debug, Clone)]
pub(crate) struct Route<'a> {
    source: &'a Pod,
    target: &'a Pod,
    family: Family,
}

impl<'a> Route<'a> {
    /// Over IPv4.
    pub(crate) fn between(source: &'a Pod, target: &'a Pod) -> Self {
        Self { source, target, family: Family::V4 }
    }

    fn over_v6(self) -> Self {
        Self { family: Family::V6, ..self }
    }

    /// Starts the server at the target.
    fn server(&self) -> Result<Server> {
        serve(self.target, self.target.address(self.family)?)
    }

    /// Runs the measurement.
    pub(crate) fn run(&self, test: Test, timing: Timing) -> Result<Outcome> {
        let server = self.server()?;
        self.run_against(server.address(), test, timing)
    }

    fn run_through(
        &self,
        service: &Service<'_>,
        test: Test,
        timing: Timing,
        interrupt: &Interrupt,
    ) -> Result<Outcome> {
        let server = self.server()?;
        self.run_against(service.wait_for(self.source, server.address(), interrupt)?, test, timing)
    }

    fn run_against(&self, server: SocketAddr, test: Test, timing: Timing) -> Result<Outcome> {
        let plan = Plan { test, warm_up: timing.warm_up, duration: timing.duration };
        self.source.namespace.run(|| bench::run(server, &plan))?
    }
}

fn serve(pod: &Pod, address: IpAddr) -> Result<Server> {
    let started = pod.namespace.run(|| Server::start(SocketAddr::new(address, 0)))?;
    started.with_context(|| format!("starting a server at {address}"))
}

fn tcp_with_costs(route: &Route<'_>, timing: Timing) -> Result<Figures> {
    let window = Window::open(timing.warm_up, timing.duration)?;
    let test = Test::TcpThroughput { streams: 1, direction: Direction::Send };
    let outcome = route.run(test, timing)?;
    let mut figures = throughput("tcp1", &outcome)?;
    let gigabytes_per_s = figures[0].1 / 8.0;
    figures.push(("tcp1-cpu", window.busy()? / gigabytes_per_s));
    if let Outcome::Throughput { reordering_seen, .. } = outcome {
        figures.push(("tcp1-reordered", float(reordering_seen)));
    }
    Ok(figures)
}

/// Measures traffic to a Service whose only endpoint is on the other node.
fn through_a_service(
    stage: &Stage,
    test: Test,
    timing: Timing,
    interrupt: &Interrupt,
) -> Result<Outcome> {
    let route = Route::between(&stage.pods(0)[0], &stage.pods(1)[0]);
    route.run_through(&Service::make(stage, 1, Frontend::ClusterIp)?, test, timing, interrupt)
}

/// Measures the round trip between the nodes' pods of index `pod` while their first pods run a stream.
fn beside_a_stream(stage: &Stage, pod: usize, timing: Timing) -> Result<Outcome> {
    let bulk = Route::between(&stage.pods(0)[0], &stage.pods(1)[0]);
    let beside = Route::between(&stage.pods(0)[pod], &stage.pods(1)[pod]);
    let (bulk_server, beside_server) = (bulk.server()?, beside.server()?);
    let longer =
        Timing { warm_up: MARGIN, duration: timing.warm_up + timing.duration + 2 * MARGIN };
    std::thread::scope(|scope| {
        let stream = scope.spawn(|| {
            let test = Test::TcpThroughput { streams: 1, direction: Direction::Send };
            bulk.run_against(bulk_server.address(), test, longer)
        });
        let test = Test::RoundTrip { protocol: Protocol::Tcp, payload: SMALL_LEN };
        let outcome = beside.run_against(beside_server.address(), test, timing);
        let stream = stream.join().map_err(|_| anyhow!("the stream's thread panicked"))?;
        stream.context("running the background stream")?;
        outcome
    })
}

/// How long an idle daemon is watched.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(10);

/// Measures the CPU and memory use of the first node's idle daemon.
fn idle(figures: [&'static str; 2], stage: &Stage, interrupt: &Interrupt) -> Result<Figures> {
    let node = stage.lab().nodes().first().context("there is no node")?;
    let daemon = node.daemon.with_context(|| format!("no daemon runs on {}", node.name))?;
    let (start, before) = (Instant::now(), cpu::of_process(daemon.pid)?);
    pass(IDLE_TIME, interrupt)?;
    let share = (cpu::of_process(daemon.pid)? - before) / start.elapsed().as_secs_f64();
    let memory = cpu::resident(daemon.pid)? + cpu::ebpf_memory(daemon.pid)?;
    Ok(vec![(figures[0], share * 100.0), (figures[1], memory / 1e6)])
}

/// Sleeps unless interrupted.
pub(crate) fn pass(time: Duration, interrupt: &Interrupt) -> Result<()> {
    let start = Instant::now();
    interrupt.wait_for(time * 2, || {
        Ok(if start.elapsed() < time {
            Wait::NotYet("measuring".to_owned())
        } else {
            Wait::Done(())
        })
    })
}

fn throughput(figure: &'static str, outcome: &Outcome) -> Result<Figures> {
    let Outcome::Throughput { bytes, elapsed, .. } = outcome else {
        bail!("unexpected outcome of a stream measurement: {outcome:?}");
    };
    ensure!(*bytes > 0, "no byte arrived");
    Ok(vec![(figure, float(*bytes) * 8.0 / elapsed.as_secs_f64() / 1e9)])
}

fn rate(figure: &'static str, outcome: &Outcome) -> Result<Figures> {
    let Outcome::Rate { sent, received, elapsed } = outcome else {
        bail!("unexpected outcome of a datagram measurement: {outcome:?}");
    };
    ensure!(*received > 0, "none of {sent} datagrams arrived");
    Ok(vec![(figure, float(*received) / elapsed.as_secs_f64() / 1e3)])
}

fn percentiles(figures: [&'static str; 2], outcome: &Outcome) -> Result<Figures> {
    let Outcome::RoundTrip { count, lost, p50, p99, .. } = outcome else {
        bail!("unexpected outcome of a round-trip measurement: {outcome:?}");
    };
    ensure!(*count > 0, "no response arrived; {lost} requests were lost");
    Ok(vec![(figures[0], p50.as_secs_f64() * 1e6), (figures[1], p99.as_secs_f64() * 1e6)])
}

fn connects(figure: &'static str, outcome: &Outcome) -> Result<Figures> {
    let Outcome::Connects { count, failed, elapsed } = outcome else {
        bail!("unexpected outcome of a connection measurement: {outcome:?}");
    };
    ensure!(*count > 0, "no connection was made; {failed} failed");
    Ok(vec![(figure, float(*count) / elapsed.as_secs_f64() / 1e3)])
}

/// Counts are far below 2⁵³.
#[allow(clippy::cast_precision_loss)]
pub(crate) fn float(count: u64) -> f64 {
    count as f64
}
