//! What egress addresses need besides the plan: their file, checks of the host, and their status.

mod obstacles;
mod report;
mod saved;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use announce::bgp::Speaker;
use conf::ObjectSource;
use plan::Plan;

use self::saved::Saved;
use super::cluster::ClusterView;
use super::context::Context;
use super::diagnostics::Subject;
use super::host::HostNetwork;
use super::node::NodeState;
use super::pod_routes::Bypasses;

/// Number of destinations per object and family whose routes are checked in each pod.
const ROUTES_CHECKED: usize = 4;

#[derive(Debug, Default)]
pub(super) struct EgressState {
    /// Since when this node has had an obstacle for each address.
    obstructed_since: BTreeMap<IpAddr, Instant>,
    bypasses: Bypasses,
    /// The contents of the file.
    saved: Saved,
}

/// The egress addresses, with the parts that they depend on.
pub(crate) struct Egress<'a> {
    pub(super) state: &'a mut EgressState,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) host: &'a HostNetwork,
    pub(super) ipam: &'a ipam::Ipam,
    pub(super) speaker: &'a Speaker,
}

impl Egress<'_> {
    /// Resumes the previous daemon's claims, and its objects until the API server lists them.
    pub(super) fn load(&mut self) {
        let dir = &self.cx.config.paths.state;
        let saved = Saved::load(dir).unwrap_or_else(|why| {
            tracing::warn!(
                "cannot use {}: {why:#}. On Kubernetes, pods' external traffic is dropped until the API \
                 server has listed the EgressAddresses",
                dir.join(saved::FILE).display()
            );
            Saved::closed()
        });
        self.cx.stored.egress_claims.clone_from(&saved.claims);
        self.cluster.restore_egress_addresses(self.cx, &saved.objects);
        self.state.saved = saved;
    }

    /// Writes the file if it is outdated. The next call retries a failure.
    pub(super) fn save(&mut self) {
        if !self.cluster.is_synced() || self.cx.config.secondary {
            return;
        }

        let cluster = self.cluster.shared().read();
        let is_remote = self.cx.config.objects.source == ObjectSource::Kubernetes;
        let objects = if is_remote { cluster.egress_addresses().to_vec() } else { Vec::new() };
        let saved = Saved { claims: self.cx.attributes.own.egress.clone(), objects };
        let result = if saved == self.state.saved {
            Ok(())
        } else {
            saved.save(&self.cx.config.paths.state)
        };
        let problem = result.map(|()| self.state.saved = saved).err().map(|why| {
            format!("{why:#}. After a restart, egress addresses could move or be unknown for a moment. Retrying")
        });
        self.cx.diagnostics.set_problem(Subject::EgressFile, problem);
    }

    /// Logs the addresses whose holder is another than in the `previous` plan.
    pub(super) fn log_holders(&self, previous: &Plan) {
        for (address, state) in &self.cx.plan.egress.addresses {
            let before = previous.egress.addresses.get(address).and_then(|old| old.tenure.holder());
            let after = state.tenure.holder();
            if before != after {
                let holder = after.map_or_else(|| "none".to_owned(), |id| self.name_of(id));
                tracing::info!(%address, holder, "egress address holder changed");
            }
        }
    }
}
