//! IP address management for the pods of one node.
//!
//! The node leases one prefix per family. Each attachment (one interface of one container) holds at
//! most one address of each. [`Ipam`] keeps the allocations in memory and in one file. A change is
//! on disk before the call returns, so a crash never causes a duplicate allocation.
//!
//! A released address is quarantined for [`Policy::reuse_delay_s`], because remote caches and
//! connections may still refer to its previous holder. Addresses are selected in this order:
//!
//! 1. the requested address, or an error if it is unavailable
//! 2. with [`Policy::sticky`], the previous address of a pod with the same name
//! 3. the least recently used address that is neither quarantined nor reserved for such a pod
//! 4. the least recently used address reserved for another pod
//! 5. the address quarantined longest; this shortens its delay and increments a counter
//!
//! ```
//! use ipam::{Attachment, Ipam, Netns, PortKind, Record, AddressRequest};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let mut ipam = Ipam::open(&directory.path().join("allocations.json"))?;
//! ipam.set_lease(Some("10.244.1.0/24".parse()?), None)?;
//!
//! let attachment = Attachment { container_id: "c0ffee".into(), ifname: "eth0".into() };
//! let record = Record {
//!     network: "weft".into(),
//!     pod: None,
//!     labels: Default::default(),
//!     port: PortKind::Tap {
//!         netns: Netns { path: "/run/netns/c0ffee".into(), device: 4, inode: 4026532177 },
//!     },
//!     extras: Default::default(),
//!     created_unix_s: 1_800_000_000,
//!     boot_id: "2f1c".into(),
//! };
//! let allocation = ipam.allocate(&attachment, record.clone(), &AddressRequest::default())?;
//! assert_eq!(allocation.v4, Some("10.244.1.2".parse()?));
//! assert_eq!(ipam.allocate(&attachment, record, &AddressRequest::default())?, allocation, "idempotent");
//!
//! ipam.release(&attachment, 1_800_000_060)?;
//! ipam.release(&attachment, 1_800_000_061)?; // releasing twice is not an error
//! # Ok(())
//! # }
//! ```

mod choice;
mod document;
mod error;
pub mod policy;
pub mod pool;
pub mod record;
mod state;
pub mod store;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use serde::{Deserialize, Serialize};

use crate::document::{Change, Document};
pub use crate::error::Error;
pub use crate::policy::{AddressRequest, Kept, Policy, Quarantined};
pub use crate::pool::{Pool, PrefixTooSmall};
pub use crate::record::{
    Allocation, Attachment, Bandwidth, Extras, HostPort, Mac, Netns, Pod, PortKind, Record,
};
use crate::state::{Lease, State};
use crate::store::Store;
pub use crate::store::StoreError;

/// Maximum number of allocations per node, far above the practical number of interfaces. Bounds
/// file size and memory. At the limit, [`Ipam::allocate`] fails with [`Error::TooMany`].
pub const ALLOCATIONS_MAX: usize = 16_384;

/// How much of a prefix is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The prefix.
    pub prefix: IpNetwork,
    /// Allocatable addresses, not counting excluded ranges.
    pub capacity: u128,
    /// Addresses allocated here or lent to pods on other nodes.
    pub used: usize,
    /// Unused addresses in their reuse delay.
    pub resting: usize,
}

impl Usage {
    /// Returns the number of unused addresses. Includes quarantined ones, which are allocated when
    /// no others remain.
    pub fn free(&self) -> u128 {
        self.capacity.saturating_sub(self.used as u128)
    }

    /// Returns whether the prefix is nearly exhausted: less than a tenth, or fewer than four
    /// addresses, are free. The threshold is capped at half the capacity.
    pub fn is_low(&self) -> bool {
        self.free() < (self.capacity / 10).max(LOW_MIN).min(self.capacity.div_ceil(2))
    }
}

/// Minimum threshold for [`Usage::is_low`].
const LOW_MIN: u128 = 4;

/// The allocations of one node.
#[derive(Debug)]
pub struct Ipam {
    store: Store,
    state: State,
    policy: Policy,
    shortened: u64,
    /// Whether the file lacks a change that was made in memory only.
    is_dirty: bool,
}

