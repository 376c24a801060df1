//! Collection of the files and state that explain a failed test.
//!
//! This runs during a panic, where another one would abort the test before its lab is removed.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::{Command, Stdio};

use lab::Lab;

use super::recorder::Recorder;

/// Of a longer file, only the end is kept.
const FILE_LEN_MAX: u64 = 16 << 20;

/// Reaches `LAB/nodes/NODE/state/FILE`, but not far into a container runtime's storage.
const DEPTH_MAX: usize = 5;

/// Directories with mounts or programs.
const LEFT_OUT: [&str; 5] = ["bin", "cgroup", "ns", "rootfs", "sys"];

/// See [`super::TestLab::save_evidence`].
pub(super) fn save_lab(lab: &Lab, recorder: Option<&Recorder>, dir: &Path) {
    let mut errors = Vec::new();
    if let Some(recorder) = recorder {
        let path = dir.join("underlay.pcap");
        let written = fs::create_dir_all(dir).and_then(|()| fs::write(path, recorder.pcap()));
        errors.extend(written.err().map(|error| format!("the capture: {error}\n")));
    }

    copy_tree(lab.dir(), dir, DEPTH_MAX, &mut errors);
    for node in lab.nodes() {
        let saved =
            save_report(lab, &node.name, &dir.join("nodes").join(&node.name).join("report"));
        errors.extend(saved.err().map(|error| format!("the report of {}: {error}\n", node.name)));
    }
    save_errors(dir, &errors);
}

/// Copies the regular files in and below `from`.
pub(super) fn save_files(from: &Path, to: &Path) {
    let mut errors = Vec::new();
    copy_tree(from, to, DEPTH_MAX, &mut errors);
    save_errors(to, &errors);
}

/// Unpacks `weft report`, which has the daemon's status and counters and the host's routes and rules.
fn save_report(lab: &Lab, node: &str, dir: &Path) -> io::Result<()> {
    let output = Command::new(super::programs().join("weft"))
        .args(["report", "-", "--lab", &lab.state().config.name, "--node", node])
        .env("WEFT_LAB_DIR", lab.dir().join(".."))
        .env("PATH", harness::installed_path())
        .stdin(Stdio::null())
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
    }

    fs::create_dir_all(dir)?;
    let archive = dir.with_extension("tar.gz");
    fs::write(&archive, output.stdout)?;
    let mut tar = Command::new("tar");
    let status =
        tar.args(["--strip-components=1", "-xzf"]).arg(&archive).arg("-C").arg(dir).status()?;
    if !status.success() {
        return Err(io::Error::other(format!("tar: {status}")));
    }
    fs::remove_file(archive)
}

fn copy_tree(from: &Path, to: &Path, depth: usize, errors: &mut Vec<String>) {
    let entries = match fs::create_dir_all(to).and_then(|()| fs::read_dir(from)) {
        Ok(entries) => entries,
        Err(error) => return errors.push(format!("{}: {error}\n", from.display())),
    };
    for entry in entries.flatten() {
        let Ok(kind) = entry.file_type() else { continue };
        let name = entry.file_name();
        let path = entry.path();
        if kind.is_file() {
            let copied = copy_end(&path, &to.join(name));
            errors.extend(copied.err().map(|error| format!("{}: {error}\n", path.display())));
        } else if kind.is_dir() && depth > 1 && !LEFT_OUT.iter().any(|it| name == *it) {
            copy_tree(&path, &to.join(name), depth - 1, errors);
        }
    }
}

fn copy_end(from: &Path, to: &Path) -> io::Result<()> {
    let mut file = File::open(from)?;
    let start = file.metadata()?.len().saturating_sub(FILE_LEN_MAX);
    file.seek(SeekFrom::Start(start))?;
    io::copy(&mut file.take(FILE_LEN_MAX), &mut File::create(to)?).map(drop)
}

fn save_errors(dir: &Path, errors: &[String]) {
    if !errors.is_empty()
        && let Err(error) = fs::write(dir.join("errors.txt"), errors.concat())
    {
        eprintln!("cannot save the evidence in {}: {error}", dir.display());
    }
}
