//! The settings and interfaces of a lab for packet-level tests.

// rustix lacks the ioctl for offloads.
#![allow(unsafe_code)]

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;

use anyhow::{Context as _, Result};
use serde::Deserialize;

use super::config::LabConfig;
use super::daemon;
use super::namespace::Namespace;

/// What `weft lab impair` and `weft lab partition` affect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FaultScope {
    /// Every frame on the links between nodes, including gossip.
    Links,
    /// Only the packets of pods.
    Workloads,
}

/// The settings in which the nodes of a user's lab differ from other nodes.
const DEFAULTS: &str = "testing.faults = true\ntesting.offloads = false\nflow_log.enabled = true";

/// The choices of a lab file or of the command line.
#[derive(Debug, Clone, Copy, Default)]
pub struct Testing {
    /// What faults affect.
    pub faults: Option<FaultScope>,
    /// Whether packets may be merged, and their checksums left unfinished.
    pub offloads: Option<bool>,
}

impl Testing {
    /// Adds them to the nodes' settings, and a lab's defaults for what is not set either way.
    ///
    /// # Errors
    /// Fails if those are not valid TOML.
    pub fn apply(self, config: &mut LabConfig) -> Result<(), String> {
        config.extra = daemon::merged(DEFAULTS, &config.extra)?;

        let has_faults = self.faults.map(|scope| scope == FaultScope::Workloads);
        for (key, value) in [("faults", has_faults), ("offloads", self.offloads)] {
            if let Some(value) = value {
                config.extra = daemon::merged(&config.extra, &format!("testing.{key} = {value}"))?;
            }
        }
        Ok(())
    }
}

/// `struct ethtool_value`, and its command that sets transmit checksumming (`linux/ethtool.h`).
#[repr(C)]
struct EthtoolValue {
    command: u32,
    data: u32,
}
const ETHTOOL_STXCSUM: u32 = 0x17;

/// Makes an interface send packets as they would be on a wire. Segmentation ends with checksumming.
pub(super) fn disable_offloads(namespace: &Namespace, interface: &str) -> Result<()> {
    let socket = namespace.run(|| UdpSocket::bind("0.0.0.0:0"))??;
    let mut value = EthtoolValue { command: ETHTOOL_STXCSUM, data: 0 };

    // SAFETY: `ifreq` is plain integers and pointers, for which all zeroes are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(interface.bytes()) {
        *place = libc::c_char::from_ne_bytes([byte]);
    }
    request.ifr_ifru.ifru_data = (&raw mut value).cast();

    // SAFETY: the request and the value that it points to outlive the call.
    let result =
        unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request) };
    let result = if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    result.with_context(|| format!("cannot turn off the offloads of {interface}"))
}
