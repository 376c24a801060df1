//! Validated types for the configuration file, `weft.toml`.

pub(crate) mod dns;
pub(crate) mod document;
pub(crate) mod peers;
pub mod reference;
mod relations;
pub mod schema;
pub(crate) mod settings;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use ipnetwork::IpNetwork;
use overlay::underlay::UnderlaySelector;
use serde::{Deserialize, Serialize};
use vswitch::policy::Established;

use crate::cluster::{Authority, ServiceConfig};
use crate::node::dns::DnsConfig;

/// The core sections of `weft.toml`. [`crate::node::schema`] documents each field and its bounds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// Name of the network. Gossip from other networks is dropped.
    pub network: String,
    /// Nodes to contact when joining. Empty only on the first node.
    pub seeds: Vec<Seed>,
    /// The node's name; [`NodeConfig::node_name`] fills in the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<NodeName>,
    /// Whether this is a secondary network, which provides additional pod interfaces.
    #[serde(default)]
    pub secondary: bool,
    /// The underlay network.
    #[serde(default)]
    pub underlay: UnderlayConfig,
    /// VXLAN and gossip settings.
    #[serde(default)]
    pub overlay: overlay::config::Config,
    /// Pod address ranges and subnet leasing.
    #[serde(default)]
    pub lease: overlay::config::LeaseConfig,
    /// Pod IP allocation.
    #[serde(default)]
    pub ipam: IpamConfig,
    /// Switch limits.
    #[serde(default)]
    pub switch: vswitch::config::Config,
    /// The node's own interface.
    #[serde(default)]
    pub host: HostConfig,
    /// The source of cluster objects.
    #[serde(default)]
    pub objects: ObjectsConfig,
    /// Service address allocation and load balancing.
    #[serde(default)]
    pub services: ServicesConfig,
    /// Network policy enforcement.
    #[serde(default)]
    pub policy: PolicyConfig,
    /// Cluster DNS.
    #[serde(default)]
    pub dns: DnsConfig,
    /// State and runtime directories.
    #[serde(default)]
    pub paths: PathsConfig,
    /// Metrics and health.
    #[serde(default)]
    pub metrics: MetricsConfig,
    /// Logging.
    #[serde(default)]
    pub log: LogConfig,
}

impl NodeConfig {
    /// Creates a configuration from the two required fields, with defaults for all others.
    pub fn new(network: impl Into<String>, seeds: Vec<Seed>) -> Self {
        Self {
            network: network.into(),
            seeds,
            name: None,
            secondary: false,
            underlay: UnderlayConfig::default(),
            overlay: overlay::config::Config::default(),
            lease: overlay::config::LeaseConfig::default(),
            ipam: IpamConfig::default(),
            switch: vswitch::config::Config::default(),
            host: HostConfig::default(),
            objects: ObjectsConfig::default(),
            services: ServicesConfig::default(),
            policy: PolicyConfig::default(),
            dns: DnsConfig::default(),
            paths: PathsConfig::default(),
            metrics: MetricsConfig::default(),
            log: LogConfig::default(),
        }
    }

    /// Derives ports and paths that do not collide with the node's other networks. Fields for which
    /// `has` returns true are set in the file and are left unchanged.
    pub(crate) fn apply_secondary_defaults(&mut self, has: impl Fn(&str) -> bool) {
        // Below the NodePort and ephemeral port ranges.
        const FIRST_PORT: u16 = 20_000;
        const PAIRS: u32 = 5000;
        let pair = u16::try_from(self.overlay.vni % PAIRS).expect("the remainder is below 5000");
        let port = FIRST_PORT + 2 * pair;
        if !has("overlay.vxlan_port") {
            self.overlay.vxlan_port = port;
        }
        if !has("overlay.gossip_port") {
            self.overlay.gossip_port = port + 1;
        }
        if !has("metrics.listen") {
            self.metrics.listen = MetricsListen::At((Ipv4Addr::LOCALHOST, port + 1).into());
        }
        let paths = PathsConfig::of_secondary(&self.network);
        if !has("paths.state") {
            self.paths.state = paths.state;
        }
        if !has("paths.run") {
            self.paths.run = paths.run;
        }
        if !has("objects.dir") {
            self.objects.dir = format!("/etc/weft/manifests-{}", self.network).into();
        }
        // A secondary network has no host interface for the DNS server to listen on.
        self.dns.enabled = false;
    }

