//! The conditions of a Gateway, its ListenerSets and their listeners.

use super::parents::{Gateway, Parent};
use super::ports::{PENDING, Reach, UNAVAILABLE};
use super::slot::Slot;
use super::status::{Condition, ListenerStatus, Outcome, Problem, Status};

/// Why a listener serves no traffic.
struct Health<'s> {
    slot: &'s Slot,
    /// Why it is not accepted.
    rejection: Option<Problem>,
    /// The same, or else another fault of its configuration.
    fault: Option<Problem>,
    /// What a listener without a fault waits for.
    delay: Option<Problem>,
}

impl<'s> Health<'s> {
    fn new(slot: &'s Slot, gateway: &Gateway, reach: &Reach) -> Self {
        let of_port = reach.ports.get(&slot.port()).and_then(|bound| bound.as_ref().err());
        let unavailable = of_port.filter(|problem| problem.reason == UNAVAILABLE);
        let rejection = slot.conflict.as_ref().or(slot.rejection.as_ref()).or(unavailable).cloned();
        let rejected =
            rejection.iter().chain(&gateway.rejection).next().map(|problem| &problem.message);
        let invalid = rejected.or_else(|| slot.listener.as_ref()?.settings.fault.as_ref());
        let fault = slot.conflict.clone().or_else(|| Some(Problem::new("Invalid", invalid?)));
        let delay = reach.address_problem.as_ref().or(of_port).filter(|_| fault.is_none());
        Self {
            slot,
            rejection,
            fault,
            delay: delay.map(|problem| Problem::new(PENDING, &problem.message)),
        }
    }

    fn status(&self) -> ListenerStatus {
        let Slot { spec, kinds, conflict, unresolved, overlap, attached_routes, .. } = self.slot;
        let none = Problem::new("NoConflicts", "");
        let mut conditions = vec![
            Condition::unless("Accepted", self.rejection.as_ref()),
            Condition::unless("ResolvedRefs", unresolved.as_ref()),
            Condition::unless("Programmed", self.fault.as_ref().or(self.delay.as_ref())),
            Condition::new("Conflicted", conflict.is_some(), conflict.as_ref().unwrap_or(&none)),
        ];
        conditions.extend(
            overlap.iter().map(|overlap| Condition::new("OverlappingTLSConfig", true, overlap)),
        );
        let supported_kinds = kinds.iter().map(|kind| kind.as_str().into()).collect();
        ListenerStatus {
            name: spec.name.to_string(),
            attached_routes: *attached_routes,
            supported_kinds,
            conditions,
        }
    }
}

/// Returns the outcomes of a Gateway and of its ListenerSets.
pub(super) fn outcomes<'g>(gateway: &'g Gateway, reach: Reach) -> Vec<Outcome> {
    let health = |parent: &'g Parent| {
        Vec::from_iter(parent.slots.iter().map(|slot| Health::new(slot, gateway, &reach)))
    };
    let all = Vec::from_iter(gateway.parents.iter().map(health));
    let status = |listeners: &[Health<'_>], conditions| Status {
        conditions,
        listeners: listeners.iter().map(Health::status).collect(),
        ..Status::default()
    };
    let mut outcomes = Vec::new();
    for (set, listeners) in gateway.parents.iter().zip(&all).skip(1) {
        let unserved = unserved(listeners.iter(), "ListenersNotValid");
        let conditions = vec![
            accepted(listeners, |listener| listener.fault.is_some()),
            Condition::unless("Programmed", unserved.as_ref()),
        ];
        outcomes.push(Outcome::new(&set.object, status(listeners, conditions)));
    }
    let own = status(&all[0], gateway_conditions(gateway, &all, &reach));
    let attached_listener_sets =
        all[1..].iter().filter(|set| set.iter().any(|listener| listener.fault.is_none())).count();
    let own = Status {
        addresses: reach.addresses,
        warnings: reach.warnings,
        attached_listener_sets,
        ..own
    };
    outcomes.push(Outcome {
        ports: reach.service_ports,
        ..Outcome::new(&gateway.parents[0].object, own)
    });
    outcomes
}

fn gateway_conditions(gateway: &Gateway, all: &[Vec<Health<'_>>], reach: &Reach) -> Vec<Condition> {
    let (accepted, unserved) = match &gateway.rejection {
        Some(problem) => (
            Condition::unless("Accepted", Some(problem)),
            Some(Problem::new("Invalid", &problem.message)),
        ),
        None => {
            let unserved = unserved(all.iter().flatten(), "Invalid");
            let of_address = reach.address_problem.clone().filter(|_| !reach.ports.is_empty());
            (accepted(&all[0], |listener| listener.rejection.is_some()), of_address.or(unserved))
        }
    };
    let of_listeners =
        || referral("ListenersNotResolved", &all[0], |listener| listener.slot.unresolved.is_some());
    let unresolved = gateway.identity.clone().err().or_else(of_listeners);
    let mut conditions = vec![
        accepted,
        Condition::unless("ResolvedRefs", unresolved.as_ref()),
        Condition::unless("Programmed", unserved.as_ref()),
    ];
    let of_ports = gateway.spec.port_validations.iter().flat_map(|(_, validation)| validation);
    if of_ports.chain(&gateway.spec.default_validation).any(|validation| validation.is_optional) {
        let problem =
            Problem::new("ConfigurationChanged", "clients without a valid certificate are served");
        conditions.push(Condition::new("InsecureFrontendValidationMode", true, &problem));
    }
    conditions
}

/// An object is accepted if any of its listeners is valid.
fn accepted(listeners: &[Health<'_>], is_invalid: fn(&Health<'_>) -> bool) -> Condition {
    let problem = referral("ListenersNotValid", listeners, is_invalid);
    Condition {
        status: !listeners.iter().all(is_invalid),
        ..Condition::unless("Accepted", problem.as_ref())
    }
}

/// Returns a problem that names the affected listeners, if there are any.
fn referral(
    reason: &'static str,
    listeners: &[Health<'_>],
    is_affected: fn(&Health<'_>) -> bool,
) -> Option<Problem> {
    let names = Vec::from_iter(
        listeners
            .iter()
            .filter(|listener| is_affected(listener))
            .map(|listener| &*listener.slot.spec.name),
    );
    (!names.is_empty())
        .then(|| Problem::new(reason, format!("see these listeners: {}", names.join(", "))))
}

/// An object is programmed if it has valid listeners, and all of those serve traffic.
fn unserved<'s>(
    listeners: impl Iterator<Item = &'s Health<'s>>,
    reason: &'static str,
) -> Option<Problem> {
    let mut valid = listeners.filter(|listener| listener.fault.is_none()).peekable();
    if valid.peek().is_none() {
        return Some(Problem::new(reason, "no listener is valid"));
    }
    valid.find_map(|listener| listener.delay.clone())
}
