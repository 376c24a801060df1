//! The connection to `weft lab serve`.

use std::io::{self, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::io::retry_on_intr;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde_json::Value;
use socket2::Socket;

use crate::{Error, Result};

const PROTOCOL: u64 = 1;

/// The server ends when this is dropped, or however this process ends.
#[derive(Debug)]
pub(crate) struct Connection {
    socket: Mutex<UnixStream>,
    server: Child,
    pub(crate) greeting: Value,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) value: Value,
    socket: Option<OwnedFd>,
}

impl Response {
    pub(crate) fn take_socket(&mut self) -> Result<Socket> {
        let socket = self.socket.take().map(Socket::from);
        socket.ok_or_else(|| Error::Lab("the lab has passed no socket".to_owned()))
    }
}

impl Connection {
    pub(crate) fn open(mut command: Command) -> Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        // In a process group of its own, Ctrl-C does not interrupt its cleanup.
        let server =
            command.stdin(OwnedFd::from(theirs)).process_group(0).spawn().map_err(|error| {
                let program = command.get_program().display();
                let advice =
                    format!("cannot run `{program}`: {error}. Install it, or set WEFT to its path");
                io::Error::new(error.kind(), advice)
            })?;
        drop(command);

        let greeting = receive(&socket);
        let mut connection = Self { socket: Mutex::new(socket), server, greeting: Value::Null };
        connection.greeting = greeting?.value;

        match &connection.greeting["protocol"] {
            version if *version == PROTOCOL => Ok(connection),
            other => Err(Error::Lab(format!("`weft` has protocol {other}: upgrade weft-test"))),
        }
    }

    pub(crate) fn request(&self, request: &Value) -> Result<Response> {
        let mut socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        socket.write_all(format!("{request}\n").as_bytes())?;
        receive(&socket)
    }

    pub(crate) fn call(&self, request: &Value) -> Result<Value> {
        Ok(self.request(request)?.value)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let socket = self.socket.get_mut().unwrap_or_else(PoisonError::into_inner);
        match socket.shutdown(Shutdown::Both).and_then(|()| self.server.wait()) {
            Ok(status) if status.success() => {}
            Ok(status) => eprintln!("`weft lab serve` has ended with {status}"),
            Err(error) => eprintln!("cannot wait for `weft lab serve`: {error}"),
        }
    }
}

fn receive(socket: &UnixStream) -> Result<Response> {
    let mut line = Vec::new();
    let mut passed = None;

    while !line.ends_with(b"\n") {
        let mut buffer = [0; 8192];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let read = || {
            recvmsg(
                socket,
                &mut [IoSliceMut::new(&mut buffer)],
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )
        };
        let len = retry_on_intr(read).map_err(io::Error::from)?.bytes;
        if len == 0 {
            let why = "`weft lab serve` has ended; it needs Weft 0.1.3 or later";
            return Err(Error::Lab(why.to_owned()));
        }

        line.extend(&buffer[..len]);
        if let Some(RecvAncillaryMessage::ScmRights(mut fds)) = control.drain().next() {
            passed = fds.next();
        }
    }

    let mut response: Value = serde_json::from_slice(&line).map_err(io::Error::from)?;
    match response["error"].as_str() {
        Some(error) => Err(Error::Lab(error.to_owned())),
        None => Ok(Response { value: response["ok"].take(), socket: passed }),
    }
}

/// Parses a string of a response.
pub(crate) fn parse<T: std::str::FromStr>(value: &Value) -> Result<T> {
    let parsed = value.as_str().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Error::Lab(format!("the lab has answered with an unexpected {value}")))
}

/// Returns the elements of a list in a response.
pub(crate) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the time as the protocol has it.
pub(crate) fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_micros().try_into().unwrap_or(u64::MAX)
}
