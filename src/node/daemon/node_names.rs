//! The names of the members, as the control plane needs them: complete, for comparison with Node
//! objects and `nodeName` fields, and unique, because it identifies nodes by name.
//!
//! A node advertises a shortened name if its own exceeds the limit of the gossip record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use conf::cluster::ClusterState;
use overlay::gossip::NAME_LEN_MAX;
use overlay::node_id::NodeId;
use overlay::subnet::SubnetMap;

/// Separates the prefix from the hash. Valid node names never contain it.
const SEPARATOR: char = '~';

/// Number of SHA-256 bytes in a shortened name.
const HASH_LEN: usize = 8;

/// Returns the name to advertise. The shortened form is part of the wire format.
pub(super) fn advertised(name: &str) -> String {
    if name.len() <= NAME_LEN_MAX {
        return name.to_owned();
    }
    let prefix: String = name.chars().take(NAME_LEN_MAX - 1 - 2 * HASH_LEN).collect();
    let hash = digest(&SHA256, name.as_bytes());
    let hash: String = hash.as_ref()[..HASH_LEN].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{prefix}{SEPARATOR}{hash}")
}

/// Appends the short ID to the name of each live member that shares it with the node `own` or with
/// one of a lower ID. Also describes the first duplicate.
pub(super) fn distinguish(
    mut map: Arc<SubnetMap>,
    own: NodeId,
) -> (Arc<SubnetMap>, Option<String>) {
    let others = map.members.values().filter(|member| member.id != own);
    let live =
        map.members.get(&own).into_iter().chain(others).filter(|member| member.state.is_active());
    let (mut holders, mut duplicates, mut problem) = (BTreeMap::new(), Vec::new(), None);
    for member in live {
        let holder = *holders.entry(&member.name).or_insert(member);
        if holder.id != member.id {
            duplicates.push(member.id);
        }
        // With one address, this is a node that has a new ID, or an address conflict.
        if holder.underlay != member.underlay {
            problem.get_or_insert_with(|| {
                format!(
                    "the nodes at {} and {} are both named {}. Traffic between them works, but \
                     `nodeName` in objects is ambiguous: set a unique `name` on one and restart \
                     its weftd",
                    holder.underlay, member.underlay, member.name
                )
            });
        }
    }
    for id in duplicates {
        if let Some(member) = Arc::make_mut(&mut map).members.get_mut(&id) {
            let name = format!("{}{SEPARATOR}{}", member.name, id.short());
            Arc::make_mut(&mut member.profile).name = name;
        }
    }
    (map, problem)
}

/// The full names of the members that advertise a shortened one.
#[derive(Debug, Clone, Default)]
pub(super) struct FullNames(BTreeMap<String, String>);

impl FullNames {
    /// Looks up the shortened names of `map` in the cluster's objects. Returns whether any was
    /// newly found.
    pub(super) fn learn(&mut self, map: &SubnetMap, own: &str, state: &ClusterState) -> bool {
        let names = map.members.values().map(|member| member.name.as_str());
        let mut missing: BTreeSet<&str> = names.filter(|name| name.contains(SEPARATOR)).collect();
        self.0.retain(|short, _| missing.remove(short.as_str()));
        if missing.is_empty() {
            return false;
        }
        let nodes = state.nodes().map(|node| &node.name);
        // A manifest directory need not contain Node objects.
        let of_pods = state.pods().filter_map(|view| view.manifest.as_ref()?.node.as_ref());
        let endpoints = state.services().flat_map(|view| view.endpoints.endpoints.iter());
        let of_endpoints = endpoints.filter_map(|endpoint| endpoint.node.as_ref());
        let names = nodes.chain(of_pods).chain(of_endpoints).map(|name| &**name).chain([own]);
        let long: BTreeSet<&str> = names.filter(|name| name.len() > NAME_LEN_MAX).collect();
        let known = self.0.len();
        let pairs = long.into_iter().map(|name| (advertised(name), name.to_owned()));
        self.0.extend(pairs.filter(|(short, _)| missing.contains(short.as_str())));
        self.0.len() > known
    }

    /// Returns `map` with the known full names.
    pub(super) fn restore(&self, mut map: Arc<SubnetMap>) -> Arc<SubnetMap> {
        if !self.0.is_empty() {
            for member in Arc::make_mut(&mut map).members.values_mut() {
                if let Some(full) = self.0.get(&member.name) {
                    Arc::make_mut(&mut member.profile).name.clone_from(full);
                }
            }
        }
        map
    }
}
