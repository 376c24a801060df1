//! The two handshake messages without their MACs (WireGuard paper, §5.4.2 and §5.4.3). The snow
//! library runs the Noise protocol in them.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

use aws_lc_rs::agreement::{PrivateKey, X25519};
use snow::HandshakeState;
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use super::cookies::random;
use super::transport::{Indexes, Keys};
use super::{Key, Rejection};

pub(super) const INITIATION: u8 = 1;
pub(super) const RESPONSE: u8 = 2;

/// The two constants that the protocol hashes into every handshake.
const CONSTRUCTION: &str = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const IDENTIFIER: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";

/// The TAI64 label of the Unix epoch. Peers reject a timestamp below the last, so it must not decrease.
const TAI64_EPOCH: u64 = (1 << 62) + 37;

/// On a slow link, the response to an initiation arrives after its retry.
pub(super) const PENDING_MAX: usize = 2;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct Initiation {
    kind: U32,
    sender: U32,
    noise: [u8; 108],
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct Response {
    kind: U32,
    sender: U32,
    receiver: U32,
    noise: [u8; 48],
}

/// This node's keys and clock.
pub(super) struct Identity {
    private_key: Key,
    pub(super) public_key: Key,
    /// One moment on the monotonic clock and in Unix time.
    clock: (Instant, Duration),
}

impl Identity {
    pub(super) fn new(private_key: Key) -> Self {
        let key = PrivateKey::from_private_key(&X25519, &private_key).ok();
        let public_key =
            key.and_then(|key| key.compute_public_key().ok()?.as_ref().try_into().ok());
        Self {
            private_key,
            public_key: public_key.expect("any 32 bytes are an X25519 key"),
            clock: (Instant::now(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()),
        }
    }

    fn timestamp(&self, now: Instant) -> Vec<u8> {
        let time = self.clock.1 + now.saturating_duration_since(self.clock.0);
        [&(TAI64_EPOCH + time.as_secs()).to_be_bytes()[..], &time.subsec_nanos().to_be_bytes()]
            .concat()
    }

    fn noise(&self) -> Result<snow::Builder<'_>, snow::Error> {
        let builder = snow::Builder::new(CONSTRUCTION.parse()?).prologue(IDENTIFIER)?;
        // Without a preshared key, WireGuard uses zeros.
        builder.psk(2, &[0; 32])?.local_private_key(&self.private_key)
    }
}

/// The handshakes with one peer.
pub(super) struct Handshakes {
    peer_key: Key,
    /// This side's unanswered initiations with their indexes, newest first.
    pending: VecDeque<(U32, Box<HandshakeState>)>,
    /// The timestamp of the peer's last initiation.
    peer_timestamp: [u8; 12],
}

fn unauthentic<E>(_cause: E) -> Rejection {
    Rejection::Unauthentic
}

impl Handshakes {
    pub(super) fn new(peer_key: Key) -> Self {
        Self { peer_key, pending: VecDeque::new(), peer_timestamp: [0; 12] }
    }

    pub(super) fn initiate(
        &mut self,
        own: &Identity,
        now: Instant,
    ) -> Result<Vec<u8>, snow::Error> {
        let mut state = own.noise()?.remote_public_key(&self.peer_key)?.build_initiator()?;
        let sender = U32::from_bytes(random());
        let mut message = Initiation { kind: U32::new(INITIATION.into()), sender, noise: [0; _] };
        state.write_message(&own.timestamp(now), &mut message.noise)?;
        self.pending.push_front((sender, Box::new(state)));
        self.pending.truncate(PENDING_MAX);
        Ok(message.as_bytes().to_vec())
    }

    /// Returns the response to an initiation, and the keys that the peer will derive from it.
    pub(super) fn respond(
        &mut self,
        own: &Identity,
        message: &[u8],
        now: Instant,
    ) -> Result<(Vec<u8>, Keys), Rejection> {
        let initiation = Initiation::ref_from_bytes(message).map_err(unauthentic)?;
        let mut state =
            own.noise().and_then(snow::Builder::build_responder).map_err(unauthentic)?;
        let mut timestamp = [0; 12];
        state.read_message(&initiation.noise, &mut timestamp).map_err(unauthentic)?;
        if state.get_remote_static() != Some(&self.peer_key) {
            return Err(Rejection::Unauthentic);
        }
        if timestamp <= self.peer_timestamp {
            return Err(Rejection::Replayed);
        }
        self.peer_timestamp = timestamp;
        let indexes = Indexes { own: U32::from_bytes(random()), peer: initiation.sender };
        let kind = U32::new(RESPONSE.into());
        let mut response =
            Response { kind, sender: indexes.own, receiver: indexes.peer, noise: [0; _] };
        state.write_message(&[], &mut response.noise).map_err(unauthentic)?;
        let (receiving, sending) = state.dangerously_get_raw_split();
        Ok((response.as_bytes().to_vec(), Keys::new(indexes, &sending, &receiving, now)))
    }

    /// Returns the keys of a response. A forged one leaves its initiation pending.
    pub(super) fn complete(&mut self, message: &[u8], now: Instant) -> Result<Keys, Rejection> {
        let response = Response::ref_from_bytes(message).map_err(unauthentic)?;
        let at = self.pending.iter().position(|(index, _)| *index == response.receiver);
        let at = at.ok_or(Rejection::NoSession)?;
        let (_, state) = &mut self.pending[at];
        state.read_message(&response.noise, &mut []).map_err(unauthentic)?;
        let (sending, receiving) = state.dangerously_get_raw_split();
        self.pending.truncate(at);
        let indexes = Indexes { own: response.receiver, peer: response.sender };
        Ok(Keys::new(indexes, &sending, &receiving, now))
    }
}
