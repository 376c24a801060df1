//! The node's own lease: the subnets that its pods' addresses come from.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use conf::NodeConfig;
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

use super::{Control, Topic};
use crate::api::{LeasePhase, ProblemTopic};
use crate::events::Code;

/// The node's share of the cluster ranges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldLease {
    /// IPv4 subnet.
    pub v4: Option<Ipv4Network>,
    /// IPv6 subnet.
    pub v6: Option<Ipv6Network>,
}

impl HeldLease {
    /// The lease made of these prefixes, of which there is at most one per family.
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

/// The node's lease, and how it stands.
#[derive(Debug)]
pub(super) struct OwnLease {
    pub(super) held: HeldLease,
    pub(super) phase: LeasePhase,
    /// One that is this node's, but could not be written down yet.
    pub(super) unsaved: Option<HeldLease>,
}

impl OwnLease {
    /// What the last run has left, if anything. Whether it is this node's still has to be found out.
    pub(super) fn of_last_run(held: HeldLease) -> Self {
        let is_none = held == HeldLease::default();
        let phase = if is_none { LeasePhase::Waiting } else { LeasePhase::Returning };
        Self { held, phase, unsaved: None }
    }
}

impl Control {
    /// Takes up a lease that this node holds: new pods get addresses out of it.
    ///
    /// Pods with addresses of an earlier lease keep them.
    pub fn set_lease(&mut self, lease: HeldLease) {
        if let Err(error) = self.ipam.set_lease(lease.v4, lease.v6) {
            // The old one is not this node's any more, so nothing is handed out until this works.
            self.lease.phase = LeasePhase::Claiming;
            self.lease.unsaved = Some(lease);
            let problem = format!("the lease cannot be taken up: {error}. It is tried again");
            self.raise(Topic::Node(ProblemTopic::Lease), problem);
            return;
        }
        self.watch_addresses();
        let was_unproven = self.lease.phase == LeasePhase::Returning;
        self.lease.phase = LeasePhase::Held;
        self.follow_exceptions();
        self.lease.unsaved = None;
        self.clear(&Topic::Node(ProblemTopic::Lease));
        let changed = self.lease.held != lease;
        self.lease.held = lease;
        self.set_up_host();
        self.publish();
        self.follow_balancers(&BTreeSet::new());
        if was_unproven && !changed {
            self.events.emit(Code::LeaseTakenUp, "the lease is this node's still", &[]);
        }
        if changed {
            let leases: Vec<_> = self.leases().iter().map(ToString::to_string).collect();
            let leases = leases.join(" ");
            self.events.emit(Code::LeaseTakenUp, "lease taken up", &[("leases", &leases)]);
            self.configure_all();
        }
    }

    /// Takes up that there is no lease at present, and why. The last one still serves the pods that are
    /// there, and gives no new addresses.
    ///
    /// While it is not known whether the last one still is this node's ([`LeasePhase::Returning`]), or another
    /// node has this one's id ([`LeasePhase::Suspended`]), nothing is sent to other nodes or taken from them.
    /// In the second case all pods are cut off.
    pub fn set_no_lease(&mut self, phase: LeasePhase, problem: Option<String>) {
        let was_at_home = self.lease.phase.is_at_home();
        self.lease.phase = phase;
        self.follow_exceptions();
        if !(was_at_home && phase.is_at_home()) {
            self.publish();
        }
        self.follow_balancers(&BTreeSet::new());
        self.lease.unsaved = None;
        self.set_problem(Topic::Node(ProblemTopic::Lease), problem);
    }

    /// Takes up another `[lease]` section: the node's routes, masquerading and tables follow its ranges.
    pub fn set_lease_config(&mut self, config: Arc<NodeConfig>) {
        self.config = config;
        self.follow_ranges();
        self.set_up_host();
        self.publish();
    }

    /// The lease's first addresses: the node's own, and pods' default gateways.
    pub(super) fn gateways(&self) -> Vec<IpAddr> {
        let v4 = self.lease.held.v4.map(|lease| IpAddr::from(gateway_v4(lease)));
        let v6 = self.lease.held.v6.map(|lease| IpAddr::from(gateway_v6(lease)));
        v4.into_iter().chain(v6).collect()
    }

    pub(super) fn leases(&self) -> Vec<IpNetwork> {
        let v4 = self.lease.held.v4.map(IpNetwork::V4);
        v4.into_iter().chain(self.lease.held.v6.map(IpNetwork::V6)).collect()
    }
}

/// The first address of an IPv4 lease behind its network address.
pub(super) fn gateway_v4(lease: Ipv4Network) -> Ipv4Addr {
    Ipv4Addr::from_bits(lease.network().to_bits().saturating_add(1))
}

/// The first address of an IPv6 lease behind the subnet-router anycast address (RFC 4291 §2.6.1).
pub(super) fn gateway_v6(lease: Ipv6Network) -> Ipv6Addr {
    Ipv6Addr::from_bits(lease.network().to_bits().saturating_add(1))
}
