//! The control group of the [watcher](super::watcher), which must outlast a logout as the container does.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Moves a process out of its login session, to the root of each hierarchy.
pub(super) fn leave_session(process: u32) -> io::Result<()> {
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let join = |root: PathBuf| fs::write(root.join("cgroup.procs"), process.to_string());

    // One hierarchy may be read-only while another is not.
    let results = Vec::from_iter(roots(&mounts).map(join));
    results.into_iter().collect()
}

fn roots(mounts: &str) -> impl Iterator<Item = PathBuf> {
    mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let path = Path::new(fields.next()?);
        let is_cgroup = matches!(fields.next()?, "cgroup" | "cgroup2");
        (is_cgroup && path.starts_with("/sys/fs/cgroup")).then(|| path.to_owned())
    })
}
