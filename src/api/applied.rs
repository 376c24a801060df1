//! The messages of `weft apply`, `get`, `diff` and `delete`.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The route that lists and applies objects.
pub const PATH: &str = "/v1/applied";
/// The route that deletes applied objects.
pub const DELETE_PATH: &str = "/v1/applied/delete";
/// The route that reports each node's [`Replication`].
pub const NODES_PATH: &str = "/v1/applied/nodes";

/// Maximum total size of the applied objects as JSON, and of the files in one request.
pub const BYTES_MAX: usize = 16 << 20;

/// The identity of an object. A cluster-scoped one has an empty namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    /// The manifest's `kind`.
    pub kind: String,
    /// `metadata.namespace`.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
}

impl ObjectId {
    /// The key in the replicated table.
    pub fn key(&self) -> String {
        format!("{}/{}/{}", self.kind, self.namespace, self.name)
    }

    /// The inverse of [`ObjectId::key`].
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

/// The request of `weft apply`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyRequest {
    /// The name and text of each manifest file.
    pub files: Vec<(String, String)>,
    /// The namespace of the objects that have none.
    pub namespace: Option<String>,
    /// Whether to report the outcomes without storing anything.
    pub dry_run: bool,
}

/// The request of `weft delete`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteRequest {
    /// The objects to delete.
    pub objects: Vec<ObjectId>,
    /// Whether an object that does not exist is no error.
    #[serde(default)]
    pub ignore_not_found: bool,
}

/// The change to an applied object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// The object is new.
    Created,
    /// The object replaces another version.
    Configured,
    /// The stored version is the same.
    Unchanged,
    /// The object was removed.
    Deleted,
    /// Weft does not use the kind.
    Ignored,
}

/// What a request did to one object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Outcome {
    /// The object.
    #[serde(flatten)]
    pub id: ObjectId,
    /// The change.
    pub action: Action,
    /// The fields that have no effect, and other consequences.
    pub warnings: Vec<String>,
    /// In a dry run, the object before and after the change, without the values of Secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<[Value; 2]>,
}

/// The query for an [`AppliedList`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListQuery {
    /// Includes the values of Secrets.
    pub secrets: bool,
    /// Includes the records of the Services' addresses and ports.
    pub allocations: bool,
    /// Omits the objects if the digest is this one.
    pub unless: Option<String>,
}

/// The applied objects that a node has stored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AppliedList {
    /// A digest that changes with the objects.
    pub digest: String,
    /// The objects, unless the query has this digest.
    pub objects: Vec<AppliedObject>,
}

/// An entry of an [`AppliedList`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AppliedObject {
    /// The object's identity.
    #[serde(flatten)]
    pub id: ObjectId,
    /// The node on which it was last applied.
    pub writer: String,
    /// The concurrent write that this version has replaced on this node.
    pub conflict: Option<String>,
    /// The manifest.
    pub object: Value,
}

/// Whether a node has stored the same applied objects as this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replication {
    /// It has the same objects.
    Current,
    /// It has other objects or versions.
    Differs,
    /// Its release does not store applied objects.
    TooOld,
    /// It does not answer.
    Unreachable,
}
