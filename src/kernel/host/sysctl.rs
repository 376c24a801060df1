//! The sysctls that a node requires.

use std::fs;

use cni::link::{LinkError, Sysctl, set_sysctl};
use plan::outputs::host::Sysctls;

use super::forwarding;

const CLOSE_WAIT: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait";

/// Linux's default, and what kube-proxy sets.
const CLOSE_WAIT_DEFAULT_S: &str = "60";
const CLOSE_WAIT_S: &str = "3600";

const IGNORES_LINKDOWN: &str = "ignore_routes_with_linkdown";

/// A setting could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{cause}: {consequence}")]
pub struct SettingError {
    cause: LinkError,
    consequence: &'static str,
}

/// Sets loose reverse path filtering (RFC 3704 §2.4) on `interface`. Another node may send to local
/// pods from its underlay address, whose return route uses a different interface.
///
/// # Errors
/// Fails if the setting has the wrong value and cannot be written.
pub fn loosen_reverse_path_filter(interface: &str) -> Result<(), SettingError> {
    let consequence = "other nodes cannot reach this node at its pod network address";
    set(Sysctl::Ipv4 { ifname: interface, key: "rp_filter" }, "2", consequence)
}

/// Accepts packets with a local source address on `interface`, because NodePort replies arrive from
/// the switch with the node's address as their source. IPv6 needs no such setting.
///
/// # Errors
/// Fails if the setting has the wrong value and cannot be written.
pub fn accept_own_addresses(interface: &str) -> Result<(), SettingError> {
    let consequence = "this node cannot reach node ports and external IPs at its own address";
    set(Sysctl::Ipv4 { ifname: interface, key: "accept_local" }, "1", consequence)
}

/// Lets conntrack remember a half-closed connection for as long as the switch does, unless the operator
/// has chosen a timeout. The setting exists once the first rule has loaded conntrack.
fn keep_half_closed() -> Result<(), SettingError> {
    if !fs::read_to_string(CLOSE_WAIT).is_ok_and(|value| value.trim() == CLOSE_WAIT_DEFAULT_S) {
        return Ok(());
    }

    fs::write(CLOSE_WAIT, CLOSE_WAIT_S).map_err(|cause| SettingError {
        cause: LinkError::Sysctl { path: CLOSE_WAIT.into(), value: CLOSE_WAIT_S.to_owned(), cause },
        consequence: "half-closed connections with external hosts end after a minute of silence",
    })
}

/// Returns conntrack's timeout with this name in seconds, or 0 if conntrack is not loaded.
pub fn conntrack_timeout_s(name: &str) -> u32 {
    let text = fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"));
    text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Keeps the routes through `interface` in use while it has no carrier. For IPv4, a value for `all` would
/// override the interface's, so it moves to each of the other interfaces.
fn use_without_carrier(interface: &str) -> Result<(), SettingError> {
    let consequence = "the host's traffic stops while the daemon is down";
    let of = |ifname| Sysctl::Ipv4 { ifname, key: IGNORES_LINKDOWN };

    if of("all").get().is_some_and(|value| value != "0") {
        set(of("default"), "1", consequence)?;

        let path = "/proc/sys/net/ipv4/conf";
        let entries = fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let entries = entries.map_err(|cause| SettingError {
            cause: LinkError::Sysctl { path: path.into(), value: "1".to_owned(), cause },
            consequence,
        })?;
        for entry in entries {
            let name = entry.file_name();
            set(
                Sysctl::Ipv4 { ifname: &name.to_string_lossy(), key: IGNORES_LINKDOWN },
                "1",
                consequence,
            )?;
        }
    }

    let mut present = without_carrier(interface).into_iter().filter(|it| it.get().is_some());
    present.try_for_each(|setting| set(setting, "0", consequence))
}

/// Returns the settings that must be off for that.
fn without_carrier(ifname: &str) -> [Sysctl<'_>; 3] {
    let key = IGNORES_LINKDOWN;
    [
        Sysctl::Ipv4 { ifname: "all", key },
        Sysctl::Ipv4 { ifname, key },
        Sysctl::Ipv6 { ifname, key },
    ]
}

/// Describes the settings that have another value. Those of missing interfaces are ignored.
pub(super) fn differences(sysctls: &Sysctls) -> Vec<String> {
    let of = |key| Sysctl::Ipv4 { ifname: &sysctls.interface, key };
    let enabled = forwarding::required(sysctls).chain([of("accept_local")]);
    let disabled =
        without_carrier(&sysctls.interface).into_iter().filter(|_| sysctls.has_fast_path);
    let wanted = enabled.map(|setting| (setting, "1")).chain([(of("rp_filter"), "2")]);
    let wanted = wanted.chain(disabled.map(|setting| (setting, "0")));
    let difference = |(setting, value): (Sysctl<'_>, &str)| {
        let found = setting.get().filter(|found| found != value)?;
        // Any other value than 0 enables a flag.
        (value != "1" || found == "0").then(|| format!("{} was {found}", setting.path().display()))
    };
    wanted.filter_map(difference).collect()
}

/// Writes all settings, those for forwarding only if it `may_forward`, and returns the errors.
pub(super) fn apply(sysctls: &Sysctls, may_forward: bool) -> Vec<SettingError> {
    let mut results = vec![keep_half_closed()];
    if (Sysctl::Ipv4 { ifname: &sysctls.interface, key: "rp_filter" }).get().is_some() {
        results.push(loosen_reverse_path_filter(&sysctls.interface));
        results.push(accept_own_addresses(&sysctls.interface));
    }

    if sysctls.has_fast_path {
        results.push(use_without_carrier(&sysctls.interface));
    }

    // The switch's frames are multicast until they reach the nftables table.
    let multicast =
        Sysctl::Ipv6 { ifname: &sysctls.interface, key: "drop_unicast_in_l2_multicast" };
    if multicast.get().is_some() {
        results.push(set(
            multicast,
            "0",
            "pods cannot reach this node or external hosts over IPv6",
        ));
    }

    if may_forward {
        let consequence = "pods cannot reach external hosts through this node";
        let enabled = forwarding::enable(sysctls);
        results.push(enabled.map_err(|cause| SettingError { cause, consequence }));
    } else if sysctls.has_fast_path {
        let consequence = "the fast path cannot look up routes";
        let enabled = forwarding::enable_lookups(sysctls);
        results.push(enabled.map_err(|cause| SettingError { cause, consequence }));
    }
    results.into_iter().filter_map(Result::err).collect()
}

fn set(setting: Sysctl<'_>, value: &str, consequence: &'static str) -> Result<(), SettingError> {
    set_sysctl(setting, value).map_err(|cause| SettingError { cause, consequence })
}
