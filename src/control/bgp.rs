//! The prefixes to announce over BGP, their export to a kernel table, and the sessions' problems.

use std::collections::BTreeSet;

use anyhow::Result;
use cni::link::{Netlink, Route};
use ipnetwork::IpNetwork;
use vswitch::tables::{ROUTER_V4, ROUTER_V6};

use super::Control;
use super::repairs::Subject;
use crate::api::LeasePhase;
use crate::api::bgp::{BgpSession, BgpStatus};
use crate::bgp::{Routes, Speaker};

/// Seconds for which a session may be down before that is a problem.
const DOWN_MAX_S: u64 = 5;

impl Control {
    pub(crate) fn speaker(&self) -> Speaker {
        self.speaker.clone()
    }

    /// Recomputes the prefixes. Those of the previous run stay in effect until this one is ready.
    pub(super) fn reconcile_bgp(&mut self) {
        let config = &self.cx.config.bgp;
        let Some(underlay) = self.node.underlay_address().filter(|_| config.is_enabled()) else {
            return;
        };
        if !self.cluster.is_synced() || self.node.phase() == LeasePhase::Returning {
            return;
        }
        let mut prefixes = BTreeSet::new();
        if self.node.phase() == LeasePhase::Held {
            prefixes.extend(self.node.leases().into_iter().filter(|_| config.announce_pods));
            // While this node or another restarts, gossip may lack the endpoints for a moment.
            let before = self.speaker.routes.borrow();
            let is_kept = |prefix| {
                self.node.is_in_grace()
                    && before.as_ref().is_none_or(|it| it.prefixes.contains(&prefix))
            };
            for (address, has_endpoints) in self.cluster.balancers().served(self.cx.identity.id) {
                prefixes.extend(
                    Some(IpNetwork::from(address)).filter(|it| has_endpoints || is_kept(*it)),
                );
            }
        }
        let routes = Some(Routes { underlay, prefixes });
        if *self.speaker.routes.borrow() != routes {
            self.speaker.routes.send_replace(routes);
            self.maintain_bgp(true);
        }
    }

    /// Reports sessions that are down. Also repairs the kernel table if it `may_differ`.
    pub(super) fn maintain_bgp(&mut self, may_differ: bool) {
        if may_differ || self.cx.diagnostics.host_problems.contains_key(&Subject::BgpTable) {
            let error = self.export_routes().err();
            let problem =
                error.map(|why| format!("cannot export the BGP routes: {why:#}. Retrying"));
            self.cx.diagnostics.set_host_problem(Subject::BgpTable, problem);
        }
        let describe = |session: BgpSession| {
            let error = session.error.filter(|_| session.since_s >= DOWN_MAX_S)?;
            Some(format!("the BGP session with {} is down: {error}", session.router))
        };
        let down = Vec::from_iter(self.speaker.sessions().into_iter().filter_map(describe));
        self.cx
            .diagnostics
            .set_host_problem(Subject::BgpSessions, (!down.is_empty()).then(|| down.join("; ")));
    }

    fn export_routes(&self) -> Result<()> {
        let (config, routes) = (&self.cx.config, self.speaker.routes.borrow());
        let (Some(table), Some(routes)) = (config.bgp.kernel_table, &*routes) else {
            return Ok(());
        };
        let mut netlink = Netlink::open()?;
        // The interface is created with the first lease.
        let Some(index) = netlink.find_link(&config.host.interface)?.map(|it| it.index) else {
            return Ok(());
        };
        let route = |prefix: &IpNetwork| {
            let switch = if prefix.is_ipv4() { ROUTER_V4.into() } else { ROUTER_V6.into() };
            Route { onlink: true, ..Route::via(*prefix, switch, index) }
        };
        Ok(netlink.replace_routes(table, index, &routes.prefixes.iter().map(route).collect())?)
    }

    pub(crate) fn bgp_status(&self) -> BgpStatus {
        let routes = self.speaker.routes.borrow();
        BgpStatus {
            sessions: self.speaker.sessions(),
            routes: routes.iter().flat_map(|it| &it.prefixes).copied().collect(),
            kernel_table: self.cx.config.bgp.kernel_table,
        }
    }
}
