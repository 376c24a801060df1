//! Flow table tests, including a comparison with an unbounded model and a multithreaded test.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::flows::enter::PORT_MIN;
use crate::frame::Ingress;
use crate::ix::{NodeIx, PortIx};
use crate::tables::Stamp;
use crate::verdict::Egress;
use crate::wire::tcp::flag::{ACK, FIN, RST, SYN};

const SERVICE: u64 = 77;

fn table(flows_max: u32) -> FlowTable {
    FlowTable::new(flows_max, 5, Instant::now())
}

fn address(n: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, n])
}

fn original(client: u8, port: u16) -> Tuple {
    Tuple {
        source: (address(client), port),
        destination: (IpAddr::from([10, 96, 0, 1]), 80),
        protocol: FlowProtocol::Tcp,
    }
}

fn new(original: Tuple, endpoint: u8, masquerade: Option<u8>) -> NewFlow {
    NewFlow {
        original,
        endpoint: (address(endpoint), 8080),
        masquerade: masquerade.map(address),
        service: SERVICE,
        opens: false,
        generation: 1,
        admitted: None,
    }
}

/// Sends a packet in each direction.
fn go_on(table: &FlowTable, hit: &Hit) {
    let reply = table.find(&reply_of(hit), Ticks(0)).expect("the reply tuple finds the flow");
    table.note(&reply, Ticks(0), 1, 60, ACK);
    table.note(hit, Ticks(0), 1, 60, ACK);
}

/// The reply tuple of a newly inserted flow.
fn reply_of(hit: &Hit) -> Tuple {
    hit.to().inverse()
}

#[test]
fn both_directions_find_and_translate() {
    let table = table(1024);
    let flow = original(1, 40_000);
    assert_eq!(table.find(&flow, Ticks(0)), None);
    let hit = table.insert(&new(flow, 9, None), Ticks(0)).unwrap();
    assert_eq!(hit.direction, Direction::Original);
    assert_eq!(hit.to().source, flow.source);
    assert_eq!(hit.to().destination, (address(9), 8080));
    assert_eq!(table.find(&flow, Ticks(0)), Some(hit));
    let back = table.find(&reply_of(&hit), Ticks(0)).unwrap();
    assert_eq!(back.direction, Direction::Reply);
    assert_eq!(back.to(), flow.inverse());
    assert_eq!((back.service, table.len()), (SERVICE, 1));
    assert!(hit.is_checked(1) && !hit.is_checked(2));
    table.set_checked(&hit, 2);
    assert!(table.find(&flow, Ticks(0)).unwrap().is_checked(2));
    table.remove(&hit);
    assert_eq!(table.find(&flow, Ticks(0)), None);
    assert_eq!(table.find(&reply_of(&hit), Ticks(0)), None);
    assert!(table.is_empty());
}

#[test]
fn a_cached_flow_keeps_its_reply_tuple_until_the_cache_releases_it() {
    let start = Instant::now();
    let table = FlowTable::new(1024, 5, start);
    let first = new(original(1, 40_000), 9, Some(100));
    let taken = table.insert(&first, Ticks(0)).unwrap().to();
    let connection = table.connection(&first.original, start).unwrap();
    let cached = table.adopt_cached(&connection, true, start).unwrap();

    let timeout = Duration::from_secs(120);
    let late = start + timeout + Duration::from_secs(1);
    assert!(!table.has_timed_out(cached, start + timeout));
    assert!(table.has_timed_out(cached, late));

    let port_of = |client| {
        let flow = new(original(client, 40_000), 9, Some(100));
        table.insert(&flow, table.ticks(late)).unwrap().to().source
    };
    assert_ne!(port_of(2), taken.source);

    table.release_cached(cached, late);
    assert!(!table.has_cached(cached));
    assert_eq!(port_of(3), taken.source);
}

