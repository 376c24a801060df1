//! A fast approximate address set, consulted for every frame.

use std::net::IpAddr;

use crate::service::halves;

/// A Bloom filter with one hash. It has no false negatives, and about one false positive in
/// sixteen.
#[derive(Debug, Clone)]
pub(crate) struct AddressFilter {
    bits: Box<[u64]>,
    /// Right shift that turns a 64-bit hash into a bit index.
    shift: u32,
}

impl AddressFilter {
    /// An empty filter.
    pub(crate) fn empty() -> Self {
        Self::with_room(0)
    }

    /// A filter with room for `count` addresses.
    pub(crate) fn with_room(count: usize) -> Self {
        let bits = (count * BITS_PER_ADDRESS).next_power_of_two().max(WORD_BITS);
        Self { bits: vec![0; bits / WORD_BITS].into(), shift: 64 - bits.ilog2() }
    }

    /// Inserts `address`.
    pub(crate) fn insert(&mut self, address: IpAddr) {
        let (word, bit) = self.place(address);
        self.bits[word] |= bit;
    }

    /// Whether the filter is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.bits.iter().all(|word| *word == 0)
    }

    /// Whether `address` may have been inserted.
    #[inline]
    pub(crate) fn may_hold(&self, address: IpAddr) -> bool {
        let (word, bit) = self.place(address);
        self.bits[word] & bit != 0
    }

    #[inline]
    fn place(&self, address: IpAddr) -> (usize, u64) {
        // Multiplicative hashing: the upper bits of the product depend on all bits of the address.
        let folded = match address {
            IpAddr::V4(v4) => u64::from(v4.to_bits()),
            IpAddr::V6(v6) => {
                let [upper, lower] = halves(v6.to_bits());
                upper.rotate_left(29) ^ lower.wrapping_mul(GOLDEN)
            }
        };
        let hash = folded.wrapping_mul(GOLDEN) >> self.shift;
        // The result is an index into `bits`, so it fits in `usize`.
        let ix = usize::try_from(hash).unwrap_or(0);
        (ix / WORD_BITS, 1 << (ix % WORD_BITS))
    }
}

const WORD_BITS: usize = 64;
const BITS_PER_ADDRESS: usize = 16;
/// 2⁶⁴ divided by the golden ratio (Knuth, The Art of Computer Programming, volume 3, §6.4).
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_false_negatives_and_few_false_positives() {
        for v6 in [false, true] {
            let address = |n: u32| -> IpAddr {
                if v6 {
                    IpAddr::from([0xfd00, 0x10, 0x96, 0, 0, 0, 0, u16::try_from(n).unwrap()])
                } else {
                    IpAddr::from((0x0a60_0000 + n).to_be_bytes())
                }
            };
            let mut filter = AddressFilter::with_room(1000);
            assert!((0..60_000).all(|n| !filter.may_hold(address(n))));
            (0..1000).for_each(|n| filter.insert(address(n)));
            assert!((0..1000).all(|n| filter.may_hold(address(n))));
            let wrong = (1000..60_000).filter(|n| filter.may_hold(address(*n))).count();
            assert!(wrong < 59_000 / 10, "{wrong}");
        }
        assert!(!AddressFilter::empty().may_hold(IpAddr::from([0; 4])));
        assert!(AddressFilter::empty().is_empty());
    }
}
