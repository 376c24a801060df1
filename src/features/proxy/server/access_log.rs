//! The access log: one JSON object per line on standard output. A slow reader loses lines instead
//! of delaying requests.

use std::borrow::Cow;
use std::cell::RefCell;
use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use jiff::Timestamp;
use serde::Serialize;

use super::stats::{self, Failure, Stats};

/// Size in bytes at which a batch of lines is passed to the writer.
const BATCH_LEN: usize = 32 << 10;

/// Maximum number of batches that wait for the writer.
const BATCHES_MAX: usize = 128;

#[derive(Debug, Serialize)]
pub(super) struct Line<'a> {
    pub(super) time: Timestamp,
    pub(super) client: Option<IpAddr>,
    pub(super) method: &'a str,
    pub(super) host: Cow<'a, str>,
    pub(super) target: &'a str,
    pub(super) protocol: &'a str,
    pub(super) tls: bool,
    pub(super) status: u16,
    pub(super) bytes: u64,
    pub(super) duration_us: u128,
    pub(super) route: Option<&'a str>,
    pub(super) service: Option<&'a str>,
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) request_id: Cow<'a, str>,
    pub(super) user_agent: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<&'a str>,
}

/// Starts the thread that writes batches.
pub(super) fn start() -> io::Result<(SyncSender<Vec<u8>>, JoinHandle<()>)> {
    let (sender, batches) = sync_channel::<Vec<u8>>(BATCHES_MAX);
    let write = move || {
        let mut has_failed = false;
        for batch in batches {
            let result = io::stdout().write_all(&batch);
            if let (Err(error), false) = (&result, has_failed) {
                tracing::warn!(%error, "cannot write the access log");
            }
            has_failed = result.is_err();
        }
    };
    Ok((sender, thread::Builder::new().name("weft-log".into()).spawn(write)?))
}

/// One worker's buffer.
pub(super) struct AccessLog {
    writer: SyncSender<Vec<u8>>,
    /// The text and the number of lines.
    batch: RefCell<(Vec<u8>, u64)>,
}

impl AccessLog {
    pub(super) fn new(writer: SyncSender<Vec<u8>>) -> Self {
        Self { writer, batch: RefCell::default() }
    }

    pub(super) fn write(&self, line: &Line<'_>, stats: &Stats) {
        let mut batch = self.batch.borrow_mut();
        serde_json::to_writer(&mut batch.0, line).expect("a line has only strings and numbers");
        batch.0.push(b'\n');
        batch.1 += 1;
        if batch.0.len() >= BATCH_LEN {
            drop(batch);
            self.flush(stats);
        }
    }

    pub(super) fn flush(&self, stats: &Stats) {
        let (text, lines) = self.batch.take();
        if lines > 0 && self.writer.try_send(text).is_err() {
            stats::add(&stats.failures[Failure::LogFull as usize], lines);
        }
    }
}
