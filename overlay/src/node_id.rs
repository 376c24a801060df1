//! Stable node identity.
//!
//! An id is generated once and stored in a file. It is never derived from an address, because
//! addresses change and several machines may share one, such as `10.0.2.15`.

use std::cmp::Ordering;
use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::str::FromStr;

use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use vswitch::mac::Mac;

use crate::error::Error;
use crate::state_file;

/// A node's identity: 16 random bytes, written as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeId(pub [u8; 16]);

impl NodeId {
    /// The lowest id.
    pub const MIN: Self = Self([0; 16]);

    /// The highest id.
    pub const MAX: Self = Self([0xff; 16]);

    /// Generates a random id.
    pub fn generate() -> Result<Self, Error> {
        let mut bytes = [0; 16];
        SysRng
            .try_fill_bytes(&mut bytes)
            .map_err(|cause| Error::Random { cause: io::Error::other(cause.to_string()) })?;
        Ok(Self(bytes))
    }

    /// Loads the id from `path`, or generates and saves one if the file does not exist.
    ///
    /// The file is written atomically, so a crash leaves a complete file or none.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or created, or does not contain an id. A corrupt file is
    /// left to the operator, because disk damage must not change a node's identity.
    pub fn load_or_create(path: &Path) -> Result<Self, Error> {
        match fs::read_to_string(path) {
            Ok(text) => {
                text.trim().parse().map_err(|_| Error::CorruptNodeId { path: path.to_owned() })
            }
            Err(source) if source.kind() == io::ErrorKind::InvalidData => {
                Err(Error::CorruptNodeId { path: path.to_owned() })
            }
            Err(source) if source.kind() == io::ErrorKind::NotFound => {
                let id = Self::generate()?;
                state_file::write(path, format!("{id}\n").as_bytes())?;
                Ok(id)
            }
            Err(cause) => Err(Error::ReadState { path: path.to_owned(), cause }),
        }
    }

    /// Returns the node's VTEP MAC address: stable, locally administered and unicast.
    pub fn vtep_mac(self) -> Mac {
        let [a, b, c, d, e, f, ..] = self.0;
        Mac([(a & 0b1111_1100) | 0b10, b, c, d, e, f])
    }

    /// Returns the first eight digits, for display.
    pub fn short(self) -> String {
        let mut text = self.to_string();
        text.truncate(8);
        text
    }
}

/// Bytewise order, compared as integers to avoid a `memcmp` call per map step.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text was not 32 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a node id: expected 32 hexadecimal digits")]
pub struct InvalidNodeId(String);

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<Self, InvalidNodeId> {
        let invalid = || InvalidNodeId(text.chars().take(64).collect());
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        u128::from_str_radix(text, 16)
            .map(|number| Self(number.to_be_bytes()))
            .map_err(|_| invalid())
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        } else {
            <[u8; 16]>::deserialize(deserializer).map(Self)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips_and_invalid_text_is_rejected() {
        let id: NodeId = "00112233445566778899aabbccddeeff".parse().unwrap();
        assert_eq!(id.to_string(), "00112233445566778899aabbccddeeff");
        assert_eq!(id.short(), "00112233");
        for text in
            ["", "00", "+0112233445566778899aabbccddeeff", "g0112233445566778899aabbccddeeff"]
        {
            assert!(text.parse::<NodeId>().is_err(), "{text}");
        }
    }

    #[test]
    fn vtep_mac_is_local_unicast_and_stable() {
        let id = NodeId([0xff; 16]);
        assert_eq!(id.vtep_mac(), Mac([0xfe, 0xff, 0xff, 0xff, 0xff, 0xff]));
        for _ in 0..64 {
            let mac = NodeId::generate().unwrap().vtep_mac();
            assert!(mac.is_unicast());
            assert_eq!(mac.0[0] & 2, 2);
        }
    }

    #[test]
    fn id_is_generated_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node-id");
        let first = NodeId::load_or_create(&path).unwrap();
        assert_eq!(NodeId::load_or_create(&path).unwrap(), first);
    }

    #[test]
    fn corrupt_file_is_rejected_and_preserved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node-id");
        for damage in [&b""[..], b"0011", b"\xff\xfe\x00", b"00112233445566778899aabbccddeeff00"] {
            fs::write(&path, damage).unwrap();
            let error = NodeId::load_or_create(&path).unwrap_err();
            assert!(matches!(error, Error::CorruptNodeId { .. }), "{error}");
            assert!(error.to_string().contains("remove"), "{error}");
            assert_eq!(fs::read(&path).unwrap(), damage);
        }
    }
}
