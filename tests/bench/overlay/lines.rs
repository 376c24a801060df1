//! The rows of the result table: measurements, wires and targets.

use super::topology::Contestant;
use super::wire::Wire;

/// A measurement, which may produce several figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Job {
    /// One TCP stream between nodes, with its CPU cost and reordering.
    Tcp1,
    /// Four streams.
    Tcp4,
    /// One stream in each direction.
    Bidir,
    /// Delivery rate of 64-byte datagrams.
    Udp64,
    /// TCP round trip of 64 bytes on idle CPUs.
    RttTcp,
    /// The same over UDP.
    RttUdp,
    /// TCP round trip with background load on every CPU.
    BusyTcp,
    /// The same over UDP.
    BusyUdp,
    /// Rate of TCP connection setup and teardown.
    Connect,
    /// The same to a Service IP, with DNAT on the client's node.
    ServiceConnect,
    /// One stream to a Service's address.
    #[value(name = "service-tcp1")]
    ServiceTcp1,
    /// Datagrams of 64 bytes to a Service's address.
    #[value(name = "service-udp64")]
    ServiceUdp64,
    /// TCP round trip to a Service's address.
    ServiceRtt,
    /// One stream from an external host to a NodePort with a local endpoint.
    NodePortTcp1,
    /// Connection rate on that path.
    NodePortConnect,
    /// TCP round trip on that path.
    NodePortRtt,
    /// One stream to a NodePort whose endpoint is on the other node.
    NodePortRemote,
    /// One stream from a pod to an external host.
    EgressTcp1,
    /// Connection rate on that path.
    EgressConnect,
    /// TCP round trip on that path.
    EgressRtt,
    /// One stream from a node to a pod of the other node.
    NodeTcp1,
    /// Round trip of other pods on the same nodes while one stream runs.
    Fair,
    /// The same between the pods of that stream.
    FairSamePod,
    /// One stream between pods of one node.
    LocalTcp1,
    /// Datagrams of 64 bytes between pods of one node.
    LocalUdp64,
    /// TCP round trip between pods of one node.
    LocalRtt,
    /// One stream between nodes, IPv6 inside the tunnel.
    #[value(name = "tcp1-v6")]
    Tcp1V6,
    /// TCP round trip, IPv6 inside the tunnel.
    RttV6,
    /// 8 pods on each of 3 nodes, every pod to every pod of the other nodes.
    Mesh,
    /// CPU and memory use of an idle daemon with 10 pods.
    Idle,
    /// The same with 250 pods.
    Full,
    /// The same with 250 pods and 10,000 Services.
    Large,
}

impl Job {
    pub(crate) const PAIR: [Self; 28] = [
        Self::Tcp1,
        Self::Tcp4,
        Self::Bidir,
        Self::Udp64,
        Self::RttTcp,
        Self::RttUdp,
        Self::BusyTcp,
        Self::BusyUdp,
        Self::Connect,
        Self::ServiceConnect,
        Self::ServiceTcp1,
        Self::ServiceUdp64,
        Self::ServiceRtt,
        Self::NodePortTcp1,
        Self::NodePortConnect,
        Self::NodePortRtt,
        Self::NodePortRemote,
        Self::EgressTcp1,
        Self::EgressConnect,
        Self::EgressRtt,
        Self::NodeTcp1,
        Self::Fair,
        Self::FairSamePod,
        Self::LocalTcp1,
        Self::LocalUdp64,
        Self::LocalRtt,
        Self::Tcp1V6,
        Self::RttV6,
    ];

