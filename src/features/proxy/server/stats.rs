//! The counters of one worker.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets for request durations, in milliseconds.
pub const DURATION_BOUNDS_MS: [u32; 11] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 5000, 30_000];

/// An event that costs a connection, an attempt or a log line.
#[derive(Debug, Clone, Copy)]
pub(super) enum Failure {
    Accept,
    Displaced,
    Handshake,
    Protocol,
    SlowClient,
    Backend,
    Ejection,
    LogFull,
    Buffering,
    Mirror,
    DatagramUnrouted,
    DatagramLost,
    SessionDisplaced,
}

/// The metric label of each [`Failure`].
pub const FAILURES: [&str; 13] = [
    "accept",
    "connection_limit",
    "tls_handshake",
    "invalid_http",
    "slow_client",
    "backend",
    "ejection",
    "log_full",
    "request_buffering",
    "mirror",
    "udp_no_backend",
    "udp_send",
    "udp_session_limit",
];

/// The counters of one worker.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Stats {
    /// Client connections that were accepted.
    pub opened: AtomicU64,
    /// Those of them that have ended.
    pub closed: AtomicU64,
    /// Responses to requests that matched no route, by status class.
    pub unrouted: [AtomicU64; 5],
    /// Requests by bucket of [`DURATION_BOUNDS_MS`], followed by the slower ones.
    pub durations: [AtomicU64; DURATION_BOUNDS_MS.len() + 1],
    /// The sum of their durations.
    pub duration_sum_us: AtomicU64,
    /// The count of each of the [`FAILURES`].
    pub failures: [AtomicU64; FAILURES.len()],
}

impl Stats {
    pub(super) fn fail(&self, failure: Failure) {
        add(&self.failures[failure as usize], 1);
    }

    pub(super) fn observe(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        add(
            &self.durations
                [DURATION_BOUNDS_MS.partition_point(|bound| u64::from(*bound) * 1000 < micros)],
            1,
        );
        add(&self.duration_sum_us, micros);
    }
}

pub(super) fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}
