//! Simulation tests of gossip membership and leases, in virtual time.
//!
//! Most scenarios run with many seeds. A failure message names its seed, which replays exactly.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::net::SocketAddr;
use std::time::Duration;

use overlay::config::{LeaseConfig, Preset};
use overlay::gossip::sim::{Faults, Network};
use overlay::gossip::{Event, GossipConfig, LeaseState, Refused, RememberedLease};
use overlay::subnet::{Conflict, MemberState};

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns `count` seeds, multiplied by `WEFT_SIM_FACTOR` if set.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let factor = std::env::var("WEFT_SIM_FACTOR")
        .map_or(1, |factor| factor.parse().expect("WEFT_SIM_FACTOR is a number"));
    0..count * factor
}

fn cluster(seed: u64, nodes: usize) -> Network {
    let mut network = Network::new(seed);
    for _ in 0..nodes {
        network.add_node();
    }
    network
}

/// Builds a converged cluster.
fn converged(seed: u64, nodes: usize) -> Network {
    let mut network = cluster(seed, nodes);
    run_until_or_fail(&mut network, seed, 15, |network| network.agrees_on(nodes));
    network
}

/// Runs until `goal` holds. On timeout, panics with the seed and a dump of all nodes.
fn run_until_or_fail(
    network: &mut Network,
    seed: u64,
    seconds: u64,
    goal: impl Fn(&Network) -> bool,
) -> Duration {
    let before = network.elapsed();
    if !network.run_until(secs(seconds), goal) {
        panic!("seed {seed}: not reached within {seconds} s\n{}", dump(network));
    }
    network.elapsed() - before
}

fn dump(network: &Network) -> String {
    let nodes = network.running().map(|ix| {
        let map = network.map(ix).unwrap();
        let state = network.gossip(ix).unwrap().lease_state();
        let members = map.members.values().map(|m| {
            let routes: Vec<_> = m.routes().map(|prefix| prefix.to_string()).collect();
            format!("{} {} v{} {}", m.name, m.state.name(), m.version, routes.join(" "))
        });
        let members: Vec<_> = members.collect();
        let events: Vec<_> =
            network.events(ix).iter().rev().take(12).map(|event| format!("{event:?}")).collect();
        format!(
            "node {ix} {} {state:?}\n  {}\n  {:?}\n  {}\n",
            network.id(ix),
            members.join("\n  "),
            map.conflicts,
            events.join("\n  ")
        )
    });
    nodes.collect()
}

fn sees(network: &Network, ix: usize, other: usize) -> Option<MemberState> {
    network.map(ix)?.members.get(&network.id(other)).map(|member| member.state)
}

fn is_gone(network: &Network, other: usize) -> bool {
    network.running().filter(|ix| *ix != other).all(|ix| {
        sees(network, ix, other).is_some_and(|state| !state.is_active())
            && network.map(ix).unwrap().members[&network.id(other)].routes().next().is_none()
    })
}

fn has_event(network: &Network, ix: usize, is: impl Fn(&Event) -> bool) -> bool {
    network.events(ix).iter().any(|(_, event)| is(event))
}

#[test]
fn three_nodes_agree() {
    let mut longest = Duration::ZERO;
    for seed in seeds(200) {
        let mut network = cluster(seed, 3);
        let time = run_until_or_fail(&mut network, seed, 5, |network| network.agrees_on(3));
        longest = longest.max(time);
    }
    println!("three nodes agree after at most {longest:?}");
}

#[test]
fn fifty_nodes_agree() {
    for seed in seeds(2) {
        let mut network = cluster(seed, 50);
        let time = run_until_or_fail(&mut network, seed, 4, |network| network.agrees_on(50));
        println!("fifty nodes agree after {time:?}");
    }
}

