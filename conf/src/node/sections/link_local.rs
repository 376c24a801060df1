//! The `[link_local]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[link_local]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LinkLocalConfig {
    /// Whether pods may reach addresses in 169.254.0.0/16 beyond their own node.
    pub forward: bool,
}

pub(crate) const SCHEMA: Section = Section {
    name: "link_local",
    doc: "Traffic between pods and 169.254.0.0/16. Subject to network policies, pods can always \
          reach the link-local addresses of their own node and reply to its connections.",
    fields: &[Field {
        name: "forward",
        kind: Kind::Switch,
        default: Omitted::Fixed,
        doc: "Also forward this traffic beyond the node. On a cloud instance, this gives pods \
              access to the metadata service and the node's credentials, unless a network policy \
              denies it.",
    }],
};
