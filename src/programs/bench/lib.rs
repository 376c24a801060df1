//! A traffic generator that measures TCP and UDP performance with real sockets.
//!
//! A [`Server`] listens in one network namespace and [`run`] measures against it from another.
//! Neither depends on Weft, so the same tests work on any network, with or without a tunnel.
//!
//! ```no_run
//! use std::time::Duration;
//! use bench::{self, Direction, Plan, Server, Test};
//!
//! # fn main() -> anyhow::Result<()> {
//! let server = Server::start("127.0.0.1:0".parse()?)?;
//! let plan = Plan {
//!     test: Test::TcpThroughput { streams: 1, direction: Direction::Send },
//!     warm_up: Duration::from_millis(200),
//!     duration: Duration::from_secs(1),
//! };
//! println!("{:?}", bench::run(server.address(), &plan)?);
//! # Ok(())
//! # }
//! ```
//!
//! Each measurement has one TCP control connection ([`control`]) and its own traffic sockets, on
//! ephemeral ports that the server announces. Each socket is blocking and has its own thread, so no
//! event loop affects the results. The server does not authenticate clients. It therefore limits
//! all resources, bounds every wait, and sends only on TCP connections or in reply to a datagram.

mod client;
mod connections;
mod connects;
mod control;
mod datagrams;
mod group;
mod round_trip;
mod server;
mod streams;
mod syscall;

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use connections::Sender;

pub use client::run;
pub use server::Server;

/// The default server port.
pub const DEFAULT_PORT: u16 = 5281;

/// Maximum number of TCP connections, UDP flows or connecting threads per measurement: enough to
/// saturate a machine's CPUs, while a server can still handle several clients.
pub const LANES_MAX: u16 = 64;

/// Maximum UDP payload in an IPv4 packet (RFC 768, RFC 791: 65 535 − 20 − 8).
pub const PAYLOAD_LEN_MAX: u16 = 65_507;

/// Minimum round-trip payload: the sequence number that matches a response to its request.
pub const ROUND_TRIP_PAYLOAD_LEN_MIN: u16 = 8;

/// Maximum length of the warm-up and of the measured period.
pub const DURATION_MAX: Duration = Duration::from_secs(3600);

/// The kind of measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "test", rename_all = "snake_case", deny_unknown_fields)]
pub enum Test {
    /// Throughput of saturated TCP connections.
    TcpThroughput {
        /// Connections in each direction, 1 to [`LANES_MAX`].
        streams: u16,
        /// The direction of the traffic.
        direction: Direction,
    },
    /// Rate of datagrams received while the client sends at full speed.
    UdpRate {
        /// Bytes of UDP payload, 1 to [`PAYLOAD_LEN_MAX`].
        payload: u16,
        /// Sockets, each with a sending thread of its own, 1 to [`LANES_MAX`].
        flows: u16,
    },
    /// Round-trip time with one request in flight.
    RoundTrip {
        /// The transport protocol.
        protocol: Protocol,
        /// Request and response size in bytes, [`ROUND_TRIP_PAYLOAD_LEN_MIN`] to
        /// [`PAYLOAD_LEN_MAX`].
        payload: u16,
    },
    /// Rate at which TCP connections are opened and closed.
    ConnectRate {
        /// Number of connecting threads, 1 to [`LANES_MAX`].
        parallel: u16,
    },
}

/// The direction of traffic, from the client's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// The client sends.
    Send,
    /// The server sends.
    Receive,
    /// Both send at once, over separate connections.
    Both,
}

impl Direction {
    fn senders(self) -> impl Iterator<Item = Sender> {
        let (client, server) = match self {
            Self::Send => (Some(Sender::Client), None),
            Self::Receive => (None, Some(Sender::Server)),
            Self::Both => (Some(Sender::Client), Some(Sender::Server)),
        };
        client.into_iter().chain(server)
    }
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// TCP with `TCP_NODELAY`.
    Tcp,
    /// UDP.
    Udp,
}