#[test]
fn killed_node_is_removed_in_ten_seconds_and_regains_its_lease() {
    let (mut gone, mut back) = (Duration::ZERO, Duration::ZERO);
    for seed in seeds(200) {
        let mut network = converged(seed, 3);
        network.faults.loss = if seed % 2 == 0 { 0.0 } else { 0.1 };
        let ix = usize::try_from(seed % 3).unwrap();
        let lease = network.held(ix);
        network.kill(ix);
        gone = gone.max(run_until_or_fail(&mut network, seed, 10, |network| is_gone(network, ix)));
        network.start(ix);
        back = back.max(run_until_or_fail(&mut network, seed, 3, |network| network.agrees_on(3)));
        assert_eq!(network.held(ix), lease, "seed {seed}");
    }
    println!("killed: gone after at most {gone:?}, back after at most {back:?}");
}

#[test]
fn suspicion_clears_after_partition_heals() {
    for seed in seeds(100) {
        let mut network = converged(seed, 2);
        // Partition for about the failure timeout, so that only one side may declare the other
        // dead.
        network.isolate(&[1]);
        network.run_for(Duration::from_millis(3000 + 25 * seed % 2500));
        network.heal();
        run_until_or_fail(&mut network, seed, 30, |network| {
            sees(network, 0, 1) == Some(MemberState::Alive)
                && sees(network, 1, 0) == Some(MemberState::Alive)
        });
    }
}

#[test]
fn node_with_full_disk_stays_alive_but_takes_no_new_lease() {
    for seed in seeds(50) {
        let mut network = converged(seed, 3);
        let lease = network.held(1);
        for ix in 0..3 {
            network.refuse_writes(ix, true);
        }
        // New peers trigger state writes, which fail.
        for _ in 3..6 {
            network.add_node();
        }
        run_until_or_fail(&mut network, seed, 10, |network| network.agrees_on(6));
        network.kill(5);
        network.faults.loss = 0.05;
        for _ in 0..60 {
            network.run_for(secs(1));
            for ix in 0..3 {
                for other in (0..5).filter(|other| *other != ix) {
                    let alive = sees(&network, other, ix).is_some_and(MemberState::is_active);
                    assert!(alive, "seed {seed}\n{}", dump(&network));
                }
            }
        }
        network.faults.loss = 0.0;
        assert_eq!(network.held(1), lease, "seed {seed}");

        // Another node wins the subnet. This node releases it and cannot claim a new one.
        let mut thief = network.next_local();
        thief.memory.clock = 1000;
        thief.memory.leases = vec![RememberedLease { prefix: lease[0], epoch: 1000 }];
        let seed_address = network.address(0);
        network.add(thief, vec![seed_address]);
        run_until_or_fail(&mut network, seed, 10, |network| network.held(1).is_empty());
        network.run_for(secs(30));
        assert_eq!(network.held(1), [], "seed {seed}");
        for other in [0, 2, 3, 4, 6] {
            let member = &network.map(other).unwrap().members[&network.id(1)];
            assert!(member.state.is_active(), "seed {seed}");
            assert!(member.routes().next().is_none(), "seed {seed}\n{}", dump(&network));
        }

        for ix in 0..3 {
            network.refuse_writes(ix, false);
        }
        run_until_or_fail(&mut network, seed, 20, |network| network.agrees_on(6));
        assert_eq!(network.disk(1).leases.len(), 1, "seed {seed}");
    }
}

#[test]
fn nothing_is_sent_before_it_is_reserved_on_disk() {
    for seed in seeds(20) {
        let mut network = converged(seed, 3);
        // The cluster knows a newer incarnation than the node's disk does, and the disk is full.
        network.kill(2);
        network.disk(2).counter += 100_000;
        network.start(2);
        run_until_or_fail(&mut network, seed, 5, |network| network.agrees_on(3));
        network.kill(2);
        network.wipe_disk(2);
        network.refuse_writes(2, true);
        network.start(2);
        network.capture();
        network.run_for(secs(20));
        let from = network.address(2);
        let said = network.capture().into_iter().filter(|(sender, _, _)| *sender == from).count();
        assert_eq!(said, 0, "seed {seed}: sent with an unsaved incarnation");
        // It cannot send a leave message either, and exits without waiting.
        network.leave(2);
        let has_ended = |network: &Network| network.gossip(2).is_none();
        assert!(network.run_until(secs(2), has_ended), "seed {seed}");
        network.refuse_writes(2, false);
        network.start(2);
        run_until_or_fail(&mut network, seed, 30, |network| network.agrees_on(3));
    }
}

