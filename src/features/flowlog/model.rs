//! The records of the flow log, as they are stored, sent between nodes and printed as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::{AddAssign, Not};
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The client or the server of an [`Edge`].
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Party {
    /// What it is.
    pub kind: Kind,
    /// The namespace of a workload or a Service. In a linked cluster, it is `CLUSTER:NAMESPACE`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Its name, or else its address.
    pub name: String,
    /// The labels of a workload that outlast its pods.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<Arc<str>, Arc<str>>,
    /// The address of a node, or of a host that no domain rule would allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// Further domain names that the client has resolved to the same address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
}

impl Party {
    pub(crate) fn new(kind: Kind, name: impl Into<String>) -> Self {
        Self { kind, name: name.into(), ..Self::default() }
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{}{separator}{}", self.namespace, self.name)
    }
}

/// The kind of a [`Party`].
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The pods of one Deployment, Job, Compose service or the like.
    Workload,
    /// A node, or a pod on its host network.
    Node,
    /// A Service that had no endpoint for the connection.
    Service,
    /// Weft's DNS server.
    Dns,
    /// An external server that the client has looked up.
    Domain,
    /// Any other external host.
    Address,
    /// All clients with a public address.
    Internet,
    /// An address in the cluster that no known pod has.
    Unknown,
    /// Whatever exceeds the limit on edges.
    #[default]
    #[serde(other)]
    Other,
}

/// What policies have decided.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// They let it pass.
    #[default]
    Allowed,
    /// It passes only because of audit mode.
    Audited,
    /// They drop it.
    Denied,
}

impl Verdict {
    /// All verdicts.
    pub const ALL: [Self; 3] = [Self::Allowed, Self::Audited, Self::Denied];

    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        ["allowed", "audited", "denied"][self as usize]
    }
}

/// The deciding rule of one end.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Rule {
    /// Its policy. If no rule matches, these are the policies that isolate the pod.
    pub policies: Vec<String>,
    /// Its position among the policy's rules of that direction, from 0.
    pub index: Option<u32>,
    /// Whether it denies the connection.
    pub denies: bool,
}

/// What the connections between two parties have in common.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Edge {
    /// The side that opens them.
    pub client: Arc<Party>,
    /// The other side.
    pub server: Arc<Party>,
    /// The Service that has chosen the server, as `NAMESPACE/NAME` with an optional `:PORT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<Arc<str>>,
    /// `TCP`, `UDP`, `SCTP`, `ICMP`, or `IP` with a number.
    pub protocol: Arc<str>,
    /// The server's port, or 0.
    pub port: u16,
    /// The verdict of both ends together.
    pub verdict: Verdict,
    /// The client's rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub egress: Option<Arc<Rule>>,
    /// The server's rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<Arc<Rule>>,
    /// Whether they are between a pod and its own node.
    #[serde(skip_serializing_if = "Not::not")]
    pub own_node: bool,
    /// Whether this is the server's record of a denial, which the client's node may have too.
    #[serde(skip_serializing_if = "Not::not")]
    pub at_server: bool,
}

impl Edge {
    /// Returns `TCP 80` or the like.
    pub fn port_text(&self) -> String {
        match self.port {
            0 => self.protocol.to_string(),
            port => format!("{} {port}", self.protocol),
        }
    }

    /// Describes the rules that have led to the verdict.
    pub fn rule_text(&self) -> String {
        let describe = |(direction, rule): (&str, &Option<Arc<Rule>>)| {
            let rule =
                rule.as_ref().filter(|rule| rule.denies || self.verdict == Verdict::Allowed)?;
            Some(match (rule.policies.join(", "), rule.index) {
                (policy, Some(index)) => format!("{policy} {direction}[{index}]"),
                (policies, None) => format!("no {direction} rule of {policies}"),
            })
        };
        let sides = [("egress", &self.egress), ("ingress", &self.ingress)];
        Vec::from_iter(sides.into_iter().filter_map(describe)).join("; ")
    }
}

/// An edge between particular pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Path {
    /// The edge.
    #[serde(flatten)]
    pub edge: Edge,
    /// The client's pod, without its namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_pod: Option<Arc<str>>,
    /// The server's pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_pod: Option<Arc<str>>,
}

/// Amounts of traffic, as the client sees them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The connections that were opened.
    pub connections: u64,
    /// The client's payload.
    pub bytes_sent: u64,
    /// The server's payload.
    pub bytes_received: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, more: Self) {
        self.connections = self.connections.saturating_add(more.connections);
        self.bytes_sent = self.bytes_sent.saturating_add(more.bytes_sent);
        self.bytes_received = self.bytes_received.saturating_add(more.bytes_received);
    }
}

/// An edge with its traffic in some period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeTotal {
    /// The edge.
    #[serde(flatten)]
    pub edge: Edge,
    /// Whether the server has accepted or answered these connections.
    pub answered: bool,
    /// Its traffic.
    #[serde(flatten)]
    pub counts: Counts,
    /// When it was first seen, which may precede the period.
    pub first: Timestamp,
    /// When it was last seen.
    pub last: Timestamp,
}

/// One connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The time of its first packet.
    pub first: Timestamp,
    /// The time of its last packet.
    pub last: Timestamp,
    /// The node that has recorded it.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub node: Arc<str>,
    /// Its names and its verdict.
    #[serde(flatten)]
    pub path: Arc<Path>,
    /// The client's address.
    pub source: SocketAddr,
    /// The server's address.
    pub destination: SocketAddr,
    /// Whether the server has accepted or answered it.
    pub answered: bool,
    /// Whether it is still being followed.
    pub open: bool,
    /// Whether it began before this record.
    pub resumed: bool,
    /// The client's packets.
    pub packets_sent: u64,
    /// The server's packets.
    pub packets_received: u64,
    /// The client's payload.
    pub bytes_sent: u64,
    /// The server's payload.
    pub bytes_received: u64,
}
