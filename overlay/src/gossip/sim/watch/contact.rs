//! Connectivity tracking, which determines when the invariants between two nodes apply.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::super::Network;
use super::{Seen, Since, Violation, Watch};
use crate::gossip::Gossip;

impl Watch {
    /// Recomputes connectivity after a change.
    pub(in super::super) fn rewire(&mut self, network: &Network) -> Result<(), Violation> {
        let count = network.nodes.len();
        let mut started = BTreeSet::new();
        while self.nodes.len() < count {
            self.nodes.push(Seen::new(network.now));
        }
        for (ix, node) in network.nodes.iter().enumerate() {
            let seen = &mut self.nodes[ix];
            let is_running = node.gossip.is_some();
            if is_running && seen.life != node.life {
                started.insert(ix);
                seen.started = Some(network.now);
                seen.life = node.life;
                seen.floor = seen.version;
                seen.map = None;
                seen.held.clear();
                seen.claims.clear();
                seen.buried.clear();
                seen.forgotten.clear();
                seen.pod_map = None;
                seen.buried_pods.clear();
                seen.told = None;
                seen.pods_changed = true;
            }
            seen.is_running = is_running;
            seen.speaks = node.gossip.as_ref().is_some_and(Gossip::may_send);
        }
        self.by_id.clear();
        for (ix, node) in network.nodes.iter().enumerate() {
            self.by_id.entry(node.local.id).or_default().push(ix);
        }
        for ix in &started {
            let id = network.nodes[*ix].local.id;
            for seen in &mut self.nodes {
                seen.buried.remove(&id);
                seen.forgotten.remove(&id);
            }
        }
        self.connect(network, &started);
        for ix in started {
            self.follow_leases(network, ix)?;
        }
        self.find_doubles(network);
        Ok(())
    }

    fn connect(&mut self, network: &Network, started: &BTreeSet<usize>) {
        let awake: Vec<usize> = (0..network.nodes.len())
            .filter(|ix| {
                let node = &network.nodes[*ix];
                // A node that has no counter reservation on disk and cannot save one cannot send.
                let speaks = node.gossip.as_ref().is_some_and(Gossip::may_send);
                speaks && (node.asleep.is_none() || node.is_dozing) && !shares_address(network, *ix)
            })
            .collect();
        let mut direct = BTreeMap::new();
        let mut group: Vec<usize> = (0..network.nodes.len()).collect();
        for one in &awake {
            for other in awake.iter().filter(|other| *other > one) {
                if !network.gets_through(*one, *other) || !network.gets_through(*other, *one) {
                    continue;
                }
                let pair = (*one, *other);
                let is_new = started.contains(one) || started.contains(other);
                let since = Since { at: network.now, by_start: is_new };
                direct.insert(pair, *self.direct.get(&pair).filter(|_| !is_new).unwrap_or(&since));
                if group[*one] != group[*other]
                    && (knows(network, *one, *other) || knows(network, *other, *one))
                {
                    let (from, to) = (group[*other], group[*one]);
                    group.iter_mut().filter(|group| **group == from).for_each(|group| *group = to);
                }
            }
        }
        let mut joined = BTreeMap::new();
        for one in &awake {
            for other in awake.iter().filter(|other| *other > one && group[**other] == group[*one])
            {
                let pair = (*one, *other);
                let is_new = started.contains(one) || started.contains(other);
                let by_start = (started.contains(one) && self.can_find(network, *one, *other))
                    || (started.contains(other) && self.can_find(network, *other, *one));
                let since = Since { at: network.now, by_start };
                joined.insert(pair, *self.joined.get(&pair).filter(|_| !is_new).unwrap_or(&since));
            }
        }
        self.direct = direct;
        self.joined = joined;
    }

    /// Returns whether a node starting now discovers `other` immediately. It does if it knows the
    /// address of `other` or of a node synced with `other`, or if `other` has also just started and
    /// knows its address.
    fn can_find(&self, network: &Network, starts: usize, other: usize) -> bool {
        let is_young = |ix: usize| {
            self.nodes[ix].started.is_some_and(|at| network.now < at + self.bounds.start)
        };
        let reaches = |one: usize, other: usize| {
            network.gets_through(one, other)
                && network.gets_through(other, one)
                && remembers(network, one, other)
        };
        let has_met = |ix: usize| {
            let since = self.joined.get(&(ix.min(other), ix.max(other)));
            since.is_some_and(|since| {
                let time = if since.by_start { self.bounds.start } else { self.bounds.heal };
                self.nodes[ix].is_running && since.at + time <= network.now
            })
        };
        reaches(starts, other)
            || (is_young(other) && reaches(other, starts))
            || (0..self.nodes.len()).any(|ix| reaches(starts, ix) && has_met(ix))
    }

    /// Returns when all nodes joined with `ix` have had time to converge.
    ///
    /// A starting node syncs before it claims, so only healed partitions add time.
    pub(super) fn settled_at(&self, network: &Network, ix: usize) -> Instant {
        let with = |(one, other): &(usize, usize)| {
            (*one == ix || self.are_joined(ix, *one))
                && (*other == ix || self.are_joined(ix, *other))
        };
        let around = self.joined.iter().filter(|(pair, _)| with(pair));
        let settled = around.map(|(_, since)| match since.by_start {
            true => since.at,
            false => since.at + self.bounds.heal,
        });
        settled.max().unwrap_or(network.started)
    }

    /// Returns whether `ix`, claiming since `since`, could have learned the leases of `other` from
    /// a known peer that had been running long enough to be synced.
    pub(super) fn could_ask(
        &self,
        network: &Network,
        ix: usize,
        other: usize,
        since: Instant,
    ) -> bool {
        let has_twin = network.nodes[ix].local.id == network.nodes[other].local.id;
        let mut others = (0..self.nodes.len()).filter(|asked| *asked != ix);
        let knows_one = others.any(|asked| {
            let seen = &self.nodes[asked];
            let known = remembers(network, ix, asked);
            let reached = self.direct.contains_key(&(ix.min(asked), ix.max(asked)));
            let in_time = seen.started.is_some_and(|at| at + self.bounds.start <= since);
            let knows = asked == other || self.are_joined(asked, other);
            known && reached && seen.is_running && in_time && knows
        });
        let settled = self.settled_at(network, ix) <= since;
        knows_one && settled && !has_twin && self.are_joined(ix, other)
    }

    pub(super) fn are_joined(&self, one: usize, other: usize) -> bool {
        self.joined.contains_key(&(one.min(other), one.max(other)))
    }
}

/// Returns whether another running node has the same underlay address and so receives part of its
/// traffic. Neither node counts as reachable while that lasts.
fn shares_address(network: &Network, ix: usize) -> bool {
    let own = network.nodes[ix].address.ip();
    network
        .nodes
        .iter()
        .enumerate()
        .any(|(other, node)| other != ix && node.gossip.is_some() && node.address.ip() == own)
}

/// Returns whether `one` knows an address for `other`.
fn knows(network: &Network, one: usize, other: usize) -> bool {
    let id = network.nodes[other].local.id;
    let gossip = network.nodes[one].gossip.as_ref();
    remembers(network, one, other)
        || gossip.is_some_and(|gossip| gossip.map().members.contains_key(&id))
}

/// Whether `one` dials `other` when it starts.
fn remembers(network: &Network, one: usize, other: usize) -> bool {
    let (node, address) = (&network.nodes[one], network.nodes[other].address);
    node.seeds.contains(&address) || node.local.memory.peers.contains(&address)
}
