//! Execution of one test in a child process.
//!
//! The child writes its outcome to a file. An exit status alone could not carry the reason for a
//! skip, and a test that exits early would count as passed.

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::{env, panic};

use libtest_mimic::{Completion, Failed};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::prerequisites::Skipped;
use crate::{Test, evidence, programs, times};

/// First argument of a child. The test's name, the outcome file and the evidence directory follow.
pub(crate) const CHILD_FLAG: &str = "--run-in-this-process";

const PASSED: &str = "passed";
const SKIPPED: &str = "skipped: ";

/// Runs `test` in a child process. Captured output is shown only if the test fails.
pub(crate) fn run_in_child(test: &Test, capture: bool) -> Result<Completion, Failed> {
    let outcome = tempfile::NamedTempFile::new()?;
    let evidence = evidence::new_dir(test.path)?;
    // Not a pipe: a process that the test leaks would keep it open and block the runner.
    let mut log = tempfile::tempfile()?;
    // This path stays valid if a rebuild replaces the program.
    let mut command = Command::new("/proc/self/exe");
    command.args([CHILD_FLAG, test.name()]).arg(outcome.path()).arg(&evidence).stdin(Stdio::null());
    let _programs = programs::restrict(&mut command)?;
    if capture {
        command.stdout(log.try_clone()?).stderr(log.try_clone()?);
    }

    let status = times::wait_and_report(command.spawn()?, test.path)?;
    if status.success()
        && let Some(completion) = completion(&fs::read_to_string(outcome.path())?)
    {
        // A skip unwinds like a panic, and may have saved something.
        if evidence.exists() {
            fs::remove_dir_all(evidence)?;
        }
        return Ok(completion);
    }

    let mut output = Vec::new();
    log.rewind()?;
    log.read_to_end(&mut output)?;
    let output = String::from_utf8_lossy(&output);
    let message = format!("{output}the test did not complete ({status})");
    let place = evidence.display();
    Err(match save_output(&evidence, &message) {
        Ok(()) => format!("{message}\nevidence: {place}").into(),
        Err(error) => format!("{message}\ncannot save the evidence in {place}: {error}").into(),
    })
}

fn completion(outcome: &str) -> Option<Completion> {
    if outcome == PASSED {
        return Some(Completion::Completed);
    }
    outcome.strip_prefix(SKIPPED).map(Completion::ignored_with)
}

fn save_output(evidence: &Path, output: &str) -> io::Result<()> {
    fs::create_dir_all(evidence)?;
    fs::write(evidence.join("output.log"), output)
}

/// The child's side of [`run_in_child`].
pub(crate) fn run_as_child() -> ExitCode {
    set_parent_process_death_signal(Some(Signal::KILL)).expect("cannot set the death signal");
    let name = env::args().nth(2).expect("missing test name");
    let path = env::args_os().nth(3).expect("missing outcome file");
    evidence::adopt_dir(env::args_os().nth(4).expect("missing evidence directory").into());
    programs::adopt_restriction();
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
