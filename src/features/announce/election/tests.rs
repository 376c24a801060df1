//! Elections among simulated nodes on one link.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::probes::IN_TURN;
use super::*;

const VIP: &str = "192.0.2.240";

fn id(number: u8) -> NodeId {
    NodeId([number; 16])
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A simulated link that delivers every frame to all other nodes instantly.
struct Link {
    now: Instant,
    nodes: BTreeMap<u8, Core>,
    dead: BTreeSet<u8>,
    /// A node that runs, but whose frames are lost in both directions.
    cut: Option<u8>,
    claims: Vec<(u8, Duration)>,
    start: Instant,
    addresses: Vec<IpAddr>,
    frame_count: usize,
    report_count: usize,
}

impl Link {
    fn new(count: u8) -> Self {
        Self::with_addresses(count, vec![ip(VIP)])
    }

    /// Three nodes that have settled on the holders of `count` addresses of both families.
    fn with_many(count: u16) -> Self {
        let address = |number: u16| match (number % 2, number.to_be_bytes()) {
            (0, [high, low]) => IpAddr::from([198, 18, high, low]),
            _ => IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, number]),
        };
        let mut link = Self::with_addresses(3, (0..count).map(address).collect());
        link.run(Duration::from_secs(7));
        link
    }

    fn with_addresses(count: u8, addresses: Vec<IpAddr>) -> Self {
        let now = Instant::now();
        let mut link = Self {
            now,
            nodes: BTreeMap::new(),
            dead: BTreeSet::new(),
            cut: None,
            claims: Vec::new(),
            start: now,
            addresses,
            frame_count: 0,
            report_count: 0,
        };
        (1..=count).for_each(|number| link.add(number));
        link.set(&(1..=count).collect::<Vec<_>>());
        link
    }

    fn add(&mut self, number: u8) {
        let speaker = Speaker {
            mac: Mac([2, 0, 0, 0, 0, number]),
            v4: Some([192, 0, 2, number].into()),
            v6: Some(format!("fe80::{number}").parse().unwrap()),
        };
        self.nodes.insert(number, Core::new(id(number), speaker, self.now));
    }

    /// Makes `alive` the set of live candidates on every node.
    fn set(&mut self, alive: &[u8]) {
        let wanted = self.wanted(alive);
        for core in self.nodes.values_mut() {
            core.set(&wanted, self.now);
        }
    }

    fn wanted(&self, alive: &[u8]) -> Wanted {
        let nodes: BTreeMap<_, _> =
            alive.iter().map(|n| (id(*n), IpAddr::from([192, 0, 2, *n]))).collect();
        let with_candidates = |address: &IpAddr| (*address, nodes.keys().copied().collect());
        Wanted { addresses: self.addresses.iter().map(with_candidates).collect(), nodes }
    }

    /// Whether every address is held by exactly one live node.
    fn is_settled(&self) -> bool {
        self.addresses.iter().all(|address| {
            let alive = self.nodes.iter().filter(|(number, _)| !self.dead.contains(number));
            let guards = alive.filter_map(|(_, core)| core.guards.get(address));
            guards.filter(|guard| guard.is_mine).count() == 1
        })
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += Duration::from_millis(50);
            for from in self.nodes.keys().copied().collect::<Vec<_>>() {
                let mut out = Vec::new();
                if !self.dead.contains(&from) && self.nodes[&from].next_tick() <= self.now {
                    let core = self.nodes.get_mut(&from).unwrap();
                    core.tick(self.now, &mut out);
                    self.report_count += usize::from(core.take_holders().is_some());
                }
                self.send(from, out);
            }
        }
    }

    fn send(&mut self, from: u8, frames: Vec<Vec<u8>>) {
        self.frame_count += frames.len();
        for frame in frames {
            if self.cut == Some(from) {
                return;
            }
            let message = frames::read(&frame).unwrap();
            if frame[0] & 1 == 1 && matches!(message, Message::Claim { .. }) {
                self.claims.push((from, self.now - self.start));
            }
            // The kernel replies for a node's own address even if its daemon is dead.
            if let Message::Request { target: IpAddr::V4(target), asker } = message
                && let [192, 0, 2, number @ 1..200] = target.octets()
            {
                let mac = Mac([2, 0, 0, 0, 0, number]);
                let speaker = Speaker { mac, v4: None, v6: None };
                let reply = frames::answer(&speaker, target.into(), asker).unwrap();
                let core = self.nodes.get_mut(&from).unwrap();
                core.handle_frame(&reply, self.now, &mut Vec::new());
            }
            for to in self.nodes.keys().copied().collect::<Vec<_>>() {
                let is_addressed = frame[0] & 1 == 1 || frame[..6] == [2, 0, 0, 0, 0, to];
                if to == from || !is_addressed || self.dead.contains(&to) || self.cut == Some(to) {
                    continue;
                }
                let mut out = Vec::new();
                self.nodes.get_mut(&to).unwrap().handle_frame(&frame, self.now, &mut out);
                self.send(to, out);
            }
        }
    }

    /// Gives all nodes the claim of `holder` to the address.
    fn set_incumbent(&mut self, holder: u8) {
        for core in self.nodes.values_mut() {
            core.incumbency.known.holders.insert(ip(VIP), Some(id(holder)));
        }
        self.set(&Vec::from_iter(self.nodes.keys().copied()));
        self.run(Duration::from_secs(7));
    }

    /// Returns the live nodes that currently hold the address.
    fn holders(&self) -> Vec<u8> {
        let alive = self.nodes.iter().filter(|(number, _)| !self.dead.contains(number));
        let mine = alive.filter(|(_, core)| core.guards.values().any(|guard| guard.is_mine));
        mine.map(|(number, _)| *number).collect()
    }

    fn ranked(&self) -> Vec<u8> {
        let all = self.nodes.keys().map(|number| id(*number)).collect();
        rank(ip(VIP), &all).into_iter().map(|id| id.0[0]).collect()
    }
}

