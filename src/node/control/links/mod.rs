//! Links to other clusters: the routes to them, and the Services and pods that come from them.

mod commands;
mod files;
mod gateway;
mod imports;
mod questions;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clusterset::gateway::LinkState;
use clusterset::imports::Imports;
use clusterset::link::{Gateway, Link, LinkId};
use clusterset::ranges::overlaps;
use clusterset::table::{Table, Writer};
use conf::cluster::{IpFamily, ObjectName, ServiceExport};
use ipnetwork::IpNetwork;
use overlay::entries::Entries;
use overlay::subnet::{Member, MemberState};
use tokio::sync::watch;
use vswitch::runtime::engine::Engine;
use vswitch::tables::{LinkedRange, Tables};
use vswitch::verdict::Egress;

pub(crate) use self::files::save_catalogs;
pub(crate) use self::imports::Wanted;
use super::cluster::ClusterView;
use super::context::{Context, now_unix_s};
use super::host::HostNetwork;
use super::node::NodeState;
use super::pods::LocalPods;

/// How long a cluster keeps its endpoints after the last gateway has lost it. A restart takes less.
const PATIENCE: Duration = Duration::from_secs(5);

/// How this node reaches a linked cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Route {
    ranges: Vec<IpNetwork>,
    via: Option<Via>,
    /// As this node has probed it.
    mtu: Option<u16>,
    /// The underlay addresses of the link's live gateways.
    gateways: Vec<IpAddr>,
    is_reachable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Via {
    Own,
    Node(IpAddr),
}

#[derive(Debug, Default)]
pub(super) struct LinksState {
    table: Table,
    /// The links that are in effect. One whose name or ranges clash is not.
    routes: BTreeMap<LinkId, Route>,
    /// The ranges of removed links that stay unreachable.
    quarantined: Vec<IpNetwork>,
    /// Until when each cluster counts as reachable.
    reachable_until: BTreeMap<LinkId, Instant>,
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
    questions: questions::Pending,
    files: files::State,
    troubled_since: Option<Instant>,
}

impl LinksState {
    /// The addresses of all linked clusters, which must never count as external.
    pub(super) fn ranges(&self) -> Vec<IpNetwork> {
        self.routes
            .values()
            .flat_map(|route| &route.ranges)
            .chain(&self.quarantined)
            .copied()
            .collect()
    }

    pub(super) fn with_routes(&self, tables: Tables) -> Tables {
        let (port, mut ranges) = (self.gateway.table_entry(), Vec::new());
        for route in self.routes.values() {
            let egress = route.via.and_then(|via| match via {
                Via::Own => port.as_ref().map(|(ix, _)| Egress::Port(*ix)),
                Via::Node(address) => tables.peer_by_underlay(address).map(Egress::Node),
            });
            let gateways = Vec::from_iter(
                route.gateways.iter().filter_map(|address| tables.peer_by_underlay(*address)),
            );
            ranges.extend(route.ranges.iter().map(|range| LinkedRange {
                range: *range,
                egress,
                mtu: route.mtu,
                gateways: gateways.clone(),
            }));
        }
        // Established connections wait for the link instead of being reset.
        let absent =
            self.routes.values().filter(|route| route.is_reachable).flat_map(|route| &route.ranges);
        tables.with_absent(absent.copied()).with_links(port, ranges)
    }
}

/// The links, with the parts that they use.
pub(crate) struct Links<'a> {
    pub(super) state: &'a mut LinksState,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) host: &'a mut HostNetwork,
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
        self.cx.dirty.links |= self.cx.attributes.channels.own.send_if_modified(|own| {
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

    /// Returns a gateway's node while it is alive.
    fn member(&self, gateway: &Gateway) -> Option<&Member> {
        self.node
            .map()
            .members
            .values()
            .find(|member| member.name == gateway.node && member.state.is_active())
    }

    /// Returns a link's live gateways in their order, each with its view of the link.
    fn gateways<'s>(
        &'s self,
        link: &'s Link,
    ) -> impl Iterator<Item = (&'s Member, Option<&'s LinkState>)> {
        link.own.gateways.iter().filter_map(|gateway| self.member(gateway)).map(|member| {
            let attributes = self.cx.attributes.of(member.id, self.cx.identity.id);
            (member, attributes.and_then(|attributes| attributes.links.get(&link.id)))
        })
    }

    /// Returns those that carry the link, and that this node reaches.
    fn carriers<'s>(&'s self, link: &'s Link) -> impl Iterator<Item = &'s Member> {
        let down = self.node.peers_with_path_down(self.cx.identity.id);
        let up =
            self.gateways(link).filter(|(_, state)| state.is_some_and(|state| state.via.is_some()));
        up.map(|(member, _)| member).filter(move |member| !down.contains(&member.vtep_mac))
    }

    /// Returns the gateway through which this node sends. The nodes spread over all of them.
    fn chosen<'s>(&'s self, link: &'s Link) -> Option<&'s Member> {
        let (own, carriers) = (self.cx.identity.id, Vec::from_iter(self.carriers(link)));
        let spread = usize::from(own.vtep_mac().0[5]).checked_rem(carriers.len())?;
        Some(carriers.iter().find(|member| member.id == own).unwrap_or(&carriers[spread]))
    }
}

