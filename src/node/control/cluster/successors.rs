//! Pods whose Pod object is still that of a predecessor with the same name.
//!
//! The kubelet may attach a recreated pod before the watch delivers its object. The old labels must
//! not apply to it, so it counts as unknown until then. So does a force-deleted pod that outlives its object,
//! once a successor has taken the name.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{Change, ClusterState, Object, ObjectName, PodFact};
use conf::source::kubernetes::SharedObjects;
use overlay::pods::PodMap;
use plan::compile::pod_parts;

/// The length of the UIDs that an API server assigns. A static pod has a shorter hash, which its
/// mirror pod does not share.
const UID_LEN: usize = 36;

/// Whose Pod object has an attached pod's name.
#[derive(Debug, PartialEq, Eq)]
enum Owner {
    ThePod,
    /// Its predecessor or its successor.
    Namesake,
    /// The watch has a newer version than the one that is applied.
    Pending,
    /// There is no object, or no UID to compare.
    Unknown,
}

fn owner(
    objects: &SharedObjects,
    state: &ClusterState,
    namespace: &str,
    name: &str,
    uid: &str,
) -> Owner {
    let view = state.pod(namespace, name).filter(|_| uid.len() == UID_LEN);
    let Some(applied) = view.and_then(|view| view.manifest.as_ref()) else { return Owner::Unknown };

    match objects.pod(&applied.id).filter(|(latest, _)| *latest == Object::Pod(Arc::clone(applied)))
    {
        Some((_, Some(own))) if own == uid => Owner::ThePod,
        // The snapshot has no UIDs, and already omits the local pods that are newer than it.
        Some((_, None)) => Owner::Unknown,
        Some(_) => Owner::Namesake,
        None => Owner::Pending,
    }
}

/// Those of this node, which the switch holds back.
#[derive(Debug, Default)]
pub(super) struct Successors {
    /// The UIDs of the local pods whose own object has arrived.
    confirmed: BTreeSet<String>,
    /// The addresses of the pods that wait for theirs.
    pub(super) waiting: BTreeSet<IpAddr>,
}

impl Successors {
    pub(super) fn update(
        &mut self,
        objects: &SharedObjects,
        state: &ClusterState,
        ipam: &ipam::Ipam,
    ) {
        let before = mem::take(self);
        for held in ipam.iter() {
            let Some(ipam::Pod { namespace, name, uid: Some(uid) }) = &held.record.pod else {
                continue;
            };
            let was_confirmed = before.confirmed.contains(uid);
            match owner(objects, state, namespace, name, uid) {
                Owner::ThePod => drop(self.confirmed.insert(uid.clone())),
                Owner::Pending | Owner::Unknown if was_confirmed => {
                    self.confirmed.insert(uid.clone());
                }
                Owner::Namesake | Owner::Pending => self.waiting.extend(held.addresses()),
                Owner::Unknown => {}
            }
        }
    }
}

/// Those of other nodes, which are treated as if gossip had not announced them.
#[derive(Debug, Default)]
pub(super) struct RemoteSuccessors {
    /// The source of their UIDs.
    pub(super) pods: Arc<PodMap>,
    /// By name and node.
    withheld: BTreeMap<(ObjectName, Arc<str>), PodFact>,
}

impl RemoteSuccessors {
    /// Turns the announcement of each such pod into a removal.
    pub(super) fn withhold(
        &mut self,
        objects: &SharedObjects,
        state: &ClusterState,
        changes: &mut [Change],
    ) {
        for change in changes {
            let (id, node) = match change {
                Change::SetPod(PodFact { id, node, .. }) | Change::RemovePod { id, node } => {
                    (id.clone(), Arc::clone(node))
                }
                Change::Set(_) | Change::Remove(_) | Change::SetNode(_) | Change::RemoveNode(_) => {
                    continue;
                }
            };
            let key = (id.clone(), Arc::clone(&node));
            self.withheld.remove(&key);

            if let Change::SetPod(fact) = change
                && is_successor(&self.pods, objects, state, fact)
            {
                self.withheld.insert(key, fact.clone());
                *change = Change::RemovePod { id, node };
            }
        }
    }

    /// Returns the announcements of the pods that no longer have to wait.
    pub(super) fn release(&mut self, objects: &SharedObjects, state: &ClusterState) -> Vec<Change> {
        let released =
            self.withheld.extract_if(.., |_, fact| !is_successor(&self.pods, objects, state, fact));
        released.map(|(_, fact)| Change::SetPod(fact)).collect()
    }
}

fn is_successor(
    pods: &PodMap,
    objects: &SharedObjects,
    state: &ClusterState,
    fact: &PodFact,
) -> bool {
    let ObjectName { namespace, name } = &fact.id;
    let mut namesakes =
        pods.by_name(namespace, name).filter_map(|entry| pod_parts::whole(pods, entry));
    let pod = namesakes.find(|pod| *pod.addresses == *fact.addresses);

    let uid = pod.as_ref().and_then(|pod| pod.uid.as_deref());
    uid.is_some_and(|uid| {
        matches!(owner(objects, state, namespace, name, uid), Owner::Namesake | Owner::Pending)
    })
}
