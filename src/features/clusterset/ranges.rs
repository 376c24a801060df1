//! The address ranges that two clusters have agreed on, and their aliases.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// Maximum number of pod ranges per cluster.
pub const RANGES_MAX: usize = 8;

/// The first and the last address of each family's aliases. The IPv4 ones are reserved (RFC 1112 §4).
const POOL_V4: [Ipv4Addr; 2] = [Ipv4Addr::new(241, 0, 0, 0), Ipv4Addr::new(247, 255, 255, 255)];
const POOL_V6: [Ipv6Addr; 2] = [
    Ipv6Addr::new(0xfd77, 0x8000, 0, 0, 0, 0, 0, 0),
    Ipv6Addr::new(0xfd77, 0xffff, 0xffff, 0xffff, 0xffff, 0xffff, 0xffff, 0xffff),
];

/// A pod range of a linked cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapping {
    /// As that cluster knows it.
    pub remote: IpNetwork,
    /// As this cluster reaches it: the same, or an alias of equal size.
    pub local: IpNetwork,
}

/// All addresses that may cross a link.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ranges {
    /// This cluster's pod ranges.
    pub own: Vec<IpNetwork>,
    /// The other cluster's.
    pub theirs: Vec<Mapping>,
}

impl Ranges {
    /// Whether `address` is in one of this cluster's ranges.
    pub fn is_own(&self, address: IpAddr) -> bool {
        self.own.iter().any(|range| range.contains(address))
    }

    /// Returns the address at which this cluster reaches one of the other.
    pub fn to_local(&self, remote: IpAddr) -> Option<IpAddr> {
        let mapping = self.theirs.iter().find(|mapping| mapping.remote.contains(remote))?;
        Some(moved(remote, mapping.remote, mapping.local))
    }

