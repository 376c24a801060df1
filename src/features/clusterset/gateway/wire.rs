//! The datagrams between two gateways.
//!
//! ```text
//!  | kind (8 bits) | link (22) | the sender's place among its gateways (2) |
//! ```
//!
//! Kinds 1 to 4 are WireGuard's, whose three reserved bytes the rest replaces on the way. A transport message
//! holds a VXLAN datagram, or a zero byte and a [`Message`] in postcard's format.
//!
//! Kinds 5 and 6 are the enrolment, which precedes the session. They hold the accepting cluster's name, key,
//! ranges and endpoints, or their refusal: 640 bytes under AES-256-GCM-SIV with the invitation's secret.

use std::net::IpAddr;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use objects::cluster::Protocol;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::gateway_names::{self, GatewayNames};
use crate::link::{Endpoints, LinkId, Secret};

pub(super) const TRANSPORT: u8 = 4;
pub(super) const OFFER: u8 = 5;
pub(super) const REFUSAL: u8 = 6;

pub(super) const HEADER_LEN: usize = 4;

/// The length of the longest datagram, including its IP and UDP headers.
pub(super) const MTU_MAX: u16 = 1500;

/// An offer and its refusal are equally long, so a replay amplifies nothing.
const ENROLMENT_LEN: usize = 640;

/// The first byte of a [`Message`]. That of VXLAN is 8.
pub(super) const MESSAGE: u8 = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: u8,
    pub(super) link: LinkId,
    pub(super) slot: u8,
}

impl Header {
    pub(super) fn read(datagram: &[u8]) -> Option<Self> {
        let [kind, a, b, c] = *datagram.first_chunk()?;
        let link = LinkId(u32::from_be_bytes([0, a, b, c]) >> 2);
        (1..=REFUSAL).contains(&kind).then_some(Self { kind, link, slot: c % 4 })
    }
}

/// Names the link and the sender in consecutive datagrams of `stride` bytes.
pub(super) fn stamp(link: LinkId, slot: u8, (stride, bytes): (usize, &mut [u8])) {
    let [_, tag @ ..] = (link.0 << 2 | u32::from(slot)).to_be_bytes();
    for datagram in bytes.chunks_mut(stride) {
        datagram[1..HEADER_LEN].copy_from_slice(&tag);
    }
}

/// Restores WireGuard's header.
pub(super) fn unstamp(run: (usize, &mut [u8])) {
    stamp(LinkId(0), 0, run);
}

/// Returns the name of the other cluster's gateway in the link's sessions.
pub(super) fn slot_address(slot: u8) -> IpAddr {
    [0, 0, 0, slot].into()
}

/// Later releases may append fields and variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    Heartbeat(Heartbeat),
    /// It is padded to make a packet of this size.
    Probe(u16),
    /// A request for the parts of a blob whose bits are set.
    Want {
        blob: u8,
        parts: u32,
    },
    Part(Part),
    Question(Question),
    Verdict(Verdict),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Heartbeat {
    /// Whether the sender gets the receiver's heartbeats.
    pub(super) hears: bool,
    /// The number of its cluster's nodes that the sender reaches. It is zero while it cannot forward.
    pub(super) reach: u16,
    /// The number of ready endpoints that it reaches, or the maximum if it reaches all nodes.
    pub(super) served: u16,
    /// The longest probe that it has recently received.
    pub(super) mtu: Option<u16>,
    /// The digest of its catalog's index, once it has a catalog.
    pub(super) root: Option<u64>,
    pub(super) endpoints: Endpoints,
    #[serde(deserialize_with = "gateway_names::trailing", skip_serializing_if = "Vec::is_empty")]
    pub(super) names: GatewayNames,
}

/// A piece of a shard, or of the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) blob: u8,
    pub(super) digest: u64,
    pub(super) count: u8,
    pub(super) index: u8,
    #[serde(with = "serde_bytes")]
    pub(super) bytes: Vec<u8>,
}

/// Whether the receiving cluster would admit a connection. The addresses are the clusters' own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The number that its verdict repeats.
    pub id: u64,
    /// The client.
    pub from: IpAddr,
    /// The server.
    pub to: IpAddr,
    /// The protocol.
    pub protocol: Protocol,
    /// The server's port.
    pub port: u16,
}

/// The response to a [`Question`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The question's number.
    pub id: u64,
    /// Whether the connection is admitted.
    pub is_allowed: bool,
    /// Why.
    pub reason: String,
}

impl Message {
    pub(super) fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![MESSAGE]).expect("encoding to a Vec cannot fail")
    }

    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        postcard::from_bytes(payload.strip_prefix(&[MESSAGE])?).ok()
    }
}

fn cipher(secret: Secret) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, &secret.0).expect("secrets have 32 bytes"))
}

/// A constant nonce reveals only that a message is repeated (RFC 8452).
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// Returns a datagram of enrolment, which still has to be stamped.
pub(super) fn seal(kind: u8, secret: Secret, body: &impl Serialize) -> Vec<u8> {
    let mut body = postcard::to_allocvec(body).expect("encoding to a Vec cannot fail");
    body.resize(ENROLMENT_LEN, 0);
    let sealed = cipher(secret).seal_in_place_append_tag(nonce(), Aad::from([kind]), &mut body);
    sealed.expect("the body is far shorter than the cipher's limit");
    [&[kind, 0, 0, 0][..], &body].concat()
}

pub(super) fn open<T: DeserializeOwned>(secret: Secret, datagram: &mut [u8]) -> Option<T> {
    let ([kind, ..], body) = datagram.split_first_chunk_mut::<HEADER_LEN>()?;
    let body = cipher(secret).open_in_place(nonce(), Aad::from([*kind]), body).ok()?;
    postcard::from_bytes(body).ok().filter(|_| body.len() == ENROLMENT_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::{GATEWAYS_MAX, Offer};
    use crate::ranges::RANGES_MAX;

    #[test]
    fn the_header_has_the_documented_layout() {
        let (link, mut bytes) = (LinkId(0x3f_0001), [4, 0, 0, 0, 9, 4, 0, 0, 0]);
        stamp(link, 2, (5, &mut bytes));
        assert_eq!(bytes, [4, 0xfc, 0, 6, 9, 4, 0xfc, 0, 6]);
        assert_eq!(Header::read(&bytes), Some(Header { kind: TRANSPORT, link, slot: 2 }));
    }

    #[test]
    fn the_longest_offer_opens_only_unchanged_and_with_its_secret() {
        let address = "fd00:1111:2222:3333:4444:5555:6666:7777";
        let offer = Offer {
            name: "a".repeat(63),
            public_key: [255; 32],
            ranges: vec![format!("{address}/128").parse().unwrap(); RANGES_MAX],
            endpoints: vec![format!("[{address}]:65535").parse().ok(); GATEWAYS_MAX],
        };
        let datagram = seal(OFFER, Secret([1; 32]), &offer);
        assert_eq!(open(Secret([1; 32]), &mut datagram.clone()), Some(offer));
        assert_eq!(open::<Offer>(Secret([2; 32]), &mut datagram.clone()), None);
        let mut reflected = [&[REFUSAL], &datagram[1..]].concat();
        assert_eq!(open::<String>(Secret([1; 32]), &mut reflected), None);
    }
}