    /// Returns the host and port of each seed. Callers resolve the host on every attempt.
    pub fn seed_endpoints(&self) -> impl Iterator<Item = (&str, u16)> {
        self.seeds
            .iter()
            .map(|seed| (seed.host.as_str(), seed.port.unwrap_or(self.overlay.gossip_port)))
    }

    /// Returns the settings for allocating Service addresses and ports. They do not depend on
    /// `dns.enabled`, so that all nodes allocate identically.
    pub fn allocation(&self) -> ServiceConfig {
        let ServicesConfig { ranges, node_ports, load_balancer_pool, .. } = &self.services;
        // Reserve the conventional cluster DNS address and the configured ones.
        let mut reserved: Vec<IpAddr> =
            ranges.iter().filter_map(|range| nth_address(range, 10)).collect();
        let own = self.dns.addresses.iter().filter(|address| !reserved.contains(address));
        let own: Vec<IpAddr> = own.copied().collect();
        reserved.extend(own);
        ServiceConfig {
            authority: match self.objects.source {
                ObjectSource::Manifests => Authority::Weft,
                ObjectSource::Kubernetes => Authority::Kubernetes,
            },
            ranges: ranges.clone(),
            reserved,
            node_ports: node_ports.first..=node_ports.last,
            load_balancer_pool: load_balancer_pool.clone(),
        }
    }

    /// Returns the configured node name, or the hostname if none is set.
    ///
    /// # Errors
    /// Fails if the hostname cannot be read or is not a valid node name.
    pub fn node_name(&self) -> Result<NodeName, String> {
        if let Some(name) = &self.name {
            return Ok(name.clone());
        }
        let file = "/proc/sys/kernel/hostname";
        let text = std::fs::read_to_string(file)
            .map_err(|error| format!("cannot read the hostname from {file}: {error}"))?;
        let text = text.trim();
        text.parse().map_err(|why| {
            format!("hostname {text:?} is not a valid node name: {why}; set name in weft.toml")
        })
    }
}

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

/// The `[underlay]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UnderlayConfig {
    /// Selects the host address that other nodes send to.
    pub address: UnderlaySelector,
    /// Underlay MTU in bytes. `None` uses the MTU of the interface with the underlay address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
}

/// The `[ipam]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IpamConfig {
    /// Delay before a released address is allocated to another pod, in seconds.
    pub reuse_delay_s: u32,
    /// Ranges that are never allocated.
    pub exclude: Vec<IpNetwork>,
    /// Whether a pod reuses the addresses of the last pod with the same namespace and name.
    pub sticky: bool,
}

impl Default for IpamConfig {
    fn default() -> Self {
        Self { reuse_delay_s: 60, exclude: Vec::new(), sticky: false }
    }
}

/// The `[host]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HostConfig {
    /// Name of the interface that connects the host to the switch.
    pub interface: String,
    /// Whether pod traffic that leaves the cluster is masqueraded to the node's address.
    pub masquerade: bool,
}

impl Default for HostConfig {
    fn default() -> Self {
        Self { interface: "weft0".into(), masquerade: true }
    }
}

/// The `[objects]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ObjectsConfig {
    /// The source of cluster objects.
    pub source: ObjectSource,
    /// The directory of manifests.
    pub dir: PathBuf,
    /// Path of the kubeconfig. `None` uses the in-cluster service account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<PathBuf>,
    /// API servers that override the in-cluster or kubeconfig address.
    pub api_servers: Vec<ApiServer>,
    /// The kubelet's kubeconfig, whose server is used when `api_servers` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubelet_kubeconfig: Option<PathBuf>,
    /// How node subnets are assigned.
    pub pod_cidrs: PodCidrs,
}

