//! The `[advertise]` section.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[advertise]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdvertiseConfig {
    /// The public address of a node behind 1:1 NAT. `None` advertises the underlay address.
    pub address: Option<IpAddr>,
}

pub(crate) const SCHEMA: Section = Section {
    name: "advertise",
    doc: "The address that other nodes use for this node.",
    fields: &[Field {
        name: "address",
        kind: Kind::Text {
            form: "an IP address",
            check: |text| crate::cluster::names::reachable_address(text).map(|_| ()),
        },
        default: Omitted::Found("the underlay address"),
        doc: "The public address of a node behind 1:1 NAT, like flannel's `public-ip`. Weft binds \
              to the underlay address and advertises this one, which must be of the same IP \
              family. The NAT must forward the gossip and VXLAN ports unchanged, and every other \
              node must see this address as the source of the node's packets.",
    }],
};
