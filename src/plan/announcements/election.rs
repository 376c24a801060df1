//! The input of the layer 2 elections, and the order of their candidates.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use overlay::node_id::NodeId;
use stable_hash::stable_hash;

/// The plan of each interface that has addresses. An address is in at most one.
pub type Plans = BTreeMap<String, Arc<Plan>>;

/// The addresses to announce and the interface to use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The interface, once it is known.
    pub interface: Option<String>,
    /// The addresses and their candidate nodes.
    pub wanted: Wanted,
}

/// What the control plane knows about the addresses that stay with their holder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Incumbents {
    /// Each address with its holder, which ranks first for as long as it is a candidate.
    pub holders: BTreeMap<IpAddr, Option<NodeId>>,
    /// Whether this node has lost contact with most of the cluster, and so yields to any other holder.
    pub is_minority: bool,
}

/// The addresses to announce and their candidate nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The live nodes, including this one, with their underlay addresses.
    pub nodes: BTreeMap<NodeId, IpAddr>,
    /// The addresses, each with the nodes that may announce it.
    pub addresses: BTreeMap<IpAddr, BTreeSet<NodeId>>,
}

/// Returns the candidates for announcing `address`, in order of preference.
pub fn rank(address: IpAddr, candidates: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let words = |bytes: &[u8]| -> Vec<u64> {
        let word = |chunk: &[u8]| chunk.iter().fold(0, |word, byte| (word << 8) | u64::from(*byte));
        bytes.chunks(8).map(word).collect()
    };
    let seed = match address {
        IpAddr::V4(v4) => words(&v4.octets()),
        IpAddr::V6(v6) => words(&v6.octets()),
    };
    let seed = stable_hash(0, &seed);
    let mut ranked: Vec<NodeId> = candidates.iter().copied().collect();
    ranked.sort_by_cached_key(|id| std::cmp::Reverse((stable_hash(seed, &words(&id.0)), *id)));
    ranked
}
