//! The links to other clusters, and the Services of the cluster set.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

use conf::cluster::names::reachable_address;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// The routes. Releases before 0.1.2 do not have them.
pub const PATH: &str = "/v1/links";
pub const SERVICES_PATH: &str = "/v1/links/services";
pub const OBJECTS_PATH: &str = "/v1/links/objects";

/// A cluster's links, as one node sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinksStatus {
    /// This cluster's name, if it has a link or an open invitation.
    pub cluster: Option<String>,
    /// The links and the open invitations.
    pub links: Vec<LinkStatus>,
    /// The number of imported Services.
    pub imports: usize,
    /// The datagrams that this node has dropped as a gateway, by reason.
    pub dropped: BTreeMap<String, u64>,
}

/// A link, or an open invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// Its number, which is the same in both clusters.
    pub id: String,
    /// The other cluster's name, once it has accepted.
    pub cluster: Option<String>,
    /// Its state.
    pub state: LinkPhase,
    /// The other cluster's pod ranges.
    pub ranges: Vec<LinkedRange>,
    /// This cluster's gateways.
    pub gateways: Vec<GatewayStatus>,
    /// The number of Services that the other cluster exports.
    pub exports: usize,
    /// What is wrong, with a fix.
    pub problem: Option<String>,
}

/// The state of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkPhase {
    /// No cluster has accepted the invitation yet.
    Invited,
    /// This cluster has accepted, and the other has never answered.
    Connecting,
    /// The other cluster has refused this one.
    Refused,
    /// A gateway carries it.
    Up,
    /// None does.
    Down,
}

impl LinkPhase {
    /// All states, each with its name in tables and metrics.
    pub const ALL: [(Self, &str); 5] = [
        (Self::Invited, "invited"),
        (Self::Connecting, "connecting"),
        (Self::Refused, "refused"),
        (Self::Up, "up"),
        (Self::Down, "down"),
    ];

    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

/// A pod range of a linked cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkedRange {
    /// As that cluster knows it.
    pub remote: IpNetwork,
    /// As this cluster reaches it.
    pub local: IpNetwork,
}

/// A node that carries a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayStatus {
    /// Its name.
    pub node: String,
    /// The endpoint that is announced to the other cluster. One behind NAT has none.
    pub endpoint: Option<SocketAddr>,
    /// The other cluster's gateway to which it sends, while it has one.
    pub via: Option<SocketAddr>,
    /// The longest packet of a pod that fits.
    pub mtu: Option<u16>,
}

/// A Service of the cluster set, or a ServiceExport without effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStatus {
    /// `namespace/name`.
    pub name: String,
    /// The Service that serves it, as in `weft services`.
    pub derived: Option<String>,
    /// Whether its name resolves to its endpoints.
    pub headless: bool,
    /// Its addresses in this cluster.
    pub addresses: Vec<IpAddr>,
    /// Its ports, as in `80/TCP`.
    pub ports: Vec<String>,
    /// The number of ready endpoints of each exporting cluster.
    pub endpoints: BTreeMap<String, usize>,
    /// Why it is invalid or has no address, or in what its exports differ.
    pub note: Option<String>,
}

/// The imports as manifests.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ImportObjects {
    pub version: u64,
    /// The derived Service and the EndpointSlices of each import. Empty if the client has this version.
    pub files: BTreeMap<String, String>,
}

/// A change of the links. The response is the invitation's text, or the link's number or name.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkCommand {
    Invite(LinkRequest),
    Accept(LinkRequest, String),
    Gateways(String, Vec<GatewaySpec>),
    Remove(String),
}

/// This cluster's part of a new link.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkRequest {
    pub name: Option<String>,
    pub gateways: Vec<GatewaySpec>,
    pub aliases: Vec<IpNetwork>,
}

/// `NODE`, `NODE=ADDRESS` or `NODE=ADDRESS:PORT`. A DNS name may stand for the address.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct GatewaySpec {
    pub node: String,
    pub address: Option<IpAddr>,
    pub port: Option<u16>,
    pub host: Option<String>,
}

impl GatewaySpec {
    /// Returns `None` unless `endpoint` has the form `NAME` or `NAME:PORT`.
    fn named(node: &str, endpoint: &str) -> Option<Self> {
        let (host, port) = match endpoint.split_once(':') {
            Some((host, port)) => (host, Some(port.parse::<NonZeroU16>().ok()?.get())),
            None => (endpoint, None),
        };
        let is_name =
            host.contains(|letter: char| letter.is_ascii_alphabetic()) && !host.starts_with('[');
        let host = Some(host.trim_end_matches('.').to_ascii_lowercase());
        is_name.then(|| Self { node: node.to_owned(), address: None, port, host })
    }
}

impl FromStr for GatewaySpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((node, endpoint)) = text.split_once('=') else {
            return Ok(Self { node: text.to_owned(), ..Self::default() });
        };
        if let Some(named) = Self::named(node, endpoint) {
            return Ok(named);
        }
        let (address, port) = match endpoint.parse::<SocketAddr>() {
            Ok(endpoint) if endpoint.port() != 0 => {
                (endpoint.ip().to_string(), Some(endpoint.port()))
            }
            Ok(_) | Err(_) => (endpoint.to_owned(), None),
        };
        let address = reachable_address(&address).map_err(|why| format!("the address {why}"))?;
        Ok(Self { node: node.to_owned(), address: Some(address), port, host: None })
    }
}