/// The parameters of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The test to run.
    pub test: Test,
    /// Time the traffic runs before measurement starts, at most [`DURATION_MAX`].
    #[serde(rename = "warm_up_ns", with = "nanoseconds")]
    pub warm_up: Duration,
    /// Length of the measured period: nonzero and at most [`DURATION_MAX`].
    #[serde(rename = "duration_ns", with = "nanoseconds")]
    pub duration: Duration,
}

impl Plan {
    /// Fails if it exceeds a limit.
    fn check(&self) -> Result<()> {
        let (lanes, what) = match self.test {
            Test::TcpThroughput { streams, .. } => (streams, "streams"),
            Test::UdpRate { flows, .. } => (flows, "flows"),
            Test::ConnectRate { parallel } => (parallel, "parallel connections"),
            Test::RoundTrip { .. } => (1, "streams"),
        };
        ensure!((1..=LANES_MAX).contains(&lanes), "{lanes} {what}: must be 1 to {LANES_MAX}");
        let (payload, least) = match self.test {
            Test::UdpRate { payload, .. } => (payload, 1),
            Test::RoundTrip { payload, .. } => (payload, ROUND_TRIP_PAYLOAD_LEN_MIN),
            Test::TcpThroughput { .. } | Test::ConnectRate { .. } => (1, 1),
        };
        ensure!(
            (least..=PAYLOAD_LEN_MAX).contains(&payload),
            "payload of {payload} bytes: must be {least} to {PAYLOAD_LEN_MAX}"
        );
        ensure!(
            self.warm_up <= DURATION_MAX && self.duration <= DURATION_MAX,
            "duration of {} s with {} s of warm-up: each must be at most {} s",
            self.duration.as_secs_f64(),
            self.warm_up.as_secs_f64(),
            DURATION_MAX.as_secs()
        );
        ensure!(!self.duration.is_zero(), "the duration must not be zero");
        Ok(())
    }

    /// Returns the total time, including the warm-up.
    fn length(&self) -> Duration {
        self.warm_up + self.duration
    }
}

/// The result of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// The result of [`Test::TcpThroughput`].
    Throughput {
        /// Bytes received, summed over both directions.
        bytes: u64,
        /// Length of the measured period at the receiver.
        #[serde(rename = "elapsed_ns", with = "nanoseconds")]
        elapsed: Duration,
        /// Retransmitted segments (`tcpi_total_retrans`), including the warm-up.
        retransmits: u64,
        /// Segments received out of order (`tcpi_rcv_ooopack`), including the warm-up. Segments
        /// that follow a lost one count too.
        reordering_seen: u64,
    },
    /// The result of [`Test::UdpRate`].
    Rate {
        /// Datagrams accepted by the client's kernel.
        sent: u64,
        /// Datagrams read by the server. Datagrams in flight when counting starts make this differ
        /// slightly from `sent` even without loss.
        received: u64,
        /// Length of the measured period at the receiver.
        #[serde(rename = "elapsed_ns", with = "nanoseconds")]
        elapsed: Duration,
    },
    /// The result of [`Test::RoundTrip`].
    RoundTrip {
        /// Responses received in time.
        count: u64,
        /// Requests without a response within 500 ms; UDP only.
        lost: u64,
        /// The median.
        #[serde(rename = "p50_ns", with = "nanoseconds")]
        p50: Duration,
        /// The 90th percentile.
        #[serde(rename = "p90_ns", with = "nanoseconds")]
        p90: Duration,
        /// The 99th percentile.
        #[serde(rename = "p99_ns", with = "nanoseconds")]
        p99: Duration,
        /// The maximum.
        #[serde(rename = "max_ns", with = "nanoseconds")]
        max: Duration,
    },
    /// The result of [`Test::ConnectRate`].
    Connects {
        /// Connections opened and closed.
        count: u64,
        /// Connections that were refused or timed out.
        failed: u64,
        /// Length of the measured period.
        #[serde(rename = "elapsed_ns", with = "nanoseconds")]
        elapsed: Duration,
    },
}

