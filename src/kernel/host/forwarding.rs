//! The forwarding sysctls, whose values show whether Weft or another program has enabled them.
//!
//! The kernel forwards with any value but 0. Weft replaces only a 0, and writes [`BY_WEFT`]. Docker,
//! podman, libvirt and the operator write 1 when they need forwarding, so the host's routing becomes
//! theirs whenever they start. Docker then also sets its DROP policy, which it omits if it finds a 1.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use cni::link::{LinkError, Netlink, Sysctl, set_sysctl};
use plan::outputs::host::Sysctls;
use plan::outputs::ruleset::transit::{Closed, Transit};

use super::subnets::is_runtime_bridge;

/// The file in the run directory with which release 0.1.3 noted that it had replaced a 0 with a 1.
pub const MARKER: &str = "enabled-forwarding";

const OFF: &str = "0";

/// Some guides for routers recommend 2, which had a meaning of its own for IPv6 before Linux 3.2.
const BY_WEFT: &str = "3";

const LOOKUPS_V4: Sysctl<'static> = Sysctl::Ipv4 { ifname: "lo", key: "forwarding" };
const LOOKUPS_V6: Sysctl<'static> = Sysctl::Ipv6 { ifname: "lo", key: "forwarding" };

/// Returns the interfaces whose packets the host would not forward without Weft.
pub(super) fn transit(sysctls: &Sysctls) -> Result<Transit, LinkError> {
    let is_closed = |setting: Sysctl<'_>| setting.get().is_some_and(|it| !is_foreign(&it));

    let ipv4 = if is_closed(Family::Ipv4.global()) {
        Closed::AllExcept(Family::Ipv4.foreign_interfaces()?)
    } else {
        let underlay = sysctls.underlay.clone();
        let underlay = underlay.filter(|name| is_closed(Family::Ipv4.of_interface(name)));
        underlay.map_or(Closed::None, Closed::Only)
    };

    let global = Family::Ipv6.global();
    let ipv6 = if is_own(global) || (sysctls.ipv6 && is_closed(global)) {
        Closed::AllExcept(Family::Ipv6.foreign_interfaces()?)
    } else {
        Closed::None
    };

    Ok(Transit { ipv4, ipv6 })
}

/// Returns the settings that must not be 0. Network managers reset those of single interfaces.
pub(super) fn required(sysctls: &Sysctls) -> impl Iterator<Item = Sysctl<'_>> {
    let interfaces = std::iter::once(&sysctls.interface).chain(&sysctls.underlay);
    let of_interfaces = interfaces.map(|name| Family::Ipv4.of_interface(name));
    let ipv6 = sysctls.ipv6.then(|| Family::Ipv6.global());

    std::iter::once(Family::Ipv4.global()).chain(ipv6).chain(of_interfaces)
}

/// Enables those that are 0.
pub(super) fn enable(sysctls: &Sysctls) -> Result<(), LinkError> {
    if is_off(Family::Ipv4.global()) {
        Family::Ipv4.set_global(BY_WEFT)?;
    }

    if sysctls.ipv6 && is_off(Family::Ipv6.global()) {
        keep_router_advertisements()?;
        Family::Ipv6.set_global(BY_WEFT)?;
    }

    let mut off = required(sysctls).filter(|setting| is_off(*setting));
    off.try_for_each(|setting| set_sysctl(setting, BY_WEFT))
}

/// Marks the forwarding as Weft's if the [`MARKER`] in `run` says so. A runtime with a bridge needs
/// forwarding too and would have enabled it, so it keeps it.
pub fn take_over(run: &Path, sysctls: &Sysctls) -> io::Result<()> {
    let marker = run.join(MARKER);
    if !marker.try_exists()? {
        return Ok(());
    }

    let links = Netlink::open().and_then(|mut netlink| netlink.links());
    if !links.map_err(io::Error::other)?.iter().any(is_runtime_bridge) {
        let families = std::iter::once(Family::Ipv4).chain(sysctls.ipv6.then_some(Family::Ipv6));
        for setting in families.map(Family::global).filter(|setting| !is_off(*setting)) {
            set_sysctl(setting, BY_WEFT).map_err(io::Error::other)?;
        }
    }
    fs::remove_file(marker)
}

/// Enables only the fast path's route lookups, for which packets arrive on the loopback device.
pub(super) fn enable_lookups(sysctls: &Sysctls) -> Result<(), LinkError> {
    if is_off(LOOKUPS_V4) {
        set_sysctl(LOOKUPS_V4, BY_WEFT)?;
    }

    if sysctls.ipv6 && is_off(LOOKUPS_V6) {
        keep_router_advertisements()?;
        set_sysctl(LOOKUPS_V6, BY_WEFT)?;
    }
    Ok(())
}

