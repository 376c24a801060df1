//! Exhaustive model check of the production [`Claims`] code with a few nodes and subnets.
//!
//! A state consists of each node's lease state, its disk and the records it has received. Every
//! possible event is explored from each state: a record arrives (in any order, or never), a claim's
//! quiet period ends, a save completes, a process crashes with or without its disk and restarts,
//! two nodes sync, the network partitions or heals, or a node declares another dead. Loss, delay
//! and reordering need no events of their own, since a lost record is one that never arrives.
//!
//! *Timely* models have no partitions and deliver updates within `claim_confirm_ms`. In them, no
//! two nodes ever hold the same subnet. In all models:
//! - a held lease is never lost to an unconfirmed or worse claim;
//! - from every state, exchanging all records leads to agreement with no subnet held twice.
//!
//! Run it with `cargo test -p overlay --lib claim::model -- --nocapture`, and set `WEFT_MODEL_LARGE=1` for
//! larger models.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Instant;

use super::*;
use crate::gossip::record::Record;
use crate::gossip::record::tests::record;

/// A model's size.
#[derive(Debug, Clone, Copy)]
struct Size {
    nodes: usize,
    subnets: u32,
    /// Whether updates arrive in time and there are no partitions.
    timely: bool,
    /// Total number of crashes.
    crashes: u32,
    /// Number of crashes that also lose the disk.
    wipes: u32,
    /// Number of times the last node is partitioned from the others.
    cuts: u32,
    /// Maximum records per node. States beyond this are not explored.
    records: usize,
}

/// The complete model state.
#[derive(Debug, Clone)]
struct World {
    nodes: Vec<Machine>,
    /// All records that each node has written, oldest first.
    written: Vec<Vec<Record>>,
    /// Number of records that each node wrote before its current incarnation.
    born: Vec<usize>,
    is_cut: bool,
    crashes: u32,
    wipes: u32,
    cuts: u32,
}

#[derive(Debug, Clone)]
struct Machine {
    process: Option<Process>,
    disk: Option<Disk>,
    /// For each node, the number of the latest record received from it.
    known: Vec<usize>,
    dead: Vec<bool>,
}

#[derive(Debug, Clone)]
struct Process {
    claims: Claims,
    is_informed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Disk {
    leases: Vec<RememberedLease>,
    clock: u64,
}

/// A state transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transition {
    /// A node receives another node's record with the given number.
    Hears(usize, usize, usize),
    /// The first node performs its initial sync with the second.
    Asks(usize, usize),
    /// A node's wait for the initial sync times out.
    GoesOnAlone(usize),
    /// A claim's quiet period ends.
    Confirms(usize),
    /// A save completes and is acknowledged.
    Saves(usize),
    /// A save completes, but the node crashes before the acknowledgement.
    SavesAndEnds(usize),
    Ends(usize),
    LosesDisk(usize),
    Starts(usize),
    /// A node marks another as dead, or as alive again.
    Buries(usize, usize),
    Revives(usize, usize),
    IsCut,
    IsMended,
}

impl Size {
    fn config(self) -> LeaseConfig {
        let bits = 24 - self.subnets.ilog2();
        let range = format!("10.244.0.0/{bits}");
        LeaseConfig { ranges: vec![range.parse().unwrap()], ..LeaseConfig::default() }
    }
}

fn id(ix: usize) -> NodeId {
    NodeId([u8::try_from(ix).unwrap() + 1; 16])
}

impl World {
    fn new(size: Size) -> Self {
        let machine = Machine {
            process: None,
            disk: None,
            known: vec![0; size.nodes],
            dead: vec![false; size.nodes],
        };
        Self {
            nodes: vec![machine; size.nodes],
            written: vec![Vec::new(); size.nodes],
            born: vec![0; size.nodes],
            is_cut: false,
            crashes: 0,
            wipes: 0,
            cuts: 0,
        }
    }

    fn is_connected(&self, one: usize, other: usize) -> bool {
        let last = self.nodes.len() - 1;
        !self.is_cut || (one == last) == (other == last)
    }

    fn lives(&self, ix: usize) -> bool {
        self.nodes[ix].process.is_some()
    }

    /// Builds a node's record store.
    fn store(&self, ix: usize, now: Instant) -> Store {
        let mut store = Store::new(16);
        for other in (0..self.nodes.len()).filter(|other| *other != ix) {
            if let Some(known) = self.nodes[ix].known[other].checked_sub(1) {
                let dead_since = self.nodes[ix].dead[other].then_some(now);
                store.offer(self.written[other][known].clone(), dead_since);
            }
        }
        store
    }

