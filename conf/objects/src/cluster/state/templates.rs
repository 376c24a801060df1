//! The templates of workloads, which name the ports of pods without a Pod object.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Authority, ClusterState, Delta, Pod, PodFact};
use crate::cluster::Labels;

impl ClusterState {
    /// Replaces the templates. Each applies to the pods in its namespace that have all its labels.
    pub fn set_templates(&mut self, mut templates: Vec<Arc<Pod>>) -> Delta {
        templates.retain(|template| !template.labels.is_empty());

        let mut delta = Delta::default();
        if templates == self.templates || self.config().authority != Authority::Weft {
            return delta;
        }
        self.templates = templates;

        let mut services = BTreeSet::new();
        for id in Vec::from_iter(self.pods().map(|pod| pod.id.clone())) {
            self.refresh_pod(&id, &mut delta, &mut services);
        }
        services.iter().for_each(|id| self.refresh_service(id, &mut delta));
        delta
    }

    /// Iterates over the templates that have labels.
    pub fn templates(&self) -> impl Iterator<Item = &Pod> {
        self.templates.iter().map(AsRef::as_ref)
    }

    /// Returns a Pod that declares only the ports of the first template that applies.
    pub(super) fn ports_from_template(&self, fact: &PodFact) -> Option<Arc<Pod>> {
        let has_names = |pod: &&Pod| pod.ports.iter().any(|port| !port.name.is_empty());
        let template = self.templates().filter(has_names).find(|template| {
            template.id.namespace == fact.id.namespace && fact.labels.contains_all(&template.labels)
        })?;

        Some(Arc::new(Pod {
            id: fact.id.clone(),
            labels: Labels::default(),
            node: None,
            hostname: None,
            subdomain: None,
            host_network: false,
            ports: template.ports.clone(),
            addresses: Box::default(),
            ready: None,
            finished: false,
            terminating: false,
        }))
    }
}
