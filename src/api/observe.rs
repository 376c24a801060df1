//! Packet captures and traces.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// The largest `snaplen`, which keeps every frame whole.
pub const SNAP_LEN_MAX: u32 = 131_072;

/// The smallest one, which keeps the Ethernet header.
pub const SNAP_LEN_MIN: u32 = 14;

/// The packets to capture. Each condition must hold before or after NAT.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CaptureQuery {
    /// A pod as `NAMESPACE/NAME`, or as a name that is unique.
    pub pod: Option<String>,
    /// A range that contains the source or the destination.
    pub address: Option<IpNetwork>,
    /// The source or destination port.
    pub port: Option<u16>,
    /// Selects only dropped packets.
    pub dropped: bool,
    /// Bytes to keep of each frame. By default, frames are kept whole.
    pub snaplen: Option<u32>,
}

/// A line of a capture stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum CaptureLine {
    /// A frame as it entered the switch.
    Packet {
        /// Microseconds since the Unix epoch.
        time_us: u64,
        /// The length of the whole frame.
        len: usize,
        /// Its start, in base64.
        data: String,
        /// What the switch did with it.
        hop: Box<Hop>,
    },
    /// The number of packets so far that the reader was too slow for.
    Missed {
        /// That number.
        missed: u64,
    },
}

/// A packet's way through one switch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hop {
    /// Where it came from: a pod, the host or another node.
    pub from: String,
    /// Where it went, unless it was dropped.
    pub to: Option<String>,
    /// The drop reason.
    pub dropped: Option<String>,
    /// Its source and destination.
    pub before: Option<[SocketAddr; 2]>,
    /// The same after NAT, if they differ.
    pub after: Option<[SocketAddr; 2]>,
    /// Whether policies apply to one of its local ends.
    pub has_policy: bool,
}

/// The result of sending a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// The probe's protocol.
    pub protocol: String,
    /// Its source and destination.
    pub ends: [SocketAddr; 2],
    /// The probe's hops, each with its node.
    pub request: Vec<(String, Hop)>,
    /// The same for the response.
    pub reply: Vec<(String, Hop)>,
    /// The policy decisions that `weft explain` gives, by direction.
    pub policies: BTreeMap<String, String>,
    /// Nodes that the probe may have reached, but that did not report.
    pub silent_nodes: Vec<String>,
    /// What the sender saw.
    pub result: String,
    /// Whether the connection was established, or the datagram delivered without an error.
    pub success: bool,
}
