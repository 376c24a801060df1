//! The `[sites]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[sites]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SitesConfig {
    /// Whether the node counts as being behind NAT.
    pub nat: NatMode,
    /// The most pod traffic that the node relays, in megabits per second.
    pub relay_mbit_max: u32,
}

/// Whether a node counts as being behind NAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NatMode {
    /// Once another node has seen its address translated.
    Auto,
    /// From the start.
    Always,
    /// Not at all.
    Never,
}

impl Default for SitesConfig {
    fn default() -> Self {
        Self { nat: NatMode::Auto, relay_mbit_max: 10_000 }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "sites",
    doc: "[Nodes behind NAT](sites.md). These settings apply with `mode = \"require\"` under `[encryption]`.",
    fields: &[
        Field {
            name: "nat",
            kind: Kind::Choice(&["auto", "always", "never"]),
            default: Omitted::Fixed,
            doc: "Whether the node advertises an alias address, and opens all its paths from the inside. With \
              `auto`, it does so once another node has seen its address translated, unless it advertises a \
              public address. Use `always` behind a stateful firewall without NAT.",
        },
        Field {
            name: "relay_mbit_max",
            kind: Kind::Whole { min: 0, max: 1_000_000, unit: "Mbit/s" },
            default: Omitted::Fixed,
            doc: "The most pod traffic that this node relays between other nodes, which share it fairly. Set it \
              a little below the speed of the node's link. With 0, the node is no relay.",
        },
    ],
};
