//! Cluster keys, which authenticate nodes as members.

use std::fmt;
use std::io;
use std::str::FromStr;

use aws_lc_rs::hkdf;
use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::Error;

/// Maximum number of keys in a ring. A rotation needs two; the rest allow for unfinished rotations.
pub const KEYS_MAX: usize = 8;

/// Length of a key, in bytes.
const KEY_LEN: usize = 32;

/// The shortest signature that a cluster signs tokens with: 64 bytes of ES256, in base64.
const SIGNATURE_LEN_MIN: usize = 86;

/// A key of the cluster: 32 random bytes, written as 64 hexadecimal digits.
///
/// Any holder is a full member and can send and read all gossip. The key is never logged or
/// transmitted.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey([u8; KEY_LEN]);

impl ClusterKey {
    /// Creates a key from `bytes`, which must be cryptographically random.
    pub fn from_bytes(bytes: [u8; KEY_LEN]) -> Self {
        Self(bytes)
    }

    /// Generates a random key.
    ///
    /// # Errors
    ///
    /// Fails if the kernel's random number generator fails.
    pub fn generate() -> Result<Self, Error> {
        random().map(Self)
    }

    /// Derives a key from a Kubernetes service account token stored in a Secret
    /// (`kubernetes.io/service-account-token`). The token's signature makes the key unpredictable.
    ///
    /// # Errors
    ///
    /// Fails if the text is not a JWS in compact form (RFC 7515 §7.1).
    pub fn from_token(token: &str) -> Result<Self, InvalidKey> {
        let token = token.trim();
        let parts: Vec<&str> = token.split('.').collect();
        let is_encoded = |part: &&str| {
            part.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };
        match parts[..] {
            [_, _, signature]
                if signature.len() >= SIGNATURE_LEN_MIN && parts.iter().all(is_encoded) =>
            {
                let mut key = [0; KEY_LEN];
                extract_and_expand(
                    token.as_bytes(),
                    &[],
                    &[b"weft gossip: key of a token"],
                    &mut key,
                );
                Ok(Self(key))
            }
            _ => Err(InvalidKey::Token),
        }
    }

    /// Returns the key's id, from which the key cannot be recovered.
    pub fn id(&self) -> KeyId {
        let mut id = [0; KeyId::LEN];
        self.derive(&[], &[b"weft gossip: key id"], &mut id);
        KeyId(id)
    }

    /// Returns the secret in hexadecimal, as in the key file. Never log it.
    pub fn reveal(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Fills `out` with key material derived by HKDF-SHA-256 (RFC 5869).
    pub(crate) fn derive(&self, salt: &[u8], info: &[&[u8]], out: &mut [u8]) {
        extract_and_expand(&self.0, salt, info, out);
    }
}

fn extract_and_expand(secret: &[u8], salt: &[u8], info: &[&[u8]], out: &mut [u8]) {
    hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
        .extract(secret)
        .expand(info, Length(out.len()))
        .and_then(|output| output.fill(out))
        .expect("output is within the HKDF limit of 255 * 32 bytes");
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.id())
    }
}

/// An invalid key or token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// The text is not 64 hexadecimal digits.
    #[error("a key is 64 hexadecimal digits, as created by `weft key generate`")]
    Form,
    /// All its bytes are the same.
    #[error("the key is not random: create one with `weft key generate`")]
    NotRandom,
    /// The text is not a service account token.
    #[error(
        "not a service account token: mount a Secret of type kubernetes.io/service-account-token, \
         or add a file `keys` to the directory"
    )]
    Token,
}

impl FromStr for ClusterKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        let bytes = unhex::<KEY_LEN>(text).ok_or(InvalidKey::Form)?;
        if bytes.iter().all(|byte| *byte == bytes[0]) {
            return Err(InvalidKey::NotRandom);
        }
        Ok(Self(bytes))
    }
}

/// A public key identifier: 8 bytes derived from the key, written as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub [u8; 8]);

impl KeyId {
    pub(crate) const LEN: usize = 8;
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text was not 16 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a key id: expected 16 hexadecimal digits")]
pub struct InvalidKeyId(String);

impl FromStr for KeyId {
    type Err = InvalidKeyId;

    fn from_str(text: &str) -> Result<Self, InvalidKeyId> {
        unhex(text).map(Self).ok_or_else(|| InvalidKeyId(text.chars().take(80).collect()))
    }
}

impl Serialize for KeyId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for KeyId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        } else {
            <[u8; 8]>::deserialize(deserializer).map(Self)
        }
    }
}

/// A node's keys: one for encryption, and all that are accepted for decryption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRing {
    /// The first is the one in use; no two are the same.
    keys: Vec<ClusterKey>,
}

