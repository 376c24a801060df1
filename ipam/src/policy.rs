//! Allocation policy and address requests.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::pool::Pool;
use crate::record::{Allocation, Attachment, Mac, Pod};

/// The allocation policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Delay in seconds before a released address is reused. Default 60; 0 disables it. If no other
    /// address is free, the one quarantined longest is reused early.
    pub reuse_delay_s: u64,
    /// Ranges that are never allocated, even on request. Default none.
    pub excluded: Vec<IpNetwork>,
    /// Whether a pod gets the previous address of a pod with the same namespace and name, unless
    /// another pod needed it. Default `false`.
    pub sticky: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self { reuse_delay_s: 60, excluded: Vec::new(), sticky: false }
    }
}

impl Policy {
    /// The range that excludes `address`.
    pub(crate) fn excluding(&self, address: IpAddr) -> Option<IpNetwork> {
        self.excluded.iter().copied().find(|range| range.contains(address))
    }

    /// Returns whether `address` is in an excluded range.
    pub(crate) fn excludes(&self, address: IpAddr) -> bool {
        self.excluding(address).is_some()
    }
}

/// An attachment's address requirements.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressRequest {
    /// Required addresses, at most one per family. Other families get any free address.
    pub addresses: Vec<IpAddr>,
    /// Whether an external allocator chose the addresses, which bypasses the reuse delay.
    pub is_delegated: bool,
    /// Requested MAC address. Ignored if the port already has one.
    pub mac: Option<Mac>,
    /// Addresses to avoid because the container has them on other interfaces. Two networks may use
    /// the same range.
    pub avoid: Vec<IpAddr>,
}

impl AddressRequest {
    /// Returns the requested address for each pool.
    pub(crate) fn by_family(
        &self,
        pools: &[Option<Pool>; 2],
    ) -> Result<[Option<IpAddr>; 2], Error> {
        let mut wanted: [Option<IpAddr>; 2] = [None, None];
        for address in &self.addresses {
            let family = usize::from(address.is_ipv6());
            if pools[family].is_none_or(|pool| !pool.contains(*address)) {
                let leases: Vec<_> =
                    pools.iter().flatten().map(|pool| pool.prefix().to_string()).collect();
                let leases = leases.join(" ");
                return Err(Error::NotInLease { address: *address, leases });
            }
            match wanted[family] {
                Some(other) if other != *address => {
                    return Err(Error::TwoOfAFamily(other, *address));
                }
                Some(_) | None => wanted[family] = Some(*address),
            }
        }
        Ok(wanted)
    }

    /// Checks that an existing allocation satisfies this request.
    pub(crate) fn check_held(&self, held: &Allocation) -> Result<(), Error> {
        let has = |wanted: &IpAddr| held.addresses().any(|address| address == *wanted);
        let other_mac = self.mac.filter(|mac| *mac != held.mac && held.record.port.mac().is_none());
        if self.addresses.iter().all(has) && other_mac.is_none() {
            return Ok(());
        }
        let text = |addresses: &mut dyn Iterator<Item = IpAddr>, mac: Option<Mac>| {
            let addresses = addresses.map(|address| address.to_string());
            let all: Vec<_> = addresses.chain(mac.map(|mac| mac.to_string())).collect();
            all.join(" ")
        };
        Err(Error::Holds {
            attachment: held.attachment.clone(),
            held: text(&mut held.addresses(), Some(held.mac)),
            wanted: text(&mut self.addresses.iter().copied(), other_mac),
        })
    }
}

/// A released address in its reuse delay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quarantined {
    /// The previous holder.
    pub attachment: Attachment,
    /// The pod, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Pod>,
    /// Release time in seconds since the Unix epoch.
    pub released_unix_s: u64,
}

/// A sticky address reserved for a returning pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kept {
    /// The pod's Kubernetes namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The interface that had it.
    pub ifname: String,
    /// Release time in seconds since the Unix epoch.
    pub released_unix_s: u64,
}
