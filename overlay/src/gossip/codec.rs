//! Wire format of gossip messages.
//!
//! A message is a kind byte (0 for the failure detector) followed by a postcard-encoded body. See
//! [`super::envelope`] for the outer framing.
//!
//! No message is longer than [`DATAGRAM_MAX`], so none is ever fragmented.

use std::sync::Arc;

use bytes::{Buf, BufMut};
use foca::{Codec, Header, PostcardCodec};
use serde::{Deserialize, Serialize};

use super::counters::Refused;
use super::identity::Identity;
use super::pod_store::{ClockItem, Delta, Want};
use super::record::{Record, stir};
use super::session::SEAL_LEN_MAX;
use crate::node_id::NodeId;
use crate::pods::Pod;
use crate::seal::KeyId;

/// Maximum UDP payload in bytes. Fits the minimum IPv6 MTU, including encryption overhead.
pub const DATAGRAM_MAX: usize = 1200;

/// Maximum overhead around a body: encryption plus the kind byte.
pub(super) const ENVELOPE_LEN: usize = SEAL_LEN_MAX + 1;

const KIND_SWIM: u8 = 0;
const KIND_MESSAGE: u8 = 1;

/// Decoded content of a datagram.
#[derive(Debug)]
pub(super) enum Datagram<'a> {
    /// A failure detector message.
    Swim(&'a [u8]),
    /// Any other gossip message.
    Message(Box<Envelope>),
}

/// A message and its sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Envelope {
    pub(super) from: Identity,
    /// The highest lease epoch that the sender has seen.
    pub(super) clock: u64,
    pub(super) message: Message,
}

/// All gossip messages other than those of the failure detector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// Initiates contact. Carries the sender's view of the receiver, if any, and the sender's
    /// accepted keys, active key first.
    Hello { you: Option<View>, keys: Vec<KeyId> },
    /// Response to `Hello`, with the same fields.
    Welcome { you: Option<View>, keys: Vec<KeyId> },
    /// Starts a sync with 64 bucket checksums for records and 64 for pods.
    Digest {
        session: u32,
        #[serde(with = "serde_bytes")]
        buckets: Vec<u8>,
        #[serde(with = "serde_bytes")]
        pods: Vec<u8>,
    },
    /// Response to `Digest` when all record checksums match.
    InSync { session: u32, informed: bool },
    /// Response to `Digest` that lists the record versions of all IDs from `low` to `high` in the
    /// differing buckets of `mask`.
    Versions {
        session: u32,
        part: u16,
        parts: u16,
        /// Whether the parts together cover all differing buckets.
        complete: bool,
        /// Whether the sender's initial sync has completed or timed out.
        informed: bool,
        mask: u64,
        low: NodeId,
        high: NodeId,
        items: Vec<VersionItem>,
    },
    /// Requests the records of these nodes.
    Request { ids: Vec<NodeId> },
    /// Requested or pushed records.
    Records { items: Vec<RecordItem> },
    /// The equivalent of `Versions` for pods.
    Clocks { session: u32, mask: u64, low: NodeId, high: NodeId, items: Vec<ClockItem> },
    /// Requests the pod changes after the given positions.
    PodRequest { wants: Vec<Want> },
    /// Requested or pushed pod changes.
    Pods {
        items: Vec<Delta>,
        /// Why the changes were sent.
        answers: Answer,
    },
    /// Tagged fields that extend the protocol. Receivers ignore
    /// unknown fields.
    Extended { fields: Vec<Field> },
}

/// A tagged, length-prefixed part of [`Message::Extended`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Field {
    tag: u16,
    #[serde(with = "serde_bytes")]
    value: Vec<u8>,
}

impl Field {
    /// The sender's claim to a duplicate node ID, as 8 big-endian bytes: see [`super::twin`].
    const SENIORITY: u16 = 1;

    /// A message of [`super::entry_sync`].
    const NOTE: u16 = 2;

