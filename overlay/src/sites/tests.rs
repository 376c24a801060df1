//! What a mesh accepts from strangers and from replays. The simulator tests how paths are found.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::routes::{Hop, Way};
use super::wire::{GOSSIP, Leg, TRANSPORT, Tag};
use super::*;
use crate::seal::{ClusterKey, KeyRing, Secrets};
use crate::udp::Sent;

const RELAY: &str = "192.0.2.1:4789";
const CLOUD: &str = "172.31.0.10:4789";
const STRANGER: &str = "203.0.113.9:4789";

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn alias(number: u8) -> IpAddr {
    [248, 0, 0, number].into()
}

fn public(number: u8) -> SocketAddr {
    ([198, 51, 100, number], 40_000).into()
}

fn ring(number: u8) -> KeyRing {
    KeyRing::new(ClusterKey::from_bytes([number; 32]))
}

fn node(number: u8, address: IpAddr, socket: SocketAddr, now: Instant) -> Mesh {
    let local =
        Local { network: "test".into(), gossip: (address, 7946).into(), socket, may_relay: true };
    let secrets = Secrets::from_bytes([number; 16], [number; 32]);
    let mut mesh = Mesh::new(local, Memory::default(), (&ring(1), &secrets), number.into(), now);
    mesh.set_seeds([at(RELAY).ip()].into_iter().filter(|_| number > 0), now);
    mesh
}

fn relay(now: Instant) -> Mesh {
    node(0, at(RELAY).ip(), at(RELAY), now)
}

fn client(number: u8, now: Instant) -> Mesh {
    node(number, alias(number), at("192.168.1.10:4789"), now)
}

/// Lets `client` dial from `source`, and returns all that it has sent.
fn connect(client: &mut Mesh, source: SocketAddr, relay: &mut Mesh, now: Instant) -> Vec<Vec<u8>> {
    let mut sent = Vec::new();
    client.handle_timeout(now);
    while let Some((_, datagram)) = client.poll_transmit() {
        if relay.receive(source, &datagram, now).is_ok() {
            while let Some((to, response)) = relay.poll_transmit() {
                assert_eq!(to, source);
                client.receive(at(RELAY), &response, now).unwrap();
            }
        }
        sent.push(datagram);
    }
    sent
}

fn direct(endpoint: SocketAddr) -> Way {
    Way::Via(Hop { endpoint, leg: Leg::Direct })
}

fn datagram(kind: u8, leg: Leg) -> Vec<u8> {
    [&Header { kind, leg }.bytes()[..], &[0; 96]].concat()
}

#[test]
fn a_node_learns_of_its_nat_from_its_seed_and_gets_no_path_without_an_alias() {
    let (start, private) = (Instant::now(), at("192.168.1.10:4789"));
    let (mut relay, mut joiner) = (relay(start), node(1, private.ip(), private, start));
    assert_eq!(
        connect(&mut joiner, public(1), &mut relay, start),
        [[0; 0]; 0],
        "gossip tries first"
    );
    connect(&mut joiner, public(1), &mut relay, start + Duration::from_secs(1));
    assert_eq!((joiner.memory().public, relay.memory().public), (Some(public(1).ip()), None));
    assert!(!relay.routes().has_source(public(1).ip()));
}

/// Returns a seed at [`RELAY`] behind 1:1 NAT that last had another address, with a client behind NAT.
fn cloud_seed(now: Instant) -> Mesh {
    let gossip = (alias(9), 7946).into();
    let local = Local { network: "test".into(), gossip, socket: at(CLOUD), may_relay: true };
    let before = Memory { public: Some(public(9).ip()), is_reachable: true, ..Memory::default() };
    let secrets = Secrets::from_bytes([9; 16], [9; 32]);
    let mut seed = Mesh::new(local, before, (&ring(1), &secrets), 9, now);

    connect(&mut client(1, now), public(1), &mut seed, now);
    seed.handle_timeout(now);
    seed
}

#[test]
fn a_seed_learns_its_new_public_address_from_a_client_behind_nat() {
    assert_eq!(cloud_seed(Instant::now()).memory().public, Some(at(RELAY).ip()));
}

