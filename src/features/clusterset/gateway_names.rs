//! The DNS names of gateways whose public address may change.

use objects::cluster::names::dns1123_subdomain;
use serde::{Deserialize, Deserializer, Serialize};

use crate::link::GATEWAYS_MAX;

/// Maximum length of a name, so that those of all gateways fit into a heartbeat.
const HOST_LEN_MAX: usize = 200;

/// Where a gateway is reachable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GatewayName {
    /// The DNS name.
    pub host: String,
    /// The UDP port.
    pub port: u16,
}

/// The name of each of a cluster's gateways, in their order. Empty if none has one.
pub type GatewayNames = Vec<Option<GatewayName>>;

/// # Errors
/// Says why `host` cannot be the name of a gateway.
pub fn check(host: &str) -> Result<(), String> {
    if host.len() > HOST_LEN_MAX {
        return Err(format!("a gateway's name has at most {HOST_LEN_MAX} characters"));
    }
    dns1123_subdomain(host).map_err(|why| format!("the name {host:?} is invalid: {why}"))
}

/// Reads the valid names at the end of an invitation or a heartbeat. Those of release 0.1.2 end before them.
pub(crate) fn trailing<'de, D: Deserializer<'de>>(input: D) -> Result<GatewayNames, D::Error> {
    let names = GatewayNames::deserialize(input).unwrap_or_default();
    let is_valid = |name: &GatewayName| check(&name.host).is_ok();
    Ok(names.into_iter().take(GATEWAYS_MAX).map(|name| name.filter(is_valid)).collect())
}
