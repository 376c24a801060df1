//! The benchmark client.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};

use super::connections::{self, Sender};
use super::control::{Answer, Control, Done, MESSAGE_LIMIT, Report, Request, Token, VERSION};
use super::group::ThreadGroup;
use super::{
    Direction, Outcome, Plan, Protocol, Test, connects, datagrams, round_trip, streams, syscall,
};

/// Timeout for connecting to the server.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// Time to wait for the server's error message after an I/O error.
const EXPLANATION_LIMIT: Duration = Duration::from_millis(500);

const UNEXPECTED_MESSAGE: &str =
    "unexpected message from the server: use the same version of weft on both sides";

/// Runs a measurement against the [`Server`](super::Server) at `server`, from the calling thread's
/// network namespace.
///
/// # Errors
/// When the plan exceeds a limit, the server is unreachable or refuses, or the traffic fails.
pub fn run(server: SocketAddr, plan: &Plan) -> Result<Outcome> {
    plan.check()?;
    let stream = TcpStream::connect_timeout(&server, CONNECT_LIMIT).map_err(|error| {
        anyhow!(
            "cannot connect to the benchmark server at {server}: {error}; run `weft bench serve` \
             there"
        )
    })?;
    let what = || format!("measuring against {server}");
    let mut control = Control::new(stream, None).with_context(what)?;
    let outcome = match plan.test {
        Test::TcpThroughput { streams, direction } => {
            throughput(&mut control, server, plan, streams, direction)
        }
        Test::UdpRate { payload, .. } => rate(&mut control, server, plan, payload),
        Test::RoundTrip { protocol, payload } => {
            round_trip(&mut control, server, plan, protocol, payload)
        }
        Test::ConnectRate { parallel } => connects(&mut control, server, plan, parallel),
    };
    outcome.map_err(|error| explain(&mut control, error)).with_context(what)
}

/// Replaces an I/O error with the server's error message, if it sent one.
fn explain(control: &mut Control, error: anyhow::Error) -> anyhow::Error {
    if !error.is::<io::Error>() {
        return error;
    }
    match control.receive(Instant::now() + EXPLANATION_LIMIT) {
        Ok(Answer::Failed { why }) => anyhow!("server error: {why}"),
        Ok(_) | Err(_) => error,
    }
}

/// Requests a measurement and returns the traffic addresses and the token.
fn request(
    control: &mut Control,
    server: SocketAddr,
    plan: &Plan,
) -> Result<(Vec<SocketAddr>, Token)> {
    control.send(&Request { version: VERSION, plan: *plan })?;
    let answer = receive_answer(control).map_err(|error| {
        if error.is::<io::Error>() {
            anyhow!("{error}; check that the server is `weft bench serve` of the same version")
        } else {
            error
        }
    });
    let Answer::Ready { ports, token } = answer? else { bail!(UNEXPECTED_MESSAGE) };
    let at = |port| {
        // Copy the address to keep the scope ID of a link-local one.
        let mut address = server;
        address.set_port(port);
        address
    };
    Ok((ports.into_iter().map(at).collect(), token))
}

fn wait_for_go(control: &mut Control) -> Result<()> {
    let Answer::Go = receive_answer(control)? else { bail!(UNEXPECTED_MESSAGE) };
    Ok(())
}

fn finish(control: &mut Control) -> Result<Report> {
    control.send(&Done {})?;
    let Answer::Report(report) = receive_answer(control)? else { bail!(UNEXPECTED_MESSAGE) };
    Ok(report)
}

/// Receives the server's next message, turning refusals and failures into errors.
fn receive_answer(control: &mut Control) -> Result<Answer> {
    match control.receive(Instant::now() + MESSAGE_LIMIT)? {
        Answer::Refused { why } => bail!("the server refused the test: {why}"),
        Answer::Failed { why } => bail!("server error: {why}"),
        answer @ (Answer::Ready { .. } | Answer::Go | Answer::Counted | Answer::Report(_)) => {
            Ok(answer)
        }
    }
}

