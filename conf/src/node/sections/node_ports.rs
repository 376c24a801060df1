//! The `[node_ports]` section.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::node::check::check_prefix;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[node_ports]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodePortsConfig {
    /// The host's addresses in these ranges serve them, besides the primary ones.
    pub addresses: Vec<IpNetwork>,
}

pub(crate) const SCHEMA: Section = Section {
    name: "node_ports",
    doc: "The addresses on which the node serves NodePorts and host ports.",
    fields: &[Field {
        name: "addresses",
        kind: Kind::List {
            form: "ranges like 192.168.10.0/24",
            check: check_prefix,
            count_min: 0,
            count_max: 64,
        },
        default: Omitted::Fixed,
        doc: "Up to 256 of the host's addresses in these ranges serve them, besides its \
              [primary addresses](services.md#nodeports-and-host-routing). Use \
              `[\"0.0.0.0/0\", \"::/0\"]` for all.",
    }],
};
