//! The process that inspects a podman container after it has joined or left a network.
//!
//! podman has no daemon to ask, and `weftd` lacks the privileges to run it. The process ends at once
//! unless the container has a health check, and otherwise with the container.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use serde::Deserialize as _;

use super::query;
use crate::admin::client::Admin;
use crate::api::containers::{Container, Health, HealthReport};

/// The bounds of the interval between inspections, which follows that of the health check.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

pub(super) fn run(podman: &str, admin: &Admin, mut container: Container) -> Result<()> {
    let (mut is_identified, mut first_namespace) = (false, None);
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
            .is_some_and(|it| !it.eq_ignore_ascii_case("none"));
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
        let reported = admin.report_health(&HealthReport { id: container.id.clone(), health });
        if is_identified && reported.is_ok_and(|is_attached| !is_attached || !has_check) {
            return Ok(());
        }
        let interval =
            config["Healthcheck"]["Interval"].as_u64().map_or(INTERVAL_MAX, Duration::from_nanos);
        #[expect(clippy::disallowed_methods, reason = "the interval between polls")]
        std::thread::sleep(interval.clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}

/// podman removes a network's name servers from a container that leaves it, even if the container's
/// other networks have the same ones.
pub(super) fn restore_dns(podman: &str, admin: &Admin, container: &Container) -> Result<()> {
    if !admin.pods()?.iter().any(|it| it.container_id == container.id) {
        return Ok(());
    }
    // This waits until podman has finished with the container.
    let inspected = &query(podman, &["container", "inspect", &container.id])?[0];
    let Some(dns) = admin.dns()?.filter(|_| inspected["State"]["Running"] == true) else {
        return Ok(());
    };
    let path = String::deserialize(&inspected["ResolvConfPath"])?;
    let text = fs::read_to_string(&path)?;
    let lines = dns.addresses.iter().map(|it| format!("nameserver {it}\n"));
    Ok(fs::write(path, String::from_iter(lines.filter(|line| !text.contains(line))) + &text)?)
}
