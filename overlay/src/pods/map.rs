//! The pod snapshot and its incremental updates.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::Pod;
use crate::node_id::NodeId;

/// All pods of all live nodes that this node knows of, itself included.
///
/// Excludes pods of dead or departed nodes, and pods with addresses that their node does not own.
#[derive(Debug, Clone)]
pub struct PodMap {
    /// Snapshot sequence number, increasing within this process.
    pub generation: u64,
    /// Number of pods excluded because an address does not belong to their node.
    pub kept_out: usize,
    pods: RedBlackTreeMapSync<(NodeId, u64), Arc<PodEntry>>,
    by_address: RedBlackTreeMapSync<IpAddr, Arc<PodEntry>>,
    by_name: RedBlackTreeSetSync<ByName>,
}

/// A pod and its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodEntry {
    /// Its node.
    pub node: NodeId,
    /// A key that is unique on that node for the lifetime of its daemon.
    pub key: u64,
    /// The pod.
    pub pod: Arc<Pod>,
    /// Creation time on this node's clock, not corrected for propagation delay.
    pub since: Instant,
}

/// An entry ordered by namespace and name.
#[derive(Debug, Clone)]
struct ByName(Arc<PodEntry>);

impl ByName {
    fn key(&self) -> (&str, &str, NodeId, u64) {
        let PodEntry { node, key, pod, .. } = &*self.0;
        (&pod.namespace, &pod.name, *node, *key)
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for ByName {}

impl PartialOrd for ByName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ByName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl Default for PodMap {
    fn default() -> Self {
        Self {
            generation: 0,
            kept_out: 0,
            pods: RedBlackTreeMapSync::new_sync(),
            by_address: RedBlackTreeMapSync::new_sync(),
            by_name: RedBlackTreeSetSync::new_sync(),
        }
    }
}

impl PodMap {
    /// Number of pods.
    pub fn len(&self) -> usize {
        self.pods.size()
    }

    /// Returns whether there are no pods.
    pub fn is_empty(&self) -> bool {
        self.pods.is_empty()
    }

    /// Looks up a pod by address. Host-network pods are not indexed.
    pub fn by_address(&self, address: IpAddr) -> Option<&Arc<PodEntry>> {
        self.by_address.get(&address)
    }

    /// Looks up pods by namespace and name. There may briefly be two after a pod is recreated on
    /// another node.
    pub fn by_name(&self, namespace: &str, name: &str) -> impl Iterator<Item = &Arc<PodEntry>> {
        let from = |node, key| {
            let pod = Pod {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                uid: None,
                addresses: Vec::new(),
                labels: std::collections::BTreeMap::new(),
                host_network: false,
            };
            ByName(Arc::new(PodEntry { node, key, pod: Arc::new(pod), since: Instant::now() }))
        };
        let range = (
            Bound::Included(from(NodeId::MIN, u64::MIN)),
            Bound::Included(from(NodeId::MAX, u64::MAX)),
        );
        let found: Vec<_> = self.by_name.range(range).map(|found| &found.0).collect();
        found.into_iter()
    }

    /// All pods, in the order of namespace and name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<PodEntry>> {
        self.by_name.iter().map(|entry| &entry.0)
    }

    /// Returns a node's pods in the order it advertised them.
    pub fn of_node(&self, node: NodeId) -> impl Iterator<Item = &Arc<PodEntry>> {
        self.pods.range((node, u64::MIN)..=(node, u64::MAX)).map(|(_, entry)| entry)
    }

    /// Gives `node` the pods that it has in `earlier`, except those whose addresses another node's
    /// pod has taken since.
    pub fn restore_node(&mut self, node: NodeId, earlier: &Self) {
        let is_free =
            |address: &IpAddr| self.by_address(*address).is_none_or(|entry| entry.node == node);
        let pods = earlier.of_node(node).filter(|entry| entry.pod.addresses.iter().all(is_free));
        let pods: Vec<_> = pods.map(|entry| PodEntry::clone(entry)).collect();
        self.set_node(node, &pods);
    }

    /// Replaces all pods of `node`. Returns whether anything changed.
    pub(crate) fn set_node(&mut self, node: NodeId, pods: &[PodEntry]) -> bool {
        let former: Vec<_> = self.of_node(node).cloned().collect();
        let mut gone = former.iter().peekable();
        let mut new = pods.iter().peekable();
        let (mut remove, mut insert) = (Vec::new(), Vec::new());
        loop {
            let order = match (gone.peek(), new.peek()) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(new)) => old.key.cmp(&new.key),
            };
            let old = gone.next_if(|_| order.is_le());
            let fresh = new.next_if(|_| order.is_ge());
            if old.map(|old| &old.pod) != fresh.map(|fresh| &fresh.pod) {
                remove.extend(old.cloned());
                insert.extend(fresh.cloned().map(Arc::new));
            }
        }
        for entry in &remove {
            self.take_out(entry);
        }
        for entry in &insert {
            self.put_in(entry);
        }
        let freed = remove.iter().flat_map(|entry| &entry.pod.addresses);
        for address in freed {
            if self.by_address.contains_key(address) {
                continue;
            }
            // Another pod on the node may have the same address.
            let heir = pods.iter().find(|entry| entry.is_found_at(*address));
            if let Some(heir) = heir.and_then(|heir| self.pods.get(&(node, heir.key)).cloned()) {
                self.by_address.insert_mut(*address, heir);
            }
        }
        !remove.is_empty() || !insert.is_empty()
    }

    /// Returns a map with the saved pods of one node, for [`PodMap::restore_node`].
    pub fn of_saved(node: NodeId, pods: Vec<Pod>, since: Instant) -> Self {
        let entry = |(key, pod)| PodEntry { node, key, pod: Arc::new(pod), since };
        let mut map = Self::default();
        map.set_node(node, &Vec::from_iter((0..).zip(pods).map(entry)));
        map
    }

    fn take_out(&mut self, entry: &Arc<PodEntry>) {
        self.pods.remove_mut(&(entry.node, entry.key));
        self.by_name.remove_mut(&ByName(Arc::clone(entry)));
        for address in &entry.pod.addresses {
            let is_its = |found: &Arc<PodEntry>| (found.node, found.key) == (entry.node, entry.key);
            if self.by_address.get(address).is_some_and(is_its) {
                self.by_address.remove_mut(address);
            }
        }
    }

    fn put_in(&mut self, entry: &Arc<PodEntry>) {
        self.pods.insert_mut((entry.node, entry.key), Arc::clone(entry));
        self.by_name.insert_mut(ByName(Arc::clone(entry)));
        for address in entry.pod.addresses.iter().filter(|address| entry.is_found_at(**address)) {
            self.by_address.insert_mut(*address, Arc::clone(entry));
        }
    }
}