#[test]
fn a_seeds_neighbor_shares_its_public_address_unless_the_loopback_shows_another() {
    let private = at("172.31.0.11:4789");
    let of_seed = at(RELAY).ip();
    for (looped_back, expected) in
        [(None, of_seed), (Some(at("172.31.0.1:5000")), of_seed), (Some(public(2)), public(2).ip())]
    {
        let start = Instant::now();
        let mut seed = cloud_seed(start);
        let mut neighbor = node(2, alias(2), private, start);
        neighbor.set_seeds([at(CLOUD).ip()].into_iter(), start);

        for second in 0..3 {
            let now = start + Duration::from_secs(second);
            neighbor.handle_timeout(now);

            while let Some((to, datagram)) = neighbor.poll_transmit() {
                let source = if to == at(CLOUD) { Some(private) } else { looped_back };
                let Some(source) = source else { continue };
                seed.receive(source, &datagram, now).unwrap();

                let sent = Vec::from_iter(std::iter::from_fn(|| seed.poll_transmit()));
                for (_, response) in sent.iter().filter(|(back, _)| *back == source) {
                    neighbor.receive(to, response, now).unwrap();
                }
            }
        }
        assert_eq!(neighbor.memory().public, Some(expected), "{looped_back:?}");
    }
}

#[test]
fn a_node_with_a_public_address_of_its_own_gives_up_its_former_site() {
    let now = Instant::now();
    let socket = SocketAddr::new(public(8).ip(), 4789);
    let local =
        Local { network: "test".into(), gossip: (alias(1), 7946).into(), socket, may_relay: true };
    let before = Memory { public: Some(public(1).ip()), ..Memory::default() };
    let secrets = Secrets::from_bytes([1; 16], [1; 32]);
    let mut laptop = Mesh::new(local, before, (&ring(1), &secrets), 1, now);
    laptop.set_seeds([at(RELAY).ip()].into_iter(), now);

    connect(&mut laptop, socket, &mut relay(now), now);
    assert_eq!(laptop.memory().public, Some(socket.ip()));
}

#[test]
fn a_node_that_dials_itself_learns_nothing() {
    let (start, private) = (Instant::now(), at("10.0.0.5:4789"));
    let (mut mesh, now) = (node(1, private.ip(), private, start), start + Duration::from_secs(1));
    mesh.handle_timeout(now);
    let (_, dial) = mesh.poll_transmit().unwrap();
    assert_eq!(mesh.receive(at(RELAY), &dial, now), Ok(None));
    assert_eq!((mesh.poll_transmit(), mesh.memory().public), (None, None));
}

#[test]
fn a_replay_moves_no_path_and_is_not_amplified() {
    let now = Instant::now();
    let mut relay = relay(now);
    let captured = connect(&mut client(1, now), public(1), &mut relay, now);
    assert_eq!(captured.len(), 2);
    for datagram in &captured {
        relay.receive(at(STRANGER), datagram, now).unwrap();
        let responses = std::iter::from_fn(|| relay.poll_transmit());
        assert!(responses.map(|(_, bytes)| bytes.len()).sum::<usize>() <= datagram.len());
    }
    assert_eq!(relay.routes().way(alias(1)), direct(public(1)));
    assert!(!relay.routes().has_source(at(STRANGER).ip()));

    // Nor does it keep the endpoint of a node that has gone.
    for second in 1..=60 {
        let later = now + Duration::from_secs(second);
        relay.receive(public(1), &captured[1], later).unwrap();
        relay.handle_timeout(later);
    }
    assert_eq!(relay.routes().way(alias(1)), Way::Unknown);
}

#[test]
fn a_working_path_is_not_given_to_a_second_endpoint() {
    let now = Instant::now();
    let mut relay = relay(now);
    for source in 1..10 {
        connect(&mut client(1, now), public(source), &mut relay, now);
    }
    assert_eq!(relay.routes().way(alias(1)), direct(public(1)));
    assert_eq!((1..10).filter(|source| relay.routes().has_source(public(*source).ip())).count(), 4);
}

#[test]
fn probes_need_a_key_that_the_receiver_accepts() {
    let now = Instant::now();
    let (mut relay, mut joiner) = (relay(now), client(1, now));
    joiner.set_keys(&ring(2));
    let sent = connect(&mut joiner, public(1), &mut relay, now);
    assert_eq!(relay.receive(public(1), &sent[0], now), Err(DropReason::Unauthentic));
    let mut both = ring(1);
    both.accept(ClusterKey::from_bytes([2; 32]));
    relay.set_keys(&both);
    connect(&mut joiner, public(1), &mut relay, now);
    assert_eq!(joiner.routes().way(at(RELAY).ip()), direct(at(RELAY)));
}

