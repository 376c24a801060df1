//! The SWIM failure detector: foca, plus timers and an outgoing queue.
//!
//! ```text
//!  0 s      0.25 s                     0.7 s                              3.7 s
//!  ping ──► three indirect probes, ──► suspect: gossiped, and ──────────► dead: gossiped
//!           ping retransmitted         probed directly (`suspects`)       immediately
//! ```
//!
//! foca tracks and disseminates member states. This module adds ping retransmission, so that packet loss
//! rarely causes a suspicion, and direct probes of suspects. Both use foca's message types, so the wire
//! format is unchanged. Timers of refuted suspicions are discarded before they reach foca.
//!
//! Without direct probes, detection, refutation by gossip and confirmation happen in sequence, which delays
//! route removal in large clusters. With them, a paused node loses its routes sooner, but keeps its lease.
//! Shorter suspicion timeouts would instead declare restarting daemons and migrating VMs dead, and a custom
//! failure detector would replace well-tested code for little benefit.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use foca::{
    AccumulatingRuntime, Foca, Header, Identity as _, Member, Message, NoCustomBroadcast,
    OwnedNotification, State, Timer,
};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::appeal::QUESTIONS;
use super::codec::{self, DATAGRAM_MAX, ENVELOPE_LEN, SwimCodec};
use super::counters::Refused;
use super::identity::Identity;
use super::record::stir;
use super::suspects::Suspects;
use super::sync::Limiter;
use super::timing::Timing;
use crate::node_id::NodeId;

/// Tracks member liveness.
pub(super) struct Swim {
    foca: Foca<Identity, SwimCodec, StdRng, NoCustomBroadcast>,
    timing: Timing,
    /// The probe period and timeout that foca was created with. It rejects any others.
    foca_periods: (Duration, Duration),
    nodes_max: usize,
    tuned_for: usize,
    timers: BTreeMap<(Instant, u64), Timer<Identity>>,
    timers_made: u64,
    probe: Option<Probe>,
    suspects: Suspects,
    refutations: Limiter,
    runtime: AccumulatingRuntime<Identity>,
    outbox: VecDeque<(SocketAddr, Vec<u8>)>,
    news: Vec<News>,
}

/// A probe that has not been answered yet.
#[derive(Debug)]
struct Probe {
    ping: Header<Identity>,
    sent: Instant,
    repeat_at: Instant,
}

/// A failure detector notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum News {
    /// A member came up, went down or returned with a new incarnation.
    Changed(Identity),
    /// A peer reported the member dead. Includes the number of local probes that it has missed.
    ReportedDead(Identity, u32),
    /// This node was declared dead and continues with a new incarnation.
    Renewed,
}

impl fmt::Debug for Swim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Swim")
            .field("identity", self.foca.identity())
            .field("active", &self.foca.num_members())
            .finish_non_exhaustive()
    }
}

impl Swim {
    pub(super) fn new(
        identity: Identity,
        timing: Timing,
        nodes_max: usize,
        seed: u64,
        now: Instant,
    ) -> Self {
        let config = timing.swim(1, DATAGRAM_MAX - ENVELOPE_LEN);
        Self {
            foca: Foca::new(identity, config, StdRng::seed_from_u64(seed), SwimCodec),
            foca_periods: (timing.probe_period, timing.probe_rtt),
            timing,
            nodes_max,
            tuned_for: 1,
            timers: BTreeMap::new(),
            timers_made: 0,
            probe: None,
            suspects: Suspects::new(now),
            refutations: Limiter::new(REFUTATIONS_PER_S, now),
            runtime: AccumulatingRuntime::new(),
            outbox: VecDeque::new(),
            news: Vec::new(),
        }
    }

    /// Returns this node's current identity.
    pub(super) fn identity(&self) -> Identity {
        *self.foca.identity()
    }

    /// All members that count as alive.
    pub(super) fn active(&self) -> impl Iterator<Item = Identity> {
        self.foca.iter_members().map(|member| *member.id())
    }

    /// Returns all known members with the state of their latest incarnation.
    pub(super) fn states(&self) -> impl Iterator<Item = (Identity, State)> {
        self.foca.iter_membership_state().map(|member| (*member.id(), member.state()))
    }

    /// Returns an order-independent checksum of all incarnations and states.
    pub(super) fn sum(&self) -> u64 {
        let weight = |(member, state): (Identity, State)| {
            let [a, b, c, d, e, f, g, h, ..] = member.id.0;
            let id = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
            let port = u64::from(member.address.port());
            stir(stir(id ^ member.incarnation) ^ port << 2 ^ state as u64)
        };
        self.states().map(weight).fold(0, u64::wrapping_add)
    }