#[test]
fn a_cached_connection_does_not_get_the_state_of_a_saved_flow_with_its_tuples() {
    let start = Instant::now();
    let previous = FlowTable::new(1024, 5, start);
    let flow = new(original(1, 700), 9, None);
    let request = previous.insert(&flow, Ticks(0)).unwrap();
    let unanswered = previous.connection(&flow.original, start).unwrap();
    let reply = previous.find(&reply_of(&request), Ticks(0)).unwrap();
    previous.note(&reply, Ticks(0), 1, 60, ACK);
    previous.note(&request, Ticks(0), 1, 60, FIN | ACK);

    let table = FlowTable::new(1024, 6, start);
    assert_eq!(table.resume(&previous.save(start), start), 1);
    let saved = table.find(&flow.original, Ticks(0)).unwrap();
    assert!(saved.is_established() && saved.is_closing());

    table.adopt_cached(&unanswered, true, start).unwrap();
    assert_eq!(table.connection(&flow.original, start), Some(unanswered));
}

#[test]
fn cached_egress_is_invalidated_by_changes() {
    let table = table(1024);
    let (now, flow) = (Ticks(0), original(1, 40_000));
    let hit = table.insert(&new(flow, 9, None), now).unwrap();
    let (pod, node) = (Ingress::Port(PortIx(3)), Egress::Node(NodeIx(u16::MAX)));
    let entrance = |stamp, ingress| Entrance::new(stamp, ingress).unwrap();
    let [stamp, later] = [(); 2].map(|()| Stamp::new());
    let look = |tuple: &Tuple, entrance| table.find(tuple, now).unwrap().egress(entrance);
    let here = entrance(stamp, pod);
    table.note(&hit, now, 1, 60, 0);
    table.set_shortcut(&hit, here, node);
    assert_eq!(look(&flow, here), None, "one packet is not enough");
    table.note(&hit, now, 1, 60, 0);
    table.set_shortcut(&hit, here, node);
    assert_eq!(look(&flow, here), Some(node));
    assert_eq!(look(&reply_of(&hit), here), None, "the other direction");
    assert_eq!(look(&flow, entrance(later, pod)), None, "other tables");
    for other in [Ingress::Port(PortIx(2)), Ingress::Node(NodeIx(3)), Ingress::Port(PortIx::HOST)] {
        assert_eq!(look(&flow, entrance(stamp, other)), None, "{other:?}");
    }
    assert_eq!(Entrance::new(stamp, Ingress::Switch), None);
    table.note(&hit, now, 1, 60, RST);
    assert_eq!(look(&flow, here), None, "it was reset");
    table.note(&hit, now, 1, 60, ACK);
    assert_eq!(look(&flow, here), Some(node));
    table.remove(&hit);
    table.insert(&new(flow, 8, None), now).unwrap();
    table.set_shortcut(&hit, here, node);
    assert_eq!(look(&flow, here), None, "the hit belongs to the previous flow");
}

#[test]
fn snat_keeps_free_unprivileged_port() {
    let table = table(1024);
    let first = table.insert(&new(original(1, 40_000), 9, Some(50)), Ticks(0)).unwrap();
    assert_eq!(first.to().source, (address(50), 40_000));
    let second = table.insert(&new(original(2, 40_000), 9, Some(50)), Ticks(0)).unwrap();
    assert_eq!(second.to().source.0, address(50));
    assert_ne!(second.to().source.1, 40_000);
    let elsewhere = table.insert(&new(original(4, 40_000), 8, Some(50)), Ticks(0)).unwrap();
    assert_eq!(elsewhere.to().source.1, 40_000, "the port is free for another endpoint");
}

#[test]
fn snat_gives_privileged_clients_privileged_ports_while_they_last() {
    let table = table(4096);
    let port = |client, own| {
        table.insert(&new(original(client, own), 9, Some(50)), Ticks(0)).unwrap().to().source.1
    };

    assert_eq!(port(1, 700), 700);
    for (client, own) in [(2, 700), (3, 22)] {
        assert!((600..PORT_MIN).contains(&port(client, own)));
    }

    let all = Vec::from_iter((1..PORT_MIN).map(|own| port(4, own)));
    assert!(all.iter().any(|port| *port >= PORT_MIN));
}

