//! The settings in Docker's `daemon.json` with which an operator protects published ports.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use serde_json::Value;

const PATH: &str = "/etc/docker/daemon.json";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DockerConfig {
    /// The address to which the published ports of new bridges are limited.
    pub(super) default_binding: Option<IpAddr>,
    /// Whether Docker leaves the firewall to the operator.
    pub(super) spares_iptables: bool,
}

impl DockerConfig {
    pub(super) fn read() -> Result<Self> {
        let text = match fs::read_to_string(PATH) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            read => read.with_context(|| format!("cannot read {PATH}"))?,
        };
        Self::parse(&text).with_context(|| format!("{PATH} is invalid"))
    }

    fn parse(text: &str) -> Result<Self> {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            return Ok(Self::default());
        }

        let config: Value = serde_json::from_str(text)?;
        let of_bridges = &config["default-network-opts"]["bridge"];
        let address = of_bridges["com.docker.network.bridge.host_binding_ipv4"].as_str();
        let address: Option<IpAddr> = address.map(str::parse).transpose()?;

        Ok(Self {
            default_binding: address.filter(|address| !address.is_unspecified()),
            spares_iptables: config["iptables"] == false,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_specific_default_address_limits_published_ports() {
        let with = |address| {
            let bridge = json!({ "com.docker.network.bridge.host_binding_ipv4": address });
            json!({ "default-network-opts": { "bridge": bridge } }).to_string()
        };

        let private = DockerConfig::parse(&with("127.0.0.1")).unwrap();
        assert_eq!(private.default_binding, Some([127, 0, 0, 1].into()));
        for open in [&with("0.0.0.0"), "{}", "\n"] {
            assert_eq!(DockerConfig::parse(open).unwrap(), DockerConfig::default());
        }
        assert!(DockerConfig::parse("{").is_err());
    }
}
