//! Simulation tests of the replicated table. `WEFT_SIM_FACTOR=25` runs 500 seeds of each.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay::entries::{Contribution, Entry, Key, Replica, VALUE_LEN_MAX};
use overlay::gossip::DATAGRAM_MAX;
use overlay::gossip::replicates_entries;
use overlay::gossip::sim::Network;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::pods::{secs, seeds};

fn add(network: &mut Network, software: &str) -> usize {
    let is_first = network.running().next().is_none();
    let seeds = if is_first { Vec::new() } else { vec![network.address(0)] };
    add_with_seeds(network, software, seeds)
}

fn add_with_seeds(network: &mut Network, software: &str, seeds: Vec<SocketAddr>) -> usize {
    let mut local = network.next_local();
    software.clone_into(&mut local.software);
    local.has_seeds = !seeds.is_empty();
    let ix = network.add(local, seeds);
    if replicates_entries(software) {
        network.contribute(ix, &Contribution::default());
    }
    ix
}

fn cluster(seed: u64, nodes: usize) -> Network {
    let mut network = Network::new(seed);
    (0..nodes).for_each(|_| _ = add(&mut network, "weft/9"));
    assert!(
        network
            .run_until(secs(60), |it| it.agrees_on(nodes) && replicas(it).all(|it| it.is_synced)),
        "seed {seed}"
    );
    network
}

fn replicas(network: &Network) -> impl Iterator<Item = &Replica> {
    network.running().filter_map(|ix| network.gossip(ix)?.replica())
}

fn replica(network: &Network, ix: usize) -> &Replica {
    network.gossip(ix).unwrap().replica().unwrap()
}

fn agree(network: &Network) -> bool {
    replicas(network)
        .all(|it| it.entries.objects_digest() == replica(network, 0).entries.objects_digest())
}

fn write(
    network: &mut Network,
    ix: usize,
    writes: impl IntoIterator<Item = (String, Option<String>)>,
) {
    let mut own = Contribution::default();
    for (key, value) in writes {
        let key = Key::Object(key);
        let previous = replica(network, ix).entries.get(&key).map(|it| &**it);
        own.objects.merge(Arc::new(Entry::after(previous, key, value, network.id(ix))));
    }
    network.contribute(ix, &own);
}

#[test]
fn writes_on_both_sides_of_a_partition_converge_and_deletions_stay() {
    for seed in seeds(20) {
        let (mut network, mut rng) = (cluster(seed, 5), StdRng::seed_from_u64(seed));
        write(&mut network, 0, [("doomed".to_owned(), Some("0".to_owned()))]);
        assert!(network.run_until(secs(5), agree), "seed {seed}");
        (network.faults.loss, network.faults.duplication) = (0.1, 0.05);
        network.isolate(&[3, 4]);
        write(&mut network, 1, [("doomed".to_owned(), None)]);
        for step in 0..20 {
            let len = if rng.random_bool(0.1) { VALUE_LEN_MAX } else { rng.random_range(0..2000) };
            let value = rng.random_bool(0.8).then(|| "x".repeat(len));
            write(
                &mut network,
                rng.random_range(0..5),
                [(format!("key{}", rng.random_range(0..6)), value)],
            );
            write(&mut network, 4, [("doomed".to_owned(), Some(step.to_string()))]);
            network.run_for(Duration::from_millis(rng.random_range(0..800)));
        }
        network.heal();
        assert!(network.run_until(secs(120), agree), "seed {seed}");
        assert_eq!(
            replica(&network, 4).entries.get(&Key::Object("doomed".into())).unwrap().value(),
            None
        );
        assert!(network.longest_sent <= DATAGRAM_MAX);
    }
}

#[test]
fn a_new_cluster_is_synced_without_waiting_for_a_retry() {
    for seed in seeds(20) {
        let mut network = Network::new(seed);
        (0..3).for_each(|_| _ = add(&mut network, "weft/9"));
        assert!(network.run_until(secs(60), |it| it.agrees_on(3)), "seed {seed}");

        let is_synced = |network: &Network| replicas(network).all(|replica| replica.is_synced);
        assert!(network.run_until(Duration::from_millis(50), is_synced), "seed {seed}");
    }
}

#[test]
fn new_nodes_count_as_synced_only_with_all_objects() {
    for seed in seeds(20) {
        let mut network = cluster(seed, 2);
        write(&mut network, 0, (0..200).map(|number| (number.to_string(), Some("x".repeat(300)))));
        assert!(network.run_until(secs(5), agree), "seed {seed}");
        network.faults.loss = 0.05;
        for software in ["weft/9", "other/1", "weft/9"] {
            add(&mut network, software);
        }
        let all_synced = network.run_until(secs(60), |network| {
            assert!(
                replicas(network).all(|replica| !replica.is_synced || replica.entries.len() == 200),
                "seed {seed}"
            );
            replicas(network).all(|replica| replica.is_synced)
        });
        assert!(all_synced, "seed {seed}");
    }
}

#[test]
fn new_nodes_are_not_synced_while_a_seed_is_silent() {
    // The third node's seeds are both others, or only the one that is waiting itself.
    for (seed, skipped) in seeds(5).flat_map(|seed| [(seed, 0), (seed, 1)]) {
        let mut network = cluster(seed, 1);
        write(&mut network, 0, [("policy".to_owned(), Some("deny".to_owned()))]);
        let second = add(&mut network, "weft/9");
        let seeds = [network.address(0), network.address(second)][skipped..].to_vec();
        let third = add_with_seeds(&mut network, "weft/9", seeds);

        network.isolate(&[second, third]);
        network.run_for(secs(60));
        assert!(!replica(&network, second).is_synced, "seed {seed}");
        assert!(!replica(&network, third).is_synced, "seed {seed}");

        network.heal();
        let is_done = |it: &Network| agree(it) && replicas(it).all(|replica| replica.is_synced);
        assert!(network.run_until(secs(120), is_done), "seed {seed}");
    }
}

