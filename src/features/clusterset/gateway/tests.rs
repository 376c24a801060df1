//! Two gateways in each of two clusters, in virtual time. West is behind NAT.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::catalog::{Published, SHARDS};
use crate::fixtures::{accepted, endpoint, exported, publish};
use crate::link::{Link, Taken};

const STEP: Duration = Duration::from_millis(50);

/// A cluster and a slot.
type Place = (u8, u8);

struct Network {
    now: Instant,
    links: [Link; 2],
    agents: BTreeMap<Place, Agent>,
    states: BTreeMap<Place, LinkState>,
    reach: BTreeMap<Place, u16>,
    /// West's catalog, and east's copy.
    published: Arc<Published>,
    stored: Vec<Arc<str>>,
    taken: Taken,
    in_flight: Vec<(Instant, Place, SocketAddr, Vec<u8>)>,
    delay: Duration,
    loss: f64,
    mtu: usize,
    random: StdRng,
}

impl Network {
    fn new() -> Self {
        let mut network = Self {
            now: Instant::now(),
            links: accepted(),
            agents: BTreeMap::new(),
            states: BTreeMap::new(),
            reach: BTreeMap::new(),
            published: Arc::new(publish("")),
            stored: vec!["".into(); SHARDS.into()],
            taken: Taken::default(),
            in_flight: Vec::new(),
            delay: Duration::ZERO,
            loss: 0.0,
            mtu: 1500,
            random: StdRng::seed_from_u64(1),
        };
        [(0, 0), (0, 1), (1, 0), (1, 1)].into_iter().for_each(|place| network.start(place));
        network
    }

    fn start(&mut self, place: Place) {
        self.agents.insert(place, Agent::new(Arc::default(), self.now));
        self.states.insert(place, LinkState::default());
    }

    fn step(&mut self) {
        self.now += STEP;
        for (_, from, to, mut datagram) in self.in_flight.extract_if(.., |(at, ..)| *at <= self.now)
        {
            let receiver =
                self.agents.iter().find(|((cluster, slot), _)| endpoint(*cluster, *slot) == to);
            if let Some((_, agent)) = receiver {
                agent.shared.receive(
                    endpoint(from.0, from.1),
                    (datagram.len(), &mut datagram),
                    |_, _| panic!(),
                );
            }
        }
        for (place @ (cluster, slot), agent) in &mut self.agents {
            let digests =
                || self.stored.iter().map(|shard| crate::digest(shard.as_bytes())).collect();
            let config = Config {
                link: self.links[usize::from(*cluster)].clone(),
                slot: *slot,
                endpoints: [0, 1].map(|slot| (*cluster == 0).then(|| endpoint(0, slot))).into(),
                reach: self.reach.get(place).copied().unwrap_or(3),
                reaches_all: !self.reach.contains_key(place),
                published: (*cluster == 1).then(|| Arc::clone(&self.published)),
                stored: (*place == (0, 0)).then(digests),
            };
            agent.apply(Command::Configure(vec![config]), self.now);
            for (to, datagram) in agent.advance(self.now) {
                if datagram.len() + 28 <= self.mtu && !self.random.random_bool(self.loss) {
                    self.in_flight.push((self.now + self.delay, *place, to, datagram));
                }
            }
            for (id, event) in std::mem::take(&mut agent.events) {
                match event {
                    Event::State(state, _) => drop(self.states.insert(*place, state)),
                    Event::Shard(index, text) => self.stored[usize::from(index)] = text.into(),
                    Event::Offer(offer, from) => {
                        match self.links[0].enrol(&offer, &self.taken, 0) {
                            Ok(link) => self.links[0] = link,
                            Err(why) => {
                                agent.apply(Command::Refuse(id, offer, from, why), self.now);
                            }
                        }
                    }
                    Event::Question(_) | Event::Verdict(_) => panic!("{event:?}"),
                }
            }
        }
    }

    #[track_caller]
    fn within(&mut self, seconds: f64, holds: impl Fn(&Self) -> bool) {
        let end = self.now + Duration::from_secs_f64(seconds);
        while !holds(self) {
            assert!(self.now < end, "{:?}", self.states);
            self.step();
        }
    }

