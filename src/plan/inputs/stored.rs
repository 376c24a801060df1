//! The parts of a plan that outlast the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use clusterset::link::LinkId;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::seal::KeyId;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use super::attributes::HostPortRange;

/// The file in the state directory with one node address per line.
pub const NODE_ADDRESSES: &str = "node-addresses";

/// The contents of the state files.
#[derive(Debug, Clone, Default)]
pub struct Stored {
    /// The addresses of all nodes, which a node that starts alone would not know.
    pub node_addresses: BTreeSet<IpAddr>,
    /// Why their file cannot be used. Any address may then be a node's.
    pub damage: Option<String>,
    /// Whose addresses they are.
    pub ledger: Ledger,
    /// The egress addresses that this node has held, each with the term of its claim.
    pub egress_claims: BTreeMap<IpAddr, u32>,
    /// The linked clusters whose endpoints were in use.
    pub reachable_links: BTreeSet<LinkId>,
}

/// The known nodes and what they have advertised. Gossip forgets a node that is down when all other
/// daemons restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    pub(crate) version: Version,
    pub(crate) nodes: Vec<(NodeId, KnownNode)>,
    pub(crate) advertised: BTreeSet<(NodeId, IpNetwork)>,
    pub(crate) local_ranges: BTreeSet<(NodeId, IpNetwork)>,
    pub(crate) host_ports: BTreeSet<(NodeId, HostPortRange)>,
    /// All addresses of the other nodes. This and the following are also stored without required encryption.
    pub(crate) addresses: BTreeSet<(NodeId, IpAddr)>,
    pub(crate) names: Vec<(NodeId, Arc<str>)>,
    pub(crate) macs: BTreeSet<(NodeId, Mac)>,
    /// The addresses to which a tunnel leads.
    pub(crate) tunnelled: BTreeSet<(NodeId, IpAddr)>,
    /// The addresses that `mode = "auto"` reaches only with encryption.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) encrypted: BTreeSet<(NodeId, IpAddr)>,
    /// The private addresses at which nodes have answered, and where this node was at that time.
    pub(crate) proven: BTreeSet<(NodeId, IpAddr)>,
    pub(crate) place: Place,
    /// Since when it has had that private address, in Unix seconds.
    pub(crate) settled_s: Option<u64>,
    /// The released pod addresses with digests of their former pods, and the nodes that may not have heard of them.
    pub(crate) released: BTreeMap<IpAddr, String>,
    pub(crate) uninformed: BTreeSet<NodeId>,
    /// The IDs of the containers among those pods, whose labels change with a boot.
    pub(crate) released_containers: BTreeMap<IpAddr, String>,
    /// The further addresses of this node.
    pub(crate) own: BTreeSet<IpAddr>,
    /// The former identities of reinstalled nodes, which gossip may still list.
    pub(crate) superseded: BTreeSet<NodeId>,
    /// The nodes whose kernel may be forwarding without a daemon.
    pub(crate) fast_nodes: Vec<(NodeId, FastNode)>,
}

impl Ledger {
    /// Whether `mode = "auto"` encrypts to any node, which then withholds this one's addresses while it is down.
    pub fn has_encrypted_tunnels(&self) -> bool {
        !self.encrypted.is_empty()
    }

    /// Whether this node has last advertised `address`. It then keeps doing so while its interface is down.
    pub fn has_advertised(&self, address: IpAddr) -> bool {
        self.own.contains(&address)
    }
}

/// This node's address on its network, and that of its NAT router.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) private: Option<IpAddr>,
    pub(crate) public: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version(u32);

impl Default for Version {
    fn default() -> Self {
        Self(1)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownNode {
    pub(crate) name: String,
    pub(crate) underlay: IpAddr,
}

/// A peer with the fast path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FastNode {
    pub(crate) name: String,
    pub(crate) tunnel: SocketAddr,
    pub(crate) vtep_mac: Mac,
    pub(crate) subnets: Vec<IpNetwork>,
    pub(crate) underlay_mtu: u16,
    pub(crate) software: String,
    /// This node's gossip keys when the peer was last listed.
    pub(crate) keys: Vec<KeyId>,
    /// Since when its daemon has been missing, in Unix seconds.
    pub(crate) gone_s: Option<u64>,
}