    /// Returns the latest incarnation and state of node `id` at `address`.
    pub(super) fn state(&self, id: NodeId, address: SocketAddr) -> Option<(Identity, State)> {
        self.states().find(|(member, _)| member.id == id && member.address == address)
    }

    fn is_down(&self, member: Identity) -> bool {
        self.state(member.id, member.address).is_some_and(|(_, state)| state == State::Down)
    }

    /// Handles a datagram body: `header_len` bytes of `header`, followed by member updates.
    pub(super) fn handle(
        &mut self,
        body: &[u8],
        header: &Header<Identity>,
        header_len: usize,
        now: Instant,
    ) -> Result<(), Refused> {
        let sifted = self.sift(header, body.get(header_len..).unwrap_or_default(), now)?;
        let body = sifted.as_deref().unwrap_or(body);
        let is_suspect = self.suspects.hear(header.src, now);
        self.note_answer(header, now);
        let result = self.foca.handle_data(body, &mut self.runtime);
        let known = self.news.len();
        self.collect(now);
        if is_suspect || body.len() > header_len + COUNT_LEN {
            self.note_reported_deaths(known, header.src, now);
            self.review(now);
        }
        result.map_err(|error| match error {
            foca::Error::Decode(_)
            | foca::Error::MalformedPacket
            | foca::Error::CustomBroadcast(_) => Refused::Malformed,
            foca::Error::DataTooBig => Refused::Oversize,
            foca::Error::DataFromOurselves => Refused::OwnAddress,
            foca::Error::NotUndead
            | foca::Error::SameIdentity
            | foca::Error::NotConnected
            | foca::Error::IncompleteProbeCycle
            | foca::Error::IndirectForOurselves
            | foca::Error::Encode(_)
            | foca::Error::InvalidConfig => Refused::Protocol,
        })
    }

    /// Removes the updates that must not reach foca from a body. Returns `None` if no filtering is
    /// needed.
    fn sift(
        &mut self,
        header: &Header<Identity>,
        tail: &[u8],
        now: Instant,
    ) -> Result<Option<Vec<u8>>, Refused> {
        if self.has_room() && header.message != QUESTION {
            return Ok(None);
        }
        let mut news = SwimCodec::members(tail);
        if !tail.is_empty()
            && tail.len() != COUNT_LEN + news.iter().map(codec::encoded_len).sum::<usize>()
        {
            return Err(Refused::Malformed);
        }
        news.retain(|news| match *news.id() {
            own if own == self.identity() => {
                news.state() != State::Suspect || self.refutations.take(1, now)
            }
            other => self.has_room() || self.state(other.id, other.address).is_some(),
        });
        Ok(Some(SwimCodec::body(header, &news)))
    }

    /// Completes the probe that `header` acknowledges and schedules the next one earlier.
    fn note_answer(&mut self, header: &Header<Identity>, now: Instant) {
        // foca ignores messages from dead members.
        if matches!(header.message, Message::ForwardedAck { .. })
            && self
                .state(header.src.id, header.src.address)
                .is_some_and(|(known, state)| known != header.src || state == State::Down)
        {
            return;
        }
        let answered = self.probe.take_if(|Probe { ping, .. }| {
            let Message::Ping(probe_number) = ping.message else { return false };
            (header.src == ping.dst && header.message == Message::Ack(probe_number))
                || header.message == Message::ForwardedAck { origin: ping.dst, probe_number }
        });
        let Some(Probe { sent, .. }) = answered else { return };
        let end = sent + self.timing.probe_period;
        let is_next = |_: &_, timer: &mut _| matches!(timer, Timer::ProbeRandomMember(_));
        let next = self.timers.extract_if((end, 0)..=(end, u64::MAX), is_next).next();
        if let Some((_, next)) = next {
            self.schedule(now.max(sent + self.timing.probe_pause), next);
        }
    }

    /// Finds the deaths that `from` reported in the notifications after the first `known`.
    fn note_reported_deaths(&mut self, known: usize, from: Identity, now: Instant) {
        let mut is_certain = false;
        for ix in known..self.news.len() {
            // A member's report about itself needs no confirmation.
            if let News::Changed(member) = self.news[ix]
                && member.addr() != from.addr()
                && self.is_down(member)
            {
                let asked = self.suspects.missed_probes(member);
                is_certain |= asked >= QUESTIONS;
                self.news.push(News::ReportedDead(member, asked));
            }
        }
        if is_certain {
            self.gossip_now(now);
        }
    }

