//! What a node of a Kubernetes cluster has to tell its API server.

use conf::cluster::{ObjectKind, ObjectName};
use conf::source;
use overlay::subnet::SubnetMap;

use super::ClusterView;
use crate::control::context::Context;
use crate::control::problems::Topic;
use crate::kubernetes::election::CANDIDATES;
use crate::kubernetes::writes::{Notice, Write, ingress};

/// What is to be written, if it is not written yet.
#[derive(Debug, Clone, Default)]
pub struct WriteBack {
    /// Pods here have a network.
    pub ready: bool,
    /// Its Node object says so already.
    pub is_known: bool,
    /// This node is one of those that may act for all.
    pub is_candidate: bool,
    /// What this node knows best.
    pub own: Vec<Notice>,
    /// Addresses of load balancers, if this node acts for all.
    pub ingress: Vec<Write>,
    /// What all nodes know alike.
    pub of_all: Vec<Notice>,
}

impl ClusterView {
    /// What the API server is to be told.
    pub(in crate::control) fn write_back(
        &self,
        cx: &Context,
        map: &SubnetMap,
        ready: bool,
    ) -> WriteBack {
        let cluster = &self.shared;
        // Not by what is remembered.
        let is_told = self.api_health().is_some_and(|health| health.complete);
        let is_candidate = is_told && cluster.is_synced() && is_candidate(cx, map);
        let state = cluster.read();
        let node = state.node(&cx.identity.name);
        let mut all = WriteBack {
            ready,
            is_known: node.is_some_and(|node| node.has_network),
            is_candidate,
            ..WriteBack::default()
        };
        for (topic, text) in &cx.diagnostics.problems {
            let Topic::CutOff(address) = topic else { continue };
            for pod in state.pods_at(*address) {
                let (kind, id) = (ObjectKind::Pod.as_str().to_owned(), &pod.id);
                let (namespace, name) = (id.namespace.to_string(), id.name.to_string());
                let (reason, note) = ("AddressConflict", text.clone());
                let uid = self.uid_of(ObjectKind::Pod, id);
                all.own.push(Notice { kind, namespace, name, uid, reason, note });
            }
        }
        if !is_candidate {
            return all;
        }
        let (writes, pending) = ingress(&state);
        all.ingress = writes;
        let pending = pending.into_iter().map(|(id, why)| (id, "NoAddress", why));
        let conflicts = self.service_tables.problems();
        let conflicts = conflicts.map(|(id, text)| (id, "AddressConflict", text.to_owned()));
        for (id, reason, note) in conflicts.chain(pending) {
            let kind = ObjectKind::Service.as_str().to_owned();
            let (namespace, name) = (id.namespace.to_string(), id.name.to_string());
            let uid = self.uid_of(ObjectKind::Service, id);
            all.of_all.push(Notice { kind, namespace, name, uid, reason, note });
        }
        let refused = self.source.objects.as_ref().map(|source| source.refused(&state));
        for refused in refused.into_iter().flatten() {
            let note = match refused.field.as_str() {
                "" => refused.reason,
                field => format!("{field}: {}", refused.reason),
            };
            let (kind, namespace, name) = (refused.kind, refused.namespace, refused.name);
            let known = ObjectKind::ALL.into_iter().find(|known| known.as_str() == kind);
            let id = ObjectName::new(namespace.as_str(), name.as_str());
            let uid = known.map(|kind| self.uid_of(kind, &id)).unwrap_or_default();
            all.of_all.push(Notice { kind, namespace, name, uid, reason: "Refused", note });
        }
        all
    }

    /// What the API server tells an object from others by; empty where that is not known.
    fn uid_of(&self, kind: ObjectKind, id: &ObjectName) -> String {
        match self.source.objects.as_ref() {
            Some(source::Objects::Kubernetes(objects)) => objects.uid(kind, id).unwrap_or_default(),
            Some(source::Objects::Manifests(_)) | None => String::new(),
        }
    }
}

/// Whether this node is one of the first living ones by name.
fn is_candidate(cx: &Context, map: &SubnetMap) -> bool {
    let active = map.members.values().filter(|member| member.state.is_active());
    let before = active.filter(|member| member.name < cx.identity.name);
    before.count() < CANDIDATES
}
