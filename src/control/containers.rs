//! The names and labels of podman and Docker containers.
//!
//! A runtime cannot always be queried while it starts a container. The container is then attached
//! with a marker label, which blocks its traffic until its labels, and thus its policies, are known.

use std::collections::BTreeMap;

use cni::handler::{Attach, PodIdentity};
use cni::result::Dns;
use conf::cluster::{Labels, names};
use ipam::{AddressRequest, Allocation, Record};

use super::pods::{AttachError, host_ports};
use super::{Control, Topic, now_unix_s};
use crate::api::containers::Container;
use crate::dns::search_domains;

/// The marker label. Its value is for the runtime's driver.
pub(super) const UNIDENTIFIED: &str = "weft.io/unidentified";

/// The label that selects a container's namespace.
const NAMESPACE: &str = "weft.io/namespace";

/// How many seconds a container may be blocked before that is a problem.
const BLOCKED_MAX_S: u64 = 10;

type Identity = (ipam::Pod, BTreeMap<String, String>);

impl Control {
    pub(super) fn unidentified(&self) -> impl Iterator<Item = &Allocation> {
        self.pods.ipam().iter().filter(|held| held.record.labels.contains_key(UNIDENTIFIED))
    }

    /// Returns the pod that represents a container, with the labels that are valid in Kubernetes.
    fn identity_of(&self, container: &Container) -> Option<Identity> {
        let mut labels = container.labels.clone()?;
        let namespace =
            labels.get(NAMESPACE).map_or_else(|| "default".to_owned(), |it| dns_label(it));
        labels.retain(|key, value| {
            key != UNIDENTIFIED
                && names::qualified_name(key).and_then(|()| names::label_value(value)).is_ok()
        });
        labels.insert(Labels::CONTAINER.to_owned(), "true".to_owned());
        // Runtimes keep names unique only on one host, and only before they are normalized.
        let (name, uid) = (dns_label(&container.name), Some(container.id.clone()));
        let own = || self.pods.ipam().iter().filter_map(|held| held.record.pod.as_ref());
        if let Some(known) = own().find(|pod| pod.uid == uid) {
            return Some((known.clone(), labels));
        }
        let is_free = |name: &String| {
            let mut all = self.pods.pod_map().by_name(&namespace, name);
            all.all(|it| it.node == self.cx.identity.id)
                && own().all(|it| (&it.namespace, &it.name) != (&namespace, name))
        };
        let with = |suffix: &str| dns_label(&format!("{name:.40}-{suffix}"));
        let name = [name.clone(), with(&self.cx.identity.name)]
            .into_iter()
            .find(is_free)
            .unwrap_or_else(|| with(&format!("{:.12}", container.id)));
        Some((ipam::Pod { namespace, name, uid }, labels))
    }

    /// Completes a request of the podman plugin with the container's identity and the cluster DNS.
    pub(super) fn complete_attach(&self, attach: &mut Attach, container: &Container) {
        let (pod, labels) = self.identity_of(container).unzip();
        let namespace = pod.as_ref().map_or("default", |pod| &pod.namespace);
        if self.cx.config.dns.enabled && attach.conf.dns.nameservers.is_empty() {
            attach.conf.dns = Dns {
                nameservers: self
                    .cluster
                    .service_tables()
                    .names()
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
                search: search_domains(&self.cx.config, namespace),
                ..Dns::default()
            };
        }
        attach.conf.labels =
            labels.unwrap_or_else(|| [(UNIDENTIFIED.to_owned(), String::new())].into());
        attach.pod =
            pod.map(|ipam::Pod { namespace, name, uid }| PodIdentity { namespace, name, uid });
    }

    /// Names and unblocks a container. Does nothing if it is gone or already identified.
    pub(crate) fn identify(&mut self, container: &Container) -> Result<(), AttachError> {
        let held = self.unidentified().find(|held| held.attachment.container_id == container.id);
        let (Some(held), Some((pod, labels))) = (held.cloned(), self.identity_of(container)) else {
            return Ok(());
        };
        let record = Record { pod: Some(pod), labels, ..held.record };
        self.pods.check_advertisable(&self.node, &held.attachment, &record)?;
        let allocation =
            self.pods.ipam_mut().allocate(&held.attachment, record, &AddressRequest::default())?;
        self.pods.set_named(&mut self.cx, &held.attachment);
        let published = host_ports::apply(&mut self.cx, &mut self.cluster, &allocation);
        self.advertise_pods();
        Ok(published?)
    }

    /// Releases the Docker endpoints that are gone, and reports blocked containers.
    pub(super) fn maintain_containers(&mut self) {
        let released = self.release_stale_endpoints().err();
        self.set_problem(
            Topic::Services("docker"),
            released.map(|why| format!("cannot release stale Docker endpoints: {why:#}")),
        );
        let blocked = self
            .unidentified()
            .find(|held| held.record.created_unix_s + BLOCKED_MAX_S < now_unix_s());
        let problem = blocked.map(|held| {
            format!(
                "container {} is blocked because its runtime does not return its labels: see the \
                 daemon's log, and restart the container",
                held.attachment
            )
        });
        self.set_problem(Topic::Services("containers"), problem);
    }
}

/// Converts a name to a DNS label.
fn dns_label(name: &str) -> String {
    let name = name.to_ascii_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    let name = format!("{:.63}", name.trim_matches('-'));
    if name.is_empty() { "unnamed".to_owned() } else { name.trim_end_matches('-').to_owned() }
}
