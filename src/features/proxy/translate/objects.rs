//! The input of a compilation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use objects::cluster::gateway::{Key, Kind, Object, Protection};
use objects::cluster::parse::ingress::{Ingress, IngressClass};
use objects::cluster::{ClusterState, ObjectName};

use super::config_map::ConfigMaps;
use crate::routing::port::Port;

/// The input of the compiler.
#[derive(Debug, Default)]
pub struct Objects {
    /// The Services, their endpoints and the Secrets. Pass its changes to
    /// [`Compiler::notice`](super::Compiler::notice).
    pub state: ClusterState,
    /// The Ingresses of all classes.
    pub ingresses: Ingresses,
    /// The objects of Gateway API.
    pub gateways: GatewayObjects,
    /// The IngressClasses, by name.
    pub classes: BTreeMap<Arc<str>, IngressClass>,
    /// The ConfigMaps that settings and annotations may refer to.
    pub config_maps: ConfigMaps,
    /// Problems of the source, such as invalid YAML or an unreachable API server.
    pub errors: Vec<String>,
    /// Lesser problems of the source.
    pub warnings: Vec<String>,
}

/// All Ingresses, and which of them have changed since the last compilation.
#[derive(Debug, Default)]
pub struct Ingresses {
    all: BTreeMap<ObjectName, Arc<Ingress>>,
    changed: BTreeSet<ObjectName>,
}

impl Ingresses {
    /// Looks up an Ingress.
    pub fn get(&self, id: &ObjectName) -> Option<&Arc<Ingress>> {
        self.all.get(id)
    }

    /// Replaces or removes an Ingress, and returns whether that changes it. An unchanged one keeps
    /// its counters.
    pub fn set(&mut self, id: ObjectName, ingress: Option<Arc<Ingress>>) -> bool {
        if self.all.get(&id) == ingress.as_ref() {
            return false;
        }
        match ingress {
            Some(ingress) => self.all.insert(id.clone(), ingress),
            None => self.all.remove(&id),
        };
        self.changed.insert(id);
        true
    }

    /// Returns the names of the changed Ingresses, and with `all` also those of the others.
    pub(super) fn take_changed(&mut self, all: bool) -> BTreeSet<ObjectName> {
        if all {
            self.changed.extend(self.all.keys().cloned());
        }
        std::mem::take(&mut self.changed)
    }
}

/// All Gateway API objects, and which of them have changed since the last compilation.
#[derive(Debug, Default)]
pub struct GatewayObjects {
    all: BTreeMap<Key, Arc<Object>>,
    changed: BTreeSet<Key>,
    /// By the file or the object that has them.
    protections: BTreeMap<String, Vec<Protection>>,
    has_new_protections: bool,
    /// The Service of each Gateway that has one.
    pub exposures: BTreeMap<ObjectName, Exposure>,
    /// The ports that the proxy cannot open, each with the cause.
    pub(crate) unavailable: BTreeMap<Port, String>,
}

/// The state of a Gateway's Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exposure {
    /// The IP addresses and host names that the load balancer has assigned.
    pub addresses: Vec<String>,
    /// Where each of its ports leads.
    pub targets: BTreeMap<Port, Target>,
}

/// A target port of a Gateway's Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The port of the proxy.
    pub number: u16,
    /// Whether it has a ready endpoint.
    pub is_ready: bool,
}

impl GatewayObjects {
    /// Looks up an object.
    pub fn get(&self, key: &Key) -> Option<&Arc<Object>> {
        self.all.get(key)
    }

    /// Replaces or removes an object, and returns whether that changes it.
    pub fn set(&mut self, key: Key, object: Option<Arc<Object>>) -> bool {
        if self.all.get(&key) == object.as_ref() {
            return false;
        }
        match object {
            Some(object) => self.all.insert(key.clone(), object),
            None => self.all.remove(&key),
        };
        self.changed.insert(key);
        true
    }

    /// Replaces the protections from a file or an object, and returns whether that changes them.
    pub fn set_protections(&mut self, origin: String, protections: Vec<Protection>) -> bool {
        let before = self.protections.remove(&origin).unwrap_or_default();
        let is_changed = before != protections;
        if !protections.is_empty() {
            self.protections.insert(origin, protections);
        }

        self.has_new_protections |= is_changed;
        is_changed
    }

    /// Returns all protections, if any have changed since the last call.
    pub(super) fn take_protections(&mut self) -> Option<impl Iterator<Item = &Protection>> {
        std::mem::take(&mut self.has_new_protections).then(|| self.protections.values().flatten())
    }

    /// Whether a port could not be opened. Publishing the table again retries it.
    pub fn lacks_ports(&self) -> bool {
        !self.unavailable.is_empty()
    }

    pub(super) fn take_changed(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.changed)
    }

    pub(super) fn in_namespace(
        &self,
        kind: Kind,
        namespace: &Arc<str>,
    ) -> impl Iterator<Item = &Arc<Object>> {
        self.starting_at(kind, Arc::clone(namespace))
            .take_while(|object| object.key.id.namespace == *namespace)
    }

    /// Returns the objects of a kind, oldest first.
    pub(super) fn by_age(&self, kind: Kind) -> Vec<&Arc<Object>> {
        let mut all = Vec::from_iter(self.starting_at(kind, Arc::default()));
        all.sort_by_key(|&object| object.age());
        all
    }

    fn starting_at(&self, kind: Kind, namespace: Arc<str>) -> impl Iterator<Item = &Arc<Object>> {
        let first = Key { kind, id: ObjectName { namespace, name: Arc::default() } };
        self.all
            .range(first..)
            .take_while(move |(key, _)| key.kind == kind)
            .map(|(_, object)| object)
    }
}