fn throughput(
    control: &mut Control,
    server: SocketAddr,
    plan: &Plan,
    count: u16,
    direction: Direction,
) -> Result<Outcome> {
    let (addresses, token) = request(control, server, plan)?;
    let mut connections = Vec::new();
    for sender in direction.senders() {
        for _ in 0..count {
            connections.push((sender, connections::connect(address(&addresses)?, token, sender)?));
        }
    }
    wait_for_go(control)?;
    let (mut senders, mut receivers) = (ThreadGroup::default(), ThreadGroup::default());
    let start = Instant::now();
    for (sender, stream) in connections {
        match sender {
            Sender::Client => streams::send(&mut senders, stream)?,
            Sender::Server => streams::receive(&mut receivers, stream)?,
        }
    }
    let (received, elapsed) = control.measure(start, plan, || receivers.sample())?;
    receivers.check()?;
    let retransmits = syscall::tcp_counts(senders.streams())?.retransmits;
    let out_of_order = syscall::tcp_counts(receivers.streams())?.out_of_order;
    // Keep sending until the report arrives, because the server may still be measuring.
    let report = finish(control)?;
    let elapsed = match direction {
        Direction::Send => report.elapsed,
        Direction::Receive => elapsed,
        // The two differ by scheduling delays on busy machines.
        Direction::Both => elapsed.max(report.elapsed),
    };
    Ok(Outcome::Throughput {
        bytes: received.done + report.received,
        elapsed,
        retransmits: retransmits + report.retransmits,
        reordering_seen: out_of_order + report.out_of_order,
    })
}

fn rate(control: &mut Control, server: SocketAddr, plan: &Plan, payload: u16) -> Result<Outcome> {
    let (addresses, token) = request(control, server, plan)?;
    let sockets = datagrams::open(&addresses)?;
    datagrams::greet(control, &sockets, token)?;
    wait_for_go(control)?;
    let mut senders = ThreadGroup::default();
    let start = Instant::now();
    for socket in sockets {
        datagrams::send(&mut senders, socket, payload)?;
    }
    let (sent, _) = control.measure(start, plan, || senders.sample())?;
    senders.check()?;
    let Answer::Counted = receive_answer(control)? else { bail!(UNEXPECTED_MESSAGE) };
    drop(senders);
    let report = finish(control)?;
    Ok(Outcome::Rate { sent: sent.done, received: report.received, elapsed: report.elapsed })
}

fn round_trip(
    control: &mut Control,
    server: SocketAddr,
    plan: &Plan,
    protocol: Protocol,
    payload: u16,
) -> Result<Outcome> {
    let (addresses, token) = request(control, server, plan)?;
    // Keep the sockets open until the report arrives, or the server would see a failure.
    match protocol {
        Protocol::Tcp => {
            let stream = connections::connect(address(&addresses)?, token, Sender::Client)?;
            wait_for_go(control)?;
            let outcome = round_trip::measure_tcp(&stream, payload, plan)?;
            finish(control)?;
            Ok(outcome)
        }
        Protocol::Udp => {
            let sockets = datagrams::open(&[address(&addresses)?])?;
            datagrams::greet(control, &sockets, token)?;
            wait_for_go(control)?;
            let outcome = round_trip::measure_udp(&sockets[0], payload, plan)?;
            finish(control)?;
            Ok(outcome)
        }
    }
}

fn connects(
    control: &mut Control,
    server: SocketAddr,
    plan: &Plan,
    parallel: u16,
) -> Result<Outcome> {
    let (addresses, _) = request(control, server, plan)?;
    let address = address(&addresses)?;
    wait_for_go(control)?;
    let mut group = ThreadGroup::default();
    let start = Instant::now();
    for _ in 0..parallel {
        connects::connect(&mut group, address)?;
    }
    let (made, elapsed) = control.measure(start, plan, || group.sample())?;
    drop(group);
    finish(control)?;
    Ok(Outcome::Connects { count: made.done, failed: made.failed, elapsed })
}

/// Returns the traffic address of a single-port measurement.
fn address(addresses: &[SocketAddr]) -> Result<SocketAddr> {
    addresses.first().copied().context("the server returned no port")
}