#[test]
fn snat_port_is_stable_across_restarts() {
    let ports = |seed| {
        let table = FlowTable::new(1024, seed, Instant::now());
        let flows = (1..20).map(|client| new(original(client, 40_000), 9, Some(50)));
        flows.map(|flow| table.insert(&flow, Ticks(0)).unwrap().to().source.1).collect::<Vec<_>>()
    };
    assert_eq!(ports(1), ports(2));
}

#[test]
fn colliding_reply_tuples_get_distinct_ports() {
    let table = table(1024);
    let by_one_address = original(1, 40_000);
    let by_another = Tuple { destination: (IpAddr::from([10, 96, 0, 2]), 53), ..by_one_address };
    let first = table.insert(&new(by_one_address, 9, None), Ticks(0)).unwrap();
    let second = table.insert(&new(by_another, 9, None), Ticks(0)).unwrap();
    assert_ne!(first.to(), second.to());
    assert_eq!(second.to().source.0, address(1), "the address is the client's own");
    assert_eq!(table.find(&reply_of(&second), Ticks(0)).unwrap().to(), by_another.inverse());
}

#[test]
fn port_exhaustion_returns_no_port() {
    let table = table(200_000);
    let outcome = (0..u32::from(u16::MAX)).find_map(|n| {
        let [_, a, b, c] = n.to_be_bytes();
        let client = (IpAddr::from([10, a, b, c]), 40_000);
        let flow = Tuple { source: client, ..original(1, 1) };
        let entered = table.insert(&new(flow, 9, Some(50)), Ticks(0));
        if let Ok(hit) = &entered {
            go_on(&table, hit);
        }
        entered.err()
    });
    assert_eq!(outcome, Some(Refused::NoPort));
    assert!(table.len() > 50_000, "only {} of 64512", table.len());
}

#[test]
fn timeout_depends_on_state() {
    let table = table(1024);
    let flow = original(1, 40_000);
    let hit = table.insert(&new(flow, 9, None), Ticks(0)).unwrap();
    let reply = table.find(&reply_of(&hit), Ticks(0)).unwrap();
    let lives_until = |from: u32| {
        (from..)
            .step_by(10)
            .find(|now| table.find(&flow, Ticks(*now)).is_none())
            .map(|now| now / 10)
    };
    table.note(&hit, Ticks(0), 1, 60, SYN);
    assert_eq!(lives_until(0), Some(121));
    table.note(&reply, Ticks(0), 1, 60, SYN | ACK);
    assert_eq!(lives_until(0), Some(61));
    table.note(&hit, Ticks(0), 1, 60, ACK);
    assert!(table.find(&flow, Ticks::from_secs(86_000)).is_some());
    table.note(&hit, Ticks(100), 1, 60, FIN | ACK);
    table.note(&reply, Ticks(100), 1, 60, FIN | ACK);
    assert!(table.find(&flow, Ticks(100)).unwrap().is_closing());
    assert_eq!(lives_until(100), Some(131));
    table.note(&reply, Ticks(100), 1, 60, RST);
    assert_eq!(lives_until(100), Some(21));
    assert!(table.find(&reply_of(&hit), Ticks(400)).is_none(), "both directions end together");
}

#[test]
fn a_udp_timeout_can_be_raised_but_not_lowered() {
    let table = table(64);
    let flow = Tuple { protocol: FlowProtocol::Udp, ..original(1, 5060) };
    table.insert(&new(flow, 9, None), Ticks(0)).unwrap();
    let is_alive_at = |second| table.find(&flow, Ticks::from_secs(second)).is_some();

    table.set_udp_timeouts(1, 1);
    assert!(is_alive_at(30) && !is_alive_at(31));
    table.set_udp_timeouts(300, 1);
    assert!(is_alive_at(300) && !is_alive_at(301));
}

