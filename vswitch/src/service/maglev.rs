//! Maglev hashing (Eisenbud et al.: "Maglev: A Fast and Reliable Software Network Load Balancer",
//! NSDI 2016, §3.4).
//!
//! Each member has a permutation of the table's slots that depends only on its identity. Members
//! take turns claiming the first free slot in their permutation until the table is full. Shares
//! therefore differ by at most one slot, and adding or removing a member moves few slots other than
//! its own.

use stable_hash::stable_hash;

/// A lookup table from hashes to members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Maglev {
    places: Places,
}

/// Member indexes, stored as bytes when they fit.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Places {
    /// At most one member, so no table is needed.
    Single,
    Few(Box<[u8]>),
    Many(Box<[u16]>),
}

impl Maglev {
    /// Builds the table. `identities` must be distinct and in the same order on all nodes.
    pub fn new(identities: &[u64]) -> Self {
        let len = table_len(identities.len());
        let places = if identities.len() <= 1 {
            Places::Single
        } else if let Some(few) = fill(identities, len).into_iter().map(narrow).collect() {
            Places::Few(few)
        } else {
            Places::Many(fill(identities, len).into())
        };
        Self { places }
    }

    /// The member for `hash`; 0 if there are none.
    pub fn get(&self, hash: u64) -> usize {
        match &self.places {
            Places::Single => 0,
            Places::Few(places) => usize::from(places[place(hash, places.len())]),
            Places::Many(places) => usize::from(places[place(hash, places.len())]),
        }
    }

    /// The member of each slot.
    pub(super) fn places(&self) -> Vec<u16> {
        match &self.places {
            Places::Single => Vec::new(),
            Places::Few(places) => places.iter().copied().map(u16::from).collect(),
            Places::Many(places) => places.to_vec(),
        }
    }

    /// Memory used by the table, in bytes.
    pub fn size(&self) -> usize {
        match &self.places {
            Places::Single => 0,
            Places::Few(places) => places.len(),
            Places::Many(places) => 2 * places.len(),
        }
    }
}

/// Returns the table size for `members` members: a prime with at least 127 slots per member, so
/// that shares differ by at most 1%, up to [`TABLE_LEN_MAX`]. Returns 0 for a single member.
///
/// A slot takes one byte for up to 256 members and two bytes above that. Tables take 1 kB for up to
/// 8 members, 8 kB for up to 64, 66 kB for up to 256, 131 kB for up to 512, and 262 kB for more.
///
/// There are few sizes because resizing remaps most hashes. When a Service crosses 8, 64 or 512
/// endpoints, new connections are redistributed. Existing connections keep their endpoints.
pub fn table_len(members: usize) -> usize {
    match members {
        0 | 1 => 0,
        2..=8 => 1021,
        9..=64 => 8191,
        65..=512 => 65_521,
        _ => TABLE_LEN_MAX,
    }
}

/// Maximum table size. Like the other sizes, it is the largest prime below a power of two. It
/// supports 65 535 members, and shares differ by at most 10% for up to 13 000.
pub const TABLE_LEN_MAX: usize = 131_071;

fn narrow(member: u16) -> Option<u8> {
    u8::try_from(member).ok()
}

/// Maps a hash uniformly to a slot, using the upper bits of the product.
fn place(hash: u64, len: usize) -> usize {
    let scaled = u128::from(hash) * len as u128;
    usize::try_from(scaled >> 64).unwrap_or(0)
}

fn fill(identities: &[u64], len: usize) -> Vec<u16> {
    const FREE: u16 = u16::MAX;
    let len_wide = len as u64;
    let to_ix = |value: u64| usize::try_from(value).unwrap_or(0);
    // Each member's next slot and stride. The length is prime, so every slot is visited.
    let mut walks: Vec<(usize, usize)> = identities
        .iter()
        .map(|identity| {
            let offset = stable_hash(OFFSET_SEED, &[*identity]) % len_wide;
            let skip = stable_hash(SKIP_SEED, &[*identity]) % (len_wide - 1) + 1;
            (to_ix(offset), to_ix(skip))
        })
        .collect();
    let mut places = vec![FREE; len];
    let mut left = len;
    loop {
        for (member, (next, skip)) in (0..FREE).zip(&mut walks) {
            if left == 0 {
                return places;
            }
            while places[*next] != FREE {
                *next = (*next + *skip) % len;
            }
            places[*next] = member;
            left -= 1;
        }
    }
}

const OFFSET_SEED: u64 = 0x6f66_6673_6574;
const SKIP_SEED: u64 = 0x736b_6970;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn identities(count: u64) -> Vec<u64> {
        (0..count).map(|member| stable_hash(7, &[member])).collect()
    }

    /// The identity selected for each of many hashes.
    fn owners(identities: &[u64]) -> Vec<u64> {
        let table = Maglev::new(identities);
        (0..20_000).map(|n| identities[table.get(stable_hash(1, &[n]))]).collect()
    }

    fn shares(members: usize) -> (usize, usize) {
        let places = fill(&identities(members as u64), table_len(members));
        let mut shares = vec![0; members];
        places.iter().for_each(|member| shares[usize::from(*member)] += 1);
        (*shares.iter().min().unwrap(), *shares.iter().max().unwrap())
    }

    #[test]
    fn shares_differ_by_at_most_one_slot() {
        for members in [2, 3, 5, 10, 255, 256, 257, 1000] {
            let (least, most) = shares(members);
            assert!(most - least <= 1, "{members}: {least} to {most}");
        }
    }

    #[test]
    fn no_member_or_one_needs_no_table() {
        assert_eq!(Maglev::new(&[]).get(9), 0);
        assert_eq!(Maglev::new(&[77]).get(u64::MAX), 0);
        assert_eq!(Maglev::new(&[77]).size(), 0);
    }

    #[test]
    fn the_size_is_as_documented() {
        let size = |count| Maglev::new(&identities(count)).size();
        assert_eq!((size(8), size(9), size(65)), (1021, 8191, 65_521));
        assert_eq!((size(257), size(513)), (2 * 65_521, 2 * TABLE_LEN_MAX));
        assert_eq!(table_len(65_535), TABLE_LEN_MAX);
    }

    #[test]
    fn more_than_256_members_are_all_used() {
        let all: std::collections::BTreeSet<u64> = owners(&identities(300)).into_iter().collect();
        assert_eq!(all.len(), 300);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Removing a member moves its own share and little else.
        #[test]
        fn removal_remaps_few_other_hashes(
            count in prop_oneof![3_u64..=8, 10_u64..=64, 66_u64..=100],
            leaves in any::<prop::sample::Index>(),
        ) {
            let before = identities(count);
            let mut after = before.clone();
            let gone = after.remove(leaves.index(before.len()));
            let moved = owners(&before)
                .into_iter()
                .zip(owners(&after))
                .filter(|(old, new)| *old != gone && old != new)
                .count();
            // The paper (§5.3) reports about 1 to 2% at a hundred slots per member.
            prop_assert!(moved < 20_000 * 6 / 100, "{} of 20000", moved);
        }
    }
}