    fn hear(&mut self, ix: usize, other: usize, count: usize) {
        // A record from a running incarnation shows that its node is alive.
        let is_alive = self.lives(other) && count > self.born[other];
        let Some(process) = &mut self.nodes[ix].process else { return };
        for lease in &self.written[other][count - 1].leases {
            process.claims.witness(lease.epoch);
        }
        let known = &mut self.nodes[ix].known[other];
        if count > *known {
            *known = count;
            self.nodes[ix].dead[other] &= !is_alive;
        }
    }

    /// Delivers all records known to `from` to `to`.
    fn sync_records(&mut self, from: usize, to: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != to) {
            let known = if other == from {
                self.written[from].len()
            } else {
                self.nodes[from].known[other]
            };
            if known > self.nodes[to].known[other] {
                self.hear(to, other, known);
            }
        }
        // This includes the receiver's own lost record.
        let own = self.nodes[from].known[to];
        if own > self.nodes[to].known[to]
            && let Some(former) = own.checked_sub(1)
        {
            let leases = self.written[to][former].leases.clone();
            let store = self.store(to, Instant::now());
            self.nodes[to].known[to] = own;
            if let Some(process) = &mut self.nodes[to].process {
                process.claims.adopt(&leases, &store);
            }
        }
    }

    /// Evaluates and publishes leases, as a node does after every event.
    fn settle(&mut self, ix: usize, now: Instant) -> Result<(), String> {
        self.tick(ix, now, now)
    }

    fn tick(&mut self, ix: usize, base: Instant, now: Instant) -> Result<(), String> {
        let store = self.store(ix, base);
        let Some(process) = &mut self.nodes[ix].process else { return Ok(()) };
        let before: Vec<_> = process.claims.families.iter().map(|family| family.step).collect();
        let informed = process.is_informed;
        let changes = process.claims.tick(&store, informed, informed, now);
        // Cap the attempt count to keep the state space finite.
        process.claims.attempts = process.claims.attempts.min(ATTEMPTS_MAX);
        for family in &mut process.claims.families {
            if let Step::Claiming { since, .. } | Step::Proving { since, .. } = &mut family.step {
                *since = base;
            }
        }
        self.judge(ix, &changes, &before, &store)?;
        self.announce(ix);
        Ok(())
    }

    fn announce(&mut self, ix: usize) {
        let Some(process) = &self.nodes[ix].process else { return };
        let leases: Vec<_> = process.claims.records().collect();
        let is_first = self.written[ix].len() == self.born[ix];
        if is_first || self.written[ix].last().is_none_or(|last| last.leases != leases) {
            let version = self.written[ix].len() as u64 + 1;
            let mut record = record(u8::try_from(ix).unwrap() + 1, version);
            record.leases = leases;
            self.written[ix].push(record);
        }
        self.nodes[ix].known[ix] = self.written[ix].len();
    }

    /// Checks that every held lease was lost only to a better claim.
    fn judge(
        &self,
        ix: usize,
        changes: &[Change],
        before: &[Step],
        store: &Store,
    ) -> Result<(), String> {
        for change in changes {
            let Change::Lost { prefix, winner, held: true } = change else { continue };
            let epoch =
                before.iter().find_map(|step| step.lease().filter(|(net, ..)| net == prefix));
            let epoch = epoch.map_or(0, |(_, _, epoch)| epoch);
            let own = Standing { fixed: false, claim: Claim::Held, epoch, id: id(ix) };
            let theirs = store.get(*winner).into_iter().flat_map(|stored| &stored.record.leases);
            let mut theirs = theirs.filter(|lease| lease.prefix() == Some(*prefix));
            let better =
                theirs.any(|lease| lease.held && rank(lease.standing(*winner), own).is_gt());
            if !better {
                return Err(format!(
                    "node {ix} lost {prefix} to {winner}, which has no better claim"
                ));
            }
        }
        Ok(())
    }

    fn possible(&self, size: Size) -> Vec<Transition> {
        let all = 0..self.nodes.len();
        let mut events = Vec::new();
        for ix in all.clone() {
            let machine = &self.nodes[ix];
            let Some(process) = &machine.process else {
                events.push(Transition::Starts(ix));
                if self.wipes < size.wipes && machine.disk.is_some() {
                    events.push(Transition::LosesDisk(ix));
                }
                continue;
            };
            if self.written[ix].len() >= size.records {
                continue;
            }
            let others = || all.clone().filter(move |other| *other != ix);
            let can_ask = others();
            let can_ask =
                can_ask.filter(|other| self.lives(*other) && self.is_connected(ix, *other));
            if !process.is_informed {
                // Sync with an informed node if there is one. Unsynced nodes are also contacted but
                // are not authoritative: once all have exchanged their state, one of them must
                // bootstrap the cluster.
                let informed: Vec<_> =
                    can_ask.clone().filter(|other| self.is_informed(*other)).collect();
                let nobody_knows = informed.is_empty();
                let has_met = |other: usize| machine.known[other] == self.written[other].len();
                let has_met_all = can_ask.clone().all(has_met);
                let asked = if size.timely && !nobody_knows { informed } else { can_ask.collect() };
                events.extend(asked.iter().map(|other| Transition::Asks(ix, *other)));
                if !size.timely || (nobody_knows && has_met_all) {
                    events.push(Transition::GoesOnAlone(ix));
                }
            }
            for other in others() {
                let reached = self.is_connected(ix, other);
                for count in machine.known[other] + 1..=self.written[other].len() {
                    if reached {
                        events.push(Transition::Hears(ix, other, count));
                    }
                }
                let gone = !self.lives(other) || !reached;
                if gone && !machine.dead[other] && machine.known[other] > 0 {
                    events.push(Transition::Buries(ix, other));
                }
                if !gone && machine.dead[other] {
                    events.push(Transition::Revives(ix, other));
                }
            }
            let step = process.claims.families[0].step;
            let waits = matches!(step, Step::Claiming { .. } | Step::Proving { .. });
            if waits && (!size.timely || self.is_quiet(ix)) {
                events.push(Transition::Confirms(ix));
            }
            if matches!(step, Step::Saving { .. }) {
                events.push(Transition::Saves(ix));
                if self.crashes < size.crashes {
                    events.push(Transition::SavesAndEnds(ix));
                }
            }
            if self.crashes < size.crashes {
                events.push(Transition::Ends(ix));
            }
        }
        if self.is_cut {
            events.push(Transition::IsMended);
        } else if self.cuts < size.cuts {
            events.push(Transition::IsCut);
        }
        events
    }

    /// Returns whether this node and all informed nodes have each other's latest records. A node
    /// that has just started syncs with one of them before using a lease.
    fn is_quiet(&self, ix: usize) -> bool {
        let others = (0..self.nodes.len()).filter(|other| *other != ix);
        others.filter(|other| self.is_informed(*other)).all(|other| {
            self.nodes[other].known[ix] == self.written[ix].len()
                && self.nodes[ix].known[other] == self.written[other].len()
        })
    }

    fn happen(&mut self, event: Transition, size: Size, now: Instant) -> Result<(), String> {
        match event {
            Transition::Hears(ix, other, count) => {
                self.hear(ix, other, count);
                self.settle(ix, now)
            }
            Transition::Asks(ix, other) => {
                self.sync_records(ix, other);
                self.sync_records(other, ix);
                self.nodes[ix].dead[other] = false;
                self.nodes[other].dead[ix] = false;
                if self.is_informed(other) {
                    self.inform(ix);
                }
                self.settle(other, now)?;
                self.settle(ix, now)
            }
            Transition::GoesOnAlone(ix) => {
                self.inform(ix);
                self.settle(ix, now)
            }
            Transition::Confirms(ix) => self.tick(ix, now, now + Duration::from_secs(60)),
            Transition::Saves(ix) => {
                self.save(ix);
                let store = self.store(ix, now);
                if let Some(process) = &mut self.nodes[ix].process {
                    process.claims.saved(&store);
                }
                self.announce(ix);
                self.settle(ix, now)
            }
            Transition::SavesAndEnds(ix) => {
                self.save(ix);
                self.end(ix);
                Ok(())
            }
            Transition::Ends(ix) => {
                self.end(ix);
                Ok(())
            }
            Transition::LosesDisk(ix) => {
                self.wipes += 1;
                self.nodes[ix].disk = None;
                Ok(())
            }
            Transition::Starts(ix) => {
                let mut claims = Claims::new(id(ix), size.config());
                let machine = &mut self.nodes[ix];
                let remembers = machine.disk.is_some();
                if let Some(disk) = &machine.disk {
                    claims.witness(disk.clock);
                    for lease in &disk.leases {
                        claims.remember(*lease);
                    }
                }
                machine.process = Some(Process { claims, is_informed: false });
                // A new incarnation publishes a new record even if the content is unchanged.
                self.born[ix] = self.written[ix].len();
                if remembers || self.written[ix].is_empty() {
                    self.announce(ix);
                } else {
                    self.nodes[ix].known[ix] = 0;
                }
                Ok(())
            }
            Transition::Buries(ix, other) => {
                self.nodes[ix].dead[other] = true;
                self.settle(ix, now)
            }
            Transition::Revives(ix, other) => {
                self.nodes[ix].dead[other] = false;
                self.settle(ix, now)
            }
            Transition::IsCut => {
                self.cuts += 1;
                self.is_cut = true;
                Ok(())
            }
            Transition::IsMended => {
                self.is_cut = false;
                Ok(())
            }
        }
    }

    fn is_informed(&self, ix: usize) -> bool {
        self.nodes[ix].process.as_ref().is_some_and(|process| process.is_informed)
    }

    fn inform(&mut self, ix: usize) {
        if let Some(process) = &mut self.nodes[ix].process {
            process.is_informed = true;
        }
    }

    fn save(&mut self, ix: usize) {
        let machine = &mut self.nodes[ix];
        if let Some(Process { claims, .. }) = &machine.process {
            machine.disk = Some(Disk { leases: claims.to_save(), clock: claims.clock() });
        }
    }

    fn end(&mut self, ix: usize) {
        self.crashes += 1;
        let count = self.nodes.len();
        let machine = &mut self.nodes[ix];
        machine.process = None;
        machine.known = vec![0; count];
        machine.dead = vec![false; count];
    }

    /// Describes a subnet held by two nodes, if there is one.
    fn double(&self) -> Option<String> {
        let held = |ix: usize| {
            let process = self.nodes[ix].process.as_ref();
            process.map(|process| process.claims.summary().held).unwrap_or_default()
        };
        let mut seen: Vec<(IpNetwork, usize)> = Vec::new();
        for ix in 0..self.nodes.len() {
            for prefix in held(ix) {
                if let Some((_, other)) = seen.iter().find(|(known, _)| *known == prefix) {
                    return Some(format!("nodes {other} and {ix} hold {prefix}"));
                }
                seen.push((prefix, ix));
            }
        }
        None
    }

    /// Heals the network and exchanges records until the state converges.
    fn exchange(mut self, size: Size, now: Instant) -> Result<(), String> {
        self.is_cut = false;
        for ix in 0..self.nodes.len() {
            if !self.lives(ix) {
                self.happen(Transition::Starts(ix), size, now)?;
            }
        }
        for _ in 0..20 {
            let before = self.key();
            for ix in 0..self.nodes.len() {
                for other in (0..self.nodes.len()).filter(|other| *other != ix) {
                    self.happen(Transition::Asks(ix, other), size, now)?;
                }
            }
            for ix in 0..self.nodes.len() {
                self.happen(Transition::GoesOnAlone(ix), size, now)?;
            }
            for ix in 0..self.nodes.len() {
                let step =
                    self.nodes[ix].process.as_ref().map(|process| process.claims.families[0].step);
                let waits = matches!(step, Some(Step::Claiming { .. } | Step::Proving { .. }));
                if waits && self.is_quiet(ix) {
                    self.happen(Transition::Confirms(ix), size, now)?;
                }
                self.happen(Transition::Saves(ix), size, now)?;
            }
            if self.key() == before {
                if let Some(double) = self.double() {
                    return Err(format!("after a full exchange, {double}"));
                }
                let all = 0..self.nodes.len();
                let equal = all.clone().all(|ix| {
                    all.clone()
                        .all(|other| self.nodes[ix].known[other] == self.written[other].len())
                });
                let without = all.filter(|ix| {
                    let process = self.nodes[*ix].process.as_ref();
                    process.is_none_or(|process| process.claims.summary().held.is_empty())
                });
                let lacking = self.nodes.len().saturating_sub(size.subnets as usize);
                return if !equal {
                    Err("nodes disagree after a full exchange".to_owned())
                } else if without.count() != lacking {
                    Err("a node lacks a lease although a subnet is free".to_owned())
                } else {
                    Ok(())
                };
            }
        }
        Err("the exchange does not converge".to_owned())
    }

    /// Returns a fingerprint of the state.
    fn key(&self) -> (u64, u64) {
        let hash = |salt: u8| {
            let mut hasher = DefaultHasher::new();
            salt.hash(&mut hasher);
            self.hash_into(&mut hasher);
            hasher.finish()
        };
        (hash(1), hash(2))
    }

    fn hash_into(&self, hasher: &mut DefaultHasher) {
        for (ix, machine) in self.nodes.iter().enumerate() {
            let Machine { process, disk, known, dead } = machine;
            (known, dead, self.born[ix], process.is_some(), disk.is_some()).hash(hasher);
            if let Some(Disk { leases, clock }) = disk {
                clock.hash(hasher);
                for RememberedLease { prefix, epoch } in leases {
                    (prefix, epoch).hash(hasher);
                }
            }
            if let Some(Process { claims, is_informed }) = process {
                (claims.clock, claims.attempts, is_informed).hash(hasher);
                for family in &claims.families {
                    let lease = family.step.lease();
                    let lease = lease.map(|(prefix, _, epoch)| (prefix, epoch));
                    (step_name(family.step), lease).hash(hasher);
                }
            }
            for record in &self.written[ix] {
                for lease in &record.leases {
                    (lease.network, lease.held, lease.epoch).hash(hasher);
                }
                record.version.hash(hasher);
            }
        }
        let Self { is_cut, crashes, wipes, cuts, .. } = self;
        (is_cut, crashes, wipes, cuts).hash(hasher);
    }
}

