//! A flow's packets take a shortcut once nothing is left to decide about them, and nobody may ever notice.
//!
//! Two switches get the same random frames, among random changes of Services, policies and ports. One is given tables
//! of its own for every frame, which say the same but are others, so it has to decide about each. What comes out must be
//! the same to the last byte, and so must everything that is counted, noted and told.

#![allow(clippy::unwrap_used, reason = "only tests are in here")]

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

/// Who sends and is sent to, by the last part of the address. Pods of this node, one of another, the node itself, the
/// world, and two Services.
const PLACES: [[&str; 2]; 8] = [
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

/// Everything that tables are made of.
#[derive(Debug, Clone)]
struct World {
    /// Which of the first four places serve.
    endpoints: [Option<EndpointState>; 4],
    algorithm: Algorithm,
    /// For what the first pod sends, and what the second is sent: whether only some ports are let through.
    isolated: [Option<bool>; 2],
    enforcement: Enforcement,
    established: Established,
    /// Of the second pod.
    mtu: u16,
    /// Whether the second pod has another interface.
    is_replaced: bool,
}

#[derive(Debug, Clone)]
enum Step {
    Send(Packet),
    /// One more packet the way of one before, or back.
    GoOn {
        which: prop::sample::Index,
        packet: Packet,
    },
    Change(World),
    Wait(u64),
}

/// How packets of a flow travel in one direction.
#[derive(Debug, Clone, Copy)]
struct Way {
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
    /// Flags of TCP, or UDP.
    flags: Option<u8>,
    ttl: u8,
    payload_len: usize,
    oddity: Oddity,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Oddity {
    None,
    /// Behind the packet, as short frames have it.
    Padded,
    /// Three packets in one, whose checksum is open.
    Super,
    /// The same, and the meta data contradicts it.
    FalseSuper,
    /// From a MAC address that is not the sender's.
    ForeignMac,
    /// To a group of interfaces.
    ToGroup,
    /// By the first pod's port, whosever the addresses are.
    ForeignPort,
    /// With a wrong checksum in its IP header, or a wrong version.
    Damaged,
}

fn worlds() -> impl Strategy<Value = World> {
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
            |(endpoints, algorithm, isolated, enforcement, established, mtu, is_replaced)| World {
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
    use Oddity::*;
    const ODDITIES: &[Oddity] =
        &[Padded, Super, Super, FalseSuper, ForeignMac, ToGroup, ForeignPort, Damaged];
    let oddity = prop_oneof![6 => Just(None), 1 => prop::sample::select(ODDITIES)];
    let flags = prop::sample::select(&[SYN, ACK, ACK, ACK, ACK, ACK, FIN | ACK, RST][..]);
    (
        (0..SENDERS, 0..PLACES.len(), 0..2_usize),
        40_000..40_002_u16,
        prop::option::weighted(0.6, flags),
        prop::sample::select(&[64_u8, 64, 64, 64, 2, 1][..]),
        prop::sample::select(&[1_usize, 1, 1, 700, 1500][..]),
        oddity,
    )
        .prop_map(|((from, to, family), port, flags, ttl, payload_len, oddity)| Packet {
            from,
            to,
            family,
            port,
            flags,
            ttl,
            payload_len,
            oddity,
        })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        // The same few flows again and again.
        12 => packets().prop_map(Step::Send),
        16 => (any::<prop::sample::Index>(), packets())
            .prop_map(|(which, packet)| Step::GoOn { which, packet }),
        2 => worlds().prop_map(Step::Change),
        1 => prop::sample::select(&[1_u64, 20, 40, 150][..]).prop_map(Step::Wait),
    ];
    prop::collection::vec(step, 1..120)
}

impl World {
    fn services(&self, generation: u64) -> ServiceTable {
        let ranges = ["10.96.0.0/16", "fd00:10:96::/112"].map(|range| range.parse().unwrap());
        let mut table = ServiceTableBuilder::new(ranges.into());
        for (number, place) in [(0_usize, 6), (1, 7)] {
            for family in [0, 1] {
                let endpoints = self.endpoints.iter().enumerate().filter_map(|(ix, state)| {
                    let address = ip(PLACES[ix][family]);
                    let state = (*state)?;
                    Some(Endpoint { address, port: 80, is_local: ix < 3, is_near: true, state })
                });
                let endpoints: Vec<_> = endpoints.collect();
                for protocol in [Protocol::Tcp, Protocol::Udp] {
                    let address = ip(PLACES[place][family]);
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

    /// The pods' rules, and the names that count.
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

/// A switch with all that it is given.
struct Node {
    bench: Bench,
    world: World,
    services: Arc<ServiceTable>,
    policies: Arc<vswitch::policy::PolicyTable>,
    /// What counts, of all worlds.
    names: Vec<Arc<RuleName>>,
    /// Whether it gets tables of its own for every frame.
    forgets: bool,
}

impl Node {
    fn new(world: &World, forgets: bool) -> Self {
        let mut node = Self {
            bench: Bench::new(),
            world: world.clone(),
            services: Arc::new(world.services(0)),
            policies: Arc::new(PolicyTableBuilder::new(Enforcement::Off).build(0)),
            names: Vec::new(),
            forgets,
        };
        node.change(world, 1);
        node
    }

    fn change(&mut self, world: &World, generation: u64) {
        self.world = world.clone();
        self.services = Arc::new(world.services(generation));
        let selectors: Arc<BitSet> = Arc::new([SelectorIx(1)].into_iter().collect());
        let mut table = PolicyTableBuilder::new(world.enforcement);
        for (ix, addresses) in PLACES.iter().enumerate().take(4) {
            let mut rules = |of: usize, direction| {
                let only_some = world.isolated[of].filter(|_| ix == of)?;
                let (rules, name) = world.rules(direction, only_some);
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
        let mac = if self.world.is_replaced { MAC_SMALL } else { MAC_B };
        let addresses = PLACES[1].map(ip).into();
        let kind = PortKind::Pod;
        builder.port(POD_B, PortEntry { kind, mac, mtu: self.world.mtu, addresses });
        builder.services(Arc::clone(&self.services));
        builder.masquerade(Masquerade {
            v4: Some([10, 244, 1, 0].into()),
            v6: Some("fd00:10:244:1::".parse().unwrap()),
        });
        builder.policies(Arc::clone(&self.policies), self.world.established);
        builder.build()
    }

    fn send(&mut self, ingress: Ingress, bytes: &[u8], meta: Option<(Gso, Checksum)>) -> Out {
        if self.forgets {
            self.bench.tables = self.tables();
        }
        let mut frame = self.bench.frame(ingress, bytes);
        if let Some((gso, checksum)) = meta {
            (frame.meta.gso, frame.meta.checksum) = (Some(gso), checksum);
        }
        let out = self.bench.forward(vec![frame]);
        self.bench.recycle(out)
    }

    /// All that anybody can see.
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
    match PLACES.iter().position(|place| place.contains(&address)) {
        Some(0) => Ingress::Port(POD_A),
        Some(1) => Ingress::Port(POD_B),
        Some(2) => Ingress::Port(POD_SMALL),
        Some(3) => Ingress::Node(PEER),
        _ => Ingress::Port(PortIx::HOST),
    }
}

/// The frame of a packet, and what a TAP says of it.
fn frame_of(packet: &Packet, way: &Way) -> (Vec<u8>, Option<(Gso, Checksum)>) {
    let (source, destination) = (way.source, way.destination);
    let (mut from, mut to) = match way.ingress {
        Ingress::Port(POD_A) => (MAC_A, Mac::ROUTER),
        Ingress::Port(POD_B) => (MAC_B, Mac::ROUTER),
        Ingress::Port(POD_SMALL) => (MAC_SMALL, Mac::ROUTER),
        Ingress::Port(_) | Ingress::Switch => (Mac::HOST, Mac::ROUTER),
        Ingress::Node(_) => (PEER_VTEP, VTEP),
    };
    if packet.oddity == Oddity::ForeignMac {
        from = Mac([2; 6]);
    }
    if packet.oddity == Oddity::ToGroup {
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
    match packet.oddity {
        Oddity::Padded => bytes.extend([0; 9]),
        Oddity::Damaged => bytes[14] ^= 0x10,
        Oddity::Super => return (bytes, gso(kind)),
        Oddity::FalseSuper if kind == GsoKind::Udp => return (bytes, gso(GsoKind::Tcp4)),
        Oddity::FalseSuper => return (bytes, gso(GsoKind::Udp)),
        Oddity::None | Oddity::ForeignMac | Oddity::ToGroup | Oddity::ForeignPort => {}
    }
    (bytes, None)
}

impl Way {
    /// That of an answer to a packet that came out.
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
    fn nobody_can_tell_who_took_it(world in worlds(), steps in steps()) {
        let mut nodes = [false, true].map(|forgets| Node::new(&world, forgets));
        let mut generation = 1;
        // Who can answer whom, and by what.
        let mut seen: Vec<Way> = Vec::new();
        for step in steps {
            let (way, packet) = match step {
                Step::Change(world) => {
                    generation += 1;
                    nodes.iter_mut().for_each(|node| node.change(&world, generation));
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
                        [packet.from, packet.to].map(|place| PLACES[place][packet.family]);
                    let is_foreign = packet.oddity == Oddity::ForeignPort;
                    let ingress =
                        if is_foreign { Ingress::Port(POD_A) } else { ingress_of(source) };
                    let (source, destination) = ((ip(source), packet.port), (ip(destination), 80));
                    (Way { ingress, source, destination, is_tcp: packet.flags.is_some() }, packet)
                }
                Step::GoOn { which, packet } => {
                    if seen.is_empty() {
                        continue;
                    }
                    let way = seen[which.index(seen.len())];
                    (way, Packet { flags: way.is_tcp.then(|| packet.flags.unwrap_or(ACK)), ..packet })
                }
            };
            let (ingress, (bytes, meta)) = (way.ingress, frame_of(&packet, &way));
            let [short, long] = nodes.each_mut().map(|node| node.send(ingress, &bytes, meta));
            prop_assert_eq!(&short, &long);
            let [short_state, long_state] = nodes.each_ref().map(Node::state);
            prop_assert_eq!(short_state, long_state);
            if !short.is_empty() {
                seen.push(way);
            }
            // Of super-frames the checksum is open.
            let whole = short.iter().filter(|_| meta.is_none());
            seen.extend(whole.filter_map(|(egress, bytes)| Way::back(*egress, bytes)));
        }
    }
}
