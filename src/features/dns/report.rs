//! DNS server status and answers, as printed by `weft dns -o json`.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::Record;
use serde::{Deserialize, Serialize};

use super::answer::Answer;
use super::resolver::Resolver;
use super::stats::{Part, code_name};

/// The status of a node's DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsStatus {
    /// The cluster's domain.
    pub domain: String,
    /// Listen addresses: those of the `kube-system/kube-dns` Service if it exists, otherwise the
    /// configured ones.
    pub addresses: Vec<IpAddr>,
    /// Whether the initial sync is complete. Until then, cluster names get SERVFAIL.
    pub synced: bool,
    /// Number of Services with a DNS name.
    pub services: usize,
    /// Number of pods indexed by address.
    pub pods: usize,
    /// Number of cached upstream answers.
    pub cached: usize,
    /// Upstream resolvers.
    pub upstreams: Vec<UpstreamStatus>,
    /// Response counts by zone and code.
    pub responses: Vec<ResponseCount>,
    /// Response counts per bucket of [`super::stats::LATENCY_BOUNDS_US`], followed by the overflow
    /// bucket.
    pub latency: Vec<u64>,
    /// Sum of all latencies, in microseconds.
    pub latency_sum_us: u64,
    /// Other totals, by name.
    pub totals: Vec<(String, u64)>,
}

/// The status of an upstream resolver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpstreamStatus {
    /// The zone forwarded to it; `.` for the default.
    pub zone: String,
    /// The resolver's address.
    pub address: SocketAddr,
    /// Whether it is responding.
    pub healthy: bool,
    /// Whether it forwards queries back to this node and is therefore skipped.
    pub looping: bool,
}

/// The number of responses for one zone and code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseCount {
    /// The zone: `.` for names outside any other zone, `none` for invalid requests.
    pub zone: String,
    /// The kind of zone: `cluster`, `static`, `forward` or `none`.
    pub part: String,
    /// The response code.
    pub rcode: String,
    /// The number of responses.
    pub count: u64,
}

/// A DNS response in printable form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsAnswer {
    /// The response code, such as `NOERROR`, `NXDOMAIN` or `SERVFAIL`.
    pub rcode: String,
    /// Whether this server owns the zone.
    pub authoritative: bool,
    /// The source of the answer: cluster state, configuration or an upstream.
    pub part: Part,
    /// The answer section.
    pub answer: Vec<DnsRecord>,
    /// The authority section.
    pub authority: Vec<DnsRecord>,
    /// The additional section.
    pub additional: Vec<DnsRecord>,
}

/// A record, as in a zone file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsRecord {
    /// Owner name.
    pub name: String,
    /// Time to live, in seconds.
    pub ttl: u32,
    /// Record type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Record data.
    pub data: String,
}

impl DnsStatus {
    /// Collects the status of a resolver listening on `addresses`.
    pub fn of(resolver: &Resolver, config: &conf::DnsConfig, addresses: &[IpAddr]) -> Self {
        let totals = resolver.stats().totals();
        let known = resolver.known();
        let (services, pods) = known.unwrap_or_default();
        let upstreams = resolver.upstreams().into_iter().map(|server| UpstreamStatus {
            zone: server.zone.to_ascii(),
            address: server.address,
            healthy: server.healthy,
            looping: server.looping,
        });
        let responses = totals.responses.into_iter().map(|(zone, rcode, count)| ResponseCount {
            zone: zone.name,
            part: zone.part.name().to_owned(),
            rcode,
            count,
        });
        let others = totals.others.into_iter().map(|(name, total)| (name.to_owned(), total));
        Self {
            domain: config.domain.to_string(),
            addresses: addresses.to_vec(),
            synced: known.is_some(),
            services,
            pods,
            cached: resolver.cached(),
            upstreams: upstreams.collect(),
            responses: responses.collect(),
            latency: totals.latency,
            latency_sum_us: totals.latency_sum_us,
            totals: others.collect(),
        }
    }
}

impl DnsAnswer {
    /// Converts an answer for display.
    pub fn new(answer: &Answer, part: Part) -> Self {
        let records = |list: &[Record]| list.iter().map(DnsRecord::from).collect();
        Self {
            rcode: code_name(answer.rcode),
            authoritative: answer.authoritative,
            part,
            answer: records(&answer.answers),
            authority: records(&answer.authorities),
            additional: records(&answer.additionals),
        }
    }
}

impl From<&Record> for DnsRecord {
    fn from(record: &Record) -> Self {
        Self {
            name: record.name.to_ascii(),
            ttl: record.ttl,
            kind: record.record_type().to_string(),
            data: record.data.to_string(),
        }
    }
}
