//! The containers of the nodes that are out of reach. No I/O.
//!
//! They may still be running, so their names keep resolving to their last addresses. A client's resolver
//! would otherwise go on to the public DNS, also after SERVFAIL, and send its requests to another machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use conf::cluster::{Labels, ObjectName, PodView};
use overlay::node_id::NodeId;
use overlay::pods::saved::SavedPods;
use overlay::pods::{Pod, PodMap};
use overlay::subnet::{Member, SubnetMap};
use plan::inputs::peer_capabilities::PeerCapabilities;
use plan::paths::GRACE_PERIOD;

#[derive(Debug, Default)]
pub(super) struct Absent(BTreeMap<NodeId, Node>);

#[derive(Debug)]
struct Node {
    containers: Vec<Pod>,
    since: Instant,
}

pub(super) fn is_container(pod: &Pod) -> bool {
    pod.labels.contains_key(Labels::CONTAINER)
}

impl Absent {
    /// Notes the last `pods` of a node. Returns whether any of them is a container.
    pub(super) fn add(&mut self, id: NodeId, mut pods: Vec<Pod>, now: Instant) -> bool {
        pods.retain(is_container);
        if pods.is_empty() {
            return false;
        }

        self.0.insert(id, Node { containers: pods, since: now });
        true
    }

    /// Forgets the nodes that have returned or will not, and those that have been absent for `hold`.
    /// Returns whether there were any.
    pub(super) fn expire(
        &mut self,
        nodes: &SubnetMap,
        live: &PodMap,
        hold: Duration,
        now: Instant,
    ) -> bool {
        let is_settled = |member: &Member| match member.state.is_active() {
            // Its pods arrive after its record.
            true => now >= member.since + GRACE_PERIOD,
            false => member.leases.is_empty() || PeerCapabilities::of(member).is_removed,
        };
        let is_replaced = |pod: &Pod| {
            let mut holders = pod.addresses.iter().filter_map(|own| live.by_address(*own));
            holders.any(|holder| holder.pod.name != pod.name)
        };

        let before = self.0.len();
        self.0.retain(|id, node| {
            now < node.since + hold
                && !node.containers.iter().any(is_replaced)
                && !nodes.members.get(id).is_some_and(is_settled)
        });
        self.0.len() < before
    }

    pub(super) fn saved(&self) -> SavedPods {
        self.0.iter().map(|(id, node)| (*id, node.containers.clone())).collect()
    }

    pub(super) fn containers(&self) -> Vec<PodView> {
        let view = |pod: &Pod| PodView {
            id: ObjectName::new(pod.namespace.as_str(), pod.name.as_str()),
            labels: pod.labels.clone().into_iter().collect(),
            node: None,
            zone: None,
            addresses: pod.addresses.as_slice().into(),
            host_network: false,
            manifest: None,
            attached: true,
        };
        self.0.values().flat_map(|node| &node.containers).map(view).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLD: Duration = Duration::from_secs(600);
    const HOME: NodeId = NodeId([2; 16]);

    fn container(name: &str) -> Pod {
        Pod {
            namespace: "default".to_owned(),
            name: name.to_owned(),
            uid: None,
            addresses: vec![[10, 244, 2, 5].into()],
            labels: [(Labels::CONTAINER.to_owned(), "true".to_owned())].into(),
            host_network: false,
        }
    }

    fn with_db(now: Instant) -> Absent {
        let mut absent = Absent::default();
        let pod = Pod { labels: BTreeMap::new(), ..container("pod") };
        absent.add(HOME, vec![container("db"), pod], now);
        absent
    }

    #[test]
    fn containers_stay_for_as_long_as_their_subnet_is_held() {
        let start = Instant::now();
        let mut absent = with_db(start);
        let mut count_at = |now| {
            absent.expire(&SubnetMap::default(), &PodMap::default(), HOLD, now);
            absent.containers().len()
        };

        assert_eq!(count_at(start + HOLD / 2), 1);
        assert_eq!(count_at(start + HOLD), 0);
    }

    #[test]
    fn a_name_never_leads_to_the_next_holder_of_its_address() {
        let now = Instant::now();
        let mut absent = with_db(now);
        let live = PodMap::of_saved(NodeId([3; 16]), vec![container("other")], now);

        assert!(absent.expire(&SubnetMap::default(), &live, HOLD, now));
        assert!(absent.containers().is_empty());
    }
}
