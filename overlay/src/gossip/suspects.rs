//! Direct probing of suspected members.
//!
//! In SWIM, both a suspicion and its refutation travel by gossip, which takes longer as the cluster
//! grows. Here the suspect is notified directly and repeatedly (Lifeguard, §IV-C): immediately by
//! the node that suspects it, and after a short delay by every other node that has not seen a
//! refutation.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use foca::{Incarnation, Member, State};

use super::appeal::QUESTIONS;
use super::identity::Identity;
use super::sync::Limiter;
use super::timing::Timing;

/// Rate limit for probes of members that other nodes suspect. A partition creates hundreds of
/// suspects at once.
const INDIRECT_PER_S: u32 = 40;

/// The current suspects, bounded by the number of members.
#[derive(Debug)]
pub(super) struct Suspects {
    all: BTreeMap<Identity, Suspicion>,
    indirect_limiter: Limiter,
}

#[derive(Debug, Clone, Copy)]
struct Suspicion {
    /// Number of earlier suspicions that the suspect has refuted under this identity.
    number: Incarnation,
    /// Whether it was this node's probe that failed.
    is_own: bool,
    /// When the suspect was last heard during this suspicion, and the number of probes since.
    heard: Option<Instant>,
    asked: u32,
    ask_at: Instant,
}

impl Suspects {
    pub(super) fn new(now: Instant) -> Self {
        Self { all: BTreeMap::new(), indirect_limiter: Limiter::new(INDIRECT_PER_S, now) }
    }

    /// Updates the set of suspects from `members`.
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

    /// Records that a local probe of the suspect failed.
    pub(super) fn confirm(&mut self, suspect: Identity, now: Instant) {
        if let Some(suspicion) = self.all.get_mut(&suspect) {
            suspicion.is_own = true;
            suspicion.ask_at = now;
        }
    }

    /// Records a message from `member`. Returns whether it is a suspect.
    pub(super) fn hear(&mut self, member: Identity, now: Instant) -> bool {
        let Some(suspicion) = self.all.get_mut(&member) else { return false };
        (suspicion.heard, suspicion.asked) = (Some(now), 0);
        true
    }

    /// Returns whether suspicion `number` is still unrefuted.
    pub(super) fn stands(&self, suspect: Identity, number: Incarnation) -> bool {
        self.all.get(&suspect).is_some_and(|suspicion| suspicion.number == number)
    }

    /// Returns when the suspect was last heard during this suspicion.
    pub(super) fn heard(&self, suspect: Identity) -> Option<Instant> {
        self.all.get(&suspect)?.heard
    }

    /// Returns the number of consecutive unanswered probes, excluding the last, whose response may
    /// be in flight.
    pub(super) fn missed_probes(&self, member: Identity) -> u32 {
        self.all.get(&member).map_or(0, |suspicion| suspicion.asked.saturating_sub(1))
    }

    /// Returns the suspects to probe now.
    pub(super) fn due(&mut self, timing: &Timing, now: Instant) -> Vec<Member<Identity>> {
        let mut due = Vec::new();
        for (suspect, suspicion) in
            self.all.iter_mut().filter(|(_, suspicion)| suspicion.ask_at <= now)
        {
            suspicion.ask_at = now + pause(suspicion.is_own, timing);
            if suspicion.is_own || self.indirect_limiter.take(1, now) {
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

/// Returns the interval between probes.
fn pause(is_own: bool, timing: &Timing) -> Duration {
    if is_own { timing.swim_gossip } else { timing.appeal / QUESTIONS }
}
