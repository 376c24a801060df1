//! The record that each node advertises about itself.

use std::cmp::Ordering;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use super::addresses::{ADDRESSES_MAX, Addresses};
use super::codec;
use super::counters::Refused;
use super::identity::{COUNTER_MAX, is_reachable};
use crate::config::{LeaseConfig, RANGES_MAX, RESERVED_MAX, covers, is_range, is_subnet, overlaps};
use crate::node_id::NodeId;
use crate::seal::{KEYS_MAX, KeyId};
use crate::subnet::{Claim, Lease, Profile, Standing};

/// Maximum length of a node name, the same as for a DNS label (RFC 1035 §2.3.4).
pub const NAME_LEN_MAX: usize = 63;

/// Maximum length of the software name and version in a record.
pub const SOFTWARE_LEN_MAX: usize = 32;

/// Maximum encoded record size in bytes, chosen so that a record and all headers fit in a datagram.
pub(super) const RECORD_LEN_MAX: usize = 960;

/// Maximum number of nodes that one node grants addresses to.
pub(super) const GRANTS_MAX: usize = 32;

/// Maximum leases per record: one per family, plus room for leases being released or acquired.
pub const LEASES_MAX: usize = 8;

/// A node's record. Only the owner writes it, all nodes replicate it, and the highest version wins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) id: NodeId,
    pub(super) version: u64,
    /// The owner's failure detector incarnation at the time of writing.
    pub(super) incarnation: u64,
    pub(super) name: String,
    pub(super) underlay: IpAddr,
    pub(super) gossip_port: u16,
    pub(super) vxlan_port: u16,
    pub(super) underlay_mtu: u16,
    pub(super) vtep_mac: Mac,
    /// Whether the owner left gracefully.
    pub(super) left: bool,
    /// Daemon name and version. Empty if the node does not run a Weft daemon.
    pub(super) software: String,
    /// Accepted keys, active key first. Empty if the owner gossips in plaintext.
    pub(super) keys: Vec<KeyId>,
    pub(super) leases: Vec<LeaseRecord>,
    /// The ranges that the owner takes its leases from.
    pub(super) ranges: Vec<Prefix>,
    /// Subnets that the owner's configuration excludes from allocation on all nodes.
    pub(super) reserved: Vec<Prefix>,
    /// Addresses of the owner's pods in subnets that it no longer holds.
    pub(super) exceptions: Addresses,
    /// Addresses in the owner's leases that it grants to pods on other nodes.
    pub(super) grants: Vec<Grant>,
    /// Founder of the owner's cluster, if known.
    pub(super) origin: Option<NodeId>,
}

/// Addresses that a subnet's holder grants to another node whose pods had them first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) to: NodeId,
    pub(super) addresses: Addresses,
}

/// Compact wire form of a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Prefix {
    address: IpAddr,
    len: u8,
}

impl Prefix {
    pub(super) fn new(prefix: IpNetwork) -> Self {
        Self { address: prefix.network(), len: prefix.prefix() }
    }

    /// Returns the prefix, or `None` if the length is invalid or host bits are set.
    pub(super) fn network(self) -> Option<IpNetwork> {
        let prefix = IpNetwork::new(self.address, self.len).ok()?;
        (prefix.network() == self.address).then_some(prefix)
    }
}

/// A lease in a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeaseRecord {
    pub(super) network: IpAddr,
    pub(super) prefix_len: u8,
    pub(super) held: bool,
    /// Whether the owner's configuration pins this subnet.
    pub(super) fixed: bool,
    pub(super) epoch: u64,
}

impl LeaseRecord {
    pub(super) fn new(prefix: IpNetwork, standing: Standing) -> Self {
        let Standing { fixed, claim, epoch, .. } = standing;
        let held = claim == Claim::Held;
        Self { network: prefix.network(), prefix_len: prefix.prefix(), held, fixed, epoch }
    }

    /// Returns the precedence of this lease when claimed by `id`.
    pub(super) fn standing(&self, id: NodeId) -> Standing {
        Standing { fixed: self.fixed, claim: self.claim(), epoch: self.epoch, id }
    }

