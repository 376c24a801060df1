//! Execution of this program under valgrind.

use std::env;
use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context, bail, ensure};

/// Pattern for the measured function's name, under any mangling. Its callees are counted too.
pub(crate) const MEASURED: &str = "*measured_round*";

/// Counts the instructions of all measured rounds of a workload.
pub(crate) fn count(workload: &str) -> anyhow::Result<u64> {
    let dir = tempfile::tempdir()
        .context("cannot create a temporary directory for callgrind's output")?;
    let path = dir.path().join("callgrind.out");
    let out = format!("--callgrind-out-file={}", path.display());
    let toggle = format!("--toggle-collect={MEASURED}");
    run(&["--tool=callgrind", &out, &toggle], &["--measure", workload])
        .with_context(|| format!("counting {workload} failed"))?;
    let total = total_in(&path).with_context(|| format!("counting {workload} failed"))?;
    ensure!(
        total > 0,
        "counting {workload} failed: callgrind saw no function {MEASURED}; is the benchmark stripped?"
    );
    Ok(total)
}

/// Returns the vector instructions that this program detects under valgrind.
pub(crate) fn vectors() -> anyhow::Result<String> {
    let output =
        run(&["--tool=none"], &["--vectors"]).context("cannot detect vector instructions")?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Clears the environment: its size shifts the stack, and memory copies depend on alignment.
fn run(valgrind: &[&str], own: &[&str]) -> anyhow::Result<Output> {
    let exe = env::current_exe().context("cannot find this program's path")?;
    let kept = env::vars_os().filter(|(name, _)| name == "PATH" || name == "VALGRIND_LIB");
    let output = Command::new("valgrind")
        .arg("-q")
        .args(valgrind)
        .arg(exe)
        .args(own)
        .env_clear()
        .envs(kept)
        .output();
    let output = match output {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            bail!("valgrind is not installed: apt-get install valgrind")
        }
        output => output.context("cannot start valgrind")?,
    };
    ensure!(
        output.status.success(),
        "valgrind exited with {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(output)
}

/// Reads the line "totals: N", the sum of all counts (Callgrind Format Specification).
fn total_in(path: &Path) -> anyhow::Result<u64> {
    let text = fs::read_to_string(path).context("callgrind left no output")?;
    let total = text.lines().find_map(|line| line.strip_prefix("totals: "));
    let total = total.context("callgrind's output has no totals")?;
    total.trim().parse().with_context(|| format!("callgrind's total is not a number: {total}"))
}
