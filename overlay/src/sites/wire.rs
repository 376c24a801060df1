//! The first four bytes of a datagram, which say what it is and which way it goes.
//!
//! ```text
//!  direct    | kind (8 bits)         | 0 (24 bits)           |
//!  relayed   | 1 | leg | kind (3)    | tag of a peer (27)    |
//! ```
//!
//! The direct form is WireGuard's own header, whose kinds are 1 to 4. The relayed form takes its place
//! and is undone on arrival, so a change of path never changes the MTU.
//!
//! The leg is 0 on the way to a relay, with the destination's tag, and 1 on the way from it, with the
//! source's tag. A tag is the last 26 bits of an alias, or a one and 26 bits of the hash of another address.
//!
//! | Kind | Rest of the datagram |
//! |---|---|
//! | 1 to 4 | That WireGuard message |
//! | 5 | A probe, as in `probe.rs` |
//! | 6 | The sender's gossip port and a gossip datagram |
//! | 7 | Kind 4 with a data path probe, to or from a relay. It does not count against `relay_mbit_max` |

use std::net::IpAddr;

use stable_hash::stable_hash;

use crate::alias;

pub(super) const LEN: usize = 4;

/// The kinds besides WireGuard's three for handshakes.
pub(super) const TRANSPORT: u8 = 4;
pub(super) const PROBE: u8 = 5;
pub(super) const GOSSIP: u8 = 6;
/// A transport message with a path probe, which a relay does not count as pod traffic. Never direct.
pub(super) const PATH_PROBE: u8 = 7;

const RELAYED: u32 = 1 << 31;
const FROM_RELAY: u32 = 1 << 30;
const TAG_BITS: u32 = alias::BITS + 1;

/// The short form of a peer's address. Different aliases have different tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Tag(u32);

impl Tag {
    pub(super) fn of(address: IpAddr) -> Self {
        Self(alias::number(address).unwrap_or_else(|| {
            let [.., a, b, c, d] = hash(0, address).to_be_bytes();
            (u32::from_be_bytes([a, b, c, d]) | 1 << alias::BITS) % (1 << TAG_BITS)
        }))
    }
}

/// Returns a hash of `address` that all nodes and releases agree on.
pub(super) fn hash(seed: u64, address: IpAddr) -> u64 {
    let words: [u64; 2] = zerocopy::transmute!(octets(address));
    stable_hash(seed, &words.map(u64::from_be))
}

pub(super) fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    }
}

/// The part of its way that a datagram is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leg {
    Direct,
    /// With the tag of its destination.
    ToRelay(Tag),
    /// With the tag of its source.
    FromRelay(Tag),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(super) kind: u8,
    pub(super) leg: Leg,
}

impl Header {
    /// Returns `None` for anything else, such as VXLAN.
    pub(crate) fn read(datagram: &[u8]) -> Option<Self> {
        let bytes = *datagram.first_chunk::<LEN>()?;
        let word = u32::from_be_bytes(bytes);
        let tag = Tag(word % (1 << TAG_BITS));
        let (kind, leg) = match (word & RELAYED != 0, word & FROM_RELAY != 0) {
            (true, false) => ((bytes[0] >> 3) % 8, Leg::ToRelay(tag)),
            (true, true) => ((bytes[0] >> 3) % 8, Leg::FromRelay(tag)),
            (false, _) if bytes[1..] == [0; 3] => (bytes[0], Leg::Direct),
            (false, _) => return None,
        };
        let last = if leg == Leg::Direct { GOSSIP } else { PATH_PROBE };
        (1..=last).contains(&kind).then_some(Self { kind, leg })
    }

    pub(super) fn bytes(self) -> [u8; LEN] {
        let relayed = RELAYED | u32::from(self.kind) << TAG_BITS;
        match self.leg {
            Leg::Direct if self.kind == PATH_PROBE => [TRANSPORT, 0, 0, 0],
            Leg::Direct => [self.kind, 0, 0, 0],
            Leg::ToRelay(Tag(tag)) => (relayed | tag).to_be_bytes(),
            Leg::FromRelay(Tag(tag)) => (relayed | FROM_RELAY | tag).to_be_bytes(),
        }
    }
}

impl Leg {
    /// Puts a datagram that the daemon itself sends on this leg.
    pub(super) fn stamp_own(self, datagram: &mut [u8]) {
        if let Some(Header { kind, .. }) = Header::read(datagram) {
            let kind = if kind == TRANSPORT { PATH_PROBE } else { kind };
            datagram[..LEN].copy_from_slice(&Header { kind, leg: self }.bytes());
        }
    }

    /// Puts consecutive datagrams of `stride` bytes on this leg.
    pub(crate) fn stamp(self, stride: usize, bytes: &mut [u8]) {
        for datagram in bytes.chunks_mut(stride.max(1)) {
            if let Some(header) = Header::read(datagram).filter(|header| header.leg != self) {
                datagram[..LEN].copy_from_slice(&Header { leg: self, ..header }.bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vxlan::{self, Vni};

    #[test]
    fn headers_have_the_documented_layout() {
        let tag = Tag::of([251, 2, 3, 4].into());
        for (kind, leg, bytes) in [
            (TRANSPORT, Leg::Direct, [4, 0, 0, 0]),
            (TRANSPORT, Leg::ToRelay(tag), [0b1010_0011, 2, 3, 4]),
            (GOSSIP, Leg::FromRelay(tag), [0b1111_0011, 2, 3, 4]),
        ] {
            assert_eq!(Header { kind, leg }.bytes(), bytes);
            assert_eq!(Header::read(&bytes), Some(Header { kind, leg }));
        }
        for other in [&vxlan::encode(Vni::WEFT)[..], &[4, 0, 0], &[4, 0, 1, 0], &[0x80, 0, 0, 0]] {
            assert_eq!(Header::read(other), None);
        }
    }

    #[test]
    fn a_path_probe_is_marked_only_on_its_way_through_a_relay() {
        let (tag, mut datagram) = (Tag::of([251, 2, 3, 4].into()), [4, 0, 0, 0]);
        Leg::Direct.stamp_own(&mut datagram);
        assert_eq!(datagram, [4, 0, 0, 0]);
        Leg::ToRelay(tag).stamp_own(&mut datagram);
        assert_eq!(datagram, [0b1011_1011, 2, 3, 4]);
        Leg::FromRelay(tag).stamp(LEN, &mut datagram);
        assert_eq!(datagram, [0b1111_1011, 2, 3, 4]);
        Leg::Direct.stamp(LEN, &mut datagram);
        assert_eq!((datagram, Header::read(&[7, 0, 0, 0])), ([4, 0, 0, 0], None));
    }

    #[test]
    fn no_other_address_has_the_tag_of_an_alias() {
        for last in 0..=255 {
            assert_eq!(Tag::of([192, 0, 2, last].into()).0 >> alias::BITS, 1);
        }
    }
}