    /// Returns the name used in arguments and progress lines.
    pub(crate) fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self);
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Whether the job is relevant on this wire.
    pub(crate) fn belongs_on(self, wire: Wire) -> bool {
        match self {
            // The wire affects neither same-node traffic nor the cost of inner IPv6.
            Self::LocalTcp1 | Self::LocalUdp64 | Self::LocalRtt | Self::Tcp1V6 | Self::RttV6 => {
                wire == Wire::Ideal
            }
            Self::Idle
            | Self::Full
            | Self::Large
            | Self::NodePortTcp1
            | Self::NodePortConnect
            | Self::NodePortRtt
            | Self::NodePortRemote
            | Self::EgressTcp1
            | Self::EgressConnect
            | Self::EgressRtt
            | Self::NodeTcp1 => wire == Wire::Ideal,
            Self::Mesh => matches!(wire, Wire::Ideal | Wire::Mtu1500),
            Self::Tcp1 | Self::Udp64 | Self::RttTcp => true,
            Self::Tcp4 | Self::Connect | Self::ServiceConnect => wire != Wire::V6,
            Self::Bidir
            | Self::RttUdp
            | Self::BusyTcp
            | Self::BusyUdp
            | Self::Fair
            | Self::FairSamePod
            | Self::ServiceTcp1
            | Self::ServiceUdp64
            | Self::ServiceRtt => matches!(wire, Wire::Ideal | Wire::Mtu1500),
        }
    }

    /// Whether the job needs its own stage, which excludes it from the quick run.
    pub(crate) fn is_long(self) -> bool {
        matches!(self, Self::Mesh | Self::Idle | Self::Full | Self::Large)
    }

    /// Whether one end is a node or an external host.
    fn involves_host(self) -> bool {
        (Self::NodePortTcp1..=Self::NodeTcp1).contains(&self)
    }

    /// Whether a contestant supports the job. The other programs carry only IPv4 between two nodes,
    /// and only Weft has a daemon to watch.
    pub(crate) fn suits(self, contestant: Contestant) -> bool {
        if Contestant::OTHERS.contains(&contestant) {
            return self <= Self::Connect || matches!(self, Self::Fair | Self::FairSamePod);
        }
        if matches!(self, Self::Idle | Self::Full | Self::Large) {
            return contestant.is_weft();
        }
        // The benchmark's policies allow only traffic between pods.
        !(self.involves_host() && contestant == Contestant::WeftPolicies)
    }
}

/// The baseline for one of Weft's figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Baseline {
    /// The kernel's figure in the same round.
    Kernel,
    /// Another Weft figure in the same round.
    Own(&'static str),
    /// Weft's figure over an IPv4 underlay in the same round.
    WeftOverV4,
    /// No baseline: the absolute value is evaluated.
    None,
}

/// A limit for a value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Bound {
    /// A lower bound.
    AtLeast(f64),
    /// An upper bound.
    AtMost(f64),
}

impl Bound {
    pub(crate) fn is_met_by(self, value: f64) -> bool {
        match self {
            Self::AtLeast(bound) => value >= bound,
            Self::AtMost(bound) => value <= bound,
        }
    }
}

impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtLeast(bound) => write!(f, "≥ {bound}"),
            Self::AtMost(bound) => write!(f, "≤ {bound}"),
        }
    }
}

/// A required target and a stretch goal.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Target {
    pub(crate) must: Bound,
    pub(crate) stretch: Option<Bound>,
    /// Whether the target applies to the value instead of its ratio to the baseline.
    pub(crate) is_absolute: bool,
}

/// A line of the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Line {
    /// The name of the figure.
    pub(crate) figure: &'static str,
    /// The row label.
    pub(crate) title: &'static str,
    /// The unit of its values.
    pub(crate) unit: &'static str,
    /// The baseline.
    pub(crate) baseline: Baseline,
    /// The target for each wire.
    pub(crate) target: fn(Wire) -> Option<Target>,
    /// Whether it is shown on this wire.
    pub(crate) on: fn(Wire) -> bool,
}

const fn at_least(must: f64, stretch: f64) -> Option<Target> {
    let stretch = Some(Bound::AtLeast(stretch));
    Some(Target { must: Bound::AtLeast(must), stretch, is_absolute: false })
}

const fn at_most(must: f64, stretch: f64) -> Option<Target> {
    let stretch = Some(Bound::AtMost(stretch));
    Some(Target { must: Bound::AtMost(must), stretch, is_absolute: false })
}

const fn absolute(must: f64, stretch: Option<f64>) -> Option<Target> {
    let stretch = match stretch {
        Some(stretch) => Some(Bound::AtMost(stretch)),
        None => None,
    };
    Some(Target { must: Bound::AtMost(must), stretch, is_absolute: true })
}

/// One target on the wires `ideal` and `1500`, another on each.
fn by_wire(wire: Wire, ideal: Option<Target>, mtu1500: Option<Target>) -> Option<Target> {
    match wire {
        Wire::Ideal => ideal,
        Wire::Mtu1500 => mtu1500,
        Wire::Mtu9000 | Wire::V6 => None,
    }
}

