//! The attachment of a route to the listeners of its parents.

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use objects::cluster::gateway::{
    self as api, GROUP, Key, Kind, ListenerProtocol, ParentRef, Protection, Spec,
};
use objects::cluster::parse::ingress::UNKNOWN_HOST;
use objects::cluster::{ClusterState, ObjectName};

use super::closures::{self, Missed};
use super::parents::{ListenerEdit, Parent, Parents, admits};
use super::parsed::Parsed;
use super::resolve::Resolver;
use super::rules::Rules;
use super::status::{Condition, ParentStatus, Problem, Status};
use super::tls_policies::TlsPolicies;
use crate::routing::listener::covering_keys;
use crate::routing::table::host_key;

/// A route, and where it is attached.
#[derive(Debug)]
pub(super) struct Attachment {
    pub(super) parsed: Parsed,
    /// The Services that it depends on.
    pub(super) services: Box<[ObjectName]>,
    places: Vec<Place>,
    /// Whether a parent has no listener for it, or it has stand-ins. Both depend on all listeners.
    is_refused: bool,
}

#[derive(Debug)]
struct Place {
    parent: Key,
    /// The index of the parent's listener.
    slot: usize,
    hosts: HostKeys,
    /// Whether the listener has only [stand-ins](closures) for these hosts.
    is_closure: bool,
}

type HostKeys = Box<[Arc<str>]>;

impl Attachment {
    /// Attaches a route. An invalid one is attached too, in order to reject its requests.
    pub(super) fn new(
        (parsed, spec): (Parsed, &api::Route),
        parents: &mut Parents,
        policies: &TlsPolicies,
        resolver: &mut Resolver<'_>,
    ) -> (Self, Status) {
        let mut attachment =
            Self { parsed, services: Box::default(), places: Vec::new(), is_refused: false };
        let (mut status, mut foreign) = (Status::default(), None);
        let mut missed = Missed::new(spec);
        for reference in &spec.parents {
            let target = &reference.target;
            let key = parent_key(reference);
            let object = key.as_ref().and_then(|key| resolver.objects.gateways.get(key));
            let at = key.as_ref().and_then(|key| parents.index.get(key)).copied();
            let route = (&attachment.parsed.object.key, spec);
            let is_placed = at.is_some_and(|(gateway, parent)| {
                let parent = &parents.gateways[gateway].parents[parent];
                takes_all(parent, route, reference, &resolver.objects.state)
            });
            if !is_placed {
                missed.add(reference, key.as_ref(), &resolver.objects.gateways);
            }

            let is_served = |id: &ObjectName| {
                parents.index.contains_key(&Key { kind: Kind::Gateway, id: id.clone() })
            };
            let conditions = match (at, object.map(|object| &object.spec)) {
                (Some(at), _) => attachment.add(
                    (spec, reference),
                    (parents, at),
                    (policies, resolver),
                    &mut status.warnings,
                ),
                (None, Some(Spec::ListenerSet(set))) if is_served(&set.parent.id) => {
                    let problem =
                        Problem::new("NoMatchingParent", format!("{target} is not accepted"));
                    vec![Condition::unless("Accepted", Some(&problem))]
                }
                (None, None) if key.is_some() => {
                    status.warnings.push(format!("not attached to {target}, which does not exist"));
                    continue;
                }
                (None, _) => {
                    foreign = Some(format!("{target} is not served"));
                    continue;
                }
            };
            status.parents.push(ParentStatus::new(reference, conditions));
        }
        status.warnings.extend(spec.parents.is_empty().then(|| "it has no parentRefs".to_owned()));
        if attachment.parsed.object.key.kind.is_http() && !missed.is_empty() {
            attachment.close(spec, &missed, (parents, resolver), &mut status.warnings);
        }
        status.skipped =
            foreign.filter(|_| status.parents.is_empty() && status.warnings.is_empty());
        status.parents.shrink_to_fit();
        attachment.places.shrink_to_fit();
        attachment.services = std::mem::take(&mut resolver.used).into_iter().collect();
        (attachment, status)
    }