#[test]
fn new_nodes_that_are_each_others_seed_begin_a_cluster() {
    for seed in seeds(5) {
        let mut network = Network::new(seed);
        let second = SocketAddr::from(([198, 18, 0, 2], 7946));
        let first = add_with_seeds(&mut network, "weft/9", vec![second]);
        let seeds = vec![network.address(first)];
        let ix = add_with_seeds(&mut network, "weft/9", seeds);
        assert_eq!(network.address(ix), second);

        let is_synced = |it: &Network| replicas(it).all(|replica| replica.is_synced);
        assert!(network.run_until(secs(10), is_synced), "seed {seed}");
    }
}

#[test]
fn a_new_node_waits_with_a_seed_that_lists_it_and_a_silent_one() {
    for seed in seeds(5) {
        let mut network = cluster(seed, 1);
        write(&mut network, 0, [("policy".to_owned(), Some("deny".to_owned()))]);
        let seeds = vec![network.address(0), SocketAddr::from(([198, 18, 0, 3], 7946))];
        let second = add_with_seeds(&mut network, "weft/0.1.1", seeds.clone());
        let only_second = vec![network.address(second)];
        let third = add_with_seeds(&mut network, "weft/0.1.1", only_second);
        assert_eq!(network.address(third), seeds[1]);

        network.isolate(&[second, third]);
        network.run_for(secs(60));
        assert!(!replica(&network, second).is_synced, "seed {seed}");
        assert!(!replica(&network, third).is_synced, "seed {seed}");

        network.heal();
        let is_done = |it: &Network| agree(it) && replicas(it).all(|replica| replica.is_synced);
        assert!(network.run_until(secs(120), is_done), "seed {seed}");
    }
}

#[test]
fn new_nodes_that_list_each_other_begin_once_the_last_has_started() {
    for seed in seeds(5) {
        let mut network = Network::new(seed);
        let all = [1, 2, 3].map(|last| SocketAddr::from(([198, 18, 0, last], 7946)));
        for own in all {
            network.run_for(secs(20));
            assert!(replicas(&network).all(|replica| !replica.is_synced), "seed {seed}");

            let others = Vec::from_iter(all.into_iter().filter(|other| *other != own));
            let ix = add_with_seeds(&mut network, "weft/0.1.1", others);
            assert_eq!(network.address(ix), own);
        }

        let is_synced = |it: &Network| replicas(it).all(|replica| replica.is_synced);
        assert!(network.run_until(secs(10), is_synced), "seed {seed}");
    }
}

#[test]
fn a_node_without_seeds_begins_although_its_peer_awaits_another_seed() {
    for seed in seeds(5) {
        let mut network = Network::new(seed);
        let mut local = network.next_local();
        "weft/0.1.1".clone_into(&mut local.software);
        local.has_seeds = false;
        let first = network.add(local, Vec::new());
        let seeds = vec![network.address(first), SocketAddr::from(([198, 18, 0, 9], 7946))];
        add_with_seeds(&mut network, "weft/0.1.1", seeds);

        // The first node already has its peer when it starts to replicate.
        network.run_for(secs(10));
        network.contribute(first, &Contribution::default());

        let is_synced = |it: &Network| replicas(it).all(|replica| replica.is_synced);
        assert!(network.run_until(secs(10), is_synced), "seed {seed}");
    }
}

#[test]
fn a_restart_replaces_the_attributes_of_the_earlier_run() {
    for seed in seeds(20) {
        let mut network = cluster(seed, 4);
        for attributes in ["first", "second", ""] {
            network.kill(2);
            network.start(2);
            let mut own = Contribution::default();
            attributes.clone_into(&mut own.attributes);
            network.contribute(2, &own);
            let key = Key::Node(network.id(2));
            let is_known = |it: &Replica| {
                it.entries.get(&key).is_some_and(|it| it.value() == Some(attributes))
            };
            assert!(network.run_until(secs(10), |it| replicas(it).all(is_known)), "seed {seed}");
        }
    }
}

#[test]
fn an_object_reaches_100_nodes_within_two_seconds() {
    let mut network = cluster(1, 100);
    network.faults.loss = 0.01;
    for writer in 0..5 {
        write(&mut network, writer * 7, [(writer.to_string(), Some("x".repeat(2000)))]);
        assert!(network.run_until(secs(2), agree), "write {writer}");
    }
}

#[test]
fn ten_thousand_objects_add_no_traffic_at_rest() {
    let mut network = cluster(2, 3);
    let traffic = |network: &mut Network| {
        network.run_for(secs(20));
        let before = network.bytes_sent;
        network.run_for(secs(60));
        network.bytes_sent - before
    };
    write(&mut network, 0, [("first".to_owned(), Some(String::new()))]);
    let before = traffic(&mut network);
    write(&mut network, 0, (0..10_000).map(|number| (number.to_string(), Some("x".repeat(400)))));
    assert!(network.run_until(secs(20), agree));
    let after = traffic(&mut network);
    assert!(after < before + before / 20, "{before} bytes before, {after} after");
}