#[test]
fn stale_node_does_not_revive_a_dead_one_for_a_newcomer() {
    for seed in seeds(20) {
        let mut network = converged(seed, 4);
        network.freeze(2);
        network.kill(1);
        run_until_or_fail(&mut network, seed, 20, |network| {
            [0, 3].into_iter().all(|ix| sees(network, ix, 1) == Some(MemberState::Dead))
        });
        let newcomer = network.add_node();
        run_until_or_fail(&mut network, seed, 10, |network| {
            sees(network, newcomer, 1).is_some() && !network.held(newcomer).is_empty()
        });
        // The thawed node missed the failure and still advertises the dead node as alive.
        network.thaw(2);
        network.run_for(secs(10));
        let dead = network.id(1);
        let is_up = |event: &Event| matches!(event, Event::MemberUp { id, .. } if *id == dead);
        assert!(!has_event(&network, newcomer, is_up), "seed {seed}: {}", dump(&network));
        assert!(sees(&network, newcomer, 2).unwrap().is_active(), "seed {seed}");
    }
}

#[test]
fn repeated_quick_restarts_rejoin_immediately() {
    for seed in seeds(20) {
        let mut network = converged(seed, 3);
        for round in 0..10 {
            let ix = round % 3;
            let lease = network.held(ix);
            network.kill(ix);
            network.start(ix);
            run_until_or_fail(&mut network, seed, 2, |network| network.agrees_on(3));
            assert_eq!(network.held(ix), lease, "seed {seed}");
        }
    }
}

#[test]
fn lease_is_recovered_from_peers_after_disk_loss() {
    for seed in seeds(100) {
        let mut network = converged(seed, 3);
        let ix = usize::try_from(seed % 3).unwrap();
        let lease = network.held(ix);
        network.kill(ix);
        if seed % 2 == 0 {
            network.run_for(secs(12));
        }
        network.wipe_disk(ix);
        network.start(ix);
        run_until_or_fail(&mut network, seed, 8, |network| network.agrees_on(3));
        assert_eq!(network.held(ix), lease, "seed {seed}");
    }
}

#[test]
fn node_syncs_before_claiming_even_if_a_newcomer_answers_first() {
    for seed in seeds(100) {
        let mut network = converged(seed, 2);
        // The newcomer can reach only the last node.
        for old in 0..2 {
            network.cut(old, 2);
            network.cut(2, old);
        }
        let [old, newcomer] = [network.address(0), "198.18.0.3:7946".parse().unwrap()];
        let local = network.next_local();
        network.add(local, vec![old]);
        // The old node is silent for a while.
        network.cut(3, 0);
        let local = network.next_local();
        let last = network.add(local, vec![newcomer, old]);
        network.run_for(Duration::from_millis(1500 + 20 * seed));
        network.heal();
        run_until_or_fail(&mut network, seed, 15, |network| network.agrees_on(4));

        let events = network.events(last).iter().map(|(_, event)| event);
        let mut decisions = events
            .filter(|event| matches!(event, Event::Synced { .. } | Event::LeaseClaimed { .. }));
        let first = decisions.next();
        assert!(matches!(first, Some(Event::Synced { .. })), "seed {seed}: {first:?}");
    }
}

#[test]
fn a_hundred_nodes_notice_a_death_in_time() {
    let mut network = converged(7, 100);
    for round in 0..2 {
        network.kill(50 + round);
        let time = run_until_or_fail(&mut network, 7, 10, |network| is_gone(network, 50 + round));
        println!("hundred nodes noticed a death after {time:?}");
    }
}

