//! The report of allocated, quarantined and reserved pod addresses.

use api::ipam::{HeldAddress, IpamPool, IpamReport, KeptAddress, QuarantinedAddress};

use super::View;
use crate::control::context::now_unix_s;
use crate::control::pods::device;

impl View<'_> {
    /// Returns the addresses that are allocated, quarantined or reserved.
    pub(in crate::control) fn ipam(&self) -> IpamReport {
        let now = now_unix_s();
        let since = |at: u64| now.saturating_sub(at);
        let pools = self.pods.ipam().usage(now).into_iter().map(|usage| IpamPool {
            prefix: usage.prefix,
            used: usage.used as u64,
            resting: usage.resting as u64,
            free: u64::try_from(usage.free()).unwrap_or(u64::MAX),
            low: usage.is_low(),
        });
        let held = self.pods.ipam().iter().flat_map(|held| {
            held.addresses().map(|address| HeldAddress {
                address,
                container_id: held.attachment.container_id.clone(),
                ifname: held.attachment.ifname.clone(),
                network: held.record.network.clone(),
                namespace: held.record.pod.as_ref().map(|pod| pod.namespace.clone()),
                name: held.record.pod.as_ref().map(|pod| pod.name.clone()),
                since_s: since(held.record.created_unix_s),
                outside_lease: held.outside_lease,
                alive: device::may_be_alive(held),
            })
        });
        let mut held: Vec<_> = held.collect();
        held.sort_by_key(|held| held.address);
        let resting =
            self.pods.ipam().resting(now).map(|(address, resting, free_in_s)| QuarantinedAddress {
                address,
                container_id: resting.attachment.container_id.clone(),
                ifname: resting.attachment.ifname.clone(),
                namespace: resting.pod.as_ref().map(|pod| pod.namespace.clone()),
                name: resting.pod.as_ref().map(|pod| pod.name.clone()),
                since_s: since(resting.released_unix_s),
                free_in_s,
            });
        let kept = self.pods.ipam().kept().iter().map(|(address, kept)| KeptAddress {
            address: *address,
            namespace: kept.namespace.clone(),
            name: kept.name.clone(),
            ifname: kept.ifname.clone(),
            since_s: since(kept.released_unix_s),
        });
        IpamReport {
            pools: pools.collect(),
            held,
            resting: resting.collect(),
            kept: kept.collect(),
            excluded: self.pods.ipam().policy().excluded.clone(),
            reuse_delay_s: self.pods.ipam().policy().reuse_delay_s,
            shortened: self.pods.ipam().shortened(),
        }
    }
}
