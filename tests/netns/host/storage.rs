//! A state directory that fills up while the daemon runs.

use std::fs;

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::{assert_no_problems, cluster, http_status, problems};
use crate::common::eventually;

#[test]
fn failed_add_on_a_full_disk_is_reported_until_there_is_space() {
    let mut lab = cluster("disk-fills", "");
    lab.stop("n1").unwrap();
    let state = lab.dir().join("nodes/n1/state");
    let files = fs::read_dir(&state).unwrap().map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.is_file());
    let files: Vec<_> = files.map(|path| (fs::read(&path).unwrap(), path)).collect();
    mount("tmpfs", &state, "tmpfs", MountFlags::empty(), c"size=256k,mode=700").unwrap();
    files.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    lab.start("n1").unwrap();

    let filler = state.join("filler");
    fs::write(&filler, vec![0; 1 << 20]).unwrap_err();
    // The last block of the file has room for some more allocations.
    assert!((0..40).any(|_| lab.add_pod("n1").is_err()));
    eventually("the status reports it", || problems(&lab).contains("Pods cannot be added"));
    assert_eq!(http_status(&lab, "/readyz"), 503);

    fs::remove_file(filler).unwrap();
    assert_no_problems(&lab);
    lab.add_pod("n1").unwrap();
    lab.stop("n1").unwrap();
    unmount(&state, UnmountFlags::empty()).unwrap();
    lab.finish();
}