/// Builds a long-established cluster with the timing preset for hundreds of nodes.
fn large_cluster(nodes: usize) -> Network {
    let mut network = Network::new(7);
    network.config.preset = Preset::Medium;
    network.faults.loss = 0.01;
    network.add_cluster(nodes);
    network.run_for(secs(1));
    network
}

#[test]
fn large_cluster_tolerates_3_s_pause_and_detects_failure_in_5_s() {
    let mut network = large_cluster(100);
    network.freeze(0);
    network.run_for(secs(3));
    network.thaw(0);
    network.run_for(secs(3));
    let is_death = |event: &Event| matches!(event, Event::MemberDown { .. });
    assert!(network.running().all(|ix| !has_event(&network, ix, is_death)));
    for ix in 0..3 {
        network.kill(ix);
        run_until_or_fail(&mut network, 7, 5, |network| is_gone(network, ix));
    }
}

#[test]
fn large_cluster_merges_quickly_after_first_contact() {
    let mut network = large_cluster(100);
    network.isolate(&(0..40).collect::<Vec<_>>());
    network.run_for(secs(15));
    network.heal();
    run_until_or_fail(&mut network, 7, 6, |network| {
        network.map(0).unwrap().reachable(network.id(0)).count() >= 40
    });
    run_until_or_fail(&mut network, 7, 3, |network| network.agrees_on(100));
}

#[test]
fn refuted_suspicion_changes_no_record() {
    let mut network = large_cluster(40);
    let versions = |network: &Network| -> Vec<u64> {
        network.map(0).unwrap().members.values().map(|member| member.version).collect()
    };
    let before = versions(&network);
    network.faults.loss = 0.3;
    network.faults.delay = Duration::ZERO..Duration::from_millis(200);
    network.run_for(secs(20));
    assert_eq!(versions(&network), before);
}

#[test]
fn packet_loss_causes_no_false_failures() {
    for seed in seeds(8) {
        let mut network = converged(seed, if seed % 2 == 0 { 3 } else { 10 });
        network.faults = Faults {
            loss: 0.1,
            duplication: 0.1,
            delay: Duration::from_millis(1)..Duration::from_millis(60),
            ..Faults::default()
        };
        network.run_for(secs(200));
        for ix in network.running() {
            let died = has_event(&network, ix, |event| matches!(event, Event::MemberDown { .. }));
            assert!(!died, "seed {seed}: {}", dump(&network));
        }
    }
}

#[test]
fn leave_propagates_within_a_second() {
    for seed in seeds(200) {
        let mut network = converged(seed, 5);
        network.faults.loss = if seed % 2 == 0 { 0.0 } else { 0.1 };
        let lease = network.held(1);
        network.leave(1);
        run_until_or_fail(&mut network, seed, 1, |network| {
            network.running().all(|ix| sees(network, ix, 1) == Some(MemberState::Left))
        });
        network.run_for(secs(2));
        assert_eq!(network.running().count(), 4, "the node has ended");
        network.start(1);
        run_until_or_fail(&mut network, seed, 4, |network| network.agrees_on(5));
        assert_eq!(network.held(1), lease, "seed {seed}");
    }
}

/// Returns a configuration with a small range, which forces otherwise rare claim collisions.
fn narrow(prefix: &str) -> GossipConfig {
    let ranges = vec![prefix.parse().unwrap()];
    GossipConfig::new("sim", LeaseConfig { ranges, ..LeaseConfig::default() })
}

#[test]
fn of_simultaneous_claims_one_wins_everywhere() {
    for seed in seeds(200) {
        let mut network = Network::new(seed);
        network.config = narrow("10.244.0.0/22");
        network.faults.loss = 0.05;
        for _ in 0..4 {
            network.add_node();
        }
        run_until_or_fail(&mut network, seed, 20, |network| network.agrees_on(4));
    }
}

