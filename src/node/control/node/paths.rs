//! The probes of the paths to other nodes, and their events.

use std::net::IpAddr;
use std::time::Instant;

use api::PathStatus;
use api::events::Code;
use conf::NodeConfig;
use overlay::node_id::NodeId;
use overlay::path::peers::PathTarget;
use overlay::path::probe::{PathEvent, PathReport, PathState};
use overlay::subnet::{Member, inner_mtu};
use overlay::underlay::UnderlaySelector;
use plan::inputs::host::Subnet;
use plan::inputs::peer_capabilities::PeerCapabilities;
use plan::paths::loss;

use super::NodeState;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;

/// A peer that does not run Weft.
#[derive(Debug)]
pub(crate) struct ForeignPeer {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    /// The size up to which the tunnel sends to it.
    pub(crate) mtu: u16,
}

impl NodeState {
    pub(in crate::control) fn foreign_peers(&self) -> Vec<ForeignPeer> {
        let foreign = Vec::from_iter(self.targets.iter().filter(|target| !target.answers));
        if foreign.is_empty() {
            return Vec::new();
        }

        let reports = self.paths.reports();
        let describe = |target: &PathTarget| {
            Some(ForeignPeer {
                name: self.map.members.get(&target.id)?.name.clone(),
                address: target.to.ip(),
                mtu: reports.get(&target.id).map_or(target.max, |report| report.mtu),
            })
        };
        foreign.into_iter().filter_map(describe).collect()
    }

    /// Sets the paths to probe. Returns whether they differ.
    pub(in crate::control) fn set_targets(&mut self, targets: &[PathTarget]) -> bool {
        let is_new = targets != self.targets;
        if is_new {
            self.targets = targets.to_vec();
            self.paths.set_targets(targets.to_vec());
        }
        is_new
    }

    /// Logs an event of the path monitor. A path that is down is one of the plan's problems.
    pub(in crate::control) fn log_path_event(&self, cx: &Context, id: NodeId, event: PathEvent) {
        let Some(member) = self.map.reachable(cx.identity.id).find(|member| member.id == id) else {
            return;
        };
        let name = &member.name;
        let to = member.underlay;
        match event {
            PathEvent::Down => {}
            PathEvent::Up { after } => {
                let text = match after {
                    None => format!("data path to node {name} is up"),
                    Some(after) => {
                        format!("data path to node {name} is up again after {after:.1?}")
                    }
                };
                cx.diagnostics.events.emit(Code::PathUp, text, &[("node", name), ("address", &to)]);
            }
            PathEvent::Mtu { from, to: mtu, .. } => {
                tracing::debug!(from, mtu, "path MTU to node {name} ({to}) changed");
            }
        }
    }

    /// Returns the peers whose path is up, but loses much.
    pub(in crate::control) fn lossy_peers(
        &self,
        config: &NodeConfig,
        now: Instant,
    ) -> Vec<&Member> {
        let mut reports = self.paths.reports();
        reports.retain(|_, report| loss::is_heavy(report, config, self.targets.len(), now));
        reports.keys().filter_map(|id| self.map.members.get(id)).collect()
    }

    pub(in crate::control) fn report_loss(&self, cx: &mut Context, now: Instant) {
        let problem = self.lossy_peers(&cx.config, now).first().map(|peer| {
            format!(
                "the path to node {} loses more than a third of its probes or their replies, so connections are slow. \
                 See LOSS and PATH in `weft nodes`, and check the links between the two for errors or overload",
                peer.name
            )
        });
        cx.diagnostics.set_problem(Subject::LossyPath, problem);
    }

    /// Reports an automatically selected underlay if all peers are on another of the host's networks.
    pub(in crate::control) fn report_other_network(&self, cx: &mut Context, subnets: &[Subnet]) {
        let peers = || {
            self.map.reachable(cx.identity.id).filter(|peer| PeerCapabilities::of(peer).runs_weft)
        };
        let is_open =
            cx.config.underlay.address == UnderlaySelector::Auto && peers().next().is_some();
        let problem = self.underlay.as_ref().filter(|_| is_open).and_then(|own| {
            let mut others = subnets.iter().filter(|subnet| subnet.interface != own.interface && !subnet.address.contains(own.address));
            let Subnet { interface, address, .. } = others.find(|subnet| peers().all(|peer| subnet.address.contains(peer.underlay)))?;
            Some(format!(
                "the other nodes tunnel over the network of {interface} ({address}), but this node's \
                 underlay is on {}: set `address` under [underlay] to the intended interface",
                own.interface
            ))
        });
        cx.diagnostics.set_problem(Subject::OtherNetwork, problem);
    }
}

/// Converts a path report for the admin API.
pub(in crate::control) fn path_status(
    member: &Member,
    report: &PathReport,
    now: Instant,
) -> PathStatus {
    PathStatus {
        state: report.state,
        since_s: now.saturating_duration_since(report.since).as_secs(),
        rtt_us: report.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
        loss: report.loss,
        mtu: report.mtu,
        mtu_max: report.max,
        pod_mtu: inner_mtu(report.mtu, member.underlay),
        pod_mtu_back: report.back,
    }
}

/// Returns whether the path is up, or `None` if it is untested.
pub(crate) fn is_up(state: PathState) -> Option<bool> {
    match state {
        PathState::Untested => None,
        PathState::Up => Some(true),
        PathState::Down => Some(false),
    }
}