impl PodEntry {
    fn is_found_at(&self, address: IpAddr) -> bool {
        !self.pod.host_network && self.pod.addresses.contains(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pods::tests::pod;

    fn entry(node: u8, key: u64, name: &str, address: &str) -> PodEntry {
        let pod = Arc::new(pod(name, address));
        PodEntry { node: NodeId([node; 16]), key, pod, since: Instant::now() }
    }

    fn names(map: &PodMap) -> Vec<String> {
        map.iter().map(|entry| entry.pod.name.clone()).collect()
    }

    #[test]
    fn pods_are_found_by_address_name_and_node() {
        let mut map = PodMap::default();
        let (one, two) = (NodeId([1; 16]), NodeId([2; 16]));
        assert!(map.set_node(one, &[entry(1, 1, "b", "10.1.0.1"), entry(1, 2, "a", "10.1.0.2")]));
        assert!(map.set_node(two, &[entry(2, 1, "a", "10.2.0.1")]));
        let before = map.clone();
        assert_eq!(names(&map), ["a", "a", "b"]);
        assert_eq!(map.by_name("default", "a").count(), 2);
        assert_eq!(map.by_name("default", "").count(), 0);
        assert_eq!(map.by_name("other", "a").count(), 0);
        assert_eq!(map.by_address("10.2.0.1".parse().unwrap()).unwrap().node, two);

        assert!(!map.set_node(two, &[entry(2, 1, "a", "10.2.0.1")]), "nothing new");
        assert!(map.set_node(one, &[entry(1, 2, "a", "10.1.0.3")]), "one gone, one changed");
        assert_eq!(names(&map), ["a", "a"]);
        assert!(map.by_address("10.1.0.1".parse().unwrap()).is_none());
        assert!(map.by_address("10.1.0.2".parse().unwrap()).is_none());
        assert_eq!(map.by_address("10.1.0.3".parse().unwrap()).unwrap().key, 2);
        assert!(map.set_node(one, &[]));
        assert_eq!((map.len(), map.of_node(one).count()), (1, 0));
        assert_eq!(before.len(), 3, "an earlier snapshot stays as it was");
    }

    #[test]
    fn duplicate_address_resolves_until_both_pods_are_gone() {
        let mut map = PodMap::default();
        let (node, address) = (NodeId([1; 16]), "10.1.0.1".parse().unwrap());
        let (first, second) = (entry(1, 1, "a", "10.1.0.1"), entry(1, 2, "b", "10.1.0.1"));
        map.set_node(node, &[first.clone(), second.clone()]);
        map.set_node(node, &[first]);
        assert_eq!(map.by_address(address).unwrap().pod.name, "a");
        map.set_node(node, &[second]);
        assert_eq!(map.by_address(address).unwrap().pod.name, "b");
        map.set_node(node, &[]);
        assert!(map.by_address(address).is_none());
    }

    #[test]
    fn restored_pods_do_not_displace_those_of_other_nodes() {
        let (one, two) = (NodeId([1; 16]), NodeId([2; 16]));
        let (mut earlier, mut map) = (PodMap::default(), PodMap::default());
        earlier.set_node(one, &[entry(1, 1, "kept", "10.1.0.1"), entry(1, 2, "old", "10.1.0.2")]);
        map.set_node(two, &[entry(2, 1, "new", "10.1.0.2")]);
        map.restore_node(one, &earlier);
        assert_eq!(names(&map), ["kept", "new"]);
    }

    #[test]
    fn host_network_pod_is_not_indexed_by_address() {
        let mut map = PodMap::default();
        let mut entry = entry(1, 1, "proxy", "192.0.2.1");
        Arc::make_mut(&mut entry.pod).host_network = true;
        map.set_node(entry.node, &[entry]);
        assert_eq!(map.by_name("default", "proxy").count(), 1);
        assert!(map.by_address("192.0.2.1".parse().unwrap()).is_none());
    }
}
