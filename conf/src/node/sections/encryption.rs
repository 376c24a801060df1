//! The `[encryption]` section.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::node::check::check_prefix;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[encryption]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EncryptionConfig {
    /// Whether the tunnel is encrypted.
    pub mode: EncryptionMode,
    /// Ranges that pods reach as external hosts, even if a node has a further address in them.
    pub external: Vec<IpNetwork>,
}

/// Whether the tunnel is encrypted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EncryptionMode {
    /// A tunnel is encrypted if it has a public address at either end, and the peer supports it.
    #[default]
    Auto,
    /// All traffic is plaintext.
    Off,
    /// Traffic to nodes that support it is encrypted. Plaintext is accepted.
    Prefer,
    /// Plaintext is neither sent nor accepted.
    #[serde(alias = "required")]
    Require,
}

impl EncryptionMode {
    /// Whether the node encrypts between private addresses too. The kernel then carries none of its tunnels.
    pub fn ignores_addresses(self) -> bool {
        matches!(self, Self::Prefer | Self::Require)
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "encryption",
    doc: "[Encryption](encryption.md) of the traffic between nodes with the WireGuard protocol.",
    fields: &[
        Field {
            name: "mode",
            kind: Kind::Choice(&["auto", "off", "prefer", "require", "required"]),
            default: Omitted::Fixed,
            doc: "`auto` encrypts the tunnels that have a public address at either end. \
              `prefer` also encrypts between private addresses. Both use plaintext with a node that cannot encrypt or has `off`. \
              `require` or `required` neither sends nor accepts plaintext. An encrypted tunnel carries 32 bytes less per packet, and \
              does not use the fast path. In a running cluster, set `prefer` on all nodes before \
              `require` on any.",
        },
        Field {
            name: "external",
            kind: Kind::List {
                form: "ranges like 10.0.0.0/8",
                check: check_prefix,
                count_min: 0,
                count_max: 64,
            },
            default: Omitted::Fixed,
            doc: "Ranges that this node's pods reach as external hosts, without encryption, even if another \
              node has a [further address](encryption.md#the-addresses-of-nodes) in them. Policies still lead an \
              address with NodePorts or host ports [through the tunnel](policy.md#further-addresses-of-nodes).",
        },
    ],
};
