//! The state of BGP sessions and routes.

use std::net::SocketAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// The route of [`BgpStatus`].
pub const PATH: &str = "/v1/bgp";

/// What a node announces, and to which routers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BgpStatus {
    /// The sessions with the routers that apply to this node.
    pub sessions: Vec<BgpSession>,
    /// The prefixes to announce.
    pub routes: Vec<IpNetwork>,
    /// The kernel routing table that they are exported to.
    pub kernel_table: Option<u32>,
}

/// The session with one router.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BgpSession {
    /// The router's address.
    pub router: SocketAddr,
    /// The router's AS number.
    pub asn: u32,
    /// Whether the session is established.
    pub established: bool,
    /// Seconds in that state.
    pub since_s: u64,
    /// Number of prefixes that the router has received.
    pub announced: usize,
    /// Whether the router keeps them during a restart.
    pub graceful_restart: bool,
    /// Why the last connection failed, while the session is down.
    pub error: Option<String>,
}