/// Attempts beyond this count are treated as equivalent.
const ATTEMPTS_MAX: u64 = 3;

fn step_name(step: Step) -> &'static str {
    match step {
        Step::Idle => "idle",
        Step::Exhausted => "exhausted",
        Step::Blocked { .. } => "blocked",
        Step::Claiming { .. } => "claiming",
        Step::Saving { .. } => "saving",
        Step::Clearing { .. } => "clearing",
        Step::Returning { .. } => "returning",
        Step::Proving { .. } => "proving",
        Step::Held { .. } => "held",
    }
}

/// Explores all states. Returns the number of states and transitions.
fn explore(size: Size) -> (usize, usize) {
    let now = Instant::now();
    let mut seen = BTreeSet::new();
    // For each state, its predecessor's index and the event that led to it.
    let mut ways: Vec<(usize, Option<Transition>)> = vec![(0, None)];
    let mut queue = VecDeque::from([(World::new(size), 0)]);
    let mut steps = 0;
    seen.insert(queue[0].0.key());
    while let Some((world, way)) = queue.pop_front() {
        for event in world.possible(size) {
            steps += 1;
            let mut next = world.clone();
            let mut found = next.happen(event, size, now);
            if found.is_ok() && size.timely {
                found = next.double().map_or(Ok(()), Err);
            }
            let is_new = seen.insert(next.key());
            if found.is_ok() && is_new {
                found = next.clone().exchange(size, now);
            }
            if let Err(what) = found {
                panic!("{what}\n{size:?}\n{}", story(&ways, way, event));
            }
            if is_new {
                ways.push((way, Some(event)));
                queue.push_back((next, ways.len() - 1));
            }
        }
    }
    println!("{size:?}: {} states, {steps} steps", seen.len());
    (seen.len(), steps)
}

