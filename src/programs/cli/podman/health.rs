//! The health of a container, or of the containers in a pod.

use anyhow::Result;
use api::containers::Health;
use serde::Deserialize;
use serde_json::Value;

use super::command::Podman;

/// A container in the output of `podman ps`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    is_infra: bool,
    state: String,
    exit_code: i32,
    /// Ends with the result of the health check in parentheses, if there is one.
    status: String,
}

/// Returns `None` for a container that cannot have a health check.
pub(super) fn of(podman: &Podman, inspected: &Value) -> Result<Option<Health>> {
    if inspected["IsInfra"] == true {
        let filter = format!("pod={}", String::deserialize(&inspected["Pod"])?);
        let members = podman.query(&["ps", "--all", "--filter", &filter, "--format", "json"])?;
        return Ok(Some(of_pod(Vec::deserialize(members)?)));
    }

    let test = inspected["Config"]["Healthcheck"]["Test"][0].as_str();
    if test.is_none_or(|test| test.eq_ignore_ascii_case("none")) {
        return Ok(None);
    }

    let state = &inspected["State"];
    Ok(Some(match state["Health"]["Status"].as_str() {
        _ if state["Paused"] == true => Health::Paused,
        Some("healthy") => Health::Healthy,
        Some("unhealthy") => Health::Unhealthy,
        Some(_) | None => Health::Starting,
    }))
}

fn of_pod(mut members: Vec<Member>) -> Health {
    members.retain(|member| !member.is_infra);
    let is_idle = !members.is_empty() && members.iter().all(|member| member.state != "running");

    if members.iter().any(Member::has_failed) {
        Health::Unhealthy
    } else if members.iter().any(|member| member.state == "paused") {
        Health::Paused
    } else if is_idle || members.iter().any(|member| member.status.ends_with("(starting)")) {
        Health::Starting
    } else {
        Health::Healthy
    }
}

impl Member {
    /// An init container or a job ends with the code 0, and has no health check.
    fn has_failed(&self) -> bool {
        match self.state.as_str() {
            "exited" | "stopped" => self.exit_code != 0 || self.status.ends_with(')'),
            _ => self.status.ends_with("(unhealthy)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(state: &str, exit_code: i32, status: &str) -> Member {
        Member { is_infra: false, state: state.to_owned(), exit_code, status: status.to_owned() }
    }

    #[test]
    fn a_pod_is_ready_while_its_servers_run() {
        let running = || member("running", 0, "Up 5 seconds");
        let job = || member("exited", 0, "Exited (0) 5 seconds ago");

        for (other, expected) in [
            (job(), Health::Healthy),
            (member("running", 0, "Up 5 seconds (healthy)"), Health::Healthy),
            (member("running", 0, "Up 5 seconds (starting)"), Health::Starting),
            (member("running", 0, "Up 5 seconds (unhealthy)"), Health::Unhealthy),
            (member("paused", 0, "Paused"), Health::Paused),
            (member("exited", 137, "Exited (137) 5 seconds ago"), Health::Unhealthy),
            (member("exited", 0, "Exited (0) 5 seconds ago (healthy)"), Health::Unhealthy),
        ] {
            let status = other.status.clone();
            assert_eq!(of_pod(vec![running(), other]), expected, "{status}");
        }

        assert_eq!(of_pod(vec![job()]), Health::Starting);
        assert_eq!(of_pod(vec![Member { is_infra: true, ..running() }]), Health::Healthy);
    }
}
