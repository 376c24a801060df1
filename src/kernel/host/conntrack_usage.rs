//! Detection of a full conntrack table. The kernel then drops the first packet of every connection.

use std::{fs, io};

/// The share of the limit from which the table counts as full. Entries keep expiring, so it is never exactly full.
const FULL_PERCENT: u64 = 99;

/// Describes a full table.
pub(super) fn problem() -> Option<String> {
    match read("count").and_then(|count| Ok(describe(count, read("max")?))) {
        Ok(problem) => problem,
        // No rule has loaded conntrack.
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => Some(format!("cannot read the size of the conntrack table: {error}")),
    }
}

fn read(name: &str) -> io::Result<u64> {
    let text = fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"))?;
    text.trim().parse().map_err(io::Error::other)
}

/// A limit of 0 means none.
fn describe(count: u64, limit: u64) -> Option<String> {
    let is_full = limit > 0 && count * 100 >= limit * FULL_PERCENT;
    is_full.then(|| {
        format!(
            "the host's conntrack table is full at {limit} entries, so the kernel drops new connections of this host, \
             of NodePorts and of pods to external hosts. Raise net.netfilter.nf_conntrack_max"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_at_its_limit_is_reported() {
        assert!(describe(262_100, 262_144).unwrap().contains("262144 entries"));
        assert_eq!(describe(250_000, 262_144), None);
        assert_eq!(describe(250_000, 0), None);
    }
}