    /// Attaches the route to one parent, and returns the conditions for it.
    fn add(
        &mut self,
        (spec, reference): (&api::Route, &ParentRef),
        (parents, (gateway_ix, parent_ix)): (&mut Parents, (usize, usize)),
        (policies, resolver): (&TlsPolicies, &mut Resolver<'_>),
        warnings: &mut Vec<String>,
    ) -> Vec<Condition> {
        let (parsed, gateway) = (&self.parsed, &mut parents.gateways[gateway_ix]);
        let protections = resolver.protections;
        let class = ObjectName::new("", Arc::clone(&gateway.spec.class));
        let mut of_gateway = protections.of(Kind::GatewayClass.as_str(), &class, "");
        if parent_ix > 0 {
            of_gateway.extend(protections.of(Kind::Gateway.as_str(), gateway.id(), ""));
        }

        let (route, parent, rejection) =
            (&parsed.object.key, &mut gateway.parents[parent_ix], parsed.rejection());
        let selected = select(parent, (route, spec), reference, &resolver.objects.state);
        let (identity, mut unresolved) = (&gateway.identity, None);
        let mut resolve = |is_decrypted: bool, inherited: &[&Protection]| {
            Rules {
                resolver,
                route,
                policies,
                identity,
                is_decrypted,
                inherited,
                unresolved: &mut unresolved,
                warnings,
            }
            .entries(spec, parsed)
        };
        let usual = resolve(route.kind.is_http(), &[]);
        for (slot_ix, hosts) in selected.iter().flatten() {
            let slot = &mut parent.slots[*slot_ix];
            // Two references may select the same listener.
            if self.hosts_on(&parent.object.key, *slot_ix).is_none() {
                let Key { kind, id } = &parent.object.key;
                let mut inherited = protections.of(kind.as_str(), id, &slot.spec.name);
                inherited.extend(&of_gateway);

                let terminates = slot.spec.protocol == Some(ListenerProtocol::TlsTerminate);
                let own = (terminates || !inherited.is_empty())
                    .then(|| resolve(terminates || route.kind.is_http(), &inherited));
                slot.attach(&parsed.object, hosts, own.as_ref().unwrap_or(&usual));
                slot.attached_routes += usize::from(rejection.is_none());
                self.places.push(Place {
                    parent: parent.object.key.clone(),
                    slot: *slot_ix,
                    hosts: hosts.clone(),
                    is_closure: false,
                });
            }
        }
        self.is_refused |= selected.is_err();
        let rejection = rejection.or_else(|| selected.err());
        let mut conditions = vec![
            Condition::unless("Accepted", rejection.as_ref()),
            Condition::unless("ResolvedRefs", unresolved.as_ref()),
        ];
        let dropped = Vec::from_iter(parsed.problems().map(|problem| problem.message.as_str()));
        if rejection.is_none() && !dropped.is_empty() {
            let problem =
                Problem::new("UnsupportedValue", format!("Dropped Rule {}", dropped.join("; ")));
            conditions.push(Condition::new("PartiallyInvalid", true, &problem));
        }
        conditions
    }

    /// Closes the requests of the route's protected rules on the listeners that it has missed.
    fn close(
        &mut self,
        spec: &api::Route,
        missed: &Missed,
        (parents, resolver): (&mut Parents, &Resolver<'_>),
        warnings: &mut Vec<String>,
    ) {
        let entries = closures::entries((&self.parsed, spec), resolver.protections);
        if entries.is_empty() {
            return;
        }
        self.is_refused = true;

        let route = Arc::clone(&self.parsed.object);
        let names = [&spec.hostnames[..], &spec.meant_hostnames].concat();
        let gateways = parents.gateways.iter_mut().filter(|gateway| missed.has(gateway.id()));
        for parent in gateways.flat_map(|gateway| &mut gateway.parents) {
            let key = parent.object.key.clone();
            for ix in 0..parent.slots.len() {
                let slot = &parent.slots[ix];
                let attached = self.hosts_on(&key, ix).unwrap_or_default();
                let mut hosts = intersection(&slot.spec.hostname, &names).into_vec();
                hosts.retain(|host| !attached.contains(host));
                if hosts.is_empty()
                    || !closures::may_close(&route.key, parent, slot, &resolver.objects.state)
                {
                    continue;
                }

                warnings.push(format!(
                    "the requests of its protected rules get 500 on the listener {}/{}",
                    key.id, slot.spec.name
                ));
                parent.slots[ix].attach(&route, &hosts, &entries);
                let hosts = hosts.into();
                self.places.push(Place { parent: key.clone(), slot: ix, hosts, is_closure: true });
            }
        }
    }

    /// Returns the route's host keys on a listener, if it is there.
    fn hosts_on(&self, parent: &Key, slot: usize) -> Option<&[Arc<str>]> {
        let place = self.places.iter().find(|place| place.parent == *parent && place.slot == slot);
        place.map(|place| &*place.hosts)
    }

    pub(super) fn detach(&self, parents: &mut Parents) {
        for Place { parent: key, slot, hosts, is_closure } in &self.places {
            let (gateway, parent) = &parents.index[key];
            let slot = &mut parents.gateways[*gateway].parents[*parent].slots[*slot];
            slot.detach(&self.parsed.object, hosts);
            slot.attached_routes -= usize::from(!is_closure && self.parsed.rejection().is_none());
        }
    }

    /// Follows its listeners to their new indexes. Returns whether it must be attached again.
    pub(super) fn follow(&mut self, edits: &HashMap<Key, ListenerEdit>) -> bool {
        let Spec::Route(spec) = &self.parsed.object.spec else { return false };
        let count = self.places.len();
        self.places.retain_mut(|Place { parent, slot, .. }| {
            edits.get(parent).and_then(|edit| edit.indexes[*slot]).map(|new| *slot = new).is_some()
        });
        let is_affected = |reference: &ParentRef| {
            let may_take = |listener: &api::Listener| {
                is_named(reference, listener)
                    && !intersection(&listener.hostname, &spec.hostnames).is_empty()
            };
            parent_key(reference).is_some_and(|key| {
                edits.get(&key).is_none_or(|edit| edit.added.iter().any(may_take))
            })
        };
        self.is_refused || self.places.len() < count || spec.parents.iter().any(is_affected)
    }

    pub(super) fn gateways<'p>(
        &self,
        parents: &'p Parents,
    ) -> impl Iterator<Item = &'p ObjectName> {
        let attached = self.places.iter().filter(|place| !place.is_closure);
        attached.map(|place| parents.gateways[parents.index[&place.parent].0].id())
    }
}

