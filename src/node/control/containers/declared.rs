//! The manifest that declares a container, whose namespace and name its pod takes.
//!
//! `podman kube play` passes on neither `metadata.namespace` nor a name that is not a DNS label. It passes on
//! the labels, and names the pod of a workload `NAME-pod`.

use std::collections::BTreeMap;

use conf::cluster::{Authority, ClusterState, Labels, Pod};
use ipam::{Allocation, Ipam};
use plan::inputs::membership;

use super::{NAMESPACE, dns_label};

struct Declaration<'a> {
    pod_name: String,
    manifest: &'a Pod,
}

/// The Pod manifests and the templates of workloads, by the normalized name of their container.
pub(super) struct Declarations<'a>(BTreeMap<String, Vec<Declaration<'a>>>);

impl<'a> Declarations<'a> {
    pub(super) fn new(state: &'a ClusterState) -> Self {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        if state.config().authority != Authority::Weft {
            return Self(all);
        }

        for manifest in state.pods().filter_map(|pod| pod.manifest.as_deref()) {
            let pod_name = manifest.id.name.to_string();
            all.entry(dns_label(&pod_name)).or_default().push(Declaration { pod_name, manifest });
        }
        for manifest in state.templates() {
            let pod_name = dns_label(&format!("{}-pod", manifest.id.name));
            all.entry(pod_name.clone()).or_default().push(Declaration { pod_name, manifest });
        }
        Self(all)
    }

    /// Returns the declarations that fit a container. One in its own namespace hides those in others.
    fn of(&self, name: &str, labels: &BTreeMap<String, String>) -> Vec<&Declaration<'a>> {
        let named = self.0.get(&dns_label(name)).into_iter().flatten();
        let namespace = namespace_of(labels);
        let own = Vec::from_iter(named.clone().filter(|it| *it.manifest.id.namespace == namespace));
        if !own.is_empty() || labels.contains_key(NAMESPACE) {
            return own;
        }

        let labels = Labels::from_iter(labels.clone());
        let is_played =
            |manifest: &Pod| !manifest.labels.is_empty() && labels.contains_all(&manifest.labels);
        named.filter(|it| is_played(it.manifest)).collect()
    }

    /// Returns the pod for a container, without a UID. Another container may already have the name.
    pub(super) fn pod(&self, name: &str, labels: &BTreeMap<String, String>) -> ipam::Pod {
        match self.of(name, labels)[..] {
            [only] => ipam::Pod {
                namespace: only.manifest.id.namespace.to_string(),
                name: only.pod_name.clone(),
                uid: None,
            },
            _ => ipam::Pod { namespace: namespace_of(labels), name: dns_label(name), uid: None },
        }
    }

    /// Describes how a local container misses the manifest that declares it.
    fn missed_by(&self, held: &Allocation, state: &ClusterState) -> Option<String> {
        let pod = held.record.pod.as_ref()?;
        let own = membership::of_interface(held)?;
        let fitting = self.of(own.aliases.first()?, &held.record.labels);
        let first = fitting.first()?;
        let id = &first.manifest.id;

        if fitting.iter().all(|it| *it.manifest.id.namespace != pod.namespace) {
            return Some(format!(
                "the pod {} is in the namespace {}, although its manifest is {id}. Policies may \
                 miss it: restart it, or give it the label {NAMESPACE} if several namespaces declare it",
                pod.name, pod.namespace
            ));
        }

        let manifest = state.pod(&id.namespace, &first.pod_name)?.manifest.as_ref()?;
        let labels = &state.pod(&pod.namespace, &pod.name)?.labels;
        (!labels.contains_all(&manifest.labels)).then(|| {
            format!(
                "the pod {} lacks the labels of the Pod manifest {}. Policies may miss it: restart \
                 it, or give the labels to the container itself if another one has that name",
                pod.name, first.pod_name
            )
        })
    }
}

fn namespace_of(labels: &BTreeMap<String, String>) -> String {
    labels.get(NAMESPACE).map_or_else(|| "default".to_owned(), |namespace| dns_label(namespace))
}

/// Describes the first local container that misses its manifest.
pub(super) fn problem(ipam: &Ipam, state: &ClusterState) -> Option<String> {
    let mut containers =
        ipam.iter().filter(|held| membership::network_of(held).is_some()).peekable();
    containers.peek()?;

    let declarations = Declarations::new(state);
    containers.find_map(|held| declarations.missed_by(held, state))
}