/// Reconciliation.
impl Links<'_> {
    /// Follows the links, the gateways and the objects. Call this before the objects are compiled.
    pub(super) fn reconcile(&mut self, now: Instant) {
        if mem::take(&mut self.cx.dirty.exports)
            && let Some(directory) = self.cluster.directory()
        {
            let exports = directory.lock().service_exports();
            self.set_exports(exports);
        }
        if self.state.table.entries().is_empty() {
            return self.state.stale.clear();
        }
        if mem::take(&mut self.cx.dirty.links) {
            self.update_routes(now);
        }
        self.update_imports();
        let restored = self
            .state
            .imports
            .restore(&self.cluster.shared().read(), &self.cx.dirty.objects.services);
        self.cluster.apply_derived(self.cx, restored);
    }

    /// Returns why a link cannot be in effect. Two nodes may have agreed on clashing links at the same time.
    fn clash(&self, link: &Link) -> Option<String> {
        let own = self.cx.config.lease.ranges.iter().chain(self.cluster.service_tables().ranges());
        let overlap = |other: IpNetwork| link.local_ranges().find(|range| overlaps(*range, other));
        if let Some(range) = own.copied().find_map(overlap) {
            return Some(format!("its range {range} overlaps this cluster's pods or Services"));
        }
        let mut earlier = self.state.table.links().range(..link.id).map(|(_, other)| other);
        let other = earlier.find(|other| {
            other.title() == link.title() || other.local_ranges().find_map(overlap).is_some()
        })?;
        Some(format!("it has the name or a range of the link {}", other.id))
    }

    /// Returns the ranges of removed links, except those that are in use again.
    fn quarantined(&self, routes: &BTreeMap<LinkId, Route>) -> Vec<IpNetwork> {
        let mut taken = Vec::from_iter(routes.values().flat_map(|route| &route.ranges).copied());
        taken.extend(
            self.cx.config.lease.ranges.iter().chain(self.cluster.service_tables().ranges()),
        );
        taken.extend(self.host.subnets().iter().map(|subnet| subnet.address));
        let in_use = taken.len();
        for (_, removed) in self.state.table.removed() {
            for range in removed.ranges(now_unix_s()) {
                if !taken.iter().any(|other| overlaps(*other, *range)) {
                    taken.push(*range);
                }
            }
        }
        taken.split_off(in_use)
    }

    fn update_routes(&mut self, now: Instant) {
        let links = self
            .state
            .table
            .links()
            .values()
            .filter(|link| link.peer.is_some() && self.clash(link).is_none());
        let route = |link: &Link| {
            let via = self.chosen(link).map(|member| match member.id == self.cx.identity.id {
                true => Via::Own,
                false => Via::Node(member.underlay),
            });
            let is_reachable = via.is_some()
                || self.state.reachable_until.get(&link.id).is_some_and(|end| now < *end);
            let gateways = self.gateways(link).map(|(member, _)| member.underlay).collect();
            let mtu = self.cx.attributes.own.links.get(&link.id).and_then(|state| state.mtu);
            (
                link.id,
                Route { ranges: link.local_ranges().collect(), via, mtu, gateways, is_reachable },
            )
        };
        let routes = BTreeMap::from_iter(links.map(route));
        let quarantined = self.quarantined(&routes);
        let state = &mut *self.state;
        state
            .reachable_until
            .retain(|id, _| routes.get(id).is_some_and(|route| route.is_reachable));
        let up = routes.iter().filter(|(_, route)| route.via.is_some());
        state.reachable_until.extend(up.map(|(id, _)| (*id, now + PATIENCE)));
        if (&routes, &quarantined) == (&state.routes, &state.quarantined) {
            return;
        }
        for id in BTreeSet::from_iter(routes.keys().chain(state.routes.keys())) {
            match [&state.routes, &routes]
                .map(|routes| routes.get(id).map(|route| route.is_reachable))
            {
                [before, after] if before == after => {}
                [Some(_), Some(_)] => state.stale.extend(
                    state
                        .table
                        .catalog(*id)
                        .into_iter()
                        .flat_map(|catalog| catalog.exported())
                        .cloned(),
                ),
                [None, _] | [_, None] => state.table.touch(*id),
            }
        }
        (state.routes, state.quarantined) = (routes, quarantined);
        self.cx.dirty.tables = true;
        self.host.set_linked_ranges(self.cx, state.ranges());
    }

    /// Retries failed steps, removes what has expired, and reports problems. Call this once a second.
    pub(super) fn maintain(&mut self, now: Instant) {
        if self.state.table.entries().is_empty() {
            return;
        }
        self.cx.dirty.links = true;
        self.remove_expired();
        // Release 0.1.1 would report each removal as an invalid object, even long after a rollback.
        let removals_kept =
            if self.old_nodes().next().is_some() { 0 } else { clusterset::link::LINKS_MAX };
        self.state.table.collect_garbage(removals_kept, self.writer());
        self.share();
        self.save_received();
        self.state.questions.expire(now);
        self.report(now);
    }
}
