//! Validated types for the configuration file, `weft.toml`.

mod check;
pub(crate) mod document;
mod field;
pub mod reference;
mod relations;
pub mod schema;
pub(crate) mod sections;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use self::sections::advertise::AdvertiseConfig;
use self::sections::bgp::BgpConfig;
use self::sections::dns::DnsConfig;
use self::sections::dns_recursion::DnsRecursionConfig;
use self::sections::domain_policy::DomainPolicyConfig;
use self::sections::encryption::EncryptionConfig;
use self::sections::fast_path::FastPathConfig;
use self::sections::firewall::FirewallConfig;
use self::sections::flow_log::FlowLogConfig;
use self::sections::host::HostConfig;
use self::sections::ipam::IpamConfig;
use self::sections::link_local::LinkLocalConfig;
use self::sections::links::LinksConfig;
use self::sections::log::LogConfig;
use self::sections::manifests::ManifestsConfig;
use self::sections::metrics::{MetricsConfig, MetricsListen};
use self::sections::node_ports::NodePortsConfig;
use self::sections::objects::{ObjectSource, ObjectsConfig};
use self::sections::paths::PathsConfig;
use self::sections::peers::PeersConfig;
use self::sections::policy::PolicyConfig;
use self::sections::reclaim::ReclaimConfig;
use self::sections::routing::RoutingConfig;
use self::sections::segments::SegmentsConfig;
use self::sections::services::{ServicesConfig, nth_address};
use self::sections::sites::SitesConfig;
use self::sections::testing::TestingConfig;
use self::sections::top::{NodeName, Seed};
use self::sections::underlay::UnderlayConfig;
use crate::cluster::{Authority, ClusterState, PoolConfig, ServiceConfig};

/// The validated `weft.toml`. [`crate::node::schema`] documents each field and its bounds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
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
    /// Faults in the manifest directory.
    #[serde(default)]
    pub manifests: ManifestsConfig,
    /// Interaction with the host's firewall.
    #[serde(default)]
    pub firewall: FirewallConfig,
    /// The address that other nodes use for this node.
    #[serde(default)]
    pub advertise: AdvertiseConfig,
    /// Traffic between pods and IPv4 link-local addresses.
    #[serde(default)]
    pub link_local: LinkLocalConfig,
    /// The clients that may resolve external names.
    #[serde(default)]
    pub dns_recursion: DnsRecursionConfig,
    /// Policy rules with domain names.
    #[serde(default)]
    pub domain_policy: DomainPolicyConfig,
    /// The further addresses that serve NodePorts and host ports.
    #[serde(default)]
    pub node_ports: NodePortsConfig,
    /// Reassignment of the subnets of absent nodes.
    #[serde(default)]
    pub reclaim: ReclaimConfig,
    /// Forwarding in the kernel.
    #[serde(default)]
    pub fast_path: FastPathConfig,
    /// How pod traffic travels between nodes.
    #[serde(default)]
    pub routing: RoutingConfig,
    /// Ethernet broadcast domains across nodes.
    #[serde(default)]
    pub segments: SegmentsConfig,
    /// Links to other clusters.
    #[serde(default)]
    pub links: LinksConfig,
    /// The flow log.
    #[serde(default)]
    pub flow_log: FlowLogConfig,
    /// Packet-level tests.
    #[serde(default)]
    pub testing: TestingConfig,
    /// Encryption of the tunnel.
    #[serde(default)]
    pub encryption: EncryptionConfig,
    /// Nodes behind NAT.
    #[serde(default)]
    pub sites: SitesConfig,
    /// Announcements to routers.
    #[serde(default)]
    pub bgp: BgpConfig,
    /// VXLAN endpoints that do not run Weft.
    #[serde(default)]
    pub peers: PeersConfig,
    /// The named pools of LoadBalancer IPs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<String, PoolConfig>,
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
            manifests: ManifestsConfig::default(),
            firewall: FirewallConfig::default(),
            advertise: AdvertiseConfig::default(),
            link_local: LinkLocalConfig::default(),
            dns_recursion: DnsRecursionConfig::default(),
            domain_policy: DomainPolicyConfig::default(),
            node_ports: NodePortsConfig::default(),
            reclaim: ReclaimConfig::default(),
            fast_path: FastPathConfig::default(),
            routing: RoutingConfig::default(),
            segments: SegmentsConfig::default(),
            links: LinksConfig::default(),
            flow_log: FlowLogConfig::default(),
            testing: TestingConfig::default(),
            encryption: EncryptionConfig::default(),
            sites: SitesConfig::default(),
            bgp: BgpConfig::default(),
            peers: PeersConfig::default(),
            pools: BTreeMap::new(),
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

    /// Returns an empty cluster state that allocates with these settings.
    pub fn cluster_state(&self) -> ClusterState {
        ClusterState::with_pools(self.allocation(), &self.pools)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ApiServer, EncryptionMode, FastPathMode, PortRange};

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

    #[test]
    fn both_modes_take_both_spellings() {
        for word in ["require", "required"] {
            let parse = |section: &str| {
                let text =
                    format!("network = 'a'\nseeds = ['192.0.2.1']\n{section}.mode = '{word}'");
                crate::parse("weft.toml".as_ref(), &text).unwrap()
            };
            assert_eq!(parse("fast_path").fast_path.mode, FastPathMode::Required);
            assert_eq!(parse("encryption").encryption.mode, EncryptionMode::Require);
        }
    }
}