fn story(ways: &[(usize, Option<Transition>)], mut way: usize, last: Transition) -> String {
    let mut events = vec![format!("{last:?}")];
    while let (before, Some(event)) = ways[way] {
        events.push(format!("{event:?}"));
        way = before;
    }
    events.reverse();
    events.join("\n")
}

const SMALL: Size =
    Size { nodes: 2, subnets: 2, timely: true, crashes: 1, wipes: 1, cuts: 0, records: 10 };

/// Returns whether to also explore the large models, which takes minutes.
fn is_large() -> bool {
    std::env::var_os("WEFT_MODEL_LARGE").is_some()
}

#[test]
fn two_nodes_with_timely_delivery() {
    let crashes = if is_large() { 2 } else { 1 };
    for subnets in [1, 2] {
        let (states, _) = explore(Size { subnets, crashes, ..SMALL });
        assert!(states > 100);
    }
}

#[test]
fn two_nodes_with_loss_and_partition() {
    let records = if is_large() { 6 } else { 4 };
    for subnets in [1, 2] {
        let size = Size { subnets, timely: false, cuts: 1, records, ..SMALL };
        let (states, _) = explore(size);
        assert!(states > 1000);
    }
}

/// In the small model, three nodes race for one subnet. In the large ones, a node restarts with a
/// lease that it saved but never advertised, while two others claim.
#[test]
fn three_nodes_with_one_crash() {
    let large = [(1, 1, 3), (2, 1, 3), (1, 1, 4)];
    let sizes = if is_large() { &large[..] } else { &[(1, 0, 3)] };
    for (subnets, crashes, records) in sizes.iter().copied() {
        let size = Size { nodes: 3, subnets, crashes, wipes: 0, records, ..SMALL };
        let (states, _) = explore(size);
        assert!(states > 1000);
    }
}
