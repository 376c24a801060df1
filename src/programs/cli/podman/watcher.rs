//! The process that inspects a podman container after it has joined or left a network.
//!
//! podman has no daemon to ask, and `weftd` lacks the privileges to run it. The process ends with the
//! container. Unless that has a health check, it only watches `resolv.conf`, which shows a new bridge.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use admin_client::Admin;
use anyhow::Result;
use api::containers::{Container, Health, HealthReport};
use cni::link::Netlink;
use dns::upstream::ResolvConf;
use kernel::host::container_dns::{self, Names};
use kernel::host::nft;
use plan::inputs::membership::own_server_labels;
use serde::Deserialize as _;
use serde_json::Value;

use super::command::Podman;
use super::{health, host_name, host_servers, labels, overwrite};

/// The domain of the containers on podman's bridges.
const BRIDGE_DOMAIN: &str = "dns.podman";

/// How the ID of a step of `podman build` begins. It has no labels, and cannot be inspected.
const BUILD_PREFIX: &str = "buildah-";

/// The bounds of the interval between inspections, which follows that of the health check.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// `of_network` are the name servers for a container that has none of its own. `is_cni` names podman's backend.
pub(super) fn run(
    podman: &Podman,
    admin: &Admin,
    mut container: Container,
    of_network: &[IpAddr],
    is_cni: bool,
) -> Result<()> {
    if container.id.starts_with(BUILD_PREFIX) {
        return identify_build_step(admin, container);
    }

    let (mut is_identified, mut first_namespace) = (false, None);
    let mut has_dns = false;
    let mut has_host_servers = is_cni;
    let mut resolv_conf = None;
    let started = Instant::now();
    loop {
        let inspect = || podman.query(&["container", "inspect", &container.id]);
        let inspected = &while_running(first_namespace.as_ref(), inspect)?[0];
        let config = &inspected["Config"];
        // The container's next run has a process of its own.
        let namespace = &inspected["NetworkSettings"]["SandboxKey"];
        if first_namespace.get_or_insert_with(|| namespace.clone()) != namespace || *namespace == ""
        {
            return Ok(());
        }

        let own_servers = own_servers(inspected, of_network);
        let replaced = match has_host_servers {
            true => replace_host_servers(admin, &container, inspected, &own_servers),
            false => Ok(()),
        };
        has_host_servers = replaced.is_err();

        // Both requests are repeated while the daemon is down. It reports a container that stays blocked.
        if !is_identified {
            let current = || labels::current(podman, &container, inspected);
            let mut labels = while_running(Some(namespace), current)?;
            labels.extend(own_server_labels(&own_servers));
            container.labels = Some(labels);
            is_identified = admin.identify(&container).is_ok();
        }

        let networks = inspected["NetworkSettings"]["Networks"].as_object();
        let has_other_servers =
            !own_servers.is_empty() || networks.is_some_and(|all| all.len() > 1);
        let arranged = if has_other_servers && !has_dns {
            arrange_dns(admin, &container, inspected, &own_servers)
        } else {
            Ok(())
        };
        let named = host_name::point_at_gateway(inspected, network_of(&container));
        let arranged = replaced.and(arranged).and(named);
        has_dns = has_other_servers && arranged.is_ok();

        let checked = while_running(Some(namespace), || health::of(podman, inspected))?;
        let is_settled = checked.is_none() && arranged.is_ok();
        let reported = admin.report_health(&HealthReport {
            id: container.id.clone(),
            health: checked.unwrap_or(Health::Healthy),
            dns_failure: arranged.err().map(|why| format!("{why:#}")),
        });
        match reported {
            Ok(false) if is_identified => return Ok(()),
            Ok(true) if is_identified && is_settled => {
                resolv_conf = next_resolv_conf(inspected, resolv_conf.as_deref());
                if resolv_conf.is_none() {
                    return Ok(());
                }
                has_dns = false;
            }
            Ok(_) | Err(_) => {
                let interval = config["Healthcheck"]["Interval"].as_u64();
                // A pod's containers start just after it.
                pause(interval.map_or_else(|| started.elapsed(), Duration::from_nanos));
            }
        }
    }
}

/// Repeats a failed command for as long as the container's `namespace` exists. For example, `podman ps` fails
/// if a container is removed meanwhile.
fn while_running<T>(
    namespace: Option<&Value>,
    mut command: impl FnMut() -> Result<T>,
) -> Result<T> {
    let path = namespace.and_then(Value::as_str).map(Path::new);

    loop {
        match command() {
            Err(_) if path.is_some_and(Path::exists) => pause(INTERVAL_MIN),
            result => return result,
        }
    }
}

