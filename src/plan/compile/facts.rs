//! Conversion of gossip's pod and node maps into cluster state changes. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::cluster::{Change, NodeFact, ObjectName, PodFact};
use overlay::node_id::NodeId;
use overlay::pods::{LocalPod, Pod, PodEntry, PodMap};
use overlay::subnet::{MemberState, SubnetMap};

use super::pod_parts;

/// Turns snapshots of the map into changes.
#[derive(Debug)]
pub struct Facts {
    /// This node's name. Local pods come from `own`, which is more current than the map.
    node: Arc<str>,
    own: BTreeMap<ObjectName, PodFact>,
    pods: Arc<PodMap>,
    nodes: BTreeMap<NodeId, NodeFact>,
    /// The private addresses of the nodes that advertise an alias.
    private: BTreeMap<NodeId, IpAddr>,
    /// The nodes whose pods count. The pod map may keep those of a node that has just left.
    names: BTreeMap<NodeId, Arc<str>>,
    /// The reference point for timestamps.
    epoch: Instant,
}

impl Facts {
    /// Creates an empty set of facts for the node named `node`.
    pub fn new(node: &str, epoch: Instant) -> Self {
        let (own, pods, nodes) = (BTreeMap::new(), Arc::default(), BTreeMap::new());
        let (private, names) = (BTreeMap::new(), BTreeMap::new());
        Self { node: node.into(), own, pods, nodes, private, names, epoch }
    }

