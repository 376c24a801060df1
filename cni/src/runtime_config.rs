//! Parsers for runtime capabilities: port mappings, bandwidth, IP and MAC addresses.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::Deserialize;
use serde_json::Value;

/// An Ethernet address.
pub type Mac = [u8; 6];

/// A host port forwarded to the container (capability `portMappings`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortMapping {
    /// The protocol.
    pub protocol: Protocol,
    /// The node's port.
    pub host_port: u16,
    /// The container's port.
    pub container_port: u16,
    /// The host address; `None` means all addresses.
    pub host_ip: Option<IpAddr>,
}

/// The protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// The protocol's number in IP headers (IANA "Assigned Internet Protocol Numbers").
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

/// Maximum number of port mappings per container. Media servers publish ranges of 10,000 ports or more.
const PORTS_MAX: usize = 20_000;

/// Parses `portMappings`. Entries without a host port are skipped, because runtimes also list ports
/// that are merely declared.
///
/// # Errors
/// A description of the invalid entry.
pub fn port_mappings(list: &Value) -> Result<Vec<PortMapping>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Entry {
        #[serde(default)]
        host_port: u32,
        container_port: u32,
        #[serde(default)]
        protocol: String,
        #[serde(default, rename = "hostIP", alias = "hostIp")]
        host_ip: String,
    }
    let entries: Vec<Entry> = Vec::deserialize(list).map_err(|error| error.to_string())?;
    let entries = entries.into_iter().filter(|entry| entry.host_port != 0);
    let mut mappings = Vec::new();
    for entry in entries {
        let port = |port: u32| u16::try_from(port).ok().filter(|port| *port != 0);
        let host_port = port(entry.host_port).ok_or_else(|| {
            format!("hostPort {} is out of range: must be 1 to 65535", entry.host_port)
        })?;
        let container_port = port(entry.container_port).ok_or_else(|| {
            format!("containerPort {} is out of range: must be 1 to 65535", entry.container_port)
        })?;
        let protocol = match entry.protocol.to_ascii_lowercase().as_str() {
            "tcp" | "" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            "sctp" => Protocol::Sctp,
            other => return Err(format!("protocol {other:.16?} must be tcp, udp or sctp")),
        };
        let host_ip = match entry.host_ip.as_str() {
            "" => None,
            text => Some(
                text.parse().map_err(|_none| format!("hostIP {text:.64?} is not an IP address"))?,
            ),
        };
        mappings.push(PortMapping { protocol, host_port, container_port, host_ip });
    }
    mappings.sort_unstable();
    mappings.dedup();
    if mappings.len() > PORTS_MAX {
        return Err(format!(
            "{} port mappings exceed the limit of {PORTS_MAX} per container",
            mappings.len()
        ));
    }
    Ok(mappings)
}

/// Bandwidth limits of a container (capability `bandwidth`). Rates are in bits per second, with 0
/// for no limit. Bursts are in bits, with 0 for the rate's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Bandwidth {
    /// Rate of traffic to the container.
    pub ingress_rate: u64,
    /// Burst size of traffic to the container.
    pub ingress_burst: u64,
    /// Rate of traffic from the container.
    pub egress_rate: u64,
    /// Burst size of traffic from the container.
    pub egress_burst: u64,
}

/// Minimum rate in bits per second, equal to `vswitch::device::shape::RATE_MIN_BPS`.
const RATE_MIN_BPS: u64 = 8_000;

/// Reads `bandwidth`.
///
/// # Errors
/// When a rate is below the minimum, or a burst has no rate.
pub fn bandwidth(value: &Value) -> Result<Bandwidth, String> {
    let wanted = Bandwidth::deserialize(value).map_err(|error| error.to_string())?;
    let directions = [
        ("ingress", wanted.ingress_rate, wanted.ingress_burst),
        ("egress", wanted.egress_rate, wanted.egress_burst),
    ];
    for (name, rate, burst) in directions {
        if rate == 0 && burst > 0 {
            return Err(format!(
                "{name}Burst is {burst} without {name}Rate: set both, or only the rate"
            ));
        }
        if rate > 0 && rate < RATE_MIN_BPS {
            return Err(format!(
                "{name}Rate is {rate} bits per second: must be at least {RATE_MIN_BPS}"
            ));
        }
    }
    Ok(wanted)
}

/// Parses an address. A prefix length is ignored, because pod addresses are always /32 or /128.
pub fn address(text: &str) -> Option<IpAddr> {
    let ip = text.parse::<IpNetwork>().ok()?.ip();
    let is_usable = !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast();
    is_usable.then_some(ip)
}