#[test]
fn a_node_that_is_cut_off_from_the_link_takes_nothing_from_an_incumbent() {
    for count in [2, 3] {
        let mut link = Link::new(count);
        let [first, second] = link.ranked()[..2] else { unreachable!() };
        link.set_incumbent(second);
        assert_eq!(link.holders(), [second]);
        link.cut = Some(second);
        link.run(Duration::from_millis(1250));
        assert!(link.holders().contains(&first));
        link.set_incumbent(first);
        assert_eq!(link.holders(), [first]);
    }
}

#[test]
fn a_minority_yields_to_another_holder_and_other_nodes_report_it() {
    for is_minority in [true, false] {
        let mut link = Link::new(2);
        for number in [1, 2] {
            let (alone, now) = (link.wanted(&[number]), link.now);
            let core = link.nodes.get_mut(&number).unwrap();
            core.incumbency.known.holders.insert(ip(VIP), Some(id(number)));
            core.incumbency.known.is_minority = is_minority && number == 1;
            core.set(&alone, now);
            link.dead = [2].into_iter().filter(|_| number == 1).collect();
            link.cut = (number == 2).then_some(2);
            link.run(Duration::from_secs(7));
        }
        link.cut = None;
        link.run(Duration::from_secs(10));
        assert_eq!(link.holders(), if is_minority { vec![2] } else { vec![1, 2] });
        assert_eq!(link.nodes[&2].incumbency.problem().is_some(), !is_minority);
    }
}

#[test]
fn highest_ranked_node_announces() {
    let mut link = Link::new(3);
    link.run(HOLD - Duration::from_millis(100));
    assert!(link.holders().is_empty());
    link.run(Duration::from_secs(5));
    let first = link.ranked()[0];
    assert_eq!(link.holders(), [first]);
    // Each announcement is one ARP request and one reply.
    assert!(link.claims.iter().all(|(from, _)| *from == first));
    assert_eq!(link.claims.len(), 2 * CLAIMS.len());
}

#[test]
fn successive_failovers_take_at_most_1250_ms() {
    // Age 1 is within the startup period.
    for age in [1, 12] {
        let mut link = Link::new(5);
        link.run(Duration::from_secs(age));
        let ranked = link.ranked();
        for ix in 0..3 {
            let died = link.now;
            link.dead.insert(ranked[ix]);
            link.claims.clear();
            while link.holders().is_empty() {
                link.run(Duration::from_millis(50));
                assert!(link.now < died + Duration::from_secs(3), "after {ix}, at {age} s");
            }
            let asks_first = if age < LEARN.as_secs() { HOLD } else { Duration::ZERO };
            let took = link.now - died - asks_first;
            assert!(took <= Duration::from_millis(1250), "{took:?}, at {age} s");
            assert_eq!(link.holders(), [ranked[ix + 1]]);
            assert_eq!(link.claims.len(), 2, "claimed at once");
            link.run(Duration::from_secs(1));
        }
    }
}

#[test]
fn fails_over_when_two_nodes_die_together() {
    let mut link = Link::new(4);
    link.run(Duration::from_secs(12));
    let ranked = link.ranked();
    link.dead.extend(&ranked[..2]);
    link.run(Duration::from_millis(2500));
    assert_eq!(link.holders(), [ranked[2]]);
}

