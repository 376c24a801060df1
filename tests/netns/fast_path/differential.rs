//! The eBPF programs against `Switch::forward`, on seeded frames and table changes.
//!
//! Every frame goes to both. A frame that the programs forward must equal the switch's output, and
//! any other must be left unchanged.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use etherparse::PacketBuilder;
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
    Action, Direction, Enforcement, Established, Isolation, Peers, PolicyName, PolicyTableBuilder,
    Rule, RuleName, RuleSet, RuleSetSpec, Subject, Tier,
};
use vswitch::port::{Context, NodeIx, PortIx};
use vswitch::service::{
    Algorithm, Endpoint, EndpointState, Family, Frontend, Protocol, ServicePort,
    ServiceTableBuilder, TrafficPolicy,
};
use vswitch::tables::{Masquerade, Node, Peer, PortEntry, PortKind, Tables, TablesBuilder};

use crate::common::require_fast_path;

pub(super) const VTEP: Mac = Mac([2, 0, 0, 0, 0, 1]);
/// Subnet and host numbers: two local pods, a remote pod, a Service and the SNAT address.
const SENDER: (u8, u8) = (1, 2);
const NEIGHBOR: (u8, u8) = (1, 3);
const REMOTE: (u8, u8) = (2, 2);
const SERVICE: (u8, u8) = (96, 1);
const SNAT: (u8, u8) = (1, 0);

pub(super) fn ip((subnet, host): (u8, u8), is_ipv4: bool) -> IpAddr {
    match is_ipv4 {
        true => [10, 244, subnet, host].into(),
        false => [0xfd00, 0, 0, subnet.into(), 0, 0, 0, host.into()].into(),
    }
}

pub(super) fn mac((subnet, host): (u8, u8)) -> Mac {
    Mac([0x0a, 0x58, 10, 244, subnet, host])
}

/// Builds tables with a random endpoint, random policies and sometimes a pod's address as a frontend.
fn tables(generation: u64, rng: &mut StdRng) -> Tables {
    let node = Node {
        vtep_mac: VTEP,
        gateway_v4: Some([10, 244, 1, 1].into()),
        gateway_v6: "fd00:0:0:1::1".parse().ok(),
        underlay: Some([192, 0, 2, 1].into()),
        vxlan_port: 4789,
        gossip_port: 7946,
    };
    let prefixes = |texts: [&str; 2]| texts.map(|text| text.parse().unwrap());
    let mut builder =
        TablesBuilder::new(generation, node, &prefixes(["10.244.0.0/18", "fd00::/58"]));
    builder.masquerade(Masquerade {
        v4: Some([10, 244, 1, 0].into()),
        v6: "fd00:0:0:1::".parse().ok(),
    });
    builder.peer(Peer {
        name: "n2".into(),
        underlay: ([192, 0, 2, 2], 4789).into(),
        vtep_mac: Mac([2, 0, 0, 0, 0, 2]),
        mtu: 1300,
        leases: prefixes(["10.244.2.0/24", "fd00:0:0:2::/64"]).into(),
    });
    let mut policies = PolicyTableBuilder::new(Enforcement::On);
    for (port, pod) in [(1, SENDER), (2, NEIGHBOR), (0, REMOTE)] {
        let addresses = vec![ip(pod, true), ip(pod, false)];
        let mut rules = |direction| {
            let name = PolicyName::new(Tier::Namespace, "test/policy");
            let accept = Rule {
                name: RuleName::new(name.clone(), direction, 0),
                action: Action::Accept,
                peers: Peers::Everybody,
                ports: Vec::new(),
            };
            let rules = rng.random_bool(0.7).then_some(accept).into_iter().collect();
            let namespace = Some(Isolation { policies: vec![name], rules });
            rng.random_bool(0.25).then(|| {
                Arc::new(RuleSet::new(RuleSetSpec { namespace, ..RuleSetSpec::default() }))
            })
        };
        let (egress, ingress) = (rules(Direction::Egress), rules(Direction::Ingress));
        let subject = Arc::new(Subject {
            name: "test/pod".into(),
            selectors: Arc::default(),
            egress,
            ingress,
            audit: false,
        });
        for address in &addresses {
            policies.subject(*address, Arc::clone(&subject));
        }
        if port > 0 {
            builder.port(
                PortIx(port),
                PortEntry { kind: PortKind::Pod, mac: mac(pod), mtu: 1400, addresses },
            );
        }
    }
    let mut services =
        ServiceTableBuilder::new(prefixes(["10.244.96.0/24", "fd00:0:0:60::/112"]).into());
    let (endpoint, captured) =
        (*[SENDER, NEIGHBOR, REMOTE].choose(rng).unwrap(), rng.random_bool(0.2));
    for (is_ipv4, protocol) in
        [true, false].into_iter().flat_map(|it| [(it, Protocol::Tcp), (it, Protocol::Udp)])
    {
        let mut frontends = vec![Frontend::ClusterIp { address: ip(SERVICE, is_ipv4), port: 80 }];
        frontends.extend(
            captured.then_some(Frontend::ExternalIp { address: ip(REMOTE, is_ipv4), port: 80 }),
        );
        let (address, is_local) = (ip(endpoint, is_ipv4), endpoint != REMOTE);
        let port = ServicePort {
            name: format!("test/web:{protocol}"),
            family: Family::of(address),
            protocol,
            frontends,
            endpoints: vec![Endpoint {
                address,
                port: 8080,
                is_local,
                is_near: true,
                state: EndpointState::Ready,
            }],
            internal_policy: TrafficPolicy::Cluster,
            external_policy: TrafficPolicy::Cluster,
            algorithm: Algorithm::Maglev,
            affinity: None,
        };
        services.set(port).unwrap();
    }
    builder.services(Arc::new(services.build(generation)));
    builder.policies(Arc::new(policies.build(generation)), Established::Recheck);
    builder.build()
}

