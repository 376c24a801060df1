//! Authenticated encryption of gossip datagrams.
//!
//! ```text
//!  0        1      2           10        14                30         38
//!  +--------+------+-----------+---------+-----------------+----------+-----------------------+-----+
//!  | version| form | key id    | network | session's salt  | counter  | ciphertext            | tag |
//!  | 3      | 1    | 8 bytes   | 4 bytes | 16 bytes        | 8 bytes  | AES-256-GCM-SIV       | 16  |
//!  +--------+------+-----------+---------+-----------------+----------+-----------------------+-----+
//!  |<------------------- plaintext, authenticated ------------------>|
//! ```
//!
//! A session covers what one process sends with one salt. Its key is derived (HKDF, RFC 5869) from
//! the cluster key, the salt and the network name. The salt is random at every start, so session
//! keys are unique even across cloned disks. Within a session, the strictly increasing counter is
//! the nonce. If a running machine is cloned and two processes reuse a key and counter, GCM-SIV
//! (RFC 8452) reveals only whether the two messages were equal.
//!
//! The network tag is also derived from the key and the name. Key holders can recognize a datagram
//! from another network, and other observers cannot identify the network.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};

use super::key::{ClusterKey, KeyId};

/// Length of the plaintext header.
pub(crate) const HEADER_LEN: usize = 38;

/// Length of the authentication tag.
pub(crate) const TAG_LEN: usize = 16;

/// The random salt of a session key, unique to each incarnation of each node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Salt(pub(crate) [u8; 16]);

impl fmt::Debug for Salt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The plaintext header of an encrypted datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) key: KeyId,
    pub(crate) network: [u8; 4],
    pub(crate) session: Salt,
    pub(crate) counter: u64,
}

impl Header {
    /// Writes the two-byte `prefix` (version and form), followed by the header.
    pub(crate) fn write(&self, prefix: [u8; 2], datagram: &mut Vec<u8>) {
        datagram.extend_from_slice(&prefix);
        datagram.extend_from_slice(&self.key.0);
        datagram.extend_from_slice(&self.network);
        datagram.extend_from_slice(&self.session.0);
        datagram.extend_from_slice(&self.counter.to_be_bytes());
    }

    /// Parses the header; `None` if the datagram is too short for a header and a tag.
    pub(crate) fn read(datagram: &[u8]) -> Option<Self> {
        let (_prefix, rest) = datagram.split_first_chunk::<2>()?;
        let (key, rest) = rest.split_first_chunk()?;
        let (network, rest) = rest.split_first_chunk()?;
        let (session, rest) = rest.split_first_chunk()?;
        let (counter, rest) = rest.split_first_chunk()?;
        (rest.len() >= TAG_LEN).then(|| Self {
            key: KeyId(*key),
            network: *network,
            session: Salt(*session),
            counter: u64::from_be_bytes(*counter),
        })
    }
}

/// A cluster key bound to a network name.
pub(crate) struct NetworkKey {
    key: ClusterKey,
    pub(crate) id: KeyId,
    pub(crate) tag: [u8; 4],
    network: String,
}

impl NetworkKey {
    pub(crate) fn new(key: &ClusterKey, network: &str) -> Self {
        let mut tag = [0; 4];
        key.derive(&[], &[b"weft gossip: network", network.as_bytes()], &mut tag);
        Self { key: key.clone(), id: key.id(), tag, network: network.to_owned() }
    }

    /// The key of one session.
    pub(crate) fn session(&self, salt: Salt) -> SessionKey {
        let mut bytes = [0; 32];
        self.key.derive(&salt.0, &[b"weft gossip: session", self.network.as_bytes()], &mut bytes);
        SessionKey(bytes)
    }
}

impl fmt::Debug for NetworkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NetworkKey({} in {})", self.id, self.network)
    }
}

