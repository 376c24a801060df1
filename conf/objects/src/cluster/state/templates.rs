//! The names that the templates of workloads give to the ports of pods without a Pod object.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Authority, ClusterState, Delta, Pod, PodFact};
use crate::cluster::Labels;

impl ClusterState {
    /// Replaces the templates. Each applies to the pods in its namespace that have all its labels.
    #[doc(hidden)]
    pub fn set_templates(&mut self, mut templates: Vec<Arc<Pod>>) -> Delta {
        let has_names = |pod: &Pod| pod.ports.iter().any(|port| !port.name.is_empty());
        templates.retain(|template| has_names(template) && !template.labels.is_empty());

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

    /// Returns a Pod that declares only the ports of the first template that applies.
    pub(super) fn ports_from_template(&self, fact: &PodFact) -> Option<Arc<Pod>> {
        let template = self.templates.iter().find(|template| {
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
