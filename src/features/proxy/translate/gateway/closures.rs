//! The stand-ins for protected rules on the listeners that an invalid route has failed to attach to.
//!
//! They reject the requests that those rules would have got, which another route would otherwise
//! serve without their login.

use std::sync::Arc;

use objects::cluster::gateway::{self as api, GROUP, Key, Kind, ParentRef, Spec};
use objects::cluster::{ClusterState, ObjectName};

use super::parents::{Parent, admits};
use super::parsed::{Parsed, ParsedRule};
use super::slot::Slot;
use crate::routing::backend::{Backend, Protocol, Targets};
use crate::routing::route::{Resources, Route};
use crate::routing::rule::{Entry, Rule};
use crate::translate::objects::GatewayObjects;
use crate::translate::protections::Protections;

const REASON: &str = "the route has an access control, and an invalid host name or parent keeps it from this listener";

/// The Gateways that a route was meant for, but that it has not fully attached to.
#[derive(Debug, Default)]
pub(super) struct Missed {
    named: Vec<ObjectName>,
    /// Whether it may have been meant for any Gateway.
    is_unknown: bool,
}

impl Missed {
    pub(super) fn new(route: &api::Route) -> Self {
        Self { named: Vec::new(), is_unknown: route.lacks_parents || route.parents.is_empty() }
    }

    /// Adds the Gateway of a reference, whose `parent` is `None` if it is of another kind.
    pub(super) fn add(
        &mut self,
        ParentRef { target, .. }: &ParentRef,
        parent: Option<&Key>,
        objects: &GatewayObjects,
    ) {
        let Some(parent) = parent else {
            // Other kinds, such as the Service of a mesh, are valid parents.
            self.is_unknown |=
                *target.group == *GROUP || target.kind.eq_ignore_ascii_case("Gateway");
            return;
        };

        let gateway = match objects.get(parent).map(|object| &object.spec) {
            Some(Spec::ListenerSet(set)) => &set.parent.id,
            Some(_) | None => &parent.id,
        };
        let key = Key { kind: Kind::Gateway, id: gateway.clone() };
        self.is_unknown |= objects.get(parent).is_none() || objects.get(&key).is_none();
        self.named.push(key.id);
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_unknown && self.named.is_empty()
    }

    pub(super) fn has(&self, gateway: &ObjectName) -> bool {
        self.is_unknown || self.named.contains(gateway)
    }
}

/// Whether a route may close requests on a listener. It needs the same consent as to attach, or any
/// namespace could close the hosts of others.
pub(super) fn may_close(route: &Key, parent: &Parent, slot: &Slot, state: &ClusterState) -> bool {
    slot.listener.is_some()
        && slot.kinds.contains(&route.kind)
        && admits(&slot.spec.route_namespaces, &parent.object.key.id, &route.id, state)
}

/// Returns the stand-ins for the matches of a route's protected rules.
pub(super) fn entries(
    (parsed, spec): (&Parsed, &api::Route),
    protections: &Protections,
) -> Arc<[Entry]> {
    let mut entries = Vec::new();
    for (written, own) in spec.rules.iter().zip(&parsed.rules) {
        if !protections.guard(&parsed.object.key, written) {
            continue;
        }

        let rule = Arc::new(closed_rule(written, own));
        let selectors = own.selectors.iter().chain(&own.widened).cloned();
        entries.extend(selectors.map(|selector| Entry { selector, rule: Arc::clone(&rule) }));
    }
    entries.into()
}

fn closed_rule(written: &api::Rule, parsed: &ParsedRule) -> Rule {
    let share = |target: Option<ObjectName>| {
        let backend = Arc::new(Backend::new("", Targets::NotFound, Protocol::default()));
        let resources = Arc::new(Resources { target, ..Resources::default() });
        let route = Route::new("".into(), Arc::clone(&parsed.policy), backend, resources);
        (1, Route { fault: Some(REASON.into()), ..route })
    };

    let targets = written.backends.iter().map(|backend| Some(backend.target.id.clone()));
    let mut shares = Vec::from_iter(targets.map(share));
    if shares.is_empty() {
        shares.push(share(None));
    }
    Rule { name: Arc::clone(&parsed.name), shares: shares.into() }
}