impl Default for ObjectsConfig {
    fn default() -> Self {
        Self {
            source: ObjectSource::default(),
            dir: "/etc/weft/manifests".into(),
            kubeconfig: None,
            api_servers: Vec::new(),
            kubelet_kubeconfig: None,
            pod_cidrs: PodCidrs::default(),
        }
    }
}

/// The source of cluster objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectSource {
    /// A directory of manifests.
    #[default]
    Manifests,
    /// The API server of a Kubernetes cluster.
    Kubernetes,
}

/// How node subnets are assigned in a Kubernetes cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PodCidrs {
    /// Like `Node` if any Node object has `spec.podCIDRs`, otherwise like `Claim`.
    #[default]
    Auto,
    /// Use `spec.podCIDRs`. The node has no subnet until the control plane sets it.
    Node,
    /// Nodes claim subnets through gossip and ignore `spec.podCIDRs`.
    Claim,
}

/// The URL of an API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ApiServer(String);

impl FromStr for ApiServer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
        let host = rest.ok_or("the URL must start with https://")?;
        // The host and port have the same syntax as a seed.
        let seed: Seed = host.strip_suffix('/').unwrap_or(host).parse()?;
        if seed.host.contains(':') && !host.starts_with('[') {
            return Err("an IPv6 address must be in brackets".into());
        }
        Ok(Self(text.into()))
    }
}

impl fmt::Display for ApiServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The `[policy]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PolicyConfig {
    /// How established flows are handled when policies change.
    pub established: Established,
    /// Whether denials are only counted and not enforced.
    pub audit: bool,
    /// Namespaces in which denials are only counted and not enforced.
    pub audit_namespaces: Vec<String>,
}

/// The `[services]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServicesConfig {
    /// ClusterIP ranges, at most one per IP family.
    pub ranges: Vec<IpNetwork>,
    /// The NodePort range.
    pub node_ports: PortRange,
    /// Ranges for LoadBalancer IPs.
    pub load_balancer_pool: Vec<IpNetwork>,
    /// The load-balancing algorithm.
    pub balancing: Balancing,
}

impl Default for ServicesConfig {
    fn default() -> Self {
        let ServiceConfig { ranges, node_ports, load_balancer_pool, .. } = ServiceConfig::default();
        Self {
            ranges,
            node_ports: PortRange { first: *node_ports.start(), last: *node_ports.end() },
            load_balancer_pool,
            balancing: Balancing::default(),
        }
    }
}

/// Returns the address at offset `n` in `range`, if the range is large enough.
fn nth_address(range: &IpNetwork, n: u8) -> Option<IpAddr> {
    let address: IpAddr = match range {
        IpNetwork::V4(v4) => Ipv4Addr::from_bits(v4.network().to_bits() | u32::from(n)).into(),
        IpNetwork::V6(v6) => Ipv6Addr::from_bits(v6.network().to_bits() | u128::from(n)).into(),
    };
    range.contains(address).then_some(address)
}

/// An inclusive range of ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PortRange {
    /// The lowest port.
    pub first: u16,
    /// The highest port.
    pub last: u16,
}

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once('-').ok_or("expected FIRST-LAST")?;
        let (first, last) = (port_of(first)?, port_of(last)?);
        if first > last {
            return Err("the first port is greater than the last".into());
        }
        Ok(Self { first, last })
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

/// The algorithm that selects a Service endpoint for a new connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Balancing {
    /// Consistent hashing: identical on all nodes, and endpoint changes remap few connections.
    #[default]
    Maglev,
    /// A random endpoint.
    Random,
    /// The less loaded of two random endpoints, by connection count.
    LeastConnections,
}

/// The `[paths]` section. All paths are absolute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PathsConfig {
    /// Directory for persistent state: the node ID, subnet lease and pod IP allocations.
    pub state: PathBuf,
    /// Directory for files that must not survive a reboot: the admin socket and saved flows.
    pub run: PathBuf,
}

