//! Longest-prefix match.
//!
//! There is one hash table per prefix length in use. A cluster typically has two or three (host
//! addresses, node subnets and the cluster range), so the lookup cost does not depend on the number
//! of prefixes.
//!
//! Lookups run for every frame, so a probe is just two multiplications, a load and a comparison.
//! The tables use open addressing with linear probing and are at most a quarter full. The hash is keyed,
//! so collisions cannot be predicted from the prefixes.

use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::ops::BitAnd;

use foldhash::fast::FixedState;
use ipnetwork::IpNetwork;

use crate::service::{fold, halves};

/// A map from prefixes to values. `K` is an address as an integer, as returned by
/// [`std::net::Ipv4Addr::to_bits`].
#[derive(Debug, Clone)]
pub(crate) struct PrefixMap<K, V> {
    /// Sorted by prefix length, longest first.
    levels: Vec<Level<K, V>>,
    keys: [u64; 3],
}

/// All prefixes of one length.
#[derive(Debug, Clone)]
struct Level<K, V> {
    /// The netmask. A longer prefix has a numerically larger mask.
    mask: K,
    len: usize,
    /// The length is a power of two.
    places: Box<[Option<(K, V)>]>,
}

/// An address as a number.
pub(crate) trait Address: Copy + Ord + BitAnd<Output = Self> {
    /// The address as two words of hash input.
    fn halves(self) -> [u64; 2];
}

impl Address for u32 {
    #[inline]
    fn halves(self) -> [u64; 2] {
        [self.into(), 0]
    }
}

impl Address for u128 {
    #[inline]
    fn halves(self) -> [u64; 2] {
        halves(self)
    }
}

/// Converts pairs of a first address and a mask.
pub(crate) fn networks(
    v4: impl Iterator<Item = (u32, u32)>,
    v6: impl Iterator<Item = (u128, u128)>,
) -> impl Iterator<Item = IpNetwork> {
    let v4 = v4.map(|(first, mask)| (IpAddr::V4(first.into()), mask.count_ones()));
    let v6 = v6.map(|(first, mask)| (IpAddr::V6(first.into()), mask.count_ones()));
    v4.chain(v6).filter_map(|(first, len)| IpNetwork::new(first, len.try_into().ok()?).ok())
}

/// Initial table size. Most lookups miss some levels, and a sparse table ends those at once.
const PLACES_MIN: usize = 64;

impl<K: Address, V: Copy> PrefixMap<K, V> {
    /// Creates an empty map with hash keys derived from `seed`.
    pub(crate) fn new(seed: u64) -> Self {
        let random = FixedState::with_seed(seed);
        Self { levels: Vec::new(), keys: [0_u64, 1, 2].map(|number| random.hash_one(number) | 1) }
    }

    /// Returns the value of the longest prefix that contains `address`.
    #[inline(always)]
    pub(crate) fn get(&self, address: K) -> Option<&V> {
        for level in &self.levels {
            let key = address & level.mask;
            let mut at = level.first_place(self.keys, key);
            // The table is never full, so probing terminates.
            while let Some(Some((own, value))) = level.places.get(at) {
                if *own == key {
                    return Some(value);
                }
                at = level.next_place(at);
            }
        }
        None
    }

    /// Returns all prefixes, each as its first address and its mask.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = (K, K)> {
        self.levels
            .iter()
            .flat_map(|level| level.places.iter().flatten().map(|(first, _)| (*first, level.mask)))
    }

    /// Returns the value of the prefix `address & mask`, inserting `value` if there is none.
    pub(crate) fn get_or_insert(&mut self, address: K, mask: K, value: V) -> &mut V {
        let ix = match self.levels.binary_search_by(|level| mask.cmp(&level.mask)) {
            Ok(ix) => ix,
            Err(ix) => {
                self.levels.insert(ix, Level::new(mask));
                ix
            }
        };
        self.levels[ix].get_or_insert(self.keys, address & mask, value)
    }
}

impl<K: Address, V: Copy> Level<K, V> {
    fn new(mask: K) -> Self {
        Self { mask, len: 0, places: vec![None; PLACES_MIN].into() }
    }

    fn get_or_insert(&mut self, keys: [u64; 3], key: K, value: V) -> &mut V {
        let mut place = self.find(keys, key);
        if self.places[place].is_none() {
            if 4 * (self.len + 1) > self.places.len() {
                self.grow(keys);
                place = self.find(keys, key);
            }
            self.len += 1;
        }
        let (_, value) = self.places[place].get_or_insert((key, value));
        value
    }

