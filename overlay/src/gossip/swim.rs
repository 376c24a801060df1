//! The failure detector: foca, with a clock and an outbox.
//!
//! ```text
//!  0 s      0.25 s                     0.7 s                              3.7 s
//!  ping ──► three others try, and ───► suspect: all are told, and ──────► dead: told at once
//!           the ping is repeated       it is asked (`suspects`)
//! ```
//!
//! foca knows the states and spreads them. Repeats and questions are added here, in its own messages
//! (docs/decisions/0018-suspects-are-asked-directly.md).

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::time::Instant;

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

/// Whether nodes are alive.
pub(super) struct Swim {
    foca: Foca<Identity, SwimCodec, StdRng, NoCustomBroadcast>,
    timing: Timing,
    nodes_max: usize,
    tuned_for: usize,
    timers: BTreeMap<(Instant, u64), Timer<Identity>>,
    timers_made: u64,
    probe: Option<Probe>,
    suspects: Suspects,
    contradictions: Limiter,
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

/// What happened in the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum News {
    /// Somebody came up, went down or returned in a new life.
    Changed(Identity),
    /// Others say of somebody that it is dead; it has left so many of this node's questions without an answer.
    Accused(Identity, u32),
    /// This node was declared dead, and lives on in a new life.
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
            timing,
            nodes_max,
            tuned_for: 1,
            timers: BTreeMap::new(),
            timers_made: 0,
            probe: None,
            suspects: Suspects::new(now),
            contradictions: Limiter::new(CONTRADICTIONS_PER_S, now),
            runtime: AccumulatingRuntime::new(),
            outbox: VecDeque::new(),
            news: Vec::new(),
        }
    }

    /// This node, in its present life.
    pub(super) fn identity(&self) -> Identity {
        *self.foca.identity()
    }

    /// All members that count as alive.
    pub(super) fn active(&self) -> impl Iterator<Item = Identity> {
        self.foca.iter_members().map(|member| *member.id())
    }

    /// Everybody that was ever heard of, with the state of their last life.
    pub(super) fn states(&self) -> impl Iterator<Item = (Identity, State)> {
        self.foca.iter_membership_state().map(|member| (*member.id(), member.state()))
    }

    /// A sum over all lives and states, whatever their order.
    pub(super) fn sum(&self) -> u64 {
        let weight = |(member, state): (Identity, State)| {
            let [a, b, c, d, e, f, g, h, ..] = member.id.0;
            let id = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
            let port = u64::from(member.address.port());
            stir(stir(id ^ member.incarnation) ^ port << 2 ^ state as u64)
        };
        self.states().map(weight).fold(0, u64::wrapping_add)
    }

    /// The last life of the node `id` at `address`.
    pub(super) fn state(&self, id: NodeId, address: SocketAddr) -> Option<(Identity, State)> {
        self.states().find(|(member, _)| member.id == id && member.address == address)
    }

    fn is_down(&self, member: Identity) -> bool {
        self.state(member.id, member.address).is_some_and(|(_, state)| state == State::Down)
    }

    /// Takes a datagram's body: `header_len` bytes of `header`, and a tail of news.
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
            self.note_accusations(known, header.src, now);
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

    /// A datagram's body without the news that foca is to be spared; `None` if there can be none such.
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
                news.state() != State::Suspect || self.contradictions.take(1, now)
            }
            other => self.has_room() || self.state(other.id, other.address).is_some(),
        });
        Ok(Some(SwimCodec::body(header, &news)))
    }

    /// Ends the probe that this answers, and brings the next one forward.
    fn note_answer(&mut self, header: &Header<Identity>, now: Instant) {
        // foca does not take the word of the dead.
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

    /// Finds the deaths among the news after the first `known`, which `from` has told.
    fn note_accusations(&mut self, known: usize, from: Identity, now: Instant) {
        let mut is_certain = false;
        for ix in known..self.news.len() {
            // What somebody says of itself is no hearsay.
            if let News::Changed(member) = self.news[ix]
                && member.addr() != from.addr()
                && self.is_down(member)
            {
                let asked = self.suspects.asked_in_vain(member);
                is_certain |= asked >= QUESTIONS;
                self.news.push(News::Accused(member, asked));
            }
        }
        if is_certain {
            self.tell_at_once(now);
        }
    }

    /// Passes news on without waiting for their turn.
    fn tell_at_once(&mut self, now: Instant) {
        let _encoded = self.foca.gossip(&mut self.runtime);
        self.collect(now);
    }

    /// Looks who is suspect: foca does not tell.
    fn review(&mut self, now: Instant) {
        self.suspects.review(self.foca.iter_membership_state(), &self.timing, now);
    }

    /// Whether there is room for one more member.
    pub(super) fn has_room(&self) -> bool {
        self.foca.iter_membership_state().len() < self.nodes_max
    }

    /// Tells the failure detector of a member that somebody else sees alive.
    pub(super) fn introduce(&mut self, member: Identity, now: Instant) {
        let known = self.state(member.id, member.address);
        let news = known.is_none_or(|(known, _)| known.incarnation < member.incarnation);
        if news && (known.is_some() || self.has_room()) && member != self.identity() {
            let update = std::iter::once(Member::alive(member));
            // Encoding into memory is all that could fail in there.
            let _encoded = self.foca.apply_many(update, false, &mut self.runtime);
            self.collect(now);
        }
    }

    /// Tells the failure detector of many members that are all new to it, and live.
    pub(super) fn introduce_all(&mut self, members: impl Iterator<Item = Identity>, now: Instant) {
        let own = self.identity();
        let updates = members.filter(|member| *member != own).map(Member::alive);
        // Encoding into memory is all that could fail in there.
        let _encoded = self.foca.apply_many(updates, false, &mut self.runtime);
        self.collect(now);
    }

    /// Tells the failure detector of a member that was dead already when this node first heard of it. Without
    /// that, whoever has not noticed yet that it is dead could make it live again.
    pub(super) fn note_dead(&mut self, member: Identity, now: Instant) {
        let is_new = self.state(member.id, member.address).is_none();
        if is_new && self.has_room() && member != self.identity() {
            let update = std::iter::once(Member::new(member, 0, State::Down));
            // Encoding into memory is all that could fail in there.
            let _encoded = self.foca.apply_many(update, false, &mut self.runtime);
            self.collect(now);
        }
    }

    /// Asks `member` to take this node in.
    pub(super) fn announce(&mut self, member: Identity, now: Instant) {
        let _encoded = self.foca.announce(member, &mut self.runtime);
        self.collect(now);
    }

    /// Goes on in a life that replaces every one up to `incarnation`.
    pub(super) fn overtake(&mut self, incarnation: u64, now: Instant) {
        let own = self.identity();
        if incarnation >= own.incarnation {
            let renewed = Identity { incarnation: incarnation + 1, ..own };
            let _encoded = self.foca.change_identity(renewed, &mut self.runtime);
            self.news.push(News::Renewed);
            self.collect(now);
        }
    }

    /// Says goodbye.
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

    /// Adjusts how often news are repeated, and how long suspects are given, to the size of the cluster.
    pub(super) fn tune(&mut self, timing: &Timing) {
        let nodes = self.len();
        if nodes.ilog2() != self.tuned_for.ilog2() || *timing != self.timing {
            self.tuned_for = nodes;
            self.timing.clone_from(timing);
            let config = self.timing.swim(nodes, DATAGRAM_MAX - ENVELOPE_LEN);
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
                // foca would tell one that has contradicted that it is dead, and so make it begin a new life.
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
        // An error tells that a late timer found another state than it was made for; foca has
        // already recovered then.
        let _recovered = self.foca.handle_timer(timer, &mut self.runtime);
        self.collect(now);
    }

    /// Ends a suspect's life, once nothing has been heard of it for as long as a suspicion lasts. Where much is lost, its
    /// contradiction may be, while its other words come through.
    fn judge(&mut self, suspect: Identity, verdict: Timer<Identity>, now: Instant) {
        match self.suspects.heard(suspect).map(|heard| heard + self.timing.suspect) {
            Some(later) if later > now => self.schedule(later, verdict),
            Some(_) | None => {
                self.fire(verdict, now);
                self.tell_at_once(now);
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

    /// Sends suspects a ping that tells them so. The header of the answer is the contradiction.
    fn ask_suspects(&mut self, now: Instant) {
        if self.suspects.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        self.review(now);
        for suspect in self.suspects.due(&self.timing, now) {
            let (src, dst) = (self.identity(), *suspect.id());
            // foca keeps its own incarnation to itself; the lowest says nothing.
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
        while let Some((after, timer)) = self.runtime.to_schedule() {
            if let Timer::ChangeSuspectToDown { member_id, .. } = &timer {
                self.review(now);
                self.suspects.confirm(*member_id, now);
            } else if matches!(timer, Timer::SendIndirectProbe { .. }) {
                // A probe begins, with the ping that was just sent.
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

/// How often an unanswered ping is sent again. That is far cheaper than a suspicion, which every node passes on.
const REPEATS: u32 = 5;

/// What a suspect is sent together with the suspicion.
const QUESTION: Message<Identity> = Message::Ping(0);

/// Most questions a second whose suspicion gets to foca, which sends three more datagrams for each. The others are only
/// answered: after a stall, all nodes have asked.
const CONTRADICTIONS_PER_S: u32 = 10;

/// Bytes of the count of news, which follows a header.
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

    /// A node that judges another one, to which nothing gets, so that it cannot contradict.
    struct Pair {
        now: Instant,
        judge: Swim,
        suspect: Swim,
        is_heard: bool,
    }

    impl Pair {
        /// Goes on until the judge comes to this conclusion, for a minute at most. Returns what it was, and after how long.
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
    fn a_suspicion_ends_no_life_of_which_something_is_heard() {
        let (now, mut judge, suspect) = (Instant::now(), swim(1), swim(2));
        judge.introduce(suspect.identity(), now);
        let mut pair = Pair { now, judge, suspect, is_heard: true };
        assert_eq!(pair.until(State::Suspect).0, State::Suspect, "it is asked in vain");
        assert_eq!(pair.until(State::Down).0, State::Suspect);
        pair.is_heard = false;
        let (state, after) = pair.until(State::Down);
        assert_eq!(state, State::Down);
        assert!(after <= Timing::default().suspect + Duration::from_millis(200), "{after:?}");
        pair.judge.handle_timeout(pair.now + Duration::from_secs(1));
        assert_eq!(pair.judge.suspects.poll_timeout(), None, "the dead are not asked");
    }

    /// Asks a node as a suspect. Returns the headers of all that it sends then.
    fn ask(suspect: &mut Swim, now: Instant) -> Vec<Header<Identity>> {
        let (src, dst) = (swim(2).identity(), suspect.identity());
        let ping = Header { src, src_incarnation: 0, dst, message: QUESTION };
        let body = SwimCodec::body(&ping, &[Member::new(dst, 0, State::Suspect)]);
        suspect.handle(&body, &ping, SwimCodec::peek(&body).unwrap().1, now).unwrap();
        let sent = std::iter::from_fn(|| suspect.poll_transmit());
        sent.map(|(_, datagram)| SwimCodec::peek(&datagram[1..]).unwrap().0).collect()
    }

    #[test]
    fn a_suspect_contradicts_with_one_datagram_for_each_of_many_also_with_a_full_table() {
        for members in [5, 10] {
            let (now, mut suspect) = (Instant::now(), swim(1));
            suspect.introduce_all((2..2 + members).map(|number| swim(number).identity()), now);
            let sent: Vec<_> = (0..1000).flat_map(|_| ask(&mut suspect, now)).collect();
            assert!(sent.iter().all(|header| header.src_incarnation == 1));
            assert!((1000..1100).contains(&sent.len()), "{}", sent.len());
        }
    }
}
