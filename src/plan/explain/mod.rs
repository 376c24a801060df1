//! Reachability analysis for `weft explain`: predicts a packet's path without sending one.
//!
//! ```text
//!   Query (names) ── ends ──► addresses, deciding node
//!                                   │            world: topology from gossip or manifests
//!                                   ▼               │
//!          vswitch::pipeline::explain ◄── Tables of that node ◄── plan
//!                │
//!                ▼
//!            Explained: verdict and supporting details
//! ```
//!
//! Tables are compiled and evaluated by the same code that the switch uses. The module does no I/O.
//! The daemon passes its live state, including the active tables of its own node; the CLI can pass
//! manifests instead and needs no daemon.

mod domains;
mod egress;
mod endpoints;
mod ends;
mod evaluate;
pub mod links;
pub mod onward;
mod path;
mod policies;
mod viewpoint;
pub mod world;

pub use domains::{describe_lookup, domain_name};
pub use endpoints::why_no_endpoints;
pub use evaluate::{explain, resolve};
use serde::{Deserialize, Serialize};
pub use viewpoint::Shared;
pub use world::{Known, Names, Resolved};

use crate::policy::explain::SideAnswer;

/// The packet to explain, as entered by the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// Source: an address, `NAMESPACE/POD` or a node name.
    pub from: String,
    /// Destination: an address, `NAMESPACE/SERVICE`, `NAMESPACE/POD`, a node or a domain name.
    pub to: String,
    /// The port, by number or by name.
    pub port: String,
    /// `TCP`, `UDP` or `SCTP`. Defaults to the protocol of a named port, otherwise TCP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The node whose switch handles the packet. Defaults to the source's node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The outcome for a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Forwarded to one of the endpoints.
    Forward,
    /// Discarded, with an immediate error to the sender.
    Reject,
    /// Discarded silently.
    Drop,
}

/// The answer, as `weft explain -o json` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The outcome for the packet.
    pub verdict: Verdict,
    /// The destination Service as `namespace/name:port`, if any.
    pub service: Option<String>,
    /// The eligible endpoints as `address:port`, or the destination itself if it is not a Service.
    pub endpoints: Vec<String>,
    /// Whether SNAT applies for any of the endpoints.
    pub masquerade: bool,
    /// A human-readable reason for the verdict.
    pub reason: String,
    /// The egress policy result; `None` if there is no endpoint to evaluate.
    pub egress: Option<SideAnswer>,
    /// The ingress policy result, for a reachable endpoint if there is one.
    pub ingress: Option<SideAnswer>,
}

/// An answer with supporting details.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explained {
    /// The answer.
    pub answer: Answer,
    /// How the answer was reached.
    pub details: Details,
}

/// The details behind an answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    /// Description of the source, with its address and node.
    pub from: String,
    /// Description of the destination, with its address, port and protocol.
    pub to: String,
    /// The node whose switch decides; `None` if the packet bypasses the switch.
    pub node: Option<String>,
    /// How the switch classifies the source, and which traffic policy applies.
    pub rule: Option<String>,
    /// Whether the source address is preserved, and why.
    pub source: Option<String>,
    /// Additional remarks.
    pub notes: Vec<String>,
    /// All endpoints of the Service port, with their eligibility.
    pub candidates: Vec<Candidate>,
}

/// An endpoint of the Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// `address:port`.
    pub endpoint: String,
    /// The backing pod, as `namespace/name`.
    pub pod: Option<String>,
    /// The endpoint's node.
    pub node: Option<String>,
    /// `ready`, `terminating` or `not ready`.
    pub state: String,
    /// Whether the endpoint is eligible.
    pub chosen: bool,
    /// Why it is ineligible or denied by policy; otherwise empty.
    pub why: String,
}

#[cfg(test)]
mod tests;