/// Disables the forwarding that no other program has asked for since [`enable`].
pub(super) fn disable() -> Result<(), LinkError> {
    // Disabling `ip_forward` enables this setting, which the operator may have turned off.
    let redirects = Sysctl::Ipv4 { ifname: "all", key: "accept_redirects" };
    let refuses_redirects = is_off(redirects);

    for family in [Family::Ipv4, Family::Ipv6] {
        if is_own(family.global()) {
            family.set_global(OFF)?;
        }
    }

    for name in Family::Ipv4.interfaces()? {
        let setting = Family::Ipv4.of_interface(&name);
        if is_own(setting) {
            set_sysctl(setting, OFF)?;
        }
    }

    if is_own(LOOKUPS_V6) {
        set_sysctl(LOOKUPS_V6, OFF)?;
    }

    if refuses_redirects { set_sysctl(redirects, OFF) } else { Ok(()) }
}

/// With IPv6 forwarding, an interface ignores router advertisements unless its `accept_ra` is 2
/// (Documentation/networking/ip-sysctl.rst). The node would lose its default route.
fn keep_router_advertisements() -> Result<(), LinkError> {
    let interfaces = advertised_unless_forwarding()?;
    interfaces.iter().try_for_each(|name| set_sysctl(accept_ra(name), "2"))
}

/// Returns the interfaces that ignore router advertisements only because Weft has enabled forwarding.
pub(super) fn deaf_to_routers() -> Result<Vec<String>, LinkError> {
    if is_own(Family::Ipv6.global()) { advertised_unless_forwarding() } else { Ok(Vec::new()) }
}

fn advertised_unless_forwarding() -> Result<Vec<String>, LinkError> {
    let names = Family::Ipv6.interfaces()?.into_iter();
    Ok(names.filter(|name| accept_ra(name).get().is_some_and(|value| value == "1")).collect())
}

fn accept_ra(ifname: &str) -> Sysctl<'_> {
    Sysctl::Ipv6 { ifname, key: "accept_ra" }
}

#[derive(Debug, Clone, Copy)]
enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    fn global(self) -> Sysctl<'static> {
        match self {
            Self::Ipv4 => Sysctl::Ipv4Forward,
            Self::Ipv6 => Sysctl::Ipv6 { ifname: "all", key: "forwarding" },
        }
    }

    /// Returns the setting that lets one interface forward. IPv6 has it from Linux 6.17.
    fn of_interface(self, ifname: &str) -> Sysctl<'_> {
        match self {
            Self::Ipv4 => Sysctl::Ipv4 { ifname, key: "forwarding" },
            Self::Ipv6 => Sysctl::Ipv6 { ifname, key: "force_forwarding" },
        }
    }

    /// The kernel overwrites the interfaces' settings too, so those of other programs are put back.
    fn set_global(self, value: &str) -> Result<(), LinkError> {
        let foreign = self.foreign_interfaces()?;
        set_sysctl(self.global(), value)?;

        foreign.iter().try_for_each(|name| set_sysctl(self.of_interface(name), "1"))
    }

    /// Returns the interfaces on which another program has enabled forwarding.
    fn foreign_interfaces(self) -> Result<BTreeSet<String>, LinkError> {
        let mut names = self.interfaces()?;
        names.retain(|name| self.of_interface(name).get().is_some_and(|it| is_foreign(&it)));
        Ok(names)
    }

    /// Returns the names of the interfaces, `all` and `default`.
    fn interfaces(self) -> Result<BTreeSet<String>, LinkError> {
        let path = match self {
            Self::Ipv4 => "/proc/sys/net/ipv4/conf",
            Self::Ipv6 => "/proc/sys/net/ipv6/conf",
        };

        let entries = match fs::read_dir(path) {
            // The kernel lacks IPv6.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let entries = entries.map_err(|cause| LinkError::Sysctl {
            path: path.into(),
            value: BY_WEFT.to_owned(),
            cause,
        })?;

        Ok(entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
    }
}

fn is_off(setting: Sysctl<'_>) -> bool {
    setting.get().is_some_and(|value| value == OFF)
}

fn is_own(setting: Sysctl<'_>) -> bool {
    setting.get().is_some_and(|value| value == BY_WEFT)
}

fn is_foreign(value: &str) -> bool {
    ![OFF, BY_WEFT].contains(&value)
}
