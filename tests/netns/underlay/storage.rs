//! Restarts while the state directory cannot be written.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use api::ProblemTopic;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use super::{config, reports, state_dir, wait_for_traffic};
use crate::common::{TestLab, daemon, eventually, require_labs};

/// Restarts n1 twice while `damage` is in effect. The restarts have something to save: one pod's
/// namespace has disappeared.
fn restart_with(name: &str, damage: impl Fn(&Path), repair: impl Fn(&Path)) {
    require_labs();
    let mut lab = TestLab::up(config(name, 2));
    let gone = lab.add_pod("n1").unwrap();
    lab.stop("n1").unwrap();
    lab.namespace(&gone).unwrap().remove().unwrap();
    let state = state_dir(&lab, "n1");
    let files = fs::read_dir(&state).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<_> = files.map(|path| (fs::read(&path).unwrap(), path)).collect();
    mount("tmpfs", &state, "tmpfs", MountFlags::empty(), c"size=1m").unwrap();
    for (content, path) in files {
        fs::write(path, content).unwrap();
    }
    damage(&state);

    let health = state.join("health");
    let start = || {
        let arguments = ["--health-file", health.to_str().unwrap()];
        let daemon = daemon::start(&lab, "n1", &arguments, |text| text);
        for file in ["gossip.json", "pods.json", "health"] {
            eventually(file, || reports(&lab, "n1", ProblemTopic::Storage, file));
        }
        wait_for_traffic(&lab);
        daemon
    };
    let mut first = start();
    // The second start reuses the gossip counters of the first.
    first.kill().unwrap();
    first.wait().unwrap();
    let second = start();

    repair(&state);
    eventually("the problem is cleared", || !reports(&lab, "n1", ProblemTopic::Storage, ""));
    eventually("probes succeed", || fs::read(&health).is_ok_and(|line| line == b"ready\n"));
    assert_eq!(lab.admin("n1").unwrap().status().unwrap().pods, 1);
    daemon::stop(second);
    unmount(&state, UnmountFlags::DETACH).unwrap();
}

#[test]
fn pods_are_served_after_a_restart_on_a_full_disk() {
    let fill = |state: &Path| {
        let mut filler = File::create(state.join("filler")).unwrap();
        let error = io::copy(&mut io::repeat(0), &mut filler).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    };
    restart_with("full", fill, |state| fs::remove_file(state.join("filler")).unwrap());
}

#[test]
fn pods_are_served_after_a_restart_on_a_read_only_disk() {
    restart_with(
        "read-only",
        |state| mount_remount(state, MountFlags::RDONLY, "").unwrap(),
        |state| mount_remount(state, MountFlags::empty(), "").unwrap(),
    );
}
