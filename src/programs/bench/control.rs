//! The control connection of one measurement.
//!
//! ```text
//! client                                   server
//!    │ Request: version, plan ──────────────▶ │ checks, opens sockets for the traffic
//!    │ ◀───────── Ready: ports, token; Refused │
//!    │ ═══ connections, or first datagrams ══▶ │ each begins with the token
//!    │ ◀─────────────────────────────────── Go │ all arrived: both sides start their clocks
//!    │   warm-up, then the measured period     │
//!    │ ◀────────────────────────────── Counted │ UDP rate test only
//!    │ Done ────────────────────────────────▶ │ stops
//!    │ ◀─────────────────────── Report; Failed │
//! ```
//!
//! Each message is a 4-byte big-endian length followed by JSON. Either side can end the measurement
//! at any time by closing the connection.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::group::Sample;
use super::{Plan, nanoseconds};

/// Version of the control protocol and the traffic format.
pub(crate) const VERSION: u32 = 1;

/// Maximum message length. A [`Ready`](Answer::Ready) with all ports is under 1 KiB.
const MESSAGE_LEN_MAX: usize = 4096;

/// Timeout for a message that is due immediately. A saturated tunnel can delay it by seconds.
pub(crate) const MESSAGE_LIMIT: Duration = Duration::from_secs(10);

/// Proves that traffic belongs to a measurement.
pub(crate) type Token = [u8; 16];

/// The part of a request that is the same in all protocol versions.
#[derive(Debug, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u32,
}

/// The client's request for a measurement.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) version: u32,
    pub(crate) plan: Plan,
}

/// Sent by the client when it has finished measuring.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Done {}

/// A message from the server.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub(crate) enum Answer {
    /// The request is rejected. The format is the same in all protocol versions.
    Refused { why: String },
    /// The server is ready for traffic on these ports.
    Ready { ports: Vec<u16>, token: Token },
    /// All traffic sockets are connected and the measurement starts.
    Go,
    /// The server has finished counting, so the client can stop sending datagrams. Until it does,
    /// control messages to the server are unlikely to get through.
    Counted,
    /// The server's results.
    Report(Report),
    /// The measurement failed on the server.
    Failed { why: String },
}

/// The server's results. Fields that do not apply to a test are zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Bytes, or datagrams, received.
    pub(crate) received: u64,
    /// Length of the measured period.
    #[serde(rename = "elapsed_ns", with = "nanoseconds")]
    pub(crate) elapsed: Duration,
    pub(crate) retransmits: u64,
    pub(crate) out_of_order: u64,
}

/// A cancellation signal that wakes all waiters.
#[derive(Debug, Clone)]
pub(crate) struct Stop(Arc<OwnedFd>);

impl Stop {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)))
    }

    /// Sets the signal permanently.
    pub(crate) fn set(&self) {
        // Fails only if the counter is full, in which case the signal is already set.
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }
}

/// The reason a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wake {
    /// The descriptor at this index is ready.
    Ready(usize),
    TimedOut,
    Stopped,
}

/// Waits for one of `sources`, for `stop`, or for `until`.
pub(crate) fn wait(
    sources: &[(&dyn AsFd, PollFlags)],
    stop: Option<&Stop>,
    until: Instant,
) -> io::Result<Wake> {
    loop {
        let mut polled: Vec<PollFd<'_>> =
            sources.iter().map(|(source, flags)| PollFd::new(source, *flags)).collect();
        polled.extend(stop.map(|stop| PollFd::new(&stop.0, PollFlags::IN)));
        let left = until.saturating_duration_since(Instant::now());
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        match poll(&mut polled, Some(&left)) {
            Ok(0) => return Ok(Wake::TimedOut),
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => continue,
            Err(error) => return Err(error.into()),
        }
        let ready = polled.iter().position(|polled| !polled.revents().is_empty());
        return Ok(match ready {
            _ if polled.len() > sources.len() && !polled[sources.len()].revents().is_empty() => {
                Wake::Stopped
            }
            Some(ix) => Wake::Ready(ix),
            None => Wake::TimedOut,
        });
    }
}

/// One end of a control connection. Every operation has a deadline.
#[derive(Debug)]
pub(crate) struct Control {
    stream: TcpStream,
    stop: Option<Stop>,
}