/// Builds a frame of one of a few flows, so that they become established. Some frames are unusual.
fn frame(rng: &mut StdRng, from: (u8, u8), macs: [Mac; 2]) -> Vec<u8> {
    let is_ipv4 = rng.random();
    // These addresses outnumber the programs' copies of routes, so they collide with all others.
    let unassigned = (9, rng.random());
    let (to, ports) = match from {
        SENDER => *[
            (NEIGHBOR, (5000, 8080)),
            (REMOTE, (5000, 8080)),
            (REMOTE, (5001, 80)),
            (SERVICE, (5000, 80)),
            (SERVICE, (5002, 80)),
            (SNAT, (8080, 5002)),
            (unassigned, (1, 2)),
        ]
        .choose(rng)
        .unwrap(),
        _ => *[
            (SENDER, (8080, 5000)),
            (SENDER, (8080, 5002)),
            (NEIGHBOR, (6000, 22)),
            (REMOTE, (1, 2)),
        ]
        .choose(rng)
        .unwrap(),
    };
    let from =
        if rng.random_bool(0.03) { *[NEIGHBOR, unassigned].choose(rng).unwrap() } else { from };
    let ttl = *[1, 2, 64, 64, 64, 64, 64, 64].choose(rng).unwrap();
    let ethernet = PacketBuilder::ethernet2(macs[0].0, macs[1].0);
    let packet = match (ip(from, is_ipv4), ip(to, is_ipv4)) {
        (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), ttl),
        (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), ttl),
        _ => unreachable!(),
    };
    let len =
        if rng.random_bool(0.1) { rng.random_range(1230..1400) } else { rng.random_range(0..40) };
    let (payload, mut bytes) = (Vec::from_iter((0..len).map(|_| rng.random::<u8>())), Vec::new());
    match rng.random_range(0..100) {
        0..40 => packet.udp(ports.0, ports.1).write(&mut bytes, &payload),
        40..90 => packet.tcp(ports.0, ports.1, 1, 1000).ack(1).write(&mut bytes, &payload),
        90 => packet.tcp(ports.0, ports.1, 1, 1000).syn().write(&mut bytes, &payload),
        91 => packet.tcp(ports.0, ports.1, 1, 1000).ack(1).fin().write(&mut bytes, &payload),
        _ if is_ipv4 => packet.icmpv4_echo_request(1, 1).write(&mut bytes, &payload),
        _ => packet.icmpv6_echo_request(1, 1).write(&mut bytes, &payload),
    }
    .unwrap();
    // Damage the Ethernet or IP header, or the UDP length.
    if rng.random_bool(0.08) {
        let at = rng.random_range(0..if is_ipv4 { 40 } else { 60 });
        bytes[at] ^= 1 << rng.random_range(0..8);
    }
    bytes
}

