//! The DSCP and ECN bits of inner frames, and their relation to the outer header (RFC 6040).
//!
//! The sender copies both to the outer IPv4 or IPv6 header (normal mode), and one GSO send never mixes
//! different marks. The receiver keeps the inner DSCP and applies an outer CE or ECT(1) to an ECN-capable
//! inner packet. Any other packet that arrives with CE is dropped as `underlay_full`.

use vswitch::wire::{ETHERNET_LEN, checksum};

/// The ECN field of the traffic class, and its values (RFC 3168 §5).
const ECN: u8 = 0b11;
const NOT_ECT: u8 = 0b00;
const ECT_1: u8 = 0b01;
const CE: u8 = 0b11;

const IPV4: [u8; 2] = [0x08, 0x00];
const IPV6: [u8; 2] = [0x86, 0xdd];

/// Offset of the IPv4 header checksum in a frame.
const CHECKSUM: usize = ETHERNET_LEN + 10;

/// The part of a frame that has the traffic class and the IPv4 header checksum.
type Head = [u8; CHECKSUM + 2];

/// Returns the traffic class of an Ethernet frame, or `None` if it has no IP header.
pub(crate) fn traffic_class(frame: &[u8]) -> Option<u8> {
    let head: &Head = frame.first_chunk()?;
    match [head[12], head[13]] {
        IPV4 => Some(head[15]),
        IPV6 => Some(head[14] << 4 | head[15] >> 4),
        _ => None,
    }
}

/// Whether the outer traffic class can change an inner packet, which only ECT(1) and CE do.
#[inline]
pub fn affects_inner(outer: u8) -> bool {
    matches!(outer & ECN, ECT_1 | CE)
}

/// Updates the ECN field of `frame` from the outer traffic class (RFC 6040 §4.2). Returns `false`
/// if the frame must be dropped, because it cannot carry a congestion mark.
#[must_use]
pub fn decapsulate(frame: &mut [u8], outer: u8) -> bool {
    let (Some(inner), Some(head)) = (traffic_class(frame), frame.first_chunk_mut()) else {
        return true;
    };
    match (inner & ECN, outer & ECN) {
        (NOT_ECT, CE) => return false,
        (NOT_ECT | CE, _) => {}
        (_, ecn @ (ECT_1 | CE)) => set_ecn(head, ecn),
        _ => {}
    }
    true
}

fn set_ecn(head: &mut Head, ecn: u8) {
    if [head[12], head[13]] == IPV6 {
        head[15] = head[15] & !(ECN << 4) | ecn << 4;
        return;
    }
    let word = |head: &Head, at: usize| u16::from_be_bytes([head[at], head[at + 1]]);
    let before = word(head, ETHERNET_LEN);
    head[15] = head[15] & !ECN | ecn;
    // An incremental update keeps a wrong checksum wrong.
    let sum = checksum::update(word(head, CHECKSUM), before, word(head, ETHERNET_LEN));
    head[CHECKSUM..].copy_from_slice(&sum.to_be_bytes());
}
