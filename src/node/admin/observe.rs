//! The routes that stream a capture and run a trace.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use api::observe::{CaptureLine, CaptureQuery, Trace};
use axum::Json;
use axum::extract::{Query, State};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use conf::cluster::Protocol;
use futures_util::stream;
use plan::explain;
use socket2::{Domain, Socket, Type};
use tokio::sync::watch;
use tokio::time::sleep;
use vswitch::observe::{Observer, Record};

use super::handlers::{Failure, Result, blocking, json_lines, run_blocking, update};
use crate::control::{Names, Probe, SharedControl};

/// Interval for reading an idle capture.
const IDLE: Duration = Duration::from_millis(10);
/// Interval for reporting missed packets, which also detects a closed connection.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const CHUNK_LEN: usize = 256 << 10;
/// A chunk of this length shows that the capture may need more buffers.
const BUSY_LEN: usize = 16 << 10;
/// How long a probe waits for a response. TCP would retransmit after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(900);
/// Interval and number of the messages to the other nodes, before and after the probe.
const ASK_INTERVAL: Duration = Duration::from_millis(60);
const ASKS_BEFORE: usize = 15;
const ASKS_AFTER: usize = 4;

struct Capture {
    control: SharedControl,
    observer: Arc<Observer>,
    _token: Arc<()>,
    stop: watch::Receiver<bool>,
    names: Names,
    reported: Option<Instant>,
    missed: u64,
}

/// Streams packets as JSON lines until the client disconnects or the daemon stops.
pub(super) async fn capture(
    control: SharedControl,
    Query(query): Query<CaptureQuery>,
    stop: watch::Receiver<bool>,
) -> Result<Response> {
    let started =
        update(control.clone(), move |control| control.observation().start_capture(&query)).await?;
    let (observer, token) = started.map_err(Failure::bad_request)?;
    let capture = Capture {
        control,
        observer,
        _token: token,
        stop,
        names: Names::default(),
        reported: None,
        missed: 0,
    };
    let chunks = stream::unfold(capture, async |mut capture| {
        Some((capture.next().await.transpose()?, capture))
    });
    Ok(json_lines(chunks))
}

impl Capture {
    async fn next(&mut self) -> anyhow::Result<Option<String>> {
        let mut chunk = String::new();
        while chunk.is_empty() && !*self.stop.borrow() {
            let is_due = self.reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
            let is_first = self.reported.is_none();
            if is_due {
                self.names = self.control.with(|control| control.observation().names()).await?;
                self.reported = Some(Instant::now());
            }
            let missed = self.observer.missed();
            if std::mem::replace(&mut self.missed, missed) != missed || is_due {
                chunk = serde_json::to_string(&CaptureLine::Missed { missed })? + "\n";
            }
            while chunk.len() < CHUNK_LEN
                && let Some(line) = self.observer.take(|record| line(&self.names, record))
            {
                chunk.extend([&serde_json::to_string(&line)?, "\n"]);
            }

            // Without traffic, this can wait, and so does not slow down the first steps of a test.
            if chunk.len() > BUSY_LEN || (is_due && !is_first) {
                self.observer.grow();
            }
            if chunk.is_empty() {
                sleep(IDLE).await;
            }
        }
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

fn line(names: &Names, record: &Record) -> CaptureLine {
    let time =
        (SystemTime::now() - record.at.elapsed()).duration_since(UNIX_EPOCH).unwrap_or_default();
    CaptureLine::Packet {
        time_us: time.as_micros().try_into().unwrap_or(u64::MAX),
        len: record.len,
        data: STANDARD.encode(&record.bytes),
        hop: Box::new(names.hop(record)),
    }
}

pub(super) async fn trace(
    State(control): State<SharedControl>,
    Json(query): Json<explain::Query>,
) -> Result<Json<Trace>> {
    let id = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ());
    let planned = blocking(control.clone(), move |control| control.plan_probe(&query, id)).await?;
    let mut probe = planned.map_err(Failure::bad_request)?;
    let (socket, source) = run_blocking({
        let probe = probe.clone();
        move || open(&probe)
    })
    .await?
    .map_err(Failure::bad_request)?;
    probe.ends[0] = source;
    let ask = async || {
        let probe = probe.clone();
        let is_complete =
            update(control.clone(), move |control| control.observation().watch_probe(&probe))
                .await?;
        sleep(ASK_INTERVAL).await;
        is_complete.map_err(Failure::bad_request)
    };
    for _ in 0..ASKS_BEFORE {
        if ask().await? {
            break;
        }
    }
    let (protocol, to) = (probe.protocol, probe.ends[1]);
    let result = run_blocking(move || send(&socket, protocol, to)).await?;
    for _ in 0..ASKS_AFTER {
        ask().await?;
    }
    update(control, move |control| control.observation().finish_probe(probe, result))
        .await?
        .map(Json)
        .map_err(Failure::bad_request)
}

/// Binds a socket in the pod's network namespace.
fn open(probe: &Probe) -> Result<(Socket, SocketAddr), String> {
    let kind = match probe.protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
        Protocol::Sctp => return Err("a trace can use TCP or UDP".to_owned()),
    };
    let bind = || {
        let socket = Socket::new(Domain::for_address(probe.ends[0]), kind, None)?;
        socket.bind(&probe.ends[0].into())?;
        let address = socket.local_addr()?.as_socket().ok_or(ErrorKind::AddrNotAvailable)?;
        io::Result::Ok((socket, address))
    };
    let bound = cni::netns::run_in(&probe.netns, bind).map_err(|error| error.to_string())?;
    bound.map_err(|error| format!("cannot bind {} in the pod: {error}", probe.ends[0].ip()))
}

/// Sends a SYN or a datagram, and describes the outcome.
fn send(socket: &Socket, protocol: Protocol, to: SocketAddr) -> Result<String, String> {
    let exchange = || {
        socket.connect_timeout(&to.into(), PROBE_TIMEOUT)?;
        if protocol == Protocol::Tcp {
            return Ok("connected");
        }
        socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
        socket.send(b"weft trace\n")?;
        io::Read::read(&mut &*socket, &mut [0]).map(|_| "answered")
    };
    exchange().map(str::to_owned).or_else(|error: io::Error| {
        match (
            matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock),
            protocol == Protocol::Udp,
        ) {
            (true, true) => Ok("no response, which is normal for UDP".to_owned()),
            (true, false) => Err("no response".to_owned()),
            (false, _) => Err(error.to_string()),
        }
    })
}