#[test]
fn a_returning_node_takes_the_address_only_when_its_stand_in_dies() {
    let mut link = Link::new(3);
    link.run(Duration::from_secs(12));
    let [first, second, third] = link.ranked()[..] else { panic!("three nodes") };
    link.dead.insert(first);
    link.run(Duration::from_secs(2));
    // Gossip declares it dead, and later alive again.
    link.set(&[second, third]);
    link.run(Duration::from_secs(3));
    link.dead.remove(&first);
    link.add(first);
    link.set(&[1, 2, 3]);
    for _ in 0..200 {
        link.run(Duration::from_millis(50));
        assert_eq!(link.holders(), [second], "at {:?}", link.now - link.start);
    }

    link.dead.insert(second);
    link.run(Duration::from_millis(1250));
    assert_eq!(link.holders(), [first]);
}

#[test]
fn new_candidates_take_nothing_from_the_last_in_rank() {
    let mut link = Link::new(4);
    let last = link.ranked()[3];
    let mut wanted = link.wanted(&[1, 2, 3, 4]);
    wanted.addresses.insert(ip(VIP), [id(last)].into());
    link.nodes.values_mut().for_each(|core| core.set(&wanted, link.now));
    link.run(Duration::from_secs(12));

    link.set(&[1, 2, 3, 4]);
    for _ in 0..200 {
        link.run(TICK);
        assert_eq!(link.holders(), [last], "at {:?}", link.now - link.start);
    }
}

#[test]
fn one_node_holds_the_address_soon_after_any_series_of_failures() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut link = Link::new(5);
    for step in 0..300 {
        let node = rng.random_range(1..=5);
        match rng.random_range(0..4) {
            0 if link.dead.len() < 4 => drop(link.dead.insert(node)),
            1 => link.cut = Some(node),
            _ => {
                link.dead.remove(&node);
                link.add(node);
                link.set(&[1, 2, 3, 4, 5]);
            }
        }
        link.run(TICK * rng.random_range(0..60));

        // Gossip reports the dead nodes only later.
        link.cut = None;
        link.run(Duration::from_secs(3));
        link.set(&Vec::from_iter((1..=5).filter(|node| !link.dead.contains(node))));
        link.run(Duration::from_secs(6));
        assert!(link.is_settled(), "step {step}: {:?}", link.holders());
    }
}

#[test]
fn a_holder_that_was_cut_off_announces_the_address_again() {
    for address in [VIP, "2001:db8::f0"] {
        let mut link = Link::with_addresses(3, vec![ip(address)]);
        link.run(Duration::from_secs(12));
        let [holder] = link.holders()[..] else { panic!("one node announces") };
        let last_announcer = |link: &Link| link.claims.last().unwrap().0;

        link.cut = Some(holder);
        link.run(Duration::from_secs(6));
        assert_ne!(last_announcer(&link), holder);

        link.cut = None;
        link.run(SILENT_PROBE_INTERVAL + CONTESTED + 2 * TICK);
        assert_eq!(link.holders(), [holder]);
        assert_eq!(last_announcer(&link), holder, "routers still send to the stand-in");
    }
}

#[test]
fn an_incumbent_announces_the_address_again_when_it_meets_the_other_nodes() {
    let mut link = Link::new(3);
    link.set_incumbent(2);
    link.run(Duration::from_secs(7));

    // Gossip ends the isolation before the holder has heard a stand-in.
    link.set(&[2]);
    link.claims.clear();
    link.set(&[1, 2, 3]);
    link.run(Duration::from_secs(5));

    // An announcement has two frames.
    link.claims.dedup();
    let announcers = Vec::from_iter(link.claims.iter().map(|(node, _)| *node));
    assert_eq!(announcers, [2; CLAIMS.len()]);
}

#[test]
fn returning_node_takes_over_early_if_holder_dies() {
    let mut link = Link::new(2);
    link.run(Duration::from_secs(12));
    let [first, second] = link.ranked()[..] else { panic!("two nodes") };
    link.dead.insert(first);
    link.run(Duration::from_secs(2));
    link.set(&[second]);
    link.dead.remove(&first);
    link.add(first);
    link.set(&[1, 2]);
    link.run(Duration::from_secs(2));
    assert_eq!(link.holders(), [second]);
    link.dead.insert(second);
    link.run(DEFER + HOLD);
    assert_eq!(link.holders(), [first]);
}