fn identify_build_step(admin: &Admin, mut container: Container) -> Result<()> {
    container.labels = Some(BTreeMap::new());
    admin.identify(&container)?;

    let report = HealthReport { id: container.id, health: Health::Healthy, dns_failure: None };
    admin.report_health(&report)?;
    Ok(())
}

fn network_of(container: &Container) -> &str {
    container.membership.as_ref().map_or("", |own| &own.network)
}

fn pause(interval: Duration) {
    #[expect(clippy::disallowed_methods, reason = "the interval between polls")]
    std::thread::sleep(interval.clamp(INTERVAL_MIN, INTERVAL_MAX));
}

/// With `--dns none`, podman leaves the file to the image.
fn resolv_conf_path(inspected: &Value) -> Option<&str> {
    inspected["ResolvConfPath"].as_str().filter(|path| !path.is_empty())
}

/// Waits until the container's `resolv.conf` differs from `known`. Returns `None` once either is gone.
fn next_resolv_conf(inspected: &Value, known: Option<&str>) -> Option<String> {
    let path = resolv_conf_path(inspected)?;
    let netns = Path::new(inspected["NetworkSettings"]["SandboxKey"].as_str()?);
    while netns.exists() {
        let text = fs::read_to_string(path).ok()?;
        if known != Some(text.as_str()) {
            return Some(text);
        }
        pause(INTERVAL_MIN);
    }
    None
}

/// Returns the servers of `--dns`, which podman leaves out when a network has its own.
fn own_servers(inspected: &Value, of_network: &[IpAddr]) -> Vec<IpAddr> {
    let servers = inspected["HostConfig"]["Dns"].as_array().into_iter().flatten();
    let own = Vec::from_iter(servers.filter_map(|server| server.as_str()?.parse().ok()));
    if own.is_empty() { of_network.to_vec() } else { own }
}

/// Gives a container the name servers that it would have with netavark, and ends the redirection of its
/// queries. With CNI, podman adds the host's servers, and omits the cluster's if the container has its `own`.
fn replace_host_servers(
    admin: &Admin,
    container: &Container,
    inspected: &Value,
    own: &[IpAddr],
) -> Result<()> {
    let Some(dns) = admin.dns()? else { return Ok(()) };

    if let Some(path) = resolv_conf_path(inspected) {
        let mut of_host = host_servers();
        of_host.retain(|server| !own.contains(server) && !dns.addresses.contains(server));

        let before = fs::read_to_string(path)?;
        let text = missing_lines(&before, &dns.addresses) + &blanked(&before, &of_host);
        overwrite(path, &text)?;
    }
    inside(container, inspected, |_| container_dns::stop_intercepting())
}

/// Replaces the lines of `servers` with empty comments of the same length.
fn blanked(resolv_conf: &str, servers: &[IpAddr]) -> String {
    let blank = |line: &str| match is_line_of(line, servers) {
        true => format!("{:1$}\n", "#", line.len()),
        false => format!("{line}\n"),
    };
    resolv_conf.lines().map(blank).collect()
}

/// Arranges the name servers of a container that may also be on a bridge. The cluster DNS comes first,
/// and refuses the names that the later ones have to resolve: those on the bridge, and external ones if
/// it knows only the container's internal network. The container's own servers stand in for it while it is down.
fn arrange_dns(
    admin: &Admin,
    container: &Container,
    inspected: &Value,
    own: &[IpAddr],
) -> Result<()> {
    let Some(dns) = admin.dns()? else { return Ok(()) };
    let Some(path) = resolv_conf_path(inspected) else { return Ok(()) };
    let before = fs::read_to_string(path)?;
    let mut text = with_first(&before, &dns.addresses);
    let is_internal = container.membership.as_ref().is_some_and(|own| own.is_internal);
    if !own.is_empty() && (!is_internal || leaves_by_bridge(inspected)?) {
        text += &missing_lines(&text, own);
    } else if is_internal && leaves_by_bridge(inspected)? {
        text += &missing_lines(&text, &host_servers());
    }
    if text != before {
        overwrite(path, &text)?;
    }
    let servers = ResolvConf::parse(&text).servers.into_iter().map(|server| server.ip());
    let others = Vec::from_iter(servers.filter(|server| !dns.addresses.contains(server)));
    if others.is_empty() || !text.lines().any(|line| is_line_of(line, &dns.addresses)) {
        return Ok(());
    }
    let names = if is_internal || !own.is_empty() {
        Names::Within(&dns.domain)
    } else {
        Names::Outside(BRIDGE_DOMAIN)
    };
    inside(container, inspected, |interface| {
        container_dns::hide_nxdomain(interface, &others, names)
    })
}

