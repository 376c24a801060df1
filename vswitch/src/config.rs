//! Operator settings for the switch.

use serde::{Deserialize, Serialize};

/// The `[switch]` section of `weft.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Number of forwarding threads. Half of them, rounded down, share the tunnel's sockets, and the
    /// others share the local ports. A single thread does both. Default 2, which measured best on
    /// two CPUs; range 1 to 64.
    pub workers: u16,

    /// Maximum number of local ports, including the host port. Default 1024, range 2 to 65 535.
    /// Each port costs a few hundred bytes of counters per worker. Attaching a pod fails at the
    /// limit.
    pub ports_max: u16,

    /// Number of 66 kB buffers per worker, allocated on demand. Default 256, range 128 to 65 535.
    /// When all are in use, the worker stops reading and the kernel's queues fill.
    pub buffers: u16,

    /// Maximum ICMP and ICMPv6 errors per second per worker (RFC 1812 §4.3.2.8, RFC 4443 §2.4 f).
    /// Default 1000, range 1 to 1 000 000. Excess errors are suppressed, but the drops are still
    /// counted.
    pub icmp_errors_per_s: u32,

    /// Maximum number of tracked connections. Default 131072, range 1024 to 4 194 304. Each takes
    /// up to 330 bytes, committed on first use. At the limit the oldest unreplied flow is evicted;
    /// failing that, the new flow is dropped and counted as `flows_full`.
    pub flows_max: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            workers: 2,
            ports_max: 1024,
            buffers: 256,
            icmp_errors_per_s: 1000,
            flows_max: 131_072,
        }
    }
}
