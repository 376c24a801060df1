//! Connection setup in the eBPF programs against a switch that knows nothing of them.
//!
//! Both get the first packet of each connection and its reply. What the programs forward must equal that
//! switch's output, so they must select its endpoint, apply its SNAT and allow no more than it does.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use etherparse::PacketBuilder;
use ipnetwork::IpNetwork;
use kernel::fast_path::DryRun;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use vswitch::config::Config;
use vswitch::counters::WorkerCounters;
use vswitch::frame::{Ingress, Pool};
use vswitch::mac::Mac;
use vswitch::pipeline::switch::Switch;
use vswitch::policy::{
    Action, Block, Direction, Enforcement, Established, Isolation, Peers, PolicyName,
    PolicyTableBuilder, Rule, RuleName, RuleSet, RuleSetSpec, Subject, Tier,
};
use vswitch::port::{Context, NodeIx, PortIx};
use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort, ServiceTable,
    ServiceTableBuilder, TrafficPolicy,
};
use vswitch::tables::{Masquerade, Node, Peer, PortEntry, PortKind, Tables, TablesBuilder};
use vswitch::verdict::Egress;

use super::differential::{VTEP, encapsulated, ends, ip, mac};
use crate::common::require_fast_path;

/// A subnet and a host number.
type Place = (u8, u8);

const POD: Place = (1, 2);
const NEIGHBOR: Place = (1, 3);
const GATEWAY: Place = (1, 1);
const REMOTE: Place = (2, 2);
const REMOTE_SNAT: Place = (2, 0);
const UNASSIGNED: Place = (9, 2);
const CLUSTER_IP: Place = (96, 1);
/// This node's NodePort address, another of its addresses, and the other node.
const NODE: Place = (100, 1);
const OTHER_ADDRESS: Place = (101, 1);
const OTHER_NODE: Place = (100, 2);
const BALANCER: Place = (150, 1);
/// Policies distinguish these.
const EXTERNAL: [Place; 3] = [(200, 1), (200, 2), (201, 1)];
const PEER_VTEP: Mac = Mac([2, 0, 0, 0, 0, 2]);

fn both(place: Place) -> Vec<IpAddr> {
    vec![ip(place, true), ip(place, false)]
}

fn subnet(number: u8, is_ipv4: bool) -> IpNetwork {
    IpNetwork::new(ip((number, 0), is_ipv4), if is_ipv4 { 24 } else { 64 }).unwrap()
}

fn rules(direction: Direction, rng: &mut StdRng) -> Option<Arc<RuleSet>> {
    let name = PolicyName::new(Tier::Namespace, "test/policy");
    let subnets = [1, 2, 200, 201].into_iter().filter(|_| rng.random_bool(0.7));
    let blocks = subnets.flat_map(|number| {
        [true, false].map(|is_ipv4| Block {
            cidr: subnet(number, is_ipv4),
            except: vec![ip(EXTERNAL[1], is_ipv4).into()],
        })
    });
    let peers = Peers::Some { selectors: Vec::new(), blocks: blocks.collect() };
    let rule = Rule {
        name: RuleName::new(name.clone(), direction, 0),
        action: Action::Accept,
        peers,
        ports: Vec::new(),
    };
    let namespace = Some(Isolation { policies: vec![name], rules: vec![rule] });
    rng.random_bool(0.4)
        .then(|| Arc::new(RuleSet::new(RuleSetSpec { namespace, ..RuleSetSpec::default() })))
}

fn services(generation: u64, rng: &mut StdRng) -> ServiceTable {
    let mut table = ServiceTableBuilder::new(vec![subnet(96, true), subnet(96, false)]);
    table.node_addresses(both(NODE));
    for (is_ipv4, protocol) in [
        (true, Protocol::Tcp),
        (true, Protocol::Udp),
        (false, Protocol::Tcp),
        (false, Protocol::Udp),
    ] {
        let count = *[0, 1, 3, 3, 20, 20, 300].choose(rng).unwrap();
        let endpoint = |port| {
            let place = *[POD, NEIGHBOR, REMOTE, REMOTE, NODE, OTHER_NODE, EXTERNAL[0]]
                .choose(rng)
                .unwrap();
            let is_local = [POD, NEIGHBOR, NODE].contains(&place);
            Endpoint {
                address: ip(place, is_ipv4),
                port,
                is_local,
                is_near: true,
                state: EndpointState::Ready,
            }
        };
        let endpoints = (8000..8000 + count).map(endpoint).collect();
        let source_ranges = Vec::from_iter(rng.random_bool(0.2).then(|| subnet(200, is_ipv4)));
        let mut policy =
            || if rng.random_bool(0.3) { TrafficPolicy::Local } else { TrafficPolicy::Cluster };
        let service = ServicePort {
            name: format!("test/web:{protocol}"),
            family: Family::of(ip(POD, is_ipv4)),
            protocol,
            frontends: vec![
                Frontend::ClusterIp { address: ip(CLUSTER_IP, is_ipv4), port: 80 },
                Frontend::LoadBalancer { address: ip(BALANCER, is_ipv4), port: 80, source_ranges },
                Frontend::NodePort { port: 80 },
                Frontend::HostPort { address: ip(NODE, is_ipv4), port: 81 },
            ],
            endpoints,
            internal_policy: policy(),
            external_policy: policy(),
            algorithm: Algorithm::Maglev,
            affinity: None,
        };
        table.set(service).unwrap();
    }
    table.build(generation)
}