#[test]
fn expired_flows_free_their_slots() {
    let table = table(64);
    for port in 0..64 {
        table.insert(&new(original(1, 1000 + port), 9, None), Ticks(0)).unwrap();
    }
    assert_eq!(table.len(), 64);
    let late = Ticks::from_secs(500);
    table.sweep(late, 0, 1);
    assert_eq!(table.len(), 0);
    for port in 0..64 {
        table.insert(&new(original(2, 1000 + port), 9, None), late).unwrap();
    }
    assert_eq!(table.len(), 64);
}

#[test]
fn full_table_evicts_only_unreplied_flows() {
    let table = table(64);
    // Each flow has its own client.
    let flow = |n: u8, port: u16| original(n, 1000 + port);
    let mut hits = Vec::new();
    for n in 0..64 {
        let now = Ticks(u32::from(n));
        hits.push(table.insert(&new(flow(n, 1), 9, None), now).unwrap());
    }
    // Half of them are answered.
    for hit in hits.iter().step_by(2) {
        let reply = table.find(&reply_of(hit), Ticks(100)).unwrap();
        table.note(&reply, Ticks(100), 1, 60, SYN | ACK);
        table.note(hit, Ticks(100), 1, 60, ACK);
    }
    let mut refused = 0;
    for n in 0..200 {
        refused += u32::from(table.insert(&new(flow(n, 2), 9, None), Ticks(101)).is_err());
    }
    assert!(table.len() <= 64);
    let kept = (0..64).step_by(2).filter(|n| table.find(&flow(*n, 1), Ticks(101)).is_some());
    assert_eq!(kept.count(), 32, "no answered flow was lost");
    assert_eq!(refused, 0, "a new flow evicts an older unreplied one");
    for n in 0..200 {
        if let Some(hit) = table.find(&flow(n, 2), Ticks(101)) {
            let reply = table.find(&reply_of(&hit), Ticks(101)).unwrap();
            table.note(&reply, Ticks(101), 1, 60, ACK);
            table.note(&hit, Ticks(101), 1, 60, ACK);
        }
    }
    let full = (0..200)
        .filter(|n| table.insert(&new(flow(*n, 3), 9, None), Ticks(102)) == Err(Refused::Full));
    assert!(full.count() > 0, "no flow is evictable");
}

#[test]
fn connections_are_counted_until_closed() {
    let table = table(1024);
    let endpoint = (address(9), 8080);
    let hits: Vec<Hit> = (0..3)
        .map(|port| table.insert(&new(original(1, 1000 + port), 9, None), Ticks(0)).unwrap())
        .collect();
    assert_eq!(table.connections(endpoint), 3);
    table.note(&hits[0], Ticks(0), 1, 60, RST);
    assert_eq!(table.connections(endpoint), 2);
    table.remove(&hits[0]);
    table.remove(&hits[1]);
    table.remove(&hits[1]);
    assert_eq!(table.connections(endpoint), 1);
    table.sweep(Ticks::from_secs(1000), 0, 1);
    assert_eq!(table.connections(endpoint), 0);
}

/// Inserts an established flow, if there is room.
fn answered(table: &FlowTable, client: u8, port: u16, masquerade: Option<u8>) -> Option<Hit> {
    let hit = table.insert(&new(original(client, port), 9, masquerade), Ticks(0)).ok()?;
    go_on(table, &hit);
    table.find(&original(client, port), Ticks(0))
}

#[test]
fn one_client_cannot_exhaust_snat_ports() {
    for is_answered in [false, true] {
        let table = table(131_072);
        let kept = answered(&table, 2, 30_000, Some(50)).unwrap();
        for port in PORT_MIN..=u16::MAX {
            if is_answered {
                answered(&table, 1, port, Some(50));
            } else {
                table.insert(&new(original(1, port), 9, Some(50)), Ticks(0)).unwrap();
            }
        }
        assert!(table.len() > 64_000, "{}", table.len());
        for port in 40_000..40_100 {
            assert!(answered(&table, 3, port, Some(50)).is_some(), "port {port}, {is_answered}");
        }
        assert_eq!(table.find(&original(2, 30_000), Ticks(0)).map(|hit| hit.to()), Some(kept.to()));
    }
}

