//! Links to other clusters: their records, and the Services and pods that come from them.

mod candidates;
mod commands;
mod files;
mod gateway;
mod imports;
mod names;
mod questions;
mod replacement;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use clusterset::imports::Imports;
use clusterset::link::{Link, LinkId};
use clusterset::table::{Table, Writer};
use conf::cluster::{IpFamily, ObjectName, ServiceExport};
use ipnetwork::IpNetwork;
use overlay::entries::Entries;
use overlay::subnet::MemberState;
use plan::inputs::ports::LinkPort;
use plan::paths::links::{Gateways, LinkRoute};
use tokio::sync::watch;
use vswitch::runtime::engine::Engine;

pub(crate) use self::files::save_catalogs;
pub(crate) use self::imports::Wanted;
pub(crate) use self::names::resolve_gateway;
use super::cluster::ClusterView;
use super::context::Context;
use super::host::HostNetwork;
use super::node::NodeState;
use super::pods::LocalPods;

#[derive(Debug, Default)]
pub(super) struct LinksState {
    table: Table,
    /// The routes that the imports follow.
    routes: BTreeMap<LinkId, LinkRoute>,
    /// This cluster's name and IP families, as the imports have them.
    identity: (Option<String>, Vec<IpFamily>),
    exports: Arc<BTreeMap<ObjectName, ServiceExport>>,
    /// Whether the API server has listed them since the start.
    are_exports_listed: bool,
    imports: Imports,
    /// The time of their last change in milliseconds, so that it differs between daemons.
    imports_version: u64,
    /// The imports that have to be merged again.
    stale: BTreeSet<ObjectName>,
    /// Increases whenever this cluster's catalog or the imports may have changed.
    version: u64,
    /// Whether this cluster has ever had a link.
    is_used: watch::Sender<bool>,
    /// Whether this node writes to the API server.
    is_leader: bool,
    gateway: gateway::State,
    named: names::Addresses,
    absences: candidates::Absences,
    questions: questions::Pending,
    files: files::State,
    troubled_since: Option<Instant>,
}

impl LinksState {
    pub(super) fn records(&self) -> &BTreeMap<LinkId, Link> {
        self.table.links()
    }

    pub(super) fn removed_ranges(&self, unix_s: u64) -> Vec<IpNetwork> {
        let removals = self.table.removed().into_iter();
        removals.flat_map(|(_, removed)| removed.ranges(unix_s)).copied().collect()
    }

    pub(super) fn port(&self) -> Option<LinkPort> {
        self.gateway.port()
    }

    /// Notes the imports that a change of the routes affects. Returns whether there is one.
    pub(super) fn set_routes(&mut self, routes: &BTreeMap<LinkId, LinkRoute>) -> bool {
        if *routes == self.routes {
            return false;
        }

        for id in BTreeSet::from_iter(routes.keys().chain(self.routes.keys())) {
            let before = self.routes.get(id).map(|route| route.is_reachable);
            let after = routes.get(id).map(|route| route.is_reachable);
            if before.is_none() || after.is_none() {
                self.table.touch(*id);
            } else if before != after {
                let exported = self.table.catalog(*id).into_iter().flat_map(|all| all.exported());
                self.stale.extend(exported.cloned());
            }
        }
        self.routes = routes.clone();
        true
    }
}

/// The links, with the parts that they use.
pub(crate) struct Links<'a> {
    pub(super) state: &'a mut LinksState,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a mut ClusterView,
    pub(super) host: &'a HostNetwork,
    pub(super) pods: &'a mut LocalPods,
    pub(super) engine: &'a Engine,
}

/// Inputs and outputs.
impl Links<'_> {
    pub(crate) fn is_used(&self) -> watch::Receiver<bool> {
        self.state.is_used.subscribe()
    }

    /// Merges what gossip has received.
    pub(super) fn receive(&mut self, entries: &Entries) {
        let known = self.state.table.entries().clone();
        self.state.table.merge(entries.differing(&known));
        self.share();
    }

    fn writer(&self) -> Writer {
        let now_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0);
        Writer { node: self.cx.identity.id, now_ms }
    }

    /// Passes a changed table to gossip.
    fn share(&mut self) {
        let entries = self.state.table.entries();
        self.cx.attributes.channels.own.send_if_modified(|own| {
            mem::replace(&mut own.links, entries.clone()).objects_digest()
                != entries.objects_digest()
        });
        self.state
            .is_used
            .send_if_modified(|is_used| !entries.is_empty() && !mem::replace(is_used, true));
    }
}

/// The gateways of this cluster.
impl Links<'_> {
    /// The number of nodes that have not left.
    fn members(&self) -> usize {
        self.node.map().members.values().filter(|member| member.state != MemberState::Left).count()
    }

    fn gateways(&self) -> Gateways<'_> {
        Gateways {
            own: self.cx.identity.id,
            map: self.node.map(),
            attributes: &self.cx.attributes,
            down: &self.cx.plan.tunnels.down,
        }
    }
}

/// Reconciliation.
impl Links<'_> {
    /// Takes the ServiceExports from the manifests, if those are the source of objects.
    pub(super) fn read_exports(&mut self) {
        if let Some(directory) = self.cluster.directory() {
            let mut exports = directory.lock().service_exports();

            // One without a time is as old as its first record.
            let state = self.cluster.shared().read();
            for (id, export) in exports.iter_mut().filter(|(_, export)| export.created.is_none()) {
                export.created =
                    state.holding(id).and_then(|it| it.exported.as_deref()).map(Box::from);
            }
            drop(state);

            self.set_exports(exports);
        }
    }

    /// Follows the links, the gateways and the objects. Call this before the objects are compiled.
    pub(super) fn reconcile(&mut self) {
        if self.state.table.entries().is_empty() {
            return self.state.stale.clear();
        }
        self.update_imports();
        let restored = self
            .state
            .imports
            .restore(&self.cluster.shared().read(), &self.cx.dirty.objects.services);
        self.cluster.apply_derived(self.cx, restored);
    }

    /// Retries failed steps, removes what has expired, and reports problems. Call this once a second.
    pub(super) fn maintain(&mut self, now: Instant) {
        if self.state.table.entries().is_empty() {
            return;
        }
        self.remove_expired();
        self.replace_lost_gateways(now);
        self.state.table.collect_garbage(self.writer());
        self.share();
        self.save_received();
        self.state.questions.expire(now);
        self.report(now);
    }
}
