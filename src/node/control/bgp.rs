//! The BGP speaker, the export of its prefixes to a kernel table, and the sessions' problems.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use announce::bgp::Speaker;
use anyhow::{Context as _, Result};
use api::bgp::BgpStatus;
use cni::link::{Netlink, Route};
use conf::Settings;
use ipnetwork::IpNetwork;
use overlay::state_file;
use plan::inputs::encrypts_all;
use vswitch::tables::{ROUTER_V4, ROUTER_V6};

use super::cluster::ClusterView;
use super::context::Context;
use super::diagnostics::Subject;
use super::node::NodeState;
use crate::route_expiry::{Expiry, empty_table};

/// The file in the run directory with the number of the kernel table that has the routes.
pub(crate) const TABLE_FILE: &str = "kernel-table";

/// The BGP speaker, with the parts that decide what it announces.
pub(crate) struct Bgp<'a> {
    pub(super) speaker: &'a Speaker,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
}

impl Bgp<'_> {
    pub(crate) fn speaker(&self) -> Speaker {
        self.speaker.clone()
    }

    /// Passes the plan's prefixes to the speaker.
    pub(super) fn apply(&mut self) {
        let routes = &self.cx.plan.announcements.bgp;
        if routes.is_some() && *self.speaker.routes.borrow() != *routes {
            self.speaker.routes.send_replace(routes.clone());
            self.maintain(true);
        }
    }

    /// Reports sessions that are down. Also repairs the kernel table if it `may_differ`.
    pub(super) fn maintain(&mut self, may_differ: bool) {
        if may_differ || self.cx.diagnostics.is_open(Subject::BgpTable) {
            let error = self.export_routes().err();
            let problem =
                error.map(|why| format!("cannot export the BGP routes: {why:#}. Retrying"));
            self.cx.diagnostics.set_problem(Subject::BgpTable, problem);
        }
        let mut problems = self.speaker.problems();
        let config = &self.cx.config.bgp;
        let has_none =
            self.speaker.routes.borrow().as_ref().is_some_and(|routes| routes.routers.is_empty());
        if has_none && config.announce_pods && config.kernel_table.is_none() {
            problems.push(
                "no entry of `routers` under [bgp] is for this node, so its pod subnets are not \
                 announced. Correct their `for`, or set `announce_pods = false`"
                    .to_owned(),
            );
        } else if has_none && config.kernel_table.is_none() {
            problems.extend(self.address_without_router().map(|address| {
                format!("{address} is not announced: no node with an endpoint of its Service has a BGP router")
            }));
        }
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        self.cx.diagnostics.set_problem(Subject::BgpSessions, problem);
    }

    /// Returns a routed LoadBalancer IP that this node serves, and none that has a router.
    fn address_without_router(&self) -> Option<IpAddr> {
        let state = self.cluster.shared().read();
        let peering = self.node.map().members.values().filter(|member| {
            let labels = state.node(&member.name).map(|node| &node.labels);
            self.cx
                .config
                .bgp
                .routers
                .iter()
                .any(|router| router.is_for(&member.name, member.underlay, labels))
        });
        let peering = BTreeSet::from_iter(peering.map(|member| member.id));
        let found = self.cx.plan.announcements.list.iter().find(|wanted| {
            let mut subnets = self.cx.attributes.own.pool_subnets.iter();
            let is_on_link = wanted.layer2
                && (!wanted.interfaces.is_empty()
                    || subnets.any(|subnet| subnet.contains(wanted.address)));
            let nodes = if wanted.serving.is_empty() { &wanted.eligible } else { &wanted.serving };
            wanted.bgp
                && !is_on_link
                && nodes.contains(&self.cx.identity.id)
                && nodes.is_disjoint(&peering)
        });
        found.map(|wanted| wanted.address)
    }

    fn export_routes(&self) -> Result<()> {
        let (config, routes) = (&self.cx.config, self.speaker.routes.borrow());
        empty_former_table(config)?;

        let (Some(table), Some(routes)) = (config.bgp.kernel_table, &*routes) else {
            return Ok(());
        };
        let mut netlink = Netlink::open()?;
        // The interface is created with the first lease.
        let Some(index) = netlink.find_link(&config.host.interface)?.map(|link| link.index) else {
            return Ok(());
        };
        let route = |prefix: &IpNetwork| {
            let switch = if prefix.is_ipv4() { ROUTER_V4.into() } else { ROUTER_V6.into() };
            Route { onlink: true, ..Route::via(*prefix, switch, index) }
        };
        Ok(netlink.replace_routes(table, index, &routes.prefixes.iter().map(route).collect())?)
    }

    /// Returns when the kernel table is emptied after the daemon's end, unless the node still serves its routes then.
    pub(crate) fn expiry(&self) -> Option<Expiry> {
        let config = &self.cx.config;
        if self.cx.fast_path.is_some() && !encrypts_all(config, self.node.underlay_address()) {
            return None;
        }

        Some(Expiry {
            socket: config.paths.socket(),
            interface: config.host.interface.clone(),
            table: config.bgp.kernel_table?,
            delay: Duration::from_secs(config.bgp.restart_time_s.into()),
        })
    }

    pub(crate) fn status(&self) -> BgpStatus {
        let routes = self.speaker.routes.borrow();
        BgpStatus {
            sessions: self.speaker.sessions(),
            routes: routes.iter().flat_map(|routes| &routes.prefixes).copied().collect(),
            kernel_table: self.cx.config.bgp.kernel_table,
        }
    }
}

/// Removes the routes that an earlier daemon has left in another table, and records the current one.
fn empty_former_table(config: &Settings) -> Result<()> {
    let path = config.paths.run.join(TABLE_FILE);
    let former = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        text => Some(text?.trim().parse().with_context(|| format!("remove {}", path.display()))?),
    };
    if former == config.bgp.kernel_table {
        return Ok(());
    }

    if let Some(table) = former {
        empty_table(&config.host.interface, table)?;
    }

    match config.bgp.kernel_table {
        Some(table) => Ok(state_file::write(&path, table.to_string().as_bytes())?),
        None => Ok(fs::remove_file(&path)?),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use plan::announcements::Routes;

    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_node_that_no_router_is_for_reports_it() {
        let Parts { cx, node, cluster, .. } = &mut Parts::new(
            "[bgp]\nasn = 65000\nannounce_pods = true\nrouters = ['192.0.2.9 as 65001 for node n2']",
        );
        let mut bgp = Bgp { speaker: &Speaker::default(), cx, node, cluster };
        bgp.maintain(false);
        assert!(!bgp.cx.diagnostics.is_open(Subject::BgpSessions));
        let routes = Routes {
            metrics: BTreeMap::new(),
            underlay: [192, 0, 2, 1].into(),
            prefixes: BTreeSet::new(),
            routers: BTreeSet::new(),
        };
        bgp.speaker.routes.send_replace(Some(routes));
        bgp.maintain(false);
        assert!(bgp.cx.diagnostics.is_open(Subject::BgpSessions));
    }
}
