//! The persisted record of an attachment.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// One interface of one container: the key of an allocation, as CNI defines it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Attachment {
    /// The container's id, `CNI_CONTAINERID`.
    pub container_id: String,
    /// The interface's name inside the container, `CNI_IFNAME`.
    pub ifname: String,
}

impl fmt::Display for Attachment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.container_id, self.ifname)
    }
}

/// A network namespace's path and identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Netns {
    /// The path from the runtime, `CNI_NETNS`.
    pub path: PathBuf,
    /// The device number of the namespace file system.
    pub device: u64,
    /// The namespace's inode number there. Another number at the same path is another namespace.
    pub inode: u64,
}

/// The pod that a container belongs to, as reported by the runtime.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pod {
    /// Its Kubernetes namespace, `K8S_POD_NAMESPACE`.
    pub namespace: String,
    /// Its name, `K8S_POD_NAME`.
    pub name: String,
    /// Its unique id, `K8S_POD_UID`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
}

/// How the pod is connected to the switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum PortKind {
    /// A TAP inside the pod's namespace, whose other end the daemon holds.
    Tap {
        /// The pod's namespace.
        netns: Netns,
    },
    /// A veth pair with one end in the pod's namespace and the other connected to a host TAP.
    Pair {
        /// The pod's namespace.
        netns: Netns,
        /// The id from which the host-side interface names are derived.
        id: [u8; 5],
    },
    /// An existing device on the host, such as a VM's tap or one end of a veth pair.
    AfPacket {
        /// The host's device.
        device: String,
        /// The fixed MAC address of the interface behind the device.
        mac: Mac,
        /// Whether IPv6 was enabled on the device and must be restored on detach.
        had_ipv6: bool,
    },
    /// An interface created by another plugin that uses Weft only for IPAM.
    Foreign {
        /// The namespace that it is in.
        netns: Netns,
    },
}

impl PortKind {
    /// Returns the port's MAC address if it is fixed externally.
    pub fn mac(&self) -> Option<Mac> {
        match self {
            Self::Tap { .. } | Self::Pair { .. } | Self::Foreign { .. } => None,
            Self::AfPacket { mac, .. } => Some(*mac),
        }
    }

    /// The pod's namespace; a device of the host has none.
    pub fn netns(&self) -> Option<&Netns> {
        match self {
            Self::Tap { netns } | Self::Pair { netns, .. } | Self::Foreign { netns } => Some(netns),
            Self::AfPacket { .. } => None,
        }
    }
}

/// Attachment metadata supplied by the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    /// The name of the network, from the CNI configuration.
    pub network: String,
    /// The pod, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Pod>,
    /// The pod's labels, if supplied.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// How it is connected.
    pub port: PortKind,
    /// Bandwidth limits and host ports.
    #[serde(default, skip_serializing_if = "Extras::is_none")]
    pub extras: Extras,
    /// Allocation time in seconds since the Unix epoch.
    pub created_unix_s: u64,
    /// The kernel's boot id (`/proc/sys/kernel/random/boot_id`). Namespaces do not outlive a boot.
    pub boot_id: String,
}

/// Optional features of an attachment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Extras {
    /// Bandwidth limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<Bandwidth>,
    /// Host ports forwarded to the attachment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_ports: Vec<HostPort>,
}

impl Extras {
    /// Returns whether no feature is set.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// Bandwidth limits. A rate of 0 is unlimited; a burst of 0 selects the switch's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bandwidth {
    /// Rate to the pod, in bits per second.
    pub ingress_rate_bps: u64,
    /// Burst size to the pod, in bits.
    pub ingress_burst_bits: u64,
    /// Rate from the pod, in bits per second.
    pub egress_rate_bps: u64,
    /// Burst size from the pod, in bits.
    pub egress_burst_bits: u64,
}

/// A host port forwarded to the attachment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostPort {
    /// The IP protocol's number (IANA "Assigned Internet Protocol Numbers"): 6, 17 or 132.
    pub protocol: u8,
    /// The node's port.
    pub host_port: u16,
    /// The attachment's port.
    pub container_port: u16,
    /// The host address to match; `None` matches all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
}

