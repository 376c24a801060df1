//! The node's problems. Each is logged once when it is raised and once when it is cleared.

pub(super) mod refused;
mod repairs;
mod stray_replies;
mod subject;
pub(super) mod unknown_services;

use std::collections::BTreeMap;
use std::mem;
use std::time::Instant;

use api::events::{Code, EventLog};
use plan::Plan;

use self::refused::Refused;
pub(super) use self::repairs::Repaired;
use self::repairs::Repairs;
use self::stray_replies::StrayReplies;
pub(crate) use self::subject::Subject;
use self::unknown_services::UnknownServices;

/// The node's events, open problems and rejected traffic.
#[derive(Debug)]
pub(super) struct Diagnostics {
    pub(super) events: EventLog,
    pub(super) problems: BTreeMap<Subject, String>,
    /// The subjects of those that come from the plan.
    planned: Vec<plan::Subject>,
    pub(super) repairs: Repairs,
    pub(super) refused: Refused,
    pub(super) stray_replies: StrayReplies,
    pub(super) unknown_services: UnknownServices,
    /// Policy denials that were counted but not logged individually.
    pub(super) denials_suppressed: u64,
}

impl Diagnostics {
    pub(super) fn new(node: &str) -> Self {
        Self {
            events: EventLog::new(node),
            problems: BTreeMap::new(),
            planned: Vec::new(),
            repairs: Repairs::default(),
            refused: Refused::default(),
            stray_replies: StrayReplies::default(),
            unknown_services: UnknownServices::default(),
            denials_suppressed: 0,
        }
    }

    /// Records a problem and logs it, unless it is already open with the same text.
    pub(super) fn raise(&mut self, subject: Subject, problem: String) {
        if self.problems.get(&subject) != Some(&problem) {
            self.events.emit(subject.codes().0, problem.as_str(), &[]);
            self.problems.insert(subject, problem);
        }
    }

    /// Closes the problem with this subject, if there is one.
    pub(super) fn clear(&mut self, subject: Subject) {
        if let Some(problem) = self.problems.remove(&subject) {
            self.events.emit(subject.codes().1, format!("solved: {problem}"), &[]);
        }
    }

    /// Replaces the problems that come from the plan.
    pub(super) fn set_planned(&mut self, plan: &Plan) {
        let before = mem::replace(&mut self.planned, plan.problems.keys().copied().collect());
        for subject in before.into_iter().filter(|subject| !plan.problems.contains_key(subject)) {
            // A path that returns has an event of its own, and one whose node is gone is not solved.
            let is_silent = matches!(subject, plan::Subject::PathDown(_))
                || matches!(subject, plan::Subject::PathNarrow(node) if !plan.tunnels.probes(node));
            match is_silent {
                true => drop(self.problems.remove(&subject.into())),
                false => self.clear(subject.into()),
            }
        }

        for (subject, text) in &plan.problems {
            self.raise(Subject::from(*subject), text.clone());
        }
    }

    pub(super) fn is_open(&self, subject: Subject) -> bool {
        self.problems.contains_key(&subject)
    }

    /// Counts and logs that a change by another program was reverted.
    pub(super) fn repaired(&mut self, subject: Repaired, drift: &str, now: Instant) {
        if self.repairs.record(subject, drift, now) {
            self.events.emit(Code::HostRepaired, format!("host state restored: {drift}"), &[]);
        }
    }

    /// Raises `problem`, or clears the subject if it is `None`.
    pub(super) fn set_problem(&mut self, subject: Subject, problem: Option<String>) {
        match problem {
            Some(problem) => self.raise(subject, problem),
            None => self.clear(subject),
        }
    }
}