#[test]
fn a_relay_forwards_only_between_verified_endpoints() {
    let now = Instant::now();
    let (mut relay, sites) = (relay(now), Sites::new(1 << 30));
    for number in 1..=3 {
        connect(&mut client(number, now), public(number), &mut relay, now);
    }
    sites.set_routes(relay.routes().clone());
    let pass = |from: SocketAddr, datagrams: &[Vec<u8>]| {
        let (mut delivered, mut forwarded) = (Vec::new(), Vec::new());
        let forward = |to, run: &[u8]| {
            forwarded.push((to, run.to_vec()));
            Sent::taken(run.len() as u64 / 100, run.len())
        };
        sites.receive(
            from,
            (100, &mut datagrams.concat()),
            |from, run| delivered.push((from, run.to_vec())),
            forward,
        );
        (delivered, forwarded)
    };
    let to = |number| datagram(TRANSPORT, Leg::ToRelay(Tag::of(alias(number))));
    let (own, relayed) =
        (datagram(TRANSPORT, Leg::Direct), datagram(TRANSPORT, Leg::FromRelay(Tag::of(alias(1)))));

    let (delivered, forwarded) = pass(public(1), &[to(2), to(2), own.clone(), to(3), to(4)]);
    assert_eq!(delivered, [((alias(1), 0).into(), own.clone())]);
    assert_eq!(forwarded, [(public(2), relayed.repeat(2)), (public(3), relayed.clone())]);
    assert_eq!((sites.relayed_bytes(), sites.dropped(DropReason::NoPath)), (300, 1));
    // What a relay has forwarded goes no further.
    assert_eq!(
        pass(public(2), std::slice::from_ref(&relayed)),
        (vec![((alias(1), 0).into(), own)], vec![])
    );

    let hostile = [to(2), relayed, datagram(GOSSIP, Leg::Direct)];
    assert_eq!(pass(at(STRANGER), &hostile), (vec![], vec![]));
    assert_eq!(sites.dropped(DropReason::UnknownSender), 3);
}

#[test]
fn a_flood_from_strangers_does_not_displace_the_gossip_of_peers() {
    let now = Instant::now();
    let (mut relay, sites) = (relay(now), Sites::new(0));
    let probe = connect(&mut client(1, now), public(1), &mut relay, now).remove(0);
    sites.set_routes(relay.routes().clone());
    for (from, datagram, count) in
        [(at(STRANGER), probe, 10_000), (public(1), datagram(GOSSIP, Leg::Direct), 1)]
    {
        sites.receive(
            from,
            (datagram.len(), &mut datagram.repeat(count)),
            |_, _| panic!(),
            |_, _| panic!(),
        );
    }
    let mut senders = Vec::new();
    sites.drain(|from, _| senders.push(from));
    assert!(senders.contains(&public(1)));
    assert_eq!(senders.len() as u64 + sites.dropped(DropReason::Full), 10_001);
}

#[test]
fn a_replay_to_the_gossip_port_gets_no_response() {
    let now = Instant::now();
    let mut relay = relay(now);
    for datagram in connect(&mut client(1, now), public(1), &mut relay, now) {
        let handled = relay.receive_on_gossip_port(at(STRANGER), &datagram, now);
        assert_eq!((handled, relay.poll_transmit()), (Some(Err(DropReason::Unauthentic)), None));
    }
    assert_eq!(relay.receive_on_gossip_port(public(1), &[3, 1, 0, 0], now), None);
}

/// Returns the longest time in two minutes for which a client sends nothing to a relay that it has lost.
fn longest_silence(are_new_flows_answered: bool) -> Duration {
    let start = Instant::now();
    let mut relay = relay(start);
    let mut client = client(1, start);
    connect(&mut client, public(1), &mut relay, start);

    let mut last_sent = start;
    let mut longest = Duration::ZERO;
    for now in (1..600).map(|tick| start + Duration::from_millis(200 * tick)) {
        client.handle_timeout(now);
        while client.poll_transmit().is_some() {
            last_sent = now;
        }
        if !client.routes().has_source(at(RELAY).ip()) {
            longest = longest.max(now - last_sent);
        }

        if let Some((_, test)) = client.poll_test().filter(|_| are_new_flows_answered) {
            relay.receive(public(2), &test, now).unwrap();
            let (_, answer) = relay.poll_transmit().unwrap();
            assert_eq!(client.receive_on_gossip_port(at(RELAY), &answer, now), Some(Ok(())));
        }
    }
    longest
}

#[test]
fn a_node_lets_a_dead_mapping_expire_but_keeps_trying_in_an_outage() {
    // `nf_conntrack_udp_timeout` is 30 s.
    assert!(longest_silence(true) > Duration::from_secs(30));
    assert!(longest_silence(false) < Duration::from_secs(3));
}
