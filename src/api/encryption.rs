//! The state of tunnel encryption.

use std::collections::BTreeMap;

use conf::EncryptionMode;
use serde::{Deserialize, Serialize};

/// The route of [`EncryptionStatus`]. Release 0.1.0 does not have it.
pub const PATH: &str = "/v1/encryption";

/// A node's links and the datagrams that encryption has dropped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionStatus {
    /// The configured mode.
    pub mode: EncryptionMode,
    /// The link to each live peer, by node ID.
    pub links: BTreeMap<String, LinkStatus>,
    /// Dropped datagrams by reason.
    pub dropped: BTreeMap<String, u64>,
    /// The names of the peers whose links are plaintext, by cause.
    #[serde(default)]
    pub plaintext: BTreeMap<PlaintextCause, Vec<String>>,
}

/// Why a link is not encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlaintextCause {
    /// This node has `mode = "off"`.
    Off,
    /// The peer has.
    PeerOff,
    /// The peer runs a release without `mode = "auto"`.
    OlderRelease,
    /// It does not run Weft.
    Foreign,
    /// Neither end has a public address, and one of them has `mode = "auto"`.
    Private,
}

/// The link to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// How packets travel.
    pub state: LinkState,
    /// Seconds since the last handshake.
    pub session_age_s: Option<u64>,
}

/// How packets travel to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkState {
    /// See [`PlaintextCause`].
    Plaintext,
    /// Both nodes encrypt, but there is no session yet. Packets are dropped.
    Handshake,
    /// There is a session.
    Encrypted,
    /// One node requires encryption and the other has `auto` or `off`. Packets are dropped.
    Blocked,
}

impl LinkState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Plaintext, Self::Handshake, Self::Encrypted, Self::Blocked];

    /// The name in tables and metrics.
    pub fn name(self) -> &'static str {
        ["plaintext", "handshake", "encrypted", "blocked"][self as usize]
    }
}
