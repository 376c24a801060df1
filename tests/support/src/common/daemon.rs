//! Daemons that a test manages itself, outside the lab's control.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use lab::Lab;
use rustix::process::{Pid, Signal, kill_process};

use super::within;

/// Starts a daemon on a lab node after applying `change` to the node's configuration.
#[track_caller]
pub fn start(
    lab: &Lab,
    node: &str,
    arguments: &[&str],
    change: impl Fn(String) -> String,
) -> Child {
    let dir = lab.dir().join("nodes").join(node);
    let text = fs::read_to_string(dir.join("weft.toml")).unwrap();
    let config = dir.join("beside.toml");
    fs::write(&config, change(text)).unwrap();
    let program = lab.dir().join("bin/weftd");
    let mut command = lab.command(node, &program.to_string_lossy()).unwrap();
    command.args(arguments).arg("--config").arg(config);
    let log = File::create(log(lab, node)).unwrap();
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap()
}

/// Starts a daemon whose only source of names is the file `hosts`.
#[track_caller]
pub fn start_with_hosts(lab: &Lab, node: &str, hosts: &Path) -> Child {
    let dir = lab.dir().join("nodes").join(node);
    fs::write(dir.join("nsswitch.conf"), "hosts: files\n").unwrap();
    let script = "mount --bind \"$0\" /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && \
                  exec ../../bin/weftd --config weft.toml";

    let mut command = lab.command(node, "unshare").unwrap();
    command.args(["--mount", "sh", "-c", script]).arg(hosts).current_dir(dir);
    command.stdin(Stdio::null()).spawn().unwrap()
}

/// Restarts a node's daemon without its `[underlay] address`, as `weft join` configures it.
#[track_caller]
pub fn restart_with_automatic_underlay(lab: &mut Lab, node: &str) -> Child {
    lab.stop(node).unwrap();
    let fixed = format!("address = \"{}\"", lab.state().node(node).unwrap().underlay);
    let daemon = start(lab, node, &[], |text| text.replace(&fixed, "address = \"auto\""));
    wait_until_ready(lab, node);
    daemon
}

/// Waits until a daemon from [`start`] is ready for pods.
#[track_caller]
pub fn wait_until_ready(lab: &Lab, node: &str) {
    let admin = lab.admin(node).unwrap();
    super::eventually(&format!("{node} is ready"), || {
        admin.status().is_ok_and(|status| status.ready)
    });
}

/// Returns the log of the daemon most recently started on a node.
pub fn log(lab: &Lab, node: &str) -> PathBuf {
    lab.dir().join("nodes").join(node).join("beside.log")
}

/// Stops a daemon gracefully.
#[track_caller]
pub fn stop(mut daemon: Child) {
    let pid = Pid::from_raw(i32::try_from(daemon.id()).unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    assert!(daemon.wait().unwrap().success());
}

/// Lets a successor take over from a node's daemon, runs `meanwhile`, and gives the node back.
#[track_caller]
pub fn hand_over_and_back(lab: &Lab, node: &str, meanwhile: impl FnOnce()) {
    let successor = start(lab, node, &["--take-over"], |text| text);
    within(Duration::from_secs(60), || {
        let log = fs::read_to_string(log(lab, node)).unwrap();
        log.contains("daemon-started").then_some(()).ok_or(log)
    });
    meanwhile();
    stop(successor);
    lab.wait_until_ready(node).unwrap();
}

/// Returns a daemon's resident memory in MB and its CPU time in seconds.
pub fn usage(lab: &Lab, node: &str) -> (f64, f64) {
    let pid = lab.state().node(node).unwrap().daemon.as_ref().unwrap().pid;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let field = |number: usize| stat.split(' ').nth(number - 1).unwrap().parse::<f64>().unwrap();
    (field(24) * 4096.0 / 1e6, (field(14) + field(15)) / 100.0)
}
