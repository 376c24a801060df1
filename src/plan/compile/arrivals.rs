//! The remote members of a subnet that wait until this node's containers know them. No I/O.
//!
//! A container shows a client at its address in the subnet only if it knew the client when the connection
//! began. Policies drop the packets of an unknown pod, so the client retransmits until then.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use conf::cluster::{Change, ClusterState, ObjectName, PodFact};

use crate::inputs::membership::Membership;

/// The members that wait.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// Whether anything admits them. Nothing does while the daemon starts.
    is_served: bool,
    waiting: BTreeMap<Key, PodFact>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: ObjectName,
    node: Arc<str>,
}

impl Key {
    fn of(pod: &PodFact) -> Self {
        Self { id: pod.id.clone(), node: Arc::clone(&pod.node) }
    }
}

impl Arrivals {
    /// Takes the changes that give a member on another node than `own` a new address.
    pub fn withhold(&mut self, own: &str, state: &ClusterState, changes: &mut Vec<Change>) {
        if !self.is_served {
            return;
        }

        for change in mem::take(changes) {
            if let Change::RemovePod { id, node } = &change {
                self.waiting.remove(&Key { id: id.clone(), node: Arc::clone(node) });
            }

            if let Change::SetPod(pod) = &change
                && *pod.node != *own
            {
                changes.extend(self.set(pod, state));
            } else {
                changes.push(change);
            }
        }
    }

    /// Returns what applies at once of a change to `pod`.
    fn set(&mut self, pod: &PodFact, state: &ClusterState) -> Option<Change> {
        self.waiting.remove(&Key::of(pod));
        let known = state.pod(&pod.id.namespace, &pod.id.name);
        let known = known.filter(|known| known.node.as_ref() == Some(&pod.node));
        let former = known.map_or(&[][..], |known| &known.addresses);

        let has_new_address = pod.addresses.iter().any(|address| !former.contains(address));
        let is_in_subnet = || Membership::all(&pod.labels).iter().any(|own| !own.fixed.is_empty());
        if !has_new_address || !is_in_subnet() {
            return Some(Change::SetPod(pod.clone()));
        }
        self.waiting.insert(Key::of(pod), pod.clone());

        // Another pod may have the former address, and must not pass for this one.
        let has_lost_address = former.iter().any(|address| !pod.addresses.contains(address));
        has_lost_address
            .then(|| Change::RemovePod { id: pod.id.clone(), node: Arc::clone(&pod.node) })
    }

    /// Returns them as they would be admitted.
    pub fn waiting(&self) -> Vec<PodFact> {
        self.waiting.values().cloned().collect()
    }

    /// Returns the changes for those of the `known` members that have not changed again.
    pub fn admit(&mut self, known: &[PodFact]) -> Vec<Change> {
        self.is_served = true;
        let admitted = self.waiting.extract_if(.., |_, pod| known.contains(pod));
        admitted.map(|(_, pod)| Change::SetPod(pod)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, host: u8) -> PodFact {
        let fixed = vec![[172, 22, 1, 9].into()];
        let own = Membership { network: "shop".to_owned(), fixed, ..Membership::default() };
        PodFact {
            id: ObjectName::new("default", "web"),
            node: node.into(),
            addresses: [[10, 244, 2, host].into()].into(),
            labels: own.labels("web").into_iter().collect(),
            host_network: false,
            since_ms: 0,
        }
    }

    fn removal() -> Change {
        Change::RemovePod { id: ObjectName::new("default", "web"), node: "n2".into() }
    }

    #[test]
    fn a_remote_member_waits_for_each_new_address() {
        let config = conf::NodeConfig::new("test", Vec::new());
        let mut state = config.cluster_state();
        let mut arrivals = Arrivals::default();
        let passed = |arrivals: &mut Arrivals, state: &ClusterState, change| {
            let mut changes = vec![change];
            arrivals.withhold("n1", state, &mut changes);
            changes.pop()
        };
        let set = |node, host| Change::SetPod(member(node, host));

        assert!(passed(&mut arrivals, &state, set("n2", 5)).is_some(), "while starting");
        assert!(arrivals.admit(&[]).is_empty());
        assert!(passed(&mut arrivals, &state, set("n1", 5)).is_some(), "a local one");

        assert!(passed(&mut arrivals, &state, set("n2", 4)).is_none());
        assert!(passed(&mut arrivals, &state, set("n2", 5)).is_none());
        assert!(arrivals.admit(&[member("n2", 4)]).is_empty());
        state.apply(arrivals.admit(&[member("n2", 5)]));

        let known = passed(&mut arrivals, &state, set("n2", 5));
        assert!(matches!(known, Some(Change::SetPod(_))));
        let moved = passed(&mut arrivals, &state, set("n2", 6));
        assert!(matches!(moved, Some(Change::RemovePod { .. })));
        assert_eq!(arrivals.waiting(), [member("n2", 6)]);

        assert!(passed(&mut arrivals, &state, removal()).is_some());
        assert_eq!(arrivals.waiting(), []);
    }
}
