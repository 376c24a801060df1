//! The `[bgp]` section.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use arrayvec::ArrayString;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::cluster::Labels;
use crate::cluster::names::{label_value, qualified_name, reachable_address};
use crate::node::check::parses;
use crate::node::field::{Default as Omitted, Field, Kind, PATH, Section, as_text};

/// The longest label key, an equals sign and the longest value.
const SELECTOR_LEN_MAX: usize = 317 + 1 + 63;

/// `IFNAMSIZ` without its terminator.
const INTERFACE_LEN_MAX: usize = 15;

/// The `[bgp]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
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
    /// Whether only packets with a TTL of 255 are accepted.
    pub ttl_security: bool,
}

impl Default for BgpConfig {
    fn default() -> Self {
        Self {
            asn: None,
            routers: Vec::new(),
            password_file: None,
            communities: Vec::new(),
            announce_pods: false,
            hold_time_s: 9,
            restart_time_s: 30,
            kernel_table: None,
            ttl_security: false,
        }
    }
}

impl BgpConfig {
    /// Whether any prefixes are announced or exported.
    pub fn is_enabled(&self) -> bool {
        !self.routers.is_empty() || self.kernel_table.is_some()
    }
}

/// A BGP peer, written as `ADDRESS as ASN`, optionally followed by `for NODES` and `from SOURCE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BgpRouter {
    /// Its address and port.
    pub address: SocketAddr,
    /// Its AS number.
    pub asn: u32,
    /// The underlay addresses of the nodes that connect to it. `None` means all.
    pub nodes: Option<IpNetwork>,
    /// The range of the session's source address. `None` selects it by the route to the router.
    pub source: Option<IpNetwork>,
    /// A node name or `LABEL=VALUE`. Fixed-size texts keep this type `Copy`.
    selector: Option<ArrayString<SELECTOR_LEN_MAX>>,
    interface: Option<ArrayString<INTERFACE_LEN_MAX>>,
}

impl BgpRouter {
    /// The interface of a router with an IPv6 link-local address.
    pub fn interface(&self) -> Option<&str> {
        self.interface.as_deref()
    }

    /// The name of the one node that it is for.
    pub fn node_name(&self) -> Option<&str> {
        self.selector.as_deref().filter(|selector| !selector.contains('='))
    }

    /// Whether it has the address of `other`, and certainly applies to some of the same nodes.
    pub(crate) fn repeats(&self, other: &Self) -> bool {
        let selection = |router: &Self| (router.nodes, router.selector);
        let is_for_all = |router: &Self| selection(router) == (None, None);
        self.is_same_peer(other)
            && (is_for_all(self) || is_for_all(other) || selection(self) == selection(other))
    }

    /// Whether a node would open the same session for both.
    pub fn is_same_peer(&self, other: &Self) -> bool {
        (self.address, self.interface) == (other.address, other.interface)
    }

    /// Whether a node connects to it. `labels` are those of its Node object, if it has one.
    pub fn is_for(&self, name: &str, underlay: IpAddr, labels: Option<&Labels>) -> bool {
        let selects = |selector: &str| match selector.split_once('=') {
            Some((key, value)) => {
                labels.and_then(|labels| labels.get(key)).is_some_and(|own| **own == *value)
            }
            None => selector == name,
        };
        self.nodes.is_none_or(|nodes| nodes.contains(underlay))
            && self.selector.as_deref().is_none_or(selects)
    }
}

/// Parses an address with an optional port, or a link-local IPv6 address with its interface.
fn router_address(
    text: &str,
) -> Result<(SocketAddr, Option<ArrayString<INTERFACE_LEN_MAX>>), String> {
    const BGP_PORT: u16 = 179;
    let (text, interface) =
        text.split_once('%').map_or((text, None), |(ip, name)| (ip, Some(name)));
    let given = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, BGP_PORT)));
    match (given, interface) {
        (Ok(at @ SocketAddr::V6(v6)), _) if v6.ip().is_unicast_link_local() => {
            let name = interface
                .filter(|name| !name.is_empty())
                .and_then(|name| ArrayString::from(name).ok());
            let name = name.filter(|_| at.port() == BGP_PORT);
            Ok((
                at,
                Some(
                    name.ok_or(
                        "a link-local IPv6 address needs its interface, as in fe80::1%eth0",
                    )?,
                ),
            ))
        }
        (_, Some(_)) => Err("only a link-local IPv6 address has an interface".into()),
        (Ok(at @ SocketAddr::V4(v4)), None) if v4.ip().is_link_local() && at.port() != 0 => {
            Ok((at, None))
        }
        (Ok(_) | Err(_), None) => {
            let (address, port) = endpoint(text)?;
            Ok((SocketAddr::new(address, port.unwrap_or(BGP_PORT)), None))
        }
    }
}