    /// The subnet; `None` if the length is longer than the address.
    pub(super) fn prefix(&self) -> Option<IpNetwork> {
        IpNetwork::new(self.network, self.prefix_len).ok()
    }

    pub(super) fn claim(&self) -> Claim {
        if self.held { Claim::Held } else { Claim::Claiming }
    }
}

impl Record {
    /// Returns the owner's gossip address.
    pub(super) fn address(&self) -> SocketAddr {
        SocketAddr::new(self.underlay, self.gossip_port)
    }

    /// Checks every invariant that later code relies on.
    pub(super) fn validate(&self, config: &LeaseConfig) -> Result<(), Refused> {
        let ensure = |right: bool, reason| if right { Ok(()) } else { Err(reason) };
        let counters = [self.version, self.incarnation];
        ensure(counters.into_iter().all(|counter| counter < COUNTER_MAX), Refused::BadCounter)?;
        ensure(is_name(&self.name) && is_software(&self.software), Refused::BadName)?;
        ensure(is_reachable(self.address()) && self.vxlan_port != 0, Refused::BadAddress)?;
        ensure(self.underlay_mtu >= UNDERLAY_MTU_MIN, Refused::BadMtu)?;
        ensure(self.vtep_mac.is_unicast(), Refused::BadMac)?;
        let twice = |(ix, key): (usize, &KeyId)| self.keys[..ix].contains(key);
        let is_ring = self.keys.len() <= KEYS_MAX && !self.keys.iter().enumerate().any(twice);
        ensure(is_ring, Refused::BadKeys)?;
        ensure(self.leases.len() <= LEASES_MAX, Refused::BadLease)?;
        let ranges = self.validate_ranges()?;
        let mut prefixes: Vec<IpNetwork> = Vec::new();
        for lease in &self.leases {
            let prefix = lease.prefix().ok_or(Refused::BadLease)?;
            let twice = prefixes.iter().any(|other| overlaps(*other, prefix));
            // Accept the owner's ranges too: a wider range may not be configured here yet.
            let mut ranges = ranges.iter().chain(&config.ranges);
            let inside = is_subnet(prefix) && ranges.any(|range| covers(*range, prefix));
            ensure(inside && !twice, Refused::BadLease)?;
            ensure(lease.epoch < COUNTER_MAX, Refused::BadCounter)?;
            prefixes.push(prefix);
        }
        self.validate_addresses(&prefixes, &ranges, config)?;
        ensure(codec::encoded_len(self) <= RECORD_LEN_MAX, Refused::LongRecord)
    }

    /// Checks that exceptions are within a range and grants are within the owner's leases.
    fn validate_addresses(
        &self,
        leases: &[IpNetwork],
        ranges: &[IpNetwork],
        config: &LeaseConfig,
    ) -> Result<(), Refused> {
        let is_in = |prefixes: &[IpNetwork], address: &IpAddr| {
            prefixes.iter().any(|prefix| prefix.contains(*address))
        };
        let exceptions = self.exceptions.list().ok_or(Refused::BadException)?;
        let outside = |address: &IpAddr| !is_in(ranges, address) && !is_in(&config.ranges, address);
        let mut granted = 0;
        for grant in &self.grants {
            let addresses = grant.addresses.list().ok_or(Refused::BadException)?;
            granted += addresses.len();
            if addresses.iter().any(|address| !is_in(leases, address)) {
                return Err(Refused::BadException);
            }
        }
        let few = self.grants.len() <= GRANTS_MAX && granted <= ADDRESSES_MAX;
        let right = few && !exceptions.iter().any(outside);
        if right { Ok(()) } else { Err(Refused::BadException) }
    }

    fn validate_ranges(&self) -> Result<Vec<IpNetwork>, Refused> {
        let ranges: Option<Vec<_>> = self.ranges.iter().map(|range| range.network()).collect();
        let ranges = ranges.filter(|ranges| ranges.iter().all(|range| is_range(*range)));
        let reserved = self.reserved.iter().all(|prefix| prefix.network().is_some());
        let few = self.ranges.len() <= RANGES_MAX && self.reserved.len() <= RESERVED_MAX;
        ranges.filter(|_| reserved && few).ok_or(Refused::BadRange)
    }

