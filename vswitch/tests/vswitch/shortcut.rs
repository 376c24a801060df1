//! Differential test of cached forwarding against the full pipeline.
//!
//! Two switches receive the same random frames, interleaved with random changes to Services,
//! policies and ports. One gets an equivalent but newly built `Tables` for every frame, which
//! forces it through the full pipeline. Output bytes, counters, flow state and denial records must
//! be identical.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::common::*;
use etherparse::{TcpHeader, TransportHeader};
use proptest::prelude::*;
use vswitch::flows::FlowView;
use vswitch::frame::{Checksum, Gso, GsoKind, Ingress};
use vswitch::mac::Mac;
use vswitch::policy::{
    Action, BitSet, Direction, Enforcement, Established, Isolation, Peers, PolicyName,
    PolicyTableBuilder, PortMatch, Rule, RuleName, RuleSet, RuleSetSpec, SelectorIx, Subject, Tier,
};
use vswitch::port::PortIx;
use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort, ServiceTable,
    ServiceTableBuilder, TrafficPolicy,
};
use vswitch::tables::{Masquerade, PortEntry, PortKind, Tables};
use vswitch::verdict::Egress;

/// IPv4 and IPv6 addresses of three local pods, a remote pod, the node, an external host and two
/// Services.
const ADDRESSES: [[&str; 2]; 8] = [
    ["10.244.1.2", "fd00:10:244:1::2"],
    ["10.244.1.3", "fd00:10:244:1::3"],
    ["10.244.1.4", "fd00:10:244:1::4"],
    ["10.244.2.9", "fd00:10:244:2::9"],
    ["10.244.1.1", "fd00:10:244:1::1"],
    ["203.0.113.9", "2001:db8::9"],
    ["10.96.0.1", "fd00:10:96::1"],
    ["10.96.0.2", "fd00:10:96::2"],
];
const SENDERS: usize = 6;

const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;

/// The inputs from which the tables are built.
#[derive(Debug, Clone)]
struct Setup {
    /// Endpoint state of the first four addresses; `None` if not an endpoint.
    endpoints: [Option<EndpointState>; 4],
    algorithm: Algorithm,
    /// Isolation of the first pod's egress and the second pod's ingress. `Some(true)` allows only
    /// some ports.
    isolated: [Option<bool>; 2],
    enforcement: Enforcement,
    established: Established,
    /// MTU of the second pod.
    mtu: u16,
    /// Whether the second pod's interface was replaced (different MAC address).
    is_replaced: bool,
}

#[derive(Debug, Clone)]
enum Step {
    Send(Packet),
    /// Sends another packet of an earlier flow, in either direction.
    Continue {
        which: prop::sample::Index,
        packet: Packet,
    },
    Change(Setup),
    Wait(u64),
}

/// One direction of a flow.
#[derive(Debug, Clone, Copy)]
struct FlowDirection {
    ingress: Ingress,
    source: (IpAddr, u16),
    destination: (IpAddr, u16),
    is_tcp: bool,
}

#[derive(Debug, Clone)]
struct Packet {
    from: usize,
    to: usize,
    family: usize,
    port: u16,
    /// TCP flags, or `None` for UDP.
    flags: Option<u8>,
    ttl: u8,
    payload_len: usize,
    anomaly: Anomaly,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Anomaly {
    None,
    /// Trailing Ethernet padding, as on short frames.
    Padded,
    /// A GSO frame of three segments with a partial checksum.
    ValidGso,
    /// A GSO frame whose metadata contradicts its headers.
    InvalidGso,
    /// A spoofed source MAC address.
    ForeignMac,
    /// A broadcast destination MAC address.
    ToGroup,
    /// Arrives on the first pod's port regardless of the source address.
    ForeignPort,
    /// A wrong IP version field.
    Damaged,
}

fn setups() -> impl Strategy<Value = Setup> {
    use EndpointState::{Draining, Ready, Unavailable};
    let state = prop::sample::select(&[Ready, Ready, Draining, Unavailable][..]);
    let algorithm = prop::sample::select(
        &[Algorithm::Maglev, Algorithm::Random, Algorithm::LeastConnections][..],
    );
    let enforcement = prop::sample::select(
        &[Enforcement::Off, Enforcement::On, Enforcement::On, Enforcement::Audit][..],
    );
    (
        prop::array::uniform4(prop::option::of(state)),
        algorithm,
        prop::array::uniform2(prop::option::of(any::<bool>())),
        enforcement,
        prop::sample::select(&[Established::Recheck, Established::Keep][..]),
        prop::sample::select(&[1450_u16, 1450, 600][..]),
        prop::bool::weighted(0.2),
    )
        .prop_map(
            |(endpoints, algorithm, isolated, enforcement, established, mtu, is_replaced)| Setup {
                endpoints,
                algorithm,
                isolated,
                enforcement,
                established,
                mtu,
                is_replaced,
            },
        )
}

fn packets() -> impl Strategy<Value = Packet> {
    use Anomaly::*;
    const ANOMALIES: &[Anomaly] =
        &[Padded, ValidGso, ValidGso, InvalidGso, ForeignMac, ToGroup, ForeignPort, Damaged];
    let anomaly = prop_oneof![6 => Just(None), 1 => prop::sample::select(ANOMALIES)];
    let flags = prop::sample::select(&[SYN, ACK, ACK, ACK, ACK, ACK, FIN | ACK, RST][..]);
    (
        (0..SENDERS, 0..ADDRESSES.len(), 0..2_usize),
        40_000..40_002_u16,
        prop::option::weighted(0.6, flags),
        prop::sample::select(&[64_u8, 64, 64, 64, 2, 1][..]),
        prop::sample::select(&[1_usize, 1, 1, 700, 1500][..]),
        anomaly,
    )
        .prop_map(|((from, to, family), port, flags, ttl, payload_len, anomaly)| Packet {
            from,
            to,
            family,
            port,
            flags,
            ttl,
            payload_len,
            anomaly,
        })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        // The small address and port space makes flows repeat.
        12 => packets().prop_map(Step::Send),
        16 => (any::<prop::sample::Index>(), packets())
            .prop_map(|(which, packet)| Step::Continue { which, packet }),
        2 => setups().prop_map(Step::Change),
        1 => prop::sample::select(&[1_u64, 20, 40, 150][..]).prop_map(Step::Wait),
    ];
    prop::collection::vec(step, 1..120)
}