impl PathsConfig {
    /// Returns the default paths of the secondary network `network`.
    pub fn of_secondary(network: &str) -> Self {
        let Self { state, run } = Self::default();
        let suffixed = |path: PathBuf| format!("{}-{network}", path.display()).into();
        Self { state: suffixed(state), run: suffixed(run) }
    }

    /// The daemon's Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.run.join("weftd.sock")
    }
}

impl Default for PathsConfig {
    fn default() -> Self {
        Self { state: "/var/lib/weft".into(), run: "/run/weft".into() }
    }
}

/// The `[metrics]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// Listen address of the metrics and health endpoints.
    pub listen: MetricsListen,
}

/// Listen address of the metrics and health endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum MetricsListen {
    /// Disabled.
    Off,
    /// Serve HTTP on this address and TCP port.
    At(SocketAddr),
}

impl Default for MetricsListen {
    fn default() -> Self {
        Self::At(SocketAddr::from(([127, 0, 0, 1], 9144)))
    }
}

impl FromStr for MetricsListen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "off" {
            return Ok(Self::Off);
        }
        match text.parse::<SocketAddr>() {
            Ok(at) if at.port() != 0 => Ok(Self::At(at)),
            Ok(_) => Err("port 0 would select a different port on every start".into()),
            Err(_) => Err("expected \"off\" or address:port".into()),
        }
    }
}

impl fmt::Display for MetricsListen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::At(at) => at.fmt(f),
        }
    }
}

/// The `[log]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// The minimum level to log.
    pub level: LogLevel,
}

/// Log verbosity. Each level includes the preceding ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Failures.
    Error,
    /// Degraded operation.
    Warn,
    /// Changes to nodes, pods and leases.
    #[default]
    Info,
    /// The reasons for decisions.
    Debug,
    /// Every message.
    Trace,
}

impl LogLevel {
    /// Returns the level's name in log filter syntax.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// Validates a Linux interface name (`dev_valid_name` in net/core/dev.c): 1 to 15 bytes, neither
/// `.` nor `..`, without `/`, `:` or whitespace. The name is also written into nftables and
/// iptables rules, so their quoting and wildcard characters are rejected.
pub(crate) fn check_interface(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > 15 || name == "." || name == ".." {
        return Err("an interface name must be 1 to 15 bytes long".into());
    }
    if name.chars().any(|c| c == '/' || c == ':' || c.is_whitespace() || c.is_control()) {
        return Err("an interface name must not contain /, : or whitespace".into());
    }
    if name.contains(['"', '\'', '\\', '*', '%']) || name.starts_with('!') || name.ends_with('+') {
        return Err("quotes, \\, *, %, a leading ! and a trailing + have a special meaning to \
                    nftables, iptables or the kernel"
            .into());
    }
    Ok(())
}

/// Validates a network name.
pub(crate) fn check_network(name: &str) -> Result<(), String> {
    let good = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=63).contains(&name.len()) && name.bytes().all(good) {
        return Ok(());
    }
    Err("a name must be 1 to 63 lower-case letters, digits and -".into())
}

/// Validates an IPv4 address or a DNS name (RFC 1123 §2.1).
fn check_host(host: &str) -> Result<(), String> {
    if host.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Err("invalid IPv4 address".into());
    }
    let good = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(good);
    let name = host.strip_suffix('.').unwrap_or(host);
    if name.len() <= 253 && name.split('.').all(label) {
        return Ok(());
    }
    Err("expected an IP address or a hostname".into())
}

fn port_of(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(0) | Err(_) => Err("a port is a number from 1 to 65535".into()),
        Ok(port) => Ok(port),
    }
}

/// Implements the `String` conversions that serde needs in terms of `FromStr` and `Display`.
macro_rules! as_text {
    ($($type:ty),*) => {$(
        impl TryFrom<String> for $type {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        }
    )*};
}

pub(crate) use as_text;

