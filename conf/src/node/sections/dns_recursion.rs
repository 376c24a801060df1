//! The `[dns_recursion]` section.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::node::check::check_prefix;
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The `[dns_recursion]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DnsRecursionConfig {
    /// Client ranges that may resolve external names, in addition to pods and nodes.
    pub clients: Vec<IpNetwork>,
}

pub(crate) const SCHEMA: Section = Section {
    name: "dns_recursion",
    doc: "The clients that may resolve external names through the cluster DNS address. Pods and \
          nodes always may. Other clients get cluster names and static records, and REFUSED otherwise.",
    fields: &[Field {
        name: "clients",
        kind: Kind::List {
            form: "ranges like 192.168.10.0/24",
            check: check_prefix,
            count_min: 0,
            count_max: 64,
        },
        default: Omitted::Fixed,
        doc: "Further client ranges, such as a LAN or a container bridge on the node.",
    }],
};
