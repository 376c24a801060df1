//! Where a client's next packet goes after its Service has changed, with and without the fast path.
//!
//! Every state of a flow is combined with every state of its endpoint and of that endpoint's node. Each
//! combination has a source port of its own, so that one change of the tables serves them all.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use etherparse::PacketBuilder;
use kernel::fast_path::DryRun;
use vswitch::config::Config;
use vswitch::counters::WorkerCounters;
use vswitch::flows::SavedFlow;
use vswitch::frame::{Ingress, Pool};
use vswitch::mac::Mac;
use vswitch::pipeline::cache::Checker;
use vswitch::pipeline::switch::Switch;
use vswitch::port::{Context, PortIx};
use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort,
    ServiceTableBuilder, TrafficPolicy,
};
use vswitch::tables::{Node, Peer, PortEntry, PortKind, Route, Tables, TablesBuilder};

use super::differential::{VTEP, encapsulated, ends, ip, mac};
use crate::common::{eventually, require_fast_path};

const CLIENT: (u8, u8) = (1, 2);
/// The pod that replaces an endpoint.
const SUCCESSOR: (u8, u8) = (1, 3);
const PORT: u16 = 8080;

/// The time between two changes. After it, a UDP flow no longer counts as answered.
const PAUSE: Duration = Duration::from_secs(4);

/// What becomes of the endpoint's node. The value is its subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeFate {
    Present = 2,
    /// Gossip has lost it, but its kernel may still be forwarding.
    Absent,
    /// It was absent until the last change.
    Returned,
    Gone,
}

const NODE_FATES: [NodeFate; 4] =
    [NodeFate::Present, NodeFate::Absent, NodeFate::Returned, NodeFate::Gone];

/// What becomes of the endpoint. The Service gains [`SUCCESSOR`], except in the first and last case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EndpointFate {
    Ready,
    Draining,
    Unavailable,
    Replaced,
    Removed,
}

const ENDPOINT_FATES: [EndpointFate; 5] = [
    EndpointFate::Ready,
    EndpointFate::Draining,
    EndpointFate::Unavailable,
    EndpointFate::Replaced,
    EndpointFate::Removed,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Syn,
    SynAck,
    Ack,
    Fin,
    Reset,
    Datagram,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Sends(Kind),
    Receives(Kind),
}

/// The packets of a flow before the change.
#[derive(Debug, Clone, Copy)]
struct History {
    early: &'static [Step],
    /// A restarting daemon has saved its flows before these, and misses them.
    late: &'static [Step],
}

const HISTORIES: [History; 14] = {
    use Kind::{Ack, Datagram, Fin, Reset, Syn, SynAck};
    use Step::{Receives, Sends};

    const OPEN: &[Step] = &[Sends(Syn), Receives(SynAck), Sends(Ack)];
    const HALF_CLOSED: &[Step] = &[Sends(Syn), Receives(SynAck), Sends(Ack), Sends(Fin)];
    [
        History { early: &[Sends(Syn)], late: &[] },
        History { early: &[Sends(Syn), Receives(SynAck)], late: &[] },
        History { early: &[Sends(Syn), Receives(Reset)], late: &[] },
        History { early: OPEN, late: &[] },
        History { early: OPEN, late: &[Sends(Fin)] },
        History { early: OPEN, late: &[Receives(Fin)] },
        History { early: OPEN, late: &[Sends(Fin), Receives(Fin)] },
        History { early: OPEN, late: &[Sends(Reset)] },
        History { early: OPEN, late: &[Sends(Syn)] },
        History { early: OPEN, late: &[Sends(Reset), Sends(Syn)] },
        History { early: HALF_CLOSED, late: &[Sends(Syn), Receives(SynAck), Sends(Ack)] },
        History { early: &[Sends(Datagram)], late: &[] },
        History { early: &[Sends(Datagram), Receives(Datagram)], late: &[] },
        History { early: &[Sends(Datagram), Receives(Datagram), Sends(Datagram)], late: &[] },
    ]
};

