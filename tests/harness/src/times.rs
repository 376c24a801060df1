//! The report of what each test costs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::process::{Child, ExitStatus};
use std::time::Instant;

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use crate::admission::TICKS_PER_SECOND;

/// Names a file that gets one line per test: its elapsed seconds, its CPU seconds and its path.
const REPORT: &str = "WEFT_TEST_TIMES";

/// Waits for a test that has just started, and reports its times if the environment asks for them.
pub(crate) fn wait_and_report(mut child: Child, test_path: &str) -> io::Result<ExitStatus> {
    let Some(report) = std::env::var_os(REPORT) else { return child.wait() };
    let start = Instant::now();

    // The times of a process can be read until it is reaped.
    waitid(WaitId::Pid(Pid::from_child(&child)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
    let elapsed = start.elapsed().as_secs_f64();
    let cpu = cpu_seconds(child.id());
    let status = child.wait()?;

    let line = format!("{elapsed:.1} {:.1} {test_path}\n", cpu?);
    File::options().create(true).append(true).open(report)?.write_all(line.as_bytes())?;
    Ok(status)
}

/// The CPU time of a process and of the descendants that it has waited for: fields 14 to 17 in
/// proc_pid_stat(5).
fn cpu_seconds(pid: u32) -> io::Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The second field, the program's name, may contain spaces.
    let (_, from_third_field) = stat.rsplit_once(')').ok_or(io::ErrorKind::InvalidData)?;
    let fields = from_third_field.split_whitespace().skip(11).take(4);
    let ticks: Result<f64, _> = fields.map(str::parse::<f64>).sum();
    Ok(ticks.map_err(io::Error::other)? / TICKS_PER_SECOND)
}
