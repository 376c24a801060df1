//! The schedule of the probes that a standby node sends to the holders of addresses. No I/O.
//!
//! A holder's addresses almost always fail together, so one probe per round stands for all of
//! them. An address gets its own probes until its holder first answers for it, and later in turn,
//! which finds a node that is alive but has given up some addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

use overlay::node_id::NodeId;

/// Number of consecutive unanswered probes after which a node counts as silent.
const MISSED_MAX: u32 = 4;

/// Number of addresses that are probed in turn in each round.
pub(super) const IN_TURN: usize = 4;

/// Number of further addresses that are tried in each round while a holder does not answer.
const RETRIES: usize = 4;

/// Maximum number of a holder's addresses that are probed at once for a first answer. More would
/// delay the answers of a busy node until it counts as silent.
const PENDING_MAX: usize = 32;

/// The addresses for which this node stands by.
#[derive(Debug, Default)]
pub(super) struct Probes {
    holder_of: BTreeMap<IpAddr, NodeId>,
    holders: BTreeMap<NodeId, Holder>,
    turn: Turn,
}

#[derive(Debug, Default)]
struct Holder {
    addresses: BTreeSet<IpAddr>,
    /// Those that it has yet to answer for, and that wait for their first probe.
    queued: BTreeSet<IpAddr>,
    /// Those that await an answer, each with the number of probes sent for it.
    pending: BTreeMap<IpAddr, u32>,
    /// The address for which it answered last.
    answered: Option<IpAddr>,
    /// The rounds since it answered for any address.
    missed: u32,
}

/// The result of one round.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The probes to send.
    pub(super) probes: Vec<(NodeId, IpAddr)>,
    /// The addresses whose holder has fallen silent.
    pub(super) silent: Vec<(NodeId, IpAddr)>,
}

impl Probes {
    pub(super) fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    /// Sets the node to probe for `address`.
    pub(super) fn watch(&mut self, address: IpAddr, holder: Option<NodeId>) {
        if self.holder_of.get(&address) == holder.as_ref() {
            return;
        }
        if let Some(id) = self.holder_of.remove(&address)
            && let Some(previous) = self.holders.get_mut(&id)
        {
            previous.addresses.remove(&address);
            previous.queued.remove(&address);
            previous.pending.remove(&address);
            previous.answered.take_if(|answered| *answered == address);
            if previous.addresses.is_empty() {
                self.holders.remove(&id);
            }
        }
        if let Some(id) = holder {
            self.holder_of.insert(address, id);
            let holder = self.holders.entry(id).or_default();
            holder.addresses.insert(address);
            holder.queued.insert(address);
        }
    }

    /// Records that the node `id` has answered for `address`.
    pub(super) fn confirm(&mut self, address: IpAddr, id: NodeId) {
        let Some(holder) = self.holders.get_mut(&id) else { return };
        holder.missed = 0;
        if holder.addresses.contains(&address) {
            holder.answered = Some(address);
            holder.queued.remove(&address);
            holder.pending.remove(&address);
        }
    }

    /// Plans the next round. A node that is not `reachable` gets no probes, so it misses none.
    pub(super) fn round(&mut self, reachable: impl Fn(&NodeId) -> bool) -> Round {
        let mut round = Round::default();
        let in_turn = self.turn.take(&self.holder_of, IN_TURN);
        for (id, holder) in self.holders.iter_mut().filter(|(id, _)| reachable(id)) {
            if holder.missed >= MISSED_MAX {
                round.silent.extend(holder.addresses.iter().map(|address| (*id, *address)));
                continue;
            }
            holder.select(&in_turn);
            holder.missed += 1;
            for (address, sent) in &mut holder.pending {
                let list = if *sent >= MISSED_MAX { &mut round.silent } else { &mut round.probes };
                list.push((*id, *address));
                *sent += 1;
            }
        }
        round
    }
}

impl Holder {
    /// Adds this round's addresses to the pending ones.
    fn select(&mut self, in_turn: &[IpAddr]) {
        let room = PENDING_MAX.saturating_sub(self.pending.len());
        let mut due = Vec::from_iter(self.queued.iter().take(room).copied());
        due.extend(in_turn.iter().filter(|address| self.addresses.contains(address)));
        if let Some(answered) = self.answered.filter(|_| self.missed == 0) {
            // Any probe shows that the node is alive.
            due.extend(due.is_empty().then_some(answered));
        } else {
            let untried =
                self.addresses.iter().filter(|address| !self.pending.contains_key(address));
            // Spread them out, because a node gives up whole ranges.
            let step = (self.addresses.len() / RETRIES).max(1);
            due.extend(untried.step_by(step).take(RETRIES));
        }
        for address in due {
            self.queued.remove(&address);
            self.pending.entry(address).or_default();
        }
    }
}

/// A position in a changing set of addresses, which are visited in turn.
#[derive(Debug, Default)]
pub(super) struct Turn(Option<IpAddr>);

impl Turn {
    /// Returns the next `count` keys of `all`, without repeating one.
    pub(super) fn take<V>(&mut self, all: &BTreeMap<IpAddr, V>, count: usize) -> Vec<IpAddr> {
        let start = self.0.map_or(Bound::Unbounded, Bound::Excluded);
        let next = all.range((start, Bound::Unbounded)).chain(all).take(count.min(all.len()));
        let next = Vec::from_iter(next.map(|(address, _)| *address));
        self.0 = next.last().copied();
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_holder_gets_few_probes_and_keeps_the_addresses_that_wait() {
        let (mut probes, id) = (Probes::default(), NodeId([1; 16]));
        (0..2000).for_each(|number| {
            probes.watch(IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, number]), Some(id));
        });
        for _ in 0..=MISSED_MAX {
            let round = probes.round(|_| true);
            assert!((1..=2 * PENDING_MAX).contains(&(round.probes.len() + round.silent.len())));
            probes.confirm([192, 0, 2, 1].into(), id);
        }
    }
}