#[test]
fn subnet_cached_by_two_nodes_goes_to_the_better_claim() {
    for seed in seeds(200) {
        let mut network = converged(seed, 4);
        let prefix = network.held(2)[0];
        // Use epochs above the ones that peers have recorded.
        let base = network.disk(2).leases[0].epoch;
        network.kill(2);
        network.kill(3);
        let other_epoch = 1 + seed % 5;
        network.disk(2).leases = vec![RememberedLease { prefix, epoch: base + 3 }];
        network.disk(3).leases = vec![RememberedLease { prefix, epoch: base + other_epoch }];
        network.start(2);
        network.start(3);
        run_until_or_fail(&mut network, seed, 20, |network| network.agrees_on(4));
        let (low, high) = if network.id(2) < network.id(3) { (2, 3) } else { (3, 2) };
        let winner = match other_epoch.cmp(&3) {
            std::cmp::Ordering::Less => 2,
            std::cmp::Ordering::Equal => low,
            std::cmp::Ordering::Greater => 3,
        };
        let loser = if winner == low { high } else { low };
        assert_eq!(network.held(winner), [prefix], "seed {seed}");
        assert_ne!(network.held(loser), [prefix], "seed {seed}");
        let id = network.id(winner);
        assert!(has_event(&network, loser, |event| matches!(
            event,
            Event::LeaseLost { prefix: lost, winner, held: true } if *lost == prefix && *winner == id
        )));
    }
}

#[test]
fn returning_node_does_not_reclaim_a_reassigned_lease() {
    for seed in seeds(100) {
        let mut network = Network::new(seed);
        network.config = narrow("10.244.0.0/23");
        for _ in 0..2 {
            network.add_node();
        }
        run_until_or_fail(&mut network, seed, 20, |network| network.agrees_on(2));
        let prefix = network.held(1)[0];
        network.kill(1);
        run_until_or_fail(&mut network, seed, 12, |network| is_gone(network, 1));
        // Nothing else is free: the newcomer is given the dead node's subnet.
        let newcomer = network.add_node();
        run_until_or_fail(&mut network, seed, 12, |network| network.agrees_on(2));
        assert_eq!(network.held(newcomer), [prefix], "seed {seed}");
        network.start(1);
        network.run_for(secs(5));
        assert_eq!(network.held(newcomer), [prefix], "seed {seed}");
        assert!(network.held(1).is_empty(), "seed {seed}: {}", dump(&network));
        let state = network.gossip(1).unwrap().lease_state();
        assert!(matches!(state, LeaseState::Exhausted { .. }), "seed {seed}: {state:?}");
    }
}

#[test]
fn exhausted_range_is_reported_and_retried() {
    for seed in seeds(100) {
        let mut network = Network::new(seed);
        network.config = narrow("10.244.0.0/23");
        for _ in 0..3 {
            network.add_node();
        }
        let without = |network: &Network| {
            let mut running = network.running();
            let without = running.find(|ix| {
                let state = network.gossip(*ix).unwrap().lease_state();
                matches!(state, LeaseState::Exhausted { .. })
            });
            without.filter(|_| {
                network.running().filter(|ix| !network.held(*ix).is_empty()).count() == 2
            })
        };
        run_until_or_fail(&mut network, seed, 15, |network| without(network).is_some());
        let waiting = without(&network).unwrap();
        let is_exhausted = |event: &Event| matches!(event, Event::LeaseExhausted { v6: false });
        assert!(has_event(&network, waiting, is_exhausted), "seed {seed}");
        network.leave((waiting + 1) % 3);
        run_until_or_fail(&mut network, seed, 15, |network| network.agrees_on(2));
    }
}

