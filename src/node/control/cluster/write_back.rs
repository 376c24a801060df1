//! The statuses and Events that a node writes to the API server.

use conf::cluster::{ObjectKind, ObjectName};
use conf::source;
use conf::source::kubernetes::election::CANDIDATES;
use conf::source::kubernetes::writes::{Notice, Write, ingress};
use overlay::subnet::SubnetMap;
use plan::inputs::peer_capabilities::PeerCapabilities;

use super::ClusterView;
use crate::control::context::Context;
use crate::control::diagnostics::{Subject, Topic};

/// The desired writes to the API server.
#[derive(Debug, Clone, Default)]
pub struct WriteBack {
    /// Whether this node's pod network is ready.
    pub ready: bool,
    /// Whether the Node object already reports that.
    pub is_known: bool,
    /// Whether this node takes part in leader election.
    pub is_candidate: bool,
    /// The Events about this node's own pods.
    pub own: Vec<Notice>,
    /// The LoadBalancer status updates, which only the leader writes.
    pub ingress: Vec<Write>,
    /// The cluster-wide Events, which only the leader writes.
    pub of_all: Vec<Notice>,
}

impl ClusterView {
    /// Collects the desired writes.
    pub(in crate::control) fn write_back(
        &self,
        cx: &Context,
        map: &SubnetMap,
        ready: bool,
    ) -> WriteBack {
        let cluster = &self.shared;
        // Never write on the basis of a restored snapshot.
        let is_listed = self.api_health().is_some_and(|health| health.complete);
        let is_candidate = is_listed && cluster.is_synced() && is_candidate(cx, map);
        let state = cluster.read();
        let node = state.node(&cx.identity.name);
        let mut all = WriteBack {
            ready,
            is_known: node.is_some_and(|node| node.has_network),
            is_candidate,
            ..WriteBack::default()
        };
        for (topic, text) in &cx.diagnostics.problems {
            let Subject::Released(Topic::CutOff(address)) = topic else { continue };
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
        let conflicts = self.service_tables().problems();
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

    /// Returns an object's UID, or an empty string if it is unknown.
    fn uid_of(&self, kind: ObjectKind, id: &ObjectName) -> String {
        match self.source.objects.as_ref() {
            Some(source::Objects::Kubernetes(objects)) => objects.uid(kind, id).unwrap_or_default(),
            Some(source::Objects::Manifests(_)) | None => String::new(),
        }
    }
}

/// Returns whether this node is among the first live nodes by name.
fn is_candidate(cx: &Context, map: &SubnetMap) -> bool {
    let active = map
        .members
        .values()
        .filter(|member| member.state.is_active() && PeerCapabilities::of(member).runs_weft);
    let before = active.filter(|member| member.name < cx.identity.name);
    before.count() < CANDIDATES
}
