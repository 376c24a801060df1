//! Execution of one test in a child process.
//!
//! The child writes its outcome to a file. An exit status alone could not carry the reason for a
//! skip, and a test that exits early would count as passed.

use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::process::{Command, ExitCode, Stdio};
use std::{env, panic};

use libtest_mimic::{Completion, Failed};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::Test;
use crate::prerequisites::{Skipped, search_path};

/// First argument of a child. The test's name and the path of the outcome file follow.
pub(crate) const CHILD_FLAG: &str = "--run-in-this-process";

const PASSED: &str = "passed";
const SKIPPED: &str = "skipped: ";

/// Runs `test` in a child process. Captured output is shown only if the test fails.
pub(crate) fn run_in_child(test: &Test, capture: bool) -> Result<Completion, Failed> {
    let outcome = tempfile::NamedTempFile::new()?;
    // Not a pipe: a process that the test leaks would keep it open and block the runner.
    let mut log = tempfile::tempfile()?;
    // This path stays valid if a rebuild replaces the program.
    let mut command = Command::new("/proc/self/exe");
    command.args([CHILD_FLAG, test.name()]).arg(outcome.path()).stdin(Stdio::null());
    command.env("PATH", env::join_paths(search_path())?);
    if capture {
        command.stdout(log.try_clone()?).stderr(log.try_clone()?);
    }
    let status = command.status()?;
    let outcome = fs::read_to_string(outcome.path())?;
    if status.success() {
        if outcome == PASSED {
            return Ok(Completion::Completed);
        }
        if let Some(reason) = outcome.strip_prefix(SKIPPED) {
            return Ok(Completion::ignored_with(reason));
        }
    }
    let mut output = Vec::new();
    log.rewind()?;
    log.read_to_end(&mut output)?;
    Err(format!("{}the test did not complete ({status})", String::from_utf8_lossy(&output)).into())
}

/// The child's side of [`run_in_child`].
pub(crate) fn run_as_child() -> ExitCode {
    set_parent_process_death_signal(Some(Signal::KILL)).expect("cannot set the death signal");
    let name = env::args().nth(2).expect("missing test name");
    let path = env::args_os().nth(3).expect("missing outcome file");
    // Opened first: the test may mount something over the directory.
    let mut file = File::create(path).expect("cannot open the outcome file");
    let test = inventory::iter::<Test>().find(|test| test.name() == name).expect("unknown test");
    let outcome = match panic::catch_unwind(test.run).map_err(|payload| payload.downcast()) {
        Ok(()) => PASSED.to_owned(),
        Err(Ok(skipped)) => {
            let Skipped(reason) = *skipped;
            format!("{SKIPPED}{reason}")
        }
        Err(Err(_)) => return ExitCode::FAILURE,
    };
    file.write_all(outcome.as_bytes()).expect("cannot write the outcome file");
    ExitCode::SUCCESS
}
