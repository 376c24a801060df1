//! Address selection and the reuse delay (no I/O).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::Error;
use crate::policy::{AddressRequest, Kept, Policy, Quarantined};
use crate::pool::Pool;
use crate::record::{Allocation, Attachment, Mac, Pod, Record};
use crate::state::State;

/// Limits on quarantined and sticky addresses, which bound the file size. The oldest entry is
/// evicted first.
const QUARANTINED_MAX: usize = 16_384;
const KEPT_MAX: usize = 4096;

/// A selected address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Chosen {
    pub(crate) address: IpAddr,
    /// Whether its reuse delay was cut short.
    pub(crate) is_early_reuse: bool,
}

impl State {
    /// Selects an address from `pool`, or validates the requested address `wanted`.
    pub(crate) fn choose(
        &self,
        pool: &Pool,
        wanted: Option<IpAddr>,
        attachment: &Attachment,
        record: &Record,
        request: &AddressRequest,
        policy: &Policy,
    ) -> Result<Chosen, Error> {
        let now = record.created_unix_s;
        let rested = |address| Chosen { address, is_early_reuse: false };
        if let Some(address) = wanted {
            self.check_wanted(address, attachment, record, request, policy)?;
            return Ok(rested(address));
        }
        let is_out = |address: IpAddr| {
            self.taken.contains(&address)
                || self.lent.contains_key(&address)
                || policy.excludes(address)
                || request.avoid.contains(&address)
        };
        let rests = |address| self.remaining_delay_s(address, now, policy).is_some();
        let usable = |address: &IpAddr| pool.contains(*address) && !is_out(*address);

        let is_own = |kept: &Kept| is_same_pod(kept, attachment, record.pod.as_ref());
        let own = self.kept.iter().filter(|(address, kept)| is_own(kept) && usable(address));
        // No reuse delay is needed: stale references to this address mean the same pod.
        if let Some((address, _)) = own.max_by_key(|(_, kept)| kept.released_unix_s) {
            return Ok(rested(*address));
        }
        let cursor = if pool.prefix().is_ipv4() { self.cursor.v4 } else { self.cursor.v6 };
        let free = pool.next_free(cursor, &policy.excluded, |address| {
            is_out(address) || rests(address) || self.kept.contains_key(&address)
        });
        if let Some(address) = free {
            return Ok(rested(address));
        }
        let kept = self.kept.iter().filter(|(address, _)| usable(address) && !rests(**address));
        if let Some((address, _)) = kept.min_by_key(|(_, kept)| kept.released_unix_s) {
            return Ok(rested(*address));
        }
        let resting = self.resting.iter().filter(|(address, _)| usable(address));
        match resting.min_by_key(|(_, resting)| resting.released_unix_s) {
            Some((address, _)) => Ok(Chosen { address: *address, is_early_reuse: true }),
            None => Err(Error::Exhausted { prefix: pool.prefix(), used: self.used(pool) }),
        }
    }

    fn check_wanted(
        &self,
        address: IpAddr,
        attachment: &Attachment,
        record: &Record,
        request: &AddressRequest,
        policy: &Policy,
    ) -> Result<(), Error> {
        if let Some(excluded) = policy.excluding(address) {
            return Err(Error::Excluded { address, excluded });
        }
        if request.avoid.contains(&address) {
            let holder = "another interface of the same container".to_owned();
            return Err(Error::Taken { address, holder });
        }
        let has_it = |held: &&Allocation| held.addresses().any(|held| held == address);
        if let Some(holder) = self.allocations.values().map(AsRef::as_ref).find(has_it) {
            return Err(Error::Taken { address, holder: holder.attachment.to_string() });
        }
        if let Some(node) = self.lent.get(&address) {
            return Err(Error::Taken { address, holder: format!("a pod of node {node}") });
        }
        let Some(ready_in_s) = self.remaining_delay_s(address, record.created_unix_s, policy)
        else {
            return Ok(());
        };
        let resting = self.resting.get(&address).filter(|resting| {
            let same_name = match (&resting.pod, &record.pod) {
                (Some(former), Some(pod)) => name_of(former) == name_of(pod),
                (Some(_), None) | (None, Some(_)) | (None, None) => false,
            };
            !request.is_delegated && !same_name && resting.attachment != *attachment
        });
        match resting {
            Some(Quarantined { attachment: holder, .. }) => {
                Err(Error::Rests { address, holder: holder.clone(), ready_in_s })
            }
            None => Ok(()),
        }
    }

