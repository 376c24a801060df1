//! The comparison of pods with the Pod objects of their names.

use std::sync::Arc;

use conf::cluster::{ClusterState, Object, ObjectName};
use conf::source::kubernetes::SharedObjects;
use ipam::Ipam;
use plan::compile::successors::{NamedPod, Owner};

/// The length of the UIDs that an API server assigns. A static pod has a shorter hash, which its
/// mirror pod does not share.
const UID_LEN: usize = 36;

/// The objects that the watch has, and those that are applied.
pub(super) struct PodObjects<'a> {
    pub(super) watched: &'a SharedObjects,
    pub(super) state: &'a ClusterState,
}

impl PodObjects<'_> {
    pub(super) fn owner(&self, namespace: &str, name: &str, uid: &str) -> Owner {
        let view = self.state.pod(namespace, name).filter(|_| uid.len() == UID_LEN);
        let Some(applied) = view.and_then(|view| view.manifest.as_ref()) else {
            return Owner::Unknown;
        };

        let latest = self.watched.pod(&applied.id);
        match latest.filter(|(latest, _)| *latest == Object::Pod(Arc::clone(applied))) {
            Some((_, Some(own))) if own == uid => Owner::ThePod,
            // The snapshot has no UIDs, and already omits the local pods that are newer than it.
            Some((_, None)) => Owner::Unknown,
            Some(_) => Owner::Namesake,
            None => Owner::Pending,
        }
    }

    pub(super) fn of_local(&self, ipam: &Ipam) -> Vec<NamedPod> {
        let named = ipam.iter().filter_map(|held| {
            let ipam::Pod { namespace, name, uid } = held.record.pod.as_ref()?;
            let uid = uid.clone()?;
            let owner = self.owner(namespace, name, &uid);
            Some(NamedPod {
                id: ObjectName::new(namespace.as_str(), name.as_str()),
                is_static: uid.len() != UID_LEN,
                uid,
                addresses: held.addresses().collect(),
                owner,
            })
        });
        named.collect()
    }
}
