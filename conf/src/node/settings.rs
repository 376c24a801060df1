//! The complete configuration file.
//!
//! [`NodeConfig`] and its sections have only public fields, so adding a key to them would break
//! callers. New keys go into new `#[non_exhaustive]` sections of [`Settings`].
//!
//! Only a `#[non_exhaustive]` section can get a field. A new section also goes into `SECTIONS`, and `ALIASES`
//! can give its key a name in an older section.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::NodeConfig;
use super::sections::advertise::AdvertiseConfig;
use super::sections::bgp::BgpConfig;
use super::sections::dns_recursion::DnsRecursionConfig;
use super::sections::domain_policy::DomainPolicyConfig;
use super::sections::encryption::EncryptionConfig;
use super::sections::fast_path::FastPathConfig;
use super::sections::firewall::FirewallConfig;
use super::sections::flow_log::FlowLogConfig;
use super::sections::link_local::LinkLocalConfig;
use super::sections::links::LinksConfig;
use super::sections::manifests::ManifestsConfig;
use super::sections::node_ports::NodePortsConfig;
use super::sections::peers::PeersConfig;
use super::sections::reclaim::ReclaimConfig;
use super::sections::routing::RoutingConfig;
use super::sections::segments::SegmentsConfig;
use super::sections::sites::SitesConfig;
use super::sections::testing::TestingConfig;
use crate::cluster::{ClusterState, PoolConfig};

/// Every section of `weft.toml`. Dereferences to the sections in [`NodeConfig`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The top-level keys and the core sections.
    #[serde(flatten)]
    pub node: NodeConfig,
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

impl Settings {
    /// Returns an empty cluster state that allocates with these settings.
    pub fn cluster_state(&self) -> ClusterState {
        ClusterState::with_pools(self.allocation(), &self.pools)
    }
}

impl From<NodeConfig> for Settings {
    /// Uses the defaults for all other sections.
    fn from(node: NodeConfig) -> Self {
        Self {
            node,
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
}

impl Deref for Settings {
    type Target = NodeConfig;

    fn deref(&self) -> &NodeConfig {
        &self.node
    }
}

#[cfg(test)]
mod tests {

    use crate::EncryptionMode;
    use crate::FastPathMode;

    #[test]
    fn both_modes_take_both_spellings() {
        for word in ["require", "required"] {
            let parse = |section: &str| {
                let text =
                    format!("network = 'a'\nseeds = ['192.0.2.1']\n{section}.mode = '{word}'");
                crate::parse_settings("weft.toml".as_ref(), &text).unwrap()
            };
            assert_eq!(parse("fast_path").fast_path.mode, FastPathMode::Required);
            assert_eq!(parse("encryption").encryption.mode, EncryptionMode::Require);
        }
    }
}
