//! Reproductions of failures that users reported in other overlay networks.
//!
//! Each test describes the report and Weft's behaviour. It runs with many seeds, and a failure
//! message names its seed.

#![allow(clippy::unwrap_used, reason = "test code")]

use overlay::gossip::Event;
use overlay::gossip::sim::cases::Case;
use overlay::gossip::sim::sweep::sweep;
use overlay::gossip::sim::trial::Trial;
use overlay::subnet::{Conflict, MemberState};

/// Runs a script with 40 seeds, multiplied by `WEFT_SIM_FACTOR` if set. Invariants I1 to I6 are
/// checked after every step, and the cluster must converge at the end.
fn replay(name: &'static str, script: fn(&mut Trial)) {
    let factor: u64 = std::env::var("WEFT_SIM_FACTOR")
        .map_or(1, |factor| factor.parse().expect("WEFT_SIM_FACTOR is a number"));
    let case = Case { name, about: "", costs: 1, script };
    let jobs = std::thread::available_parallelism().map_or(1, Into::into);
    let sum = sweep(&case, 0..40 * factor, jobs, |_| {});
    let failures: Vec<_> =
        sum.failures.iter().map(|(seed, what)| format!("seed {seed}: {what}")).collect();
    assert!(failures.is_empty(), "{name}\n{}", failures.join("\n"));
}

fn has_event(t: &Trial, node: usize, is: impl Fn(&Event) -> bool) -> bool {
    t.network.events(node).iter().any(|(_, event)| is(event))
}

fn state(t: &Trial, of: usize, at: usize) -> Option<MemberState> {
    let id = t.network.id(of);
    t.network.map(at)?.members.get(&id).map(|member| member.state)
}

/// <https://github.com/flannel-io/flannel/issues/1289>
///
/// Reported: node A is suspended until its lease expires in etcd, and a new node B gets its subnet.
/// A resumes and reuses the subnet from its local `subnet.env` without checking. Pods on both nodes
/// have the same addresses until an operator restarts them.
///
/// Weft: A checks with peers before reusing its lease. B's claim has a higher epoch, so A releases
/// the subnet, emits `lease-lost` and claims another.
#[test]
fn flannel_1289_resumed_node_does_not_reclaim_its_lease() {
    replay("flannel_1289", |t| {
        t.range_of(4);
        t.start(4);
        t.agree();
        let order = t.shuffled(4);
        let (a, subnet) = (order[0], t.held(order[0]));
        t.sleep(&[a]);
        t.wait_about(12..20);
        let b = t.join_by(&order[1..2]);
        t.agree();
        t.expect(t.held(b) == subnet, "B is given A's subnet");
        t.leave(&order[3..]);
        t.wait(2);
        t.wake(&[a]);
        t.agree();
        t.expect(t.held(b) == subnet, "B keeps it");
        t.expect(t.held(a) != subnet && t.held(a).len() == 1, "A has another one");
        let reported =
            has_event(t, a, |event| matches!(event, Event::LeaseLost { held: true, .. }));
        t.expect(reported, "A reports the lost lease");
    });
}

/// <https://github.com/flannel-io/flannel/issues/1343>
///
/// Reported: a node's `subnet.env` outlives its lease (the machine was off, or was created from an
/// image). On its next start, the node uses that subnet although another node holds it.
///
/// Weft: a lease cached on disk carries the epoch of its claim. The node checks with peers before
/// using it, and any later claim wins.
#[test]
fn flannel_1343_cached_subnet_loses_to_a_later_claim() {
    replay("flannel_1343", |t| {
        t.range_of(4);
        t.start(3);
        t.agree();
        let order = t.shuffled(3);
        let (a, subnet) = (order[0], t.held(order[0]));
        let old = t.snapshot(a);
        t.kill(&[a]);
        t.wait_about(10..20);
        let heirs = [t.join_by(&order[1..2]), t.join_by(&order[1..2])];
        t.agree();
        let heir = heirs.into_iter().find(|heir| t.held(*heir) == subnet);
        t.expect(heir.is_some(), "a new node gets A's subnet");
        t.restore(a, old);
        t.agree();
        t.expect(heir.is_some_and(|heir| t.held(heir) == subnet), "the new holder keeps it");
        t.expect(t.held(a) != subnet, "A has another one, or none");
    });
}

