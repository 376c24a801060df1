//! Kernel settings of an interface. `/proc/sys/net` shows the namespace of the thread that looks.

use std::io;
use std::path::{Path, PathBuf};

use super::LinkError;

/// Settings of one interface, or of its namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sysctl<'a> {
    /// `net.ipv4.conf.IFNAME.KEY`
    Ipv4 {
        /// The interface, or `all` or `default`.
        ifname: &'a str,
        /// The setting.
        key: &'a str,
    },
    /// `net.ipv6.conf.IFNAME.KEY`
    Ipv6 {
        /// The interface, or `all` or `default`.
        ifname: &'a str,
        /// The setting.
        key: &'a str,
    },
    /// `net.ipv4.ip_forward`
    Ipv4Forward,
}

impl Sysctl<'_> {
    /// Returns the current value, or `None` if it cannot be read.
    pub fn get(self) -> Option<String> {
        Some(std::fs::read_to_string(self.path()).ok()?.trim_end().to_owned())
    }

    /// Returns the file below `/proc/sys`.
    pub fn path(self) -> PathBuf {
        match self {
            Self::Ipv4 { ifname, key } => ["/proc/sys/net/ipv4/conf", ifname, key].iter().collect(),
            Self::Ipv6 { ifname, key } => ["/proc/sys/net/ipv6/conf", ifname, key].iter().collect(),
            Self::Ipv4Forward => "/proc/sys/net/ipv4/ip_forward".into(),
        }
    }
}

/// Sets a value, in the namespace of the calling thread. A value that is already there is not written,
/// so that a read-only `/proc/sys` with the right values does no harm.
///
/// # Errors
/// When the kernel does not have the setting, or does not let us change it.
pub fn set_sysctl(sysctl: Sysctl<'_>, value: &str) -> Result<(), LinkError> {
    let path = sysctl.path();
    let change = |path: &PathBuf| -> io::Result<()> {
        if std::fs::read_to_string(path)?.trim_end() == value {
            return Ok(());
        }
        std::fs::write(path, value)
    };
    change(&path).map_err(|cause| LinkError::Sysctl { path, value: value.to_owned(), cause })
}

/// Keeps the host's own stack from taking packets that arrive at an interface without addresses: they would pass by the
/// switch and its policies. IPv4 cannot be switched off, but no source has its way back there (RFC 3704, 2.2).
///
/// # Errors
/// As [`set_sysctl`].
pub fn keep_host_off(ifname: &str) -> Result<(), LinkError> {
    set_sysctl(Sysctl::Ipv4 { ifname, key: "rp_filter" }, "1")?;
    set_ipv6(ifname, false)
}

/// Returns whether the settings of [`keep_host_off`] are in place, or the interface is gone.
pub fn is_host_off(ifname: &str) -> bool {
    let settings =
        [Sysctl::Ipv4 { ifname, key: "rp_filter" }, Sysctl::Ipv6 { ifname, key: "disable_ipv6" }];
    settings.iter().all(|setting| setting.get().is_none_or(|value| value == "1"))
}

/// Switches IPv6 on an interface on or off; in a kernel without IPv6 there is nothing to do.
///
/// # Errors
/// As [`set_sysctl`].
pub fn set_ipv6(ifname: &str, on: bool) -> Result<(), LinkError> {
    if !Path::new("/proc/sys/net/ipv6").exists() {
        return Ok(());
    }
    set_sysctl(Sysctl::Ipv6 { ifname, key: "disable_ipv6" }, if on { "0" } else { "1" })
}

/// Makes an interface take its IPv6 configuration from us alone, and use addresses at once: no
/// duplicate address detection (the daemon is the one that hands addresses out), no router
/// advertisements. To be set while the interface is down.
pub(super) fn prepare_ipv6(ifname: &str) -> Result<(), LinkError> {
    for (key, value) in [("disable_ipv6", "0"), ("accept_dad", "0"), ("accept_ra", "0")] {
        set_sysctl(Sysctl::Ipv6 { ifname, key }, value)?;
    }
    Ok(())
}
