//! Fields, variants and signatures in `bench`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod bench;
    DEFAULT_PORT = u16;
    DURATION_MAX = Duration;
    LANES_MAX = u16;
    PAYLOAD_LEN_MAX = u16;
    ROUND_TRIP_PAYLOAD_LEN_MIN = u16;
    run(SocketAddr, &bench::Plan) -> anyhow::Result<bench::Outcome>;
}
api! { bench::Direction; enum {Send {}, Receive {}, Both {}} }
api! { bench::Outcome; enum {Throughput {bytes: u64, elapsed: Duration, retransmits: u64,
    reordering_seen: u64}, Rate {sent: u64, received: u64, elapsed: Duration}, RoundTrip {count:
    u64, lost: u64, p50: Duration, p90: Duration, p99: Duration, max: Duration}, Connects {count:
    u64, failed: u64, elapsed: Duration}} }
api! { bench::Plan; struct {test: bench::Test, warm_up: Duration, duration: Duration} }
api! { bench::Protocol; enum {Tcp {}, Udp {}} }
api! { Server;
    start(SocketAddr) -> std::io::Result<This>;
    address(&This) -> SocketAddr;
}
api! { bench::Test; enum {TcpThroughput {streams: u16, direction: bench::Direction}, UdpRate
    {payload: u16, flows: u16}, RoundTrip {protocol: bench::Protocol, payload: u16}, ConnectRate
    {parallel: u16}} }
