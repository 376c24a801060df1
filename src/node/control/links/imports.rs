//! This cluster's exports, and the imports that it merges from all clusters.

use std::collections::BTreeMap;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use clusterset::catalog::{Export, Invalid};
use clusterset::imports::{Import, Remote, Sources};
use clusterset::ranges::Mapping;
use conf::cluster::linked::{self, ClusterSet};
use conf::cluster::{IpFamily, ObjectName, ServiceExport};
use plan::compile::isolation;

use super::Links;

/// What the API server should have.
#[derive(Debug)]
pub(crate) struct Wanted {
    /// Each import with the addresses of its derived Service.
    pub(crate) imports: BTreeMap<ObjectName, (Arc<Import>, Vec<IpAddr>)>,
    /// Whether each ServiceExport is valid.
    pub(crate) exports: BTreeMap<ObjectName, Result<(), Invalid>>,
}

impl Links<'_> {
    /// Replaces this cluster's ServiceExports with those of the API server.
    pub(crate) fn set_listed_exports(&mut self, exports: BTreeMap<ObjectName, ServiceExport>) {
        self.state.are_exports_listed = true;
        self.set_exports(exports);
    }

    pub(super) fn set_exports(&mut self, exports: BTreeMap<ObjectName, ServiceExport>) {
        let before = mem::replace(&mut self.state.exports, Arc::new(exports));
        let after = &self.state.exports;
        let changed =
            before.keys().chain(after.keys()).filter(|id| before.get(id) != after.get(id));
        self.state.stale.extend(changed.cloned());
    }

    pub(crate) fn set_leader(&mut self, is_leader: bool) {
        self.state.is_leader = is_leader;
    }

    /// Returns a number that changes with [`Links::wanted`], if this node has to write that.
    pub(crate) fn wanted_version(&self) -> Option<u64> {
        (self.state.is_leader && !self.may_miss_a_gateway()).then_some(self.state.version)
    }

    /// Whether a link that seems down may work for the other nodes, because this one is cut off from most of them.
    fn may_miss_a_gateway(&self) -> bool {
        let (map, own) = (self.node.map(), &self.cx.identity);
        let is_cut_off = 2 * (map.reachable(own.id).count() + 1) <= self.members();
        let down = self.state.routes.iter().filter(|(_, route)| !route.is_reachable);
        let mut gateways = down
            .filter_map(|(id, _)| self.state.table.links().get(id))
            .flat_map(|link| &link.own.gateways);
        is_cut_off && gateways.any(|gateway| self.gateways().member(gateway).is_none())
    }

    /// Returns the imports with their version, unless that is the `known` one.
    pub(crate) fn imports_unless(&self, known: Option<u64>) -> (u64, Vec<Arc<Import>>) {
        let all =
            self.state.imports.all().values().filter(|_| known != Some(self.state.imports_version));
        (self.state.imports_version, all.cloned().collect())
    }

    pub(crate) fn wanted(&self) -> Wanted {
        let state = self.cluster.shared().read();
        let imports = self.state.imports.all().iter();
        let imports = imports.map(|(id, import)| {
            (id.clone(), (Arc::clone(import), import.addresses(&state).to_vec()))
        });
        let exports = self
            .state
            .exports
            .iter()
            .map(|(id, object)| (id.clone(), Export::of(&state, object).map(drop)));
        Wanted { imports: imports.collect(), exports: exports.collect() }
    }

    pub(super) fn update_imports(&mut self) {
        let former_name = self.former_name();
        let (state, changes) = (&mut *self.state, &self.cx.dirty.objects);
        let changed = state.table.take_changes();
        state.files.are_records_unsaved |= changed.links;
        let table = &state.table;
        let links = state
            .routes
            .iter()
            .filter_map(|(id, route)| Some((table.links().get(id)?, table.catalog(*id)?, route)));
        let name = links.clone().next().map(|(link, ..)| link.own.name.clone()).or(former_name);
        let mut families = Vec::from_iter(
            self.cluster.service_tables().ranges().iter().map(|range| IpFamily::of(range.ip())),
        );
        families.sort_unstable();
        families.dedup();
        let is_new = (&name, &families) != (&state.identity.0, &state.identity.1);
        if is_new || !changes.namespaces.is_empty() {
            let all = links
                .clone()
                .flat_map(|(_, catalog, _)| catalog.exported())
                .chain(state.exports.keys());
            state.stale.extend(
                all.filter(|id| is_new || changes.namespaces.contains(&id.namespace)).cloned(),
            );
        }
        state
            .stale
            .extend(changes.services.iter().filter(|id| state.exports.contains_key(id)).cloned());
        let has_work = !(state.stale.is_empty() && changed.items.is_empty());
        state.version += u64::from(has_work || !changes.is_empty());
        let ranges = links.clone().filter_map(|(link, ..)| link.peer.as_ref()).flat_map(|peer| {
            peer.ranges.iter().map(|Mapping { remote, local }| linked::LinkedRange {
                cluster: peer.name.as_str().into(),
                remote: *remote,
                local: *local,
            })
        });
        let clusters =
            ClusterSet { name: name.as_deref().map(Into::into), ranges: ranges.collect() };
        let ranges = clusters.ranges.iter().map(|range| range.local).collect();
        let exports = Arc::clone(&state.exports);
        self.cluster.set_links(self.cx, isolation::Links { ranges, exports });
        self.cluster.set_cluster_set(self.cx, clusters);
        state.identity = (name, families);
        if !has_work {
            return;
        }
        let remotes = links.filter_map(|(link, catalog, route)| {
            Some((
                link.peer.as_ref()?.name.as_str(),
                Remote { catalog, is_reachable: route.is_reachable },
            ))
        });
        let changes = {
            let sources = Sources {
                name: state.identity.0.as_deref(),
                state: &self.cluster.shared().read(),
                exports: &state.exports,
                families: &state.identity.1,
                remotes: remotes.collect(),
            };
            state.imports.update(&sources, &changed.items, mem::take(&mut state.stale))
        };
        self.cluster.apply_derived(self.cx, changes);
        self.state.imports_version = self.writer().now_ms.max(self.state.imports_version + 1);
    }

    /// The name that this cluster had in its last link. It keeps it, because policies may use it.
    pub(super) fn former_name(&self) -> Option<String> {
        self.state.table.removed().first().map(|(_, removed)| removed.own_name.clone())
    }
}
