//! The directory in which a failed test leaves its output and whatever else explains the failure.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::SystemTime;
use std::{env, io};

static DIR: OnceLock<PathBuf> = OnceLock::new();

/// Returns the directory for the running test's evidence, or `None` outside a test. It does not
/// exist until something is saved, and the runner removes it unless the test fails.
pub fn evidence_dir() -> Option<&'static Path> {
    DIR.get().map(PathBuf::as_path)
}

/// Returns a directory in `target/test-failures`. A later run gets another one, so repeating a test
/// that rarely fails destroys nothing.
pub(crate) fn new_dir(test_path: &str) -> io::Result<PathBuf> {
    // Cargo puts test programs in `target/PROFILE/deps`.
    let program = env::current_exe()?;
    let target = program.ancestors().nth(3).ok_or(io::ErrorKind::NotFound)?;

    let now = SystemTime::UNIX_EPOCH.elapsed().map_err(io::Error::other)?;
    let name = format!("{}-{}-{}", test_path.replace("::", "."), now.as_secs(), std::process::id());
    Ok(target.join("test-failures").join(name))
}

/// The child's side of [`new_dir`].
pub(crate) fn adopt_dir(dir: PathBuf) {
    DIR.get_or_init(|| dir);
}