impl Ipam {
    /// Opens the file, or starts empty when there is none.
    ///
    /// # Errors
    /// Fails if the file is locked by another process, is corrupt, or has another format version.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::load(Store::open(path)?)
    }

    /// Reads the current allocations of another process. Changes to the result cannot be saved.
    ///
    /// # Errors
    /// Fails if the file is corrupt or has another format version.
    pub fn open_read_only(path: &Path) -> Result<Self, Error> {
        Self::load(Store::read_only(path))
    }

    fn load(store: Store) -> Result<Self, Error> {
        let state = match store.read::<Document, Change>()? {
            Some((document, changes)) => document.into_state(changes, store.path())?,
            None => State::default(),
        };
        Ok(Self { store, state, policy: Policy::default(), shortened: 0, is_dirty: false })
    }

    /// Sets the allocation policy.
    ///
    /// # Errors
    /// Fails if disabling sticky addresses drops reservations and the file cannot be written.
    pub fn set_policy(&mut self, policy: Policy) -> Result<(), Error> {
        let mut next = self.state.clone();
        if !policy.sticky {
            next.kept.clear();
        }
        self.commit(next)?;
        self.policy = policy;
        Ok(())
    }

    /// Like [`Ipam::set_policy`], but in memory only: [`Ipam::flush`] or the next change saves it.
    pub fn set_policy_deferred(&mut self, policy: Policy) {
        if !policy.sticky && !self.state.kept.is_empty() {
            self.state.kept.clear();
            self.is_dirty = true;
        }
        self.policy = policy;
    }

    /// Sets the prefixes to allocate from. Allocations outside them are kept and marked; the mark
    /// is cleared if a later lease contains them again.
    ///
    /// # Errors
    /// Fails if a prefix is too small for a pod, or the file cannot be written.
    pub fn set_lease(
        &mut self,
        v4: Option<Ipv4Network>,
        v6: Option<Ipv6Network>,
    ) -> Result<(), Error> {
        let lease = Lease { v4, v6 };
        let pools = lease.pools()?;
        let mut next = self.state.clone();
        next.lease = lease;
        for allocation in next.allocations.values_mut().map(Arc::make_mut) {
            allocation.outside_lease = allocation
                .addresses()
                .any(|address| !pools.iter().flatten().any(|pool| pool.contains(address)));
        }
        next.lent.retain(|address, _| pools.iter().flatten().any(|pool| pool.contains(*address)));
        self.commit(next)
    }

    /// Lends addresses to other nodes whose pods had them before this node acquired the lease.
    /// `wanted` maps each address to its node. A lent address is not allocated until a later call
    /// omits it.
    ///
    /// Skips addresses that are allocated here or are outside the lease. Returns the lent
    /// addresses.
    ///
    /// # Errors
    /// Fails without changing the state if the file cannot be written.
    pub fn lend(
        &mut self,
        wanted: &BTreeMap<IpAddr, String>,
    ) -> Result<&BTreeMap<IpAddr, String>, Error> {
        let pools = self.state.lease.pools()?;
        let mut next = self.state.clone();
        next.lent = wanted.clone();
        next.lent.retain(|address, _| {
            let in_lease = pools.iter().flatten().any(|pool| pool.contains(*address));
            in_lease && !self.state.taken.contains(address)
        });
        self.commit(next)?;
        Ok(&self.state.lent)
    }

    /// Returns the lent addresses and the nodes that use them.
    pub fn lent(&self) -> &BTreeMap<IpAddr, String> {
        &self.state.lent
    }

    /// Returns the leased prefixes.
    pub fn lease(&self) -> (Option<Ipv4Network>, Option<Ipv6Network>) {
        (self.state.lease.v4, self.state.lease.v6)
    }

    /// Allocates one address of each leased family, or returns the attachment's existing
    /// allocation. The record's creation time is used as the current time.
    ///
    /// A repeated call returns the same addresses and updates the stored record, for example with a
    /// namespace that the runtime recreated.
    ///
    /// # Errors
    /// Returns [`Error::Exhausted`], and allocates nothing, if either family has no free address.
    /// Also fails if the request cannot be satisfied.
    pub fn allocate(
        &mut self,
        attachment: &Attachment,
        record: Record,
        request: &AddressRequest,
    ) -> Result<Allocation, Error> {
        let now = record.created_unix_s;
        let mut next = self.state.clone();
        let mut shortened = 0;
        let allocation = match next.allocations.get_mut(attachment) {
            Some(known) => {
                request.check_held(known)?;
                let known = Arc::make_mut(known);
                let created_unix_s = known.record.created_unix_s;
                known.record = Record { created_unix_s, ..record };
                known.clone()
            }
            None => next.add(attachment, record, request, &self.policy, &mut shortened)?,
        };
        next.expire_quarantine(now, &self.policy);
        self.commit(next)?;
        self.shortened += shortened;
        Ok(allocation)
    }

    /// Releases an attachment's addresses and returns its allocation, if any.
    ///
    /// # Errors
    /// Fails if the file cannot be written; the addresses then stay allocated.
    pub fn release(
        &mut self,
        attachment: &Attachment,
        now_unix_s: u64,
    ) -> Result<Option<Allocation>, Error> {
        let mut next = self.state.clone();
        let released = next.remove(attachment, now_unix_s, &self.policy);
        if released.is_some() {
            next.expire_quarantine(now_unix_s, &self.policy);
        }
        self.commit(next)?;
        Ok(released)
    }

    /// Ends an address's reuse delay and sticky reservation. Returns whether it had either.
    ///
    /// # Errors
    /// Fails without changing the state if the file cannot be written.
    pub fn wake(&mut self, address: IpAddr) -> Result<bool, Error> {
        let mut next = self.state.clone();
        let rested = next.resting.remove(&address).is_some();
        let kept = next.kept.remove(&address).is_some();
        self.commit(next)?;
        Ok(rested || kept)
    }

    /// Releases allocations from an earlier boot and those for which `is_alive` returns `false`.
    /// Returns them in the order of [`Ipam::iter`].
    ///
    /// # Errors
    /// Fails without releasing anything if the file cannot be written.
    pub fn reconcile(
        &mut self,
        boot_id: &str,
        now_unix_s: u64,
        is_alive: impl Fn(&Allocation) -> bool,
    ) -> Result<Vec<Allocation>, Error> {
        let (next, released) = self.without_gone(boot_id, now_unix_s, is_alive);
        self.commit(next)?;
        Ok(released)
    }

    /// Like [`Ipam::reconcile`], but in memory only: [`Ipam::flush`] or the next change saves it.
    /// If neither happens, the next start releases the same allocations again.
    pub fn reconcile_deferred(
        &mut self,
        boot_id: &str,
        now_unix_s: u64,
        is_alive: impl Fn(&Allocation) -> bool,
    ) -> Vec<Allocation> {
        let (next, released) = self.without_gone(boot_id, now_unix_s, is_alive);
        self.is_dirty |= next != self.state;
        self.state = next;
        released
    }

    /// Saves deferred changes, if there are any.
    ///
    /// # Errors
    /// Fails if the file cannot be written; the changes then stay pending.
    pub fn flush(&mut self) -> Result<(), Error> {
        if self.is_dirty {
            self.store.write(&Document::from(&self.state))?;
            self.is_dirty = false;
        }
        Ok(())
    }

    /// The state without the allocations of pods that are gone, and those allocations.
    fn without_gone(
        &self,
        boot_id: &str,
        now_unix_s: u64,
        is_alive: impl Fn(&Allocation) -> bool,
    ) -> (State, Vec<Allocation>) {
        let gone: Vec<Attachment> = self
            .iter()
            .filter(|allocation| allocation.record.boot_id != boot_id || !is_alive(allocation))
            .map(|allocation| allocation.attachment.clone())
            .collect();
        let mut next = self.state.clone();
        let released = gone
            .iter()
            .filter_map(|attachment| next.remove(attachment, now_unix_s, &self.policy))
            .collect();
        next.expire_quarantine(now_unix_s, &self.policy);
        (next, released)
    }

    /// Returns an attachment's allocation.
    pub fn get(&self, attachment: &Attachment) -> Option<&Allocation> {
        self.state.allocations.get(attachment).map(AsRef::as_ref)
    }

    /// Returns the allocation that contains `address`.
    pub fn holder(&self, address: IpAddr) -> Option<&Allocation> {
        self.iter().find(|allocation| allocation.addresses().any(|held| held == address))
    }

    /// All allocations, ordered by container id and interface.
    pub fn iter(&self) -> impl Iterator<Item = &Allocation> {
        self.state.allocations.values().map(AsRef::as_ref)
    }

    /// How much of each of the lease's prefixes is in use, IPv4 first.
    pub fn usage(&self, now_unix_s: u64) -> Vec<Usage> {
        let pools = self.state.lease.pools().unwrap_or_default();
        let rests = |address: &&IpAddr| {
            self.state.remaining_delay_s(**address, now_unix_s, &self.policy).is_some()
        };
        pools
            .iter()
            .flatten()
            .map(|pool| Usage {
                prefix: pool.prefix(),
                capacity: pool.capacity_without(&self.policy.excluded),
                used: self.state.used(pool),
                resting: (self.state.resting.keys())
                    .filter(|address| pool.contains(**address) && !self.policy.excludes(**address))
                    .filter(rests)
                    .count(),
            })
            .collect()
    }

    /// Returns the quarantined addresses with their remaining delay in seconds.
    pub fn resting(&self, now_unix_s: u64) -> impl Iterator<Item = (IpAddr, &Quarantined, u64)> {
        self.state.resting.iter().filter_map(move |(address, resting)| {
            let left_s = self.state.remaining_delay_s(*address, now_unix_s, &self.policy)?;
            Some((*address, resting, left_s))
        })
    }

    /// Returns the sticky addresses reserved for returning pods.
    pub fn kept(&self) -> &BTreeMap<IpAddr, Kept> {
        &self.state.kept
    }

    /// Returns the allocation policy.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns how often since startup a reuse delay was cut short because no other address was
    /// free.
    pub fn shortened(&self) -> u64 {
        self.shortened
    }

    /// Persists `next` if it differs from the current state, then makes it current.
    fn commit(&mut self, next: State) -> Result<(), Error> {
        if next != self.state {
            // A change is recorded relative to the state in the file.
            self.flush()?;
            let change = Change::between(&self.state, &next);
            // After a failure, `flush` retries and so shows when the file is writable again.
            let updated = self.store.update(&change, || Document::from(&next));
            updated.inspect_err(|_| self.is_dirty = true)?;
            self.state = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
