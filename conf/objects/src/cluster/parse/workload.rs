//! Workloads (Deployment, StatefulSet, ...) and their ownership, for offline queries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::meta::DEFAULT_NAMESPACE;
use super::tree::{Node, Value};
use crate::cluster::object::{ObjectName, Pod};

/// Maximum number of replicas listed per StatefulSet.
const REPLICAS_MAX: i64 = 1000;

/// The kind and name of an object.
type Id = (String, ObjectName);

/// A workload with a pod template.
#[derive(Debug, Clone)]
pub struct Workload {
    id: Id,
    template: Arc<Pod>,
    owner: Option<Id>,
    /// A StatefulSet's `serviceName` and pod ordinals.
    stateful: Option<(Arc<str>, Range<i64>)>,
}

impl Workload {
    /// Returns the workload's `kind`.
    pub fn kind(&self) -> &str {
        &self.id.0
    }

    /// Returns a pod that is named after the workload. It has the DNS name of the first replica.
    pub fn pod(&self) -> Pod {
        let pod = self.replicas().next().unwrap_or_else(|| Pod::clone(&self.template));
        Pod { id: self.id.1.clone(), ..pod }
    }

    /// Returns the pods of a StatefulSet. The pods of other kinds have no predictable names.
    pub fn replicas(&self) -> impl Iterator<Item = Pod> {
        self.stateful.iter().flat_map(move |(service, ordinals)| {
            ordinals.clone().map(move |ordinal| {
                let ObjectName { namespace, name } = &self.id.1;
                let name: Arc<str> = format!("{name}-{ordinal}").into();
                Pod {
                    id: ObjectName::new(Arc::clone(namespace), Arc::clone(&name)),
                    hostname: Some(name),
                    subdomain: Some(Arc::clone(service)),
                    ..Pod::clone(&self.template)
                }
            })
        })
    }
}

/// The workloads in a set of manifests.
#[derive(Debug, Default)]
pub(crate) struct Workloads {
    all: Vec<Workload>,
    /// The owners of the declared pods that have not finished.
    pod_owners: BTreeSet<Id>,
}

impl Workloads {
    pub(super) fn add(&mut self, kind: &str, node: &Node, template: Arc<Pod>) {
        let spec = node.field("spec");
        let number = |node: Option<&Node>, field| {
            let Value::Whole(number) = node?.field(field)?.value else { return None };
            Some(number.clamp(0, i32::MAX.into()))
        };
        let first = number(spec.and_then(|spec| spec.field("ordinals")), "start").unwrap_or(0);
        let count = number(spec, "replicas").unwrap_or(1).min(REPLICAS_MAX);
        let service = spec.and_then(|spec| spec.field("serviceName")?.as_text());
        let service = service.filter(|_| kind == "StatefulSet");
        self.all.push(Workload {
            id: (kind.to_owned(), template.id.clone()),
            template,
            owner: owner(node),
            stateful: service.map(|service| (service.into(), first..first + count)),
        });
    }

    pub(super) fn add_pod(&mut self, node: &Node) {
        self.pod_owners.extend(owner(node));
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.all.extend(other.all);
        self.pod_owners.extend(other.pod_owners);
    }

    /// Returns the workloads that neither their declared pods nor their owner represent.
    pub(crate) fn without_pods(self) -> Vec<Workload> {
        let owners: BTreeMap<&Id, Option<&Id>> =
            self.all.iter().map(|workload| (&workload.id, workload.owner.as_ref())).collect();
        let mut running = self.pod_owners.clone();
        for id @ (kind, ObjectName { namespace, name }) in &self.pod_owners {
            match (owners.get(id), name.rsplit_once('-')) {
                (Some(owner), _) => running.extend(owner.cloned()),
                // A dump may omit ReplicaSets, which a Deployment names `DEPLOYMENT-HASH`.
                (None, Some((name, _))) if kind == "ReplicaSet" => {
                    let name = ObjectName::new(Arc::clone(namespace), name);
                    running.insert(("Deployment".to_owned(), name));
                }
                (None, _) => {}
            }
        }
        let is_represented = |workload: &Workload| {
            running.contains(&workload.id)
                || workload.owner.as_ref().is_some_and(|owner| owners.contains_key(owner))
        };
        self.all.iter().filter(|workload| !is_represented(workload)).cloned().collect()
    }
}

/// Returns an object's controller, or else its first owner.
fn owner(node: &Node) -> Option<Id> {
    let meta = node.field("metadata")?;
    let Value::List(owners) = &meta.field("ownerReferences")?.value else { return None };
    let is_controller =
        |owner: &&Node| owner.field("controller").is_some_and(|is| is.value == Value::Bool(true));
    let owner = owners.iter().find(is_controller).or_else(|| owners.first())?;
    let namespace = meta.field("namespace").and_then(Node::as_text).filter(|name| !name.is_empty());
    let name = owner.field("name")?.as_text()?;
    let name = ObjectName::new(namespace.unwrap_or(DEFAULT_NAMESPACE), name);
    Some((owner.field("kind")?.as_text()?.to_owned(), name))
}
