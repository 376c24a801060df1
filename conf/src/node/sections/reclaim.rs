//! The `[reclaim]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[reclaim]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ReclaimConfig {
    /// How long a node must have been absent, in seconds, before this node takes its subnet for
    /// lack of a free one.
    pub after_s: u32,
}

impl Default for ReclaimConfig {
    fn default() -> Self {
        Self { after_s: 900 }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "reclaim",
    doc: "Reassignment of the subnets of absent nodes when no subnet is free.",
    fields: &[Field {
        name: "after_s",
        kind: Kind::Whole { min: 0, max: 31_536_000, unit: "seconds" },
        default: Omitted::Fixed,
        doc: "How long a node must have been absent before this node takes its subnet. The absent \
              node's pods lose their network if their addresses are allocated again, so choose \
              more than a reboot takes. `weft leases --reclaim NODE` skips the wait.",
    }],
};
