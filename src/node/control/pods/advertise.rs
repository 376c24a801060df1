//! Advertisement of the local pods, and the view of the pods on all nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::MapPod;
use conf::cluster::Labels;
use ipam::{Allocation, Attachment, PortKind, Record};
use overlay::gossip::Ages;
use overlay::pods::{LocalPod, PODS_PER_NODE_MAX, Pod, PodError, PodMap};
use overlay::subnet::SubnetMap;
use plan::compile::pod_parts;
use plan::inputs::membership;
use tokio::sync::watch;

use super::LocalPods;
use crate::control::cluster::ClusterView;
use crate::control::context::{Context, now_unix_s};
use crate::control::diagnostics::Subject;
use crate::control::node::NodeState;

/// The pod state that is exchanged with gossip.
#[derive(Debug, Default)]
pub(super) struct KnownPods {
    map: Arc<PodMap>,
    learned: Ages,
    /// The local pods for gossip to advertise.
    advertised: watch::Sender<Vec<LocalPod>>,
}

impl KnownPods {
    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        self.map.by_address(address).is_some()
    }
}

/// A snapshot of all pods that can be listed without the control lock.
#[derive(Debug, Clone)]
pub struct MapPods {
    pods: Arc<PodMap>,
    nodes: Arc<SubnetMap>,
}

/// Statistics of the pods on all nodes.
#[derive(Debug, Clone, Default)]
pub struct PodNumbers {
    /// The number of known pods.
    pub known: usize,
    /// The number of pods ignored because their addresses do not belong to their node.
    pub kept_out: usize,
    /// The propagation delays of new pods.
    pub learned: Ages,
}

impl LocalPods {
    /// Returns the pods that gossip advertises.
    pub(in crate::control) fn pod_map(&self) -> &PodMap {
        &self.known_pods.map
    }

    /// Subscribes to the local pods that gossip has to advertise.
    pub(in crate::control) fn advertised(&self) -> watch::Receiver<Vec<LocalPod>> {
        self.known_pods.advertised.subscribe()
    }

    /// Stores the pods of all nodes.
    pub(in crate::control) fn set_pods(&mut self, pods: Arc<PodMap>) {
        self.known_pods.map = pods;
    }

    /// Stores the propagation delays of new pods.
    pub(in crate::control) fn set_pods_learned(&mut self, learned: Ages) {
        self.known_pods.learned = learned;
    }

    /// Returns a snapshot of the pods of all nodes.
    pub(in crate::control) fn map_pods(&self, nodes: &Arc<SubnetMap>) -> MapPods {
        MapPods { pods: Arc::clone(&self.known_pods.map), nodes: Arc::clone(nodes) }
    }

    /// Returns statistics of the pods of all nodes.
    pub(in crate::control) fn pod_numbers(&self) -> PodNumbers {
        let KnownPods { map, learned, .. } = &self.known_pods;
        PodNumbers { known: map.len(), kept_out: map.kept_out, learned: learned.clone() }
    }

    /// Adds the local pods to the cluster state and passes them to gossip.
    ///
    /// They are added directly, so that a pod's policies apply before its port opens. A pod that
    /// cannot be advertised is reported as a problem and does not affect the others. Other hosts
    /// can use the ports that are published at the `reachable` addresses.
    pub(in crate::control) fn advertise(
        &self,
        cx: &mut Context,
        cluster: &mut ClusterView,
        reachable: &BTreeSet<IpAddr>,
    ) {
        let pods = self.local_pods(reachable);
        let own = pods.iter().map(|(_, local)| local);
        cluster.set_own_pods(cx, own);
        let (mut advertised, mut faults) = (Vec::new(), Vec::new());
        for (attachment, local) in pods {
            let parts =
                pod_parts::split(local).and_then(|parts| match advertised.len() + parts.len() {
                    ..=PODS_PER_NODE_MAX => Ok(parts),
                    _ => Err(too_many_pods(&parts[0].pod)),
                });
            match parts {
                Ok(parts) => {
                    cx.diagnostics.clear(Subject::Told(attachment));
                    advertised.extend(parts);
                }
                Err(error) => faults.push((attachment, error)),
            }
        }
        for (attachment, error) in faults {
            let problem =
                format!("{error}. Its network works, but other nodes do not know its name");
            cx.diagnostics.raise(Subject::Told(attachment), problem);
        }
        self.known_pods.advertised.send_replace(advertised);
        self.mark_pods(cx);
    }

    /// Checks that a pod with this record can be advertised.
    pub(in crate::control) fn check_advertisable(
        &self,
        node: &NodeState,
        attachment: &Attachment,
        record: &Record,
    ) -> Result<(), PodError> {
        let mut pod = to_pod(attachment, record);
        let own = identity(attachment, record);
        let mut others = Vec::new();
        for held in self.own_interfaces() {
            let identity = owner(held);
            if identity == own {
                pod.addresses.extend(held.addresses());
            } else {
                others.push(identity);
            }
        }
        if self.ipam.get(attachment).is_none() {
            // The gateways stand in for the future addresses, which have the same encoded size.
            pod.addresses.extend(node.gateways());
        }
        // Several interfaces may belong to one pod.
        if others.len() >= PODS_PER_NODE_MAX
            && BTreeSet::from_iter(others).len() >= PODS_PER_NODE_MAX
        {
            return Err(too_many_pods(&pod));
        }
        pod_parts::split(LocalPod { pod, age: Duration::ZERO }).map(drop)
    }

    /// Returns the local pods. The interfaces of one pod are merged into one entry.
    fn local_pods(&self, reachable: &BTreeSet<IpAddr>) -> Vec<(Attachment, LocalPod)> {
        let now = now_unix_s();
        let mut all = Vec::from_iter(self.own_interfaces());
        all.sort_by_key(|held| owner(held));

        let merge = |interfaces: &mut [&Allocation]| {
            let Allocation { attachment, record, .. } = interfaces[0];
            let mut pod = to_pod(attachment, record);
            if pod.labels.contains_key(Labels::CONTAINER) {
                interfaces.sort_by_key(|held| membership::rank(held));
                pod.labels = membership::merged_labels(interfaces, reachable);
            }
            pod.addresses = interfaces.iter().flat_map(|held| held.addresses()).collect();
            let created =
                interfaces.iter().map(|held| held.record.created_unix_s).fold(now, u64::min);
            (attachment.clone(), LocalPod { pod, age: Duration::from_secs(now - created) })
        };
        all.chunk_by_mut(|one, next| owner(one) == owner(next)).map(merge).collect()
    }
}

impl MapPods {
    /// Returns the pods, sorted by namespace and name.
    pub fn list(&self) -> Vec<MapPod> {
        let now = Instant::now();
        let pods = self
            .pods
            .iter()
            .filter_map(|entry| Some((entry, pod_parts::whole(&self.pods, entry)?)));
        let pods = pods.map(|(entry, pod)| {
            let Pod { namespace, name, uid, addresses, labels, host_network } = &*pod;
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

/// Returns the advertised form of a pod, without its addresses.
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

/// Returns the namespace, name and UID. An unnamed pod uses its container ID, and a host device its
/// device name.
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

fn owner(held: &Allocation) -> (&str, &str, Option<&str>) {
    identity(&held.attachment, &held.record)
}

fn too_many_pods(pod: &Pod) -> PodError {
    let why =
        format!("this node already has {PODS_PER_NODE_MAX} pods, the most that can be advertised");
    PodError { pod: pod.title(), why }
}
