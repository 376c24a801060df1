//! The named pools of LoadBalancer IPs, and which Services may use them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::address_range::AddressRange;
use super::object::{IpFamily, Service, ServiceType};
use super::pool::fnv1a;

/// A `[pools.NAME]` section of `weft.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PoolConfig {
    /// The pool's ranges, of either family.
    pub addresses: Vec<AddressRange>,
    /// The namespaces whose Services may use it; empty for all.
    pub namespaces: Vec<String>,
    /// The values of `loadBalancerClass` that may use it, besides Weft's own.
    pub classes: Vec<String>,
    /// Whether it serves Services that request neither it nor one of its addresses.
    pub auto_assign: bool,
    /// Whether IPv4 addresses that end in .0 or .255 are left unused.
    pub avoid_buggy_ips: bool,
    /// The protocols that announce its addresses.
    pub announce: Announce,
    /// The interfaces for layer 2, of which each node uses the first that it has.
    pub interfaces: Vec<String>,
}

impl Default for PoolConfig {
    fn default() -> Self {
        Self {
            addresses: Vec::new(),
            namespaces: Vec::new(),
            classes: Vec::new(),
            auto_assign: true,
            avoid_buggy_ips: false,
            announce: Announce::Both,
            interfaces: Vec::new(),
        }
    }
}

/// The protocols that announce the addresses of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Announce {
    /// ARP and neighbor discovery.
    Layer2,
    /// BGP.
    Bgp,
    /// Layer 2, and BGP if that is configured.
    Both,
}

impl PoolConfig {
    fn contains(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|range| range.contains(address))
    }

    pub(super) fn ranges(&self, family: IpFamily) -> impl Iterator<Item = &AddressRange> {
        self.addresses.iter().filter(move |range| range.is_ipv4() == (family == IpFamily::V4))
    }

    pub(super) fn has(&self, family: IpFamily) -> bool {
        self.ranges(family).next().is_some()
    }

    pub(super) fn avoids(&self, address: IpAddr) -> bool {
        self.avoid_buggy_ips
            && matches!(address, IpAddr::V4(v4) if matches!(v4.octets()[3], 0 | 255))
    }

    /// Returns what keeps `service` from using the pool, as the end of a sentence about the pool.
    pub(super) fn objection(&self, service: &Service) -> Option<&'static str> {
        let namespace = &*service.id.namespace;
        if !self.namespaces.is_empty() && !self.namespaces.iter().any(|own| own == namespace) {
            return Some("does not list this Service's namespace in `namespaces`");
        }
        (!self.has_class_of(service))
            .then_some("does not list this Service's loadBalancerClass in `classes`")
    }

    fn has_class_of(&self, service: &Service) -> bool {
        let class = service.load_balancer.class.as_deref();
        service.wants_load_balancer() || self.classes.iter().any(|own| Some(own.as_str()) == class)
    }
}

/// All pools, in the order in which they are tried: those for some namespaces first, and in each
/// group the default pool before the others, which are sorted by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pools {
    all: Vec<(String, PoolConfig)>,
    /// The broadcast addresses of the node's links, which are assigned only on request.
    pub(super) broadcasts: BTreeSet<IpAddr>,
}

impl Pools {
    /// The name of the pool that `[services] load_balancer_pool` defines.
    pub const DEFAULT: &str = "default";

    /// Combines the ranges of the default pool with the `named` pools. No ranges may overlap.
    pub fn new(default: &[IpNetwork], named: &BTreeMap<String, PoolConfig>) -> Self {
        let mut all = named.clone();
        if !default.is_empty() {
            let addresses = default.iter().copied().map(AddressRange::from).collect();
            all.insert(Self::DEFAULT.to_owned(), PoolConfig { addresses, ..PoolConfig::default() });
        }
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(name, pool)| (pool.namespaces.is_empty(), name != Self::DEFAULT));
        Self { all, broadcasts: BTreeSet::new() }
    }

    /// Whether there is no pool.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Iterates over the pools with their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &PoolConfig)> + Clone {
        self.all.iter().map(|(name, pool)| (name.as_str(), pool))
    }

    /// Returns the pool that contains `address`.
    pub fn of(&self, address: IpAddr) -> Option<(&str, &PoolConfig)> {
        self.iter().find(|(_, pool)| pool.contains(address))
    }

    /// Returns the name of the pool that `service` asks for. With only the default pool, the
    /// annotation is ignored as in releases 0.1.0 and 0.1.1, so that an upgrade takes no address away.
    pub(super) fn requested_by<'a>(&self, service: &'a Service) -> Option<&'a str> {
        service.requested_pool().filter(|_| self.iter().any(|(name, _)| name != Self::DEFAULT))
    }

    /// Whether Weft is the load balancer of `service`.
    pub fn serve(&self, service: &Service) -> bool {
        service.wants_load_balancer()
            || (service.kind == ServiceType::LoadBalancer
                && self.iter().any(|(_, pool)| pool.has_class_of(service)))
    }

    /// Returns a hash with which nodes compare their pools, or 0 if there are none. Releases must
    /// agree on it, so a new setting may enter it only when it differs from its default.
    pub fn digest(&self) -> u64 {
        let describe = |(name, pool): (&str, &PoolConfig)| {
            let ranges = Vec::from_iter(pool.addresses.iter().map(ToString::to_string));
            let lists = [&ranges, &pool.namespaces, &pool.classes, &pool.interfaces];
            let lists = lists.map(|list| list.join(",")).join(" ");
            let flags = (pool.auto_assign, pool.avoid_buggy_ips, pool.announce as u8);
            format!("{name} {lists} {} {} {}\n", flags.0, flags.1, flags.2)
        };
        if self.is_empty() {
            0
        } else {
            fnv1a(String::from_iter(self.iter().map(describe)).as_bytes())
        }
    }
}
