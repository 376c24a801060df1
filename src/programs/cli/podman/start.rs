//! The start of a container or a network on a node that is not ready, as during a boot.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, io};

use admin_client::Admin;
use anyhow::{Result, ensure};
use cni::error::Code;
use cni::plugin::Outcome;

use super::PLUGIN;

/// How long a starting container waits for the node. At boot, `weft-podman-retry.service` starts it later.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Repeats `add` while the node is not ready.
///
/// `podman start --all` starts containers one by one, so the next does not wait again,
/// which would hold up the boot. A unit that restarts must wait again to stay within its start limit.
pub(super) fn add_when_ready(socket: &Path, add: impl Fn() -> Outcome) -> Outcome {
    let marker = socket.with_file_name(node::uninstall::GAVE_UP_MARKER);
    let has_waited = has_given_up(&marker).unwrap_or(false);

    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let outcome = add();
        let is_early =
            outcome.output.as_ref().is_some_and(|output| output["code"] == Code::TRY_AGAIN_LATER.0);
        // The next outage is waited for again.
        if !is_early
            && has_waited
            && let Err(error) = fs::remove_file(&marker)
        {
            eprintln!("{PLUGIN}: cannot remove {}: {error}", marker.display());
        }
        if !is_early || has_waited {
            return outcome;
        }

        if Instant::now() >= deadline {
            if let Err(error) = fs::write(&marker, invocation()) {
                eprintln!("{PLUGIN}: cannot write {}: {error}", marker.display());
            }
            if let Err(error) = retry_unit() {
                eprintln!("{PLUGIN}: nothing will start this container later: {error}");
            }
            return outcome;
        }
        pause();
    }
}

/// Returns the name of the daemon's network. Nothing orders the unit of a Quadlet's network after the daemon.
pub(super) fn network_name(admin: &Admin) -> Result<String> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match admin.status() {
            Err(_) if Instant::now() < deadline => pause(),
            status => return Ok(status?.network),
        }
    }
}

fn pause() {
    #[expect(clippy::disallowed_methods, reason = "the interval between polls")]
    std::thread::sleep(RETRY_INTERVAL);
}

/// Identifies this run of the systemd unit that has called podman, if any.
fn invocation() -> String {
    env::var("INVOCATION_ID").unwrap_or_default()
}

fn has_given_up(marker: &Path) -> io::Result<bool> {
    let is_recent = marker.metadata()?.modified()?.elapsed().is_ok_and(|age| age < START_TIMEOUT);
    Ok(is_recent && fs::read_to_string(marker)? == invocation())
}

/// Has the systemd unit that runs the container, if any, started again once the node is ready.
fn retry_unit() -> Result<()> {
    let Ok(unit) = env::var("PODMAN_SYSTEMD_UNIT") else { return Ok(()) };

    let mut systemctl = Command::new("systemctl");
    systemctl.args(["start", "--no-block", &format!("weft-podman-retry@{unit}.service")]);
    // The standard output is for podman.
    let status = systemctl.stdin(Stdio::null()).stdout(Stdio::null()).status()?;

    ensure!(status.success(), "systemctl ended with {status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs::File;
    use std::time::SystemTime;

    use serde_json::json;

    use super::*;

    /// Returns how often ADD is tried at a node that refuses twice, if a plugin of `invocation` gave up `age` ago.
    fn attempts_after(invocation: &str, age: Duration) -> u32 {
        let dir = tempfile::tempdir().unwrap();
        let marker = dir.path().join(node::uninstall::GAVE_UP_MARKER);
        fs::write(&marker, invocation).unwrap();
        File::open(marker).unwrap().set_modified(SystemTime::now() - age).unwrap();

        let attempts = Cell::new(0);
        add_when_ready(&dir.path().join("weftd.sock"), || {
            attempts.set(attempts.get() + 1);
            let success = attempts.get() > 2;
            let output = (!success).then(|| json!({ "code": Code::TRY_AGAIN_LATER.0 }));
            Outcome { success, output }
        });
        attempts.get()
    }

    #[test]
    fn a_start_that_succeeds_lets_the_next_one_wait_again() {
        let dir = tempfile::tempdir().unwrap();
        let marker = dir.path().join(node::uninstall::GAVE_UP_MARKER);
        fs::write(&marker, invocation()).unwrap();

        add_when_ready(&dir.path().join("weftd.sock"), || Outcome { success: true, output: None });
        assert!(!marker.exists());
    }

    #[test]
    fn only_the_first_container_of_a_run_waits_for_the_node() {
        let own = invocation();
        assert_eq!(attempts_after(&own, Duration::ZERO), 1);
        assert_eq!(attempts_after(&own, START_TIMEOUT * 2), 3);
        assert_eq!(attempts_after("another", Duration::ZERO), 3);
    }
}
