//! `weft lab run`: a lab that lasts for one command.
//!
//! It is a client of `weft lab serve`, which removes the lab when its socket closes. That happens
//! however this process ends, even by SIGKILL.

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use lab::{LabFile, Labs, run_in_foreground};
use serde_json::{Value, json};

/// The exit code if the lab cannot be created or removed, as with `env` and `docker run`.
const LAB_FAILED: u8 = 125;
const NOT_STARTED: u8 = 127;

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Lab file
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Directory for the logs and packets of a failed run [default: a new one in $TMPDIR]
    #[arg(long, value_name = "DIR")]
    artifacts: Option<PathBuf>,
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
    let (socket, theirs) = UnixStream::pair()?;
    let mut server = weft_lab(name, "serve")?
        .arg("--file")
        .arg(&arguments.file)
        .stdin(OwnedFd::from(theirs))
        .process_group(0)
        .spawn()
        .context("cannot start the lab")?;

    let code = run_served(labs, name, arguments, BufReader::new(socket));
    let is_clean = server.wait()?.success();
    code.map(|code| if is_clean || code != 0 { code } else { LAB_FAILED })
}

fn run_served(
    labs: &Labs,
    name: &str,
    arguments: &RunArgs,
    mut socket: BufReader<UnixStream>,
) -> Result<u8> {
    read_response(&mut socket)?;
    let code = run_command(labs, name, &arguments.command)?;
    if code == 0 || code == NOT_STARTED {
        return Ok(code);
    }

    let request = json!({ "op": "save", "dir": arguments.artifacts });
    let sent = writeln!(socket.get_mut(), "{request}").map_err(anyhow::Error::from);
    match sent.and_then(|()| read_response(&mut socket)) {
        Ok(dir) => eprintln!("weft: the lab's logs, status and packets are in {dir}"),
        Err(error) => eprintln!("weft: cannot keep the lab's logs: {error:#}"),
    }
    Ok(code)
}

fn read_response(socket: &mut BufReader<UnixStream>) -> Result<Value> {
    let mut line = String::new();
    socket.read_line(&mut line)?;
    let mut response: Value = serde_json::from_str(&line).context("the lab has ended")?;

    if let Some(error) = response["error"].as_str() {
        bail!("{error}");
    }
    Ok(response["ok"].take())
}

fn run_command(labs: &Labs, name: &str, words: &[OsString]) -> Result<u8> {
    let (program, arguments) = words.split_first().context("no command")?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(
        [labs.dir(name).join("bin")].into_iter().chain(std::env::split_paths(&path)),
    )?;
    let mut command = Command::new(program);
    command.args(arguments).env("WEFT_LAB", name).env("PATH", path);

    Ok(run_in_foreground(command).map(code_of).unwrap_or_else(|error| {
        eprintln!("weft: cannot run {program:?}: {error}");
        NOT_STARTED
    }))
}

pub(super) fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|number| 128 + number));
    code.and_then(|code| code.try_into().ok()).unwrap_or(LAB_FAILED)
}

pub(super) fn weft_lab(name: &str, subcommand: &str) -> Result<Command> {
    let mut command =
        Command::new(std::env::current_exe().context("cannot locate the weft executable")?);
    command.args(["lab", subcommand, "--lab", name]);
    Ok(command)
}
