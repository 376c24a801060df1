//! Election of the node that announces each address on one link. Performs no I/O.
//!
//! Every node ranks the candidates by a hash of the address and node ID, so all nodes agree without
//! coordination. The first live candidate announces the address. The next two probe it with
//! ordinary ARP requests or neighbor solicitations. If it stops replying, the next in rank takes
//! over about a second later, well before gossip declares the node dead.
//!
//! Every move can reset connections, so a node that has been heard to announce an address ranks first
//! until it falls silent. A returning node probes the link, and announces only an unclaimed address. If it
//! cannot tell whose claim it hears, it takes the address after its startup period.
//!
//! A node that was only cut off does not know that another has stood in for it. The stand-in therefore
//! claims the address once more, to that node alone, which then announces it to the link.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use overlay::node_id::NodeId;
use plan::announcements::election::{Wanted, rank};
use vswitch::mac::Mac;

use super::frames::{self, Message, Speaker};
use super::incumbency::Incumbency;
use super::probes::{Probes, Turn};

/// Timer resolution while an address changes hands.
const TICK: Duration = Duration::from_millis(50);

/// Interval between probes of the announcing node.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Interval for probing silent higher-ranked nodes and for resolving nodes' MAC addresses.
const SILENT_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Number of addresses whose silent nodes are probed in one such interval.
const SILENT_IN_TURN: usize = 64;

/// Number of standby nodes that probe the announcing node.
const WATCHERS: usize = 2;

/// Number of nodes that are asked to show that the link works.
const WITNESSES: usize = 4;

/// Startup period in which a node is still learning about other nodes, leases and pods, and may
/// wrongly consider itself the only candidate.
const LEARN: Duration = Duration::from_secs(5);

/// How long a starting node probes for a current holder before it announces an address. Shorter
/// than the failure detection time, so that an upgrade does not move addresses.
const HOLD: Duration = Duration::from_millis(250);

/// How long a starting node defers after each reply from a current holder. Deferring in short steps
/// lets it detect that the holder has died.
const DEFER: Duration = Duration::from_secs(1);

/// Schedule of announcements after acquiring an address. They repeat because hosts may miss one.
const CLAIMS: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_millis(250),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
];

/// Maximum number of repeated announcements per tick, which leaves time to answer probes.
const REPEATS_MAX: usize = 64;

/// Delay before re-announcing an address that another host claims.
const CONTESTED: Duration = Duration::from_secs(1);

/// The election state of one node.
#[derive(Debug)]
pub(super) struct Core {
    me: NodeId,
    speaker: Speaker,
    /// End of the startup period, during which other nodes may still be unknown.
    learns_until: Instant,
    nodes: BTreeMap<NodeId, IpAddr>,
    /// A change of its holders applies from the next [`Core::set`].
    pub(super) incumbency: Incumbency,
    /// The learned MAC addresses of other nodes.
    macs: BTreeMap<NodeId, Mac>,
    guards: BTreeMap<IpAddr, Guard>,
    /// The nodes that rank before this one for some address.
    superiors: BTreeSet<NodeId>,
    /// The addresses that are about to be claimed or released. Idle ones cost nothing per tick.
    busy: BTreeSet<IpAddr>,
    probes: Probes,
    /// The silent nodes that rank before this one, for the addresses that have any.
    passed_over: BTreeMap<IpAddr, Vec<NodeId>>,
    passed_over_turn: Turn,
    /// Whether a holder has changed since [`Core::take_holders`].
    has_news: bool,
    last_tick: Instant,
    next_probe: Instant,
    next_resolve: Instant,
}

/// The election state of one address.
#[derive(Debug)]
struct Guard {
    rank: Vec<NodeId>,
    incumbent: Option<NodeId>,
    /// Whether the incumbent has been heard.
    has_heard_incumbent: bool,
    /// The other candidate that has last announced it, unless that has fallen silent since.
    keeper: Option<NodeId>,
    /// Nodes that do not answer for it.
    silent: BTreeSet<NodeId>,
    is_mine: bool,
    /// Earliest time at which this node may claim the address.
    not_before: Instant,
    /// Times of the pending announcements.
    claims: Vec<Instant>,
    next_ask: Instant,
    /// The holder when the indexes were last updated.
    indexed: Option<NodeId>,
}

