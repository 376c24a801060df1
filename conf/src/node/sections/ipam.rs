//! The `[ipam]` section.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::node::check::check_reserved;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[ipam]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IpamConfig {
    /// Delay before a released address is allocated to another pod, in seconds.
    pub reuse_delay_s: u32,
    /// Ranges that are never allocated.
    pub exclude: Vec<IpNetwork>,
    /// Whether a pod reuses the addresses of the last pod with the same namespace and name.
    pub sticky: bool,
}

impl Default for IpamConfig {
    fn default() -> Self {
        Self { reuse_delay_s: 60, exclude: Vec::new(), sticky: false }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "ipam",
    doc: "Allocation of pod IPs from the node's subnet. `weft ipam` shows allocations and \
          addresses waiting for reuse.",
    fields: &[
        Field {
            name: "reuse_delay_s",
            kind: Kind::Whole { min: 0, max: 86_400, unit: "seconds" },
            default: Omitted::Fixed,
            doc: "Delay before a released address is allocated to another pod, so that stale \
                  caches and connections can expire. The delay persists across restarts. If no \
                  other address is free, the one released longest ago is reused early and \
                  `weft_ipam_reuse_delay_shortened_total` is incremented. 0 disables the delay.",
        },
        Field {
            name: "exclude",
            kind: Kind::List {
                form: "ranges like 10.244.7.0/28, or 10.244.7.9/32 for one address",
                check: check_reserved,
                count_min: 0,
                count_max: 64,
            },
            default: Omitted::Fixed,
            doc: "Ranges that are never allocated, even if a pod requests an address in them. They \
                  may be outside the node's subnet, so all nodes can share one list. Existing \
                  allocations are kept.",
        },
        Field {
            name: "sticky",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Give a pod the addresses of the last pod on this node with the same namespace, \
                  name and interface, which suits StatefulSets. Other pods get these addresses \
                  only when no others are free, least recently used first. At most 4096 are \
                  remembered.",
        },
    ],
};