    /// Returns the requested MAC address if it is free, or derives one from the IP addresses.
    pub(crate) fn choose_mac(
        &self,
        wanted: Option<Mac>,
        v4: Option<Ipv4Addr>,
        v6: Option<Ipv6Addr>,
    ) -> Result<Mac, Error> {
        let holder = |mac| self.allocations.values().find(|held| held.mac == mac);
        if let Some(mac) = wanted {
            return match holder(mac) {
                Some(held) => Err(Error::MacTaken { mac, holder: held.attachment.clone() }),
                None => Ok(mac),
            };
        }
        let mut mac = Mac::for_addresses(v4, v6);
        // Another attachment may have requested it. Candidates far outnumber allocations.
        while holder(mac).is_some() {
            mac = mac.another();
        }
        Ok(mac)
    }

    /// Returns the remaining reuse delay in seconds, or `None` if there is none.
    pub(crate) fn remaining_delay_s(
        &self,
        address: IpAddr,
        now_unix_s: u64,
        policy: &Policy,
    ) -> Option<u64> {
        let resting = self.resting.get(&address)?;
        // A backward clock step must not extend the delay.
        let rested_s = now_unix_s.saturating_sub(resting.released_unix_s.min(now_unix_s));
        policy.reuse_delay_s.checked_sub(rested_s).filter(|left_s| *left_s > 0)
    }

    /// Quarantines a released address and, with sticky addresses, reserves it for its pod.
    pub(crate) fn quarantine(
        &mut self,
        address: IpAddr,
        former: &Allocation,
        now_unix_s: u64,
        policy: &Policy,
    ) {
        let Attachment { ifname, .. } = &former.attachment;
        let pod = former.record.pod.clone();
        if let (true, Some(pod)) = (policy.sticky, &pod) {
            let kept = Kept {
                namespace: pod.namespace.clone(),
                name: pod.name.clone(),
                ifname: ifname.clone(),
                released_unix_s: now_unix_s,
            };
            // Reserve only the latest address per family and pod interface.
            self.kept.retain(|address_of, other| {
                address_of.is_ipv4() != address.is_ipv4()
                    || (&other.namespace, &other.name, &other.ifname)
                        != (&kept.namespace, &kept.name, &kept.ifname)
            });
            evict_oldest(&mut self.kept, KEPT_MAX, |kept| kept.released_unix_s);
            self.kept.insert(address, kept);
        }
        if policy.reuse_delay_s > 0 {
            evict_oldest(&mut self.resting, QUARANTINED_MAX, |resting| resting.released_unix_s);
            let attachment = former.attachment.clone();
            self.resting
                .insert(address, Quarantined { attachment, pod, released_unix_s: now_unix_s });
        }
    }

    /// Removes quarantine entries whose reuse delay has expired.
    pub(crate) fn expire_quarantine(&mut self, now_unix_s: u64, policy: &Policy) {
        let resting = std::mem::take(&mut self.resting);
        let left = resting.into_iter().map(|(address, resting)| {
            // After a backward clock step, treat the address as released now.
            let released_unix_s = resting.released_unix_s.min(now_unix_s);
            (address, Quarantined { released_unix_s, ..resting })
        });
        let delay = policy.reuse_delay_s;
        self.resting =
            left.filter(|(_, resting)| now_unix_s - resting.released_unix_s < delay).collect();
    }
}

fn is_same_pod(kept: &Kept, attachment: &Attachment, pod: Option<&Pod>) -> bool {
    pod.is_some_and(|pod| name_of(pod) == (&kept.namespace, &kept.name))
        && kept.ifname == attachment.ifname
}

fn name_of(pod: &Pod) -> (&String, &String) {
    (&pod.namespace, &pod.name)
}

/// Evicts the oldest entries until one more fits.
fn evict_oldest<T>(map: &mut BTreeMap<IpAddr, T>, max: usize, age: impl Fn(&T) -> u64) {
    while map.len() >= max {
        let oldest = map.iter().min_by_key(|(_, value)| age(value)).map(|(address, _)| *address);
        let Some(oldest) = oldest else { return };
        map.remove(&oldest);
    }
}