impl Core {
    pub(super) fn new(me: NodeId, speaker: Speaker, now: Instant) -> Self {
        Self {
            me,
            speaker,
            learns_until: now + LEARN,
            nodes: BTreeMap::new(),
            incumbency: Incumbency::default(),
            macs: BTreeMap::new(),
            guards: BTreeMap::new(),
            superiors: BTreeSet::new(),
            busy: BTreeSet::new(),
            probes: Probes::default(),
            passed_over: BTreeMap::new(),
            passed_over_turn: Turn::default(),
            has_news: true,
            last_tick: now,
            next_probe: now,
            next_resolve: now,
        }
    }

    /// Returns this node's view of each address's announcer, if that may have changed since the last
    /// call. An address that this node is waiting to claim is left out.
    pub(super) fn take_holders(&mut self) -> Option<BTreeMap<IpAddr, Option<NodeId>>> {
        let settled =
            self.guards.iter().filter(|(_, guard)| guard.is_mine || guard.indexed != Some(self.me));
        let holders = settled.map(|(address, guard)| (*address, guard.indexed));
        std::mem::take(&mut self.has_news).then(|| holders.collect())
    }

    /// Applies the addresses of a reopened link. A new MAC address is announced for this node and
    /// for every address that it holds. Frames to send are added to `out`.
    pub(super) fn set_speaker(&mut self, speaker: Speaker, now: Instant, out: &mut Vec<Vec<u8>>) {
        if std::mem::replace(&mut self.speaker, speaker).mac == speaker.mac {
            return;
        }
        if let Some(own) = speaker.v4 {
            out.extend(frames::claim(&speaker, own.into()));
        }
        for (address, guard) in self.guards.iter_mut().filter(|(_, guard)| guard.is_mine) {
            self.busy.insert(*address);
            guard.claims = CLAIMS.iter().map(|after| now + *after).collect();
        }
    }

    /// Applies a new set of nodes and addresses.
    pub(super) fn set(&mut self, wanted: &Wanted, now: Instant) {
        if wanted.nodes.contains_key(&self.me) && !self.nodes.contains_key(&self.me) {
            self.learns_until = now + LEARN;
        }
        let not_before = self.not_before(now);
        let has_new_node = wanted.nodes.keys().any(|id| !self.nodes.contains_key(id));
        self.nodes.clone_from(&wanted.nodes);
        self.macs.retain(|id, _| wanted.nodes.contains_key(id));
        let gone = self.guards.extract_if(.., |address, _| !wanted.addresses.contains_key(address));
        for (address, _) in gone {
            self.busy.remove(&address);
            self.probes.watch(address, None);
            self.passed_over.remove(&address);
        }
        self.superiors.clear();
        for (address, candidates) in &wanted.addresses {
            let guard = self.guards.entry(*address).or_insert_with(|| Guard::new(now));
            let incumbent = self.incumbency.holder(*address);
            let keeps_incumbent = std::mem::replace(&mut guard.incumbent, incumbent) == incumbent;
            let is_same = keeps_incumbent
                && guard.rank.len() == candidates.len()
                && guard.rank.iter().all(|id| candidates.contains(id));
            if !is_same {
                guard.keeper.take_if(|keeper| !candidates.contains(keeper));
                guard.set_rank(guard.ranked(*address, candidates), self.me, not_before);
                guard.silent.retain(|id| keeps_incumbent || Some(*id) != incumbent);
                guard.has_heard_incumbent &= keeps_incumbent;
                if self.incumbency.yields(*address) && !guard.is_mine {
                    guard.not_before = guard.not_before.max(now + HOLD);
                }
            }

            // A node that was out of reach may have stood in, and yields to this one's claim without a frame.
            let announces_again = has_new_node && guard.is_mine && incumbent == Some(self.me);
            if announces_again {
                guard.claims = CLAIMS.iter().map(|after| now + *after).collect();
            }

            self.superiors.extend(guard.superiors(self.me));
            if !is_same || announces_again {
                self.index(*address);
            }
        }
        self.has_news = true;
    }