#[test]
fn few_clients_cannot_fill_table() {
    let table = table(4096);
    for client in 2..50 {
        answered(&table, client, 50_000, None).unwrap();
    }
    for port in 1024..4000 {
        for client in 200..210 {
            answered(&table, client, port, None);
        }
    }
    for client in 50..100 {
        assert!(answered(&table, client, 50_000, None).is_some(), "client {client}");
    }
    for client in 2..100 {
        assert!(table.find(&original(client, 50_000), Ticks(0)).is_some(), "client {client}");
    }
}

/// The values are those of `nf_conntrack_udp_packet` in Linux.
#[test]
fn replies_for_more_than_two_seconds_make_a_udp_flow_a_stream() {
    for (last_reply, timeout) in [(1, 30), (3, 120)] {
        let table = table(8);
        let flow = Tuple { protocol: FlowProtocol::Udp, ..original(1, 5060) };
        let reply = reply_of(&table.insert(&new(flow, 9, None), Ticks(0)).unwrap());

        let now = Ticks::from_secs(last_reply);
        table.note(&table.find(&reply, now).unwrap(), now, 1, 100, 0);

        let is_alive = |idle| table.find(&reply, Ticks::from_secs(last_reply + idle)).is_some();
        assert!(is_alive(timeout) && !is_alive(timeout + 1), "last reply after {last_reply} s");
    }
}

/// Inserts a UDP flow on which both sides have sent.
fn exchange(table: &FlowTable, client: u8, port: u16) -> Tuple {
    let flow = Tuple { protocol: FlowProtocol::Udp, ..original(client, port) };
    go_on(table, &table.insert(&new(flow, 9, None), Ticks(0)).expect("a light client gets a slot"));
    flow
}

#[test]
fn busy_client_never_evicts_the_udp_flows_of_a_quiet_one() {
    for (protocol, is_answered) in
        [(FlowProtocol::Udp, false), (FlowProtocol::Udp, true), (FlowProtocol::Tcp, true)]
    {
        let table = table(4096);
        let mut quiet: Vec<Tuple> = (0..20).map(|n| exchange(&table, 1, 2000 + n)).collect();
        for port in 1024..30_000 {
            let flow = Tuple { protocol, ..original(2, port) };
            if let Ok(hit) = table.insert(&new(flow, 9, None), Ticks(1))
                && is_answered
            {
                go_on(&table, &hit);
            }
            if port % 1000 == 0 {
                quiet.push(exchange(&table, 3, port));
            }
        }
        assert!(table.len() > 4000 && table.len() <= table.capacity());
        let lost = quiet.iter().filter(|flow| table.find(flow, Ticks(1)).is_none()).count();
        assert_eq!(lost, 0, "{protocol:?}, answered: {is_answered}");
    }
}

#[test]
fn flood_with_spoofed_sources_spares_a_large_client() {
    let table = table(4096);
    let mut ports: Vec<u16> = (2000..2500).collect();
    ports.iter().for_each(|port| assert!(answered(&table, 1, *port, None).is_some()));
    for n in 0..30_000_u16 {
        let [high, low] = n.to_be_bytes();
        let spoofed = Tuple { source: (IpAddr::from([198, 18, high, low]), 9), ..original(0, 0) };
        table.insert(&new(spoofed, 9, None), Ticks(1)).unwrap();
        if n % 1000 == 0 {
            ports.push(3000 + n);
            assert!(answered(&table, 1, 3000 + n, None).is_some(), "after {n} packets");
        }
    }
    assert!(ports.iter().all(|port| table.find(&original(1, *port), Ticks(1)).is_some()));
}

#[test]
fn service_flow_replaces_adopted_endpoint_flow() {
    let table = table(1024);
    let adopted = Tuple { destination: (address(9), 8080), ..original(1, 40_000) };
    table.adopt(&adopted, Instant::now());
    let served = table.insert(&new(original(1, 40_000), 9, None), Ticks(0)).unwrap();
    assert_eq!(served.to(), adopted, "the port is the same");
    assert_eq!(table.find(&adopted, Ticks(0)), None);
    assert_eq!(table.len(), 1);
}