    /// Returns the index of `key`, or the index at which it would be inserted.
    fn find(&self, keys: [u64; 3], key: K) -> usize {
        let mut at = self.first_place(keys, key);
        while self.places[at].is_some_and(|(own, _)| own != key) {
            at = self.next_place(at);
        }
        at
    }

    fn grow(&mut self, keys: [u64; 3]) {
        let places = vec![None; 2 * self.places.len()].into();
        let before = std::mem::replace(&mut self.places, places);

        for (key, value) in before.into_iter().flatten() {
            let place = self.find(keys, key);
            self.places[place] = Some((key, value));
        }
    }

    /// Returns the first index to probe for `key`. Applies foldhash's folded multiplication twice:
    /// with one round, consecutive addresses would be a fixed stride apart, and some keys make that
    /// stride short.
    #[inline]
    fn first_place(&self, keys: [u64; 3], key: K) -> usize {
        let [first, second] = key.halves();
        let hash = fold(fold(first ^ keys[0], second ^ keys[1]), keys[2]);
        // The result is a table index, so it fits in `usize`.
        usize::try_from(hash & (self.places.len() as u64 - 1)).unwrap_or(0)
    }

    #[inline]
    fn next_place(&self, place: usize) -> usize {
        (place + 1) & (self.places.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_prefix_wins_in_any_insertion_order() {
        let mut map = PrefixMap::new(1);
        for (address, mask, value) in [
            (0x0a01_0000_u32, 0xffff_0000, "/16"),
            (0x0a01_0203, 0xffff_ffff, "/32"),
            (0x0a01_02ff, 0xffff_ff00, "/24"),
            (0x0a01_0300, 0xffff_ff00, "/24"),
        ] {
            map.get_or_insert(address, mask, value);
        }
        assert_eq!(map.levels.len(), 3);
        assert_eq!(map.get(0x0a01_0203), Some(&"/32"));
        assert_eq!(map.get(0x0a01_0204), Some(&"/24"));
        assert_eq!(map.get(0x0a01_0400), Some(&"/16"));
        assert_eq!(map.get(0x0a02_0203), None);
        map.get_or_insert(0, 0, "/0");
        assert_eq!(map.get(0x0a02_0203), Some(&"/0"));
    }

    #[test]
    fn large_map_finds_only_inserted_keys() {
        let mut map = PrefixMap::new(1);
        // Typical cluster addresses: consecutive runs that are powers of two apart.
        let addresses = (0..20_000_u128).map(|n| 0xfd00 << 112 | (n % 200) << 64 | (n / 200));
        for (value, address) in addresses.clone().enumerate() {
            assert_eq!(*map.get_or_insert(address, u128::MAX, value), value);
            assert_eq!(
                *map.get_or_insert(address, u128::MAX, usize::MAX),
                value,
                "the first value is kept"
            );
        }
        for (value, address) in addresses.enumerate() {
            assert_eq!(map.get(address), Some(&value));
            assert_eq!(map.get(address ^ 1 << 100), None);
        }
        let level = &map.levels[0];
        assert_eq!(level.len, 20_000);
        let steps = |(key, _): (u128, usize)| {
            let (first, last) = (level.first_place(map.keys, key), level.places.len() - 1);
            level.find(map.keys, key).wrapping_sub(first) & last
        };
        let farthest = level.places.iter().flatten().map(|place| steps(*place)).max();
        assert!(farthest < Some(200), "{farthest:?} steps to a prefix");
    }

    /// Most nodes have a few consecutive pod addresses. Lookups must be fast for any seed.
    #[test]
    fn consecutive_addresses_do_not_cluster() {
        for seed in 0..200 {
            let mut map = PrefixMap::new(seed);
            let row = |n: u128| 0xfd00_0010_0244_0000 << 64 | (n + 2);
            (0..30).for_each(|n| _ = map.get_or_insert(row(n), u128::MAX, n));
            let level = &map.levels[0];
            let steps = (0..30).map(|n| {
                level.find(map.keys, row(n)).wrapping_sub(level.first_place(map.keys, row(n)))
                    & (level.places.len() - 1)
            });
            let steps: usize = steps.sum();
            assert!(steps < 120, "{steps} steps to 30 addresses with the seed {seed}");
        }
    }
}