    /// Updates the indexes after the guard of `address` has changed.
    fn index(&mut self, address: IpAddr) {
        let Some(guard) = self.guards.get_mut(&address) else { return };
        let holder = guard.holder();
        self.has_news |= std::mem::replace(&mut guard.indexed, holder) != holder;
        if guard.claims.is_empty() && guard.is_mine == (holder == Some(self.me)) {
            self.busy.remove(&address);
        } else {
            self.busy.insert(address);
        }
        let superiors = guard.superiors(self.me);
        let mut nearest =
            superiors.iter().rev().filter(|id| !guard.silent.contains(id)).take(WATCHERS);
        self.probes.watch(address, holder.filter(|holder| nearest.any(|id| id == holder)));
        let silent =
            Vec::from_iter(superiors.iter().copied().filter(|id| guard.silent.contains(id)));
        if silent.is_empty() {
            self.passed_over.remove(&address);
        } else {
            self.passed_over.insert(address, silent);
        }
    }

    /// Returns the earliest time at which this node may claim an address assigned to it now.
    fn not_before(&self, now: Instant) -> Instant {
        if now < self.learns_until { now + HOLD } else { now }
    }

    /// Handles a received frame. Frames to send are added to `out`.
    pub(super) fn handle_frame(&mut self, frame: &[u8], now: Instant, out: &mut Vec<Vec<u8>>) {
        let message = frames::read(frame);
        if message.is_some() {
            self.incumbency.note_frame(now);
        }
        match message {
            Some(Message::Request { target, asker }) => {
                self.learn(asker.1, asker.0);
                if self.guards.get(&target).is_some_and(|guard| guard.is_mine) {
                    out.extend(frames::answer(&self.speaker, target, asker));
                }
            }
            Some(Message::Claim { address, mac }) => {
                self.learn(address, mac);
                let claimant = self.macs.iter().find(|(_, known)| **known == mac);
                let claimant = claimant.map(|(id, _)| *id);
                if let Some(guard) = self.guards.get_mut(&address)
                    && mac != self.speaker.mac
                {
                    let was_held = guard.is_held_by(self.me);
                    guard.handle_claim(claimant, self.me, now);
                    if was_held && !guard.is_held_by(self.me) {
                        out.extend(frames::answer(&self.speaker, address, (mac, address)));
                    }
                    let follows_claims = !self.incumbency.known.holders.contains_key(&address);
                    if let Some(id) = claimant.filter(|id| guard.rank.contains(id))
                        && follows_claims
                        && !guard.is_held_by(self.me)
                    {
                        guard.set_keeper(address, Some(id));
                    }
                    if now < self.learns_until && !guard.is_mine {
                        guard.not_before = self.learns_until.min(now + DEFER);
                    }
                    guard.has_heard_incumbent |= claimant == guard.incumbent;
                    if guard.is_mine && (claimant.is_none() || !follows_claims) {
                        self.incumbency.note_rival(address, mac, now);
                    }
                    let yields = claimant.is_none() && self.incumbency.yields(address);
                    if yields {
                        guard.not_before = now + DEFER;
                    }
                    self.index(address);
                    self.busy.extend(yields.then_some(address));
                    if let Some(id) = claimant {
                        self.probes.confirm(address, id);
                    }
                }
            }
            None => {}
        }
    }

    fn learn(&mut self, address: IpAddr, mac: Mac) {
        let node = self.nodes.iter().find(|(_, underlay)| **underlay == address);
        if let Some((id, _)) = node.filter(|(id, _)| **id != self.me) {
            self.macs.insert(*id, mac);
        }
    }

