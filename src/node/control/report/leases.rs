//! The report of subnet leases and their conflicts.

use std::net::IpAddr;
use std::time::Instant;

use api::{ConflictStatus, ExceptionStatus, LeaseHolding, LeaseStatus, LeasesReport};
use overlay::subnet::{Claim, Conflict, Lease, Member};

use super::View;

impl View<'_> {
    /// Returns all leases in address order, and their conflicts.
    pub(in crate::control) fn leases_report(&self) -> LeasesReport {
        let now = Instant::now();
        let leases = self.node.map().members.values().flat_map(|member| {
            member.leases.iter().map(move |lease| self.lease_status(member, lease, now))
        });
        let mut leases: Vec<_> = leases.collect();
        leases
            .sort_by(|a, b| (a.prefix, &a.node, &a.node_id).cmp(&(b.prefix, &b.node, &b.node_id)));
        LeasesReport {
            ranges: self.cx.config.lease.ranges.clone(),
            reserved: self.cx.config.lease.reserved.clone(),
            leases,
            exceptions: self.exceptions(),
            conflicts: self
                .node
                .map()
                .conflicts
                .iter()
                .map(|conflict| self.conflict_status(conflict))
                .collect(),
        }
    }

    /// Returns the pod addresses in subnets that their nodes have lost.
    fn exceptions(&self) -> Vec<ExceptionStatus> {
        let active = self.node.map().members.values().filter(|member| member.state.is_active());
        let exceptions = active.flat_map(|member| {
            member.asked.iter().map(|address| ExceptionStatus {
                address: *address,
                node: member.name.clone(),
                node_id: member.id.to_string(),
                leads_there: member.exceptions.contains(address),
                holder: self.lease_holder(*address).map(|holder| holder.name.clone()),
            })
        });
        let mut exceptions: Vec<_> = exceptions.collect();
        exceptions.sort_by(|a, b| (a.address, &a.node_id).cmp(&(b.address, &b.node_id)));
        exceptions
    }

    /// Returns the node that holds the subnet of `address`, even if another node's pod uses it.
    fn lease_holder(&self, address: IpAddr) -> Option<&Member> {
        let mut members = self.node.map().members.values();
        members.find(|member| member.routes().any(|prefix| prefix.contains(address)))
    }

    fn lease_status(&self, member: &Member, lease: &Lease, now: Instant) -> LeaseStatus {
        let since_s = now.saturating_duration_since(member.since).as_secs();
        let is_active = member.state.is_active();
        let state = match (is_active, lease.claim) {
            (false, _) => LeaseHolding::Reserved,
            (true, _) if lease.contested => LeaseHolding::Losing,
            (true, Claim::Claiming) => LeaseHolding::Claiming,
            (true, Claim::Held) => LeaseHolding::Held,
        };
        let winner = (state == LeaseHolding::Losing)
            .then(|| self.lease_holder(lease.prefix.network()))
            .flatten()
            .map(|winner| winner.name.clone());
        let hold_s = u64::from(self.cx.config.lease.hold_s);
        LeaseStatus {
            prefix: lease.prefix,
            node: member.name.clone(),
            node_id: member.id.to_string(),
            this_node: member.id == self.cx.identity.id,
            node_state: member.state,
            state,
            fixed: lease.fixed,
            epoch: lease.epoch,
            winner,
            free_in_s: (!is_active).then(|| hold_s.saturating_sub(since_s)),
        }
    }

    fn conflict_status(&self, conflict: &Conflict) -> ConflictStatus {
        ConflictStatus { text: self.node.map().describe(conflict) }
    }
}
