//! Translation of Gateway API objects into the route table and their statuses. No I/O.
//!
//! Listeners and policies are few, and are rebuilt together. Routes are many, so only those that a
//! change may affect are attached again.

mod attach;
mod closures;
mod conditions;
mod conflicts;
mod matches;
mod parents;
mod parsed;
mod ports;
mod resolve;
mod rules;
mod slot;
mod status;
mod tls_policies;

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use objects::cluster::gateway::{Key, Kind, Spec};
use objects::cluster::{Delta, ObjectName};

use self::attach::Attachment;
use self::parents::Parents;
pub use self::parents::{CLASS, CONTROLLER};
use self::parsed::Parsed;
use self::ports::Layout;
use self::resolve::Resolver;
pub use self::status::{Condition, ListenerStatus, Outcome, ParentStatus, Status};
use self::tls_policies::TlsPolicies;
use super::objects::Objects;
use super::options::Binding;
use super::protections::{Ignored, Protections};
use super::references::References;
use crate::routing::class::Class;
use crate::routing::listener::Gateways;
use crate::routing::port::Port;
use crate::routing::route::SharedMap;

#[derive(Debug, Default)]
pub(super) struct GatewayCompiler {
    pub(super) outcomes: Outcomes,
    parents: Parents,
    policies: TlsPolicies,
    /// The Secrets and ConfigMaps that those two depend on.
    inputs: BTreeSet<ObjectName>,
    protections: Arc<Protections>,
    needs_rebuild: bool,
    /// Whether a Gateway waits for a port of any other Service.
    has_rival: bool,
    routes: HashMap<Key, Attachment>,
    /// Each Service with each route that names it.
    users: BTreeSet<(ObjectName, Key)>,
    stale_routes: BTreeSet<Key>,
}

/// The outcome of each object but ReferenceGrants, which have no status.
#[derive(Debug, Clone, Default)]
pub struct Outcomes(SharedMap<Key, Arc<Outcome>>);

impl Outcomes {
    /// Looks up an outcome. It is the same allocation for as long as it is unchanged.
    pub fn get(&self, key: &Key) -> Option<&Arc<Outcome>> {
        self.0.get(key)
    }

    /// Returns all in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Outcome>> {
        self.0.values()
    }

    fn set(&mut self, new: Outcome) {
        let is_same = |old: &Arc<Outcome>| {
            Arc::ptr_eq(&old.object, &new.object)
                && old.status == new.status
                && old.ports == new.ports
        };
        if !self.get(&new.object.key).is_some_and(is_same) {
            self.0.insert_mut(new.object.key.clone(), Arc::new(new));
        }
    }
}

impl GatewayCompiler {
    /// Returns whether the table is now out of date.
    pub(super) fn notice(&mut self, delta: &Delta) -> bool {
        if !delta.namespaces.is_empty() && !self.parents.gateways.is_empty() {
            self.needs_rebuild = true;
            self.stale_routes.extend(
                self.routes
                    .keys()
                    .filter(|route| delta.namespaces.contains(&route.id.namespace))
                    .cloned(),
            );
        }
        delta.secrets.iter().for_each(|id| self.notice_input(id));
        self.stale_routes
            .extend(delta.services.iter().flat_map(|id| users_of(&self.users, id)).cloned());
        self.needs_rebuild
            || !self.stale_routes.is_empty()
            || (self.has_rival && !delta.services.is_empty())
    }

    /// Takes note of a changed Secret or ConfigMap.
    pub(super) fn notice_input(&mut self, id: &ObjectName) {
        self.needs_rebuild |= self.inputs.contains(id);
    }

    /// Returns the Gateways' part of the table, and the ports that the proxy must open for it.
    pub(super) fn compile(
        &mut self,
        objects: &mut Objects,
        references: &mut References,
        class: &Arc<Class>,
        binding: Binding,
        ignored: &Ignored,
    ) -> (Gateways, BTreeSet<Port>) {
        if let Some(all) = objects.gateways.take_protections() {
            self.protections = Arc::new(Protections::new(all, ignored.clone()));
            self.stale_routes.extend(self.routes.keys().cloned());
        }

        for key in objects.gateways.take_changed() {
            self.outcomes.0.remove_mut(&key);
            self.needs_rebuild |= !key.kind.is_route();
            if key.kind == Kind::ReferenceGrant {
                let needs_it = |(service, route): &&(ObjectName, Key)| {
                    service.namespace == key.id.namespace && route.id.namespace != key.id.namespace
                };
                self.stale_routes
                    .extend(self.users.iter().filter(needs_it).map(|(_, route)| route.clone()));
            }
            self.stale_routes.extend(key.kind.is_route().then_some(key));
        }
        let protections = Arc::clone(&self.protections);
        let mut resolver =
            Resolver { objects, references, protections: &protections, used: BTreeSet::new() };
        if std::mem::take(&mut self.needs_rebuild) {
            self.rebuild(class, binding, &mut resolver);
        }
        for key in std::mem::take(&mut self.stale_routes) {
            self.attach(key, class, &mut resolver);
        }
        let mut layout = Layout {
            binding,
            objects: &objects.gateways,
            state: &objects.state,
            has_rival: false,
            table: Gateways::default(),
            wanted: BTreeSet::new(),
        };
        for gateway in &mut self.parents.gateways {
            gateway.slots_mut().for_each(|slot| slot.refresh());
            conditions::outcomes(gateway, layout.add(gateway))
                .into_iter()
                .for_each(|outcome| self.outcomes.set(outcome));
        }
        let gateways_of = |service: &ObjectName| {
            users_of(&self.users, service)
                .flat_map(|route| self.routes[route].gateways(&self.parents))
                .cloned()
                .collect()
        };
        self.policies
            .outcomes(&objects.state, gateways_of)
            .for_each(|outcome| self.outcomes.set(outcome));
        self.has_rival = layout.has_rival;
        (layout.table, layout.wanted)
    }

