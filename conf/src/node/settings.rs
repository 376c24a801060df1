//! The complete configuration file.
//!
//! [`NodeConfig`] and its sections have only public fields, so adding a key to them would break
//! callers. New keys go into new `#[non_exhaustive]` sections of [`Settings`].

use std::net::IpAddr;
use std::ops::Deref;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::NodeConfig;
use super::peers::{BgpConfig, PeersConfig};

/// Every section of `weft.toml`. Dereferences to the sections in [`NodeConfig`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settings {
    /// The top-level keys and the core sections.
    #[serde(flatten)]
    pub node: NodeConfig,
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
    /// Encryption of the tunnel.
    #[serde(default)]
    pub encryption: EncryptionConfig,
    /// Announcements to routers.
    #[serde(default)]
    pub bgp: BgpConfig,
    /// VXLAN endpoints that do not run Weft.
    #[serde(default)]
    pub peers: PeersConfig,
}

impl From<NodeConfig> for Settings {
    /// Uses the defaults for all other sections.
    fn from(node: NodeConfig) -> Self {
        Self {
            node,
            firewall: FirewallConfig::default(),
            advertise: AdvertiseConfig::default(),
            link_local: LinkLocalConfig::default(),
            dns_recursion: DnsRecursionConfig::default(),
            node_ports: NodePortsConfig::default(),
            reclaim: ReclaimConfig::default(),
            fast_path: FastPathConfig::default(),
            routing: RoutingConfig::default(),
            segments: SegmentsConfig::default(),
            encryption: EncryptionConfig::default(),
            bgp: BgpConfig::default(),
            peers: PeersConfig::default(),
        }
    }
}

impl Deref for Settings {
    type Target = NodeConfig;

    fn deref(&self) -> &NodeConfig {
        &self.node
    }
}

/// The `[fast_path]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct FastPathConfig {
    /// Whether eBPF programs forward packets.
    pub mode: FastPathMode,
    /// Whether their packets to and from other nodes skip the host's IP stack.
    pub bypass: Bypass,
}

/// When the fast path skips the host's firewall and routing rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Bypass {
    /// While the host has no rule that could apply.
    #[default]
    Auto,
    /// Even if it has.
    Always,
    /// Never.
    Never,
}

/// Whether the kernel fast path is used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum FastPathMode {
    /// The switch forwards every packet.
    #[default]
    Off,
    /// The fast path is used where it is available.
    Auto,
    /// The daemon does not start without it.
    #[serde(alias = "require")]
    Required,
}

impl FastPathMode {
    /// The names in the configuration file.
    pub const NAMES: [&str; 3] = ["off", "auto", "required"];

    /// Returns the name in the configuration file.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Looks up a mode by its name.
    pub fn of_name(name: &str) -> Option<Self> {
        [Self::Off, Self::Auto, Self::Required].into_iter().find(|mode| mode.name() == name)
    }
}

/// The `[encryption]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct EncryptionConfig {
    /// Whether the tunnel is encrypted.
    pub mode: EncryptionMode,
    /// Ranges that pods reach as external hosts, even if a node has a further address in them.
    pub external: Vec<IpNetwork>,
}

/// Whether the tunnel is encrypted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EncryptionMode {
    /// All traffic is plaintext.
    #[default]
    Off,
    /// Traffic to nodes that support it is encrypted. Plaintext is accepted.
    Prefer,
    /// Plaintext is neither sent nor accepted.
    #[serde(alias = "required")]
    Require,
}

/// The `[routing]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RoutingConfig {
    /// Whether nodes on one subnet exchange pod traffic without encapsulation.
    pub direct: bool,
    /// External ranges that see the pods' own addresses.
    pub no_masquerade: Vec<IpNetwork>,
}

/// The `[segments]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SegmentsConfig {
    /// The UDP port that carries L2 segments.
    pub port: u16,
}

impl Default for SegmentsConfig {
    fn default() -> Self {
        Self { port: 4788 }
    }
}

/// The `[advertise]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AdvertiseConfig {
    /// The public address of a node behind 1:1 NAT. `None` advertises the underlay address.
    pub address: Option<IpAddr>,
}

/// The `[link_local]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct LinkLocalConfig {
    /// Whether pods may reach addresses in 169.254.0.0/16 beyond their own node.
    pub forward: bool,
}

/// The `[dns_recursion]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct DnsRecursionConfig {
    /// Client ranges that may resolve external names, in addition to pods and nodes.
    pub clients: Vec<IpNetwork>,
}

/// The `[node_ports]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct NodePortsConfig {
    /// The host's addresses in these ranges serve them, besides the primary ones.
    pub addresses: Vec<IpNetwork>,
}

/// The `[reclaim]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ReclaimConfig {
    /// How long a node must have been absent, in seconds, before this node takes its subnet for
    /// lack of a free one.
    pub after_s: u32,
}

impl Default for ReclaimConfig {
    fn default() -> Self {
        Self { after_s: 900 }
    }
}

/// The `[firewall]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct FirewallConfig {
    /// Whether Weft adds accept rules for its traffic to iptables chains that drop by default.
    pub accept_rules: bool,
}

impl Default for FirewallConfig {
    fn default() -> Self {
        Self { accept_rules: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
