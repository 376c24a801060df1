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

/// A setting of one interface. It is skipped while that interface is missing.
struct Required<'a> {
    setting: Sysctl<'a>,
    value: &'static str,
    /// What fails without it.
    consequence: &'static str,
}

/// Returns the settings of `weft0`, and those that the `advertised` interfaces need.
fn required<'a>(sysctls: &'a Sysctls, advertised: &'a [String]) -> Vec<Required<'a>> {
    let ifname = &sysctls.interface;
    let mut all = vec![
        // Another node may send to local pods from its underlay address, whose return route uses a
        // different interface. That needs loose filtering (RFC 3704 §2.4).
        Required {
            setting: Sysctl::Ipv4 { ifname, key: "rp_filter" },
            value: "2",
            consequence: "other nodes cannot reach this node at its pod network address",
        },
        // NodePort replies arrive from the switch with the node's address as their source.
        Required {
            setting: Sysctl::Ipv4 { ifname, key: "accept_local" },
            value: "1",
            consequence: "this node cannot reach node ports and external IPs at its own address",
        },
        // The switch's frames are multicast until they reach the nftables table.
        Required {
            setting: Sysctl::Ipv6 { ifname, key: "drop_unicast_in_l2_multicast" },
            value: "0",
            consequence: "pods cannot reach this node or external hosts over IPv6",
        },
    ];

    all.extend(advertised.iter().map(|ifname| Required {
        setting: Sysctl::Ipv6 { ifname, key: "accept_ra" },
        value: "2",
        consequence: "the host ignores router advertisements, and loses its IPv6 default route",
    }));
    all.retain(|required| required.setting.get().is_some());
    all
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
    let advertised = match forwarding::deaf_to_routers() {
        Ok(interfaces) => interfaces,
        Err(error) => return vec![error.to_string()],
    };

    let enabled = forwarding::required(sysctls);
    let disabled =
        without_carrier(&sysctls.interface).into_iter().filter(|_| sysctls.has_fast_path);
    let others = required(sysctls, &advertised).into_iter().map(|it| (it.setting, it.value));
    let wanted = enabled.map(|setting| (setting, "1")).chain(others);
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

    let advertised = forwarding::deaf_to_routers().unwrap_or_else(|cause| {
        let consequence = "the host may ignore router advertisements";
        results.push(Err(SettingError { cause, consequence }));
        Vec::new()
    });
    for Required { setting, value, consequence } in required(sysctls, &advertised) {
        results.push(set(setting, value, consequence));
    }

    if sysctls.has_fast_path {
        results.push(use_without_carrier(&sysctls.interface));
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
