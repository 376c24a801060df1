//! The contents of a DNS response before encoding.

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::SOA;
use hickory_proto::rr::{Name, RData, Record};

/// The response code and records for a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The response code (RFC 1035 §4.1.1).
    pub rcode: ResponseCode,
    /// Whether this server owns the zone (the AA bit).
    pub authoritative: bool,
    /// The answer section.
    pub answers: Vec<Record>,
    /// The authority section: the zone's SOA with negative answers (RFC 2308).
    pub authorities: Vec<Record>,
    /// The additional section, without EDNS.
    pub additionals: Vec<Record>,
}

impl Answer {
    /// Creates an authoritative answer.
    pub fn records(answers: Vec<Record>) -> Self {
        Self {
            rcode: ResponseCode::NoError,
            authoritative: true,
            answers,
            authorities: Vec::new(),
            additionals: Vec::new(),
        }
    }

    /// Creates a NODATA (`NoError`) or NXDOMAIN answer for the zone with this SOA.
    pub fn negative(rcode: ResponseCode, soa: Record) -> Self {
        Self { rcode, authorities: vec![soa], ..Self::records(Vec::new()) }
    }

    /// Creates a non-authoritative answer without records.
    pub fn failure(rcode: ResponseCode) -> Self {
        Self { rcode, authoritative: false, ..Self::records(Vec::new()) }
    }

    /// Whether the name exists, with or without records of the type.
    pub fn exists(&self) -> bool {
        self.rcode == ResponseCode::NoError
    }
}

/// An answer and its DNSSEC status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) answer: Answer,
    /// Whether an upstream validated every record (the AD bit).
    pub(crate) authentic: bool,
}

impl From<Answer> for Reply {
    fn from(answer: Answer) -> Self {
        Self { answer, authentic: false }
    }
}

/// The name of this server in a zone.
pub fn server_name(zone: &Name) -> Name {
    let server = zone.prepend_label("dns").and_then(|name| name.prepend_label("ns"));
    server.unwrap_or_else(|_too_long| zone.clone())
}

/// Synthesizes the SOA record of a zone.
///
/// The serial is constant because the zone is never transferred. The minimum field is the negative
/// caching TTL (RFC 2308 §5).
pub fn soa(zone: &Name, ttl: u32) -> Record {
    let mailbox = zone.prepend_label("hostmaster").unwrap_or_else(|_too_long| zone.clone());
    let data = SOA::new(server_name(zone), mailbox, 1, 7200, 1800, 86_400, ttl);
    Record::from_rdata(zone.clone(), ttl, RData::SOA(data))
}
