//! `weft lab serve`: the protocol of `src/programs/cli/lab/serve/README.md`, for test clients.
//!
//! The process has the lab's privileges, and passes sockets to a client that has none.

mod evidence;
pub(super) mod machine;
mod protocol;
mod recorder;
mod session;
mod sockets;
mod taps;

use std::io::{self, BufRead as _, BufReader, ErrorKind, IoSlice, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use lab::{Interrupt, Lab, Labs, sandbox};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{WaitOptions, wait};
use serde_json::json;

use self::protocol::{PROTOCOL, REQUEST_LEN_MAX};
use self::session::{Answer, Session};
use super::run::weft_lab;
use super::{FaultsArg, down};
use crate::signals;

/// How often an idle server looks for a signal.
const IDLE: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// Create a lab from this file, and remove it at the end [default: use an existing lab]
    #[arg(short, long, value_name = "FILE")]
    pub(super) file: Option<PathBuf>,
    /// What faults affect, unless the file says so
    #[arg(long, value_enum, requires = "file")]
    faults: Option<FaultsArg>,
}

pub(super) fn serve(labs: &Labs, name: &str, arguments: &ServeArgs) -> Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_read_timeout(Some(IDLE)).context("standard input must be a Unix socket")?;

    let Some(file) = &arguments.file else { return serve_lab(labs, name, &socket) };
    if let Err(error) = create(name, file, arguments.faults) {
        return respond(&socket, Err(error));
    }

    let served = serve_lab(labs, name, &socket);
    // This process is in the lab's namespaces by now, unless it has failed to get there.
    let removed = if sandbox::is_privileged() { Lab::remove(labs, name) } else { down(labs, name) };
    served.and(removed)
}

/// A failed `up` leaves nothing behind.
fn create(name: &str, file: &Path, faults: Option<FaultsArg>) -> Result<()> {
    let mut up = weft_lab(name, "up")?;
    up.arg("--file").arg(file).args(faults.map(FaultsArg::flag));
    let output = up.stdin(Stdio::null()).stdout(Stdio::null()).output()?;

    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", messages.trim().trim_start_matches("weft: "));
    eprint!("{messages}");
    Ok(())
}

fn serve_lab(labs: &Labs, name: &str, socket: &UnixStream) -> Result<()> {
    let interrupt = Interrupt::default();
    let mut session = match begin(labs, name, &interrupt) {
        Ok(session) => session,
        Err(error) => return respond(socket, Err(error)),
    };
    let greeting = json!({ "protocol": PROTOCOL, "lab": name, "dir": labs.dir(name) });
    respond(socket, Answer::of(greeting))?;

    let mut reader = BufReader::new(socket);
    while let Some(line) = read_line(&mut reader, &interrupt)? {
        let request = serde_json::from_slice(&line).context("invalid request");
        respond(socket, request.and_then(|request| session.answer(request)))?;

        // The programs and daemons that this process has started are its children.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    }
    Ok(())
}

fn begin<'a>(labs: &'a Labs, name: &'a str, interrupt: &Interrupt) -> Result<Session<'a>> {
    // Only a process with one thread can enter a user namespace.
    labs.read(name)?.holder.map_or(Ok(()), sandbox::join_from_outside)?;
    signals::install(interrupt)?;
    Session::begin(labs, name)
}

/// Returns `None` once the client is gone or a signal has arrived.
fn read_line(reader: &mut BufReader<&UnixStream>, stop: &Interrupt) -> Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        let room = REQUEST_LEN_MAX - line.len();
        ensure!(room > 0, "a request has at most {REQUEST_LEN_MAX} bytes");

        match reader.by_ref().take(room as u64).read_until(b'\n', &mut line) {
            Ok(0) => return Ok(None),
            Err(error) if is_gone(&error) || stop.is_set() => return Ok(None),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(Some(line))
}

fn respond(socket: &UnixStream, answer: Result<Answer>) -> Result<()> {
    let sent = match answer {
        Ok(Answer { value, socket: passed }) => send(socket, &json!({ "ok": value }), passed),
        Err(error) => send(socket, &json!({ "error": format!("{error:#}") }), None),
    };
    match sent {
        // The next read ends the session.
        Err(error) if is_gone(&error) => Ok(()),
        sent => Ok(sent?),
    }
}

fn send(
    mut socket: &UnixStream,
    value: &serde_json::Value,
    passed: Option<OwnedFd>,
) -> io::Result<()> {
    let line = format!("{value}\n");
    let fds = Vec::from_iter(passed.as_ref().map(OwnedFd::as_fd));
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&fds));
    }

    let len = sendmsg(socket, &[IoSlice::new(line.as_bytes())], &mut control, SendFlags::NOSIGNAL)?;
    socket.write_all(&line.as_bytes()[len..])
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}