impl KeyRing {
    /// A ring of one key, which is in use.
    pub fn new(used: ClusterKey) -> Self {
        Self { keys: vec![used] }
    }

    /// Adds a key that is accepted, but not in use; `false` if there are [`KEYS_MAX`] already.
    pub fn accept(&mut self, key: ClusterKey) -> bool {
        if self.keys.contains(&key) {
            return true;
        }
        let room = self.keys.len() < KEYS_MAX;
        if room {
            self.keys.push(key);
        }
        room
    }

    /// Makes `id` the key in use. Returns `false` if there is no such key.
    pub fn put_in_use(&mut self, id: KeyId) -> bool {
        let place = self.keys.iter().position(|key| key.id() == id);
        if let Some(ix) = place {
            self.keys[..=ix].rotate_right(1);
        }
        place.is_some()
    }

    /// Removes a key. Returns `false` if there is no such key or it is in use.
    pub fn remove(&mut self, id: KeyId) -> bool {
        let place = self.keys.iter().position(|key| key.id() == id).filter(|ix| *ix > 0);
        place.map(|ix| self.keys.remove(ix)).is_some()
    }

    /// Returns the ids of all keys, the one in use first.
    pub fn ids(&self) -> Vec<KeyId> {
        self.keys.iter().map(ClusterKey::id).collect()
    }

    /// All keys, the one in use first.
    pub(crate) fn keys(&self) -> &[ClusterKey] {
        &self.keys
    }
}

/// Random bytes from the kernel.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|cause| Error::Random { cause: io::Error::other(cause.to_string()) })?;
    Ok(bytes)
}

fn unhex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let bytes = pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?));
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
}

/// An HKDF output length.
struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_and_debug_is_redacted() {
        let key = ClusterKey::generate().unwrap();
        assert_eq!(key.reveal().parse::<ClusterKey>().unwrap(), key);
        assert!(!format!("{key:?}").contains(&key.reveal()[..16]));
        assert_eq!(key.id().to_string().parse::<KeyId>().unwrap(), key.id());
        assert_ne!(ClusterKey::generate().unwrap().id(), key.id());
        for wrong in ["", "00", &"g".repeat(64), &"ab".repeat(33)] {
            assert_eq!(wrong.parse::<ClusterKey>(), Err(InvalidKey::Form), "{wrong}");
        }
        assert_eq!("ab".repeat(32).parse::<ClusterKey>(), Err(InvalidKey::NotRandom));
        assert!("0123".parse::<KeyId>().is_err());
    }

    #[test]
    fn derivation_matches_rfc_5869() {
        // Computed from the RFC's definition with Python's hmac and hashlib.
        let key = ClusterKey::from_bytes(std::array::from_fn(|ix| u8::try_from(ix).unwrap()));
        let mut out = [0; 8];
        key.derive(b"salt", &[b"in", b"fo"], &mut out);
        assert_eq!(out, [0x64, 0xcc, 0x2a, 0x23, 0xb7, 0xa1, 0xda, 0x43]);
    }

    #[test]
    fn key_is_derived_only_from_valid_token() {
        let token = |claims: &str| format!("eyJhbGciOiJSUzI1NiJ9.{claims}.{}", "s-_9".repeat(86));
        let key = ClusterKey::from_token(&token("eyJpc3MiOiJ4In0")).unwrap();
        assert_eq!(
            ClusterKey::from_token(&format!("{}\n", token("eyJpc3MiOiJ4In0"))),
            Ok(key.clone())
        );
        assert_ne!(ClusterKey::from_token(&token("eyJpc3MiOiJ5In0")).unwrap(), key);
        for wrong in ["", "a.b.c", &key.reveal(), &token("a b"), &format!("{}.x", token("a"))] {
            assert_eq!(ClusterKey::from_token(wrong), Err(InvalidKey::Token), "{wrong}");
        }
    }

    #[test]
    fn key_in_use_cannot_be_removed() {
        let [a, b, c] = [1, 2, 3].map(|byte| ClusterKey::from_bytes([byte; 32]));
        let mut ring = KeyRing::new(a.clone());
        assert!(ring.accept(b.clone()) && ring.accept(c.clone()) && ring.accept(b.clone()));
        assert_eq!(ring.ids(), [a.id(), b.id(), c.id()]);
        assert!(ring.put_in_use(c.id()));
        assert_eq!(ring.ids(), [c.id(), a.id(), b.id()]);
        assert!(!ring.remove(c.id()) && ring.remove(a.id()) && !ring.remove(a.id()));
        assert!(!ring.put_in_use(a.id()));
        for byte in 10..16 {
            assert!(ring.accept(ClusterKey::from_bytes([byte; 32])));
        }
        assert!(!ring.accept(a));
    }
}
