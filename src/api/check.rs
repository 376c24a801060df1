//! The request and the result of `weft check`.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub const PATH: &str = "/v1/check";

/// What to test.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckRequest {
    /// The nodes. If empty, all of them, or a sample of a large cluster.
    pub nodes: Vec<String>,
    /// An external TCP server. The default is each node's default gateway.
    pub egress: Option<SocketAddr>,
}

/// One result.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// The kind of test.
    pub test: Test,
    /// The node that has run it.
    pub node: String,
    /// Its destination, if any.
    pub target: String,
    /// Whether it has passed.
    pub outcome: Outcome,
    /// What has happened.
    pub detail: String,
    /// What to do about a failure. A node's problem has that in its `detail`.
    pub fix: Option<String>,
}

/// The kinds of tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Test {
    /// The daemon answers, attaches a pod and has no problem.
    Node,
    /// TCP between the pods of two nodes.
    Pod,
    /// The longest datagram that needs no fragmentation.
    FullSize,
    /// A cluster IP whose endpoint is on another node.
    Service,
    /// The name of a Service.
    Dns,
    /// A NodePort, from another host.
    NodePort,
    /// A host outside the cluster.
    Egress,
    /// A port that a NetworkPolicy closes.
    Policy,
}

/// The result of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It works.
    Passed,
    /// It does not.
    Failed,
    /// It cannot be tested here.
    Skipped,
    /// Not a test, but worth knowing.
    Note,
}

/// How the problem begins that counts the rejected objects. Any user of the cluster can cause it, so
/// it does not fail the check.
pub const REJECTED_OBJECTS: &str = "objects are rejected";

/// How two problems begin that an ordinary user's lab cannot avoid. They do not fail it either.
pub const NO_PRIORITY: &str = "cannot set the workers' time slice and priority";
pub const NO_REWRITES: &str = "this kernel lets no rule in a user namespace rewrite a header";
