//! The message that tests a path, and its encryption with the cluster key.
//!
//! ```text
//!  | header (4) | key ID (8) | nonce (12) | probe, padded to 192 bytes | tag (16) |
//! ```
//!
//! The cipher is AES-256-GCM-SIV, with a random nonce and a key derived from the cluster key. A probe has
//! both nodes' addresses, the endpoint that it was sent to, the sender's own endpoints, and a cookie, an echo
//! or both.
//!
//! All probes are equally long and each gets at most one response, so a replay amplifies nothing. A probe
//! changes a path only if it echoes a cookie that was sent along that path within the last 5 s.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use super::wire::{self, Header, Leg, PROBE};
use crate::seal::cookie::Cookie;
use crate::seal::{KeyId, KeyRing};

/// Later releases may put further fields in the padding.
const BODY_LEN: usize = 192;
const TAG_LEN: usize = 16;
pub(super) const LEN: usize = wire::LEN + KeyId::LEN + NONCE_LEN + BODY_LEN + TAG_LEN;

/// A probe's place in an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Ask,
    /// It has a challenge of its own if the responder needs a proof too.
    Answer,
    Confirm,
    /// To a relay's gossip port, which is a new destination for the sender's NAT.
    Locate,
    /// The response on the usual path. Its `endpoint` is where the request came from.
    Located,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Challenge {
    pub(super) cookie: [u8; Cookie::LEN],
    /// The sender's clock, which is finer than the cookie's.
    pub(super) sent_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Probe {
    pub(super) step: Step,
    pub(super) from: IpAddr,
    /// `None` for a seed, whose advertised address is not known yet.
    pub(super) to: Option<IpAddr>,
    /// The destination of a direct probe, which shows the receiver how NAT translates it.
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) challenge: Option<Challenge>,
    pub(super) echo: Option<Challenge>,
    /// The sender's socket, and what others see of it.
    pub(super) local: SocketAddr,
    pub(super) public: [Option<SocketAddr>; 2],
    pub(super) role: Role,
    /// Whether `endpoint` is one of the sender's seeds.
    pub(super) is_for_seed: bool,
    /// Whether both nodes should now probe each other's endpoints, which opens their NATs.
    pub(super) punches: bool,
}

/// What a node can do for others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Role {
    /// It is reachable only for those that it has sent to.
    Hidden,
    Reachable,
    /// It is reachable, and relays.
    Relay,
}

/// The keys for probes. The first is in use.
pub(super) struct ProbeKeys(Vec<(KeyId, LessSafeKey)>);

impl fmt::Debug for ProbeKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(id, _)| id)).finish()
    }
}

impl ProbeKeys {
    pub(super) fn new(ring: &KeyRing, network: &str) -> Self {
        let derived = ring.keys().iter().map(|key| {
            let mut bytes = [0; 32];
            key.derive(&[], &[b"weft sites: probes", network.as_bytes()], &mut bytes);
            let cipher = UnboundKey::new(&AES_256_GCM_SIV, &bytes).expect("keys have 32 bytes");
            (key.id(), LessSafeKey::new(cipher))
        });
        Self(derived.collect())
    }

    fn find(&self, id: Option<KeyId>) -> Option<&(KeyId, LessSafeKey)> {
        self.0.iter().find(|(known, _)| Some(*known) == id)
    }

    /// Encrypts a probe with the `preferred` key if the ring has it. The nonce may be random, because
    /// a repeated one reveals only that two probes were equal (RFC 8452).
    pub(super) fn seal(
        &self,
        probe: &Probe,
        preferred: Option<KeyId>,
        nonce: [u8; NONCE_LEN],
    ) -> Vec<u8> {
        let (id, cipher) = self.find(preferred).unwrap_or(&self.0[0]);
        let mut body = [0; BODY_LEN];
        postcard::to_slice(probe, &mut body).expect("the longest probe fits");
        let tag = cipher
            .seal_in_place_separate_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut body,
            )
            .expect("a probe is far shorter than the cipher's limit");
        let header = Header { kind: PROBE, leg: Leg::Direct }.bytes();
        [&header[..], &id.0, &nonce, &body, tag.as_ref()].concat()
    }

    /// Returns the probe in a datagram, and the key that it was encrypted with.
    pub(super) fn open(&self, datagram: &[u8]) -> Option<(Probe, KeyId)> {
        let (id, rest) = datagram.get(wire::LEN..)?.split_first_chunk()?;
        let (nonce, sealed) = rest.split_first_chunk()?;
        let mut sealed = <[u8; BODY_LEN + TAG_LEN]>::try_from(sealed).ok()?;
        let (id, cipher) = self.find(Some(KeyId(*id)))?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let body = cipher.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
        Some((postcard::from_bytes(body).ok()?, *id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seal::ClusterKey;

    #[test]
    fn the_longest_probe_opens_only_unchanged_and_in_its_network() {
        let endpoint: SocketAddr = "[2001:db8::1]:65535".parse().unwrap();
        let challenge = Some(Challenge { cookie: [255; _], sent_ms: u64::MAX });
        let probe = Probe {
            step: Step::Answer,
            from: endpoint.ip(),
            to: Some(endpoint.ip()),
            endpoint: Some(endpoint),
            challenge,
            echo: challenge,
            local: endpoint,
            public: [Some(endpoint); 2],
            role: Role::Relay,
            is_for_seed: true,
            punches: true,
        };
        let ring = KeyRing::new(ClusterKey::from_bytes([1; 32]));
        let [keys, foreign] = ["a", "b"].map(|network| ProbeKeys::new(&ring, network));
        let datagram = keys.seal(&probe, None, [7; _]);
        assert_eq!((datagram.len(), keys.open(&datagram)), (LEN, Some((probe, ring.ids()[0]))));
        assert_eq!(foreign.open(&datagram), None);
        for at in wire::LEN..LEN {
            let mut changed = datagram.clone();
            changed[at] ^= 1;
            assert_eq!((keys.open(&changed), keys.open(&datagram[..at])), (None, None));
        }
    }
}
