//! The `[firewall]` section.

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[firewall]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FirewallConfig {
    /// Whether Weft adds accept rules for its traffic to iptables chains that drop by default.
    pub accept_rules: bool,
    /// Always true.
    pub show_endpoints: bool,
}

impl Default for FirewallConfig {
    fn default() -> Self {
        Self { accept_rules: true, show_endpoints: true }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "firewall",
    doc: "Interaction with the host's firewall.",
    fields: &[
        Field {
            name: "accept_rules",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Add accept rules for pod egress, NodePorts and cluster DNS to the iptables `FORWARD` and `INPUT` \
              chains when those drop by default, as with Docker and ufw. The rules carry a comment that starts with `weft:` and \
              are removed by `weft uninstall`. With `false`, Weft removes its rules, and `weft status` reports \
              the chains that block traffic.",
        },
        Field {
            name: "show_endpoints",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Must be `true`. Rules in `FORWARD` and `OUTPUT` always see the pod's address and port behind a NodePort or \
              host port.",
        },
    ],
};
