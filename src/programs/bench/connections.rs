//! TCP traffic connections. Each starts with a greeting that identifies its measurement.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use super::control::{Control, MESSAGE_LIMIT, Token};

/// Timeout for the greeting, which bounds how long an unrelated connection can block `accept`.
const GREETING_LIMIT: Duration = Duration::from_secs(1);

const GREETING_LEN: usize = size_of::<Token>() + 1;

/// The sending side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    Server,
}

impl Sender {
    fn code(self) -> u8 {
        match self {
            Self::Client => 0,
            Self::Server => 1,
        }
    }
}

/// Connects to `address` for the measurement that `token` belongs to.
pub(crate) fn connect(address: SocketAddr, token: Token, sender: Sender) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&address, MESSAGE_LIMIT)?;
    stream.set_nodelay(true)?;
    let mut greeting = [0; GREETING_LEN];
    greeting[..size_of::<Token>()].copy_from_slice(&token);
    greeting[size_of::<Token>()] = sender.code();
    stream.write_all(&greeting)?;
    Ok(stream)
}

/// Accepts the `wanted` number of connections per sender from the peer of `control`.
pub(crate) fn accept(
    listener: &TcpListener,
    control: &Control,
    token: Token,
    wanted: &[(Sender, u16)],
) -> io::Result<Vec<(Sender, TcpStream)>> {
    let peer = control.peer()?;
    let until = Instant::now() + MESSAGE_LIMIT;
    let mut left = wanted.to_vec();
    let mut streams = Vec::new();
    listener.set_nonblocking(true)?;
    while left.iter().any(|(_, count)| *count > 0) {
        if !control.wait_for(Some(listener), until)? {
            let text = "timed out waiting for the traffic connections";
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        let (stream, address) = match listener.accept() {
            Ok(accepted) => accepted,
            // For example, the connection was reset before it was accepted.
            Err(error) if is_transient(&error) => continue,
            Err(error) => return Err(error),
        };
        if address.ip().to_canonical() != peer {
            continue;
        }
        let Some(sender) = read_greeting(&stream, token) else { continue };
        let Some((_, count)) = left.iter_mut().find(|(of, count)| *of == sender && *count > 0)
        else {
            continue;
        };
        *count -= 1;
        stream.set_nodelay(true)?;
        streams.push((sender, stream));
    }
    Ok(streams)
}

/// Returns whether accept(2) can be retried: it also reports errors of pending connections.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted
    )
}

/// Reads the greeting. Returns `None` if it is missing or invalid.
fn read_greeting(mut stream: &TcpStream, token: Token) -> Option<Sender> {
    let mut greeting = [0; GREETING_LEN];
    stream.set_nonblocking(false).ok()?;
    stream.set_read_timeout(Some(GREETING_LIMIT)).ok()?;
    stream.read_exact(&mut greeting).ok()?;
    let (received, code) = greeting.split_at(size_of::<Token>());
    let sender = [Sender::Client, Sender::Server].into_iter().find(|s| [s.code()] == *code);
    sender.filter(|_| *received == token)
}