    /// Returns when [`Core::tick`] and [`Core::take_holders`] have to be called next.
    pub(super) fn next_tick(&self) -> Instant {
        let timers = [
            (self.has_news || !self.busy.is_empty()).then(|| self.last_tick + TICK),
            (!self.probes.is_empty()).then_some(self.next_probe),
        ];
        timers.into_iter().flatten().fold(self.next_resolve, Instant::min)
    }

    /// Runs the timers. Frames to send are added to `out`.
    pub(super) fn tick(&mut self, now: Instant, out: &mut Vec<Vec<u8>>) {
        self.last_tick = now;
        if now >= self.next_probe {
            self.next_probe = now + PROBE_INTERVAL;
            self.probe_holders(now, out);
        }
        if now >= self.next_resolve {
            self.next_resolve = now + SILENT_PROBE_INTERVAL;
            self.probe_silent(out);
            let own = self.guards.iter().filter(|(_, guard)| guard.is_mine);
            let held = || own.map(|(address, guard)| (*address, guard)).collect();
            let checks = self.incumbency.take_checks(held, now).into_iter();
            out.extend(checks.filter_map(|address| frames::ask(&self.speaker, None, address)));
        }
        let (mut changed, mut repeats) = (Vec::new(), 0..REPEATS_MAX);
        for address in &self.busy {
            let Some(guard) = self.guards.get_mut(address) else { continue };
            if guard.asks_first(self.me, now) {
                out.extend(frames::ask(&self.speaker, None, *address));
            }
            let was_mine = guard.is_mine;
            guard.decide(self.me, now);
            self.has_news |= guard.is_mine != was_mine;
            let due = guard.claims.partition_point(|due| *due <= now);
            if due > 0 && (!was_mine || repeats.next().is_some()) {
                guard.claims.drain(..due);
                out.extend(frames::claim(&self.speaker, *address));
            }
            if guard.claims.is_empty() {
                changed.push(*address);
            }
        }
        changed.into_iter().for_each(|address| self.index(address));
    }

    fn probe_holders(&mut self, now: Instant, out: &mut Vec<Vec<u8>>) {
        let round = self.probes.round(|id| self.macs.contains_key(id));
        out.extend(round.probes.into_iter().filter_map(|(id, address)| self.probe(id, address)));
        if !self.probes.is_empty() && self.incumbency.needs_witness(now) {
            let mut others = Vec::from_iter(self.nodes.iter().filter(|(id, _)| **id != self.me));
            others.sort_by_key(|(id, _)| !self.macs.contains_key(id));
            out.extend(
                others
                    .iter()
                    .take(WITNESSES)
                    .filter_map(|(_, ip)| frames::ask(&self.speaker, None, **ip)),
            );
        }
        let not_before = self.not_before(now);
        for (id, address) in round.silent {
            let Some(guard) = self.guards.get_mut(&address) else { continue };
            // With only two nodes on the link, nothing shows which of them is cut off.
            let is_pair = guard.has_heard_incumbent && self.macs.keys().all(|other| *other == id);
            if guard.incumbent == Some(id) && !is_pair && !self.incumbency.is_link_working(now) {
                self.probes.watch(address, None);
                self.probes.watch(address, Some(id));
                continue;
            }
            guard.silent.insert(id);
            guard.set_keeper(address, guard.keeper.filter(|keeper| *keeper != id));
            (guard.not_before, guard.next_ask) = (not_before, now);
            self.index(address);
        }
    }

    /// Checks whether silent nodes are back, and resolves the MAC addresses of nodes.
    fn probe_silent(&mut self, out: &mut Vec<Vec<u8>>) {
        let unknown = self.superiors.iter().filter(|id| !self.macs.contains_key(id));
        let mut unknown = BTreeSet::from_iter(unknown);
        for address in self.passed_over_turn.take(&self.passed_over, SILENT_IN_TURN) {
            for id in self.passed_over.get(&address).into_iter().flatten() {
                out.extend(self.probe(*id, address));
                // It may only have changed its MAC address.
                unknown.insert(id);
            }
        }
        let addresses = unknown.into_iter().filter_map(|id| self.nodes.get(id));
        out.extend(addresses.filter_map(|address| frames::ask(&self.speaker, None, *address)));
    }

