//! The `netdev` table of the [`NeighborGuard`], and the report of its drops.

use std::io;
use std::time::{Duration, Instant};

use plan::outputs::neighbor_guard::NeighborGuard;
use plan::outputs::ruleset::neighbor_guard::ruleset;

use super::netlink::{Family, NftMonitor};
use super::nft::{self, TABLE};

/// Gossip announces an address well within this time.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long after the last drop a report expires.
const EXPIRY: Duration = Duration::from_secs(30);

/// How long the kernel may keep a node's MAC address for an address that the node has given up.
const NEIGHBOR_AGE_MAX: Duration = Duration::from_secs(60);

fn removal() -> String {
    format!("table netdev {TABLE}\ndelete table netdev {TABLE}\n")
}

/// Returns the script that replaces the table, or `None` if there is nothing to do.
pub(super) fn script(guard: &NeighborGuard, has_table: bool) -> Option<String> {
    match ruleset(guard) {
        Some(ruleset) => Some(removal() + &nft::declaration("netdev", TABLE, &ruleset)),
        None => has_table.then(removal),
    }
}

/// Removes the table, if it exists.
pub(super) fn remove() -> Result<(), nft::Error> {
    let failed = |cause| nft::Error::Run { cause };
    let has_table =
        match NftMonitor::open().and_then(|mut monitor| monitor.has_table(Family::Netdev, TABLE)) {
            // The kernel has no nftables.
            Err(error) if is_unsupported(&error) => false,
            result => result.map_err(failed)?,
        };

    if has_table { nft::run(TABLE, &removal()) } else { Ok(()) }
}

pub(super) fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EPROTONOSUPPORT | libc::EINVAL))
}

/// The drops since the table was loaded.
#[derive(Debug, Default)]
pub(super) struct Drops {
    count: u64,
    series: Option<Series>,
    /// Until when drops are expected.
    ignored_until: Option<Instant>,
}

/// Drops with less than [`EXPIRY`] between them.
#[derive(Debug, Clone, Copy)]
struct Series {
    first: Instant,
    last: Instant,
}

impl Drops {
    /// Begins to count for a new table. `has_lost_address` says whether it knows fewer addresses.
    pub(super) fn reset(&mut self, has_lost_address: bool, now: Instant) {
        let ignored_until =
            has_lost_address.then_some(now + NEIGHBOR_AGE_MAX).or(self.ignored_until);
        *self = Self { ignored_until, ..Self::default() };
    }

    /// Applies a reading of the counter. Returns a problem if no announcement has ended the drops.
    pub(super) fn update(&mut self, count: u64, now: Instant) -> Option<String> {
        self.series.take_if(|series| now >= series.last + EXPIRY);
        self.ignored_until.take_if(|until| now >= *until);
        if count > self.count && self.ignored_until.is_none() {
            self.series.get_or_insert(Series { first: now, last: now }).last = now;
        }
        self.count = count;

        let Series { first, last } = self.series?;
        (last >= first + PATIENCE).then(|| {
            "pods cannot talk to an address on this host's network that has the MAC address of a node, \
             because that node does not announce it (see `ip neighbor`). If it belongs to a guest of that \
             node, list it in `external` under [encryption]"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_drops_are_reported() {
        let start = Instant::now();
        let mut drops = Drops::default();
        let mut is_reported =
            |count, seconds| drops.update(count, start + Duration::from_secs(seconds)).is_some();

        assert!(!is_reported(5, 0));
        assert!(!is_reported(5, 20), "the drops have stopped");
        assert!(!is_reported(6, 100), "this is another series");
        assert!(is_reported(7, 110));
        assert!(!is_reported(7, 140));
    }

    #[test]
    fn a_former_address_is_not_reported_while_the_kernel_may_remember_it() {
        let start = Instant::now();
        let mut drops = Drops::default();
        drops.reset(true, start);
        drops.reset(false, start);

        let first = (1..100)
            .find(|second| drops.update(*second, start + Duration::from_secs(*second)).is_some());
        assert_eq!(first, Some(70));
    }
}
