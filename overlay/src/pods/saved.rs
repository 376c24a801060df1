//! The file format in which a daemon passes the pods of other nodes to its successor.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};

use super::{PODS_PER_NODE_MAX, Pod};
use crate::node_id::NodeId;

const VERSION: u32 = 1;

/// The pods of each node.
pub type SavedPods = BTreeMap<NodeId, Vec<Pod>>;

#[derive(Serialize, Deserialize)]
struct Document<Nodes> {
    version: u32,
    nodes: Nodes,
}

/// Returns the content of the file.
///
/// # Errors
/// Fails if the pods cannot be serialized.
pub fn encode(nodes: &SavedPods) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Document { version: VERSION, nodes })?)
}

/// Parses the content of the file.
///
/// # Errors
/// Fails if it is malformed, has an unknown version, or lists pods that gossip would reject.
pub fn decode(bytes: &[u8]) -> io::Result<SavedPods> {
    let invalid = |why: String| io::Error::new(ErrorKind::InvalidData, why);
    let Document::<SavedPods> { version, nodes } = serde_json::from_slice(bytes)?;
    if version != VERSION {
        return Err(invalid(format!("unknown version {version}")));
    }
    if nodes.values().any(|pods| pods.len() > PODS_PER_NODE_MAX) {
        return Err(invalid(format!("a node has more than {PODS_PER_NODE_MAX} pods")));
    }
    let checked = nodes.values().flatten().try_for_each(Pod::check);
    checked.map(|()| nodes).map_err(|error| invalid(format!("pod {}: {}", error.pod, error.why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = r#"{"namespace":"shop","name":"web","uid":null,"addresses":["10.244.2.5"],"labels":{"app":"web"},"host_network":false}"#;

    fn file(version: u32, pods: &[&str]) -> Vec<u8> {
        let (node, pods) = ("13b5895190234651ca4e7a7c2f6b10b2", pods.join(","));
        format!(r#"{{"version":{version},"nodes":{{"{node}":[{pods}]}}}}"#).into_bytes()
    }

    #[test]
    fn version_1_opens_whole() {
        let bytes = file(1, &[POD]);
        assert_eq!(encode(&decode(&bytes).unwrap()).unwrap(), bytes);
    }

    #[test]
    fn damaged_files_are_rejected() {
        for (bytes, expected) in [
            (file(1, &[POD])[..60].to_vec(), "EOF"),
            (file(2, &[POD]), "unknown version 2"),
            (file(1, &[&POD.replace("shop", "no label")]), "is not a DNS label"),
            (file(1, &[POD; 1025]), "more than 1024 pods"),
        ] {
            let error = decode(&bytes).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
