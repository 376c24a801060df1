//! The status of Gateway API objects, for the API server and for `weft ingress check`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use objects::cluster::gateway::{Object, ParentRef};
use serde::{Deserialize, Serialize};

use crate::routing::policy::Responses;
use crate::routing::port::Port;

/// Why a condition is not as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Problem {
    /// One of the specification's reasons.
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Problem {
    pub(super) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }

    /// Returns the validation errors of an object as one problem.
    pub(super) fn of_invalid(object: &Object) -> Option<Self> {
        (!object.errors.is_empty()).then(|| Self::new("Invalid", object.errors.join("; ")))
    }
}

/// A Kubernetes condition, without its time and generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Its type, such as `Accepted`.
    #[serde(rename = "type")]
    pub kind: Cow<'static, str>,
    /// Whether it holds.
    pub status: bool,
    /// The cause in one word.
    pub reason: Cow<'static, str>,
    /// The cause in detail, or empty if all is well.
    pub message: String,
}

impl Condition {
    pub(super) fn new(kind: &'static str, status: bool, problem: &Problem) -> Self {
        Self {
            kind: kind.into(),
            status,
            reason: problem.reason.into(),
            message: problem.message.clone(),
        }
    }

    /// Returns a condition that holds unless there is a problem.
    pub(super) fn unless(kind: &'static str, problem: Option<&Problem>) -> Self {
        let none = Problem::new(kind, "");
        Self::new(kind, problem.is_none(), problem.unwrap_or(&none))
    }

    /// Whether it says that something is not served as written.
    fn is_fault(&self) -> bool {
        match &*self.kind {
            "Accepted" | "Programmed" | "ResolvedRefs" => !self.status,
            kind => kind == "PartiallyInvalid",
        }
    }
}

/// The status of an object of any kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Those of a GatewayClass, a Gateway or a ListenerSet.
    pub conditions: Vec<Condition>,
    /// Those of a Gateway or a ListenerSet.
    pub listeners: Vec<ListenerStatus>,
    /// The parents of a route, or the ancestors of a policy, that this controller serves.
    pub parents: Vec<ParentStatus>,
    /// A Gateway's IP addresses and host names.
    pub addresses: Vec<String>,
    /// The number of a Gateway's accepted ListenerSets.
    pub attached_listener_sets: usize,
    /// What no condition expresses, such as a missing parent or an ignored field.
    pub warnings: Vec<String>,
    /// Why the object is left to another controller.
    pub skipped: Option<String>,
}

/// The status of a listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerStatus {
    /// Its name.
    pub name: String,
    /// The number of accepted routes.
    pub attached_routes: usize,
    /// The kinds of route that may attach.
    pub supported_kinds: Vec<Cow<'static, str>>,
    /// Its conditions.
    pub conditions: Vec<Condition>,
}

/// The status of a route or a policy for one parent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentStatus {
    /// `Gateway` or `ListenerSet`.
    pub kind: Arc<str>,
    /// The namespace, if the reference has one.
    pub namespace: Option<Arc<str>>,
    /// The parent's name.
    pub name: Arc<str>,
    /// The listener that the reference names.
    pub section: Option<Arc<str>>,
    /// The port that it names.
    pub port: Option<u16>,
    /// The conditions.
    pub conditions: Vec<Condition>,
}

impl ParentStatus {
    pub(super) fn new(parent: &ParentRef, conditions: Vec<Condition>) -> Self {
        let ParentRef { target, has_namespace, section, port } = parent.clone();
        let namespace = has_namespace.then_some(target.id.namespace);
        Self { kind: target.kind, namespace, name: target.id.name, section, port, conditions }
    }
}

impl Status {
    pub(super) fn skipped(why: String) -> Self {
        Self { skipped: Some(why), ..Self::default() }
    }

    /// Describes what is not served as written. A cause that several conditions have appears once.
    pub fn faults(&self) -> Vec<String> {
        let mut all = Vec::new();
        let mut add = |subject: &dyn Fn() -> String, conditions: &[Condition]| {
            let mut seen = BTreeSet::new();
            for fault in
                conditions.iter().filter(|found| found.is_fault() && seen.insert(&found.message))
            {
                all.push(format!("{}{}: {}", subject(), fault.reason, fault.message));
            }
        };
        add(&String::new, &self.conditions);
        for listener in &self.listeners {
            add(&|| format!("listener {}: ", listener.name), &listener.conditions);
        }
        for parent in &self.parents {
            add(&|| format!("{} {}: ", parent.kind, parent.name), &parent.conditions);
        }
        all
    }
}

/// What a compilation has made of an object.
#[derive(Debug)]
pub struct Outcome {
    /// The object.
    pub object: Arc<Object>,
    /// Its status.
    pub status: Status,
    /// The ports that a Gateway's Service needs, including those of its ListenerSets.
    pub ports: BTreeSet<Port>,
    /// A route's name in logs and metrics, and its counters.
    pub(crate) counters: Option<(Arc<str>, Responses)>,
}

impl Outcome {
    pub(super) fn new(object: &Arc<Object>, mut status: Status) -> Self {
        if status.skipped.is_none() {
            status.warnings.extend(object.warnings.iter().cloned());
        }
        status.warnings.sort();
        status.warnings.dedup();
        Self { object: Arc::clone(object), status, ports: BTreeSet::new(), counters: None }
    }
}