#[test]
fn both_families_are_leased_together() {
    for seed in seeds(50) {
        let mut network = Network::new(seed);
        network.config.lease.ranges.push("fd00:10:244::/56".parse().unwrap());
        for _ in 0..4 {
            network.add_node();
        }
        run_until_or_fail(&mut network, seed, 15, |network| network.agrees_on(4));
        for ix in 0..4 {
            let held = network.held(ix);
            assert_eq!(held.len(), 2, "seed {seed}");
            let third = held[0].ip().to_string();
            let number: u16 = third.split('.').nth(2).unwrap().parse().unwrap();
            let same = format!("fd00:10:244:{number:x}::/64").replace(":0::/64", "::/64");
            assert_eq!(held[1].to_string(), same, "seed {seed}");
        }
    }
}

#[test]
fn partition_of_any_length_heals() {
    let mut longest = Duration::ZERO;
    for seed in seeds(60) {
        let mut network = converged(seed, 5);
        let leases: Vec<_> = (0..5).map(|ix| network.held(ix)).collect();
        network.isolate(&[3, 4]);
        let split = if seed % 4 == 0 { 120 } else { 3 + seed % 15 };
        network.run_for(secs(split));
        if split > 12 {
            assert!(!sees(&network, 0, 3).unwrap().is_active(), "seed {seed}");
            assert!(!sees(&network, 4, 0).unwrap().is_active(), "seed {seed}");
            assert!(sees(&network, 4, 3).unwrap().is_active(), "seed {seed}");
        }
        network.heal();
        longest =
            longest.max(run_until_or_fail(&mut network, seed, 20, |network| network.agrees_on(5)));
        for (ix, lease) in leases.iter().enumerate() {
            assert_eq!(&network.held(ix), lease, "seed {seed}");
        }
    }
    println!("a partition heals within {longest:?}");
}

#[test]
fn partition_heals_after_all_nodes_restart() {
    for seed in seeds(30) {
        let mut network = converged(seed, 5);
        network.isolate(&[3, 4]);
        network.run_for(secs(15));
        for ix in 0..5 {
            network.kill(ix);
        }
        for ix in 0..5 {
            network.start(ix);
        }
        network.run_for(secs(30));
        network.heal();
        // Only the seed is known now, and it is dialled every 30 seconds.
        run_until_or_fail(&mut network, seed, 45, |network| network.agrees_on(5));
    }
}

#[test]
fn conflicting_claims_are_resolved_after_a_partition() {
    for seed in seeds(100) {
        let mut network = Network::new(seed);
        network.config = narrow("10.244.0.0/21");
        for _ in 0..4 {
            network.add_node();
        }
        run_until_or_fail(&mut network, seed, 20, |network| network.agrees_on(4));
        network.isolate(&[2, 3]);
        let seeds = vec![network.address(2)];
        let local = network.next_local();
        let far = network.add(local, seeds);
        network.isolate(&[2, 3, far]);
        network.add_node();
        network.run_for(secs(12));
        network.heal();
        run_until_or_fail(&mut network, seed, 30, |network| network.agrees_on(6));
    }
}

#[test]
fn node_takes_a_lease_when_seeds_are_unreachable() {
    for seed in seeds(50) {
        let mut network = Network::new(seed);
        let mut locals = Vec::new();
        for _ in 0..3 {
            let local = network.next_local();
            locals.push(network.add(local, vec!["198.18.0.77:7946".parse().unwrap()]));
        }
        network.run_for(secs(4));
        assert!(network.held(0).is_empty(), "it waits for its seed first");
        network.run_for(secs(4));
        assert!(locals.iter().all(|ix| network.held(*ix).len() == 1), "seed {seed}");
        assert!(has_event(&network, 0, |event| matches!(event, Event::SeedUnreachable { .. })));
        // The seed comes up at last.
        let mut local = network.next_local();
        local.underlay = "198.18.0.77".parse().unwrap();
        network.add(local, vec![]);
        run_until_or_fail(&mut network, seed, 45, |network| network.agrees_on(4));
    }
}

