//! The ways in which a cluster can break the invariants.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::TargetKind;
use crate::route::{Host, HostKind, Route};

/// Whose source address a server has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Host(Host),
    EgressAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    // 1. Nothing arrives that both the old and the new configuration deny.
    DeniedArrival,
    WrongServer,

    // 2. With `require`, and between linked clusters, no payload is readable on the wire.
    Plaintext,

    // 3. No packet leaves with a forbidden source address.
    /// A pod or Service address is the source of a packet on the wire.
    LeakedAddress,
    WrongSource,
    /// A selected pod has left without its egress address.
    BypassedEgress,

    // 4. Every allowed connection works, or `weft status` names the cause. A healthy cluster reports nothing.
    Unreachable,
    WrongDnsAnswer,
    SilentFault,
    FalseAlarm,
    FailedOperation,

    // 5. Open connections survive unless the model ends them. So does session affinity.
    BrokenConnection,
    LostAffinity,

    // 6. Acknowledged writes survive, addresses are unique, and removed objects leave nothing behind.
    WrongInventory,
    WrongAllocation,

    // 7. `weft explain` agrees with the model.
    WrongExplanation,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub symptom: Symptom,
    pub route: Option<Route>,
    pub detail: String,
}

/// What the violations of one fault have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    pub symptom: Symptom,
    pub client: Option<HostKind>,
    pub target: Option<TargetKind>,
}

impl Violation {
    pub fn new(symptom: Symptom, detail: impl Into<String>) -> Self {
        Self { symptom, route: None, detail: detail.into() }
    }

    pub fn on(route: Route, symptom: Symptom, detail: impl Into<String>) -> Self {
        Self { symptom, route: Some(route), detail: detail.into() }
    }

    pub fn signature(&self) -> Signature {
        Signature {
            symptom: self.symptom,
            client: self.route.map(|route| route.client.kind()),
            target: self.route.map(|route| route.target.kind()),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.symptom)?;
        if let Some(Route { client, target, transport }) = self.route {
            write!(formatter, " from {client} to {target:?} by {transport:?}")?;
        }
        write!(formatter, ": {}", self.detail)
    }
}
