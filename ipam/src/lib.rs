//! The addresses of one node's pods: which are free, who holds which, since when.
//!
//! The node's lease is a prefix per family. Each attachment (one interface of one container) holds at
//! most one address of each. [`Ipam`] keeps the list in memory and in one file; a change is on disk
//! before the call that made it returns, so that no address is given twice, whatever dies when.
//!
//! An address that was given back rests before somebody else gets it ([`Policy::reuse_delay_s`]): caches and
//! connections out there still mean its former holder. The order in which free addresses are taken:
//!
//! 1. the one that was asked for, or refuse
//! 2. with [`Policy::sticky`]: the one that a pod of the same name had before
//! 3. one that neither rests nor is kept for such a pod, the longest unused first
//! 4. one that is kept for another pod's return, the longest unused first
//! 5. one that still rests, the longest first: the delay is shortened, and that is counted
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
//! assert_eq!(ipam.allocate(&attachment, record, &AddressRequest::default())?, allocation, "the same again");
//!
//! ipam.release(&attachment, 1_800_000_060)?;
//! ipam.release(&attachment, 1_800_000_061)?; // nothing left to do, which is not an error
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

#[doc(hidden)]
pub use self::AddressRequest as Wish;

#[doc(hidden)]
pub use self::Quarantined as Resting;

/// Most allocations on one node, far above what a kernel's interfaces allow in practice. It bounds the
/// file and the memory; at the limit [`Ipam::allocate`] fails with [`Error::TooMany`].
pub const ALLOCATIONS_MAX: usize = 16_384;

/// How much of a prefix is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The prefix.
    pub prefix: IpNetwork,
    /// Addresses that can be handed out, without those that are excluded.
    pub capacity: u128,
    /// Addresses held, or left to pods of other nodes.
    pub used: usize,
    /// Of the others: addresses that rest until they may be somebody else's.
    pub resting: usize,
}

impl Usage {
    /// Addresses that nobody has, also those that rest: under need they are given out.
    pub fn free(&self) -> u128 {
        self.capacity.saturating_sub(self.used as u128)
    }

    /// Whether so few are left that a person should do something: a tenth, or less than four.
    pub fn is_low(&self) -> bool {
        self.free() < (self.capacity / 10).max(LOW_MIN).min(self.capacity.div_ceil(2))
    }
}