#[test]
fn view_reports_tuples_state_and_counters() {
    let start = Instant::now();
    let table = FlowTable::new(64, 5, start);
    let hit = table.insert(&new(original(1, 40_000), 9, Some(50)), Ticks(0)).unwrap();
    let reply = table.find(&reply_of(&hit), Ticks(0)).unwrap();
    table.note(&hit, Ticks(10), 2, 120, SYN);
    table.note(&reply, Ticks(20), 3, 4500, SYN | ACK);
    let now = start + Duration::from_secs(5);
    let view = table.view(now, 10, |_| true);
    assert_eq!(
        view,
        [FlowView {
            protocol: FlowProtocol::Tcp,
            client: (address(1), 40_000),
            frontend: (IpAddr::from([10, 96, 0, 1]), 80),
            endpoint: (address(9), 8080),
            seen_as: (address(50), 40_000),
            service: SERVICE,
            state: "SYN_RECV",
            age: Duration::from_secs(5),
            idle: Duration::from_secs(3),
            expires: Duration::from_secs(57),
            packets_original: 2,
            bytes_original: 120,
            packets_reply: 3,
            bytes_reply: 4500,
        }]
    );
    assert_eq!(table.view(now, 10, |flow| flow.client.1 == 1), []);
    table.insert(&new(original(2, 1), 9, None), Ticks(0)).unwrap();
    assert_eq!(table.view(now, 1, |_| true).len(), 1, "bounded");
    assert!(table.view(start + Duration::from_secs(500), 10, |_| true).is_empty());
}

/// Reference model: all live flows, keyed by original tuple.
#[derive(Default)]
struct Model {
    flows: HashMap<Tuple, (Tuple, Seen, Ticks)>,
}

impl Model {
    fn expire(&mut self, now: Ticks) {
        self.flows.retain(|tuple, (_, seen, last)| {
            now.since(*last) <= seen.timeout(tuple.protocol, &UdpTimeouts::default())
        });
    }

