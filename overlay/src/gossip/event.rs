//! Events, lease state and persisted state exposed to the driver.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::claim::{Release, RememberedLease};
use super::strangers::UnauthenticatedPeer;
use crate::node_id::NodeId;
use crate::subnet::Conflict;

/// A notable protocol event, intended for logging.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A node joined or rejoined the cluster.
    MemberUp {
        /// Node ID.
        id: NodeId,
        /// Node name.
        name: String,
        /// Underlay address.
        underlay: IpAddr,
    },
    /// A node became unreachable.
    MemberDown {
        /// Node ID.
        id: NodeId,
        /// Node name.
        name: String,
    },
    /// A node left gracefully.
    MemberLeft {
        /// Node ID.
        id: NodeId,
        /// Node name.
        name: String,
    },
    /// The initial sync completed.
    Synced {
        /// The peer that this node synced with.
        with: SocketAddr,
    },
    /// This node's cluster merged into one that was bootstrapped separately.
    ClusterJoined {
        /// Founder of the previous cluster.
        former: NodeId,
        /// Founder of the merged cluster.
        origin: NodeId,
    },
    /// This node announced a claim.
    LeaseClaimed {
        /// The subnet.
        prefix: IpNetwork,
    },
    /// This node acquired a subnet.
    LeaseHeld {
        /// The subnet.
        prefix: IpNetwork,
    },
    /// This node lost a subnet to a better claim.
    LeaseLost {
        /// The subnet.
        prefix: IpNetwork,
        /// The node that won the subnet.
        winner: NodeId,
        /// Whether the subnet was already in use locally.
        held: bool,
    },
    /// A subnet held before a suspend or restart is not used until this node has synced with a peer
    /// or found none reachable.
    LeaseUnproven {
        /// The subnet.
        prefix: IpNetwork,
    },
    /// This node released a subnet voluntarily.
    LeaseReleased {
        /// The subnet.
        prefix: IpNetwork,
        /// Reason for the release.
        why: Release,
    },
    /// This node's pinned subnet is also pinned on another node, which holds it.
    LeaseBlocked {
        /// The subnet.
        prefix: IpNetwork,
        /// The node that holds the subnet.
        by: NodeId,
    },
    /// All subnets of a family belong to other nodes. This node keeps retrying.
    LeaseExhausted {
        /// Whether it is the IPv6 range.
        v6: bool,
    },
    /// The exceptions and grants do not all fit in one record.
    ExceptionsLeftOut {
        /// Number of addresses not advertised. Pods that use them lose connectivity.
        left_out: usize,
    },
    /// A conflict was detected.
    Conflict(Conflict),
    /// A conflict was resolved.
    ConflictResolved(Conflict),
    /// A seed is not responding. Emitted after two unanswered dials and at every multiple of ten.
    SeedUnreachable {
        /// Address of the seed.
        address: SocketAddr,
        /// Number of consecutive unanswered dials.
        unanswered: u32,
    },
    /// A peer's source address differs from its advertised address, so replies cannot reach it.
    /// Either there is NAT between the nodes or the peer selected the wrong interface.
    AddressTranslated {
        /// The advertised address.
        claimed: SocketAddr,
        /// The observed source address.
        seen: SocketAddr,
    },
    /// A peer sent a datagram that is plaintext or that this node cannot authenticate.
    Stranger(UnauthenticatedPeer),
    /// This process was suspended. It may have been declared dead, so it resyncs with its peers.
    Slept {
        /// Duration of the suspension.
        gap: Duration,
    },
    /// A peer had a newer version of the local record than the disk did. This node advanced past
    /// it.
    MemoryRecovered {
        /// The version that the cluster knew.
        version: u64,
    },
}

/// State of the local node's leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseState {
    /// Nothing is claimed yet; the node is waiting for the initial sync with a seed.
    Waiting,
    /// At least one claim is not yet confirmed.
    Claiming {
        /// Subnets already held.
        held: Vec<IpNetwork>,
        /// Subnets being claimed.
        claiming: Vec<IpNetwork>,
    },
    /// There is a lease for every family that has a range.
    Held {
        /// The leases, IPv4 first.
        prefixes: Vec<IpNetwork>,
    },
    /// Subnets held before a restart or suspend are awaiting revalidation and are not used yet.
    Returning {
        /// The subnets.
        prefixes: Vec<IpNetwork>,
    },
    /// The pinned subnet is also pinned on another live node. Retried every second.
    Blocked {
        /// Subnets held in the other family.
        held: Vec<IpNetwork>,
        /// The fixed subnet.
        prefix: IpNetwork,
        /// The node that holds the subnet.
        by: NodeId,
    },
    /// All subnets in these ranges belong to other nodes. Retried every second.
    Exhausted {
        /// Subnets held in the other family.
        held: Vec<IpNetwork>,
        /// Ranges with no free subnet.
        ranges: Vec<IpNetwork>,
    },
    /// Another node has the same id and keeps it; see [`Conflict::Identity`].
    Suspended {
        /// Gossip address of the other node.
        other: SocketAddr,
    },
    /// This node has left the cluster.
    Left,
}

impl LeaseState {
    /// Returns the subnets that this node holds, IPv4 first.
    pub fn held(&self) -> &[IpNetwork] {
        match self {
            Self::Claiming { held, .. }
            | Self::Exhausted { held, .. }
            | Self::Blocked { held, .. } => held,
            Self::Held { prefixes } => prefixes,
            Self::Waiting | Self::Returning { .. } | Self::Suspended { .. } | Self::Left => &[],
        }
    }
}

impl LeaseState {
    /// Returns whether local pods may communicate with other nodes. They may not while a persisted
    /// lease awaits revalidation or another node has this node's ID.
    pub fn may_reach_peers(&self) -> bool {
        !matches!(self, Self::Returning { .. } | Self::Suspended { .. })
    }

    /// Returns whether this node is suspended because another node has its ID. All local pods are
    /// then disconnected, since the other node's pods may have the same addresses.
    pub fn is_suspended(&self) -> bool {
        matches!(self, Self::Suspended { .. })
    }
}

/// Pod address usage, supplied by the daemon and advertised in the local record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holdings {
    /// All local pod addresses. Those outside the node's leases are advertised as exceptions.
    pub pods: BTreeSet<IpAddr>,
    /// Addresses in the node's leases that it does not allocate because pods on these nodes use
    /// them.
    pub grants: BTreeMap<IpAddr, NodeId>,
}

/// State that must survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PersistedState {
    /// No version or incarnation above this one was used before the restart.
    pub counter: u64,
    /// The highest lease epoch that was ever seen.
    pub clock: u64,
    /// The leases.
    pub leases: Vec<RememberedLease>,
    /// Former subnets in which local pods still have addresses.
    pub retained: Vec<IpNetwork>,
    /// Gossip addresses of some members, used as additional seeds after a restart.
    pub peers: Vec<SocketAddr>,
    /// The node that founded the cluster that this one belongs to.
    pub origin: Option<NodeId>,
}
