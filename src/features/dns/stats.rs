//! DNS counters and the live query log.

use std::array;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

/// The kind of zone that a queried name belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    /// The cluster's domain and the reverse zones of its addresses.
    Cluster,
    /// Zones and records from the configuration.
    Static,
    /// Names forwarded to upstream resolvers.
    Forward,
    /// No zone: the request was malformed or unsupported.
    None,
}

impl Part {
    /// Returns the metric label value.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Static => "static",
            Self::Forward => "forward",
            Self::None => "none",
        }
    }
}

/// Number of response codes counted separately: the 16 header codes and BADVERS.
const CODES: usize = 17;

/// Upper bounds of the latency buckets, in microseconds. An extra bucket holds slower responses.
pub const LATENCY_BOUNDS_US: [u64; 8] =
    [100, 300, 1000, 3000, 10_000, 100_000, 1_000_000, 5_000_000];

/// Number of entries buffered for a slow log reader before it misses some.
const LOG_MAX: usize = 1024;

/// A zone with its own response counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CountedZone {
    /// The zone name, as shown in metrics.
    pub name: String,
    /// The kind of zone.
    pub part: Part,
}

/// Counters shared by all listeners.
#[derive(Debug)]
pub struct Stats {
    /// Response counts per zone and code. The last entry counts responses outside any zone.
    zones: Vec<(CountedZone, [AtomicU64; CODES])>,
    latency: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    latency_sum_us: AtomicU64,
    /// Queries answered from the cache.
    pub cache_hits: AtomicU64,
    /// Queries not found in the cache.
    pub cache_misses: AtomicU64,
    /// Expired answers served because no upstream responded.
    pub stale: AtomicU64,
    /// Cache entries refreshed before expiry.
    pub prefetches: AtomicU64,
    /// Failed upstream queries.
    pub forward_failures: AtomicU64,
    /// Queries and TCP connections dropped or rejected at a limit.
    pub overload: AtomicU64,
    /// Queries for external names that the client's policies do not allow.
    pub policy_denied: AtomicU64,
    /// Lookups for which the external names in the pod's search path were prefetched.
    pub autopath: AtomicU64,
    /// Received messages that were not DNS requests.
    pub ignored: AtomicU64,
    /// Responses that could not be sent.
    pub unsent: AtomicU64,
    log: broadcast::Sender<QueryLine>,
}

/// An entry in the query log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum LogLine {
    /// A query and its result.
    Query(QueryLine),
    /// A gap caused by a slow reader.
    Missed {
        /// Number of queries missed.
        missed: u64,
    },
}

/// A logged query and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryLine {
    /// Time of the response.
    pub time: Timestamp,
    /// Client address.
    pub client: IpAddr,
    /// The client pod, as `namespace/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// Queried name.
    pub name: String,
    /// Queried record type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Response code.
    pub rcode: String,
    /// Number of records in the answer section.
    pub answers: usize,
    /// The kind of zone that the name belongs to.
    pub part: Part,
    /// Latency in microseconds.
    pub took_us: u64,
}

/// A snapshot of the counters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    /// Non-zero response counts by zone and code.
    pub responses: Vec<(CountedZone, String, u64)>,
    /// Response counts per bucket of [`LATENCY_BOUNDS_US`], followed by the overflow bucket.
    pub latency: Vec<u64>,
    /// The sum of all latencies, in microseconds.
    pub latency_sum_us: u64,
    /// The remaining counters, by name.
    pub others: Vec<(&'static str, u64)>,
}

impl Stats {
    /// Creates zeroed counters for `zones`, which are later identified by index.
    pub fn new(zones: impl IntoIterator<Item = CountedZone>) -> Self {
        let zero = || AtomicU64::new(0);
        let none = CountedZone { name: "none".to_owned(), part: Part::None };
        let zones = zones.into_iter().chain([none]);
        Self {
            zones: zones.map(|zone| (zone, array::from_fn(|_| zero()))).collect(),
            latency: array::from_fn(|_| zero()),
            latency_sum_us: zero(),
            cache_hits: zero(),
            cache_misses: zero(),
            stale: zero(),
            prefetches: zero(),
            forward_failures: zero(),
            overload: zero(),
            policy_denied: zero(),
            autopath: zero(),
            ignored: zero(),
            unsent: zero(),
            log: broadcast::channel(LOG_MAX).0,
        }
    }

    /// Counts a response for the zone at index `zone`, or outside any zone if `None`.
    pub fn responded(&self, zone: Option<usize>, rcode: ResponseCode, took: Duration) {
        let code = usize::from(u16::from(rcode)).min(CODES - 1);
        let last = self.zones.len() - 1;
        if let Some((_, codes)) = self.zones.get(zone.unwrap_or(last).min(last)) {
            count(&codes[code]);
        }
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = LATENCY_BOUNDS_US.iter().position(|bound| us <= *bound);
        count(&self.latency[bucket.unwrap_or(LATENCY_BOUNDS_US.len())]);
        self.latency_sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Whether the query log has subscribers.
    pub fn is_watched(&self) -> bool {
        self.log.receiver_count() > 0
    }

    /// Sends an entry to the query log's subscribers.
    pub fn log(&self, line: QueryLine) {
        // Sending fails only if the last subscriber has just disconnected.
        let _ = self.log.send(line);
    }

    /// Subscribes to the query log.
    pub fn watch(&self) -> broadcast::Receiver<QueryLine> {
        self.log.subscribe()
    }

    /// Returns a snapshot of all counters.
    pub fn totals(&self) -> Totals {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut responses = Vec::new();
        for (zone, codes) in &self.zones {
            for (code, counter) in (0_u8..).zip(codes) {
                let total = get(counter);
                if total > 0 {
                    responses.push((
                        zone.clone(),
                        code_name(ResponseCode::from(code >> 4, code & 15)),
                        total,
                    ));
                }
            }
        }
        Totals {
            responses,
            latency: self.latency.iter().map(get).collect(),
            latency_sum_us: get(&self.latency_sum_us),
            others: vec![
                ("cache_hits", get(&self.cache_hits)),
                ("cache_misses", get(&self.cache_misses)),
                ("stale_answers", get(&self.stale)),
                ("prefetches", get(&self.prefetches)),
                ("forward_failures", get(&self.forward_failures)),
                ("overload", get(&self.overload)),
                ("autopath", get(&self.autopath)),
                ("ignored", get(&self.ignored)),
                ("unsent", get(&self.unsent)),
                ("policy_denied", get(&self.policy_denied)),
            ],
        }
    }
}

/// Increments a counter.
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Formats a response code as dig does: `NOERROR`, `NXDOMAIN`.
pub fn code_name(rcode: ResponseCode) -> String {
    let known = [
        (ResponseCode::NoError, "NOERROR"),
        (ResponseCode::FormErr, "FORMERR"),
        (ResponseCode::ServFail, "SERVFAIL"),
        (ResponseCode::NXDomain, "NXDOMAIN"),
        (ResponseCode::NotImp, "NOTIMP"),
        (ResponseCode::Refused, "REFUSED"),
        (ResponseCode::BADVERS, "BADVERS"),
    ];
    let name = known.iter().find(|(code, _)| *code == rcode).map(|(_, name)| (*name).to_owned());
    name.unwrap_or_else(|| format!("RCODE{}", u16::from(rcode)))
}