/// Fewest free addresses that are not called few.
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
    /// When the file is held by another process, damaged, or of another format.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let store = Store::open(path)?;
        let state = match store.read::<Document, Change>()? {
            Some((document, changes)) => document.into_state(changes, path)?,
            None => State::default(),
        };
        Ok(Self { store, state, policy: Policy::default(), shortened: 0, is_dirty: false })
    }

    /// Sets the rules by which addresses are handed out.
    ///
    /// # Errors
    /// When addresses were kept for pods' return, are not to be any more, and the file cannot be written.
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

    /// Sets the prefixes that addresses come from. Allocations outside stay as they are and are marked;
    /// those that a later lease contains again lose the mark.
    ///
    /// # Errors
    /// When a prefix has no room for a pod, or the file cannot be written.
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

    /// Leaves addresses of the lease to other nodes, whose pods had them before this node held it: they are not
    /// handed out until another call leaves them out. `wanted` says to which node each address goes.
    ///
    /// An address that an attachment here holds, or that is not in the lease, is not lent. Returns what is.
    ///
    /// # Errors
    /// When the file cannot be written; then nothing has changed.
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

    /// The addresses that are left to other nodes, and to which.
    pub fn lent(&self) -> &BTreeMap<IpAddr, String> {
        &self.state.lent
    }

    /// The prefixes that addresses come from.
    pub fn lease(&self) -> (Option<Ipv4Network>, Option<Ipv6Network>) {
        (self.state.lease.v4, self.state.lease.v6)
    }

    /// Gives an attachment one address of each family of the lease, or says which it already has. Now is when
    /// the record was created.
    ///
    /// A repeated call gives the same addresses. What the caller says about the attachment (its
    /// namespace, say, if the runtime made a new one) replaces what was known.
    ///
    /// # Errors
    /// [`Error::Exhausted`] when a family has no free address: then neither is given. When what was asked for
    /// cannot be given.
    pub fn allocate(
        &mut self,
        attachment: &Attachment,
        record: Record,
        wish: &AddressRequest,
    ) -> Result<Allocation, Error> {
        let now = record.created_unix_s;
        let mut next = self.state.clone();
        let mut shortened = 0;
        let allocation = match next.allocations.get_mut(attachment) {
            Some(known) => {
                wish.check_held(known)?;
                let known = Arc::make_mut(known);
                let created_unix_s = known.record.created_unix_s;
                known.record = Record { created_unix_s, ..record };
                known.clone()
            }
            None => next.add(attachment, record, wish, &self.policy, &mut shortened)?,
        };
        next.forget_rested(now, &self.policy);
        self.commit(next)?;
        self.shortened += shortened;
        Ok(allocation)
    }

    /// Takes an attachment's addresses back and returns what it held, if anything.
    ///
    /// # Errors
    /// When the file cannot be written; the attachment then still holds its addresses.
    pub fn release(
        &mut self,
        attachment: &Attachment,
        now_unix_s: u64,
    ) -> Result<Option<Allocation>, Error> {
        let mut next = self.state.clone();
        let released = next.remove(attachment, now_unix_s, &self.policy);
        if released.is_some() {
            next.forget_rested(now_unix_s, &self.policy);
        }
        self.commit(next)?;
        Ok(released)
    }

    /// Ends an address's rest, and does not keep it for a pod's return any more. Whether there was anything of
    /// the kind.
    ///
    /// # Errors
    /// When the file cannot be written; then nothing has changed.
    pub fn wake(&mut self, address: IpAddr) -> Result<bool, Error> {
        let mut next = self.state.clone();
        let rested = next.resting.remove(&address).is_some();
        let kept = next.kept.remove(&address).is_some();
        self.commit(next)?;
        Ok(rested || kept)
    }

    /// Releases what is gone: the allocations of an earlier boot, and those for which `is_alive` says no.
    /// Returns them in the order of [`Ipam::iter`].
    ///
    /// # Errors
    /// When the file cannot be written; then nothing is released.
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
        next.forget_rested(now_unix_s, &self.policy);
        (next, released)
    }

    /// What an attachment holds.
    pub fn get(&self, attachment: &Attachment) -> Option<&Allocation> {
        self.state.allocations.get(attachment).map(AsRef::as_ref)
    }

    /// Who holds an address.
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
        let rests =
            |address: &&IpAddr| self.state.rests_for(**address, now_unix_s, &self.policy).is_some();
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

    /// The addresses that rest, each with how long it still does, in seconds.
    pub fn resting(&self, now_unix_s: u64) -> impl Iterator<Item = (IpAddr, &Quarantined, u64)> {
        self.state.resting.iter().filter_map(move |(address, resting)| {
            let left_s = self.state.rests_for(*address, now_unix_s, &self.policy)?;
            Some((*address, resting, left_s))
        })
    }

    /// The addresses that are kept for pods' return.
    pub fn kept(&self) -> &BTreeMap<IpAddr, Kept> {
        &self.state.kept
    }

    /// The rules.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// How often since the start an address was given out that still rested, because no other was free.
    pub fn shortened(&self) -> u64 {
        self.shortened
    }

    /// Writes the new state, if it is one, and only then takes it over.
    fn commit(&mut self, next: State) -> Result<(), Error> {
        if next != self.state {
            // A change is recorded relative to the state in the file.
            self.flush()?;
            let change = Change::between(&self.state, &next);
            self.store.update(&change, || Document::from(&next))?;
            self.state = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
