//! The paths to nodes behind NAT.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The route of [`SitesStatus`]. Releases before 0.1.2 do not have it.
pub const PATH: &str = "/v1/sites";

/// A node's place among the sites of its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SitesStatus {
    /// The address that it advertises, if it is behind NAT.
    pub alias: Option<IpAddr>,
    /// The address of its NAT router, as reachable nodes see it.
    pub public: Option<IpAddr>,
    /// Whether other nodes may use it as a relay.
    pub is_relay: bool,
    /// The path to each live peer, by node ID. Empty unless a node is behind NAT.
    pub paths: BTreeMap<String, SitePath>,
    /// The bytes that it has relayed.
    pub relayed_bytes: u64,
    /// Dropped datagrams by reason.
    pub dropped: BTreeMap<String, u64>,
}

/// How datagrams get to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum SitePath {
    /// To its own address, without NAT between the two.
    Local {
        /// The destination.
        endpoint: SocketAddr,
    },
    /// To a public address.
    Direct {
        /// The destination.
        endpoint: SocketAddr,
    },
    /// Through another node.
    Relayed {
        /// That node's name.
        relay: String,
    },
    /// Not at all.
    None,
}

impl SitePath {
    /// The names of all kinds.
    pub(crate) const KINDS: [&str; 4] = ["local", "direct", "relayed", "none"];

    /// The name of its kind in tables and metrics.
    pub fn kind(&self) -> &'static str {
        Self::KINDS[match self {
            Self::Local { .. } => 0,
            Self::Direct { .. } => 1,
            Self::Relayed { .. } => 2,
            Self::None => 3,
        }]
    }
}

impl fmt::Display for SitePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local { endpoint } | Self::Direct { endpoint } => {
                write!(f, "{} {endpoint}", self.kind())
            }
            Self::Relayed { relay } => write!(f, "relayed by {relay}"),
            Self::None => f.write_str(self.kind()),
        }
    }
}

impl SitesStatus {
    /// Returns the number of paths of each kind.
    pub fn counts(&self) -> [(&'static str, usize); 4] {
        SitePath::KINDS
            .map(|kind| (kind, self.paths.values().filter(|path| path.kind() == kind).count()))
    }
}