    /// Replaces the local pods, whose ages are relative to `now`, and returns the changes.
    pub fn set_own<'a>(
        &mut self,
        pods: impl Iterator<Item = &'a LocalPod>,
        now: Instant,
    ) -> Vec<Change> {
        let fact = |local: &LocalPod| {
            let since = now.checked_sub(local.age).unwrap_or(now);
            let fact = self.fact(&local.pod, since, &self.node);
            match self.own.get(&fact.id) {
                // Ignore the jitter from recomputing the age.
                Some(known) => {
                    let same = PodFact { since_ms: known.since_ms, ..fact.clone() };
                    if same == *known { same } else { fact }
                }
                None => fact,
            }
        };
        let new: BTreeMap<_, _> = pods.map(fact).map(|fact| (fact.id.clone(), fact)).collect();
        let old = std::mem::replace(&mut self.own, new);
        let gone = old.keys().filter(|id| !self.own.contains_key(*id));
        let gone =
            gone.map(|id| Change::RemovePod { id: id.clone(), node: Arc::clone(&self.node) });
        let changed = self.own.iter().filter(|(id, fact)| old.get(*id) != Some(*fact));
        gone.chain(changed.map(|(_, fact)| Change::SetPod(fact.clone()))).collect()
    }

    /// Replaces the node map and returns the changes.
    pub fn set_nodes(&mut self, map: &SubnetMap) -> Vec<Change> {
        let active = map.members.values().filter(|member| member.state.is_active());
        let fact = |member: &overlay::subnet::Member| NodeFact {
            name: member.name.as_str().into(),
            addresses: addresses(member.underlay, self.private.get(&member.id)),
        };
        let nodes: BTreeMap<_, _> = active.map(|member| (member.id, fact(member))).collect();
        let named = map.members.values().filter(|member| member.state != MemberState::Dead);
        let names = named.map(|member| (member.id, member.name.as_str().into())).collect();
        if nodes == self.nodes && names == self.names {
            return Vec::new();
        }
        let names_before = std::mem::replace(&mut self.names, names);
        let before = std::mem::replace(&mut self.nodes, nodes);
        let mut changes = Vec::new();
        let names: BTreeSet<_> = self.nodes.values().map(|node| &node.name).collect();
        for gone in before.values().filter(|node| !names.contains(&node.name)) {
            changes.push(Change::RemoveNode(Arc::clone(&gone.name)));
        }
        changes.extend(self.nodes.values().cloned().map(Change::SetNode));
        // A node may have been renamed, which changes the node of its pods.
        let pods = Arc::clone(&self.pods);
        let all = pods.iter().map(|entry| entry.as_ref()).map(name_of).collect();
        self.compare(&pods, &pods, &names_before, all, &mut changes);
        changes
    }

    /// Replaces the private addresses of the nodes that advertise an alias, and returns the changes.
    pub fn set_private_addresses(&mut self, private: BTreeMap<NodeId, IpAddr>) -> Vec<Change> {
        let mut changes = Vec::new();
        for (id, node) in &mut self.nodes {
            if private.get(id) != self.private.get(id) {
                node.addresses = addresses(node.addresses[0], private.get(id));
                changes.push(Change::SetNode(node.clone()));
            }
        }
        self.private = private;
        changes
    }

    /// Replaces the pod map and returns the changes.
    pub fn set_pods(&mut self, pods: Arc<PodMap>) -> Vec<Change> {
        let before = std::mem::replace(&mut self.pods, Arc::clone(&pods));
        let mut names = BTreeSet::new();
        let (mut old, mut new) = (before.iter().peekable(), pods.iter().peekable());
        // Both maps are sorted by name, node and key. Unchanged entries share one `Arc`.
        loop {
            let order = match (old.peek(), new.peek()) {
                (None, None) => break,
                (Some(_), None) => std::cmp::Ordering::Less,
                (None, Some(_)) => std::cmp::Ordering::Greater,
                (Some(old), Some(new)) => order_of(old).cmp(&order_of(new)),
            };
            let gone = old.next_if(|_| order.is_le());
            let fresh = new.next_if(|_| order.is_ge());
            if let (Some(gone), Some(fresh)) = (gone, fresh)
                && (Arc::ptr_eq(gone, fresh) || gone == fresh)
            {
                continue;
            }
            names.extend([gone, fresh].into_iter().flatten().map(|entry| name_of(entry)));
        }
        let mut changes = Vec::new();
        self.compare(&before, &pods, &self.names, names, &mut changes);
        changes
    }

    /// Appends the changes of the pods in `names` to `changes`.
    fn compare(
        &self,
        before: &PodMap,
        after: &PodMap,
        nodes_before: &BTreeMap<NodeId, Arc<str>>,
        names: BTreeSet<(String, String)>,
        changes: &mut Vec<Change>,
    ) {
        for (namespace, name) in names {
            let old = self.facts_of(before, nodes_before, &namespace, &name);
            let new = self.facts_of(after, &self.names, &namespace, &name);
            for gone in old.iter().filter(|(node, _)| !new.contains_key(*node)) {
                let (node, fact) = gone;
                changes.push(Change::RemovePod { id: fact.id.clone(), node: Arc::clone(node) });
            }
            let changed = new.into_iter().filter(|(node, fact)| old.get(node) != Some(fact));
            changes.extend(changed.map(|(_, fact)| Change::SetPod(fact)));
        }
    }

    /// Returns the newest pod with this name on each remote node.
    fn facts_of(
        &self,
        pods: &PodMap,
        nodes: &BTreeMap<NodeId, Arc<str>>,
        namespace: &str,
        name: &str,
    ) -> BTreeMap<Arc<str>, PodFact> {
        let mut latest: BTreeMap<Arc<str>, PodFact> = BTreeMap::new();
        for entry in pods.by_name(namespace, name) {
            let Some(node) = nodes.get(&entry.node) else { continue };
            if *node == self.node || awaits_name(&entry.pod) {
                continue;
            }
            let Some(pod) = pod_parts::whole(pods, entry) else { continue };
            let fact = self.fact(&pod, entry.since, node);
            match latest.get(node) {
                Some(other) if other.since_ms > fact.since_ms => {}
                Some(_) | None => drop(latest.insert(Arc::clone(node), fact)),
            }
        }
        latest
    }

    fn fact(&self, pod: &Pod, since: Instant, node: &Arc<str>) -> PodFact {
        // The offset keeps the timestamps of pods that are older than this process positive.
        const BACK_MS: u64 = 1 << 50;
        let millis =
            |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(0);
        let since_ms = match since.checked_duration_since(self.epoch) {
            Some(after) => BACK_MS.saturating_add(millis(after)),
            None => BACK_MS.saturating_sub(millis(self.epoch.duration_since(since))),
        };
        // An unnamed pod is in no container network, whatever labels it has.
        let labels = pod.labels.iter().filter(|_| !pod.namespace.is_empty());
        PodFact {
            id: ObjectName::new(pod.namespace.as_str(), pod.name.as_str()),
            node: Arc::clone(node),
            addresses: pod.addresses.as_slice().into(),
            labels: labels.map(|(key, value)| (key.as_str(), value.as_str())).collect(),
            host_network: pod.host_network,
            since_ms,
        }
    }
}

/// Whether Weft has marked a container for its runtime to identify. That may have happened already, and
/// the container must not pass for a pod without labels until the news arrives.
fn awaits_name(pod: &Pod) -> bool {
    pod.namespace.is_empty() && pod.labels.keys().any(|key| key.starts_with("weft.io/"))
}

fn addresses(advertised: IpAddr, private: Option<&IpAddr>) -> Box<[IpAddr]> {
    [advertised].into_iter().chain(private.copied()).collect()
}

fn name_of(entry: &PodEntry) -> (String, String) {
    (entry.pod.namespace.clone(), entry.pod.name.clone())
}

fn order_of(entry: &PodEntry) -> (&str, &str, NodeId, u64) {
    (&entry.pod.namespace, &entry.pod.name, entry.node, entry.key)
}
