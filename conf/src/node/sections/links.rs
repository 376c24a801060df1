//! The `[links]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[links]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LinksConfig {
    /// The UDP port of a gateway.
    pub port: u16,
}

impl Default for LinksConfig {
    fn default() -> Self {
        Self { port: 4787 }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "links",
    doc: "[Links to other clusters](multi-cluster.md), which `weft link` creates.",
    fields: &[Field {
        name: "port",
        kind: Kind::Whole { min: 1, max: 65_535, unit: "" },
        default: Omitted::Fixed,
        doc: "UDP port on which a gateway exchanges packets with the other clusters. It is open only \
              on gateways. Use the same port on all nodes of a cluster.",
    }],
};