    /// Returns the original tuple and the direction for a packet with `tuple`.
    fn find(&self, tuple: &Tuple) -> Option<(Tuple, Direction)> {
        if self.flows.contains_key(tuple) {
            return Some((*tuple, Direction::Original));
        }
        let mut all = self.flows.iter();
        let (original, _) = all.find(|(_, (reply, ..))| reply == tuple)?;
        Some((*original, Direction::Reply))
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// A client sends a packet, creating a flow if needed.
    Send {
        client: u8,
        port: u16,
        frontend: u8,
        endpoint: u8,
        masquerade: bool,
        mark: u8,
    },
    /// An endpoint replies on an existing flow.
    Answer {
        which: prop::sample::Index,
        mark: u8,
    },
    /// A flow is removed.
    Forget {
        which: prop::sample::Index,
    },
    Wait {
        seconds: u32,
    },
    Sweep,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let mark = || prop::sample::select(&[SYN, ACK, ACK, ACK, FIN | ACK, RST][..]);
    let send = (0_u8..4, 0_u16..6, 1_u8..4, 1_u8..4, any::<bool>(), mark()).prop_map(
        |(client, port, frontend, endpoint, masquerade, mark)| Step::Send {
            client,
            port: if port == 0 { 22 } else { 40_000 + port },
            frontend,
            endpoint,
            masquerade,
            mark,
        },
    );
    let which = || any::<prop::sample::Index>();
    let step = prop_oneof![
        8 => send,
        4 => (which(), mark()).prop_map(|(which, mark)| Step::Answer { which, mark }),
        1 => which().prop_map(|which| Step::Forget { which }),
        2 => prop_oneof![1_u32..20, 50_u32..200].prop_map(|seconds| Step::Wait { seconds }),
        1 => Just(Step::Sweep),
    ];
    prop::collection::vec(step, 1..120)
}

proptest! {
    #[test]
    fn table_matches_model(steps in steps(), seed in any::<u64>()) {
        let table = FlowTable::new(4096, seed, Instant::now());
        let mut model = Model::default();
        let mut now = Ticks(0);
        for step in steps {
            model.expire(now);
            match step {
                Step::Send { client, port, frontend, endpoint, masquerade, mark } => {
                    let tuple = Tuple {
                        destination: (IpAddr::from([10, 96, 0, frontend]), 80),
                        ..original(client, port)
                    };
                    let known = model.find(&tuple).map(|(original, _)| model.flows[&original].0);
                    let found = table.find(&tuple, now);
                    prop_assert_eq!(found.map(|hit| hit.to().inverse()), known);
                    let hit = match found {
                        Some(hit) => hit,
                        None => {
                            let flow = new(tuple, 100 + endpoint, masquerade.then_some(50));
                            let hit = table.insert(&flow, now).unwrap();
                            let reply = hit.to().inverse();
                            prop_assert_eq!(reply.source, flow.endpoint);
                            prop_assert!(model.find(&reply).is_none(), "{:?} is in use", reply);
                            let seen = Seen::LIVE.with(Seen::COUNTED);
                            model.flows.insert(tuple, (reply, seen, now));
                            hit
                        }
                    };
                    table.note(&hit, now, 1, 60, mark);
                    let (_, seen, last) = model.flows.get_mut(&tuple).unwrap();
                    *seen = seen.after(FlowProtocol::Tcp, Direction::Original, mark);
                    *last = now;
                }
                Step::Answer { which, mark } => {
                    let mut all: Vec<Tuple> = model.flows.keys().copied().collect();
                    all.sort_unstable();
                    if all.is_empty() { continue }
                    let tuple = all[which.index(all.len())];
                    let (reply, seen, last) = model.flows.get_mut(&tuple).unwrap();
                    let hit = table.find(reply, now).unwrap();
                    prop_assert_eq!((hit.direction, hit.to()), (Direction::Reply, tuple.inverse()));
                    table.note(&hit, now, 1, 60, mark);
                    *seen = seen.after(FlowProtocol::Tcp, Direction::Reply, mark);
                    *last = now;
                }
                Step::Forget { which } => {
                    let mut all: Vec<Tuple> = model.flows.keys().copied().collect();
                    all.sort_unstable();
                    if all.is_empty() { continue }
                    let tuple = all[which.index(all.len())];
                    table.remove(&table.find(&tuple, now).unwrap());
                    model.flows.remove(&tuple);
                }
                Step::Wait { seconds } => now = Ticks(now.0 + seconds * Ticks::PER_S),
                Step::Sweep => {
                    table.sweep(now, 0, 1);
                    prop_assert_eq!(table.len(), model.flows.len());
                }
            }
        }
        model.expire(now);
        for (tuple, (reply, ..)) in &model.flows {
            prop_assert_eq!(table.find(tuple, now).unwrap().to(), reply.inverse());
            prop_assert_eq!(table.find(reply, now).unwrap().to(), tuple.inverse());
        }
        let counted = model.flows.values().filter(|(_, seen, _)| seen.has(Seen::COUNTED)).count();
        table.sweep(now, 0, 1);
        let connections: u32 =
            table.connections.iter().map(|count| count.load(Ordering::Relaxed)).sum();
        prop_assert_eq!(usize::try_from(connections).unwrap(), counted);
    }
}

/// Threads insert and remove flows that compete for tuples and SNAT ports. Lookups must never be
/// torn, and no two clients may look the same to an endpoint.
#[test]
fn concurrent_flows_keep_unique_tuples() {
    const THREADS: u64 = 4;
    const ROUNDS: u64 = 20_000;
    let table = Arc::new(table(256));
    let work = |thread: u64, table: &FlowTable| {
        let mut refused = 0;
        for round in 0..ROUNDS {
            let draw = stable_hash(thread, &[round]);
            let [a, b, c, ..] = draw.to_be_bytes();
            // Some clients are exclusive to this thread.
            let client = if a % 2 == 0 { 200 + u8::try_from(thread).unwrap() } else { a % 8 };
            let tuple = original(client, 40_000 + u16::from(b % 16));
            let now = Ticks(u32::try_from(round / 1000).unwrap());
            let flow = new(tuple, 100 + c % 2, (c & 4 == 0).then_some(50));
            match table.insert(&flow, now) {
                Ok(hit) => {
                    // The flow may belong to another thread and be removed already.
                    assert_eq!(hit.to().destination.1, 8080);
                    let reply = hit.to().inverse();
                    if let Some(back) = table.find(&reply, now) {
                        assert_eq!(back.direction, Direction::Reply);
                        if client >= 200 && c & 4 != 0 {
                            assert_eq!(
                                back.to(),
                                tuple.inverse(),
                                "only this thread has this client"
                            );
                        }
                        assert_eq!(back.to().source, tuple.destination, "a torn read");
                        table.note(&back, now, 1, 60, ACK);
                    }
                    if c & 8 == 0 {
                        table.remove(&hit);
                    }
                }
                Err(_) => refused += 1,
            }
        }
        refused
    };
    let refused: u64 = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| {
                let table = Arc::clone(&table);
                scope.spawn(move || work(thread, &table))
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert!(refused < THREADS * ROUNDS / 2, "{refused}");
    // No two live flows share a tuple in either direction.
    let start = table.start;
    let view = table.view(start + Duration::from_secs(2), usize::MAX, |_| true);
    let clients: BTreeSet<_> = view.iter().map(|flow| (flow.client, flow.frontend)).collect();
    let endpoints: BTreeSet<_> = view.iter().map(|flow| (flow.endpoint, flow.seen_as)).collect();
    assert_eq!((clients.len(), endpoints.len()), (view.len(), view.len()));
    assert_eq!(view.len(), table.len());
    table.sweep(Ticks::from_secs(1_000_000), 0, 1);
    assert!(table.is_empty());
    assert!(table.connections.iter().all(|count| count.load(Ordering::Relaxed) == 0));
    for shard in &table.shards {
        let shard = lock(shard);
        let free: BTreeSet<u32> = shard.free.iter().copied().collect();
        assert_eq!(
            (shard.free.len(), free.len()),
            (shard.used, shard.used),
            "every slot is freed exactly once"
        );
    }
}

#[test]
fn untranslated_flow_keeps_port_and_is_not_counted() {
    let table = table(1024);
    let flow = Tuple {
        source: (address(1), 40_000),
        destination: (address(9), 8080),
        protocol: FlowProtocol::Tcp,
    };
    let hit = table.insert(&NewFlow::plain(flow, 1, 7), Ticks(0)).unwrap();
    assert_eq!((hit.to(), hit.is_plain()), (flow, true));
    assert!(hit.is_admitted(7) && !hit.is_admitted(8));
    let back = table.find(&flow.inverse(), Ticks(0)).unwrap();
    assert_eq!((back.to(), back.direction), (flow.inverse(), Direction::Reply));
    assert_eq!(table.connections((address(9), 8080)), 0);
    table.set_admitted(&back, 8);
    assert!(table.find(&flow, Ticks(0)).unwrap().is_admitted(8));

    // The port is taken, so a Service flow to the same endpoint gets another one.
    let served = table.insert(&new(original(1, 40_000), 9, None), Ticks(0)).unwrap();
    assert_ne!(served.to().source.1, 40_000);
    assert!(!served.was_admitted() && !served.is_plain());
    // An untranslated flow cannot change its port, so it is rejected.
    let other = Tuple { source: (address(1), served.to().source.1), ..flow };
    let refused = table.insert(&NewFlow::plain(other, 1, 7), Ticks(0));
    assert_eq!(refused, Err(Refused::NoPort));
}

#[test]
fn table_memory_is_committed_lazily() {
    let resident_kb = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u32>().unwrap()
    };
    let before = resident_kb();
    let table = FlowTable::new(1 << 20, 1, Instant::now());
    // The full table is 300 MB. Allow for memory used by concurrent tests.
    let after = resident_kb();
    assert!(after < before + 100_000, "{before} kB before, {after} kB with the table");
    assert_eq!(table.len(), 0);
}