    /// Gossips pending updates immediately.
    fn gossip_now(&mut self, now: Instant) {
        let _encoded = self.foca.gossip(&mut self.runtime);
        self.collect(now);
    }

    /// Refreshes the set of suspects, for which foca has no notification.
    fn review(&mut self, now: Instant) {
        self.suspects.review(self.foca.iter_membership_state(), &self.timing, now);
    }

    /// Whether there is room for one more member.
    pub(super) fn has_room(&self) -> bool {
        self.foca.iter_membership_state().len() < self.nodes_max
    }

    /// Adds a member that a peer considers alive.
    pub(super) fn introduce(&mut self, member: Identity, now: Instant) {
        let known = self.state(member.id, member.address);
        let news = known.is_none_or(|(known, _)| known.incarnation < member.incarnation);
        if news && (known.is_some() || self.has_room()) && member != self.identity() {
            let update = std::iter::once(Member::alive(member));
            // Only encoding can fail here, and it writes to memory.
            let _encoded = self.foca.apply_many(update, false, &mut self.runtime);
            self.collect(now);
        }
    }

    /// Adds many new live members at once.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn introduce_all(&mut self, members: impl Iterator<Item = Identity>, now: Instant) {
        let own = self.identity();
        let updates = members.filter(|member| *member != own).map(Member::alive);
        // Only encoding can fail here, and it writes to memory.
        let _encoded = self.foca.apply_many(updates, false, &mut self.runtime);
        self.collect(now);
    }

    /// Adds a member that was already dead when first seen. Otherwise a peer that has not yet
    /// detected the failure could revive it.
    pub(super) fn note_dead(&mut self, member: Identity, now: Instant) {
        let is_new = self.state(member.id, member.address).is_none();
        if is_new && self.has_room() && member != self.identity() {
            let update = std::iter::once(Member::new(member, 0, State::Down));
            // Only encoding can fail here, and it writes to memory.
            let _encoded = self.foca.apply_many(update, false, &mut self.runtime);
            self.collect(now);
        }
    }

    /// Sends a join request to `member`.
    pub(super) fn announce(&mut self, member: Identity, now: Instant) {
        let _encoded = self.foca.announce(member, &mut self.runtime);
        self.collect(now);
    }

    /// Switches to an incarnation above `incarnation`.
    pub(super) fn overtake(&mut self, incarnation: u64, now: Instant) {
        let own = self.identity();
        if incarnation >= own.incarnation {
            let renewed = Identity { incarnation: incarnation + 1, ..own };
            let _encoded = self.foca.change_identity(renewed, &mut self.runtime);
            self.news.push(News::Renewed);
            self.collect(now);
        }
    }

    /// Leaves the cluster gracefully.
    pub(super) fn leave(&mut self, now: Instant) {
        let _encoded = self.foca.leave_cluster(&mut self.runtime);
        self.timers.clear();
        self.collect(now);
    }

    /// Forgets a dead member.
    pub(super) fn forget(&mut self, member: Identity, now: Instant) {
        let _nothing = self.foca.handle_timer(Timer::RemoveDown(member), &mut self.runtime);
        self.collect(now);
    }

    /// Number of members that count as alive, this node included.
    pub(super) fn len(&self) -> usize {
        self.foca.num_members() + 1
    }

    /// Scales the retransmission count and suspicion timeout to the cluster size.
    pub(super) fn tune(&mut self, timing: &Timing) {
        let nodes = self.len();
        if nodes.ilog2() != self.tuned_for.ilog2() || *timing != self.timing {
            self.tuned_for = nodes;
            self.timing.clone_from(timing);
            let mut config = self.timing.swim(nodes, DATAGRAM_MAX - ENVELOPE_LEN);
            (config.probe_period, config.probe_rtt) = self.foca_periods;
            let _same_periods = self.foca.set_config(config);
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        while let Some(entry) = self.timers.first_entry()
            && entry.key().0 <= now
        {
            let timer = entry.remove();
            if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer {
                self.review(now);
                // foca would notify a member that has refuted the suspicion that it is dead,
                // forcing it into a new incarnation.
                if self.suspects.stands(member_id, incarnation) {
                    self.judge(member_id, timer, now);
                }
            } else {
                self.fire(timer, now);
            }
        }
        self.repeat_ping(now);
        self.ask_suspects(now);
    }

    fn fire(&mut self, timer: Timer<Identity>, now: Instant) {
        // An error means that the timer is stale, and foca has already recovered.
        let _recovered = self.foca.handle_timer(timer, &mut self.runtime);
        self.collect(now);
    }

    /// Declares a suspect dead once it has been silent for a full suspicion timeout. Under heavy
    /// loss its refutation may be dropped while its other messages arrive.
    ///
    /// A node that is short of CPU time has sent few probes meanwhile, and the silence may be its own.
    fn judge(&mut self, suspect: Identity, verdict: Timer<Identity>, now: Instant) {
        let Timing { suspect: patience, swim_gossip: probe_pause, .. } = self.timing;
        if probe_pause * self.suspects.missed_probes(suspect) < patience / 2 {
            return self.schedule(now + probe_pause, verdict);
        }

        match self.suspects.heard(suspect).map(|heard| heard + patience) {
            Some(later) if later > now => self.schedule(later, verdict),
            Some(_) | None => {
                self.fire(verdict, now);
                self.gossip_now(now);
            }
        }
    }

    fn repeat_ping(&mut self, now: Instant) {
        let Timing { probe_period, probe_rtt, .. } = self.timing;
        self.probe.take_if(|probe| now >= probe.sent + probe_period);
        if let Some(probe) = self.probe.as_mut().filter(|probe| probe.repeat_at <= now) {
            probe.repeat_at = now + probe_period.saturating_sub(probe_rtt) / REPEATS;
            let body = SwimCodec::body(&probe.ping, &[]);
            self.outbox.push_back((probe.ping.dst.address, codec::encode_swim(&body)));
        }
    }

    /// Pings each due suspect with its suspicion. The header of the response is the refutation.
    fn ask_suspects(&mut self, now: Instant) {
        if self.suspects.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        self.review(now);
        for suspect in self.suspects.due(&self.timing, now) {
            let (src, dst) = (self.identity(), *suspect.id());
            // foca does not expose its own incarnation; zero has no effect on the receiver.
            let ping = Header { src, src_incarnation: 0, dst, message: QUESTION };
            let body = SwimCodec::body(&ping, &[suspect]);
            self.outbox.push_back((dst.address, codec::encode_swim(&body)));
        }
    }

    fn schedule(&mut self, at: Instant, timer: Timer<Identity>) {
        self.timers_made += 1;
        self.timers.insert((at, self.timers_made), timer);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let timer = self.timers.first_key_value().map(|((at, _), _)| *at);
        let repeat = self.probe.as_ref().map(|probe| probe.repeat_at);
        timer.into_iter().chain(repeat).chain(self.suspects.poll_timeout()).min()
    }

    pub(super) fn poll_transmit(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.outbox.pop_front()
    }

    pub(super) fn take_news(&mut self) -> Vec<News> {
        std::mem::take(&mut self.news)
    }

    fn collect(&mut self, now: Instant) {
        let mut last = None;
        while let Some((to, body)) = self.runtime.to_send() {
            self.outbox.push_back((to.address, codec::encode_swim(&body)));
            last = Some(body);
        }
        while let Some((mut after, timer)) = self.runtime.to_schedule() {
            if let Timer::ChangeSuspectToDown { member_id, .. } = &timer {
                self.review(now);
                self.suspects.confirm(*member_id, now);
            } else if matches!(timer, Timer::ProbeRandomMember(_)) {
                after = self.timing.probe_period;
            } else if matches!(timer, Timer::SendIndirectProbe { .. }) {
                after = self.timing.probe_rtt;
                // This timer marks the start of a probe, whose ping was just sent.
                let ping = last.as_ref().and_then(|body| SwimCodec::peek(body).ok());
                self.probe =
                    ping.map(|(ping, _)| Probe { ping, sent: now, repeat_at: now + after });
            }
            self.schedule(now + after, timer);
        }
        while let Some(notification) = self.runtime.to_notify() {
            match notification {
                OwnedNotification::MemberUp(member)
                | OwnedNotification::MemberDown(member)
                | OwnedNotification::Rename(_, member) => self.news.push(News::Changed(member)),
                OwnedNotification::Rejoin(_) => self.news.push(News::Renewed),
                OwnedNotification::Active
                | OwnedNotification::Idle
                | OwnedNotification::Defunct => {}
            }
        }
    }
}

