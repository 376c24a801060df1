//! The `[routing]` section.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::node::check::check_prefix;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[routing]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RoutingConfig {
    /// Whether nodes on one subnet exchange pod traffic without encapsulation.
    pub direct: bool,
    /// External ranges that see the pods' own addresses.
    pub no_masquerade: Vec<IpNetwork>,
    /// The container networks whose addresses other machines may connect to.
    pub routed_networks: Vec<String>,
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
              same subnet, or [on any subnet](bgp.md#pod-traffic-without-encapsulation) with `announce_pods`. Both \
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
              example from [BGP](bgp.md#announce-the-pods).",
        },
        Field {
            name: "routed_networks",
            kind: Kind::List {
                form: "names of container networks, like weft",
                check: check_network,
                count_min: 0,
                count_max: 64,
            },
            default: Omitted::Fixed,
            doc: "[Container networks](container-networks.md#networks) whose unpublished ports are open to \
              other machines that have a route to the pod range. An `internal` network stays closed. Set \
              it on all nodes.",
        },
    ],
};

fn check_network(name: &str) -> Result<(), String> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "_.-".contains(character);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err("a network's name consists of letters, digits, `_`, `.` and `-`".into());
    }
    Ok(())
}
