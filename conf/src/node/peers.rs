//! The settings that name other systems: BGP routers and plain VXLAN endpoints.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use crate::cluster::names::reachable_address;

/// The `[bgp]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct BgpConfig {
    /// This node's AS number.
    pub asn: Option<u32>,
    /// The routers to connect to.
    pub routers: Vec<BgpRouter>,
    /// The file with the TCP MD5 password.
    pub password_file: Option<PathBuf>,
    /// The communities of every route.
    pub communities: Vec<Community>,
    /// Whether the node's pod subnets are announced.
    pub announce_pods: bool,
    /// The proposed hold time.
    pub hold_time_s: u16,
    /// How long routers keep the routes while the daemon restarts. 0 disables graceful restart.
    pub restart_time_s: u16,
    /// The kernel routing table to export the prefixes to.
    pub kernel_table: Option<u32>,
}

impl Default for BgpConfig {
    fn default() -> Self {
        Self {
            asn: None,
            routers: Vec::new(),
            password_file: None,
            communities: Vec::new(),
            announce_pods: true,
            hold_time_s: 9,
            restart_time_s: 30,
            kernel_table: None,
        }
    }
}

impl BgpConfig {
    /// Whether any prefixes are announced or exported.
    pub fn is_enabled(&self) -> bool {
        !self.routers.is_empty() || self.kernel_table.is_some()
    }
}

/// A BGP peer, written as `ADDRESS as ASN` with an optional `for RANGE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct BgpRouter {
    /// Its address and port.
    pub address: SocketAddr,
    /// Its AS number.
    pub asn: u32,
    /// The underlay addresses of the nodes that connect to it. `None` means all.
    pub nodes: Option<IpNetwork>,
}

impl FromStr for BgpRouter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (address, asn, nodes) = match Vec::from_iter(text.split_whitespace())[..] {
            [address, "as", asn] => (address, asn, None),
            [address, "as", asn, "for", nodes] => (address, asn, Some(subnet(nodes)?)),
            _ => return Err("it does not have the expected words".into()),
        };
        let (address, port) = endpoint(address)?;
        let asn = asn.parse().ok().filter(|asn| (1..u32::MAX).contains(asn));
        let asn = asn.ok_or("the AS number must be from 1 to 4294967294")?;
        Ok(Self { address: SocketAddr::new(address, port.unwrap_or(179)), asn, nodes })
    }
}

impl fmt::Display for BgpRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} as {}", self.address, self.asn)?;
        self.nodes.map_or(Ok(()), |nodes| write!(f, " for {nodes}"))
    }
}

/// A BGP community.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Community {
    /// RFC 1997.
    Standard(u16, u16),
    /// RFC 8092.
    Large(u32, u32, u32),
}

impl FromStr for Community {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || match Vec::from_iter(text.split(':'))[..] {
            ["no-export"] => Some(Self::Standard(0xffff, 0xff01)),
            ["no-advertise"] => Some(Self::Standard(0xffff, 0xff02)),
            [a, b] => Some(Self::Standard(a.parse().ok()?, b.parse().ok()?)),
            [a, b, c] => Some(Self::Large(a.parse().ok()?, b.parse().ok()?, c.parse().ok()?)),
            _ => None,
        };
        parse().ok_or_else(|| "expected two 16-bit or three 32-bit numbers".into())
    }
}

impl fmt::Display for Community {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Standard(a, b) => write!(f, "{a}:{b}"),
            Self::Large(a, b, c) => write!(f, "{a}:{b}:{c}"),
        }
    }
}

/// The `[peers]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PeersConfig {
    /// The VXLAN endpoints that do not run Weft.
    pub vxlan: Vec<StaticPeer>,
}

/// A subnet behind a VXLAN endpoint, written as `SUBNET via ADDRESS mac MAC`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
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

fn subnet(text: &str) -> Result<IpNetwork, String> {
    let subnet =
        text.parse().ok().filter(|it: &IpNetwork| text.contains('/') && it.ip() == it.network());
    subnet.ok_or_else(|| "expected a subnet without host bits, like 10.0.1.0/24".into())
}

fn endpoint(text: &str) -> Result<(IpAddr, Option<u16>), String> {
    match text.parse::<SocketAddr>() {
        Ok(at) if at.port() == 0 => Err("the port must not be 0".into()),
        Ok(at) => Ok((reachable_address(&at.ip().to_string())?, Some(at.port()))),
        Err(_) => Ok((reachable_address(text)?, None)),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn parse(rest: &str) -> Result<crate::Settings, String> {
        let text = format!("network = 'a'\nseeds = []\n{rest}");
        crate::parse_settings(Path::new("f"), &text).map_err(|errors| errors.to_string())
    }

    const RESERVED: &str = "[lease]\nreserved = ['10.244.8.0/22']\n[peers]\nvxlan = ";

    #[test]
    fn settings_survive_serialization() {
        let settings = parse(&format!(
            "{RESERVED}['10.244.9.0/24 via 10.0.0.9:8472 mac 02:00:00:00:00:09']\n[bgp]\nasn = 4200000000\n\
             routers = ['10.0.0.1 as 1', '[fd00::1]:1179 as 2 for 10.0.0.0/8']\ncommunities = ['no-export', '1:2:3']"
        ));
        let settings = settings.unwrap();
        assert_eq!(settings.bgp.routers[0].address.port(), 179);
        assert_eq!(toml::from_str(&toml::to_string(&settings).unwrap()), Ok(settings));
    }

    #[test]
    fn mistakes_are_named() {
        let peer =
            |subnet, mac| format!("'10.244.{subnet}.0/24 via 10.0.0.9 mac 02:00:00:00:00:0{mac}'");
        for (text, expected) in [
            ("[bgp]\nrouters = ['10.0.0.1 as 1']".into(), "bgp.asn is missing"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1']".into(), "expected words"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1 as 0']".into(), "AS number"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1 as 2', '10.0.0.1 as 3']".into(), "twice"),
            ("[encryption]\nmode = 'prefer'\n[underlay]\nmtu = 626".into(), "IPv4 needs 576"),
            (
                format!("{RESERVED}[{}]\n[encryption]\nmode = 'require'", peer(8, 1)),
                "do not encrypt",
            ),
            ("[bgp]\ncommunities = ['70000:1']".into(), "16-bit"),
            (format!("{RESERVED}[{}]", peer(1, 1)), "is not reserved"),
            (format!("{RESERVED}[{}, {}]", peer(8, 1), peer(8, 1)), "conflicts with"),
            (format!("{RESERVED}[{}, {}]", peer(8, 1), peer(9, 2)), "conflicts with"),
            ("[encryption]\nmode = 'prefer'\n[routing]\ndirect = true".into(), "does not encrypt"),
            ("[encryption]\nmode = 'require'\n[overlay]\ninsecure = true".into(), "by gossip"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