    /// The inverse of [`Ranges::to_local`].
    pub fn to_remote(&self, local: IpAddr) -> Option<IpAddr> {
        let mapping = self.theirs.iter().find(|mapping| mapping.local.contains(local))?;
        Some(moved(local, mapping.local, mapping.remote))
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

fn with_bits(family: IpAddr, bits: u128) -> IpAddr {
    let [.., a, b, c, d] = bits.to_be_bytes();
    if family.is_ipv4() { [a, b, c, d].into() } else { bits.to_be_bytes().into() }
}

fn moved(address: IpAddr, from: IpNetwork, to: IpNetwork) -> IpAddr {
    with_bits(address, bits(address) ^ bits(from.ip()) ^ bits(to.ip()))
}

fn last(range: IpNetwork) -> u128 {
    bits(range.broadcast())
}

/// Whether two prefixes have an address in common.
pub fn overlaps(one: IpNetwork, other: IpNetwork) -> bool {
    one.contains(other.network()) || other.contains(one.network())
}

fn check_range(range: IpNetwork) -> Result<(), String> {
    let (is_special, len_min) = match range.ip() {
        IpAddr::V4(v4) => {
            (matches!(v4.octets(), [0 | 127 | 224..240 | 248.., ..] | [169, 254, ..]), 8)
        }
        IpAddr::V6(v6) => (matches!(v6.octets(), [0 | 0xfe.., ..]), 24),
    };
    if range.ip() != range.network() {
        Err(format!("the range {range} has host bits set"))
    } else if range.prefix() < len_min {
        Err(format!("the range {range} is shorter than /{len_min}"))
    } else if is_special {
        Err(format!("the range {range} is not routable"))
    } else {
        Ok(())
    }
}

/// Validates a list of pod ranges or aliases.
///
/// # Errors
/// Describes the first fault.
pub fn check(ranges: &[IpNetwork]) -> Result<(), String> {
    if ranges.len() > RANGES_MAX {
        return Err(format!("a link carries at most {RANGES_MAX} ranges of each cluster"));
    }
    ranges.iter().enumerate().try_for_each(|(ix, range)| {
        check_range(*range)?;
        match ranges[..ix].iter().find(|other| overlaps(**other, *range)) {
            Some(other) => Err(format!("the ranges {other} and {range} overlap")),
            None => Ok(()),
        }
    })
}

/// Gives each `remote` range an alias that overlaps no `taken` prefix, from the `pools` if its family has any.
///
/// A range keeps its addresses only if it is such a pool. No node can know what lies behind its default route.
pub(crate) fn map(
    remote: &[IpNetwork],
    pools: &[IpNetwork],
    taken: &[IpNetwork],
) -> Result<Vec<Mapping>, String> {
    check(remote)?;
    let mut taken = taken.to_vec();
    let place = |remote: &IpNetwork| {
        let pools = pools.iter().filter(|pool| pool.is_ipv4() == remote.is_ipv4());
        let mut pools = Vec::from_iter(pools.map(|pool| [bits(pool.ip()), last(*pool)]));
        if pools.is_empty() {
            pools.push(match remote {
                IpNetwork::V4(_) => POOL_V4.map(|address| bits(address.into())),
                IpNetwork::V6(_) => POOL_V6.map(Ipv6Addr::to_bits),
            });
        }

        let is_chosen = pools.contains(&[bits(remote.ip()), last(*remote)]);
        let is_free = !taken.iter().any(|other| overlaps(*other, *remote));
        let kept = (is_chosen && is_free).then_some(*remote);
        let local =
            kept.or_else(|| pools.iter().find_map(|pool| first_free(*remote, *pool, &taken)));
        let local = local.ok_or_else(|| {
            format!("there is no free alias for {remote}: pass a large enough range with --alias")
        })?;
        taken.push(local);
        Ok(Mapping { remote: *remote, local })
    };
    remote.iter().map(place).collect()
}

/// Returns the lowest prefix as large as `like` between two addresses.
fn first_free(like: IpNetwork, [first, end]: [u128; 2], taken: &[IpNetwork]) -> Option<IpNetwork> {
    let (size, mut from) = (last(like) - bits(like.ip()) + 1, first);
    loop {
        let start =
            from.checked_next_multiple_of(size).filter(|start| start + (size - 1) <= end)?;
        let candidate = IpNetwork::new(with_bits(like.ip(), start), like.prefix()).ok()?;
        match taken.iter().find(|other| overlaps(**other, candidate)) {
            Some(other) => from = last(*other).max(start).checked_add(1)?,
            None => return Some(candidate),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ip, networks};

    fn mapped(remote: &str, pools: &str, taken: &str) -> Result<String, String> {
        let all = map(&networks(remote), &networks(pools), &networks(taken))?;
        Ok(Vec::from_iter(all.iter().map(|mapping| mapping.local.to_string())).join(" "))
    }

    #[test]
    fn a_range_keeps_its_addresses_only_on_request() {
        for (remote, pools, taken, local) in [
            ("10.245.0.0/16", "", "10.244.0.0/16", "241.0.0.0/16"),
            ("10.2.0.0/16 10.1.0.0/16", "10.1.0.0/16 10.2.0.0/16", "", "10.2.0.0/16 10.1.0.0/16"),
            ("10.244.0.0/16", "", "10.244.0.0/16", "241.0.0.0/16"),
            ("10.244.0.0/16", "", "10.244.7.9/32 241.0.0.0/20", "241.1.0.0/16"),
            ("10.0.0.0/8", "", "10.96.0.0/12 241.0.0.0/16", "242.0.0.0/8"),
            ("8.8.8.0/24 9.0.0.0/8", "", "", "241.0.0.0/24 242.0.0.0/8"),
            ("192.0.0.0/8", "", "", "241.0.0.0/8"),
            ("fd00:10:244::/56", "", "fd00:10:244::/48", "fd77:8000::/56"),
            (
                "10.1.0.0/16 fd01::/48",
                "172.20.0.0/14",
                "172.20.0.0/16",
                "172.21.0.0/16 fd77:8000::/48",
            ),
        ] {
            assert_eq!(mapped(remote, pools, taken).as_deref(), Ok(local));
        }
    }

    #[test]
    fn unusable_ranges_are_rejected() {
        for (remote, pools, why) in [
            ("0.0.0.0/0", "", "shorter than /8"),
            ("10.0.0.1/16", "", "host bits"),
            ("127.0.0.0/16", "", "not routable"),
            ("ff00::/32", "", "not routable"),
            ("10.0.0.0/8 10.1.0.0/16", "", "overlap"),
            ("10.1.0.0/16", "172.20.0.0/17", "no free alias"),
            (&"10.1.0.0/16 ".repeat(RANGES_MAX + 1), "", "at most 8"),
        ] {
            assert!(mapped(remote, pools, "").unwrap_err().contains(why), "{remote}");
        }
    }

    #[test]
    fn an_alias_keeps_the_host_bits() {
        let own = networks("10.244.0.0/16 fd00:10:244::/56");
        let ranges = Ranges { theirs: map(&own, &[], &own).unwrap(), own };
        for (remote, local) in
            [("10.244.3.7", "241.0.3.7"), ("fd00:10:244:3::7", "fd77:8000:0:3::7")]
        {
            assert_eq!(ranges.to_local(ip(remote)), Some(ip(local)));
            assert_eq!(ranges.to_remote(ip(local)), Some(ip(remote)));
            assert_eq!((ranges.to_local(ip(local)), ranges.to_remote(ip(remote))), (None, None));
        }
    }
}