fn tables(generation: u64, rng: &mut StdRng) -> Tables {
    let (underlay, peer) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
    let node = Node {
        vtep_mac: VTEP,
        gateway_v4: "10.244.1.1".parse().ok(),
        gateway_v6: "fd00:0:0:1::1".parse().ok(),
        underlay: Some(underlay),
        vxlan_port: 4789,
        gossip_port: 7946,
    };
    let ranges = ["10.244.0.0/18", "fd00::/58"].map(|range| range.parse().unwrap());
    let mut builder = TablesBuilder::new(generation, node, &ranges);
    builder
        .masquerade(Masquerade { v4: "10.244.1.0".parse().ok(), v6: "fd00:0:0:1::".parse().ok() });
    let leases = vec![subnet(2, true), subnet(2, false)];
    builder.peer(Peer {
        name: "n2".into(),
        underlay: (peer, 4789).into(),
        vtep_mac: PEER_VTEP,
        mtu: 1400,
        leases,
    });
    let addresses = [both(GATEWAY), vec![underlay]].concat();
    builder.port(
        PortIx::HOST,
        PortEntry { kind: PortKind::Host, mac: Mac::HOST, mtu: 1400, addresses },
    );
    for (port, pod) in [(1, POD), (2, NEIGHBOR)] {
        builder.port(
            PortIx(port),
            PortEntry { kind: PortKind::Pod, mac: mac(pod), mtu: 1400, addresses: both(pod) },
        );
    }
    let mut policies = PolicyTableBuilder::new(Enforcement::On);
    for pod in [POD, NEIGHBOR, REMOTE] {
        let (egress, ingress) = (rules(Direction::Egress, rng), rules(Direction::Ingress, rng));
        let subject = Arc::new(Subject {
            name: "test/pod".into(),
            selectors: Arc::default(),
            egress,
            ingress,
            audit: false,
        });
        // Sometimes the pod is not known yet.
        if rng.random_bool(0.9) {
            for address in both(pod) {
                policies.subject(address, Arc::clone(&subject));
            }
        }
    }
    builder.services(Arc::new(services(generation, rng)));
    builder.policies(Arc::new(policies.build(generation)), Established::Recheck);
    let of_peer = both(OTHER_NODE).into_iter().map(|alias| (alias, peer)).collect();
    builder
        .build()
        .with_host_addresses([both(NODE), both(OTHER_ADDRESS)].concat().into_iter().collect())
        .with_node_aliases(&[ip(NODE, true)].into(), of_peer)
        .with_node_port_aliases(both(OTHER_NODE).into_iter().collect())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Pod,
    Host,
    Tunnel,
}

fn frame(side: Side, [from, to]: [SocketAddr; 2], is_tcp: bool, is_reply: bool) -> Vec<u8> {
    let ethernet = match side {
        Side::Pod => PacketBuilder::ethernet2(mac(POD).0, Mac::ROUTER.0),
        Side::Host => PacketBuilder::ethernet2(Mac::HOST.0, Mac::ROUTER.0),
        Side::Tunnel => PacketBuilder::ethernet2(PEER_VTEP.0, VTEP.0),
    };
    let packet = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), 64),
        (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), 64),
        _ => unreachable!(),
    };
    let mut bytes = Vec::new();
    if is_tcp {
        let segment = packet.tcp(from.port(), to.port(), 1, 1000).syn();
        if is_reply { segment.ack(2) } else { segment }.write(&mut bytes, &[]).unwrap();
    } else {
        packet.udp(from.port(), to.port()).write(&mut bytes, b"data").unwrap();
    }
    bytes
}

/// The programs with their switch, and the independent one.
struct Paths {
    programs: DryRun,
    switches: [Switch; 2],
    pool: Pool,
    now: Instant,
    /// How many frames from each side the programs have forwarded, without and with NAT.
    forwarded: BTreeMap<(Side, bool), usize>,
}

