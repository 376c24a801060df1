//! The state of the paths, for status reports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// A node's view of the other sites.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The address that reachable nodes see as this node's, if NAT translates it.
    pub public: Option<IpAddr>,
    /// Whether other nodes may use this one as a relay.
    pub is_relay: bool,
    /// The relays to which this node has a direct path.
    pub relays: BTreeSet<IpAddr>,
    /// The path to each peer, by its advertised address. Empty unless a node has an alias.
    pub paths: BTreeMap<IpAddr, PeerPath>,
}

/// How datagrams get to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerPath {
    /// To its advertised address, because neither node has an alias.
    Plain,
    /// To its own socket.
    Local(SocketAddr),
    /// To a NAT router that forwards them.
    Direct(SocketAddr),
    /// Through the node with this address.
    Relayed(IpAddr),
    /// Not at all. These of its endpoints do not answer.
    Missing(Vec<SocketAddr>),
}

/// Why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// There is no path to its destination, or its source is not a known peer.
    NoPath,
    /// Its sender has not proved the cluster key at that endpoint.
    UnknownSender,
    /// It is a malformed probe, or one of another network.
    Unauthentic,
    /// Its sender has exceeded its share of the relay.
    RelayLimit,
    /// A queue or the table of peers is full.
    Full,
    /// The kernel did not accept it.
    Unsent,
}

impl DropReason {
    /// All reasons.
    pub const ALL: [Self; 6] = [
        Self::NoPath,
        Self::UnknownSender,
        Self::Unauthentic,
        Self::RelayLimit,
        Self::Full,
        Self::Unsent,
    ];

    /// The name used in metrics.
    pub fn name(self) -> &'static str {
        ["no_path", "unknown_sender", "unauthentic", "relay_limit", "full", "unsent"][self as usize]
    }
}
