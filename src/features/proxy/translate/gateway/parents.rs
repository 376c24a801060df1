//! GatewayClasses, and the Gateways and ListenerSets that routes can attach to.

use std::sync::Arc;

use foldhash::HashMap;
use objects::cluster::gateway::{self as api, Address, GROUP, Key, Kind, Namespaces, Object, Spec};
use objects::cluster::{ClusterState, ObjectName};

use super::conflicts::{Claims, mark_overlaps};
use super::resolve::Resolver;
use super::slot::Slot;
use super::status::{Condition, Outcome, Problem, Status};
use crate::routing::certificates::Identity;
use crate::routing::class::Class;
use crate::routing::tls::Same;
use crate::translate::objects::GatewayObjects;
use crate::translate::options::Binding;

/// The `controllerName` of the GatewayClasses that the proxy serves.
pub const CONTROLLER: &str = "weft.io/gateway";

/// The GatewayClass that needs no manifest.
pub const CLASS: &str = "weft";

/// The served Gateways, oldest first.
#[derive(Debug, Default)]
pub(super) struct Parents {
    pub(super) gateways: Vec<Gateway>,
    /// For each parent, the index of its Gateway and its index there.
    pub(super) index: HashMap<Key, (usize, usize)>,
}

#[derive(Debug)]
pub(super) struct Gateway {
    pub(super) spec: api::Gateway,
    /// The Gateway itself, followed by its ListenerSets, oldest first.
    pub(super) parents: Vec<Parent>,
    /// The certificate that backends get.
    pub(super) identity: Result<Option<Arc<Identity>>, Problem>,
    pub(super) rejection: Option<Problem>,
    claims: Claims,
}

#[derive(Debug)]
pub(super) struct Parent {
    pub(super) object: Arc<Object>,
    pub(super) slots: Vec<Slot>,
}

/// How the listeners of a parent have changed. An edited listener is removed and added.
#[derive(Debug)]
pub(super) struct ListenerEdit {
    /// The new index of each previous listener, unless it was removed.
    pub(super) indexes: Vec<Option<usize>>,
    pub(super) added: Vec<api::Listener>,
}

impl Parent {
    fn inherit(&mut self, old: Vec<Slot>) -> ListenerEdit {
        let mut unmatched = Vec::from_iter(self.slots.iter_mut().enumerate());
        let hand_over = |old: Slot| {
            let (ix, new) =
                unmatched.remove(unmatched.iter().position(|(_, new)| new.is_like(&old))?);
            new.inherit(old);
            Some(ix)
        };
        let indexes = old.into_iter().map(hand_over).collect();
        ListenerEdit {
            indexes,
            added: unmatched.into_iter().map(|(_, new)| new.spec.clone()).collect(),
        }
    }
}

impl Gateway {
    pub(super) fn id(&self) -> &ObjectName {
        &self.parents[0].object.key.id
    }

    pub(super) fn slots_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.parents.iter_mut().flat_map(|parent| &mut parent.slots)
    }

    fn add(
        &mut self,
        (object, listeners): (&Arc<Object>, &[api::Listener]),
        class: &Arc<Class>,
        resolver: &mut Resolver<'_>,
    ) {
        let own = &self.parents.first().map_or(object, |own| &own.object).key;
        let slot = |spec: &api::Listener| {
            let validation = self.spec.validation(spec).map(|validation| (own, validation));
            Slot::new((&object.key, spec), validation, class, resolver)
        };
        let mut slots: Vec<Slot> = listeners.iter().map(slot).collect();
        self.claims.add(&mut slots);
        self.parents.push(Parent { object: Arc::clone(object), slots });
    }

    fn refusal_of(&self, set: &Object, state: &ClusterState) -> Option<Problem> {
        let id = self.id();
        if !admits(&self.spec.allowed_listeners, id, &set.key.id, state) {
            Some(Problem::new(
                "NotAllowed",
                format!("allowedListeners of Gateway {id} does not include this namespace"),
            ))
        } else if self.rejection.is_some() {
            Some(Problem::new("ParentNotAccepted", format!("Gateway {id} is not accepted")))
        } else {
            Problem::of_invalid(set)
        }
    }
}

impl Parents {
    /// Also returns the outcomes of the classes, and of the objects that do not become parents.
    pub(super) fn new(
        class: &Arc<Class>,
        binding: Binding,
        resolver: &mut Resolver<'_>,
    ) -> (Self, Vec<Outcome>) {
        let (objects, mut all) = (&resolver.objects.gateways, Self::default());
        let classes = objects.by_age(Kind::GatewayClass).into_iter();
        let mut outcomes =
            Vec::from_iter(classes.map(|object| Outcome::new(object, class_status(object))));
        for object in objects.by_age(Kind::Gateway) {
            let Spec::Gateway(spec) = &object.spec else { continue };
            let Some(of_class) = class_verdict(&spec.class, objects) else {
                let why = format!(
                    "the class {} is not served; use {CLASS}, or a GatewayClass for {CONTROLLER}",
                    spec.class
                );
                outcomes.push(Outcome::new(object, Status::skipped(why)));
                continue;
            };
            let identity = spec
                .client_certificate
                .as_ref()
                .map(|to| resolver.identity(&object.key, to, "InvalidClientCertificateRef"));
            let mut gateway = Gateway {
                spec: (**spec).clone(),
                parents: Vec::new(),
                identity: identity.transpose(),
                rejection: Problem::of_invalid(object)
                    .or_else(|| of_class.err())
                    .or_else(|| rejection(spec, binding)),
                claims: Claims::default(),
            };
            gateway.add((object, &spec.listeners), class, resolver);
            all.index.insert(object.key.clone(), (all.gateways.len(), 0));
            all.gateways.push(gateway);
        }
        for object in objects.by_age(Kind::ListenerSet) {
            outcomes.extend(
                all.add_set(object, class, resolver).map(|status| Outcome::new(object, status)),
            );
        }
        all.gateways.iter_mut().for_each(|gateway| mark_overlaps(gateway.slots_mut()));
        (all, outcomes)
    }

