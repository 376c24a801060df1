//! The settings with which an operator protects Docker's published ports, from its file and its flags.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde_json::Value;

const PATH: &str = "/etc/docker/daemon.json";

/// The option of a bridge with the default address of its ports.
const BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

/// The settings of the Docker daemon that concern published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DockerConfig {
    /// The address to which the published ports of new bridges are limited.
    pub default_binding: Option<IpAddr>,
    /// Whether Docker leaves the firewall to the operator.
    pub spares_iptables: bool,
    /// Whether it has rules for IPv6. From version 27, it does so by default.
    pub has_ip6tables: Option<bool>,
    /// The name servers for containers that have none of their own.
    pub name_servers: Vec<IpAddr>,
}

impl DockerConfig {
    /// Reads those of the running dockerd, or else the default file.
    pub fn read() -> Result<Self> {
        let process = find_dockerd()?;
        let command = process.as_ref().map(|dir| fs::read(dir.join("cmdline"))).transpose();
        let command = command.context("cannot read the flags of dockerd")?.unwrap_or_default();
        let command = String::from_utf8_lossy(&command);
        let arguments = Vec::from_iter(command.split('\0'));

        let name = values(&arguments, "--config-file").last().unwrap_or(PATH);
        let path = match (process, name.strip_prefix('/')) {
            // It may have mounts of its own, as in a snap.
            (Some(process), Some(relative)) => process.join("root").join(relative),
            (Some(process), None) => process.join("cwd").join(name),
            (None, _) => name.into(),
        };
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.with_context(|| format!("cannot read {name}"))?,
        };

        let config = Self::parse(&text).with_context(|| format!("{name} is invalid"))?;
        config.with_flags(&arguments).context("dockerd has an invalid flag")
    }

    fn parse(text: &str) -> Result<Self> {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            return Ok(Self::default());
        }

        let config: Value = serde_json::from_str(text)?;
        let servers = config["dns"].as_array().into_iter().flatten().filter_map(Value::as_str);
        Ok(Self {
            name_servers: addresses(servers).collect(),
            default_binding: specific(config["default-network-opts"]["bridge"][BINDING].as_str())?,
            spares_iptables: config["iptables"] == false,
            has_ip6tables: config["ip6tables"].as_bool(),
        })
    }

    /// dockerd refuses a setting that is also in its file.
    fn with_flags(self, arguments: &[&str]) -> Result<Self> {
        let prefix = format!("bridge={BINDING}=");
        let options = values(arguments, "--default-network-opt");
        let address = options.filter_map(|option| option.strip_prefix(&prefix)).last();

        let is_false = |value: &str| ["false", "f", "0"].contains(&&*value.to_ascii_lowercase());
        let has_ip6tables = values(arguments, "--ip6tables").last().map(|value| !is_false(value));

        let servers = values(arguments, "--dns").flat_map(|list| list.split(','));

        Ok(Self {
            name_servers: self.name_servers.into_iter().chain(addresses(servers)).collect(),
            default_binding: self.default_binding.or(specific(address)?),
            spares_iptables: self.spares_iptables || values(arguments, "--iptables").any(is_false),
            has_ip6tables: self.has_ip6tables.or(has_ip6tables),
        })
    }
}

/// Leaves out the addresses with a zone.
fn addresses<'a>(texts: impl Iterator<Item = &'a str>) -> impl Iterator<Item = IpAddr> {
    texts.filter_map(|text| text.parse().ok())
}

fn specific(address: Option<&str>) -> Result<Option<IpAddr>> {
    let address: Option<IpAddr> = address.map(str::parse).transpose()?;
    Ok(address.filter(|address| !address.is_unspecified()))
}

/// Returns the values of `--flag=VALUE` and `--flag VALUE`.
fn values<'a>(arguments: &'a [&'a str], flag: &'a str) -> impl Iterator<Item = &'a str> {
    arguments.iter().enumerate().filter_map(move |(ix, argument)| {
        match argument.strip_prefix(flag)? {
            "" => Some(arguments.get(ix + 1).copied().unwrap_or_default()),
            rest => rest.strip_prefix('='),
        }
    })
}

/// Returns the directory in `/proc` of root's dockerd in this network namespace.
fn find_dockerd() -> Result<Option<PathBuf>> {
    let own = fs::read_link("/proc/self/ns/net").context("cannot read /proc")?;
    // A process may end at any time.
    let is_dockerd = |dir: &Path| {
        fs::read(dir.join("comm")).is_ok_and(|name| name == b"dockerd\n")
            && dir.metadata().is_ok_and(|owner| owner.uid() == 0)
            && fs::read_link(dir.join("ns/net")).is_ok_and(|netns| netns == own)
    };

    let processes = fs::read_dir("/proc").context("cannot read /proc")?;
    Ok(processes.flatten().map(|entry| entry.path()).find(|dir| is_dockerd(dir)))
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

    #[test]
    fn flags_have_their_value_in_the_same_argument_or_the_next() {
        let with = |line: &str| {
            DockerConfig::default().with_flags(&Vec::from_iter(line.split(' '))).unwrap()
        };

        let servers = with("dockerd --dns=192.0.2.1 --dns-search x --dns 192.0.2.2").name_servers;
        assert_eq!(servers, [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from));
        assert!(with("dockerd --iptables=False").spares_iptables);
        let without_ipv6 = DockerConfig { has_ip6tables: Some(false), ..DockerConfig::default() };
        assert_eq!(with("dockerd --iptables --ip6tables=false"), without_ipv6);
        assert_eq!(with("dockerd --ip6tables --experimental").has_ip6tables, Some(true));
        for separator in [' ', '='] {
            let flag = format!("--default-network-opt{separator}bridge={BINDING}=127.0.0.1");
            assert_eq!(with(&flag).default_binding, Some([127, 0, 0, 1].into()));
        }
    }
}