/// Retransmissions of an unanswered ping. They cost far less than a suspicion, which every node
/// forwards.
const REPEATS: u32 = 5;

/// The message that carries a suspicion to the suspect.
const QUESTION: Message<Identity> = Message::Ping(0);

/// Maximum suspicions of this node passed to foca per second, since foca sends three more datagrams
/// for each. The rest are only acknowledged: after a stall, every node has sent one.
const REFUTATIONS_PER_S: u32 = 10;

/// Size in bytes of the update count that follows a header.
const COUNT_LEN: usize = 2;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn swim(number: u8) -> Swim {
        let address = SocketAddr::from(([192, 0, 2, number], 7946));
        let identity = Identity { id: NodeId([number; 16]), address, incarnation: 1 };
        Swim::new(identity, Timing::default(), 10, number.into(), Instant::now())
    }

    /// An observer and a suspect that receives nothing and so cannot refute.
    struct Pair {
        now: Instant,
        judge: Swim,
        suspect: Swim,
        is_heard: bool,
    }

    impl Pair {
        /// Runs for up to a minute until the observer sees `wanted`. Returns the final state and
        /// the elapsed time.
        fn until(&mut self, wanted: State) -> (State, Duration) {
            let begun = self.now;
            loop {
                self.now += Duration::from_millis(100);
                self.judge.handle_timeout(self.now);
                while self.judge.poll_transmit().is_some() {}
                self.suspect.announce(self.judge.identity(), self.now);
                while let Some((_, datagram)) = self.suspect.poll_transmit() {
                    let body = &datagram[1..];
                    let (header, header_len) = SwimCodec::peek(body).unwrap();
                    if self.is_heard {
                        self.judge.handle(body, &header, header_len, self.now).unwrap();
                    }
                }
                let Identity { id, address, .. } = self.suspect.identity();
                let (_, state) = self.judge.state(id, address).unwrap();
                if state == wanted || self.now > begun + Duration::from_secs(60) {
                    return (state, self.now - begun);
                }
            }
        }
    }

    #[test]
    fn suspect_stays_alive_while_heard() {
        let (now, mut judge, suspect) = (Instant::now(), swim(1), swim(2));
        judge.introduce(suspect.identity(), now);
        let mut pair = Pair { now, judge, suspect, is_heard: true };
        assert_eq!(pair.until(State::Suspect).0, State::Suspect, "probes go unanswered");
        assert_eq!(pair.until(State::Down).0, State::Suspect);
        pair.is_heard = false;
        let (state, after) = pair.until(State::Down);
        assert_eq!(state, State::Down);
        assert!(after <= Timing::default().suspect + Duration::from_millis(200), "{after:?}");
        pair.judge.handle_timeout(pair.now + Duration::from_secs(1));
        assert_eq!(pair.judge.suspects.poll_timeout(), None, "dead members are not probed");
    }

    #[test]
    fn a_stalled_node_probes_a_suspect_before_it_judges() {
        let now = Instant::now();
        let mut pair = Pair { now, judge: swim(1), suspect: swim(2), is_heard: false };
        pair.judge.introduce(pair.suspect.identity(), now);
        pair.until(State::Suspect);

        pair.now += Duration::from_secs(4);
        let (state, after) = pair.until(State::Down);
        assert_eq!(state, State::Down);
        assert!(after >= Duration::from_secs(1), "{after:?}");
    }

    /// Sends a suspicion to `suspect` and returns the headers of its responses.
    fn ask(suspect: &mut Swim, now: Instant) -> Vec<Header<Identity>> {
        let (src, dst) = (swim(2).identity(), suspect.identity());
        let ping = Header { src, src_incarnation: 0, dst, message: QUESTION };
        let body = SwimCodec::body(&ping, &[Member::new(dst, 0, State::Suspect)]);
        suspect.handle(&body, &ping, SwimCodec::peek(&body).unwrap().1, now).unwrap();
        let sent = std::iter::from_fn(|| suspect.poll_transmit());
        sent.map(|(_, datagram)| SwimCodec::peek(&datagram[1..]).unwrap().0).collect()
    }

    #[test]
    fn refutation_costs_one_datagram_even_with_full_table() {
        for members in [5, 10] {
            let (now, mut suspect) = (Instant::now(), swim(1));
            suspect.introduce_all((2..2 + members).map(|number| swim(number).identity()), now);
            let sent: Vec<_> = (0..1000).flat_map(|_| ask(&mut suspect, now)).collect();
            assert!(sent.iter().all(|header| header.src_incarnation == 1));
            assert!((1000..1100).contains(&sent.len()), "{}", sent.len());
        }
    }
}
