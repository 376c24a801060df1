//! Kernel offload features, and the reasons why some are disabled.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The state of one kernel feature on the tunnel or a port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capability {
    /// The feature.
    pub name: CapabilityName,
    /// Where the feature applies.
    pub at: CapabilityScope,
    /// Port name as in `weft pods --local`; absent for the tunnel and the host interface.
    pub port: Option<String>,
    /// Whether the feature is fully enabled.
    pub on: bool,
    /// The effective value, for features that can be partly enabled.
    pub value: Option<String>,
    /// Why it is off; absent when it is on.
    pub reason: Option<String>,
    /// Suggested fix; absent when it is on.
    pub remedy: Option<String>,
    /// Seconds since it was disabled or, if it is on, since the tunnel or port was opened.
    pub since_s: u64,
    /// Seconds until the next retry; 0 if the next packet triggers it. Absent when it is on, or
    /// when only a restart or a different kernel can enable it.
    pub next_try_s: Option<u64>,
}

/// The scope of a capability.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CapabilityScope {
    /// The tunnel to the other nodes.
    Tunnel,
    /// The host interface.
    Host,
    /// A port attached to a pod or a host device.
    Port,
}

impl CapabilityScope {
    /// All scopes.
    pub const ALL: [Self; 3] = [Self::Tunnel, Self::Host, Self::Port];

    /// Returns the name used in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tunnel => "tunnel",
            Self::Host => "host",
            Self::Port => "port",
        }
    }
}

macro_rules! names {
    ($($(#[doc = $doc:literal])+ $name:ident => $text:literal,)+) => {
        /// A kernel feature that the switch can use.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum CapabilityName {
            $($(#[doc = $doc])+ #[serde(rename = $text)] $name,)+
        }

        impl CapabilityName {
            /// All features.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the name used in JSON, metrics and tables.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }

            /// Returns a one-sentence description.
            pub fn describe(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($doc),+).trim_ascii(),)+
                }
            }
        }
    };
}

names! {
    /// Tunnel: the kernel coalesces received datagrams (`UDP_GRO`, Linux 5.0).
    UdpGro => "udp_gro",
    /// Tunnel: one system call sends many datagrams (`UDP_SEGMENT`, Linux 4.18).
    UdpGso => "udp_gso",
    /// Tunnel: one system call sends up to 128 datagrams instead of 64 (Linux 6.9).
    UdpGso128 => "udp_gso_128",
    /// Tunnel and host device ports: the receive buffer has the requested size.
    ReceiveBuffer => "receive_buffer",
    /// Tunnel: the send buffers have the requested size.
    SendBuffer => "send_buffer",
    /// Interface: the kernel offloads layer 4 checksums to the switch (`TUN_F_CSUM`).
    TapChecksum => "tap_checksum",
    /// Interface: the kernel offloads TCP segmentation to the switch (`TUN_F_TSO4`, `TUN_F_TSO6`).
    TapTso => "tap_tso",
    /// Interface: the kernel offloads UDP segmentation (`TUN_F_USO4`, `TUN_F_USO6`, Linux 6.2).
    TapUso => "tap_uso",
    /// Interface: the kernel accepts unsegmented GSO frames.
    GsoWrite => "gso_write",
    /// Pod interface: the kernel accepts TCP/IPv4 GSO frames over 64 kB (BIG TCP, Linux 6.6).
    BigTcpV4 => "big_tcp_v4",
    /// Pod interface: the kernel accepts TCP/IPv6 GSO frames over 64 kB (BIG TCP, Linux 6.6).
    BigTcpV6 => "big_tcp_v6",
}

impl fmt::Display for CapabilityName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