/// Adds an address to the requested ones, allowing one per family across all sources.
///
/// # Errors
/// When a different address of the same family is already requested.
pub fn add(ips: &mut Vec<IpAddr>, ip: IpAddr) -> Result<(), String> {
    match ips.iter().find(|other| other.is_ipv4() == ip.is_ipv4()) {
        Some(other) if *other != ip => Err(format!(
            "both {other} and {ip} are requested, but an interface has one address per family"
        )),
        Some(_) => Ok(()),
        None => {
            ips.push(ip);
            Ok(())
        }
    }
}

/// Parses a unicast MAC address, such as `c2:11:22:33:44:55`.
///
/// # Errors
/// When it is malformed, multicast or all zeros (IEEE 802, §8.2).
pub fn mac(text: &str) -> Result<Mac, String> {
    let mut mac = [0; 6];
    let mut parts = text.split([':', '-']);
    for byte in &mut mac {
        let part = parts.next().filter(|part| part.len() == 2);
        *byte = part
            .and_then(|part| u8::from_str_radix(part, 16).ok())
            .ok_or_else(|| format!("{text:.64?} is not a MAC address such as c2:11:22:33:44:55"))?;
    }
    if parts.next().is_some() {
        return Err(format!("{text:.64?} is longer than a MAC address"));
    }
    if mac[0] & 1 == 1 || mac == [0; 6] {
        return Err(format!("{text:.64} is a multicast or all-zero MAC address"));
    }
    Ok(mac)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn port_mappings_are_parsed() {
        let list = json!([
            { "hostPort": 8080, "containerPort": 80, "protocol": "tcp" },
            { "hostPort": 53, "containerPort": 5353, "protocol": "UDP", "hostIP": "192.0.2.1" },
            { "hostPort": 9, "containerPort": 9, "protocol": "sctp", "hostIP": "::" },
            { "hostPort": 0, "containerPort": 9090, "protocol": "tcp", "hostIP": "" }
        ]);
        let mapping = |protocol, host_port, container_port, ip: Option<&str>| PortMapping {
            protocol,
            host_port,
            container_port,
            host_ip: ip.map(|ip| ip.parse().unwrap()),
        };
        let expected = [
            mapping(Protocol::Tcp, 8080, 80, None),
            mapping(Protocol::Udp, 53, 5353, Some("192.0.2.1")),
            mapping(Protocol::Sctp, 9, 9, Some("::")),
        ];
        assert_eq!(port_mappings(&list).unwrap(), expected);
        for (wrong, why) in [
            (json!([{ "hostPort": 70000, "containerPort": 80 }]), "hostPort 70000"),
            (json!([{ "hostPort": 1, "containerPort": 0 }]), "containerPort 0"),
            (json!([{ "hostPort": 1, "containerPort": 1, "protocol": "icmp" }]), "icmp"),
            (json!([{ "hostPort": 1, "containerPort": 1, "hostIP": "node" }]), "hostIP"),
            (json!([{ "hostPort": 1, "containerPort": 1, "colour": 1 }]), "colour"),
            (json!({}), "sequence"),
        ] {
            let error = port_mappings(&wrong).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_container_has_up_to_20_000_ports() {
        let entry = |port| json!({ "hostPort": port, "containerPort": port });
        let list = |count: u16| Value::from_iter((1..=count).map(entry));

        assert_eq!(port_mappings(&list(20_000)).unwrap().len(), 20_000);
        assert!(port_mappings(&list(20_001)).unwrap_err().contains("limit of 20000"));
    }

    #[test]
    fn burst_requires_a_rate() {
        let read = |value: Value| bandwidth(&value);
        let both = read(json!({ "ingressRate": 1000000, "egressRate": 8000, "egressBurst": 9 }));
        let expected = Bandwidth {
            ingress_rate: 1_000_000,
            egress_rate: 8_000,
            egress_burst: 9,
            ..Bandwidth::default()
        };
        assert_eq!(both.unwrap(), expected);
        assert_eq!(read(json!({})).unwrap(), Bandwidth::default());
        for wrong in [
            json!({ "ingressBurst": 1 }),
            json!({ "egressRate": 1 }),
            json!({ "rate": 1 }),
            json!({ "ingressRate": -1 }),
        ] {
            assert!(read(wrong.clone()).is_err(), "{wrong}");
        }
    }
}
