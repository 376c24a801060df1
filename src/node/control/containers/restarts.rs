//! The addresses that stopped Docker containers get back when they start again. No I/O.
//!
//! Proxies such as nginx resolve a name only once, and rely on a bridge to reuse the address. Docker
//! does not say which container an address is for, so this guesses the one that stopped last. If
//! another gets the address, it waits until other nodes no longer apply the old one's policies to it.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// How long an address is remembered, and how many are.
const MEMORY: Duration = Duration::from_secs(600);
const ADDRESSES_MAX: usize = 512;

/// For how long after a release another node may still know the former container.
const DOUBT: Duration = Duration::from_secs(60);

/// The containers that Docker may be starting, by their names in lower case.
#[derive(Debug)]
pub(crate) enum Candidates {
    Listed {
        /// All that are not running.
        stopped: BTreeSet<String>,
        /// Those of them that have just been created.
        new: BTreeSet<String>,
    },
    /// The Engine does not answer, because it is restarting the containers that were running.
    Unknown,
}

impl Candidates {
    fn contains(&self, name: &str) -> bool {
        match self {
            Self::Listed { stopped, new } if new.is_empty() => stopped.contains(name),
            // Compose replaces a container with a new one of the same name.
            Self::Listed { new, .. } => new.contains(name),
            Self::Unknown => true,
        }
    }
}

/// The interface of a container that has had an address.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) name: String,
    /// Unlike the name, it changes when Compose replaces the container.
    pub(super) id: Option<String>,
    /// The order in which the container had got its addresses. Its names resolve to the first.
    pub(super) rank: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Former {
    pub(super) holder: Holder,
    pub(super) address: IpAddr,
}

#[derive(Debug)]
struct Released {
    holder: Holder,
    address: IpAddr,
    at: Instant,
    is_offered: bool,
}

#[derive(Debug)]
pub(super) struct Restarts {
    released: VecDeque<Released>,
    /// The addresses that containers have asked for. Given to another, they would keep those from starting.
    pub(super) fixed: BTreeSet<IpAddr>,
    /// Earlier releases are unknown.
    since: Instant,
}

impl Default for Restarts {
    fn default() -> Self {
        Self { released: VecDeque::new(), fixed: BTreeSet::new(), since: Instant::now() }
    }
}

impl Restarts {
    pub(super) fn release(&mut self, Former { holder, address }: Former, now: Instant) {
        self.released.retain(|old| {
            let is_replaced = old.holder.name == holder.name
                && old.holder.rank == holder.rank
                && old.address.is_ipv4() == address.is_ipv4();
            old.address != address && !is_replaced
        });
        self.released.truncate(ADDRESSES_MAX - 1);
        self.released.push_front(Released { holder, address, at: now, is_offered: false });
    }

    /// Notes whether a container has asked for the address that it gets. Returns whether that is news.
    pub(super) fn set_fixed(&mut self, address: IpAddr, is_fixed: bool) -> bool {
        match is_fixed {
            true => self.fixed.len() < ADDRESSES_MAX && self.fixed.insert(address),
            false => self.fixed.remove(&address),
        }
    }

    /// Returns the addresses that are still on offer, in the order of their release.
    pub(super) fn list(&self, now: Instant) -> Vec<Former> {
        let all = self.released.iter().rev();
        let open = all.filter(|old| !old.is_offered && now < old.at + MEMORY);
        open.map(|old| Former { holder: old.holder.clone(), address: old.address }).collect()
    }

    pub(super) fn has_any(&self, now: Instant) -> bool {
        self.released.front().is_some_and(|latest| now < latest.at + MEMORY)
    }

    /// Returns the next address of the container that is probably starting.
    pub(super) fn offer(
        &mut self,
        candidates: &Candidates,
        is_ipv4: bool,
        now: Instant,
    ) -> Option<IpAddr> {
        let is_open = |old: &Released| {
            let is_free = !old.is_offered && !self.fixed.contains(&old.address);
            is_free && old.address.is_ipv4() == is_ipv4 && now < old.at + MEMORY
        };
        let container = self
            .released
            .iter()
            .find(|old| is_open(old) && candidates.contains(&old.holder.name))?
            .holder
            .name
            .clone();
        let own =
            self.released.iter_mut().filter(|old| is_open(old) && old.holder.name == container);
        let first = own.min_by_key(|old| old.holder.rank)?;
        first.is_offered = true;
        Some(first.address)
    }

    /// Whether other nodes may take one of the `addresses` for another container than the one with this ID.
    pub(super) fn is_in_doubt(
        &self,
        container: Option<&str>,
        addresses: &[IpAddr],
        now: Instant,
    ) -> bool {
        let is_of_another = |old: &Released| {
            addresses.contains(&old.address)
                && now < old.at + DOUBT
                && (container.is_none() || container != old.holder.id.as_deref())
        };
        now < self.since + DOUBT || self.released.iter().any(is_of_another)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        [10, 244, 1, last].into()
    }

    fn after_stops(now: Instant) -> Restarts {
        let mut restarts = Restarts::default();
        for (container, rank, last) in
            [("db", 0, 2), ("api", 0, 3), ("api", 1, 4), ("removed", 0, 5)]
        {
            let id = Some(format!("id-of-{container}"));
            let holder = Holder { name: container.to_owned(), id, rank };
            restarts.release(Former { holder, address: address(last) }, now);
        }
        restarts
    }

    #[test]
    fn the_last_stopped_container_gets_its_addresses_in_order() {
        let now = Instant::now();
        let mut restarts = after_stops(now);
        let stopped = BTreeSet::from(["db", "api"].map(str::to_owned));
        let candidates = Candidates::Listed { stopped: stopped.clone(), new: BTreeSet::new() };
        assert_eq!(restarts.offer(&candidates, false, now), None);
        assert_eq!(restarts.offer(&candidates, true, now + MEMORY), None);
        assert_eq!(restarts.offer(&candidates, true, now), Some(address(3)));
        assert_eq!(restarts.offer(&candidates, true, now), Some(address(4)));
        let candidates = Candidates::Listed { stopped, new: ["other".to_owned()].into() };
        assert_eq!(restarts.offer(&candidates, true, now), None);
    }

    #[test]
    fn a_fixed_address_is_offered_to_no_container() {
        let now = Instant::now();
        let mut restarts = after_stops(now);
        assert!(restarts.set_fixed(address(5), true));
        assert_eq!(restarts.offer(&Candidates::Unknown, true, now), Some(address(3)));

        assert!(restarts.set_fixed(address(5), false));
        assert_eq!(restarts.offer(&Candidates::Unknown, true, now), Some(address(5)));
    }

    #[test]
    fn a_released_address_is_in_doubt_for_other_containers_and_after_a_restart() {
        let later = Instant::now() + 2 * DOUBT;
        let is_in_doubt = |name, at| after_stops(later).is_in_doubt(name, &[address(2)], at);
        assert_eq!(
            [Some("id-of-db"), Some("id-of-api"), None].map(|name| is_in_doubt(name, later)),
            [false, true, true]
        );
        assert!(!is_in_doubt(Some("id-of-api"), later + DOUBT));
        assert!(Restarts::default().is_in_doubt(Some("id-of-db"), &[address(2)], Instant::now()));
    }
}
