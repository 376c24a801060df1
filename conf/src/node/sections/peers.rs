//! The `[peers]` section.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use super::bgp::{endpoint, subnet};
use crate::node::check::parses;
use crate::node::field::{Default as Omitted, Field, Kind, Section, as_text};

/// The `[peers]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PeersConfig {
    /// The VXLAN endpoints that do not run Weft.
    pub vxlan: Vec<StaticPeer>,
}

/// A subnet behind a VXLAN endpoint, written as `SUBNET via ADDRESS mac MAC`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StaticPeer {
    /// The addresses behind the endpoint.
    pub subnet: IpNetwork,
    /// Its underlay address.
    pub address: IpAddr,
    /// Its UDP port. `None` means this node's.
    pub port: Option<u16>,
    /// The MAC address of its vxlan device.
    pub mac: Mac,
}

impl FromStr for StaticPeer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let [prefix, "via", address, "mac", mac] = Vec::from_iter(text.split_whitespace())[..]
        else {
            return Err("it does not have the expected words".into());
        };
        let (subnet, (address, port)) = (subnet(prefix)?, endpoint(address)?);
        let mac = mac.parse().ok().filter(|mac: &Mac| mac.is_unicast());
        Ok(Self { subnet, address, port, mac: mac.ok_or("expected a unicast MAC address")? })
    }
}

impl fmt::Display for StaticPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subnet, address, port, mac } = *self;
        match port {
            Some(port) => write!(f, "{subnet} via {} mac {mac}", SocketAddr::new(address, port)),
            None => write!(f, "{subnet} via {address} mac {mac}"),
        }
    }
}

as_text!(StaticPeer);

pub(crate) const SCHEMA: Section = Section {
    name: "peers",
    doc: "[Static peers](static-peers.md): VXLAN endpoints that do not run Weft.",
    fields: &[Field {
        name: "vxlan",
        kind: Kind::List {
            form: "peers like \"10.244.9.0/24 via 192.168.10.9 mac 02:00:00:00:00:09\"",
            check: parses::<StaticPeer>,
            count_min: 0,
            count_max: 1024,
        },
        default: Omitted::Fixed,
        doc: "Each entry has a subnet, the endpoint's underlay address with an optional port, and \
              the MAC address of its vxlan device. Repeat an endpoint for more subnets. The subnets \
              must be inside `lease.ranges` and `lease.reserved`.",
    }],
};