/// The encryption key of one session.
///
/// The cipher is initialized per datagram. That takes a fraction of a microsecond, whereas caching
/// it would take 600 bytes for each of thousands of sessions.
pub(crate) struct SessionKey([u8; 32]);

impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKey")
    }
}

impl SessionKey {
    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM_SIV, &self.0).expect("AES-256 keys are 32 bytes");
        LessSafeKey::new(key)
    }

    /// Encrypts the payload after the header in place and appends the tag.
    pub(crate) fn seal(&self, counter: u64, datagram: &mut Vec<u8>) {
        let (header, body) = datagram.split_at_mut(HEADER_LEN);
        let tag = self
            .cipher()
            .seal_in_place_separate_tag(nonce(counter), Aad::from(&*header), body)
            .expect("a datagram is far shorter than the cipher's limit");
        datagram.extend_from_slice(tag.as_ref());
    }

    /// Decrypts the payload; `None` if authentication fails.
    pub(crate) fn open(&self, counter: u64, datagram: &[u8]) -> Option<Vec<u8>> {
        let (header, sealed) = datagram.split_at_checked(HEADER_LEN)?;
        let mut body = sealed.to_vec();
        let opened = self.cipher().open_in_place(nonce(counter), Aad::from(header), &mut body);
        let len = opened.ok()?.len();
        body.truncate(len);
        Some(body)
    }
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sealed(key: &NetworkKey, header: Header, body: &[u8]) -> Vec<u8> {
        let mut datagram = Vec::new();
        header.write([2, 1], &mut datagram);
        datagram.extend_from_slice(body);
        key.session(header.session).seal(header.counter, &mut datagram);
        datagram
    }

    fn header(key: &NetworkKey, counter: u64) -> Header {
        Header { key: key.id, network: key.tag, session: Salt([5; 16]), counter }
    }

    proptest! {
        #[test]
        fn round_trips_and_rejects_tampering(
            body in proptest::collection::vec(any::<u8>(), 0..300),
            counter in any::<u64>(),
            place in any::<prop::sample::Index>(),
            bit in 0_u32..8,
        ) {
            let key = NetworkKey::new(&ClusterKey::from_bytes([7; 32]), "prod");
            let header = header(&key, counter);
            let datagram = sealed(&key, header, &body);
            prop_assert_eq!(datagram.len(), HEADER_LEN + body.len() + TAG_LEN);
            prop_assert_eq!(Header::read(&datagram), Some(header));
            let session = key.session(header.session);
            prop_assert_eq!(session.open(counter, &datagram), Some(body));

            // Flip one bit anywhere, including the header and tag.
            let mut changed = datagram.clone();
            changed[place.index(datagram.len())] ^= 1 << bit;
            let opened = Header::read(&changed)
                .and_then(|header| key.session(header.session).open(header.counter, &changed));
            prop_assert_eq!(opened, None);
            // Truncate to any shorter length.
            prop_assert_eq!(session.open(counter, &datagram[..place.index(datagram.len())]), None);
        }
    }

    #[test]
    fn wrong_key_network_session_or_counter_fails() {
        let key = NetworkKey::new(&ClusterKey::from_bytes([7; 32]), "prod");
        let datagram = sealed(&key, header(&key, 9), b"hello");
        assert_eq!(key.session(Salt([5; 16])).open(9, &datagram).unwrap(), b"hello");
        assert_eq!(key.session(Salt([5; 16])).open(8, &datagram), None);
        assert_eq!(key.session(Salt([6; 16])).open(9, &datagram), None);
        let other = NetworkKey::new(&ClusterKey::from_bytes([8; 32]), "prod");
        assert_eq!(other.session(Salt([5; 16])).open(9, &datagram), None);
        let test = NetworkKey::new(&ClusterKey::from_bytes([7; 32]), "test");
        assert_eq!(test.session(Salt([5; 16])).open(9, &datagram), None);
        assert_eq!(test.id, key.id);
        assert_ne!(test.tag, key.tag);
    }
}
