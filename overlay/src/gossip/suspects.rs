//! Nodes that did not answer a probe, and the questions that are put to them.
//!
//! In SWIM a suspect hears of the suspicion by gossip, and its contradiction goes back the same way: the larger the
//! cluster, the longer one has to wait for that. Here it is told directly (Lifeguard, §IV-C), again and again: at once by
//! who suspects it, and by everybody else to whom no contradiction has come after a moment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use foca::{Incarnation, Member, State};

use super::appeal::QUESTIONS;
use super::identity::Identity;
use super::sync::Limiter;
use super::timing::Timing;

/// Most questions per second about what others suspect: a partition makes hundreds of suspects at once.
const HEARSAY_PER_S: u32 = 40;

/// All suspects: at most as many as there are members.
#[derive(Debug)]
pub(super) struct Suspects {
    all: BTreeMap<Identity, Suspicion>,
    hearsay: Limiter,
}

#[derive(Debug, Clone, Copy)]
struct Suspicion {
    /// How many earlier ones the suspect has contradicted in this life.
    number: Incarnation,
    /// Whether it was this node's probe that failed.
    is_own: bool,
    /// When the suspect was heard last since the suspicion began, and how often it was asked after that.
    heard: Option<Instant>,
    asked: u32,
    ask_at: Instant,
}

impl Suspects {
    pub(super) fn new(now: Instant) -> Self {
        Self { all: BTreeMap::new(), hearsay: Limiter::new(HEARSAY_PER_S, now) }
    }

    /// Takes up who of `members` is suspect now.
    pub(super) fn review<'a>(
        &mut self,
        members: impl Iterator<Item = &'a Member<Identity>>,
        timing: &Timing,
        now: Instant,
    ) {
        let suspects = members.filter(|member| member.state() == State::Suspect).map(|member| {
            let (number, ask_at) = (member.incarnation(), now + pause(false, timing));
            let known = self.all.get(member.id()).filter(|known| known.number == number);
            let new = Suspicion { number, is_own: false, heard: None, asked: 0, ask_at };
            (*member.id(), known.copied().unwrap_or(new))
        });
        self.all = suspects.collect();
    }

    /// Notes that a probe of this node has failed at a suspect.
    pub(super) fn confirm(&mut self, suspect: Identity, now: Instant) {
        if let Some(suspicion) = self.all.get_mut(&suspect) {
            suspicion.is_own = true;
            suspicion.ask_at = now;
        }
    }

    /// Notes that a member has spoken. Tells whether it is a suspect.
    pub(super) fn hear(&mut self, member: Identity, now: Instant) -> bool {
        let Some(suspicion) = self.all.get_mut(&member) else { return false };
        (suspicion.heard, suspicion.asked) = (Some(now), 0);
        true
    }

    /// Whether this very suspicion has not been contradicted.
    pub(super) fn stands(&self, suspect: Identity, number: Incarnation) -> bool {
        self.all.get(&suspect).is_some_and(|suspicion| suspicion.number == number)
    }

    /// When a suspect was heard last since the suspicion began.
    pub(super) fn heard(&self, suspect: Identity) -> Option<Instant> {
        self.all.get(&suspect)?.heard
    }

    /// How many questions in a row a member has not answered. The answer to the last one may be on its way.
    pub(super) fn asked_in_vain(&self, member: Identity) -> u32 {
        self.all.get(&member).map_or(0, |suspicion| suspicion.asked.saturating_sub(1))
    }

    /// Who is to be asked now.
    pub(super) fn due(&mut self, timing: &Timing, now: Instant) -> Vec<Member<Identity>> {
        let mut due = Vec::new();
        for (suspect, suspicion) in self.all.iter_mut().filter(|(_, it)| it.ask_at <= now) {
            suspicion.ask_at = now + pause(suspicion.is_own, timing);
            if suspicion.is_own || self.hearsay.take(1, now) {
                suspicion.asked = suspicion.asked.saturating_add(1);
                due.push(Member::new(*suspect, suspicion.number, State::Suspect));
            }
        }
        due
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.all.values().map(|suspicion| suspicion.ask_at).min()
    }
}

/// The pause between two questions.
fn pause(is_own: bool, timing: &Timing) -> Duration {
    if is_own { timing.swim_gossip } else { timing.appeal / QUESTIONS }
}