    /// Rebuilds the parents and policies, and marks the routes that this affects.
    fn rebuild(&mut self, class: &Arc<Class>, binding: Binding, resolver: &mut Resolver<'_>) {
        let (mut parents, outcomes) = Parents::new(class, binding, resolver);
        outcomes.into_iter().for_each(|outcome| self.outcomes.set(outcome));
        let edits = parents.inherit(std::mem::take(&mut self.parents));
        for (key, attachment) in &mut self.routes {
            self.stale_routes.extend(attachment.follow(&edits).then(|| key.clone()));
        }
        let policies = TlsPolicies::new(resolver);
        self.stale_routes.extend(
            policies
                .changes(&self.policies)
                .flat_map(|service| users_of(&self.users, service))
                .cloned(),
        );
        (self.parents, self.policies, self.inputs) =
            (parents, policies, std::mem::take(&mut resolver.used));
    }

    /// Replaces or removes the attachment of a route.
    fn attach(&mut self, key: Key, class: &Arc<Class>, resolver: &mut Resolver<'_>) {
        let known = self.routes.remove(&key).map(|old| {
            old.detach(&mut self.parents);
            for service in old.services {
                self.users.remove(&(service, key.clone()));
            }
            old.parsed
        });
        let Some(object) = resolver.objects.gateways.get(&key) else { return };
        let Spec::Route(spec) = &object.spec else { return };
        let parsed = match known {
            Some(same) if Arc::ptr_eq(&same.object, object) => same,
            old => {
                Parsed::new(object, spec, class, old.map(|old| old.responses).unwrap_or_default())
            }
        };
        let counters = Some((Arc::clone(&parsed.name), Arc::clone(&parsed.responses)));
        let (attachment, status) =
            Attachment::new((parsed, spec), &mut self.parents, &self.policies, resolver);
        self.outcomes.set(Outcome { counters, ..Outcome::new(object, status) });
        self.users.extend(attachment.services.iter().map(|service| (service.clone(), key.clone())));
        self.routes.insert(key, attachment);
    }
}

fn users_of<'u>(
    users: &'u BTreeSet<(ObjectName, Key)>,
    service: &ObjectName,
) -> impl Iterator<Item = &'u Key> {
    let first = (service.clone(), Key { kind: Kind::ALL[0], id: ObjectName::new("", "") });
    users.range(first..).take_while(move |(used, _)| used == service).map(|(_, route)| route)
}

#[cfg(test)]
mod tests {
    use objects::cluster::parse::{parse_api, parse_for_proxy};
    use objects::cluster::{Authority, Change, ClusterState, ObjectKind, ServiceConfig};

    use super::*;
    use crate::translate::{Compiler, Exposure, Options, Target};

    /// Compiles a Gateway whose Service has port 81, beside one that has port 80 on 192.0.2.1.
    fn compile(field: &str, port: u16, address: &str) -> Arc<Outcome> {
        let text = format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: own}}, \
             spec: {{gatewayClassName: weft, listeners: [{{name: a, port: {port}, protocol: HTTP}}], {field}}}}}"
        );
        let (mut objects, object) =
            (Objects::default(), parse_for_proxy(&text).1.gateway.remove(0));
        let targets = [(Port::tcp(81), Target { number: 20_000, is_ready: true })].into();
        objects
            .gateways
            .exposures
            .insert(object.key.id.clone(), Exposure { addresses: vec![address.into()], targets });
        let other = r#"{"metadata": {"name": "other"}, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.9", "ports": [{"port": 80}]}}"#;
        let other = parse_api(ObjectKind::Service, &serde_json::from_str(other).unwrap()).unwrap();
        objects.state = ClusterState::new(ServiceConfig {
            authority: Authority::Kubernetes,
            ..ServiceConfig::default()
        });
        objects.state.apply([Change::Set(other.object)]);
        objects.gateways.set(object.key.clone(), Some(Arc::new(object)));
        let compiled = Compiler::new(Options { binding: Binding::Services, ..Options::default() })
            .compile(&mut objects);
        Arc::clone(compiled.outcomes.iter().next().unwrap())
    }

    #[test]
    fn a_port_on_a_shared_address_stays_with_its_service() {
        for (address, reason, count) in
            [("192.0.2.1", "PortUnavailable", 0), ("192.0.2.2", "Accepted", 1)]
        {
            let outcome = compile("", 80, address);
            assert_eq!(
                (&*outcome.status.listeners[0].conditions[0].reason, outcome.ports.len()),
                (reason, count)
            );
        }
    }

    #[test]
    fn a_static_address_must_have_been_assigned() {
        for (assigned, reason) in [("192.0.2.2", "Programmed"), ("192.0.2.3", "AddressNotUsable")] {
            assert_eq!(
                compile("addresses: [{value: 192.0.2.2}]", 81, assigned).status.conditions[2]
                    .reason,
                reason
            );
        }
    }
}