#[test]
fn cloned_node_is_reported_and_the_running_node_keeps_the_id() {
    for seed in seeds(30) {
        let mut network = converged(seed, 4);
        // Nodes that start together can lose a lease before the clone appears.
        let losses = |network: &Network| {
            network
                .events(2)
                .iter()
                .filter(|(_, event)| matches!(event, Event::LeaseLost { .. }))
                .count()
        };
        let (held, lost) = (network.held(2), losses(&network));
        let mut clone = network.next_local();
        clone.id = network.id(2);
        clone.memory = network.disk(2).clone();
        if seed % 2 == 0 {
            clone.underlay = "10.0.0.1".parse().unwrap();
        }
        let seeds = vec![network.address(0)];
        let twin = network.add(clone, seeds);
        let (low, high) = if seed % 2 == 0 { (twin, 2) } else { (2, twin) };
        let addresses: [SocketAddr; 2] = [network.address(low), network.address(high)];
        let conflict = Conflict::Identity { id: network.id(2), addresses };
        run_until_or_fail(&mut network, seed, 15, |network| {
            [low, high].into_iter().all(|ix| {
                has_event(network, ix, |event| *event == Event::Conflict(conflict.clone()))
            })
        });
        network.run_for(secs(10));
        let state = network.gossip(twin).unwrap().lease_state();
        assert_eq!(state, LeaseState::Suspended { other: network.address(2) }, "seed {seed}");
        assert_eq!(network.held(2), held, "seed {seed}: {}", dump(&network));
        assert_eq!(losses(&network), lost, "seed {seed}");
        let versions = |network: &Network| -> Vec<u64> {
            network
                .running()
                .map(|ix| network.map(ix).unwrap().members[&network.id(2)].version)
                .collect()
        };
        let before = versions(&network);
        network.run_for(secs(20));
        assert_eq!(versions(&network), before, "seed {seed}: the record is stable");

        network.kill(twin);
        network.run_for(secs(90));
        let resolved = Event::ConflictResolved(conflict.clone());
        assert!(has_event(&network, 2, |event| *event == resolved), "seed {seed}");
    }
}

#[test]
fn duplicate_address_is_reported_everywhere() {
    for seed in seeds(40) {
        let mut network = converged(seed, 4);
        let mut double = network.next_local();
        double.underlay = network.address(2).ip();
        let seeds = vec![network.address(0)];
        let double = network.add(double, seeds);
        let address = network.address(2).ip();
        run_until_or_fail(&mut network, seed, 60, |network| {
            [0, 1, 2, double].into_iter().all(|ix| {
                has_event(network, ix, |event| {
                    matches!(event, Event::Conflict(Conflict::Address { address: a, .. }) if *a == address)
                })
            })
        });
        // The other nodes are unaffected.
        for ix in [0, 1, 3] {
            let undisturbed = sees(&network, 0, ix).unwrap().is_active();
            assert!(undisturbed && network.held(ix).len() == 1, "seed {seed}");
        }
    }
}

#[test]
fn seed_reports_an_address_shared_by_all_newcomers() {
    for seed in seeds(20) {
        let mut network = converged(seed, 1);
        for _ in 0..3 {
            let mut local = network.next_local();
            local.underlay = [10, 0, 2, 15].into();
            network.add(local, vec![network.address(0)]);
        }
        let is_named = |event: &Event| matches!(event, Event::Conflict(Conflict::Address { .. }));
        run_until_or_fail(&mut network, seed, 60, |network| has_event(network, 0, is_named));
    }
}

#[test]
fn a_machine_replaced_at_its_address_is_no_conflict() {
    for seed in seeds(50) {
        let mut network = converged(seed, 4);
        let mut successor = network.next_local();
        successor.underlay = network.address(2).ip();
        let seeds = vec![network.address(0)];
        network.kill(2);
        network.add(successor, seeds);
        network.run_for(secs(30));
        assert!(network.agrees_on(4), "seed {seed}: {}", dump(&network));
        for ix in network.running() {
            let conflict = has_event(&network, ix, |event| {
                matches!(
                    event,
                    Event::Conflict(Conflict::Address { .. } | Conflict::Identity { .. })
                )
            });
            assert!(!conflict, "seed {seed}");
        }
    }
}