/// Wraps a frame as a peer with the fast path does.
pub(super) fn encapsulated(from: [u8; 4], frame: &[u8]) -> Vec<u8> {
    let builder =
        PacketBuilder::ethernet2([2; 6], [0; 6]).ipv4(from, [192, 0, 2, 1], 64).udp(50_000, 4789);
    let mut bytes = Vec::new();
    builder.write(&mut bytes, &[&[8, 0, 0, 0, 0, 0, 1, 0], frame].concat()).unwrap();
    bytes[40..42].fill(0);
    bytes
}

/// Returns how many frames the programs forwarded, and how many of those they translated.
fn compare(seed: u64) -> (usize, usize) {
    let (mut rng, now) = (StdRng::seed_from_u64(seed), Instant::now());
    let mut switch = Switch::new(&Config { flows_max: 1024, ..Config::default() }, now);
    let mut programs = DryRun::new(switch.flows()).unwrap();
    let (mut pool, counters) = (Pool::new(128), WorkerCounters::new(4));
    let (mut forwarded, mut translated) = (0, 0);
    for generation in 1..=12 {
        let tables = Arc::new(tables(generation, &mut rng));
        programs.publish(Arc::clone(&tables), PortIx(1), now).unwrap();
        for step in 0..800 {
            let (ingress, input, offered, output) = if rng.random_bool(0.6) {
                let input = frame(&mut rng, SENDER, [mac(SENDER), Mac::ROUTER]);
                // The kernel rejects a test frame whose IP header is truncated.
                let Ok(output) = programs.receive_from_pod(&input) else { continue };
                (Some(Ingress::Port(PortIx(1))), input.clone(), input, output)
            } else {
                let (input, is_member) = (
                    frame(&mut rng, REMOTE, [Mac([2, 0, 0, 0, 0, 2]), VTEP]),
                    rng.random_bool(0.95),
                );
                let offered = encapsulated([192, 0, 2, if is_member { 2 } else { 3 }], &input);
                let output = programs.receive_from_underlay(&offered).unwrap();
                (is_member.then_some(Ingress::Node(NodeIx(0))), input, offered, output)
            };
            let mut expected = Vec::new();
            if let Some(ingress) = ingress {
                let mut frame = pool.take().unwrap();
                assert!(frame.append(&input));
                frame.meta.ingress = ingress;
                let mut context = Context { tables: &tables, pool: &mut pool, counters: &counters };
                switch.forward(&mut context, now, &mut vec![frame], &mut expected);
            }
            if output != offered {
                let expected: Vec<_> = expected.iter().map(|(_, frame)| frame.data()).collect();
                assert_eq!(
                    expected,
                    [&output],
                    "seed {seed}, tables {generation}, step {step}: {input:02x?}"
                );
                forwarded += 1;
                translated += usize::from(ends(&input) != ends(&output));
            }
            expected.into_iter().for_each(|(_, frame)| pool.put(frame));
            programs.serve_requests(now).unwrap();
        }
    }
    (forwarded, translated)
}

pub(super) fn ends(frame: &[u8]) -> Option<[SocketAddr; 2]> {
    let vswitch::wire::Network::Ip(ip) = vswitch::wire::parse(frame).ok()?.network else {
        return None;
    };
    vswitch::flows::Tuple::of(&ip).map(|tuple| [tuple.source.into(), tuple.destination.into()])
}

#[test]
fn programs_forward_exactly_as_the_switch_does() {
    require_fast_path();
    let seeds = std::env::var("WEFT_SEEDS").map_or(4, |count| count.parse().unwrap());
    let (forwarded, translated): (Vec<_>, Vec<_>) = (0..seeds).map(compare).unzip();
    println!("forwarded {forwarded:?}, translated {translated:?}");
    assert!(
        forwarded.iter().all(|count| *count > 1000) && translated.iter().all(|count| *count > 100)
    );
}