    pub(super) fn note(note: &impl Serialize) -> Self {
        let value = postcard::to_extend(note, Vec::new()).expect("encoding to a Vec cannot fail");
        Self { tag: Self::NOTE, value }
    }

    pub(super) fn as_note(&self) -> Option<&[u8]> {
        (self.tag == Self::NOTE).then_some(&self.value)
    }

    pub(super) fn seniority(seniority: u64) -> Self {
        Self { tag: Self::SENIORITY, value: seniority.to_be_bytes().to_vec() }
    }

    pub(super) fn as_seniority(&self) -> Option<u64> {
        let value = self.value.as_slice().try_into().ok()?;
        (self.tag == Self::SENIORITY).then(|| u64::from_be_bytes(value))
    }
}

/// Reason for sending pod changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// An unsolicited update.
    News,
    /// Part of a response, with more to follow.
    Part,
    /// The last part of a response. Further changes need a new request.
    Last,
}

/// One node's view of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct View {
    pub(super) id: NodeId,
    /// Highest known incarnation, and whether it is considered dead.
    pub(super) incarnation: Option<(u64, bool)>,
    /// The version of its record.
    pub(super) version: Option<u64>,
    /// Whether the record has expired and only its version is known.
    pub(super) buried: bool,
}

/// A record's version, without the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VersionItem {
    pub(super) id: NodeId,
    pub(super) version: u64,
    pub(super) digest: u64,
}

/// A record, and whether its owner is alive in the sender's view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecordItem {
    pub(super) record: Arc<Record>,
    /// Seconds since the owner died or left, or `None` while it is alive.
    pub(super) dead_for_s: Option<u32>,
}

/// FNV-1a with a final mixing step, so that any subset of the output bits is usable.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    stir(bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    }))
}

/// Encodes a failure detector message.
pub(super) fn encode_swim(body: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(1 + body.len());
    message.push(KIND_SWIM);
    message.extend_from_slice(body);
    message
}

/// Encodes a message.
pub(super) fn encode(envelope: &Envelope) -> Vec<u8> {
    let mut message = Vec::with_capacity(256);
    message.push(KIND_MESSAGE);
    postcard::to_extend(envelope, message).expect("encoding to a Vec cannot fail")
}

/// Encodes a record alone.
pub(super) fn encode_record(record: &Record) -> Vec<u8> {
    postcard::to_extend(record, Vec::with_capacity(128)).expect("encoding to a Vec cannot fail")
}

/// Length in bytes of a pod, encoded for other nodes.
pub(crate) fn pod_len(pod: &Pod) -> usize {
    encoded_len(pod)
}

/// Returns the encoded length of `value` in bytes.
pub(super) fn encoded_len(value: &impl Serialize) -> usize {
    postcard::experimental::serialized_size(value).expect("counting cannot fail")
}

/// Reads a message.
pub(super) fn decode(message: &[u8]) -> Result<Datagram<'_>, Refused> {
    match message.split_first() {
        Some((&KIND_SWIM, body)) => Ok(Datagram::Swim(body)),
        Some((&KIND_MESSAGE, body)) => match postcard::take_from_bytes::<Envelope>(body) {
            Ok((envelope, [])) if envelope.from.is_valid() => {
                Ok(Datagram::Message(Box::new(envelope)))
            }
            Ok(_) | Err(_) => Err(Refused::Malformed),
        },
        Some(_) | None => Err(Refused::Malformed),
    }
}

/// Failure detector codec: postcard, with validation of every decoded identity.
#[derive(Debug, Clone, Copy)]
pub(super) struct SwimCodec;

impl SwimCodec {
    /// Decodes a failure detector header and returns it with its length.
    pub(super) fn peek(mut body: &[u8]) -> Result<(Header<Identity>, usize), Refused> {
        let len = body.len();
        let header = Self.decode_header(&mut body).map_err(|_| Refused::Malformed)?;
        Ok((header, len - body.len()))
    }