#[test]
fn starting_node_defers_to_current_holder() {
    let mut link = Link::new(3);
    link.run(Duration::from_secs(12));
    let [first, second, _] = link.ranked()[..] else { panic!("three nodes") };
    // A restarted node is a candidate before it learns about the other nodes.
    let alone = |link: &mut Link, number: u8| {
        link.add(number);
        let nodes: BTreeMap<_, _> = [(id(number), IpAddr::from([192, 0, 2, number]))].into();
        let addresses = [(ip(VIP), nodes.keys().copied().collect())].into();
        link.nodes.get_mut(&number).unwrap().set(&Wanted { nodes, addresses }, link.now);
    };
    alone(&mut link, second);
    link.run(Duration::from_secs(4));
    assert_eq!(link.holders(), [first]);
    link.set(&[1, 2, 3]);
    link.run(Duration::from_secs(12));
    assert_eq!(link.holders(), [first]);

    // A restarted holder reclaims its address promptly, because no other node holds it.
    alone(&mut link, first);
    link.run(HOLD + Duration::from_millis(100));
    assert_eq!(link.holders(), [first]);
}

#[test]
fn foreign_claims_are_contested_at_limited_rate() {
    let mut link = Link::new(1);
    link.run(Duration::from_secs(12));
    link.claims.clear();
    let foreign = Speaker { mac: Mac([2, 0, 0, 0, 9, 9]), v4: None, v6: None };
    for _ in 0..100 {
        let frame = &frames::claim(&foreign, ip(VIP))[0];
        link.nodes.get_mut(&1).unwrap().handle_frame(frame, link.now, &mut Vec::new());
        link.run(Duration::from_millis(50));
    }
    assert!((2..=2 * 5).contains(&link.claims.len()), "{:?}", link.claims);
    assert_eq!(link.holders(), [1]);
}

#[test]
fn idle_traffic_does_not_grow_with_the_addresses() {
    let mut link = Link::with_many(2000);
    assert!(link.is_settled());
    (link.frame_count, link.report_count) = (0, 0);
    link.run(PROBE_INTERVAL * 10);
    // Three nodes probe two holders and some addresses in turn, and each probe is answered.
    assert!((1..=10 * 3 * (2 + IN_TURN) * 2).contains(&link.frame_count), "{}", link.frame_count);
    assert!(link.nodes.values().all(|core| core.busy.is_empty()));
    assert_eq!(link.report_count, 0);
}

#[test]
fn all_addresses_of_a_node_fail_over_together_and_stay() {
    let mut link = Link::with_many(600);
    link.dead.insert(1);
    assert!(!link.is_settled());
    link.run(Duration::from_millis(1050));
    assert!(link.is_settled());
    link.dead.clear();
    link.add(1);
    link.set(&[1, 2, 3]);
    link.run(LEARN + Duration::from_secs(1));
    assert!(link.is_settled());
    assert_eq!(link.holders(), [2, 3]);
}

#[test]
fn only_the_addresses_that_a_live_node_gave_up_move() {
    let mut link = Link::with_many(200);
    let held = |link: &Link| {
        let mine = link.nodes[&1].guards.iter().filter(|(_, guard)| guard.is_mine);
        Vec::from_iter(mine.map(|(address, _)| *address))
    };
    let mut kept = held(&link);
    kept.retain(IpAddr::is_ipv6);
    let mut fewer = link.wanted(&[1, 2, 3]);
    fewer.addresses.retain(|address, _| address.is_ipv6());
    link.nodes.get_mut(&1).unwrap().set(&fewer, link.now);
    link.claims.clear();
    for _ in 0..200 {
        link.run(TICK);
        for core in link.nodes.values().skip(1) {
            assert!(kept.iter().all(|address| !core.guards[address].is_mine));
        }
    }
    assert!(link.is_settled());
    assert_eq!(held(&link), kept);
}

#[test]
fn nodes_without_an_address_on_the_link_fail_over() {
    let mut link = Link::new(2);
    link.nodes.values_mut().for_each(|core| core.speaker.v4 = None);
    link.run(Duration::from_secs(12));
    let [first, second] = link.ranked()[..] else { panic!("two nodes") };
    assert_eq!(link.holders(), [first]);
    link.dead.insert(first);
    link.run(Duration::from_millis(1250));
    assert_eq!(link.holders(), [second]);
}

#[test]
fn ranks_are_spread_and_stable() {
    let all: BTreeSet<NodeId> = (1..=10).map(id).collect();
    let fewer: BTreeSet<NodeId> = (2..=10).map(id).collect();
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for last in 0..=255 {
        let address = IpAddr::from([192, 0, 2, last]);
        let ranked = rank(address, &all);
        *counts.entry(ranked[0]).or_default() += 1;
        let left: Vec<_> = ranked.into_iter().filter(|node| *node != id(1)).collect();
        assert_eq!(left, rank(address, &fewer), "the others keep their order");
    }
    assert!(counts.values().all(|count| (10..50).contains(count)), "{counts:?}");
}
