//! The messages of `weft apply`, `get`, `diff` and `delete`.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub const PATH: &str = "/v1/applied";
pub const DELETE_PATH: &str = "/v1/applied/delete";
pub const NODES_PATH: &str = "/v1/applied/nodes";

/// Maximum total size of the applied objects as JSON, and of the files in one request.
pub const BYTES_MAX: usize = 16 << 20;

/// The identity of an object. A cluster-scoped one has an empty namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    /// The key in the replicated table.
    pub fn key(&self) -> String {
        format!("{}/{}/{}", self.kind, self.namespace, self.name)
    }

    pub fn of_key(key: &str) -> Self {
        let mut parts = key.splitn(3, '/');
        let mut next = || parts.next().unwrap_or_default().to_owned();
        Self { kind: next(), namespace: next(), name: next() }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.to_lowercase(), self.name)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyRequest {
    /// The name and text of each manifest file.
    pub files: Vec<(String, String)>,
    /// The namespace of the objects that have none.
    pub namespace: Option<String>,
    pub dry_run: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteRequest {
    pub objects: Vec<ObjectId>,
    #[serde(default)]
    pub ignore_not_found: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Created,
    Configured,
    Unchanged,
    Deleted,
    /// Weft does not use the kind.
    Ignored,
}

/// What a request did to one object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Outcome {
    #[serde(flatten)]
    pub id: ObjectId,
    pub action: Action,
    pub warnings: Vec<String>,
    /// In a dry run, the object before and after the change, without the values of Secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<[Value; 2]>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListQuery {
    pub secrets: bool,
    /// Includes the records of the Services' addresses and ports.
    pub allocations: bool,
    /// Omits the objects if the digest is this one.
    pub unless: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AppliedList {
    pub digest: String,
    pub objects: Vec<AppliedObject>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AppliedObject {
    #[serde(flatten)]
    pub id: ObjectId,
    /// The node on which it was last applied.
    pub writer: String,
    /// The concurrent write that this version has replaced on this node.
    pub conflict: Option<String>,
    pub object: Value,
}

/// Whether a node has stored the same applied objects as this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replication {
    Current,
    Differs,
    TooOld,
    Unreachable,
}
