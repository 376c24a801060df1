//! The node's own lease: the subnets that its pods' addresses come from.

use std::net::IpAddr;

use api::events::Code;
use api::{LeasePhase, ProblemTopic};
use ipam::Ipam;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use plan::inputs::HeldLease;

use super::NodeState;
use crate::control::context::Context;
use crate::control::diagnostics::Subject;

/// The node's lease and its phase.
#[derive(Debug)]
pub(super) struct OwnLease {
    pub(super) held: HeldLease,
    pub(super) phase: LeasePhase,
    /// A lease that this node holds but could not save yet.
    pub(super) unsaved: Option<HeldLease>,
}

impl OwnLease {
    /// Starts with the previous run's lease, if any, which gossip has yet to confirm.
    pub(super) fn of_last_run(held: HeldLease) -> Self {
        let is_none = held == HeldLease::default();
        let phase = if is_none { LeasePhase::Waiting } else { LeasePhase::Returning };
        Self { held, phase, unsaved: None }
    }
}

impl NodeState {
    /// Applies a lease that this node holds. Returns whether its subnets differ from the last one.
    pub(in crate::control) fn set_lease(
        &mut self,
        cx: &mut Context,
        lease: HeldLease,
        ipam: &mut Ipam,
    ) -> bool {
        if let Err(error) = ipam.set_lease(lease.v4, lease.v6) {
            // The old lease is lost, so no address may be allocated until the new one is saved.
            self.lease.phase = LeasePhase::Claiming;
            self.lease.unsaved = Some(lease);
            let problem = format!("cannot apply the lease: {error}. Retrying");
            cx.diagnostics.raise(Subject::Node(ProblemTopic::Lease), problem);
            return false;
        }
        let was_unproven = self.lease.phase == LeasePhase::Returning;
        let changed = self.lease.held != lease;
        self.lease = OwnLease { held: lease, phase: LeasePhase::Held, unsaved: None };
        self.update_cut_off(cx, ipam);
        cx.diagnostics.clear(Subject::Node(ProblemTopic::Lease));
        let events = &cx.diagnostics.events;
        if changed {
            let leases: Vec<_> = self.leases().iter().map(ToString::to_string).collect();
            events.emit(Code::LeaseTakenUp, "lease applied", &[("leases", &leases.join(" "))]);
        } else if was_unproven {
            events.emit(Code::LeaseTakenUp, "lease confirmed", &[]);
        }
        changed
    }

    /// Records that the node holds no lease. The previous one keeps serving existing pods.
    pub(in crate::control) fn set_no_lease(
        &mut self,
        cx: &mut Context,
        phase: LeasePhase,
        ipam: &Ipam,
    ) {
        self.lease.phase = phase;
        self.lease.unsaved = None;
        self.update_cut_off(cx, ipam);
    }

    /// Releases the subnets of the absent node with this name or ID for this node, and returns them.
    pub(in crate::control) fn reclaim(&mut self, node: &str) -> Result<Vec<IpNetwork>, String> {
        if self.lease.phase != LeasePhase::Exhausted {
            return Err(format!(
                "this node's lease is {}: run the command on a node whose lease is exhausted",
                self.lease.phase.name()
            ));
        }
        let members = self.map.members.values().filter(|member| !member.leases.is_empty());
        let named = members.filter(|member| member.name == node || member.id.to_string() == node);
        let member = (named.min_by_key(|member| (member.state.is_active(), member.since)))
            .ok_or_else(|| format!("no node {node:.253} has a subnet: see `weft leases`"))?;
        if member.state.is_active() {
            return Err(format!("node {node} is running: stop its daemon first"));
        }
        self.reclaim = Some(member.id);
        Ok(member.leases.iter().map(|lease| lease.prefix).collect())
    }

    pub(in crate::control) fn take_reclaim(&mut self) -> Option<NodeId> {
        self.reclaim.take()
    }

    pub(in crate::control) fn phase(&self) -> LeasePhase {
        self.lease.phase
    }

    /// Returns a lease that this node holds but could not save yet.
    pub(in crate::control) fn unsaved_lease(&self) -> Option<HeldLease> {
        self.lease.unsaved
    }

    /// Returns the first address of each subnet: the node's own, and the pods' default gateway.
    pub(in crate::control) fn gateways(&self) -> Vec<IpAddr> {
        self.lease.held.gateways()
    }

    pub(in crate::control) fn leases(&self) -> Vec<IpNetwork> {
        self.lease.held.subnets()
    }

    pub(in crate::control) fn lease(&self) -> HeldLease {
        self.lease.held
    }
}