#[test]
fn node_keeps_its_lease_when_its_address_changes() {
    for seed in seeds(50) {
        let mut network = converged(seed, 4);
        let lease = network.held(2);
        network.kill(2);
        network.local(2).underlay = "198.18.7.7".parse().unwrap();
        network.start(2);
        run_until_or_fail(&mut network, seed, 5, |network| network.agrees_on(4));
        network.run_for(secs(30));
        assert!(network.agrees_on(4), "seed {seed}: {}", dump(&network));
        assert_eq!(network.held(2), lease, "seed {seed}");
    }
}

#[test]
fn repeated_address_swaps_leave_no_conflict() {
    for seed in seeds(10) {
        let mut network = converged(seed, 3);
        for _ in 0..6 {
            let swapped = [(1, network.address(2).ip()), (2, network.address(1).ip())];
            swapped.iter().for_each(|(ix, _)| network.kill(*ix));
            for (ix, address) in swapped {
                network.local(ix).underlay = address;
                network.start(ix);
                network.run_for(secs(1));
            }
            network.run_for(secs(8));
        }
        run_until_or_fail(&mut network, seed, 20, |network| {
            let is_clear = |ix| network.map(ix).unwrap().conflicts.is_empty();
            network.agrees_on(3) && network.running().all(is_clear)
        });
    }
}

#[test]
fn another_network_at_the_same_seed_is_ignored_and_counted() {
    for seed in seeds(20) {
        let mut network = converged(seed, 3);
        network.config = GossipConfig::new("other", LeaseConfig::default());
        let foreign = network.add_node();
        network.run_for(secs(20));
        for ix in 0..3 {
            assert_eq!(network.map(ix).unwrap().members.len(), 3, "seed {seed}");
        }
        assert_eq!(network.map(foreign).unwrap().members.len(), 1, "seed {seed}");
        let refused = network.gossip(0).unwrap().counters().refused(Refused::ForeignNetwork);
        assert!(refused > 0, "seed {seed}");
    }
}

#[test]
fn cluster_converges_with_30_percent_corruption() {
    for seed in seeds(50) {
        let mut network = cluster(seed, 3);
        network.faults.corruption = 0.3;
        // A first contact needs five intact datagrams in a row; otherwise it is retried.
        run_until_or_fail(&mut network, seed, 60, |network| network.agrees_on(3));
        network.run_for(secs(30));
        let refused: u64 = (0..3)
            .map(|ix| network.gossip(ix).unwrap().counters().refused.values().sum::<u64>())
            .sum();
        assert!(refused > 10, "seed {seed}");
        network.faults.corruption = 0.0;
        run_until_or_fail(&mut network, seed, 30, |network| network.agrees_on(3));
    }
}

#[test]
fn idle_traffic_per_node_is_independent_of_cluster_size() {
    let rate = |nodes: usize| {
        let mut network = converged(1, nodes);
        network.run_for(secs(20));
        let before = network.bytes_sent;
        network.run_for(secs(20));
        (network.bytes_sent - before) / 20 / u64::try_from(nodes).unwrap()
    };
    let (few, many) = (rate(10), rate(100));
    println!("bytes per second and node at rest: {few} of 10 nodes, {many} of 100 nodes");
    assert!(many < 2500, "{many} bytes per second and node");
    assert!(many < few + few / 4, "the cost does not grow with the cluster: {few} and {many}");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = |seed| {
        let mut network = cluster(seed, 6);
        network.faults.loss = 0.2;
        network.run_for(secs(20));
        let events: Vec<_> = (0..6).map(|ix| network.events(ix).to_vec()).collect();
        (network.bytes_sent, events)
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5).0, run(6).0);
}