impl Setup {
    fn services(&self, generation: u64) -> ServiceTable {
        let ranges = ["10.96.0.0/16", "fd00:10:96::/112"].map(|range| range.parse().unwrap());
        let mut table = ServiceTableBuilder::new(ranges.into());
        for (number, place) in [(0_usize, 6), (1, 7)] {
            for family in [0, 1] {
                let endpoints = self.endpoints.iter().enumerate().filter_map(|(ix, state)| {
                    let address = ip(ADDRESSES[ix][family]);
                    let state = (*state)?;
                    Some(Endpoint { address, port: 80, is_local: ix < 3, is_near: true, state })
                });
                let endpoints: Vec<_> = endpoints.collect();
                for protocol in [Protocol::Tcp, Protocol::Udp] {
                    let address = ip(ADDRESSES[place][family]);
                    let service = ServicePort {
                        name: format!("test/{number}:{protocol}"),
                        family: if family == 0 { Family::V4 } else { Family::V6 },
                        protocol,
                        frontends: vec![Frontend::ClusterIp { address, port: 80 }],
                        endpoints: endpoints.clone(),
                        internal_policy: TrafficPolicy::Cluster,
                        external_policy: TrafficPolicy::Cluster,
                        algorithm: self.algorithm,
                        affinity: (number == 1).then_some(Duration::from_secs(30)),
                    };
                    table.set(service).unwrap();
                }
            }
        }
        table.build(generation)
    }

    /// Returns a pod's rule set and the rule name that holds its counters.
    fn rules(&self, direction: Direction, only_some: bool) -> (Arc<RuleSet>, Arc<RuleName>) {
        let policy = PolicyName::new(Tier::Namespace, "test/policy");
        let name = RuleName::new(Arc::clone(&policy), direction, 0);
        let port = |protocol| PortMatch { protocol, ports: 80..=40_000 };
        let rule = Rule {
            name: Arc::clone(&name),
            action: Action::Accept,
            peers: Peers::Everybody,
            ports: if only_some { vec![port(Protocol::Tcp), port(Protocol::Udp)] } else { vec![] },
        };
        let namespace = Some(Isolation { policies: vec![policy], rules: vec![rule] });
        let spec = RuleSetSpec { namespace, ..RuleSetSpec::default() };
        (Arc::new(RuleSet::new(spec)), name)
    }
}

/// A switch and its inputs.
struct Node {
    bench: Bench,
    setup: Setup,
    services: Arc<ServiceTable>,
    policies: Arc<vswitch::policy::PolicyTable>,
    /// Rule counters from every configuration applied so far.
    names: Vec<Arc<RuleName>>,
    /// Whether tables are rebuilt for every frame, which defeats the cache.
    rebuilds_tables: bool,
}

impl Node {
    fn new(setup: &Setup, rebuilds_tables: bool) -> Self {
        let mut node = Self {
            bench: Bench::new(),
            setup: setup.clone(),
            services: Arc::new(setup.services(0)),
            policies: Arc::new(PolicyTableBuilder::new(Enforcement::Off).build(0)),
            names: Vec::new(),
            rebuilds_tables,
        };
        node.change(setup, 1);
        node
    }

