//! Tracking of senders that fail authentication, to help operators find misconfigured nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::counters::Refused;
use crate::seal::KeyId;
use crate::seal::cipher::Header;

/// A sender whose datagrams fail authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnauthenticatedPeer {
    /// Source address.
    pub address: SocketAddr,
    /// Why the latest datagram was rejected.
    pub reason: Refused,
    /// ID of the key that the latest datagram was encrypted with.
    pub key: Option<KeyId>,
    /// Number of rejected datagrams.
    pub count: u64,
}

/// Unauthenticated senders seen in the last minute.
#[derive(Debug, Default)]
pub(super) struct UnauthenticatedPeers {
    seen: BTreeMap<SocketAddr, Seen>,
}

#[derive(Debug)]
struct Seen {
    stranger: UnauthenticatedPeer,
    last: Instant,
    told: Instant,
}

/// Maximum number of senders tracked.
const STRANGERS_MAX: usize = 64;

/// Minimum interval between reports for a sender whose rejection reason keeps changing.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// How long an idle sender is retained.
const MEMORY: Duration = Duration::from_secs(60);

impl UnauthenticatedPeers {
    /// Records a rejected datagram. Returns the sender if it should be reported.
    pub(super) fn note(
        &mut self,
        from: SocketAddr,
        datagram: &[u8],
        reason: Refused,
        now: Instant,
    ) -> Option<UnauthenticatedPeer> {
        let sealed = matches!(reason, Refused::Sealed | Refused::UnknownKey | Refused::Unauthentic);
        if !sealed && reason != Refused::Unsealed {
            return None;
        }
        let key = Header::read(datagram).filter(|_| sealed).map(|header| header.key);
        if let Some(Seen { stranger, last, told }) = self.seen.get_mut(&from) {
            let is_recent = now < *last + MEMORY;
            let is_other = (stranger.reason, stranger.key) != (reason, key);
            let count = if is_recent { stranger.count.saturating_add(1) } else { 1 };
            *stranger = UnauthenticatedPeer { address: from, reason, key, count };
            *last = now;
            let is_news = !is_recent || is_other && now >= *told + REPORT_INTERVAL;
            if is_news {
                *told = now;
            }
            return is_news.then_some(*stranger);
        }
        if self.seen.len() >= STRANGERS_MAX {
            self.seen.retain(|_, seen| now < seen.last + MEMORY);
        }
        if self.seen.len() >= STRANGERS_MAX {
            return None;
        }
        let stranger = UnauthenticatedPeer { address: from, reason, key, count: 1 };
        self.seen.insert(from, Seen { stranger, last: now, told: now });
        Some(stranger)
    }

    /// Returns the senders seen in the last minute, most recent first.
    pub(super) fn recent(&self, now: Instant) -> Vec<UnauthenticatedPeer> {
        let mut recent: Vec<_> =
            self.seen.values().filter(|seen| now < seen.last + MEMORY).collect();
        recent.sort_by_key(|seen| std::cmp::Reverse(seen.last));
        recent.into_iter().map(|seen| seen.stranger).collect()
    }
}

impl fmt::Display for UnauthenticatedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, reason, key, count } = self;
        let datagrams = if *count == 1 { "datagram" } else { "datagrams" };
        write!(f, "{count} {datagrams} ")?;
        match (reason, key) {
            (Refused::Unsealed, _) => write!(
                f,
                "without encryption from {address}: that node runs with `insecure = true`; \
                 install this network's keys on it"
            ),
            (Refused::Sealed, _) => write!(
                f,
                "with encryption from {address}, but this node runs with `insecure = true`; \
                 install the network's keys on this node"
            ),
            (Refused::UnknownKey, Some(key)) => write!(
                f,
                "with an unknown key ({key}) from {address}: compare `weft key list` on both \
                 nodes and add the missing key with `weft key add`"
            ),
            (_, _) => {
                write!(f, "with an invalid authentication tag from {address}: corrupted or forged")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_is_reported_when_new_or_reason_changes() {
        let (mut strangers, now) = (UnauthenticatedPeers::default(), Instant::now());
        let from: SocketAddr = "192.0.2.1:7946".parse().unwrap();
        let mut note = |reason, after| {
            strangers.note(from, &[], reason, now + Duration::from_secs(after)).is_some()
        };
        assert!(note(Refused::Unsealed, 0));
        assert!(!note(Refused::Unsealed, 1));
        assert!(!note(Refused::UnknownKey, 2), "too soon");
        assert!(!note(Refused::Malformed, 3));
        assert!(!note(Refused::UnknownKey, 14), "same reason");
        assert!(note(Refused::Unsealed, 15));
        assert!(!note(Refused::Unsealed, 74));
        assert!(note(Refused::Unsealed, 200));
        assert_eq!(strangers.recent(now + Duration::from_secs(201))[0].count, 1);
        assert_eq!(strangers.recent(now + Duration::from_secs(300)), []);
    }

    #[test]
    fn sender_count_is_limited() {
        let (mut strangers, now) = (UnauthenticatedPeers::default(), Instant::now());
        for port in 1..200 {
            let from = SocketAddr::from(([192, 0, 2, 1], port));
            strangers.note(from, &[], Refused::Unsealed, now);
        }
        assert_eq!(strangers.recent(now).len(), STRANGERS_MAX);
        let from = SocketAddr::from(([192, 0, 2, 2], 1));
        let later = now + MEMORY;
        assert!(strangers.note(from, &[], Refused::Unsealed, later).is_some());
        assert_eq!(strangers.recent(later).len(), 1);
    }
}
