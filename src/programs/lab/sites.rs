//! The sites of a lab: private networks behind NAT routers, which all use the same addresses.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use conf::cluster::names;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::config::{Family, NODES_MAX, Plan, network};

const FILE: &str = "sites.json";

/// Their routers take the addresses after those of the nodes.
const SITES_MAX: usize = 50;

/// It leaves room for [`Site::provider`] in an interface name.
const NAME_LEN_MAX: usize = 11;

/// The number of the first node's address in a site's network.
const FIRST_HOST: usize = 10;

/// How a site's router translates addresses. All kinds drop what is not a reply, and do no hairpinning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Nat {
    /// It keeps a socket's port for all destinations, like most home routers.
    #[default]
    Masquerade,
    /// It takes a random port for each destination.
    Symmetric,
    /// Two masquerading routers in a row, as with carrier-grade NAT.
    Double,
    /// It also forwards all ports to the first node, like a cloud's public address.
    Static,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Site {
    /// Also that of its router's namespace, and of the underlay's port to it.
    pub(super) name: String,
    /// The last byte of its public address.
    pub(super) number: u8,
    pub(super) nat: Nat,
    nodes: Vec<String>,
}

impl Site {
    /// The namespace of the outer one of two routers.
    pub(super) fn provider(&self) -> Option<String> {
        (self.nat == Nat::Double).then(|| format!("{}-isp", self.name))
    }

    pub(super) fn public(&self, family: Family) -> IpNetwork {
        Plan::node(family, self.number)
    }

    /// The private address of one of its nodes.
    pub(super) fn address_of(&self, node: &str, family: Family) -> Option<IpNetwork> {
        let position = self.nodes.iter().position(|name| name == node)?;
        Some(private(family, u8::try_from(FIRST_HOST + position).ok()?))
    }

    /// Returns the ruleset of a router whose outer interface is `outside`.
    pub(super) fn rules(&self, outside: &str) -> String {
        let random = if self.nat == Nat::Symmetric { " fully-random" } else { "" };
        let forwarded = [(Family::V4, "ip"), (Family::V6, "ip6")].map(|(family, ip)| {
            let first = self.nodes.first().and_then(|node| self.address_of(node, family));
            let first = first.filter(|_| self.nat == Nat::Static);
            first.map(|first| {
                format!(
                    "iifname {outside} meta l4proto {{ tcp, udp }} dnat {ip} to {}\n",
                    first.ip()
                )
            })
        });
        format!(
            "table inet router {{\n\
             chain input {{\ntype filter hook input priority filter;\niifname {outside} meta l4proto {{ tcp, udp }} ct state new drop\n}}\n\
             chain forward {{\ntype filter hook forward priority filter;\niifname {outside} ct state new ct status & dnat == 0 drop\n}}\n\
             chain inbound {{\ntype nat hook prerouting priority dstnat;\n{}}}\n\
             chain outbound {{\ntype nat hook postrouting priority srcnat;\noifname {outside} masquerade{random}\n}}\n}}\n",
            String::from_iter(forwarded.into_iter().flatten())
        )
    }
}

/// An address in the network of a site. Its router has the first.
pub(super) fn private(family: Family, number: u8) -> IpNetwork {
    match family {
        Family::V4 => network([192, 168, 1, number].into(), 24),
        Family::V6 => network([0xfd00, 1, 0, 0, 0, 0, 0, number.into()].into(), 64),
    }
}

/// An address between two routers (RFC 6598). The outer one has the first.
pub(super) fn shared(family: Family, number: u8) -> IpNetwork {
    match family {
        Family::V4 => network([100, 64, 0, number].into(), 24),
        Family::V6 => network([0xfd00, 0x64, 0, 0, 0, 0, 0, number.into()].into(), 64),
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sites(Vec<Site>);

impl Sites {
    /// Reads the sites of the lab in `dir`.
    pub(super) fn read(dir: &Path) -> Result<Self> {
        match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => serde_json::from_slice(&bytes?).context("reading the lab's sites"),
        }
    }

    pub(super) fn write(&self, dir: &Path) -> Result<()> {
        Ok(overlay::state_file::write_volatile(&dir.join(FILE), &serde_json::to_vec(self)?)?)
    }

    pub(super) fn add(&mut self, name: &str, nat: Nat, nodes: &[&str]) -> Result<&Site> {
        names::dns1123_label(name).map_err(|why| anyhow::anyhow!("site name: {why}"))?;
        ensure!(name.len() <= NAME_LEN_MAX, "a site's name has at most {NAME_LEN_MAX} characters");
        let is_link = ["lo", "br0", "divided"].contains(&name) || name.starts_with("emulator");
        ensure!(
            !is_link && !is_reserved(name) && !name.ends_with("-isp"),
            "this name is reserved for the lab's own hosts and links"
        );
        ensure!(self.iter().all(|site| site.name != name), "the lab already has the site {name}");
        ensure!(self.0.len() < SITES_MAX, "a lab has at most {SITES_MAX} sites");
        ensure!((1..=NODES_MAX.into()).contains(&nodes.len()), "a site has 1 to {NODES_MAX} nodes");
        for (ix, node) in nodes.iter().enumerate() {
            ensure!(
                self.of(node).is_none() && !nodes[..ix].contains(node),
                "{node} is already in a site"
            );
        }
        let number = NODES_MAX + 1 + u8::try_from(self.0.len())?;
        let nodes = nodes.iter().map(ToString::to_string).collect();
        Ok(self.0.push_mut(Site { name: name.to_owned(), number, nat, nodes }))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Site> {
        self.0.iter()
    }

    pub(super) fn of(&self, node: &str) -> Option<&Site> {
        self.iter().find(|site| site.nodes.iter().any(|name| name == node))
    }

    pub(super) fn are_together(&self, one: &str, other: &str) -> bool {
        self.of(one).map(|site| site.number) == self.of(other).map(|site| site.number)
    }

    /// The address at which all others can reach the node `name`, whose own is `underlay`.
    pub(super) fn reachable_at(&self, name: &str, underlay: IpAddr) -> Option<IpAddr> {
        let Some(site) = self.of(name) else { return Some(underlay) };
        let family = if underlay.is_ipv4() { Family::V4 } else { Family::V6 };
        (site.nat == Nat::Static && site.nodes[0] == name).then(|| site.public(family).ip())
    }

    /// The namespaces of all routers.
    pub(super) fn routers(&self) -> impl Iterator<Item = String> {
        self.iter().flat_map(|site| site.provider().into_iter().chain([site.name.clone()]))
    }
}

/// Whether a name is that of one of the lab's own hosts, or has the form of a node's.
pub(super) fn is_reserved(name: &str) -> bool {
    let is_numbered = name
        .strip_prefix('n')
        .is_some_and(|rest| rest.starts_with(|letter: char| letter.is_ascii_digit()));
    is_numbered || ["underlay", "world", "localhost"].contains(&name)
}
