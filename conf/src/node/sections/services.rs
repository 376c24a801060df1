//! The `[services]` section.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::cluster::ServiceConfig;
use crate::node::check::{check_pool, check_service_range, parses, port_of};
use crate::node::field::{Default as Omitted, Field, Kind, Section, as_text};

/// The `[services]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServicesConfig {
    /// ClusterIP ranges, at most one per IP family.
    pub ranges: Vec<IpNetwork>,
    /// The NodePort range.
    pub node_ports: PortRange,
    /// Ranges for LoadBalancer IPs.
    pub load_balancer_pool: Vec<IpNetwork>,
    /// The load-balancing algorithm.
    pub balancing: Balancing,
}

impl Default for ServicesConfig {
    fn default() -> Self {
        let ServiceConfig { ranges, node_ports, load_balancer_pool, .. } = ServiceConfig::default();
        Self {
            ranges,
            node_ports: PortRange { first: *node_ports.start(), last: *node_ports.end() },
            load_balancer_pool,
            balancing: Balancing::default(),
        }
    }
}

/// Returns the address at offset `n` in `range`, if the range is large enough.
pub(crate) fn nth_address(range: &IpNetwork, n: u8) -> Option<IpAddr> {
    let address: IpAddr = match range {
        IpNetwork::V4(v4) => Ipv4Addr::from_bits(v4.network().to_bits() | u32::from(n)).into(),
        IpNetwork::V6(v6) => Ipv6Addr::from_bits(v6.network().to_bits() | u128::from(n)).into(),
    };
    range.contains(address).then_some(address)
}

/// An inclusive range of ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PortRange {
    /// The lowest port.
    pub first: u16,
    /// The highest port.
    pub last: u16,
}

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once('-').ok_or("expected FIRST-LAST")?;
        let (first, last) = (port_of(first)?, port_of(last)?);
        if first > last {
            return Err("the first port is greater than the last".into());
        }
        Ok(Self { first, last })
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

/// The algorithm that selects a Service endpoint for a new connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Balancing {
    /// Consistent hashing: identical on all nodes, and endpoint changes remap few connections.
    #[default]
    Maglev,
    /// A random endpoint.
    Random,
    /// The less loaded of two random endpoints, by connection count.
    LeastConnections,
}

as_text!(PortRange);

pub(crate) const SCHEMA: Section = Section {
    name: "services",
    doc: "Service address allocation and load balancing. These settings must be the same on all \
          nodes, because any node may allocate a Service's addresses and ports.",
    fields: &[
        Field {
            name: "ranges",
            kind: Kind::List {
                form: "ranges like 10.96.0.0/12 or fd00:10:96::/112",
                check: check_service_range,
                count_min: 1,
                count_max: 2,
            },
            default: Omitted::Fixed,
            doc: "ClusterIP ranges, at most one per IP family. The first range sets the default \
                  family for Services. The ranges must not overlap any network that pods need to \
                  reach. If the Kubernetes API server has ServiceCIDR objects, those take \
                  precedence.",
        },
        Field {
            name: "node_ports",
            kind: Kind::Text {
                form: "a range of ports like 30000-32767",
                check: parses::<PortRange>,
            },
            default: Omitted::Fixed,
            doc: "Port range for NodePort and LoadBalancer Services. Avoid the ephemeral port \
                  range (`net.ipv4.ip_local_port_range`) and ports that other programs on the \
                  nodes use.",
        },
        Field {
            name: "load_balancer_pool",
            kind: Kind::List {
                form: "ranges like 192.168.10.240/28",
                check: check_pool,
                count_min: 0,
                count_max: 16,
            },
            default: Omitted::Fixed,
            doc: "Ranges for LoadBalancer IPs. They form the [pool](load-balancers.md#named-pools) named \
                  `default`, with the default settings. Every address in a range can be allocated \
                  and must be otherwise unused. Without any pool, a LoadBalancer Service has only \
                  the IPs listed in its status.",
        },
        Field {
            name: "balancing",
            kind: Kind::Choice(&["maglev", "random", "least-connections"]),
            default: Omitted::Fixed,
            doc: "Algorithm that selects the endpoint for a new connection. `maglev` uses \
                  consistent hashing: all nodes make the same choice, and endpoint changes remap \
                  few connections. `random` picks a random endpoint. `least-connections` picks two \
                  at random and uses the one with fewer connections through this node. Where the \
                  host's kernel selects the endpoint, as for external clients, it always uses a hash.",
        },
    ],
};
