//! The `[flow_log]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[flow_log]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FlowLogConfig {
    /// Whether the node records connections.
    pub enabled: bool,
}

pub(crate) const SCHEMA: Section = Section {
    name: "flow_log",
    doc: "The [flow log](flow-log.md), which `weft flows --since`, `weft ui` and `weft policy suggest` read.",
    fields: &[Field {
        name: "enabled",
        kind: Kind::Switch,
        default: Omitted::Fixed,
        doc: "Record the connections that begin on this node, and those that it denies. Set it on all nodes.",
    }],
};
