//! Gossip counters and rejection reasons.

use std::collections::BTreeMap;
use std::time::Duration;

/// Reason for rejecting a datagram or part of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refused {
    /// The datagram exceeds the protocol's maximum size.
    Oversize,
    /// The protocol version is unsupported.
    Version,
    /// The datagram belongs to a different network.
    ForeignNetwork,
    /// The checksum is wrong.
    Damaged,
    /// The datagram is plaintext, but this node has a key.
    Unsealed,
    /// The datagram is encrypted, but this node has no key.
    Sealed,
    /// The datagram's key is not in this node's key file.
    UnknownKey,
    /// Authentication failed: the datagram is corrupted or forged.
    Unauthentic,
    /// The datagram is a replay.
    Replayed,
    /// The datagram is older than the replay window.
    Late,
    /// This node's own datagram came back.
    Reflected,
    /// The datagram cannot be decoded.
    Malformed,
    /// The advertised address differs from the source address, because of NAT or spoofing.
    SourceMismatch,
    /// The sender has this node's own address.
    OwnAddress,
    /// The datagram is for a different node that the sender expects at this address.
    NotForUs,
    /// The response matches no pending request.
    Unsolicited,
    /// The request exceeds the rate limit.
    RateLimited,
    /// The node limit is reached.
    TooManyNodes,
    /// A version, incarnation or epoch is implausibly large.
    BadCounter,
    /// A node name that is empty, too long or not printable.
    BadName,
    /// An address or port is not a valid destination.
    BadAddress,
    /// An MTU is below the minimum.
    BadMtu,
    /// A tunnel endpoint address that is not unicast.
    BadMac,
    /// A lease that is not a subnet of the ranges, or overlaps with another one of its node.
    BadLease,
    /// A range or reserved subnet is invalid, or there are too many.
    BadRange,
    /// A pod has an invalid name, label or address, or is too large.
    BadPod,
    /// The per-node or total pod limit is reached.
    TooManyPods,
    /// An exception is invalid, a grant is outside the node's leases, or there are too many.
    BadException,
    /// A record that does not fit a datagram.
    LongRecord,
    /// There are too many keys, or a key is listed twice.
    BadKeys,
    /// The message is well-formed but violates the failure detector's protocol.
    Protocol,
}

impl Refused {
    /// The reason's name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Oversize => "oversize",
            Self::Version => "version",
            Self::ForeignNetwork => "foreign_network",
            Self::Damaged => "damaged",
            Self::Unsealed => "unsealed",
            Self::Sealed => "sealed",
            Self::UnknownKey => "unknown_key",
            Self::Unauthentic => "unauthentic",
            Self::Replayed => "replayed",
            Self::Late => "late",
            Self::Reflected => "reflected",
            Self::Malformed => "malformed",
            Self::SourceMismatch => "source_mismatch",
            Self::OwnAddress => "own_address",
            Self::NotForUs => "not_for_us",
            Self::Unsolicited => "unsolicited",
            Self::RateLimited => "rate_limited",
            Self::TooManyNodes => "too_many_nodes",
            Self::BadCounter => "bad_counter",
            Self::BadName => "bad_name",
            Self::BadAddress => "bad_address",
            Self::BadMtu => "bad_mtu",
            Self::BadMac => "bad_mac",
            Self::BadLease => "bad_lease",
            Self::BadRange => "bad_range",
            Self::BadPod => "bad_pod",
            Self::TooManyPods => "too_many_pods",
            Self::BadException => "bad_exception",
            Self::LongRecord => "long_record",
            Self::BadKeys => "bad_keys",
            Self::Protocol => "protocol",
        }
    }
}

/// Counters accumulated since startup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams received.
    pub received: u64,
    /// Bytes received, excluding UDP and IP headers.
    pub received_bytes: u64,
    /// Datagrams sent.
    pub sent: u64,
    /// Bytes sent, excluding UDP and IP headers.
    pub sent_bytes: u64,
    /// Messages from sessions not yet verified, which are neither processed nor rejected. The
    /// sender is challenged and retransmits them with its response.
    pub unproven: u64,
    /// Outgoing datagrams dropped because the queue was full.
    pub overflowed: u64,
    /// Events dropped because the queue was full.
    pub events_lost: u64,
    /// Datagrams and records that were refused.
    pub refused: BTreeMap<Refused, u64>,
    /// Propagation delay of new pods.
    pub pods_learned: Ages,
}

/// Histogram of the age of remote pods when this node learned of them.
///
/// The age is the sum of the time spent on each forwarding node. It excludes network transit and
/// needs no synchronized clocks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ages {
    /// Pod count per bucket of [`Ages::BOUNDS_MS`], followed by an overflow bucket.
    pub counts: [u64; Self::BOUNDS_MS.len() + 1],
    /// Sum of all ages.
    pub sum: Duration,
}

impl Ages {
    /// Inclusive upper bound of each bucket, in milliseconds.
    pub const BOUNDS_MS: [u64; 8] = [50, 100, 250, 500, 1000, 2500, 5000, 10_000];

    pub(super) fn add(&mut self, age_ms: u64) {
        let place = Self::BOUNDS_MS.partition_point(|bound| *bound < age_ms);
        self.counts[place] += 1;
        self.sum = self.sum.saturating_add(Duration::from_millis(age_ms));
    }
}

impl Counters {
    /// Counts one refusal.
    pub(super) fn refuse(&mut self, reason: Refused) {
        *self.refused.entry(reason).or_default() += 1;
    }

    /// Returns the number of rejections for `reason`.
    pub fn refused(&self, reason: Refused) -> u64 {
        self.refused.get(&reason).copied().unwrap_or_default()
    }
}
