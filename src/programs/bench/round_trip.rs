//! The round-trip time test.
//!
//! Each request is sent after the previous response arrives, so the results describe an unloaded
//! path. Stalls are under-represented, because fewer requests are sent during them (coordinated
//! omission).

use std::io::{self, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::datagrams::is_retryable;
use super::group::{STOP_CHECK_INTERVAL, ThreadGroup};
use super::streams::prepare;
use super::{Outcome, PAYLOAD_LEN_MAX, Plan};

/// Time after which a datagram counts as lost.
const DATAGRAM_LIMIT: Duration = Duration::from_millis(500);

/// Timeout for a TCP response, including retransmissions.
const STREAM_LIMIT: Duration = Duration::from_secs(10);

/// Upper bound of the histogram. Longer times are clamped.
const TIME_NS_MAX: u64 = 60_000_000_000;

/// Precision of the histogram in significant decimal digits.
const DIGITS: u8 = 3;

/// Measures over a TCP connection.
pub(crate) fn measure_tcp(
    mut stream: &TcpStream,
    payload: u16,
    plan: &Plan,
) -> io::Result<Outcome> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(STREAM_LIMIT))?;
    stream.set_write_timeout(Some(STREAM_LIMIT))?;
    let mut request = vec![0x5a; payload.into()];
    let mut answer = vec![0; payload.into()];
    measure(plan, |number| {
        write_number(&mut request, number);
        stream.write_all(&request)?;
        stream.read_exact(&mut answer)?;
        if answer != request {
            return Err(io::Error::other("the response differs from the request"));
        }
        Ok(true)
    })
}

/// Measures with datagrams from a connected socket.
pub(crate) fn measure_udp(socket: &UdpSocket, payload: u16, plan: &Plan) -> io::Result<Outcome> {
    socket.set_read_timeout(Some(DATAGRAM_LIMIT))?;
    socket.set_write_timeout(Some(DATAGRAM_LIMIT))?;
    let mut request = vec![0x5a; payload.into()];
    let mut answer = vec![0; payload.into()];
    measure(plan, |number| {
        write_number(&mut request, number);
        let until = Instant::now() + DATAGRAM_LIMIT;
        match socket.send(&request) {
            Ok(_) => {}
            Err(error) if is_retryable(&error) => return Ok(false),
            Err(error) => return Err(error),
        }
        loop {
            match socket.recv(&mut answer) {
                Ok(len) if answer[..len] == request => return Ok(true),
                // A late response to an earlier request.
                Ok(_) if Instant::now() < until => {}
                Ok(_) => return Ok(false),
                Err(error) if is_retryable(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    })
}

/// Calls `exchange` with increasing sequence numbers for the duration of `plan`. `exchange` returns
/// whether a response arrived.
fn measure(plan: &Plan, mut exchange: impl FnMut(u64) -> io::Result<bool>) -> io::Result<Outcome> {
    let mut times =
        Histogram::<u64>::new_with_bounds(1, TIME_NS_MAX, DIGITS).map_err(io::Error::other)?;
    let mut lost = 0;
    let start = Instant::now();
    let (from, until) = (start + plan.warm_up, start + plan.length());
    for number in 0.. {
        let sent = Instant::now();
        if sent >= until {
            break;
        }
        let is_answered = exchange(number)?;
        let time = sent.elapsed();
        if sent < from {
            continue;
        }
        if is_answered {
            times.saturating_record(u64::try_from(time.as_nanos()).unwrap_or(TIME_NS_MAX));
        } else {
            lost += 1;
        }
    }
    let at = |quantile| Duration::from_nanos(times.value_at_quantile(quantile));
    Ok(Outcome::RoundTrip {
        count: times.len(),
        lost,
        p50: at(0.5),
        p90: at(0.9),
        p99: at(0.99),
        max: Duration::from_nanos(times.max()),
    })
}

fn write_number(request: &mut [u8], number: u64) {
    let number = number.to_be_bytes();
    let len = number.len().min(request.len());
    request[..len].copy_from_slice(&number[..len]);
}

/// Starts a thread that echoes messages of `payload` bytes on `stream`.
pub(crate) fn echo_tcp(group: &mut ThreadGroup, stream: TcpStream, payload: u16) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let stream = prepare(stream)?;
    group.start(Some(Arc::clone(&stream)), move |state| {
        let mut message = vec![0; payload.into()];
        loop {
            (&*stream).read_exact(&mut message)?;
            (&*stream).write_all(&message)?;
            state.done.fetch_add(1, Ordering::Relaxed);
        }
    })
}

/// Starts a thread that echoes datagrams to the peer that `socket` is connected to.
pub(crate) fn echo_udp(group: &mut ThreadGroup, socket: UdpSocket) -> io::Result<()> {
    socket.set_read_timeout(Some(STOP_CHECK_INTERVAL))?;
    socket.set_write_timeout(Some(STOP_CHECK_INTERVAL))?;
    group.start(None, move |state| {
        let mut message = vec![0; PAYLOAD_LEN_MAX.into()];
        while !state.is_stopped() {
            let answered = socket.recv(&mut message).and_then(|len| socket.send(&message[..len]));
            match answered {
                Ok(_) => state.done.fetch_add(1, Ordering::Relaxed),
                // The client counts the loss.
                Err(error) if is_retryable(&error) => state.failed.fetch_add(1, Ordering::Relaxed),
                Err(error) => return Err(error),
            };
        }
        Ok(())
    })
}
