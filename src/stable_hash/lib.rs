//! The hash by which all nodes make the same choice without coordination.

/// A hash that is stable across nodes, architectures and versions, so that all nodes select the
/// same endpoints.
///
/// Each word is mixed by the finalizer of splitmix64 (Steele, Lea, Flood: "Fast Splittable
/// Pseudorandom Number Generators", 2014).
#[inline]
pub fn stable_hash(seed: u64, words: &[u64]) -> u64 {
    words.iter().fold(mix(seed), |hash, word| mix(hash ^ word))
}

#[inline]
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
