//! In-memory allocation state and its transitions (no I/O).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::{Ipv4Network, Ipv6Network};
use serde::{Deserialize, Serialize};

use crate::choice::Chosen;
use crate::policy::{AddressRequest, Kept, Policy, Quarantined};
use crate::pool::{Pool, PrefixTooSmall};
use crate::record::{Allocation, Attachment, Record};
use crate::{ALLOCATIONS_MAX, Error};

/// The content of the file. Invariant: no address appears twice, and the map's keys are the
/// allocations' own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) lease: Lease,
    pub(crate) cursor: Cursor,
    /// Values are shared with the previous state, against which each change is diffed.
    pub(crate) allocations: BTreeMap<Attachment, Arc<Allocation>>,
    /// Leased addresses used by pods on other nodes, with the node. Disjoint from `taken`.
    pub(crate) lent: BTreeMap<IpAddr, String>,
    /// Addresses in their reuse delay. Disjoint from `taken`.
    pub(crate) resting: BTreeMap<IpAddr, Quarantined>,
    /// Sticky addresses reserved for returning pods. Disjoint from `taken`.
    pub(crate) kept: BTreeMap<IpAddr, Kept>,
    /// Derived from `allocations`.
    pub(crate) taken: BTreeSet<IpAddr>,
}

/// The node's part of the cluster's range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lease {
    pub(crate) v4: Option<Ipv4Network>,
    pub(crate) v6: Option<Ipv6Network>,
}

/// The most recently allocated addresses, after which the search resumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cursor {
    pub(crate) v4: Option<IpAddr>,
    pub(crate) v6: Option<IpAddr>,
}

impl State {
    /// Allocates addresses and adds the number of reuse delays cut short to `shortened`.
    pub(crate) fn add(
        &mut self,
        attachment: &Attachment,
        record: Record,
        request: &AddressRequest,
        policy: &Policy,
        shortened: &mut u64,
    ) -> Result<Allocation, Error> {
        if self.allocations.len() >= ALLOCATIONS_MAX {
            return Err(Error::TooMany);
        }
        let pools = self.lease.pools()?;
        if pools.iter().all(Option::is_none) {
            return Err(Error::NoLease);
        }
        let wanted = request.by_family(&pools)?;
        let (mut v4, mut v6) = (None, None);
        for (pool, wanted) in pools.iter().zip(wanted) {
            let Some(pool) = pool else { continue };
            let Chosen { address, is_early_reuse } =
                self.choose(pool, wanted, attachment, &record, request, policy)?;
            *shortened += u64::from(is_early_reuse);
            self.resting.remove(&address);
            self.kept.remove(&address);
            match address {
                IpAddr::V4(address) => v4 = Some(address),
                IpAddr::V6(address) => v6 = Some(address),
            }
            // Explicitly requested addresses do not move the cursor.
            match (wanted, address) {
                (Some(_), _) => {}
                (None, IpAddr::V4(_)) => self.cursor.v4 = Some(address),
                (None, IpAddr::V6(_)) => self.cursor.v6 = Some(address),
            }
        }
        let mac = self.choose_mac(record.port.mac().or(request.mac), v4, v6)?;
        let allocation = Allocation {
            attachment: attachment.clone(),
            v4,
            v6,
            mac,
            outside_lease: false,
            record,
        };
        self.taken.extend(allocation.addresses());
        self.allocations.insert(attachment.clone(), Arc::new(allocation.clone()));
        Ok(allocation)
    }

    /// Releases an attachment's addresses and starts their reuse delay.
    pub(crate) fn remove(
        &mut self,
        attachment: &Attachment,
        now_unix_s: u64,
        policy: &Policy,
    ) -> Option<Allocation> {
        let allocation = self.allocations.remove(attachment)?;
        for address in allocation.addresses() {
            self.taken.remove(&address);
            self.quarantine(address, &allocation, now_unix_s, policy);
        }
        Some(Arc::unwrap_or_clone(allocation))
    }

    /// Counts the pool's allocated and lent addresses.
    pub(crate) fn used(&self, pool: &Pool) -> usize {
        let unfree = self.taken.iter().chain(self.lent.keys());
        unfree.filter(|address| pool.contains(**address)).count()
    }
}

impl Lease {
    /// The pools of both families, IPv4 first.
    pub(crate) fn pools(&self) -> Result<[Option<Pool>; 2], PrefixTooSmall> {
        Ok([
            self.v4.map(|prefix| Pool::new(prefix.into())).transpose()?,
            self.v6.map(|prefix| Pool::new(prefix.into())).transpose()?,
        ])
    }
}