fn parent_key(ParentRef { target, .. }: &ParentRef) -> Option<Key> {
    let kind = Kind::named(&target.kind)
        .filter(|kind| matches!(kind, Kind::Gateway | Kind::ListenerSet))?;
    (*target.group == *GROUP).then(|| Key { kind, id: target.id.clone() })
}

fn is_named(ParentRef { section, port, .. }: &ParentRef, listener: &api::Listener) -> bool {
    section.as_ref().is_none_or(|name| *name == listener.name)
        && port.is_none_or(|port| port == listener.port)
}

/// Whether a parent takes the route for all its hosts, on listeners that have not lost a conflict.
fn takes_all(
    parent: &Parent,
    (route, spec): (&Key, &api::Route),
    reference: &ParentRef,
    state: &ClusterState,
) -> bool {
    let selected = select(parent, (route, spec), reference, state);
    spec.meant_hostnames.is_empty()
        && selected.is_ok_and(|all| all.iter().all(|(ix, _)| parent.slots[*ix].listener.is_some()))
}

/// Returns the indexes of the listeners that take the route, each with the route's host keys there.
fn select(
    parent: &Parent,
    (route, spec): (&Key, &api::Route),
    reference: &ParentRef,
    state: &ClusterState,
) -> Result<Vec<(usize, HostKeys)>, Problem> {
    let mut slots = Vec::from_iter(parent.slots.iter().enumerate());
    let mut narrow = |keeps: &dyn Fn(&api::Listener, &[Kind]) -> bool, reason, message: &str| {
        slots.retain(|(_, slot)| keeps(&slot.spec, &slot.kinds));
        if slots.is_empty() { Err(Problem::new(reason, message)) } else { Ok(()) }
    };
    narrow(
        &|listener, _| is_named(reference, listener),
        "NoMatchingParent",
        "no listener has the sectionName and port of the parentRef",
    )?;
    narrow(
        &|_, kinds| kinds.contains(&route.kind),
        "NotAllowedByListeners",
        "no listener takes this kind of route",
    )?;
    narrow(
        &|listener, _| admits(&listener.route_namespaces, &reference.target.id, &route.id, state),
        "NotAllowedByListeners",
        "no listener takes routes from this namespace; see its allowedRoutes.namespaces",
    )?;
    let hosts = |listener: &api::Listener| intersection(&listener.hostname, &spec.hostnames);
    narrow(
        &|listener, _| !hosts(listener).is_empty(),
        "NoMatchingListenerHostname",
        "no listener has one of the route's host names",
    )?;
    Ok(slots.into_iter().map(|(ix, slot)| (ix, hosts(&slot.spec))).collect())
}

/// Returns the keys of the names that both a listener and a route cover.
fn intersection(listener: &str, route: &[Arc<str>]) -> HostKeys {
    let covers = |wide: &str, narrow: &str| covering_keys(narrow).any(|key| key == wide);
    let listener = host_key(listener);
    let common = route.iter().map(|name| host_key(name)).filter_map(|own| {
        if own == UNKNOWN_HOST || covers(listener, own) {
            Some(own)
        } else {
            covers(own, listener).then_some(listener)
        }
    });
    BTreeSet::from_iter(common).into_iter().map(Arc::from).collect()
}
