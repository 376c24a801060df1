//! Operator settings for the switch.

use std::num::NonZero;
use std::sync::LazyLock;
use std::thread::available_parallelism;

use serde::{Deserialize, Serialize};

/// The CPUs that this process may use, or two if that is unknown.
static CPUS: LazyLock<usize> = LazyLock::new(|| available_parallelism().map_or(2, NonZero::get));

/// The `[switch]` section of `weft.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Number of forwarding threads. Half of them, rounded down, share the tunnel's sockets, and the
    /// others share the local ports. A single thread does both. Range 1 to 64; the default is half
    /// the CPUs that the affinity mask and the cgroup quota allow, from 2 to 8, or 1 with one CPU.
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
            workers: workers_for(*CPUS),
            ports_max: 1024,
            buffers: 256,
            icmp_errors_per_s: 1000,
            flows_max: 131_072,
        }
    }
}

/// The default number of workers. It leaves CPUs to the pods and bounds the memory for buffers.
fn workers_for(cpus: usize) -> u16 {
    let cpus = u16::try_from(cpus).unwrap_or(u16::MAX);
    (cpus / 2).clamp(2, 8).min(cpus)
}

#[cfg(test)]
mod tests {
    #[test]
    fn default_workers_follow_the_cpus() {
        let cpus = [1, 2, 5, 6, 16, 100_000];
        assert_eq!(cpus.map(super::workers_for), [1, 2, 2, 3, 8, 8]);
    }
}