impl FromStr for BgpRouter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words = Vec::from_iter(text.split_whitespace());
        let (words, source) = match &words[..] {
            [words @ .., "from", source] => (words, Some(*source)),
            words => (words, None),
        };
        let (address, asn, nodes, selector) = match *words {
            [address, "as", asn] => (address, asn, None, None),
            [address, "as", asn, "for", "node", name] if !name.contains('=') => {
                (address, asn, None, Some(name))
            }
            [address, "as", asn, "for", label] if label.contains('=') => {
                (address, asn, None, Some(label))
            }
            [address, "as", asn, "for", nodes] => (address, asn, Some(subnet(nodes)?), None),
            _ => return Err("it does not have the expected words".into()),
        };
        if let Some((key, value)) = selector.and_then(|selector| selector.split_once('=')) {
            let checked = qualified_name(key).and_then(|()| label_value(value));
            checked.map_err(|why| format!("`for` takes one LABEL=VALUE, which {why}"))?;
        }
        let (address, interface) = router_address(address)?;
        let asn = asn.parse().ok().filter(|asn| (1..u32::MAX).contains(asn));
        let asn = asn.ok_or("the AS number must be from 1 to 4294967294")?;
        let selector = selector
            .map(ArrayString::from)
            .transpose()
            .map_err(|_| "the name or label is too long")?;
        let source = source
            .map(|text| text.parse::<IpAddr>().map(IpNetwork::from).or_else(|_| subnet(text)));
        let source = source.transpose()?;
        if source.is_some_and(|source| source.is_ipv4() != address.is_ipv4()) {
            return Err("the source must be in the router's address family".into());
        }
        Ok(Self { address, asn, nodes, source, selector, interface })
    }
}

impl fmt::Display for BgpRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.interface {
            Some(name) => write!(f, "{}%{name} as {}", self.address.ip(), self.asn)?,
            None => write!(f, "{} as {}", self.address, self.asn)?,
        }
        match (self.nodes, self.selector) {
            (Some(nodes), _) => write!(f, " for {nodes}")?,
            (None, Some(label)) if label.contains('=') => write!(f, " for {label}")?,
            (None, Some(name)) => write!(f, " for node {name}")?,
            (None, None) => {}
        }
        self.source.map_or(Ok(()), |source| write!(f, " from {source}"))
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

pub(super) fn subnet(text: &str) -> Result<IpNetwork, String> {
    let subnet = text
        .parse()
        .ok()
        .filter(|subnet: &IpNetwork| text.contains('/') && subnet.ip() == subnet.network());
    subnet.ok_or_else(|| "expected a subnet without host bits, like 10.0.1.0/24".into())
}

pub(super) fn endpoint(text: &str) -> Result<(IpAddr, Option<u16>), String> {
    match text.parse::<SocketAddr>() {
        Ok(at) if at.port() == 0 => Err("the port must not be 0".into()),
        Ok(at) => Ok((reachable_address(&at.ip().to_string())?, Some(at.port()))),
        Err(_) => Ok((reachable_address(text)?, None)),
    }
}

as_text!(BgpRouter, Community);

