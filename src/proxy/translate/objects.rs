//! The input of a compilation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use objects::cluster::parse::ingress::{Ingress, IngressClass};
use objects::cluster::{ClusterState, ObjectName};

use super::config_map::ConfigMaps;

/// The input of the compiler.
#[derive(Debug, Default)]
pub struct Objects {
    /// The Services, their endpoints and the Secrets. Pass its changes to
    /// [`Compiler::notice`](super::Compiler::notice).
    pub state: ClusterState,
    /// The Ingresses of all classes.
    pub ingresses: Ingresses,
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
