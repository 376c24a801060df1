//! The messages of `weft apply`, `get`, `diff` and `delete`.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) const PATH: &str = "/v1/applied";
pub(crate) const DELETE_PATH: &str = "/v1/applied/delete";
pub(crate) const NODES_PATH: &str = "/v1/applied/nodes";

/// Maximum total size of the applied objects as JSON, and of the files in one request.
pub(crate) const BYTES_MAX: usize = 16 << 20;

/// The identity of an object. A cluster-scoped one has an empty namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ObjectId {
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl ObjectId {
    /// The key in the replicated table.
    pub(crate) fn key(&self) -> String {
        format!("{}/{}/{}", self.kind, self.namespace, self.name)
    }

    pub(crate) fn of_key(key: &str) -> Self {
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
pub(crate) struct ApplyRequest {
    /// The name and text of each manifest file.
    pub(crate) files: Vec<(String, String)>,
    /// The namespace of the objects that have none.
    pub(crate) namespace: Option<String>,
    pub(crate) dry_run: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeleteRequest {
    pub(crate) objects: Vec<ObjectId>,
    #[serde(default)]
    pub(crate) ignore_not_found: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Created,
    Configured,
    Unchanged,
    Deleted,
    /// Weft does not use the kind.
    Ignored,
}

/// What a request did to one object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Outcome {
    #[serde(flatten)]
    pub(crate) id: ObjectId,
    pub(crate) action: Action,
    pub(crate) warnings: Vec<String>,
    /// In a dry run, the object before and after the change, without the values of Secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) versions: Option<[Value; 2]>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ListQuery {
    pub(crate) secrets: bool,
    /// Omits the objects if the digest is this one.
    pub(crate) unless: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct AppliedList {
    pub(crate) digest: String,
    pub(crate) objects: Vec<AppliedObject>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AppliedObject {
    #[serde(flatten)]
    pub(crate) id: ObjectId,
    /// The node on which it was last applied.
    pub(crate) writer: String,
    /// The concurrent write that this version has replaced on this node.
    pub(crate) conflict: Option<String>,
    pub(crate) object: Value,
}

/// Whether a node has stored the same applied objects as this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Replication {
    Current,
    Differs,
    TooOld,
    Unreachable,
}
