//! The channels to the announcer and to the health check server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use announce::{Report, replace};
use overlay::node_id::NodeId;
use overlay::subnet::SubnetMap;
use overlay::underlay::Underlay;
use plan::announcements::Announcements;
use plan::announcements::election::{Incumbents, Plan, Plans};
use plan::announcements::health_checks::HealthChecks;
use tokio::sync::watch;

use crate::control::context::Context;
use crate::control::diagnostics::Subject;

/// The input and the results of the announcements.
#[derive(Debug, Default)]
pub(in crate::control) struct Announcer {
    plans: watch::Sender<Plans>,
    incumbents: watch::Sender<Incumbents>,
    /// The plan of one interface, preferably the underlay, for `Control::plans`.
    main_plan: watch::Sender<Arc<Plan>>,
    health_checks: watch::Sender<HealthChecks>,
    report: Report,
}

impl Announcer {
    pub(in crate::control) fn plans(
        &self,
    ) -> (watch::Receiver<Plans>, watch::Receiver<Incumbents>) {
        (self.plans.subscribe(), self.incumbents.subscribe())
    }

    pub(in crate::control) fn main_plan(&self) -> watch::Receiver<Arc<Plan>> {
        self.main_plan.subscribe()
    }

    pub(in crate::control) fn health_checks(&self) -> watch::Receiver<HealthChecks> {
        self.health_checks.subscribe()
    }

    /// The node that answers ARP for each address, or `None` if no node is eligible.
    pub(in crate::control) fn holders(&self) -> &BTreeMap<IpAddr, Option<NodeId>> {
        &self.report.holders
    }

    /// Sends what has changed.
    pub(in crate::control) fn apply(&self, planned: &Announcements, underlay: Option<&Underlay>) {
        let Announcements { plans, incumbents, health_checks, .. } = planned;
        let main = underlay.and_then(|underlay| plans.get(&underlay.interface));
        let main = main.or_else(|| plans.values().next()).cloned().unwrap_or_default();

        self.incumbents.send_if_modified(|old| replace(old, incumbents.clone()));
        self.main_plan.send_if_modified(|old| replace(old, main));
        self.plans.send_if_modified(|old| replace(old, plans.clone()));
        self.health_checks.send_if_modified(|old| replace(old, health_checks.clone()));
    }

    /// Records the result of the elections and logs changes.
    pub(super) fn set_report(&mut self, cx: &mut Context, map: &SubnetMap, report: Report) {
        cx.diagnostics.set_problem(Subject::Announcing, report.problem.clone());
        for (address, holder) in &report.holders {
            if self.report.holders.get(address) != Some(holder) {
                let holder = holder.map_or_else(|| "none".to_owned(), |id| node_name(cx, map, id));
                tracing::info!(%address, holder, "announcer changed");
            }
        }
        self.report = report;
    }
}

pub(in crate::control) fn node_name(cx: &Context, map: &SubnetMap, id: NodeId) -> String {
    if id == cx.identity.id {
        return cx.identity.name.clone();
    }
    map.members.get(&id).map_or_else(|| id.to_string(), |member| member.name.clone())
}
