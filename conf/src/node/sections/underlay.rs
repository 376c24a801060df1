//! The `[underlay]` section.

use overlay::underlay::UnderlaySelector;
use serde::{Deserialize, Serialize};

use crate::node::check::parses;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[underlay]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UnderlayConfig {
    /// Selects the host address that other nodes send to.
    pub address: UnderlaySelector,
    /// Underlay MTU in bytes. `None` uses the MTU of the interface with the underlay address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
}

pub(crate) const SCHEMA: Section = Section {
    name: "underlay",
    doc: "The network that carries the tunnel between nodes.",
    fields: &[
        Field {
            name: "address",
            kind: Kind::Text {
                form: "\"auto\", an IP address, an interface name, or a range like 10.0.0.0/8",
                check: parses::<UnderlaySelector>,
            },
            default: Omitted::Fixed,
            doc: "Host address that other nodes send to. `auto` selects the source address of the \
                  host's route to the seeds. An interface or a range selects its first global \
                  address. After the node has joined a cluster, `auto` stays on the same \
                  interface, even across restarts; to move it, name the new interface here. If two \
                  nodes use the same address, both report an error.",
        },
        Field {
            name: "mtu",
            kind: Kind::Whole { min: 626, max: 65_535, unit: "bytes" },
            default: Omitted::Found("the MTU of the interface that holds the underlay address"),
            doc: "MTU of the underlay. The pod MTU is smaller by the VXLAN overhead: 50 bytes over \
                  IPv4, 70 bytes over IPv6, and 32 more with encryption. Set it if a link on the path has a smaller MTU than \
                  the node's interface. The minimum of 626 leaves pods the 576 bytes that IPv4 \
                  requires. With an IPv6 range, pods need 1280.",
        },
    ],
};