/// The addresses allocated to an attachment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Allocation {
    /// The owning attachment.
    pub attachment: Attachment,
    /// Its IPv4 address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub v4: Option<Ipv4Addr>,
    /// Its IPv6 address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub v6: Option<Ipv6Addr>,
    /// The interface's Ethernet address.
    pub mac: Mac,
    /// Whether an address is outside the node's current lease. The pod keeps it until it is
    /// deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outside_lease: bool,
    /// Metadata supplied by the caller.
    pub record: Record,
}

impl Allocation {
    /// Its addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.v4.map(IpAddr::from).into_iter().chain(self.v6.map(IpAddr::from))
    }
}

/// An Ethernet address. In the file it is text, such as `0a:58:0a:f4:01:05`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// Derives a MAC address: `0a:58` followed by the IPv4 address or, for an IPv6-only pod, a
    /// 4-byte hash of the IPv6 address. It depends only on the IP address, so neighbour caches stay
    /// valid when the address moves to another pod.
    pub fn for_addresses(v4: Option<Ipv4Addr>, v6: Option<Ipv6Addr>) -> Self {
        let [a, b, c, d] = match (v4, v6) {
            (Some(v4), _) => v4.octets(),
            (None, Some(v6)) => fnv1a_32(&v6.octets()).to_be_bytes(),
            (None, None) => [0; 4],
        };
        Self([0x0a, 0x58, a, b, c, d])
    }

    /// Returns the next candidate after a collision: `0a:59` and the last four bytes plus one.
    pub(crate) fn another(self) -> Self {
        let [_, _, a, b, c, d] = self.0;
        let [a, b, c, d] = u32::from_be_bytes([a, b, c, d]).wrapping_add(1).to_be_bytes();
        Self([0x0a, 0x59, a, b, c, d])
    }
}

/// The 32-bit FNV-1a hash (RFC 9923): the same on every node and in every release.
fn fnv1a_32(bytes: &[u8]) -> u32 {
    const OFFSET: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;
    bytes.iter().fold(OFFSET, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(PRIME))
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl Serialize for Mac {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Mac {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let invalid = || serde::de::Error::custom(format!("`{text}` is not an Ethernet address"));
        let mut octets = [0; 6];
        let mut parts = text.split(':');
        for octet in &mut octets {
            let part = parts.next().filter(|part| part.len() == 2).ok_or_else(invalid)?;
            *octet = u8::from_str_radix(part, 16).map_err(|_| invalid())?;
        }
        if parts.next().is_some() { Err(invalid()) } else { Ok(Self(octets)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_is_derived_from_address() {
        let v4 = Some(Ipv4Addr::new(10, 244, 1, 5));
        let v6 = Some("fd00:10:244:1::5".parse().unwrap());
        assert_eq!(Mac::for_addresses(v4, v6).to_string(), "0a:58:0a:f4:01:05");
        let only_v6 = Mac::for_addresses(None, v6);
        assert_eq!(only_v6.0[..2], [0x0a, 0x58]);
        assert_ne!(only_v6, Mac::for_addresses(None, Some("fd00:10:244:1::6".parse().unwrap())));
    }

    #[test]
    fn fnv1a_matches_test_vectors() {
        assert_eq!(fnv1a_32(b""), 0x811c_9dc5);
        assert_eq!(fnv1a_32(b"a"), 0xe40c_292c);
        assert_eq!(fnv1a_32(b"foobar"), 0xbf9c_f968);
    }

    #[test]
    fn mac_serializes_as_text() {
        let mac = Mac([0x0a, 0x58, 0x0a, 0xf4, 0x01, 0x05]);
        let text = serde_json::to_string(&mac).unwrap();
        assert_eq!(text, "\"0a:58:0a:f4:01:05\"");
        assert_eq!(serde_json::from_str::<Mac>(&text).unwrap(), mac);
        for wrong in ["\"0a:58\"", "\"\"", "\"0a:58:0a:f4:01:05:06\"", "\"0a:58:0a:f4:01:zz\"", "7"]
        {
            assert!(serde_json::from_str::<Mac>(wrong).is_err(), "{wrong}");
        }
    }
}