/// Serialization of durations as `u64` nanoseconds, which covers 584 years.
mod nanoseconds {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(value: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(u64::try_from(value.as_nanos()).unwrap_or(u64::MAX))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(test: Test) -> Outcome {
        let server = Server::start("127.0.0.1:0".parse().unwrap()).unwrap();
        let (warm_up, duration) = (Duration::from_millis(50), Duration::from_millis(200));
        run(server.address(), &Plan { test, warm_up, duration }).unwrap()
    }

    #[test]
    fn tcp_throughput_works_in_every_direction() {
        for direction in [Direction::Send, Direction::Receive, Direction::Both] {
            let outcome = measure(Test::TcpThroughput { streams: 2, direction });
            let Outcome::Throughput { bytes, elapsed, .. } = outcome else { panic!("{outcome:?}") };
            assert!(bytes > 100_000 && elapsed >= Duration::from_millis(200), "{outcome:?}");
        }
    }

    #[test]
    fn udp_rate_counts_received_datagrams() {
        let outcome = measure(Test::UdpRate { payload: 64, flows: 2 });
        let Outcome::Rate { sent, received, .. } = outcome else { panic!("{outcome:?}") };
        assert!(sent > 1000 && received > 1000, "{outcome:?}");
    }

    #[test]
    fn round_trip_percentiles_are_ordered() {
        for (protocol, payload) in [
            (Protocol::Tcp, 64),
            (Protocol::Udp, 8),
            (Protocol::Tcp, 65_507),
            (Protocol::Udp, 65_507),
        ] {
            let outcome = measure(Test::RoundTrip { protocol, payload });
            let Outcome::RoundTrip { count, lost, p50, p90, p99, max } = outcome else {
                panic!("{outcome:?}")
            };
            assert!(count > 20 && lost == 0, "{outcome:?}");
            assert!(p50 > Duration::ZERO && p50 <= p90 && p90 <= p99 && p99 <= max, "{outcome:?}");
        }
    }

    #[test]
    fn connect_rate_counts_connections() {
        let outcome = measure(Test::ConnectRate { parallel: 2 });
        let Outcome::Connects { count, failed, elapsed } = outcome else { panic!("{outcome:?}") };
        assert!(count > 100 && failed == 0, "{outcome:?}");
        assert!(elapsed >= Duration::from_millis(200), "{outcome:?}");
    }

    #[test]
    fn plans_beyond_a_limit_are_refused() {
        let second = Duration::from_secs(1);
        let plan = |test| Plan { test, warm_up: second, duration: second };
        let connect = plan(Test::ConnectRate { parallel: 1 });
        assert!(connect.check().is_ok());
        for (plan, why) in [
            (plan(Test::ConnectRate { parallel: 65 }), "65 parallel connections: must be 1 to 64"),
            (plan(Test::UdpRate { payload: 64, flows: 0 }), "0 flows: must be 1 to 64"),
            (plan(Test::UdpRate { payload: 65_508, flows: 1 }), "must be 1 to 65507"),
            (plan(Test::RoundTrip { protocol: Protocol::Udp, payload: 7 }), "must be 8 to 65507"),
            (Plan { duration: Duration::ZERO, ..connect }, "must not be zero"),
            (Plan { warm_up: Duration::from_secs(3601), ..connect }, "at most 3600 s"),
        ] {
            let text = plan.check().unwrap_err().to_string();
            assert!(text.contains(why), "{text}");
        }
    }

    #[test]
    fn json_field_names_include_units() {
        let outcome = Outcome::Rate { sent: 3, received: 2, elapsed: Duration::from_micros(1) };
        let text = serde_json::to_string(&outcome).unwrap();
        assert_eq!(text, r#"{"outcome":"rate","sent":3,"received":2,"elapsed_ns":1000}"#);
        assert_eq!(serde_json::from_str::<Outcome>(&text).unwrap(), outcome);
    }
}
