//! The programs that a test can find.
//!
//! The `PATH` of a test is one private directory. It starts with links to the programs in the file
//! `base-programs`, which every Linux system has, and [`require_programs`] adds more. A test that
//! uses an undeclared program therefore fails even where that program is installed.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, io};

use tempfile::TempDir;

use crate::prerequisites::{Missing, skip};

/// The name of a program and the Debian package that contains it.
pub type Program = (&'static str, &'static str);

/// Holds the original `PATH` in a process whose own is restricted.
const INSTALLED_PATH: &str = "WEFT_INSTALLED_PATH";

const BASE_PROGRAMS: &str = include_str!("../base-programs");

const SYSTEM_DIRS: [&str; 4] = ["/usr/sbin", "/usr/bin", "/sbin", "/bin"];

const IPTABLES: &str = "iptables iptables-save iptables-restore ip6tables ip6tables-save \
    ip6tables-restore iptables-nft iptables-nft-save ip6tables-nft ip6tables-nft-save \
    iptables-nft-restore ip6tables-nft-restore iptables-legacy-restore ip6tables-legacy-restore \
    iptables-legacy iptables-legacy-save ip6tables-legacy ip6tables-legacy-save";

/// The private directory, if this process is a test.
static DECLARED: OnceLock<PathBuf> = OnceLock::new();

/// Skips the test unless all `programs` are installed, and lets the test and its children find them.
#[track_caller]
pub fn require_programs(programs: &[Program]) {
    let mut missing = Vec::new();
    for (program, package) in programs {
        match find_in(installed_dirs(), program) {
            Some(path) => declare(&path, package).expect("cannot link to a required program"),
            None => missing.push(format!("{program} (package {package})")),
        }
    }

    if !missing.is_empty() {
        skip(Missing::Program, &format!("not installed: {}", missing.join(", ")));
    }
}

/// Looks for a base program or a declared one. Outside a test, as in a benchmark, looks for any
/// installed program.
pub fn find(program: &str) -> Option<PathBuf> {
    match DECLARED.get() {
        Some(dir) => find_in([dir.clone()], program),
        None => find_in(installed_dirs(), program),
    }
}

/// Returns a `PATH` with all installed programs, for collecting the evidence of a failure.
pub fn installed_path() -> OsString {
    env::join_paths(installed_dirs()).expect("the directories come from a PATH")
}

/// Restricts `command` to the base programs, for as long as the returned directory exists.
pub(crate) fn restrict(command: &mut Command) -> io::Result<TempDir> {
    // Tests start some programs as another user.
    let readable = Permissions::from_mode(0o755);
    let dir = tempfile::Builder::new().prefix("weft-path-").permissions(readable).tempdir()?;

    let installed = installed_dirs();
    for program in BASE_PROGRAMS.split_whitespace() {
        if let Some(path) = find_in(installed.iter().cloned(), program) {
            link(&path, dir.path())?;
        }
    }

    command.env("PATH", dir.path()).env(INSTALLED_PATH, installed_path());
    Ok(dir)
}

/// The child's side of [`restrict`].
pub(crate) fn adopt_restriction() {
    DECLARED.get_or_init(|| env::var_os("PATH").expect("the runner sets PATH").into());
}

fn declare(program: &Path, package: &str) -> io::Result<()> {
    let Some(declared) = DECLARED.get() else { return Ok(()) };
    link(program, declared)?;

    // `PATH` may begin with a companion from another installation, such as a newer Docker client.
    let mut dirs = Vec::from_iter(program.parent().map(Path::to_owned));
    dirs.extend(SYSTEM_DIRS.map(PathBuf::from));
    dirs.extend(installed_dirs());
    for companion in companions(package).iter().flat_map(|names| names.split_whitespace()) {
        if let Some(path) = find_in(dirs.iter().cloned(), companion) {
            link(&path, declared)?;
        }
    }
    Ok(())
}

/// The programs that come with `package` or its dependencies, and that using it involves.
fn companions(package: &str) -> &'static [&'static str] {
    match package {
        "bird2" => &["birdc"],
        "containerd" => &["containerd-shim-runc-v2"],
        "docker.io" => {
            &["docker docker-init docker-proxy containerd containerd-shim-runc-v2 runc", IPTABLES]
        }
        "iptables" => &[IPTABLES],
        "nebula" => &["nebula-cert"],
        "musl-tools" => &["x86_64-linux-gnu-gcc aarch64-linux-gnu-gcc gcc as ld"],
        "podman" => &["conmon"],
        _ => &[],
    }
}

fn link(program: &Path, dir: &Path) -> io::Result<()> {
    let name = program.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    match symlink(path::absolute(program)?, dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

fn find_in(dirs: impl IntoIterator<Item = PathBuf>, program: &str) -> Option<PathBuf> {
    dirs.into_iter().map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// The original `PATH` and the system's directories, of which a user's `PATH` may lack some.
fn installed_dirs() -> Vec<PathBuf> {
    let path = env::var_os(INSTALLED_PATH).or_else(|| env::var_os("PATH")).unwrap_or_default();
    env::split_paths(&path).chain(SYSTEM_DIRS.map(PathBuf::from)).collect()
}