impl Control {
    pub(crate) fn new(stream: TcpStream, stop: Option<Stop>) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, stop })
    }

    pub(crate) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    pub(crate) fn peer(&self) -> io::Result<IpAddr> {
        Ok(self.stream.peer_addr()?.ip().to_canonical())
    }

    pub(crate) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let len = u32::try_from(text.len()).map_err(io::Error::other)?;
        let bytes = [&len.to_be_bytes()[..], &text].concat();
        let until = Instant::now() + MESSAGE_LIMIT;
        let mut sent = 0;
        while sent < bytes.len() {
            match self.stream.write(&bytes[sent..]) {
                Ok(len) => sent += len,
                Err(error) => self.wait_out(error, PollFlags::OUT, until)?,
            }
        }
        Ok(())
    }

    pub(crate) fn receive<T: DeserializeOwned>(&mut self, until: Instant) -> io::Result<T> {
        parse(&self.receive_bytes(until)?)
    }

    /// Receives one message without parsing it.
    pub(crate) fn receive_bytes(&mut self, until: Instant) -> io::Result<Vec<u8>> {
        let mut len = [0; 4];
        self.read_exact(&mut len, until)?;
        let len = usize::try_from(u32::from_be_bytes(len)).map_err(io::Error::other)?;
        if len > MESSAGE_LEN_MAX {
            let text = "received data that is not a benchmark message";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let mut text = vec![0; len];
        self.read_exact(&mut text, until)?;
        Ok(text)
    }

    fn read_exact(&mut self, mut buffer: &mut [u8], until: Instant) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.stream.read(buffer) {
                Ok(0) => return Err(closed()),
                Ok(len) => buffer = &mut buffer[len..],
                Err(error) => self.wait_out(error, PollFlags::IN, until)?,
            }
        }
        Ok(())
    }

    /// Waits until the operation that failed with `error` can be retried, or returns a fatal error.
    fn wait_out(&self, error: io::Error, flags: PollFlags, until: Instant) -> io::Result<()> {
        if error.kind() == io::ErrorKind::Interrupted {
            return Ok(());
        }
        if error.kind() != io::ErrorKind::WouldBlock {
            return Err(error);
        }
        match wait(&[(&self.stream, flags)], self.stop.as_ref(), until)? {
            Wake::Ready(_) => Ok(()),
            Wake::TimedOut => Err(timed_out()),
            Wake::Stopped => Err(stopped()),
        }
    }

    /// Waits out the warm-up that began at `start`, then returns the increase of `sample` over the
    /// measured period and the length of that period.
    pub(crate) fn measure(
        &self,
        start: Instant,
        plan: &Plan,
        sample: impl Fn() -> Sample,
    ) -> io::Result<(Sample, Duration)> {
        self.idle_until(start + plan.warm_up)?;
        let (from, before) = (Instant::now(), sample());
        // Relative to `from`, so that a late start does not shorten the measurement.
        self.idle_until(from + plan.duration)?;
        let (elapsed, after) = (from.elapsed(), sample());
        Ok((after.since(before), elapsed))
    }

    /// Waits for `until`. Fails if the peer disconnects first.
    pub(crate) fn idle_until(&self, until: Instant) -> io::Result<()> {
        self.wait_for(None, until).map(drop)
    }

    /// Returns whether the peer sends data or disconnects before `until`.
    pub(crate) fn has_message(&self, until: Instant) -> io::Result<bool> {
        match wait(&[(&self.stream, PollFlags::IN)], self.stop.as_ref(), until)? {
            Wake::Ready(_) => Ok(true),
            Wake::TimedOut => Ok(false),
            Wake::Stopped => Err(stopped()),
        }
    }

    /// Returns whether `source` becomes readable before `until`. Fails if the peer disconnects
    /// first.
    pub(crate) fn wait_for(&self, source: Option<&dyn AsFd>, until: Instant) -> io::Result<bool> {
        // Check the deadline first: unrelated traffic can keep `source` readable forever.
        if Instant::now() >= until {
            return Ok(false);
        }
        // Poll only for hangup: a message may arrive early and is read later.
        let mut sources: Vec<(&dyn AsFd, PollFlags)> = vec![(&self.stream, PollFlags::RDHUP)];
        sources.extend(source.map(|source| (source, PollFlags::IN)));
        match wait(&sources, self.stop.as_ref(), until)? {
            Wake::Ready(0) => Err(closed()),
            Wake::Ready(_) => Ok(true),
            Wake::TimedOut => Ok(false),
            Wake::Stopped => Err(stopped()),
        }
    }
}

pub(crate) fn parse<T: DeserializeOwned>(message: &[u8]) -> io::Result<T> {
    serde_json::from_slice(message).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("cannot parse message: {error}"))
    })
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection")
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the peer")
}

fn stopped() -> io::Error {
    io::Error::other("the server was stopped")
}
