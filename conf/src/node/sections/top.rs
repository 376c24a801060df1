//! The fields before the first section.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::node::check::{check_host, check_network, parses, port_of};
use crate::node::field::{Default as Omitted, Field, Kind, Section, as_text};

/// A node to contact when joining: `host`, `host:port`, `[v6]:port`, or a bare IPv6 address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Seed {
    /// An IP address (without brackets) or a DNS name.
    pub host: String,
    /// The seed's gossip port. `None` uses the local gossip port.
    pub port: Option<u16>,
}

impl Seed {
    /// Returns the IP address, or `None` if the seed is a DNS name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

impl FromStr for Seed {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.parse::<Ipv6Addr>().is_ok() {
            return Ok(Self { host: text.into(), port: None });
        }
        if let Some(rest) = text.strip_prefix('[') {
            let (host, rest) = rest.split_once(']').ok_or("missing closing bracket")?;
            host.parse::<Ipv6Addr>().map_err(|_| "brackets must contain an IPv6 address")?;
            let port = match rest.strip_prefix(':') {
                Some(port) => Some(port_of(port)?),
                None if rest.is_empty() => None,
                None => return Err("only :port may follow the closing bracket".into()),
            };
            return Ok(Self { host: host.into(), port });
        }
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, Some(port_of(port)?)),
            None => (text, None),
        };
        check_host(host)?;
        Ok(Self { host: host.into(), port })
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.port, self.host.contains(':')) {
            (Some(port), true) => write!(f, "[{}]:{port}", self.host),
            (Some(port), false) => write!(f, "{}:{port}", self.host),
            (None, _) => f.write_str(&self.host),
        }
    }
}

/// A node's name: 1 to 253 letters, digits, `-`, `_` and `.`, with a letter or digit at both
/// ends. It is separate from the node ID, which is generated once and persisted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeName(String);

impl NodeName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let end = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
        let bytes = text.as_bytes();
        if bytes.len() <= 253
            && bytes.iter().copied().all(good)
            && end(bytes.first())
            && end(bytes.last())
        {
            return Ok(Self(text.into()));
        }
        Err("a name is 1 to 253 letters, digits, - _ and ., with a letter or digit at both ends"
            .into())
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

as_text!(Seed, NodeName);

pub(crate) const SCHEMA: Section = Section {
    name: "",
    doc: "These fields go at the top of the file, before the first section.",
    fields: &[
        Field {
            name: "network",
            kind: Kind::Text {
                form: "1 to 63 lower-case letters, digits and -",
                check: check_network,
            },
            default: Omitted::Required("\"prod\""),
            doc: "Name of the network, which must be the same on all of its nodes. Gossip with a \
                  different name is dropped and counted, so two networks can share an underlay.",
        },
        Field {
            name: "seeds",
            kind: Kind::List {
                form: "host, host:port or [IPv6]:port",
                check: parses::<Seed>,
                count_min: 0,
                count_max: 64,
            },
            default: Omitted::Required("[\"192.168.10.11\"]"),
            doc: "Nodes to contact when joining the cluster. Two or three are enough. A node may \
                  list itself, so all nodes can share one list. The list may be empty only on the \
                  first node. The port defaults to `gossip_port`, and hostnames are resolved on \
                  every attempt. While no seed responds, the daemon keeps retrying and serves its \
                  local pods. A new node that does not list itself starts no pod until a seed answers.",
        },
        Field {
            name: "name",
            kind: Kind::Text {
                form: "1 to 253 letters, digits, - _ and ., with a letter or digit at both ends",
                check: parses::<NodeName>,
            },
            default: Omitted::Found("the hostname"),
            doc: "Name of the node in command output, logs and metrics. It is separate from the \
                  node ID, which is generated once and stored in `paths.state`.",
        },
        Field {
            name: "secondary",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Run this network as a secondary, pod-only network; see [several \
                  networks](cni.md#several-networks). A secondary network has its own daemon, \
                  configuration file and `vni`. It has no host interface, so `[host]`, \
                  `[firewall]`, `[link_local]`, `[dns]`, `[dns_recursion]`, `[node_ports]`, `[bgp]`, `[pools]` and `load_balancer_pool` \
                  are rejected. For a network named \
                  NAME, the defaults change: `state` is `/var/lib/weft-NAME`, `run` is \
                  `/run/weft-NAME`, `dir` is `/etc/weft/manifests-NAME`, `vxlan_port` is 20000 + 2 \
                  × (`vni` mod 5000), `gossip_port` is the next port, and `listen` is that port on \
                  127.0.0.1. Must be the same on all nodes.",
        },
    ],
};
