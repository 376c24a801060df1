//! The node's own lease: the subnets that its pods' addresses come from.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipam::Ipam;
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use overlay::node_id::NodeId;

use super::NodeState;
use crate::control::context::Context;
use crate::control::diagnostics::Topic;
use api::events::Code;
use api::{LeasePhase, ProblemTopic};

/// The node's share of the cluster ranges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldLease {
    /// IPv4 subnet.
    pub v4: Option<Ipv4Network>,
    /// IPv6 subnet.
    pub v6: Option<Ipv6Network>,
}

impl HeldLease {
    /// Creates a lease from at most one prefix per family.
    pub fn new(prefixes: &[IpNetwork]) -> Self {
        let mut lease = Self::default();
        for prefix in prefixes {
            match prefix {
                IpNetwork::V4(v4) => lease.v4 = Some(*v4),
                IpNetwork::V6(v6) => lease.v6 = Some(*v6),
            }
        }
        lease
    }
}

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
            cx.diagnostics.raise(Topic::Node(ProblemTopic::Lease), problem);
            return false;
        }
        let was_unproven = self.lease.phase == LeasePhase::Returning;
        let changed = self.lease.held != lease;
        self.lease = OwnLease { held: lease, phase: LeasePhase::Held, unsaved: None };
        self.update_cut_off(cx, ipam);
        cx.diagnostics.clear(Topic::Node(ProblemTopic::Lease));
        cx.dirty.tables = true;
        cx.dirty.host = true;
        cx.dirty.announcements = true;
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
        cx.dirty.tables |= !(self.lease.phase.may_reach_peers() && phase.may_reach_peers());
        cx.dirty.announcements = true;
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
        let v4 = self.lease.held.v4.map(|lease| IpAddr::from(gateway_v4(lease)));
        let v6 = self.lease.held.v6.map(|lease| IpAddr::from(gateway_v6(lease)));
        v4.into_iter().chain(v6).collect()
    }

    pub(in crate::control) fn leases(&self) -> Vec<IpNetwork> {
        let v4 = self.lease.held.v4.map(IpNetwork::V4);
        v4.into_iter().chain(self.lease.held.v6.map(IpNetwork::V6)).collect()
    }
}

/// Returns the first address after the network address.
pub(in crate::control) fn gateway_v4(lease: Ipv4Network) -> Ipv4Addr {
    Ipv4Addr::from_bits(lease.network().to_bits().saturating_add(1))
}

/// Returns the first address after the subnet-router anycast address (RFC 4291 §2.6.1).
pub(in crate::control) fn gateway_v6(lease: Ipv6Network) -> Ipv6Addr {
    Ipv6Addr::from_bits(lease.network().to_bits().saturating_add(1))
}