    fn change(&mut self, setup: &Setup, generation: u64) {
        self.setup = setup.clone();
        self.services = Arc::new(setup.services(generation));
        let selectors: Arc<BitSet> = Arc::new([SelectorIx(1)].into_iter().collect());
        let mut table = PolicyTableBuilder::new(setup.enforcement);
        for (ix, addresses) in ADDRESSES.iter().enumerate().take(4) {
            let mut rules = |of: usize, direction| {
                let only_some = setup.isolated[of].filter(|_| ix == of)?;
                let (rules, name) = setup.rules(direction, only_some);
                self.names.push(name);
                Some(rules)
            };
            let subject = Arc::new(Subject {
                name: Arc::from(format!("test/{ix}")),
                selectors: Arc::clone(&selectors),
                egress: rules(0, Direction::Egress),
                ingress: rules(1, Direction::Ingress),
                audit: false,
            });
            for address in addresses {
                table.subject(ip(address), Arc::clone(&subject));
            }
        }
        self.policies = Arc::new(table.build(generation));
        self.bench.tables = self.tables();
    }

    fn tables(&self) -> Tables {
        let mut builder = tables_builder();
        builder.port(PortIx::HOST, host_port());
        let mac = if self.setup.is_replaced { MAC_SMALL } else { MAC_B };
        let addresses = ADDRESSES[1].map(ip).into();
        let kind = PortKind::Pod;
        builder.port(POD_B, PortEntry { kind, mac, mtu: self.setup.mtu, addresses });
        builder.services(Arc::clone(&self.services));
        builder.masquerade(Masquerade {
            v4: Some([10, 244, 1, 0].into()),
            v6: Some("fd00:10:244:1::".parse().unwrap()),
        });
        builder.policies(Arc::clone(&self.policies), self.setup.established);
        builder.build()
    }

    fn send(&mut self, ingress: Ingress, bytes: &[u8], meta: Option<(Gso, Checksum)>) -> Out {
        if self.rebuilds_tables {
            self.bench.tables = self.tables();
        }
        let mut frame = self.bench.frame(ingress, bytes);
        if let Some((gso, checksum)) = meta {
            (frame.meta.gso, frame.meta.checksum) = (Some(gso), checksum);
        }
        let out = self.bench.forward(vec![frame]);
        self.bench.recycle(out)
    }

    /// Returns all externally observable state.
    fn state(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let flows = self.bench.switch.flows();
        let views: Vec<FlowView> = flows.view(self.bench.now, usize::MAX, |_| true);
        let denials: Vec<String> = std::iter::from_fn(|| flows.denials().take())
            .map(|denial| {
                let (from, to, port) = (denial.from, denial.to, denial.port);
                let (protocol, packets) = (denial.protocol, denial.packets);
                format!("{from} {to} {port} {protocol} {packets} {}", denial.is_audited)
            })
            .collect();
        let counts: Vec<_> = self.names.iter().map(|name| name.counts()).collect();
        (self.bench.totals(), views, denials, counts)
    }
}

fn ingress_of(address: &str) -> Ingress {
    match ADDRESSES.iter().position(|place| place.contains(&address)) {
        Some(0) => Ingress::Port(POD_A),
        Some(1) => Ingress::Port(POD_B),
        Some(2) => Ingress::Port(POD_SMALL),
        Some(3) => Ingress::Node(PEER),
        _ => Ingress::Port(PortIx::HOST),
    }
}

