//! The two MACs that end a handshake message, and cookie replies (WireGuard paper, §5.4.4 and §5.4.7).
//! They keep a sender with a forged address from causing Diffie-Hellman operations.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use blake2::digest::consts::U16;
use blake2::digest::{KeyInit as _, Mac as _};
use blake2::{Blake2s256, Blake2sMac, Digest as _};
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead as _, Payload};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use super::{Key, Rejection};

pub(super) const COOKIE_REPLY: u8 = 3;

/// Handshake messages per second and peer, above which the sender must return a cookie.
const HANDSHAKES_PER_S: u32 = 10;
const COOKIE_LIFETIME: Duration = Duration::from_secs(120);

const MAC_LABEL: &[u8] = b"mac1----";
const COOKIE_LABEL: &[u8] = b"cookie--";

type Mac = [u8; 16];

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct Reply {
    kind: [u8; 4],
    receiver: [u8; 4],
    nonce: [u8; 24],
    sealed_cookie: [u8; 32],
}

/// The result of [`Cookies::check`].
pub(super) enum Checked<'a> {
    /// The message without its MACs.
    Passed(&'a [u8]),
    /// The cookie reply to send instead of an answer.
    Challenge(Vec<u8>),
}

/// The state for one peer.
pub(super) struct Cookies {
    own_key: Key,
    peer_key: Key,
    /// The key of the cookies that this side issues, and when it expires.
    secret: (Key, Instant),
    /// The peer's cookie, and when it expires.
    received: Option<(Vec<u8>, Instant)>,
    /// The first MAC of the last message sent. A cookie reply must refer to it.
    last_mac: Option<Mac>,
    /// The number of messages in the current second, and when that ends.
    load: (u32, Instant),
}

pub(super) fn random<const LEN: usize>() -> [u8; LEN] {
    let mut bytes = [0; LEN];
    aws_lc_rs::rand::fill(&mut bytes).expect("the kernel provides random numbers");
    bytes
}

fn derive(label: &[u8], public_key: &Key) -> Key {
    Blake2s256::digest([label, public_key].concat()).into()
}

fn mac(key: &[u8], input: &[u8]) -> Mac {
    let keyed = Blake2sMac::<U16>::new_from_slice(key).expect("keys have at most 32 bytes");
    keyed.chain_update(input).finalize().into_bytes().into()
}

fn is_valid(given: &Mac, key: &[u8], input: &[u8]) -> bool {
    verify_slices_are_equal(given, &mac(key, input)).is_ok()
}

fn cookie_cipher(issuer: &Key) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&derive(COOKIE_LABEL, issuer).into())
}

impl Cookies {
    /// Takes the two public keys.
    pub(super) fn new(own_key: Key, peer_key: Key, now: Instant) -> Self {
        let secret = (random(), now + COOKIE_LIFETIME);
        Self { own_key, peer_key, secret, received: None, last_mac: None, load: (0, now) }
    }

    /// Appends both MACs to a message for the peer.
    pub(super) fn sign(&mut self, mut message: Vec<u8>, now: Instant) -> Vec<u8> {
        let first = mac(&derive(MAC_LABEL, &self.peer_key), &message);
        self.last_mac = Some(first);
        message.extend(first);
        let cookie = self.received.as_ref().filter(|(_, end)| now < *end);
        let second = cookie.map_or([0; 16], |(cookie, _)| mac(cookie, &message));
        message.extend(second);
        message
    }

    /// Checks the MACs of an initiation or a response. Returns `None` if the first one is wrong.
    pub(super) fn check<'a>(
        &mut self,
        from: SocketAddr,
        message: &'a [u8],
        now: Instant,
    ) -> Option<Checked<'a>> {
        let (signed, second) = message.split_last_chunk()?;
        let (body, first) = signed.split_last_chunk()?;
        if !is_valid(first, &derive(MAC_LABEL, &self.own_key), body) {
            return None;
        }
        if now >= self.load.1 {
            self.load = (0, now + Duration::from_secs(1));
        }
        if now >= self.secret.1 {
            self.secret = (random(), now + COOKIE_LIFETIME);
        }
        self.load.0 = self.load.0.saturating_add(1);
        // The secret is for one peer address, so only the port varies.
        let cookie = mac(&self.secret.0, &from.port().to_be_bytes());
        if self.load.0 <= HANDSHAKES_PER_S || is_valid(second, &cookie, signed) {
            return Some(Checked::Passed(body));
        }
        let nonce: [u8; 24] = random();
        let sealed = cookie_cipher(&self.own_key)
            .encrypt(&nonce.into(), Payload { msg: &cookie, aad: first });
        let reply = Reply {
            kind: [COOKIE_REPLY, 0, 0, 0],
            // Both kinds of message have their sender's index here.
            receiver: body.get(4..8)?.try_into().ok()?,
            nonce,
            sealed_cookie: sealed.ok()?.try_into().ok()?,
        };
        Some(Checked::Challenge(reply.as_bytes().to_vec()))
    }

    /// Stores the cookie of a cookie reply for the next messages.
    pub(super) fn accept(&mut self, message: &[u8], now: Instant) -> Result<(), Rejection> {
        let reply = Reply::ref_from_bytes(message).map_err(|_length| Rejection::Unauthentic)?;
        let last_mac = self.last_mac.ok_or(Rejection::NoSession)?;
        let sealed = Payload { msg: &reply.sealed_cookie, aad: &last_mac };
        let cookie = cookie_cipher(&self.peer_key).decrypt(&reply.nonce.into(), sealed);
        self.received =
            Some((cookie.map_err(|_opaque| Rejection::Unauthentic)?, now + COOKIE_LIFETIME));
        self.last_mac = None;
        Ok(())
    }
}