pub(crate) const SCHEMA: Section = Section {
    name: "bgp",
    doc: "[BGP announcements](bgp.md) of LoadBalancer IPs, egress addresses and, on request, pod subnets.",
    fields: &[
        Field {
            name: "asn",
            kind: Kind::Whole { min: 1, max: 4_294_967_294, unit: "" },
            default: Omitted::Found("none"),
            doc: "This node's AS number. Required with `routers`.",
        },
        Field {
            name: "routers",
            kind: Kind::List {
                form: "routers like \"10.0.1.1 as 65001\" or \"10.0.1.1 as 65001 for 10.0.1.0/24\"",
                check: parses::<BgpRouter>,
                count_min: 0,
                count_max: 256,
            },
            default: Omitted::Fixed,
            doc: "The routers to connect to, on port 179 unless the address has one. `for RANGE`, \
                  `for node NAME` or `for LABEL=VALUE` [selects the nodes](bgp.md#choose-routers-and-addresses) \
                  that connect, so all racks can share one file. A final `from RANGE` selects the source \
                  address.",
        },
        Field {
            name: "password_file",
            kind: PATH,
            default: Omitted::Found("none"),
            doc: "File with the TCP MD5 password (RFC 2385) of all sessions, at most 80 bytes. It is \
                  read for each connection. No session starts while it is unreadable.",
        },
        Field {
            name: "ttl_security",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Accept only packets with a TTL of 255 (RFC 5082), which the routers must then send. \
                  Weft's own packets always have it.",
        },
        Field {
            name: "communities",
            kind: Kind::List {
                form: "communities like 65000:100, 65000:1:2, no-export or no-advertise",
                check: parses::<Community>,
                count_min: 0,
                count_max: 16,
            },
            default: Omitted::Fixed,
            doc: "Standard and large communities of every route.",
        },
        Field {
            name: "announce_pods",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Also announce the node's pod subnets. The routers' networks then reach every port of the pods, \
                  and of the containers in networks that are not `internal`, unless a policy closes it.",
        },
        Field {
            name: "hold_time_s",
            kind: Kind::Whole { min: 3, max: 65_535, unit: "seconds" },
            default: Omitted::Fixed,
            doc: "Routers withdraw the routes of a node that is silent for this long. A session \
                  uses the lower value of its two sides.",
        },
        Field {
            name: "restart_time_s",
            kind: Kind::Whole { min: 0, max: 4095, unit: "seconds" },
            default: Omitted::Fixed,
            doc: "How long routers keep the routes after weftd exits (graceful restart, RFC 4724). \
                  With 0, each restart withdraws them.",
        },
        Field {
            name: "kernel_table",
            kind: Kind::Whole { min: 1, max: 252, unit: "" },
            default: Omitted::Found("none"),
            doc: "Keep the same prefixes in this kernel routing table, for BIRD or FRR on the host \
                  to announce.",
        },
    ],
};

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn parse(rest: &str) -> Result<crate::NodeConfig, String> {
        let text = format!("network = 'a'\nseeds = []\n{rest}");
        crate::parse(Path::new("f"), &text).map_err(|errors| errors.to_string())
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
    fn routers_select_their_nodes() {
        let labels = [("zone", "a")].into_iter().collect();
        for (text, is_selected) in [
            ("169.254.255.1:179 as 1", true),
            ("fe80::1%eth0 as 1 for node n1", true),
            ("10.0.0.1:179 as 1 for node n2 from 10.0.0.0/8", false),
            ("10.0.0.1:179 as 1 for zone=a", true),
            ("10.0.0.1:179 as 1 for zone=b", false),
            ("10.0.0.1:179 as 1 for 10.0.1.0/24", false),
        ] {
            let router: crate::BgpRouter = text.parse().unwrap();
            assert_eq!(router.to_string(), text);
            assert_eq!(
                router.is_for("n1", [10, 0, 0, 9].into(), Some(&labels)),
                is_selected,
                "{text}"
            );
        }
    }

    #[test]
    fn one_router_address_may_serve_several_groups_of_nodes() {
        let routers = "['fe80::1%eth0 as 1 for rack=a', 'fe80::1%eth0 as 2 for rack=b']";
        assert_eq!(
            parse(&format!("[bgp]\nasn = 1\nrouters = {routers}")).unwrap().bgp.routers.len(),
            2
        );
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
            ("[bgp]\nasn = 1\nrouters = ['fe80::1 as 2']".into(), "needs its interface"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1%eth0 as 2']".into(), "only a link-local"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1 as 2 from fd00::1']".into(), "family"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1 as 2 for 10.0.0.1']".into(), "subnet"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1 as 2 for a=b,c=d']".into(), "one LABEL=VALUE"),
            ("[bgp]\nasn = 1\nrouters = ['10.0.0.1 as 2 for a!=b']".into(), "one LABEL=VALUE"),
            (
                "[bgp]\nasn = 1\nrouters = ['10.0.0.1 as 2 for a=b', '10.0.0.1 as 2']".into(),
                "twice",
            ),
            ("[bgp]\ncommunities = ['70000:1']".into(), "16-bit"),
            (format!("{RESERVED}[{}]", peer(1, 1)), "is not reserved"),
            (format!("{RESERVED}[{}, {}]", peer(8, 1), peer(8, 1)), "conflicts with"),
            (format!("{RESERVED}[{}, {}]", peer(8, 1), peer(9, 2)), "conflicts with"),
            ("[encryption]\nmode = 'prefer'\n[routing]\ndirect = true".into(), "does not encrypt"),
            ("[sites]\nnat = 'always'".into(), "through relays"),
            ("[sites]\nnat = 'always'\n[encryption]\nmode = 'require'\n[advertise]\naddress = '192.0.2.1'".into(), "either its alias"),
            ("[encryption]\nmode = 'require'\n[overlay]\ninsecure = true".into(), "by gossip"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
