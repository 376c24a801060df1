//! The containers and devices without a pod name. Policies see each as a pod without labels in `default`.
//! They have no DNS name and belong to no Service, so they are kept apart from the other pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::{ClusterState, Delta};
use crate::cluster::fact::{PodFact, PodView};
use crate::cluster::labels::Labels;
use crate::cluster::object::ObjectName;

const NAMESPACE: &str = "default";

#[derive(Debug, Clone, Default)]
pub(super) struct UnnamedPods {
    by_id: BTreeMap<ObjectName, Arc<PodView>>,
    by_address: BTreeMap<IpAddr, BTreeSet<ObjectName>>,
}

impl UnnamedPods {
    pub(super) fn set(&mut self, fact: PodFact, delta: &mut Delta) {
        self.remove(&fact.id.name, &fact.node, delta);

        let id = id_of(&fact.id.name, &fact.node);
        for address in &fact.addresses {
            self.by_address.entry(*address).or_default().insert(id.clone());
        }

        let view = PodView {
            id: id.clone(),
            labels: Labels::default(),
            node: Some(fact.node),
            zone: None,
            addresses: fact.addresses,
            host_network: fact.host_network,
            manifest: None,
            attached: true,
        };
        delta.pods.insert(id.clone());
        self.by_id.insert(id, Arc::new(view));
    }

    pub(super) fn remove(&mut self, name: &str, node: &str, delta: &mut Delta) {
        let id = id_of(name, node);
        let Some(view) = self.by_id.remove(&id) else { return };

        for address in &view.addresses {
            let Some(ids) = self.by_address.get_mut(address) else { continue };
            ids.remove(&id);
            if ids.is_empty() {
                self.by_address.remove(address);
            }
        }
        delta.pods.insert(id);
    }
}

/// `name` is a container ID or a device, which is unique only on its node. No pod's name has an `@`.
fn id_of(name: &str, node: &str) -> ObjectName {
    ObjectName::new(NAMESPACE, format!("{name}@{node}"))
}

impl ClusterState {
    /// Iterates over the pods that were reported without a namespace.
    pub fn unnamed_pods(&self) -> impl Iterator<Item = &Arc<PodView>> {
        self.unnamed.by_id.values()
    }

    /// Looks up one of them by the name that it has in a [`Delta`].
    pub fn unnamed_pod(&self, id: &ObjectName) -> Option<&Arc<PodView>> {
        self.unnamed.by_id.get(id)
    }

    /// Looks up one of them by its address.
    pub fn unnamed_pod_at(&self, address: IpAddr) -> Option<&Arc<PodView>> {
        self.unnamed_pod(self.unnamed.by_address.get(&address)?.first()?)
    }
}