    fn is_paired(&self) -> bool {
        self.states
            .iter()
            .all(|((cluster, slot), state)| state.via == Some(endpoint(1 - cluster, *slot)))
    }

    fn up() -> Self {
        let mut network = Self::new();
        network.within(3.0, Self::is_paired);
        network
    }
}

#[test]
fn a_refusal_reaches_the_cluster_that_has_accepted() {
    let mut network = Network::new();
    network.taken.names.push("west".into());
    network.within(1.0, |network| {
        network.states[&(1, 0)]
            .refusal
            .as_ref()
            .is_some_and(|why| why.contains("already has a link to west"))
    });
    assert_eq!(network.links[0].peer, None);
}

#[test]
fn the_other_gateway_takes_over_from_one_that_is_dead_or_cut_off() {
    let mut network = Network::up();
    network.agents.remove(&(0, 0));
    network.within(2.2, |network| network.states[&(1, 0)].via == Some(endpoint(0, 1)));
    // It does not know where west is, so west has to notice.
    network.start((0, 0));
    network.within(3.0, Network::is_paired);
    network.start((0, 0));
    network.within(3.5, Network::is_paired);
    network.reach.insert((0, 1), 1);
    network.within(0.6, |network| network.states[&(1, 1)].via == Some(endpoint(0, 0)));
}

#[test]
fn a_path_is_too_narrow_only_once_its_probes_have_failed() {
    let is_too_narrow = |state: &LinkState| state.via.is_some() && state.mtu.is_none();

    let mut wide = Network::new();
    wide.within(5.0, |network| {
        assert!(!network.states.values().any(is_too_narrow), "{:?}", network.states);
        network.states.values().all(|state| state.mtu.is_some())
    });

    let mut narrow = Network::new();
    narrow.mtu = 1200;
    narrow.within(5.0, |network| network.states.values().all(is_too_narrow));
}

#[test]
fn the_mtu_follows_the_path() {
    let mut network = Network::up();
    for (path, seconds, of_pods) in
        [(1500, 2.0, 1418), (1492, 7.0, 1410), (1390, 7.0, 1298), (1500, 13.0, 1418)]
    {
        network.mtu = path;
        network.within(seconds, |network| {
            network.states.values().all(|state| state.mtu == Some(of_pods))
        });
    }
}

#[test]
fn a_long_lossy_link_stays_up_and_carries_a_changing_catalog() {
    let mut network = Network::up();
    (network.delay, network.loss) = (Duration::from_millis(200), 0.02);
    for (count, port, seconds) in [(1000, 80, 30.0), (1000, 81, 30.0), (0, 0, 30.0), (1, 80, 3.0)] {
        let spec = format!("{{ports: [{{port: {port}}}]}}");
        let services =
            (0..count).map(|n| exported(&format!("s{n}"), &spec, &["10.244.1.5", "10.244.1.6"]));
        network.published = Arc::new(publish(&String::from_iter(services)));
        network.within(seconds, |network| {
            assert!(network.is_paired());
            network.stored == network.published.shards
        });
    }
}

#[test]
fn a_replay_from_elsewhere_moves_no_path_and_is_not_amplified() {
    let (mut network, mut captured) = (Network::new(), Vec::new());
    while !network.is_paired() {
        network.step();
        captured.extend(
            network.in_flight.iter().filter(|(_, _, to, _)| *to == endpoint(0, 0)).cloned(),
        );
    }
    network.step();
    let stranger = endpoint(9, 9);
    for (.., mut datagram) in captured {
        let (agent, len) = (network.agents.get_mut(&(0, 0)).unwrap(), datagram.len());
        agent.shared.receive(stranger, (len, &mut datagram), |_, _| panic!());
        let responses = agent.advance(network.now).into_iter().filter(|(to, _)| *to == stranger);
        assert!(responses.map(|(_, response)| response.len()).sum::<usize>() <= len);
        assert_eq!(agent.shared.routes.load()[0].next, Some((0, endpoint(1, 0))));
    }
}
