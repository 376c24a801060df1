//! The `[host]` section.

use serde::{Deserialize, Serialize};

use crate::node::check::check_interface;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[host]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HostConfig {
    /// Name of the interface that connects the host to the switch.
    pub interface: String,
    /// Whether pod traffic that leaves the cluster is masqueraded to the node's address.
    pub masquerade: bool,
}

impl Default for HostConfig {
    fn default() -> Self {
        Self { interface: "weft0".into(), masquerade: true }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "host",
    doc: "The host's connection to the pod network.",
    fields: &[
        Field {
            name: "interface",
            kind: Kind::Text {
                form: "an interface name of 1 to 15 bytes, such as weft0",
                check: check_interface,
            },
            default: Omitted::Fixed,
            doc: "Name of the interface that connects the host to the switch. It is created at \
                  startup, has the first address of the node's subnet, and is removed by `weft \
                  uninstall`.",
        },
        Field {
            name: "masquerade",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Masquerade (SNAT) pod traffic that leaves the cluster to the node's address, \
                  using a dedicated nftables table. Requires `nft`; if it is missing, the daemon \
                  reports the problem and runs without masquerading. With `false`, the external \
                  network needs routes back to the pods.",
        },
    ],
};
