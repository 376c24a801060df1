//! The clients that may resolve external names. No I/O.

use std::collections::HashSet;
use std::net::IpAddr;

use hickory_proto::rr::Name;
use ipnetwork::IpNetwork;

/// Whether a client's policies let a query leave the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// The query may leave.
    Granted,
    /// A policy forbids it.
    Denied,
    /// The client is a pod whose policies are not known yet.
    Unknown,
}

/// The name in a query.
#[derive(Debug, Clone, Copy)]
pub struct QueryName<'n>(pub &'n Name);

impl QueryName<'_> {
    /// Returns it in lower case and without a trailing dot. A character that no policy can name becomes
    /// `?`, so that a dot inside a label does not pass for a separator.
    pub fn text(self) -> String {
        let mut text = String::with_capacity(self.0.len());
        for label in self.0 {
            if !text.is_empty() {
                text.push('.');
            }
            text.extend(label.iter().map(|byte| match byte {
                b'-' | b'_' => char::from(*byte),
                _ if byte.is_ascii_alphanumeric() => char::from(byte.to_ascii_lowercase()),
                _ => '?',
            }));
        }
        text
    }
}

/// An allowlist of client addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Clients {
    /// The allowed ranges.
    pub ranges: Vec<IpNetwork>,
    /// The allowed single addresses.
    pub hosts: HashSet<IpAddr>,
}

impl Clients {
    pub(crate) fn contains(&self, client: IpAddr) -> bool {
        client.is_loopback()
            || self.ranges.iter().any(|range| range.contains(client))
            || self.hosts.contains(&client)
    }
}
