//! Pods whose Pod object is still that of a predecessor with the same name.
//!
//! The kubelet may attach a recreated pod before the watch delivers its object. The old labels must
//! not apply to it, so it counts as unknown until then. So does a force-deleted pod that outlives its object,
//! once a successor has taken the name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::{Change, ObjectName, PodFact};
use overlay::pods::PodMap;

use super::pod_parts;

/// Whose Pod object has an attached pod's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// The attached pod's own.
    ThePod,
    /// Its predecessor or its successor.
    Namesake,
    /// The watch has a newer version than the one that is applied.
    Pending,
    /// There is no object, or no UID to compare.
    Unknown,
}

/// Takes a pod's namespace, name and UID.
pub type OwnerOf<'a> = dyn Fn(&str, &str, &str) -> Owner + 'a;

/// A local pod that has a UID.
#[derive(Debug, Clone)]
pub struct NamedPod {
    /// Its namespace and name.
    pub id: ObjectName,
    /// The UID that the runtime has passed.
    pub uid: String,
    /// Whether the kubelet runs it from a file, with or without an object.
    pub is_static: bool,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Whose Pod object has its name.
    pub owner: Owner,
}

/// Those of this node, which the switch holds back.
#[derive(Debug, Default)]
pub(crate) struct Successors {
    /// The UIDs of the local pods whose own object has arrived.
    confirmed: BTreeSet<String>,
    /// The addresses of the pods that wait for theirs.
    pub(crate) waiting: BTreeSet<IpAddr>,
}

impl Successors {
    pub(crate) fn plan(pods: &[NamedPod], previous: &Self) -> Self {
        let mut next = Self::default();
        for NamedPod { uid, addresses, owner, .. } in pods {
            let is_confirmed = match owner {
                Owner::ThePod => true,
                Owner::Pending | Owner::Unknown => previous.confirmed.contains(uid),
                Owner::Namesake => false,
            };

            if is_confirmed {
                next.confirmed.insert(uid.clone());
            } else if *owner != Owner::Unknown {
                next.waiting.extend(addresses);
            }
        }
        next
    }

    /// Whether the pod has had an object of its own.
    pub(super) fn was_confirmed(&self, pod: &NamedPod) -> bool {
        self.confirmed.contains(&pod.uid)
    }
}

/// Those of other nodes, which are treated as if gossip had not announced them.
#[derive(Debug, Default)]
pub struct RemoteSuccessors {
    /// The source of their UIDs.
    pub pods: Arc<PodMap>,
    /// By name and node.
    withheld: BTreeMap<(ObjectName, Arc<str>), PodFact>,
}

impl RemoteSuccessors {
    /// Turns the announcement of each such pod into a removal.
    pub fn withhold(&mut self, owner: &OwnerOf<'_>, changes: &mut [Change]) {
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
                && is_successor(&self.pods, owner, fact)
            {
                self.withheld.insert(key, fact.clone());
                *change = Change::RemovePod { id, node };
            }
        }
    }

    /// Returns the announcements of the pods that no longer have to wait.
    pub fn release(&mut self, owner: &OwnerOf<'_>) -> Vec<Change> {
        let released =
            self.withheld.extract_if(.., |_, fact| !is_successor(&self.pods, owner, fact));
        released.map(|(_, fact)| Change::SetPod(fact)).collect()
    }
}

fn is_successor(pods: &PodMap, owner: &OwnerOf<'_>, fact: &PodFact) -> bool {
    let ObjectName { namespace, name } = &fact.id;
    let mut namesakes =
        pods.by_name(namespace, name).filter_map(|entry| pod_parts::whole(pods, entry));
    let pod = namesakes.find(|pod| *pod.addresses == *fact.addresses);

    let uid = pod.as_ref().and_then(|pod| pod.uid.as_deref());
    uid.is_some_and(|uid| matches!(owner(namespace, name, uid), Owner::Namesake | Owner::Pending))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a pod waits after its object has had these owners.
    fn waits(owners: &[Owner]) -> bool {
        let last = owners.iter().fold(Successors::default(), |previous, &owner| {
            let pod = NamedPod {
                id: ObjectName::new("default", "a"),
                uid: "a".into(),
                is_static: false,
                addresses: vec![[10, 244, 1, 2].into()],
                owner,
            };
            Successors::plan(&[pod], &previous)
        });
        !last.waiting.is_empty()
    }

    #[test]
    fn a_pod_waits_unless_the_object_is_its_own() {
        assert!(waits(&[Owner::Namesake]));
        assert!(waits(&[Owner::Namesake, Owner::Pending]));
        assert!(waits(&[Owner::ThePod, Owner::Namesake]));

        assert!(!waits(&[Owner::Unknown]));
        assert!(!waits(&[Owner::Namesake, Owner::ThePod]));
        assert!(!waits(&[Owner::ThePod, Owner::Pending]), "an update of its own object");
    }
}