    /// Converts the leases to their subnet map form.
    pub(super) fn map_leases(&self) -> Arc<[Lease]> {
        let leases = self.leases.iter().filter_map(|lease| {
            Some(Lease {
                prefix: lease.prefix()?,
                claim: lease.claim(),
                epoch: lease.epoch,
                fixed: lease.fixed,
                contested: false,
            })
        });
        leases.collect()
    }

    /// Converts the remaining fields to their subnet map form.
    pub(super) fn profile(&self) -> Profile {
        let grants = self.grants.iter().flat_map(|grant| {
            let addresses = grant.addresses.list().unwrap_or_default();
            addresses.into_iter().map(|address| (address, grant.to))
        });
        Profile {
            id: self.id,
            name: self.name.clone(),
            underlay: self.underlay,
            vxlan_port: self.vxlan_port,
            gossip_port: self.gossip_port,
            vtep_mac: self.vtep_mac,
            underlay_mtu: self.underlay_mtu,
            software: self.software.clone(),
            origin: self.origin,
            keys: self.keys.clone(),
            asked: self.exceptions.list().unwrap_or_default(),
            grants: grants.collect(),
            version: self.version,
        }
    }

    /// Returns a hash of the content that is the same on every node.
    ///
    /// The hash detects differences but is not cryptographic.
    pub(super) fn digest(&self) -> u64 {
        codec::hash(&codec::encode_record(self))
    }

    /// Orders two records of one node by version. Versions can be equal after a disk rollback or
    /// clone; the digest then breaks the tie so that all nodes converge.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        self.version.cmp(&other.version).then_with(|| self.digest().cmp(&other.digest()))
    }
}

/// Minimum underlay MTU: every IPv4 host must accept 576 bytes (RFC 791 §3.1).
pub const UNDERLAY_MTU_MIN: u16 = 576;

