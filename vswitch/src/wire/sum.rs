//! The ones' complement summing loop, vectorized for the CPU.
//!
//! Long packets use one auto-vectorized loop. It is also compiled for AVX2, which doubles its
//! speed, and the variant is selected at run time. Headers and small packets use scalar code, which
//! takes fewer instructions.
//!
//! Words of every width have the same sum after folding (RFC 1071 §2).

// Calls an AVX2 function after detecting AVX2 support.
#![allow(unsafe_code)]

/// Below this length, vector setup costs more than it saves.
const WIDE_MIN: usize = 128;

/// Sums `bytes` as native words, padding the last one with zeros. Millions of results can be added
/// without overflow.
///
/// Inlined so that constant lengths compile to straight-line code.
#[inline]
pub(super) fn sum_native(bytes: &[u8]) -> u64 {
    if bytes.len() < WIDE_MIN { sum_short(bytes) } else { sum_long(bytes) }
}

fn sum_long(bytes: &[u8]) -> u64 {
    let (blocks, rest) = bytes.as_chunks();
    sum_blocks(blocks) + sum_short(rest)
}

fn sum_blocks(blocks: &[[u8; 32]]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    if std::is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { sum_blocks_avx2(blocks) };
    }
    sum_lanes(blocks)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum_blocks_avx2(blocks: &[[u8; 32]]) -> u64 {
    sum_lanes(blocks)
}

/// Always inlined, so that it is compiled with the caller's target features.
#[inline(always)]
fn sum_lanes(blocks: &[[u8; 32]]) -> u64 {
    let mut lanes = [0_u64; 8];
    for block in blocks {
        let (words, _) = block.as_chunks::<4>();
        for (lane, word) in lanes.iter_mut().zip(words) {
            *lane += u64::from(u32::from_ne_bytes(*word));
        }
    }
    lanes.iter().sum()
}

/// Sums eight bytes at a time, with end-around carry.
#[inline]
fn sum_short(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut sum = 0_u64;
    for word in words {
        let (wrapped, carry) = sum.overflowing_add(u64::from_ne_bytes(*word));
        sum = wrapped + u64::from(carry);
    }
    let (words, rest) = rest.as_chunks::<4>();
    let (halves, last) = rest.as_chunks::<2>();
    let word = words.first().map_or(0, |word| u32::from_ne_bytes(*word));
    let half = halves.first().map_or(0, |half| u16::from_ne_bytes(*half));
    let last = last.first().map_or(0, |byte| u16::from_ne_bytes([*byte, 0]));
    (sum & 0xffff_ffff) + (sum >> 32) + u64::from(word) + u64::from(half) + u64::from(last)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The information that folding preserves: the sum modulo 0xffff, and whether all input was
    /// zero.
    fn folded(sum: u64) -> (u64, bool) {
        (sum % 0xffff, sum == 0)
    }

    proptest! {
        #[test]
        fn short_and_long_sums_agree(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
            let sum = folded(sum_native(&bytes));
            prop_assert_eq!(folded(sum_short(&bytes)), sum);
            prop_assert_eq!(folded(sum_long(&bytes)), sum);
        }

        #[test]
        fn avx2_and_portable_sums_agree(blocks in prop::collection::vec(any::<[u8; 32]>(), 0..60)) {
            prop_assert_eq!(sum_blocks(&blocks), sum_lanes(&blocks));
        }
    }

    #[test]
    fn all_ones_input_does_not_overflow() {
        let bytes = vec![0xff; 1 << 20];
        assert_eq!(sum_long(&bytes), (1 << 18) * u64::from(u32::MAX));
        assert_eq!(folded(sum_short(&bytes)), (0, false));
    }
}
