//! `weft lab run`: a lab that lasts for one command.
//!
//! A guard process creates the lab, and removes it when its standard input closes. That happens
//! however this process ends, even by SIGKILL.

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus, Stdio};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use lab::{LabFile, Labs, die_with_parent};
use tokio::signal::unix::{SignalKind, signal};

/// The exit code if the lab cannot be created or removed, as with `env` and `docker run`.
const LAB_FAILED: u8 = 125;
const NOT_STARTED: u8 = 127;

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Lab file
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Returns the command's exit code, or that of a failure of the lab.
pub(super) fn run(labs: &Labs, name: &str, arguments: &RunArgs) -> u8 {
    run_guarded(labs, name, arguments).unwrap_or_else(|error| {
        eprintln!("weft: {}", conf::text::escape_lines(&format!("{error:#}")));
        LAB_FAILED
    })
}

fn run_guarded(labs: &Labs, name: &str, arguments: &RunArgs) -> Result<u8> {
    LabFile::load(&arguments.file)?;
    let mut guard = weft_lab(name, "guard")?;
    guard.arg(&arguments.file).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    let mut guard = guard.spawn().context("cannot start the lab")?;
    let mut line = String::new();
    guard.stdout.take().map(|output| BufReader::new(output).read_line(&mut line)).transpose()?;
    let code = (!line.is_empty()).then(|| run_command(labs, name, &arguments.command));
    // Waiting closes the guard's standard input.
    let is_clean = guard.wait()?.success();
    Ok(code.transpose()?.filter(|code| is_clean || *code != 0).unwrap_or(LAB_FAILED))
}

fn run_command(labs: &Labs, name: &str, words: &[OsString]) -> Result<u8> {
    let (program, arguments) = words.split_first().context("no command")?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(
        [labs.dir(name).join("bin")].into_iter().chain(std::env::split_paths(&path)),
    )?;
    let mut command = Command::new(program);
    command.args(arguments).env("WEFT_LAB", name).env("PATH", path);
    die_with_parent(&mut command);
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let [mut interrupt, mut terminate] =
            [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?];
        let mut child = match tokio::process::Command::from(command).spawn() {
            Ok(child) => child,
            Err(error) => {
                eprintln!("weft: cannot run {program:?}: {error}");
                return Ok(NOT_STARTED);
            }
        };
        let pid = child
            .id()
            .and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()))
            .context("the command has no PID")?;
        loop {
            let forwarded = tokio::select! {
                status = child.wait() => return Ok(code_of(status?)),
                _ = interrupt.recv() => rustix::process::Signal::INT,
                _ = terminate.recv() => rustix::process::Signal::TERM,
            };
            rustix::process::kill_process(pid, forwarded)?;
        }
    })
}

pub(super) fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|number| 128 + number));
    code.and_then(|code| code.try_into().ok()).unwrap_or(LAB_FAILED)
}

pub(super) fn guard(name: &str, file: &Path) -> Result<ExitCode> {
    // A failed `up` reports its error and leaves nothing behind.
    if !weft_lab(name, "up")?
        .arg("--file")
        .arg(file)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()?
        .success()
    {
        return Ok(ExitCode::FAILURE);
    }
    // Either step fails only if the parent is gone, and the lab must be removed in any case.
    _ = writeln!(io::stdout(), "ready").and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()));
    ensure!(
        weft_lab(name, "down")?.stdout(Stdio::null()).status()?.success(),
        "cannot remove the lab {name}"
    );
    Ok(ExitCode::SUCCESS)
}

fn weft_lab(name: &str, subcommand: &str) -> Result<Command> {
    let mut command =
        Command::new(std::env::current_exe().context("cannot locate the weft executable")?);
    command.args(["lab", subcommand, "--lab", name]);
    Ok(command)
}
