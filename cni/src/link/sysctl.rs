//! Network sysctls. `/proc/sys/net` reflects the calling thread's namespace.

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

/// Sets a sysctl in the calling thread's namespace. Skips the write if the value is already set, so
/// a read-only `/proc/sys` with the right values works.
///
/// # Errors
/// Fails if the sysctl does not exist or cannot be written.
pub fn set_sysctl(sysctl: Sysctl<'_>, value: &str) -> Result<(), LinkError> {
    set_file(sysctl.path(), value)
}

/// Returns an IPv4 setting for which the kernel takes the greater of the interface's and `all`.
pub fn effective_sysctl(interface: &str, key: &str) -> u8 {
    let read = |ifname| Sysctl::Ipv4 { ifname, key }.get()?.parse().ok();
    read("all").max(read(interface)).unwrap_or(0)
}

/// Lets TCP in the namespace `netns` find the path MTU when ICMP errors are lost (RFC 4821).
///
/// # Errors
/// Fails if the namespace cannot be entered or the sysctl cannot be written.
pub fn enable_mtu_probing(netns: &Path) -> Result<(), LinkError> {
    const PATH: &str = "/proc/sys/net/ipv4/tcp_mtu_probing";
    // The pod may have chosen the stronger mode.
    let is_on = || std::fs::read_to_string(PATH).is_ok_and(|mode| mode.trim_end() != "0");
    crate::netns::run_in(netns, || if is_on() { Ok(()) } else { set_file(PATH.into(), "1") })?
}

fn set_file(path: PathBuf, value: &str) -> Result<(), LinkError> {
    let change = |path: &PathBuf| -> io::Result<()> {
        if std::fs::read_to_string(path)?.trim_end() == value {
            return Ok(());
        }
        std::fs::write(path, value)
    };
    change(&path).map_err(|cause| LinkError::Sysctl { path, value: value.to_owned(), cause })
}

/// Stops the host stack from accepting packets on an unaddressed interface, which would bypass the
/// switch and its policies. IPv4 cannot be disabled, so strict reverse path filtering drops it
/// instead (RFC 3704, 2.2).
///
/// # Errors
/// As [`set_sysctl`].
pub fn keep_host_off(ifname: &str) -> Result<(), LinkError> {
    set_sysctl(Sysctl::Ipv4 { ifname, key: "rp_filter" }, "1")?;
    set_ipv6(ifname, false)
}

/// Returns whether the settings of [`keep_host_off`] are in place, or the interface is gone.
pub fn is_host_off(ifname: &str) -> bool {
    let rp_filter = Sysctl::Ipv4 { ifname, key: "rp_filter" }.get();
    let disable_ipv6 = Sysctl::Ipv6 { ifname, key: "disable_ipv6" }.get();

    // udev sets the loose mode on new devices, which also drops everything on one without an address.
    rp_filter.is_none_or(|mode| mode != "0") && disable_ipv6.is_none_or(|value| value == "1")
}

/// Enables or disables IPv6 on an interface. Does nothing if the kernel lacks IPv6.
///
/// # Errors
/// As [`set_sysctl`].
pub fn set_ipv6(ifname: &str, on: bool) -> Result<(), LinkError> {
    if !Path::new("/proc/sys/net/ipv6").exists() {
        return Ok(());
    }
    set_sysctl(Sysctl::Ipv6 { ifname, key: "disable_ipv6" }, if on { "0" } else { "1" })
}

/// Enables IPv6 without router advertisements or duplicate address detection. The daemon allocates
/// all addresses, so they can be used immediately. Call this while the interface is down.
pub(super) fn prepare_ipv6(ifname: &str) -> Result<(), LinkError> {
    for (key, value) in [("disable_ipv6", "0"), ("accept_dad", "0"), ("accept_ra", "0")] {
        set_sysctl(Sysctl::Ipv6 { ifname, key }, value)?;
    }
    Ok(())
}
