//! The `[segments]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[segments]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SegmentsConfig {
    /// The UDP port that carries L2 segments.
    pub port: u16,
}

impl Default for SegmentsConfig {
    fn default() -> Self {
        Self { port: 4788 }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "segments",
    doc: "[L2 segments](vms.md#l2-segments): Ethernet broadcast domains across nodes.",
    fields: &[Field {
        name: "port",
        kind: Kind::Whole { min: 1, max: 65_535, unit: "" },
        default: Omitted::Fixed,
        doc: "UDP port of the segments' VXLAN traffic. It is open only while this node has a member \
              of a segment. Use the same port on all nodes.",
    }],
};