as_text!(Seed, NodeName, MetricsListen, PortRange, ApiServer);
as_text!(peers::BgpRouter, peers::Community, peers::StaticPeer);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_seeds() {
        for (text, host, port) in [
            ("192.168.10.11", "192.168.10.11", None),
            ("192.168.10.11:7000", "192.168.10.11", Some(7000)),
            ("node-a.example.org", "node-a.example.org", None),
            ("node-a:7946", "node-a", Some(7946)),
            ("fd00::1", "fd00::1", None),
            ("[fd00::1]", "fd00::1", None),
            ("[fd00::1]:7946", "fd00::1", Some(7946)),
        ] {
            let seed: Seed = text.parse().unwrap();
            assert_eq!((seed.host.as_str(), seed.port), (host, port), "{text}");
            assert_eq!(seed.to_string().parse::<Seed>().unwrap(), seed);
        }
        for text in [
            "",
            ":",
            ":7946",
            "a:0",
            "a:99999",
            "a:b",
            "a b",
            "192.168.10.300",
            "[fd00::1",
            "[a]:1",
            "[fd00::1]7946",
            "a..b",
            "fd00::1::2",
            "http://a",
        ] {
            assert!(text.parse::<Seed>().is_err(), "{text}");
        }
    }

    #[test]
    fn api_servers_are_urls() {
        for text in ["https://192.168.10.11:6443", "https://[fd00::1]:6443/", "http://a.example"] {
            assert_eq!(text.parse::<ApiServer>().unwrap().to_string(), text);
        }
        for text in ["192.168.10.11:6443", "https://", "https://a/b", "https://fd00::1", "ftp://a"]
        {
            assert!(text.parse::<ApiServer>().is_err(), "{text}");
        }
    }

    #[test]
    fn object_source_selects_allocation_authority() {
        let mut config = NodeConfig::new("prod", vec![]);
        assert_eq!(config.allocation().authority, Authority::Weft);
        config.objects.source = ObjectSource::Kubernetes;
        assert_eq!(config.allocation().authority, Authority::Kubernetes);
    }

    #[test]
    fn parses_port_ranges() {
        let range = PortRange { first: 30_000, last: 32_767 };
        assert_eq!("30000-32767".parse(), Ok(range));
        assert_eq!(range.to_string(), "30000-32767");
        for text in ["", "30000", "0-1", "2-1", "1-65536", "a-b", "1-2-3"] {
            assert!(text.parse::<PortRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn dns_addresses_are_reserved() {
        let mut config = NodeConfig::new("prod", vec![]);
        assert_eq!(config.allocation(), ServiceConfig::default());
        config.services.ranges =
            vec!["10.96.0.0/12".parse().unwrap(), "fd00:96::/112".parse().unwrap()];
        config.dns.addresses = vec!["10.96.3.3".parse().unwrap()];
        let reserved: Vec<String> =
            config.allocation().reserved.iter().map(ToString::to_string).collect();
        assert_eq!(reserved, ["10.96.0.10", "fd00:96::a", "10.96.3.3"]);
    }

    #[test]
    fn parses_metrics_listen() {
        let parse = |text: &str| text.parse::<MetricsListen>();
        assert_eq!(parse("off"), Ok(MetricsListen::Off));
        assert_eq!(parse("127.0.0.1:9144"), Ok(MetricsListen::default()));
        assert_eq!(parse("[::1]:80").unwrap().to_string(), "[::1]:80");
        for text in ["", "on", "9144", "127.0.0.1", "127.0.0.1:0", "localhost:9144"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn node_name_defaults_to_hostname() {
        let mut config = NodeConfig::new("prod", vec![]);
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        assert_eq!(config.node_name().unwrap().as_str(), host.trim());
        config.name = Some("node-a".parse().unwrap());
        assert_eq!(config.node_name().unwrap().as_str(), "node-a");
        for text in ["", "-a", "a-", "a b", "a~b", &"a".repeat(254)] {
            assert!(text.parse::<NodeName>().is_err(), "{text}");
        }
    }
}