/// Builds a packet's frame and the offload metadata that a TAP device would attach.
fn frame_of(packet: &Packet, path: &FlowDirection) -> (Vec<u8>, Option<(Gso, Checksum)>) {
    let (source, destination) = (path.source, path.destination);
    let (mut from, mut to) = match path.ingress {
        Ingress::Port(POD_A) => (MAC_A, Mac::ROUTER),
        Ingress::Port(POD_B) => (MAC_B, Mac::ROUTER),
        Ingress::Port(POD_SMALL) => (MAC_SMALL, Mac::ROUTER),
        Ingress::Port(_) | Ingress::Switch => (Mac::HOST, Mac::ROUTER),
        Ingress::Node(_) => (PEER_VTEP, VTEP),
    };
    if packet.anomaly == Anomaly::ForeignMac {
        from = Mac([2; 6]);
    }
    if packet.anomaly == Anomaly::ToGroup {
        to = Mac::BROADCAST;
    }
    let (a, b) = (source.0.to_string(), destination.0.to_string());
    let step = with_ip(from, to, &a, &b, packet.ttl);
    let payload = vec![7; packet.payload_len];
    let mut bytes = Vec::new();
    match packet.flags {
        Some(flags) => {
            let mut header = TcpHeader::new(source.1, destination.1, 1, 1000);
            (header.syn, header.ack) = (flags & SYN != 0, flags & ACK != 0);
            (header.fin, header.rst) = (flags & FIN != 0, flags & RST != 0);
            step.tcp_header(header).write(&mut bytes, &payload).unwrap();
        }
        None => step.udp(source.1, destination.1).write(&mut bytes, &payload).unwrap(),
    }
    let is_v4 = bytes[12] == 8;
    let start = if is_v4 { 34 } else { 54 };
    let (kind, offset) = match (packet.flags, is_v4) {
        (Some(_), true) => (GsoKind::Tcp4, 16),
        (Some(_), false) => (GsoKind::Tcp6, 16),
        (None, _) => (GsoKind::Udp, 6),
    };
    let size = u16::try_from(packet.payload_len.div_ceil(3)).unwrap();
    let gso = |kind| Some((Gso { kind, size, segments: 3 }, Checksum::Partial { start, offset }));
    match packet.anomaly {
        Anomaly::Padded => bytes.extend([0; 9]),
        Anomaly::Damaged => bytes[14] ^= 0x10,
        Anomaly::ValidGso => return (bytes, gso(kind)),
        Anomaly::InvalidGso if kind == GsoKind::Udp => return (bytes, gso(GsoKind::Tcp4)),
        Anomaly::InvalidGso => return (bytes, gso(GsoKind::Udp)),
        Anomaly::None | Anomaly::ForeignMac | Anomaly::ToGroup | Anomaly::ForeignPort => {}
    }
    (bytes, None)
}

impl FlowDirection {
    /// Returns the direction of a reply to a forwarded packet.
    fn back(egress: Egress, bytes: &[u8]) -> Option<Self> {
        let packet = look(bytes);
        let (source_port, destination_port, is_tcp) = match packet.transport? {
            TransportHeader::Tcp(tcp) => (tcp.source_port, tcp.destination_port, true),
            TransportHeader::Udp(udp) => (udp.source_port, udp.destination_port, false),
            TransportHeader::Icmpv4(_) | TransportHeader::Icmpv6(_) | TransportHeader::Igmp(_) => {
                return None;
            }
        };
        let ingress = match egress {
            Egress::Port(port) => Ingress::Port(port),
            Egress::Node(node) => Ingress::Node(node),
        };
        let source = (packet.destination, destination_port);
        let destination = (packet.source, source_port);
        Some(Self { ingress, source, destination, is_tcp })
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn cached_forwarding_matches_full_pipeline(setup in setups(), steps in steps()) {
        let mut nodes = [false, true].map(|rebuilds_tables| Node::new(&setup, rebuilds_tables));
        let mut generation = 1;
        // Flow directions that later steps can continue.
        let mut seen: Vec<FlowDirection> = Vec::new();
        for step in steps {
            let (path, packet) = match step {
                Step::Change(setup) => {
                    generation += 1;
                    nodes.iter_mut().for_each(|node| node.change(&setup, generation));
                    continue;
                }
                Step::Wait(secs) => {
                    for Node { bench, .. } in &mut nodes {
                        bench.now += Duration::from_secs(secs);
                        bench.switch.flows().tidy(bench.now);
                    }
                    continue;
                }
                Step::Send(packet) => {
                    let [source, destination] =
                        [packet.from, packet.to].map(|place| ADDRESSES[place][packet.family]);
                    let is_foreign = packet.anomaly == Anomaly::ForeignPort;
                    let ingress =
                        if is_foreign { Ingress::Port(POD_A) } else { ingress_of(source) };
                    let (source, destination) = ((ip(source), packet.port), (ip(destination), 80));
                    (FlowDirection { ingress, source, destination, is_tcp: packet.flags.is_some() }, packet)
                }
                Step::Continue { which, packet } => {
                    if seen.is_empty() {
                        continue;
                    }
                    let path = seen[which.index(seen.len())];
                    (path, Packet { flags: path.is_tcp.then(|| packet.flags.unwrap_or(ACK)), ..packet })
                }
            };
            let (ingress, (bytes, meta)) = (path.ingress, frame_of(&packet, &path));
            let [short, long] = nodes.each_mut().map(|node| node.send(ingress, &bytes, meta));
            prop_assert_eq!(&short, &long);
            let [short_state, long_state] = nodes.each_ref().map(Node::state);
            prop_assert_eq!(short_state, long_state);
            if !short.is_empty() {
                seen.push(path);
            }
            // Skip GSO frames: their checksums are partial.
            let whole = short.iter().filter(|_| meta.is_none());
            seen.extend(whole.filter_map(|(egress, bytes)| FlowDirection::back(*egress, bytes)));
        }
    }
}