/// Returns whether `name` is a valid node name: 1 to 63 printable ASCII characters without spaces.
pub fn is_name(name: &str) -> bool {
    (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns whether `software` is a valid software name and version: 0 to 32 printable ASCII
/// characters without spaces.
pub fn is_software(software: &str) -> bool {
    software.len() <= SOFTWARE_LEN_MAX && software.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The finalizer of `SplitMix64`: every input bit changes every output bit with probability one half.
pub(super) fn stir(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::gossip) fn record(id: u8, version: u64) -> Record {
        let id = NodeId([id; 16]);
        Record {
            id,
            version,
            incarnation: 1,
            name: "node".to_owned(),
            underlay: IpAddr::from([192, 0, 2, id.0[0]]),
            gossip_port: 7946,
            vxlan_port: 4789,
            underlay_mtu: 1500,
            vtep_mac: id.vtep_mac(),
            left: false,
            software: "weft/0.1.0".to_owned(),
            keys: vec![KeyId([1; 8])],
            leases: vec![lease(&format!("10.244.{}.0/24", id.0[0]), true, 1)],
            ranges: vec![Prefix::new("10.244.0.0/16".parse().unwrap())],
            reserved: Vec::new(),
            exceptions: Addresses::default(),
            grants: Vec::new(),
            origin: Some(NodeId([1; 16])),
        }
    }

    pub(in crate::gossip) fn addresses(list: &[&str]) -> Addresses {
        Addresses::new(&list.iter().map(|address| address.parse().unwrap()).collect())
    }

    pub(in crate::gossip) fn lease(prefix: &str, held: bool, epoch: u64) -> LeaseRecord {
        let claim = if held { Claim::Held } else { Claim::Claiming };
        let standing = Standing { fixed: false, claim, epoch, id: NodeId::MIN };
        LeaseRecord::new(prefix.parse().unwrap(), standing)
    }

    #[test]
    fn invalid_records_are_rejected() {
        type Spoil = fn(&mut Record);
        let config = LeaseConfig::default();
        assert_eq!(record(1, 1).validate(&config), Ok(()));
        let cases: [(Refused, Spoil); 29] = [
            (Refused::BadCounter, |record| record.version = u64::MAX),
            (Refused::BadCounter, |record| record.incarnation = COUNTER_MAX),
            (Refused::BadCounter, |record| record.leases[0].epoch = COUNTER_MAX),
            (Refused::BadName, |record| record.name.clear()),
            (Refused::BadName, |record| record.name = "a".repeat(64)),
            (Refused::BadName, |record| record.name = "a\u{1b}[2J".to_owned()),
            (Refused::BadName, |record| record.software = "a b".to_owned()),
            (Refused::BadName, |record| record.software = "a".repeat(33)),
            (Refused::BadAddress, |record| record.underlay = IpAddr::from([0; 4])),
            (Refused::BadAddress, |record| record.vxlan_port = 0),
            (Refused::BadMtu, |record| record.underlay_mtu = 68),
            (Refused::BadKeys, |record| record.keys = vec![KeyId([1; 8]); 2]),
            (Refused::BadKeys, |record| {
                record.keys = (0..9).map(|byte| KeyId([byte; 8])).collect();
            }),
            (Refused::BadMac, |record| record.vtep_mac = Mac::BROADCAST),
            (Refused::BadLease, |record| record.leases[0].prefix_len = 23),
            (Refused::BadLease, |record| record.leases[0].prefix_len = 31),
            (Refused::BadLease, |record| record.leases[0].prefix_len = 255),
            (Refused::BadLease, |record| record.leases[0].network = IpAddr::from([10, 1, 0, 0])),
            (Refused::BadLease, |record| record.leases = vec![record.leases[0]; 2]),
            (Refused::BadLease, |record| record.leases.push(lease("10.244.1.128/25", true, 1))),
            (Refused::BadRange, |record| record.ranges[0].len = 33),
            (Refused::BadRange, |record| record.ranges[0].len = 7),
            (Refused::BadRange, |record| record.ranges = vec![record.ranges[0]; RANGES_MAX + 1]),
            (Refused::BadRange, |record| record.ranges[0].address = IpAddr::from([127, 0, 0, 0])),
            (Refused::BadRange, |record| {
                record.reserved = vec![record.ranges[0]; RESERVED_MAX + 1];
            }),
            (Refused::BadException, |record| record.exceptions = addresses(&["10.9.0.2"])),
            (Refused::BadException, |record| {
                let addresses = addresses(&["10.244.2.2"]);
                record.grants = vec![Grant { to: NodeId::MIN, addresses }];
            }),
            (Refused::BadException, |record| {
                let grant = Grant { to: NodeId::MIN, addresses: addresses(&["10.244.1.2"]) };
                record.grants = vec![grant; GRANTS_MAX + 1];
            }),
            (Refused::LongRecord, |record| {
                let single: Vec<_> = (0..490)
                    .map(|n| n * 133)
                    .map(|n| format!("10.244.{}.{}", n / 256, n % 256))
                    .collect();
                let single: Vec<_> = single.iter().map(String::as_str).collect();
                record.exceptions = addresses(&single);
            }),
        ];
        for (reason, spoil) in cases {
            let mut record = record(1, 1);
            spoil(&mut record);
            assert_eq!(record.validate(&config), Err(reason));
        }
    }

    #[test]
    fn leases_in_owner_ranges_are_accepted() {
        let config = LeaseConfig::default();
        let mut wider = record(1, 1);
        wider.leases = vec![lease("10.244.0.0/22", true, 1), lease("10.7.64.0/26", false, 2)];
        assert_eq!(wider.validate(&config), Err(Refused::BadLease));
        wider.ranges.push(Prefix::new("10.7.0.0/16".parse().unwrap()));
        assert_eq!(wider.validate(&config), Ok(()));
    }

    #[test]
    fn record_order_is_total() {
        let (old, new) = (record(1, 1), record(1, 2));
        assert_eq!(old.compare(&new), Ordering::Less);
        let mut twin = record(1, 1);
        twin.underlay_mtu = 9000;
        assert_ne!(old.compare(&twin), Ordering::Equal);
        assert_eq!(old.compare(&twin), twin.compare(&old).reverse());
    }
}