    fn probe(&self, id: NodeId, address: IpAddr) -> Option<Vec<u8>> {
        frames::ask(&self.speaker, Some(*self.macs.get(&id)?), address)
    }
}

impl Guard {
    fn new(now: Instant) -> Self {
        Self {
            rank: Vec::new(),
            incumbent: None,
            has_heard_incumbent: false,
            keeper: None,
            silent: BTreeSet::new(),
            is_mine: false,
            not_before: now,
            claims: Vec::new(),
            next_ask: now,
            indexed: None,
        }
    }

    fn ranked(&self, address: IpAddr, candidates: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let first = self.incumbent.or(self.keeper);
        let mut ranked = rank(address, candidates);
        ranked.sort_by_key(|id| Some(*id) != first);
        ranked
    }

    fn set_keeper(&mut self, address: IpAddr, keeper: Option<NodeId>) {
        if std::mem::replace(&mut self.keeper, keeper) != keeper {
            let candidates = self.rank.iter().copied().collect();
            self.rank = self.ranked(address, &candidates);
        }
    }

    /// Applies a new ranking. If `me` becomes a candidate, it waits until `not_before` to claim.
    fn set_rank(&mut self, rank: Vec<NodeId>, me: NodeId, not_before: Instant) {
        if rank.contains(&me) && !self.rank.contains(&me) {
            self.not_before = not_before;
        }
        self.silent.retain(|id| rank.contains(id));
        if self.is_mine && rank.contains(&me) {
            let before = rank.iter().take_while(|id| **id != me);
            self.silent.extend(before.filter(|id| !self.rank.contains(id)));
        }
        self.rank = rank;
    }

    fn holder(&self) -> Option<NodeId> {
        self.rank.iter().copied().find(|id| !self.silent.contains(id))
    }

    /// Whether this node has the address and is not about to give it up.
    fn is_held_by(&self, me: NodeId) -> bool {
        self.is_mine && self.holder() == Some(me)
    }

    /// Whether to probe the whole link for a current holder now, before claiming the address.
    fn asks_first(&mut self, me: NodeId, now: Instant) -> bool {
        let asks = now < self.not_before && now >= self.next_ask && self.holder() == Some(me);
        if asks {
            self.next_ask = now + PROBE_INTERVAL;
        }
        asks
    }

    /// Returns the nodes that rank before `me`; none if it is not a candidate.
    fn superiors(&self, me: NodeId) -> &[NodeId] {
        &self.rank[..self.rank.iter().position(|id| *id == me).unwrap_or(0)]
    }

    /// Handles another host's claim to the address.
    fn handle_claim(&mut self, claimant: Option<NodeId>, me: NodeId, now: Instant) {
        if let Some(id) = claimant {
            self.silent.remove(&id);
            let place = |id: NodeId| self.rank.iter().position(|other| *other == id);
            if let (Some(theirs), Some(own)) = (place(id), place(me))
                && theirs < own
            {
                // The claimant found all higher-ranked nodes silent. Probe those as well.
                self.silent.extend(self.rank.iter().take(theirs).copied());
            }
        }
        if self.is_held_by(me) && self.claims.is_empty() {
            self.claims.push(now + CONTESTED);
        }
    }

    /// Updates whether this node holds the address, and schedules announcements on acquiring it.
    fn decide(&mut self, me: NodeId, now: Instant) {
        let is_mine = self.holder() == Some(me) && now >= self.not_before;
        if is_mine && !self.is_mine {
            self.claims = CLAIMS.iter().map(|after| now + *after).collect();
        }
        if !is_mine {
            self.claims.clear();
        }
        self.is_mine = is_mine;
    }
}

#[cfg(test)]
mod tests;
