//! Node names that exceed the length limit of the gossip record.
//!
//! A node advertises a shortened name. Receivers restore the full name before the map reaches the
//! control plane, which compares member names with Node objects and `nodeName` fields.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use conf::cluster::ClusterState;
use overlay::gossip::NAME_LEN_MAX;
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