    /// Reads the members that follow a header, as far as they decode (foca's `payload` module: a count
    /// in two bytes, then as many members).
    pub(super) fn members(tail: &[u8]) -> Vec<foca::Member<Identity>> {
        let Some((count, mut rest)) = tail.split_first_chunk::<2>() else { return Vec::new() };
        let decoded =
            (0..u16::from_be_bytes(*count)).map_while(|_| Self.decode_member(&mut rest).ok());
        decoded.collect()
    }

    /// Writes what [`SwimCodec::peek`] and [`SwimCodec::members`] read.
    pub(super) fn body(header: &Header<Identity>, news: &[foca::Member<Identity>]) -> Vec<u8> {
        let mut body = Vec::with_capacity(128);
        put(header, &mut body).expect("encoding to a Vec cannot fail");
        if let Ok(count @ 1..) = u16::try_from(news.len()) {
            body.put_u16(count);
            for member in news {
                put(member, &mut body).expect("encoding to a Vec cannot fail");
            }
        }
        body
    }
}

impl Codec<Identity> for SwimCodec {
    type Error = postcard::Error;

    fn encode_header(
        &mut self,
        header: &Header<Identity>,
        buf: impl BufMut,
    ) -> postcard::Result<()> {
        put(header, buf)
    }

    fn decode_header(&mut self, buf: impl Buf) -> postcard::Result<Header<Identity>> {
        use foca::Message::{ForwardedAck, IndirectAck, IndirectPing, PingReq};

        let header: Header<Identity> = PostcardCodec.decode_header(buf)?;
        let third = match &header.message {
            PingReq { target: third, .. }
            | IndirectAck { target: third, .. }
            | IndirectPing { origin: third, .. }
            | ForwardedAck { origin: third, .. } => third.is_valid(),
            foca::Message::Ping(_)
            | foca::Message::Ack(_)
            | foca::Message::Announce
            | foca::Message::Feed
            | foca::Message::Gossip
            | foca::Message::Broadcast
            | foca::Message::TurnUndead => true,
        };
        if third && header.src.is_valid() && header.dst.is_valid() {
            Ok(header)
        } else {
            Err(postcard::Error::DeserializeBadEncoding)
        }
    }

    fn encode_member(
        &mut self,
        member: &foca::Member<Identity>,
        buf: impl BufMut,
    ) -> postcard::Result<()> {
        put(member, buf)
    }

    fn decode_member(&mut self, buf: impl Buf) -> postcard::Result<foca::Member<Identity>> {
        let member: foca::Member<Identity> = PostcardCodec.decode_member(buf)?;
        if member.id().is_valid() {
            Ok(member)
        } else {
            Err(postcard::Error::DeserializeBadEncoding)
        }
    }
}

