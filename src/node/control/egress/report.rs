//! The status and the problems of egress addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use api::egress::{EgressStatus, HeldAddress};
use conf::cluster::{ClusterState, EgressAddress};
use overlay::node_id::NodeId;
use plan::compile::egress::{overlap, pods};
use plan::inputs::peer_capabilities::PeerCapabilities;
use plan::inputs::ports::Bypass;

use super::obstacles::NO_DEFAULT_ROUTE;
use super::{Egress, ROUTES_CHECKED};
use crate::control::cluster::node_name;
use crate::control::diagnostics::Subject;
use crate::control::pod_routes::Watched;

/// How long an address may lack a holder before that is a problem.
const ELECTION_MAX: Duration = Duration::from_secs(3);

impl Egress<'_> {
    pub(crate) fn status(&self) -> Vec<EgressStatus> {
        let cluster = self.cluster.shared().read();
        let status = |object: &EgressAddress| {
            let shared = object.addresses.iter().find_map(|address| {
                let first = &self.cx.plan.egress.addresses.get(address)?.object;
                let older = cluster.egress_addresses().iter().find(|older| older.name == *first)?;
                (older.nodes != object.nodes).then(|| {
                    format!(
                        "EgressAddress {first} also has {address}, and its nodeSelector applies"
                    )
                })
            });
            let held = object.addresses.iter().map(|address| {
                let holder = self
                    .cx
                    .plan
                    .egress
                    .addresses
                    .get(address)
                    .and_then(|state| state.tenure.holder());
                HeldAddress { address: *address, holder: holder.map(|id| self.name_of(id)) }
            });
            EgressStatus {
                name: object.name.to_string(),
                addresses: held.collect(),
                pods: pods(&cluster, object).count(),
                notes: overlap(&cluster, object)
                    .into_iter()
                    .chain(shared)
                    .chain(object.addresses.iter().filter_map(|address| self.doubt(*address)))
                    .collect(),
            }
        };
        cluster.egress_addresses().iter().map(status).collect()
    }

    /// Returns the numbers of addresses that this node holds, and that no node holds.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (
            self.cx.attributes.own.egress.len(),
            self.cx.plan.egress.addresses.len() - self.cx.plan.egress.holders().count(),
        )
    }

    /// Reports the first problem. Call this once a second.
    pub(in crate::control) fn maintain(&mut self, now: Instant) {
        let cluster = self.cluster.shared().read();
        self.check_obstacles(cluster.egress_addresses(), now);
        let problem = cluster.egress_addresses().iter().find_map(|object| {
            let problem = self.outage(object, now).or_else(|| self.leak(&cluster, object))?;
            Some(format!("EgressAddress {}: {problem}", object.name))
        });
        let bypass = self.bypass(cluster.egress_addresses());
        self.cx.diagnostics.set_problem(Subject::EgressAddresses, problem.or(bypass));
    }

    /// Describes a selected pod that routes past the switch.
    fn bypass(&mut self, objects: &[EgressAddress]) -> Option<String> {
        let selection = &self.cx.plan.egress.routes.selection;
        let watched_by = |address: IpAddr| {
            let all = objects.iter().zip(&selection.by_object);
            let selecting = all.filter(|(_, pods)| pods.contains(&address));
            let watched = selecting.flat_map(|(object, _)| {
                let ranges =
                    object.destinations_of(address.is_ipv4()).into_iter().take(ROUTES_CHECKED);
                ranges.map(|destination| Watched { destination, owner: object.name.to_string() })
            });
            watched.collect()
        };

        self.state.bypasses.check(self.ipam, watched_by);

        let Bypass { pod, owner, source } = self.state.bypasses.found().next()?;
        Some(format!(
            "EgressAddress {owner}: pod {pod} bypasses it, because it routes external traffic through its other \
             interface with {source}. Remove that interface, or its route"
        ))
    }

    /// Says why an object's traffic is dropped.
    fn outage(&self, object: &EgressAddress, now: Instant) -> Option<String> {
        const EFFECT: &str = "so the external traffic of its pods is dropped";
        if object.is_substitute() {
            return Some(format!("the object is invalid, {EFFECT}. See `weft objects`"));
        }
        object.addresses.iter().find_map(|address| {
            let state = self.cx.plan.egress.addresses.get(address)?;
            if let Some(conflict) = state.conflict {
                return Some(format!("{address} {conflict}, {EFFECT}. Choose an unused address"));
            }
            if let Some((holder, obstacle)) = self.obstacle_of_holder(*address)
                && obstacle != NO_DEFAULT_ROUTE
                && state.serving.is_empty()
            {
                return Some(format!("{holder} holds {address} but {obstacle}, and no other node can take over"));
            }
            let fix = match state.eligible.is_empty() {
                true => "No live node matches the nodeSelector, runs Weft 0.1.2 or later and has nftables",
                false => "Check `weft status` on the nodes that the nodeSelector matches",
            };
            let is_overdue = state.tenure.holder().is_none() && now >= state.tenure.since + ELECTION_MAX;
            is_overdue.then(|| format!("no node holds {address}, {EFFECT}. {fix}"))
        })
    }

    fn obstacle_of_holder(&self, address: IpAddr) -> Option<(String, &str)> {
        let holder = self.cx.plan.egress.addresses.get(&address)?.tenure.holder()?;
        let obstacle =
            self.cx.attributes.of(holder, self.cx.identity.id)?.egress_obstacles.get(&address)?;
        Some((self.name_of(holder), obstacle))
    }

    /// Says why an address may not work although it has a holder.
    fn doubt(&self, address: IpAddr) -> Option<String> {
        if let Some((holder, obstacle)) = self.obstacle_of_holder(address) {
            return Some(format!("{holder} holds {address} but {obstacle}"));
        }
        let holder = self.cx.plan.egress.addresses.get(&address)?.tenure.holder()?;
        let mut subnets = self.cx.attributes.of(holder, self.cx.identity.id)?.pool_subnets.iter();
        (!self.cx.config.bgp.is_enabled() && !subnets.any(|subnet| subnet.contains(address))).then(|| {
            format!("{address} is in no subnet of its holder and BGP is off, so replies need a route to it on the nodes' link")
        })
    }

    /// Names a selected pod on a node that ignores the object.
    fn leak(&self, cluster: &ClusterState, object: &EgressAddress) -> Option<String> {
        let peers = self.node.map().reachable(self.cx.identity.id);
        let old = peers.filter(|member| !PeerCapabilities::of(member).has_egress_addresses);
        let old = BTreeSet::from_iter(old.map(|member| member.name.as_str()));
        if old.is_empty() {
            return None;
        }
        pods(cluster, object).find_map(|view| {
            let node = view.node.as_deref().filter(|node| old.contains(node))?;
            Some(format!("pod {} leaves with the address of its node {node}, which needs Weft 0.1.2 or later", view.id))
        })
    }

    pub(super) fn name_of(&self, id: NodeId) -> String {
        node_name(self.cx, self.node.map(), id)
    }
}