#[derive(Debug, Clone, Copy)]
struct Case {
    node: NodeFate,
    endpoint: EndpointFate,
    history: History,
    /// The client's packet after the change.
    next: Kind,
    source_port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reached {
    Endpoint,
    Successor,
    Nothing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Daemon {
    Running,
    RestartedBeforeChange,
    StoppedAfterChange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Start = 1,
    NodesLost,
    ServicesChanged,
}

#[test]
fn a_flow_moves_to_the_same_endpoint_in_both_data_paths() {
    compare(Daemon::Running);
}

#[test]
fn a_flow_moves_to_the_same_endpoint_after_a_restart() {
    compare(Daemon::RestartedBeforeChange);
}

#[test]
fn a_reconnecting_client_reaches_the_same_endpoint_without_a_daemon() {
    compare(Daemon::StoppedAfterChange);
}

fn compare(daemon: Daemon) {
    require_fast_path();
    let mut cases = cases();
    // Only the switch picks up a TCP connection in the middle.
    cases.retain(|case| daemon != Daemon::StoppedAfterChange || case.next != Kind::Ack);

    let reference = outcomes(DataPath::in_userspace(), Daemon::Running, &cases);
    let fast = outcomes(DataPath::with_programs(), daemon, &cases);

    let mut faults = Vec::new();
    for ((case, reference), fast) in cases.iter().zip(reference).zip(fast) {
        let is_required = case.required().is_none_or(|it| [reference, fast] == [it, it]);
        let is_alike = fast == reference
            || (reference == Reached::Nothing && case.beyond_switch(daemon) == Some(fast));
        if !is_required || !is_alike {
            faults.push(format!("switch: {reference:?}, fast path: {fast:?}, {case:?}"));
        }
    }
    assert!(faults.is_empty(), "{} of {}:\n{}", faults.len(), cases.len(), faults.join("\n"));
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut source_ports = 10_000..u16::MAX;
    for (node, endpoint) in services() {
        for history in HISTORIES {
            let packets: &[Kind] = match history.early {
                [Step::Sends(Kind::Datagram), ..] => &[Kind::Datagram],
                _ => &[Kind::Syn, Kind::Ack],
            };
            for (next, source_port) in packets.iter().copied().zip(&mut source_ports) {
                cases.push(Case { node, endpoint, history, next, source_port });
            }
        }
    }
    cases
}

fn services() -> impl Iterator<Item = (NodeFate, EndpointFate)> {
    NODE_FATES.into_iter().flat_map(|node| ENDPOINT_FATES.map(|endpoint| (node, endpoint)))
}

fn outcomes(mut path: DataPath, daemon: Daemon, cases: &[Case]) -> Vec<Reached> {
    path.publish(Phase::Start);
    for case in cases {
        path.replay(case, case.history.early);
    }

    let saved = (daemon == Daemon::RestartedBeforeChange).then(|| path.stop());
    for case in cases {
        path.replay(case, case.history.late);
    }
    if let Some(saved) = saved {
        path.restart(&saved);
    }

    for phase in [Phase::Start, Phase::NodesLost, Phase::ServicesChanged] {
        path.publish(phase);
    }
    if daemon == Daemon::StoppedAfterChange {
        path.stop();
    }
    cases.iter().map(|case| path.send(case, case.next)).collect()
}

impl Case {
    /// A connection request goes where a new connection would, whatever has used its port before.
    fn required(&self) -> Option<Reached> {
        let reached = match (self.endpoint, self.node) {
            (EndpointFate::Ready, NodeFate::Absent | NodeFate::Gone) => return None,
            (EndpointFate::Ready, NodeFate::Present | NodeFate::Returned) => Reached::Endpoint,
            (EndpointFate::Draining | EndpointFate::Unavailable | EndpointFate::Replaced, _) => {
                Reached::Successor
            }
            (EndpointFate::Removed, _) => Reached::Nothing,
        };
        (self.next == Kind::Syn).then_some(reached)
    }

    /// What the programs may reach although the switch has nowhere to send the packet.
    fn beyond_switch(&self, daemon: Daemon) -> Option<Reached> {
        match (self.node, self.endpoint, daemon) {
            // The node's pods are unknown, and may be running.
            (NodeFate::Absent | NodeFate::Returned, ..) => Some(Reached::Endpoint),
            // Like kube-proxy, the switch keeps a UDP flow on an endpoint that counts as serving. The
            // programs have no connection to a node without a route, so they open a new one.
            (NodeFate::Gone, EndpointFate::Draining, Daemon::StoppedAfterChange) => {
                Some(Reached::Successor)
            }
            (NodeFate::Gone | NodeFate::Present, ..) => None,
        }
    }

    fn client(&self) -> SocketAddr {
        SocketAddr::new(ip(CLIENT, true), self.source_port)
    }
}

impl NodeFate {
    fn endpoint(self) -> IpAddr {
        ip((self as u8, 2), true)
    }

    fn underlay(self) -> [u8; 4] {
        [192, 0, 2, self as u8]
    }

    fn vtep(self) -> Mac {
        Mac([2, 0, 0, 0, 0, self as u8])
    }

    fn is_known(self, phase: Phase) -> bool {
        match self {
            Self::Present => true,
            Self::Returned => phase != Phase::NodesLost,
            Self::Absent | Self::Gone => phase == Phase::Start,
        }
    }

    fn subnet(self) -> ipnetwork::IpNetwork {
        format!("10.244.{}.0/24", self as u8).parse().unwrap()
    }
}

/// A switch, and the programs in front of it if it has the fast path.
struct DataPath {
    switch: Switch,
    programs: Option<DryRun>,
    is_running: bool,
    tables: Arc<Tables>,
    pool: Pool,
    counters: WorkerCounters,
    now: Instant,
}

impl DataPath {
    fn in_userspace() -> Self {
        let now = Instant::now();
        Self {
            switch: new_switch(now),
            programs: None,
            is_running: true,
            tables: Arc::new(tables(Phase::Start)),
            pool: Pool::new(16),
            counters: WorkerCounters::new(4),
            now,
        }
    }

    fn with_programs() -> Self {
        let path = Self::in_userspace();
        let mut programs = DryRun::new(path.switch.flows()).unwrap();
        programs.watch_node(NodeFate::Absent.vtep());
        programs.watch_node(NodeFate::Returned.vtep());
        Self { programs: Some(programs), ..path }
    }

    fn publish(&mut self, phase: Phase) {
        if phase != Phase::Start {
            self.now += PAUSE;
        }
        self.tables = Arc::new(tables(phase));
        if let Some(programs) = &mut self.programs {
            programs.publish(Arc::clone(&self.tables), PortIx(1), self.now).unwrap();
        }
    }

    /// Returns the flows that the daemon has saved.
    fn stop(&mut self) -> Vec<SavedFlow> {
        let checker = Checker { tables: &self.tables, flows: self.switch.flows(), now: self.now };
        let saved = checker.flows_to_save();

        self.is_running = false;
        let programs = self.programs.as_ref().unwrap();
        eventually("the heartbeat has expired", || !programs.has_daemon());
        saved
    }

    fn restart(&mut self, saved: &[SavedFlow]) {
        self.switch = new_switch(self.now);
        assert_eq!(self.switch.flows().resume(saved, self.now), saved.len());

        let previous = self.programs.take().unwrap();
        self.programs = Some(previous.successor(self.switch.flows(), self.now).unwrap());
        self.is_running = true;
    }

    fn replay(&mut self, case: &Case, steps: &[Step]) {
        for step in steps {
            match *step {
                Step::Sends(kind) => {
                    assert_eq!(self.send(case, kind), Reached::Endpoint, "{case:?}");
                }
                Step::Receives(kind) => self.receive(case, kind),
            }
        }
    }

    fn send(&mut self, case: &Case, kind: Kind) -> Reached {
        let service = SocketAddr::new(cluster_ip(case.node, case.endpoint), 80);
        let input = frame([mac(CLIENT), Mac::ROUTER], [case.client(), service], kind);

        self.run_cache_thread();
        let output = self.programs.as_ref().map(|it| it.receive_from_pod(&input).unwrap());
        let forwarded = output.filter(|output| *output != input);
        let output = forwarded.or_else(|| self.run_switch(Ingress::Port(PortIx(1)), &input));

        match output.as_deref().and_then(ends).map(|[_, destination]| destination.ip()) {
            Some(address) if address == case.node.endpoint() => Reached::Endpoint,
            Some(address) if address == ip(SUCCESSOR, true) => Reached::Successor,
            Some(address) if address != ip(CLIENT, true) => panic!("{case:?} reached {address}"),
            Some(_) | None => Reached::Nothing,
        }
    }

    fn receive(&mut self, case: &Case, kind: Kind) {
        let endpoint = SocketAddr::new(case.node.endpoint(), PORT);
        let input = frame([case.node.vtep(), VTEP], [endpoint, case.client()], kind);
        let packet = encapsulated(case.node.underlay(), &input);
        let Route::Node(node) = self.tables.route(endpoint.ip()) else { panic!("{case:?}") };

        self.run_cache_thread();
        let output = self.programs.as_ref().map(|it| it.receive_from_underlay(&packet).unwrap());
        let forwarded = output.filter(|output| *output != packet);
        let output = forwarded.or_else(|| self.run_switch(Ingress::Node(node), &input));

        let service = SocketAddr::new(cluster_ip(case.node, case.endpoint), 80);
        assert_eq!(output.as_deref().and_then(ends), Some([service, case.client()]), "{case:?}");
    }

    fn run_cache_thread(&mut self) {
        if let Some(programs) = self.programs.as_mut().filter(|_| self.is_running) {
            programs.serve_requests(self.now).unwrap();
        }
    }

    fn run_switch(&mut self, ingress: Ingress, input: &[u8]) -> Option<Vec<u8>> {
        if !self.is_running {
            return None;
        }
        let mut frame = self.pool.take().unwrap();
        assert!(frame.append(input));
        frame.meta.ingress = ingress;

        let mut sent = Vec::new();
        let mut context =
            Context { tables: &self.tables, pool: &mut self.pool, counters: &self.counters };
        self.switch.forward(&mut context, self.now, &mut vec![frame], &mut sent);

        let output = sent.first().map(|(_, frame)| frame.data().to_vec());
        sent.into_iter().for_each(|(_, frame)| self.pool.put(frame));
        output
    }
}

fn new_switch(now: Instant) -> Switch {
    Switch::new(&Config { flows_max: 16_384, ..Config::default() }, now)
}

fn cluster_ip(node: NodeFate, endpoint: EndpointFate) -> IpAddr {
    ip((96, 10 * node as u8 + endpoint as u8), true)
}

fn tables(phase: Phase) -> Tables {
    let generation = phase as u64;
    let own = Node {
        vtep_mac: VTEP,
        gateway_v4: Some([10, 244, 1, 1].into()),
        gateway_v6: None,
        underlay: Some([192, 0, 2, 1].into()),
        vxlan_port: 4789,
        gossip_port: 7946,
    };
    let mut builder = TablesBuilder::new(generation, own, &["10.244.0.0/18".parse().unwrap()]);
    for (port, pod) in [(1, CLIENT), (2, SUCCESSOR)] {
        let addresses = vec![ip(pod, true)];
        let entry = PortEntry { kind: PortKind::Pod, mac: mac(pod), mtu: 1400, addresses };
        builder.port(PortIx(port), entry);
    }

    let (known, lost): (Vec<_>, _) = NODE_FATES.into_iter().partition(|node| node.is_known(phase));
    for node in known {
        builder.peer(Peer {
            name: format!("{node:?}"),
            underlay: (node.underlay(), 4789).into(),
            vtep_mac: node.vtep(),
            mtu: 1400,
            leases: vec![node.subnet()],
        });
    }

    let mut table = ServiceTableBuilder::new(vec!["10.244.96.0/24".parse().unwrap()]);
    for (node, endpoint) in services() {
        let fate = if phase == Phase::ServicesChanged { endpoint } else { EndpointFate::Ready };
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let service = ServicePort {
                name: format!("test/{node:?}-{endpoint:?}:{protocol}"),
                family: Family::V4,
                protocol,
                frontends: vec![Frontend::ClusterIp {
                    address: cluster_ip(node, endpoint),
                    port: 80,
                }],
                endpoints: endpoints(node, fate),
                internal_policy: TrafficPolicy::Cluster,
                external_policy: TrafficPolicy::Cluster,
                algorithm: Algorithm::Maglev,
                affinity: None,
            };
            table.set(service).unwrap();
        }
    }
    builder.services(Arc::new(table.build(generation)));

    let absent = lost.into_iter().filter(|node| *node != NodeFate::Gone);
    builder.build().with_absent(absent.map(NodeFate::subnet))
}

fn endpoints(node: NodeFate, fate: EndpointFate) -> Vec<Endpoint> {
    let first = |state| Endpoint {
        address: node.endpoint(),
        port: PORT,
        is_local: false,
        is_near: true,
        state,
    };
    let successor =
        Endpoint { address: ip(SUCCESSOR, true), is_local: true, ..first(EndpointState::Ready) };

    match fate {
        EndpointFate::Ready => vec![first(EndpointState::Ready)],
        EndpointFate::Draining => vec![successor, first(EndpointState::Draining)],
        EndpointFate::Unavailable => vec![successor, first(EndpointState::Unavailable)],
        EndpointFate::Replaced => vec![successor],
        EndpointFate::Removed => Vec::new(),
    }
}

fn frame(macs: [Mac; 2], ends: [SocketAddr; 2], kind: Kind) -> Vec<u8> {
    let [SocketAddr::V4(from), SocketAddr::V4(to)] = ends else { panic!("{ends:?}") };
    let ethernet = PacketBuilder::ethernet2(macs[0].0, macs[1].0);
    let packet = ethernet.ipv4(from.ip().octets(), to.ip().octets(), 64);

    let mut bytes = Vec::new();
    if kind == Kind::Datagram {
        packet.udp(from.port(), to.port()).write(&mut bytes, b"x").unwrap();
        return bytes;
    }

    let segment = packet.tcp(from.port(), to.port(), 1, 1000);
    let segment = match kind {
        Kind::Syn => segment.syn(),
        Kind::SynAck => segment.syn().ack(1),
        Kind::Fin => segment.fin().ack(1),
        Kind::Reset => segment.rst().ack(1),
        Kind::Ack | Kind::Datagram => segment.ack(1),
    };
    segment.write(&mut bytes, &[]).unwrap();
    bytes
}