/// <https://github.com/flannel-io/flannel/issues/805>
///
/// Reported: etcd was slow, so the daemon failed to renew its lease. The lease went to another node
/// while the first kept using it and logged nothing.
///
/// Weft: leases need no renewal. An unreachable node keeps its subnet while others are free. If it
/// does lose the subnet, it finds out on reconnecting and reports the loss.
#[test]
fn flannel_805_unreachable_node_keeps_its_subnet_while_others_are_free() {
    replay("flannel_805", |t| {
        t.start(4);
        t.agree();
        let order = t.shuffled(4);
        let (a, subnet) = (order[0], t.held(order[0]));
        t.split(&[a]);
        t.wait_about(30..90);
        let b = t.join_by(&order[1..2]);
        t.wait(5);
        t.expect(t.held(b) != subnet, "the newcomer has another one");
        t.expect(t.held(a) == subnet, "A keeps its subnet");
        t.heal();
        t.agree();
        t.expect(t.held(a) == subnet, "A keeps its subnet after healing");
        let lost = has_event(t, a, |event| matches!(event, Event::LeaseLost { .. }));
        t.expect(!lost, "nothing was lost");
    });
}

/// <https://github.com/weaveworks/weave/issues/3310>
///
/// Reported: after a peer's disk was restored or its address reused, other peers received an
/// "update for IP range I own" and refused its connections permanently. A conflict over one range
/// stopped all gossip.
///
/// Weft: every node resolves a conflict identically from the two claims. Gossip continues, other
/// routes do not change (I5), and the conflict ends once both nodes see each other's claim.
#[test]
fn weave_3310_subnet_conflict_affects_nothing_else() {
    replay("weave_3310", |t| {
        t.start(5);
        t.agree();
        let order = t.shuffled(5);
        let (a, b, subnet) = (order[0], order[1], t.held(order[0]));
        let mut stolen = t.snapshot(b);
        stolen.leases.clone_from(&t.snapshot(a).leases);
        t.restore(b, stolen);
        t.agree();
        let owners = [a, b].into_iter().filter(|node| t.held(*node) == subnet).count();
        t.expect(owners == 1, "one of them has it");
        t.expect(t.held(a).len() == 1 && t.held(b).len() == 1, "the other one has another");
        for node in &order[2..] {
            for other in &order {
                t.expect(
                    state(t, *other, *node) == Some(MemberState::Alive),
                    "all nodes stay connected",
                );
            }
        }
    });
}

/// <https://github.com/weaveworks/weave/issues/2084>
///
/// Reported: a machine was rolled back to a snapshot. Peers rejected updates from its outdated
/// address ring, and it could not rejoin until all state was removed.
///
/// Weft: peers send the node its latest record. It moves past that version (`memory-recovered`) and
/// recovers its state from the record.
#[test]
fn weave_2084_node_rejoins_after_disk_rollback() {
    replay("weave_2084", |t| {
        t.start(4);
        t.agree();
        let node = t.any(0..4);
        let subnet = t.held(node);
        let old = t.snapshot(node);
        for _ in 0..3 {
            t.wait_about(1..4);
            t.restart(&[node]);
        }
        t.agree();
        t.restore(node, old);
        t.agree();
        t.expect(t.held(node) == subnet, "it has its subnet");
        let reported = has_event(t, node, |event| matches!(event, Event::MemoryRecovered { .. }));
        t.expect(reported, "it reports the recovery");
    });
}

/// <https://github.com/projectcalico/libcalico-go/issues/778>
///
/// Reported: two processes claimed the same address block concurrently, in two steps of which only
/// the first was guarded. Both then assigned the same addresses to different pods.
///
/// Weft: a claim is announced first, and held only once it is uncontested and saved to disk. The
/// same concurrent claim wins on every node, so no address is used twice (I1), however small the
/// range.
#[test]
fn calico_778_one_concurrent_claim_wins() {
    replay("calico_778", |t| {
        t.range_of(4);
        t.start(4);
        t.agree();
        let mut subnets: Vec<_> = (0..4).flat_map(|node| t.held(node)).collect();
        subnets.sort_unstable();
        subnets.dedup();
        t.expect(subnets.len() == 4, "four nodes have four subnets");
        t.expect(!has_event(t, 0, is_lease_conflict), "no lease conflict was seen");
    });
}

fn is_lease_conflict(event: &Event) -> bool {
    matches!(event, Event::Conflict(Conflict::Lease { .. }))
}

/// <https://github.com/hashicorp/serf/issues/605>
///
/// Reported: during a partition, each side declared the other dead and eventually dropped it.
/// Neither retried, so the cluster stayed split until an operator ran `join`.
///
/// Weft: dead members and seeds are retried indefinitely, so a partition of any length heals.
#[test]
fn serf_605_partition_of_any_length_heals() {
    replay("serf_605", |t| {
        t.slow_motion(10);
        t.network.config.lease.hold_s = 0;
        t.heal_within(400);
        t.start(5);
        t.agree();
        let order = t.shuffled(5);
        t.split(&order[..2]);
        // In some runs, this exceeds the retention time of dead members.
        t.wait_about(60..5000);
        let apart = state(t, order[0], order[4]).is_none_or(|state| !state.is_active());
        t.expect(apart, "the sides are dead to each other");
        t.heal();
        t.agree();
    });
}
