//! The options of Docker's own drivers that a network's file may still have.

use anyhow::{Result, bail};
use serde_json::Value;

pub(super) const BRIDGE_NAME: &str = "com.docker.network.bridge.name";

const FALSE: [&str; 3] = ["false", "f", "0"];

/// Refuses the options that restrict traffic, because ignoring them would expose it.
pub fn check(options: &Value) -> Result<()> {
    for (key, value) in options.as_object().into_iter().flatten() {
        let value = value.as_str().unwrap_or_default().to_ascii_lowercase();
        let is_off = FALSE.contains(&value.as_str());
        let remedy = match key.trim_start_matches("com.docker.network.bridge.") {
            "host_binding_ipv4" if value != "0.0.0.0" => {
                "give each published port its address, as in 127.0.0.1:8080:80"
            }
            "enable_icc" if is_off => "separate the containers with a NetworkPolicy",
            "enable_ip_masquerade" if is_off => {
                "make the network `internal`, or set `no_masquerade` under [routing]"
            }
            "gateway_mode_ipv4" | "gateway_mode_ipv6" if value == "isolated" => {
                "close the host's ports with its firewall"
            }
            "gateway_mode_ipv4" | "gateway_mode_ipv6" if value == "routed" => {
                "announce the pods by BGP, or set `masquerade = false` under [host]"
            }
            "inhibit_ipv4" if !is_off => "make the network `internal`",
            "com.docker.network.host_ipv4" | "com.docker.network.host_ipv6" => {
                "give the containers an egress address, or add an SNAT rule for the network's `subnet`"
            }
            "no_default_route" if !is_off => "make the network `internal`",
            "encrypted" => "set `mode` under [encryption] on all hosts",
            _ => continue,
        };
        bail!("Weft does not support the network option {key}: remove it, and {remedy}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_restrictions_are_refused() {
        for (key, harmless, restrictive) in [
            ("host_binding_ipv4", "0.0.0.0", "127.0.0.1"),
            ("enable_icc", "true", "False"),
            ("enable_ip_masquerade", "1", "0"),
            ("gateway_mode_ipv4", "nat", "isolated"),
            ("gateway_mode_ipv6", "nat-unprotected", "routed"),
            ("inhibit_ipv4", "false", "true"),
        ] {
            let check =
                |value| check(&json!({ format!("com.docker.network.bridge.{key}"): value }));
            assert!(
                check(harmless).is_ok()
                    && check(restrictive).unwrap_err().to_string().contains(key)
            );
        }
        assert!(check(&json!({ "com.docker.network.host_ipv4": "192.0.2.1" })).is_err());
        assert!(check(&json!({ "encrypted": "" })).is_err());
        assert!(check(&json!({ "no_default_route": "true" })).is_err());
        assert!(check(&json!({ "com.docker.network.driver.mtu": "1300" })).is_ok());
    }
}