/// Runs `change` in a container's network namespace, with the name of its interface.
fn inside(
    container: &Container,
    inspected: &Value,
    change: impl FnOnce(&str) -> Result<(), nft::Error> + Send,
) -> Result<()> {
    let netns = String::deserialize(&inspected["NetworkSettings"]["SandboxKey"])?;
    let interface = container.interface.as_deref().unwrap_or_default();
    Ok(cni::netns::run_in(netns.as_ref(), || change(interface))??)
}

/// Moves the lines of `servers` before those of other name servers.
fn with_first(resolv_conf: &str, servers: &[IpAddr]) -> String {
    let mut lines = Vec::from_iter(resolv_conf.lines());
    lines.sort_by_key(|line| {
        let server = line.strip_prefix("nameserver ")?.parse().ok()?;
        Some(!servers.contains(&server))
    });
    lines.join("\n") + "\n"
}

fn is_line_of(line: &str, servers: &[IpAddr]) -> bool {
    servers.iter().any(|server| line == format!("nameserver {server}"))
}

fn leaves_by_bridge(inspected: &Value) -> Result<bool> {
    let netns = String::deserialize(&inspected["NetworkSettings"]["SandboxKey"])?;
    let routes = Netlink::open_in(netns.as_ref())?.routes()?;
    let defaults = routes.iter().filter(|route| route.destination.prefix() == 0);
    // Weft's own default route has the metric 0, and netavark's has 100.
    Ok(defaults.map(|route| route.metric).min().is_some_and(|metric| metric > 0))
}

fn missing_lines(resolv_conf: &str, servers: &[IpAddr]) -> String {
    let is_listed = |server: IpAddr| resolv_conf.lines().any(|line| is_line_of(line, &[server]));
    let missing = servers.iter().filter(|server| !is_listed(**server));
    String::from_iter(missing.map(|server| format!("nameserver {server}\n")))
}

/// podman removes a network's name servers from a container that leaves it, even if the container's
/// other networks have the same ones. Nor does it bring back those that [`replace_host_servers`] has removed.
pub(super) fn restore_dns(podman: &Podman, admin: &Admin, container: &Container) -> Result<()> {
    // This waits until podman has finished with the container.
    let inspected = &podman.query(&["container", "inspect", &container.id])?[0];
    // After a restart, it is in the network again.
    if inspected["State"]["Running"] != true
        || inspected["NetworkSettings"]["Networks"].get(network_of(container)).is_some()
    {
        return Ok(());
    }
    let shown = inside(container, inspected, container_dns::show_nxdomain);

    let Some(path) = resolv_conf_path(inspected) else { return shown };
    let text = fs::read_to_string(path)?;
    let servers = if admin.pods()?.iter().any(|pod| pod.container_id == container.id) {
        admin.dns()?.map(|dns| dns.addresses).unwrap_or_default()
    } else if text.contains("nameserver") {
        Vec::new()
    } else {
        own_servers(inspected, &host_servers())
    };

    overwrite(path, &(missing_lines(&text, &servers) + &text))?;
    shown
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_cluster_dns_precedes_that_of_a_bridge() {
        let given = "search dns.podman\nnameserver 10.89.0.1\nnameserver 10.96.0.10\n";
        let arranged = super::with_first(given, &[[10, 96, 0, 10].into()]);
        assert_eq!(arranged, "search dns.podman\nnameserver 10.96.0.10\nnameserver 10.89.0.1\n");
    }

    #[test]
    fn a_failed_command_is_repeated_until_the_container_stops() {
        let netns = tempfile::NamedTempFile::new().unwrap();
        let namespace = serde_json::json!(netns.path());
        let failing_once = || {
            let mut results = [Err(anyhow::anyhow!("no such container")), Ok(())].into_iter();
            super::while_running(Some(&namespace), || results.next().unwrap())
        };

        failing_once().unwrap();
        drop(netns);
        failing_once().unwrap_err();
    }
}