/// Appends a header or member in a single write, which is several times faster than bytewise.
fn put(value: &impl Serialize, mut buf: impl BufMut) -> postcard::Result<()> {
    // The longest header has three identities of at most 46 bytes each.
    let mut room = [0; 160];
    let len = room.len().min(buf.remaining_mut());
    buf.put_slice(postcard::to_slice(value, &mut room[..len])?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::gossip::identity::COUNTER_MAX;
    use crate::gossip::pod_store::{ChangeItem, Clock, Life, PodItem};
    use crate::gossip::record::tests::record;
    use crate::pods::POD_LEN_MAX;
    use crate::pods::tests::pod;
    use crate::seal::KEYS_MAX;

    fn from() -> Identity {
        Identity {
            id: NodeId([9; 16]),
            address: "[2001:db8:ffff:ffff:ffff:ffff:ffff:ffff]:65535".parse().unwrap(),
            incarnation: COUNTER_MAX - 1,
        }
    }

    fn life() -> Life {
        Life { counter: COUNTER_MAX - 1, nonce: u32::MAX }
    }

    /// Returns a delta with the largest possible pod and counters.
    fn longest_delta() -> Delta {
        let most = COUNTER_MAX - 1;
        let mut pod = pod("web", "2001:db8::1");
        while pod.check().is_ok() {
            pod.labels.insert(format!("label-{}", pod.labels.len()), "v".repeat(40));
        }
        pod.labels.pop_last();
        let room = POD_LEN_MAX - pod_len(&pod);
        assert!(room < 63);
        pod.uid = Some("u".repeat(room.saturating_sub(1)).chars().take(62).collect());
        assert_eq!(pod.check(), Ok(()));
        let item = PodItem { age_ms: most, pod: Arc::new(pod) };
        Delta {
            id: NodeId([7; 16]),
            life: life(),
            base: most - 1,
            upto: most,
            last: most,
            floor: most,
            changes: vec![ChangeItem { change: most, key: most, pod: Some(item) }],
        }
    }

    fn messages() -> Vec<Message> {
        let id = NodeId([7; 16]);
        let view = View { id, incarnation: Some((3, true)), version: Some(1000), buried: true };
        vec![
            Message::Hello { you: None, keys: Vec::new() },
            Message::Welcome { you: Some(view), keys: vec![KeyId([3; 8]); KEYS_MAX] },
            Message::Digest { session: 77, buckets: vec![0xab; 512], pods: vec![0xcd; 512] },
            Message::InSync { session: 77, informed: true },
            Message::Versions {
                session: 77,
                part: 0,
                parts: 1,
                complete: true,
                informed: false,
                mask: 1 << 63,
                low: NodeId::MIN,
                high: NodeId::MAX,
                items: vec![VersionItem { id, version: 12, digest: u64::MAX }],
            },
            Message::Request { ids: vec![id; 60] },
            Message::Records {
                items: vec![RecordItem { record: Arc::new(record(4, 12)), dead_for_s: Some(3) }],
            },
            Message::Clocks {
                session: 77,
                mask: 1,
                low: NodeId::MIN,
                high: id,
                items: vec![ClockItem { id, clock: Clock { life: life(), change: 9 } }],
            },
            Message::PodRequest { wants: vec![Want::nothing(id); 40] },
            Message::Pods { items: vec![longest_delta()], answers: Answer::Last },
        ]
    }

    #[test]
    fn every_message_round_trips_and_fits() {
        for message in messages() {
            let envelope = Envelope { from: from(), clock: 3, message };
            let bytes = encode(&envelope);
            assert_eq!(bytes.len(), 1 + encoded_len(&envelope));
            assert!(bytes.len() + SEAL_LEN_MAX <= DATAGRAM_MAX);
            match decode(&bytes).unwrap() {
                Datagram::Message(decoded) => assert_eq!(*decoded, envelope),
                Datagram::Swim(_) => panic!("wrong kind"),
            }
            let longer = [&bytes[..], &[0]].concat();
            assert_eq!(decode(&longer).unwrap_err(), Refused::Malformed);
        }
        assert_eq!(decode(&[]).unwrap_err(), Refused::Malformed);
        assert_eq!(decode(&[7, 7]).unwrap_err(), Refused::Malformed);
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(body in proptest::collection::vec(any::<u8>(), 0..1300)) {
            let _ = decode(&[&[KIND_MESSAGE], &body[..]].concat()).is_ok();
            let _ = decode(&body).is_ok();
            let _ = SwimCodec::peek(&body).is_ok();
        }

        #[test]
        fn changed_messages_never_panic(
            which in 0_usize..10,
            changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
            cut in any::<prop::sample::Index>(),
        ) {
            let message = messages().swap_remove(which);
            let mut bytes = encode(&Envelope { from: from(), clock: 3, message });
            for (ix, value) in &changes {
                let ix = ix.index(bytes.len());
                bytes[ix] = *value;
            }
            let cut = cut.index(bytes.len());
            let _ = decode(&bytes[..cut]).is_ok();
            let _ = decode(&bytes).is_ok();
        }
    }
}
