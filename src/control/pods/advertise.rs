//! The pods of all nodes: what this node tells of its own, and what it knows of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipam::{Allocation, Attachment, PortKind, Record};
use overlay::gossip::Ages;
use overlay::pods::{LocalPod, PODS_PER_NODE_MAX, Pod, PodError, PodMap};
use overlay::subnet::SubnetMap;
use tokio::sync::watch;

use super::LocalPods;
use crate::api::MapPod;
use crate::control::cluster::ClusterView;
use crate::control::context::{Context, now_unix_s};
use crate::control::node::NodeState;
use crate::control::problems::Topic;

/// What is known of pods beyond this node's own.
#[derive(Debug, Default)]
pub(super) struct KnownPods {
    map: Arc<PodMap>,
    learned: Ages,
    /// This node's own, for gossip to pass on.
    told: watch::Sender<Vec<LocalPod>>,
}

/// All pods at one moment, to be written out without holding anything up.
#[derive(Debug, Clone)]
pub struct MapPods {
    pods: Arc<PodMap>,
    nodes: Arc<SubnetMap>,
}

/// Numbers about the pods of all nodes.
#[derive(Debug, Clone, Default)]
pub struct PodNumbers {
    /// Pods that are known, of all nodes.
    pub known: usize,
    /// Pods that are kept out of the map, because their addresses are not their node's.
    pub kept_out: usize,
    /// How long it took to learn of new ones.
    pub learned: Ages,
}

impl LocalPods {
    /// This node's pods, as gossip is to tell them, whenever they change.
    pub(in crate::control) fn advertised(&self) -> watch::Receiver<Vec<LocalPod>> {
        self.known_pods.told.subscribe()
    }

    /// Takes up what is known of the pods of all nodes.
    pub(in crate::control) fn set_pods(&mut self, pods: Arc<PodMap>) {
        self.known_pods.map = pods;
    }

    /// Takes up how long it took to learn of pods.
    pub(in crate::control) fn set_pods_learned(&mut self, learned: Ages) {
        self.known_pods.learned = learned;
    }

    /// The pods of all nodes.
    pub(in crate::control) fn map_pods(&self, nodes: &Arc<SubnetMap>) -> MapPods {
        MapPods { pods: Arc::clone(&self.known_pods.map), nodes: Arc::clone(nodes) }
    }

    /// How many there are.
    pub(in crate::control) fn pod_numbers(&self) -> PodNumbers {
        let KnownPods { map, learned, .. } = &self.known_pods;
        PodNumbers { known: map.len(), kept_out: map.kept_out, learned: learned.clone() }
    }

    /// Takes up this node's own pods among the objects of the cluster, without the way around by the map: a pod has
    /// its policies before its port is open. And tells them to the other nodes; one that cannot be told is a problem, and
    /// the rest is told.
    pub(in crate::control) fn advertise(&self, cx: &mut Context, cluster: &mut ClusterView) {
        let pods = self.local_pods();
        let own = pods.iter().map(|(_, local)| local);
        cluster.set_own_pods(cx, own.filter(|own| !own.pod.namespace.is_empty()));
        let (mut told, mut faults) = (Vec::new(), Vec::new());
        for (attachment, local) in pods {
            let room =
                if told.len() < PODS_PER_NODE_MAX { Ok(()) } else { Err(crowded(&local.pod)) };
            match room.and_then(|()| local.pod.check()) {
                Ok(()) => {
                    cx.diagnostics.clear(&Topic::Told(attachment));
                    told.push(local);
                }
                Err(error) => faults.push((attachment, error)),
            }
        }
        for (attachment, error) in faults {
            let problem = format!("{error}. It has its network; other nodes do not know its name");
            cx.diagnostics.raise(Topic::Told(attachment), problem);
        }
        self.known_pods.told.send_replace(told);
        self.mark_pods(cx);
    }

    /// Whether others could be told of a pod with this record.
    pub(in crate::control) fn check_advertisable(
        &self,
        node: &NodeState,
        attachment: &Attachment,
        record: &Record,
    ) -> Result<(), PodError> {
        let mut pod = to_pod(attachment, record);
        let own = identity(attachment, record);
        let mut others = BTreeSet::new();
        for held in self.own_interfaces() {
            let identity = identity(&held.attachment, &held.record);
            if identity == own {
                pod.addresses.extend(held.addresses());
            } else {
                others.insert(identity);
            }
        }
        if self.ipam.get(attachment).is_none() {
            // As long as what it will be given.
            pod.addresses.extend(node.gateways());
        }
        if others.len() < PODS_PER_NODE_MAX { pod.check() } else { Err(crowded(&pod)) }
    }

    /// The pods on this node. Several interfaces of one pod are one pod with all their addresses.
    fn local_pods(&self) -> Vec<(Attachment, LocalPod)> {
        let now = now_unix_s();
        let mut pods: BTreeMap<_, (Attachment, LocalPod)> = BTreeMap::new();
        for allocation in self.own_interfaces() {
            let Allocation { attachment, record, .. } = allocation;
            let age = Duration::from_secs(now.saturating_sub(record.created_unix_s));
            let (_, local) = pods.entry(identity(attachment, record)).or_insert_with(|| {
                (attachment.clone(), LocalPod { pod: to_pod(attachment, record), age })
            });
            local.pod.addresses.extend(allocation.addresses());
            local.age = local.age.max(age);
        }
        pods.into_values().collect()
    }
}

impl MapPods {
    /// The pods as they are shown, in the order of namespace and name.
    pub fn list(&self) -> Vec<MapPod> {
        let now = Instant::now();
        let pods = self.pods.iter().map(|entry| {
            let Pod { namespace, name, uid, addresses, labels, host_network } = &*entry.pod;
            MapPod {
                namespace: Some(namespace.clone()).filter(|namespace| !namespace.is_empty()),
                name: name.clone(),
                uid: uid.clone(),
                addresses: addresses.clone(),
                labels: labels.clone(),
                host_network: *host_network,
                node: self.nodes.members.get(&entry.node).map(|node| node.name.clone()),
                node_id: entry.node.to_string(),
                age_s: now.saturating_duration_since(entry.since).as_secs(),
            }
        });
        pods.collect()
    }
}

/// A pod as others know it, without its addresses.
fn to_pod(attachment: &Attachment, record: &Record) -> Pod {
    let (namespace, name, uid) = identity(attachment, record);
    Pod {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid: uid.map(str::to_owned),
        addresses: Vec::new(),
        labels: record.labels.clone(),
        host_network: false,
    }
}

/// Namespace, name and UID. What the runtime did not name is called by the id of its container; a device of the host
/// by its own name.
fn identity<'a>(
    attachment: &'a Attachment,
    record: &'a Record,
) -> (&'a str, &'a str, Option<&'a str>) {
    match (&record.pod, &record.port) {
        (Some(pod), _) => (&pod.namespace, &pod.name, pod.uid.as_deref()),
        (None, PortKind::Tap { .. } | PortKind::Pair { .. } | PortKind::Foreign { .. }) => {
            ("", &attachment.container_id, None)
        }
        (None, PortKind::AfPacket { device, .. }) => ("", device, None),
    }
}

fn crowded(pod: &Pod) -> PodError {
    let why = format!("this node has {PODS_PER_NODE_MAX} pods already, the most that are told");
    PodError { pod: pod.title(), why }
}
