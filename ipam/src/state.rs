//! Who has which address, and what becomes of addresses that are given out and taken back (pure).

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
    /// Shared with the state before a change, which is compared with the one after it.
    pub(crate) allocations: BTreeMap<Attachment, Arc<Allocation>>,
    /// Addresses of the lease that pods of other nodes have, and the nodes. None is an allocation's.
    pub(crate) lent: BTreeMap<IpAddr, String>,
    /// Addresses that were given back a short time ago. None is an allocation's.
    pub(crate) resting: BTreeMap<IpAddr, Quarantined>,
    /// Addresses of pods that are expected to return. None is an allocation's.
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

/// The addresses handed out last, from which the search goes on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cursor {
    pub(crate) v4: Option<IpAddr>,
    pub(crate) v6: Option<IpAddr>,
}

impl State {
    /// Gives an attachment its addresses, and notes in `shortened` how many of them should have rested for longer.
    pub(crate) fn add(
        &mut self,
        attachment: &Attachment,
        record: Record,
        wish: &AddressRequest,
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
        let wanted = wish.by_family(&pools)?;
        let (mut v4, mut v6) = (None, None);
        for (pool, wanted) in pools.iter().zip(wanted) {
            let Some(pool) = pool else { continue };
            let Chosen { address, had_rest_left } =
                self.choose(pool, wanted, attachment, &record, wish, policy)?;
            *shortened += u64::from(had_rest_left);
            self.resting.remove(&address);
            self.kept.remove(&address);
            match address {
                IpAddr::V4(address) => v4 = Some(address),
                IpAddr::V6(address) => v6 = Some(address),
            }
            // What was asked for says nothing of the order of the others.
            match (wanted, address) {
                (Some(_), _) => {}
                (None, IpAddr::V4(_)) => self.cursor.v4 = Some(address),
                (None, IpAddr::V6(_)) => self.cursor.v6 = Some(address),
            }
        }
        let mac = self.choose_mac(record.port.mac().or(wish.mac), v4, v6)?;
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

    /// Takes an attachment's addresses back; they rest from now on.
    pub(crate) fn remove(
        &mut self,
        attachment: &Attachment,
        now_unix_s: u64,
        policy: &Policy,
    ) -> Option<Allocation> {
        let allocation = self.allocations.remove(attachment)?;
        for address in allocation.addresses() {
            self.taken.remove(&address);
            self.rest(address, &allocation, now_unix_s, policy);
        }
        Some(Arc::unwrap_or_clone(allocation))
    }

    /// How many addresses of a pool are held, or left to pods of other nodes.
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