    /// Takes over the routes of the listeners for which nothing has changed that concerns routes.
    /// A parent that is missing from the result has kept none.
    pub(super) fn inherit(&mut self, old: Self) -> HashMap<Key, ListenerEdit> {
        let identity =
            |gateway: &Gateway| gateway.identity.clone().map(|identity| identity.map(Same));
        let mut edits = HashMap::default();
        for gateway in old.gateways {
            let old_identity = identity(&gateway);
            for Parent { object, slots } in gateway.parents {
                if let Some(&(gateway_ix, parent_ix)) = self.index.get(&object.key)
                    && identity(&self.gateways[gateway_ix]) == old_identity
                {
                    edits.insert(
                        object.key.clone(),
                        self.gateways[gateway_ix].parents[parent_ix].inherit(slots),
                    );
                }
            }
        }
        edits
    }

    /// Adds a ListenerSet to its Gateway, or returns the status that says why not.
    fn add_set(
        &mut self,
        object: &Arc<Object>,
        class: &Arc<Class>,
        resolver: &mut Resolver<'_>,
    ) -> Option<Status> {
        let Spec::ListenerSet(spec) = &object.spec else { return None };
        let parent = Key { kind: Kind::Gateway, id: spec.parent.id.clone() };
        let Some(&(ix, _)) = self.index.get(&parent).filter(|_| spec.parent.is(GROUP, "Gateway"))
        else {
            return Some(Status::skipped(format!(
                "{} does not exist or is not served",
                spec.parent
            )));
        };
        let gateway = &mut self.gateways[ix];
        if let Some(problem) = gateway.refusal_of(object, &resolver.objects.state) {
            let conditions =
                ["Accepted", "Programmed"].map(|kind| Condition::unless(kind, Some(&problem)));
            return Some(Status { conditions: conditions.into(), ..Status::default() });
        }
        self.index.insert(object.key.clone(), (ix, gateway.parents.len()));
        gateway.add((object, &spec.listeners), class, resolver);
        None
    }
}

/// Whether `owner` lets `other` attach.
pub(super) fn admits(
    allowed: &Namespaces,
    owner: &ObjectName,
    other: &ObjectName,
    state: &ClusterState,
) -> bool {
    match allowed {
        Namespaces::None => false,
        Namespaces::Same => owner.namespace == other.namespace,
        Namespaces::All => true,
        Namespaces::Selector(selector) => {
            selector.selects(&state.namespace_labels(&other.namespace))
        }
    }
}

/// Returns whether the named class is accepted, or `None` if it is not this controller's.
fn class_verdict(name: &str, objects: &GatewayObjects) -> Option<Result<(), Problem>> {
    let class = objects.get(&Key { kind: Kind::GatewayClass, id: ObjectName::new("", name) });
    class.map_or_else(|| (name == CLASS).then_some(Ok(())), |class| verdict_on(class))
}

fn verdict_on(class: &Object) -> Option<Result<(), Problem>> {
    let Spec::Class(spec) = &class.spec else { return None };
    let problem = Problem::of_invalid(class)
        .or_else(|| spec.has_parameters.then(|| no_parameters(&class.key.to_string())));
    (*spec.controller == *CONTROLLER).then(|| problem.map_or(Ok(()), Err))
}

fn class_status(class: &Object) -> Status {
    match verdict_on(class) {
        Some(verdict) => Status {
            conditions: vec![Condition::unless("Accepted", verdict.err().as_ref())],
            ..Status::default()
        },
        None => Status::skipped(format!("its controller is not {CONTROLLER}")),
    }
}

fn no_parameters(owner: &str) -> Problem {
    Problem::new(
        "InvalidParameters",
        format!("Weft takes no parameters; remove parametersRef from {owner}"),
    )
}

fn rejection(spec: &api::Gateway, binding: Binding) -> Option<Problem> {
    let has_static = spec.addresses.iter().any(|address| *address != Address::Any);
    let has_ranges =
        spec.annotations.iter().any(|(name, _)| name.ends_with("/load-balancer-source-ranges"));
    let why = match binding {
        Binding::Node { .. } if has_ranges => {
            return Some(Problem::new(
                "Invalid",
                "without Kubernetes, source ranges are not enforced; use the host's firewall instead",
            ));
        }
        _ if spec.has_parameters => return Some(no_parameters("spec.infrastructure")),
        _ if spec.addresses.contains(&Address::Unsupported) => {
            "only addresses of the type IPAddress are supported"
        }
        Binding::Node { .. } if has_static => {
            "without Kubernetes, Gateways listen on the proxy's address; remove spec.addresses"
        }
        Binding::Node { .. } | Binding::Offline | Binding::Services => return None,
    };
    Some(Problem::new("UnsupportedAddress", why))
}
