//! The process that inspects a podman container after it has joined or left a network.
//!
//! podman has no daemon to ask, and `weftd` lacks the privileges to run it. The process ends at once
//! unless the container has a health check, and otherwise with the container.

use std::fs;
use std::io::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use api::containers::{Container, Health, HealthReport};
use cni::link::Netlink;
use dns::upstream::ResolvConf;
use kernel::host::container_dns::{self, Names};
use kernel::host::nft;
use node::admin::client::Admin;
use serde::Deserialize as _;
use serde_json::Value;

use super::{host_servers, query};

/// The domain of the containers on podman's bridges.
const BRIDGE_DOMAIN: &str = "dns.podman";

/// The bounds of the interval between inspections, which follows that of the health check.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

pub(super) fn run(podman: &str, admin: &Admin, mut container: Container) -> Result<()> {
    let (mut is_identified, mut first_namespace) = (false, None);
    let mut has_dns = false;
    loop {
        let inspected = &query(podman, &["container", "inspect", &container.id])?[0];
        let (config, state) = (&inspected["Config"], &inspected["State"]);
        // The container's next run has a process of its own.
        let namespace = &inspected["NetworkSettings"]["SandboxKey"];
        if first_namespace.get_or_insert_with(|| namespace.clone()) != namespace || *namespace == ""
        {
            return Ok(());
        }
        let has_check = config["Healthcheck"]["Test"][0]
            .as_str()
            .is_some_and(|test| !test.eq_ignore_ascii_case("none"));
        let health = match state["Health"]["Status"].as_str() {
            _ if !has_check => Health::Healthy,
            _ if state["Paused"] == true => Health::Paused,
            Some("healthy") => Health::Healthy,
            Some("unhealthy") => Health::Unhealthy,
            Some(_) | None => Health::Starting,
        };
        container.labels = Some(Option::deserialize(&config["Labels"])?.unwrap_or_default());
        // Both requests are repeated while the daemon is down. It reports a container that stays blocked.
        is_identified = is_identified || admin.identify(&container).is_ok();
        let is_mixed =
            inspected["NetworkSettings"]["Networks"].as_object().is_some_and(|all| all.len() > 1);
        let arranged =
            if is_mixed && !has_dns { arrange_dns(admin, &container, inspected) } else { Ok(()) };
        has_dns = is_mixed && arranged.is_ok();
        let is_done = !has_check && arranged.is_ok();
        let dns_failure = arranged.err().map(|why| format!("{why:#}"));
        let reported =
            admin.report_health(&HealthReport { id: container.id.clone(), health, dns_failure });
        if is_identified && reported.is_ok_and(|is_attached| !is_attached || is_done) {
            return Ok(());
        }
        let interval =
            config["Healthcheck"]["Interval"].as_u64().map_or(INTERVAL_MAX, Duration::from_nanos);
        #[expect(clippy::disallowed_methods, reason = "the interval between polls")]
        std::thread::sleep(interval.clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}

/// Arranges the name servers of a container that may also be on a bridge. The cluster DNS comes first,
/// and refuses the names that the later ones have to resolve: those on the bridge, and external ones if
/// it knows only the container's internal network.
fn arrange_dns(admin: &Admin, container: &Container, inspected: &Value) -> Result<()> {
    let Some(dns) = admin.dns()? else { return Ok(()) };
    let path = String::deserialize(&inspected["ResolvConfPath"])?;
    let before = fs::read_to_string(&path)?;
    let mut text = with_first(&before, &dns.addresses);
    let is_internal = container.membership.as_ref().is_some_and(|own| own.is_internal);
    if is_internal && leaves_by_bridge(inspected)? {
        text += &missing_lines(&text, &host_servers());
    }
    if text != before {
        // The text is not shorter, so a reader never finds the file empty.
        fs::OpenOptions::new().write(true).open(path)?.write_all(text.as_bytes())?;
    }
    let servers = ResolvConf::parse(&text).servers.into_iter().map(|server| server.ip());
    let others = Vec::from_iter(servers.filter(|server| !dns.addresses.contains(server)));
    if others.is_empty() {
        return Ok(());
    }
    let names =
        if is_internal { Names::Within(&dns.domain) } else { Names::Outside(BRIDGE_DOMAIN) };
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

fn leaves_by_bridge(inspected: &Value) -> Result<bool> {
    let netns = String::deserialize(&inspected["NetworkSettings"]["SandboxKey"])?;
    let routes = Netlink::open_in(netns.as_ref())?.routes()?;
    let defaults = routes.iter().filter(|route| route.destination.prefix() == 0);
    // Weft's own default route has the metric 0, and netavark's has 100.
    Ok(defaults.map(|route| route.metric).min().is_some_and(|metric| metric > 0))
}

fn missing_lines(resolv_conf: &str, servers: &[IpAddr]) -> String {
    let lines = servers.iter().map(|server| format!("nameserver {server}\n"));
    lines.filter(|line| !resolv_conf.contains(line)).collect()
}

/// podman removes a network's name servers from a container that leaves it, even if the container's
/// other networks have the same ones.
pub(super) fn restore_dns(podman: &str, admin: &Admin, container: &Container) -> Result<()> {
    // This waits until podman has finished with the container.
    let inspected = &query(podman, &["container", "inspect", &container.id])?[0];
    let network = container.membership.as_ref().map_or("", |own| &own.network);
    // After a restart, it is in the network again.
    if inspected["State"]["Running"] != true
        || inspected["NetworkSettings"]["Networks"].get(network).is_some()
    {
        return Ok(());
    }
    let shown = inside(container, inspected, container_dns::show_nxdomain);
    if admin.pods()?.iter().any(|pod| pod.container_id == container.id)
        && let Some(dns) = admin.dns()?
    {
        let path = String::deserialize(&inspected["ResolvConfPath"])?;
        let text = fs::read_to_string(&path)?;
        fs::write(path, missing_lines(&text, &dns.addresses) + &text)?;
    }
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
}