impl Paths {
    /// Returns what the independent switch sends.
    fn compare(&mut self, tables: &Tables, side: Side, input: &[u8]) -> Option<(Egress, Vec<u8>)> {
        let offered =
            if side == Side::Tunnel { encapsulated([192, 0, 2, 2], input) } else { input.to_vec() };
        let (ingress, output) = match side {
            Side::Pod => (Ingress::Port(PortIx(1)), self.programs.receive_from_pod(&offered)),
            Side::Host => (Ingress::Port(PortIx::HOST), self.programs.receive_from_host(&offered)),
            Side::Tunnel => {
                (Ingress::Node(NodeIx(0)), self.programs.receive_from_underlay(&offered))
            }
        };
        let [adopting, expected] = self.switches.each_mut().map(|switch| {
            let (mut frame, mut out) = (self.pool.take().unwrap(), Vec::new());
            assert!(frame.append(input));
            frame.meta.ingress = ingress;
            let mut context =
                Context { tables, pool: &mut self.pool, counters: &WorkerCounters::new(4) };
            switch.forward(&mut context, self.now, &mut vec![frame], &mut out);
            let (egress, frame) = out.pop()?;
            let bytes = frame.data().to_vec();
            self.pool.put(frame);
            Some((egress, bytes))
        });
        let (output, what) =
            (output.unwrap(), format!("tables {}, {side:?} {:?}", tables.generation, ends(input)));
        assert_eq!(adopting, expected, "{what}");
        if output != offered {
            assert_eq!(Some(&output), expected.as_ref().map(|(_, bytes)| bytes), "{what}");
            *self.forwarded.entry((side, ends(input) != ends(&output))).or_default() += 1;
        }
        self.programs.serve_requests(self.now).unwrap();
        expected
    }
}

#[test(costly)]
fn programs_open_connections_exactly_as_the_switch_does() {
    require_fast_path();
    let [allowed, excepted, other] = EXTERNAL;
    for seed in 0..std::env::var("WEFT_SEEDS").map_or(3, |count| count.parse().unwrap()) {
        let (mut rng, now) = (StdRng::seed_from_u64(seed), Instant::now());
        let switches = [(); 2].map(|()| Switch::new(&Config::default(), now));
        let programs = DryRun::new(switches[0].flows()).unwrap();
        let mut paths =
            Paths { programs, switches, pool: Pool::new(16), now, forwarded: BTreeMap::new() };
        let mut source_ports = 32_768..;
        for generation in 1..=12 {
            let tables = Arc::new(tables(generation, &mut rng));
            paths.programs.publish(Arc::clone(&tables), PortIx(1), now).unwrap();
            for source_port in source_ports.by_ref().take(800) {
                let side = *[Side::Pod, Side::Host, Side::Tunnel].choose(&mut rng).unwrap();
                let sources = match side {
                    Side::Pod => &[POD][..],
                    Side::Host => &[
                        GATEWAY,
                        NODE,
                        OTHER_ADDRESS,
                        OTHER_NODE,
                        allowed,
                        excepted,
                        other,
                        REMOTE,
                    ],
                    Side::Tunnel => &[REMOTE, REMOTE, REMOTE_SNAT, OTHER_NODE, allowed],
                };
                let targets = [
                    POD, NEIGHBOR, REMOTE, GATEWAY, NODE, NODE, OTHER_NODE, CLUSTER_IP, CLUSTER_IP,
                    BALANCER, UNASSIGNED, allowed, excepted, other,
                ];
                let (is_ipv4, is_tcp, port) =
                    (rng.random(), rng.random(), *[80, 80, 80, 81, 4789].choose(&mut rng).unwrap());
                let [from, to] = [sources, &targets]
                    .map(|places| ip(*places.choose(&mut rng).unwrap(), is_ipv4));
                let request =
                    frame(side, [(from, source_port).into(), (to, port).into()], is_tcp, false);
                let (side, sent) = match paths.compare(&tables, side, &request) {
                    Some((Egress::Port(PortIx(1)), sent)) => (Side::Pod, sent),
                    Some((Egress::Port(PortIx::HOST), sent)) => (Side::Host, sent),
                    Some((Egress::Node(_), sent)) => (Side::Tunnel, sent),
                    _ => continue,
                };
                // A rejection goes back to the client.
                if let Some([client, server]) =
                    ends(&sent).filter(|[client, _]| client.port() == source_port)
                {
                    paths.compare(&tables, side, &frame(side, [server, client], is_tcp, true));
                }
            }
        }
        let forwarded = paths.forwarded;
        assert!(
            forwarded.len() == 6 && forwarded.values().all(|count| *count > 20),
            "seed {seed}: {forwarded:?}"
        );
    }
}
