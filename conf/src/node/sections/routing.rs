//! The `[routing]` section.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::node::check::check_prefix;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[routing]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RoutingConfig {
    /// Whether nodes on one subnet exchange pod traffic without encapsulation.
    pub direct: bool,
    /// External ranges that see the pods' own addresses.
    pub no_masquerade: Vec<IpNetwork>,
}

pub(crate) const SCHEMA: Section = Section {
    name: "routing",
    doc: "How pod traffic travels between nodes.",
    fields: &[
        Field {
            name: "direct",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Send pod traffic [without encapsulation](fast-path.md#direct-routing) to nodes on the \
              same subnet, or [on any subnet](bgp.md#pod-traffic-without-encapsulation) with BGP. Both \
              nodes need this setting and the fast path. VXLAN is used wherever probes of the direct \
              path fail.",
        },
        Field {
            name: "no_masquerade",
            kind: Kind::List {
                form: "ranges like 10.0.0.0/8",
                check: check_prefix,
                count_min: 0,
                count_max: 64,
            },
            default: Omitted::Fixed,
            doc: "External ranges that pods reach without SNAT. They need routes back to the pods, for \
              example from [BGP](bgp.md).",
        },
    ],
};