fn on_main(wire: Wire, target: Option<Target>) -> Option<Target> {
    by_wire(wire, target, target)
}

/// All rows, in table order.
pub(crate) const LINES: [Line; 55] = [
    line("tcp1", "TCP 1 stream", "Gbit/s", |wire| {
        by_wire(wire, at_least(1.1, 1.5), at_least(0.85, 1.1))
    }),
    line("tcp4", "TCP 4 streams", "Gbit/s", |wire| {
        by_wire(wire, at_least(1.1, 1.5), at_least(0.85, 1.1))
    }),
    line("bidir", "TCP both ways, sum", "Gbit/s", |wire| on_main(wire, at_least(0.80, 1.0))),
    line("udp64", "UDP 64 B, delivered", "kpps", |wire| on_main(wire, at_least(1.3, 2.5))),
    line("rtt-tcp-p50", "round trip TCP 64 B, p50", "µs", |wire| {
        on_main(wire, at_most(1.0, 0.55))
    }),
    line("rtt-tcp-p99", "round trip TCP 64 B, p99", "µs", |wire| on_main(wire, at_most(1.0, 0.7))),
    line("rtt-udp-p50", "round trip UDP 64 B, p50", "µs", |wire| {
        on_main(wire, at_most(1.0, 0.55))
    }),
    line("rtt-udp-p99", "round trip UDP 64 B, p99", "µs", |wire| on_main(wire, at_most(1.0, 0.7))),
    line("busy-tcp-p50", "round trip TCP, CPUs busy, p50", "µs", |wire| {
        on_main(wire, at_most(3.0, 1.5))
    }),
    line("busy-tcp-p99", "round trip TCP, CPUs busy, p99", "µs", |wire| {
        on_main(wire, absolute(5_000.0, Some(2_000.0)))
    }),
    line("busy-udp-p50", "round trip UDP, CPUs busy, p50", "µs", |wire| {
        on_main(wire, at_most(3.0, 1.5))
    }),
    line("busy-udp-p99", "round trip UDP, CPUs busy, p99", "µs", |wire| {
        on_main(wire, absolute(5_000.0, Some(2_000.0)))
    }),
    line("connect", "TCP connections", "1000/s", |wire| on_main(wire, at_least(1.2, 2.0))),
    line("service-connect", "TCP connections, to a Service", "1000/s", |wire| {
        on_main(wire, at_least(1.1, 1.5))
    }),
    Line {
        baseline: Baseline::Own("connect"),
        ..line("service-connect", "TCP connections, Service to plain", "1000/s", |_| None)
    },
    line("service-tcp1", "TCP 1 stream, to a Service", "Gbit/s", |wire| {
        by_wire(wire, at_least(1.1, 1.5), at_least(0.8, 1.1))
    }),
    Line {
        baseline: Baseline::Own("tcp1"),
        ..line("service-tcp1", "TCP 1 stream, Service to plain", "Gbit/s", |_| at_least(0.95, 1.0))
    },
    line("service-udp64", "UDP 64 B, to a Service", "kpps", |_| None),
    Line {
        baseline: Baseline::Own("udp64"),
        ..line("service-udp64", "UDP 64 B, Service to plain", "kpps", |_| at_least(0.95, 1.0))
    },
    line("service-rtt-p50", "round trip TCP, to a Service, p50", "µs", |_| None),
    line("service-rtt-p99", "round trip TCP, to a Service, p99", "µs", |_| None),
    Line {
        baseline: Baseline::Own("rtt-tcp-p50"),
        ..line("service-rtt-p50", "round trip TCP, Service to plain", "µs", |_| at_most(1.05, 1.0))
    },
    line("node-port-tcp1", "NodePort: TCP 1 stream", "Gbit/s", |_| at_least(1.0, 1.1)),
    line("node-port-connect", "NodePort: TCP connections", "1000/s", |_| at_least(0.95, 1.1)),
    line("node-port-rtt-p50", "NodePort: round trip TCP, p50", "µs", |_| at_most(1.25, 1.0)),
    line("node-port-rtt-p99", "NodePort: round trip TCP, p99", "µs", |_| None),
    line("node-port-remote", "NodePort, remote endpoint: 1 stream", "Gbit/s", |_| {
        at_least(0.85, 1.2)
    }),
    line("egress-tcp1", "egress: TCP 1 stream", "Gbit/s", |_| at_least(1.0, 1.1)),
    line("egress-connect", "egress: TCP connections", "1000/s", |_| at_least(0.95, 1.1)),
    line("egress-rtt-p50", "egress: round trip TCP, p50", "µs", |_| at_most(1.25, 1.0)),
    line("egress-rtt-p99", "egress: round trip TCP, p99", "µs", |_| None),
    line("node-tcp1", "node to remote pod: TCP 1 stream", "Gbit/s", |_| at_least(0.85, 1.2)),
    line("local-tcp1", "same node: TCP 1 stream", "Gbit/s", |wire| {
        on_main(wire, at_least(1.0, 1.2))
    }),
    line("local-udp64", "same node: UDP 64 B, delivered", "kpps", |wire| {
        on_main(wire, at_least(1.0, 1.3))
    }),
    line("local-rtt-p50", "same node: round trip TCP, p50", "µs", |wire| {
        on_main(wire, at_most(1.0, 0.55))
    }),
    line("local-rtt-p99", "same node: round trip TCP, p99", "µs", |_| None),
    line("tcp1-cpu", "CPU, TCP 1 stream, whole machine", "s/GB", |wire| {
        by_wire(wire, at_most(1.0, 0.7), at_most(1.45, 1.0))
    }),
    line("tcp1-reordered", "out-of-order arrivals, TCP 1 stream", "events", |_| None),
    line("fair-p50", "round trip TCP beside a stream, p50", "µs", |wire| {
        on_main(wire, at_most(1.0, 0.55))
    }),
    line("fair-p99", "round trip TCP beside a stream, p99", "µs", |_| None),
    line("same-pod-p50", "the same in the stream's pods, p50", "µs", |_| None),
    line("same-pod-p99", "the same in the stream's pods, p99", "µs", |_| None),
    line("mesh", "8 pods × 3 nodes all to all, TCP sum", "Gbit/s", |wire| {
        by_wire(wire, at_least(1.1, 1.5), at_least(0.85, 1.1))
    }),
    line("tcp1-v6", "IPv6 inside: TCP 1 stream", "Gbit/s", |_| None),
    line("rtt-v6-p50", "IPv6 inside: round trip TCP, p50", "µs", |_| None),
    Line {
        baseline: Baseline::Own("tcp1"),
        ..line("tcp1-v6", "IPv6 inside: TCP 1 stream, to IPv4", "Gbit/s", |_| at_least(0.9, 1.0))
    },
    Line {
        baseline: Baseline::Own("rtt-tcp-p50"),
        ..line("rtt-v6-p50", "IPv6 inside: round trip TCP, to IPv4", "µs", |_| at_most(1.1, 1.0))
    },
    Line {
        on: |wire| wire == Wire::V6,
        baseline: Baseline::WeftOverV4,
        ..line("tcp1", "TCP 1 stream, to IPv4 underlay", "Gbit/s", |_| at_least(0.9, 1.0))
    },
    Line {
        on: |wire| wire == Wire::V6,
        baseline: Baseline::WeftOverV4,
        ..line("rtt-tcp-p50", "round trip TCP, to IPv4 underlay", "µs", |_| at_most(1.1, 1.0))
    },
    alone("idle-cpu", "idle daemon, 10 pods: CPU", "%", |_| absolute(0.3, None)),
    alone("idle-memory", "idle daemon, 10 pods: memory", "MB", |_| absolute(40.0, None)),
    alone("full-cpu", "idle daemon, 250 pods: CPU", "%", |_| None),
    alone("full-memory", "idle daemon, 250 pods: memory", "MB", |_| absolute(100.0, Some(60.0))),
    alone("large-cpu", "with 10,000 Services: CPU", "%", |_| None),
    alone("large-memory", "with 10,000 Services: memory", "MB", |_| absolute(200.0, Some(120.0))),
];

const fn line(
    figure: &'static str,
    title: &'static str,
    unit: &'static str,
    target: fn(Wire) -> Option<Target>,
) -> Line {
    Line { figure, title, unit, baseline: Baseline::Kernel, target, on: |_| true }
}

/// Returns a row without a baseline.
const fn alone(
    figure: &'static str,
    title: &'static str,
    unit: &'static str,
    target: fn(Wire) -> Option<Target>,
) -> Line {
    Line { baseline: Baseline::None, ..line(figure, title, unit, target) }
}
