//! Tunnel encryption with the WireGuard protocol.
//!
//! Each VXLAN datagram becomes the payload of one WireGuard transport message, which uses the same
//! sockets and ports. The first byte distinguishes the two: VXLAN sets the bit 0x08, and WireGuard's
//! message types are 1 to 4. Datagrams of equal length stay equal, so UDP GSO and GRO still apply.
//!
//! Workers encrypt and decrypt without a lock or an allocation, also several for one peer. Only
//! handshakes take the peer's lock.

mod cookies;
mod handshake;
mod session;
mod transport;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use foldhash::fast::RandomState;

use self::handshake::{INITIATION, Identity};
use self::session::{LoadedKeys, Session};
use self::transport::TRANSPORT;
use crate::alias::is_public;

/// The bytes that encryption adds to a datagram: a header and an authentication tag.
pub const OVERHEAD: u16 = 32;

/// A Curve25519 key.
pub type Key = [u8; 32];

/// Why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// There is no session with the peer, or not the one that the message names.
    NoSession,
    /// The datagram is plaintext, and has to be encrypted.
    Plaintext,
    /// The message was received before, or is too old to tell.
    Replayed,
    /// The message is malformed or fails authentication.
    Unauthentic,
}

impl Rejection {
    /// All reasons.
    pub const ALL: [Self; 4] =
        [Self::NoSession, Self::Plaintext, Self::Replayed, Self::Unauthentic];

    /// The name used in metrics.
    pub fn name(self) -> &'static str {
        ["no_session", "plaintext", "replayed", "unauthentic"][self as usize]
    }
}

/// The result of [`Links::seal`].
#[derive(Debug, PartialEq, Eq)]
pub enum Sealed<'a> {
    /// The peer does not encrypt, and the datagrams may be sent as they are.
    Plaintext,
    /// The encrypted datagrams, each longer by [`OVERHEAD`].
    Encrypted(&'a [u8]),
    /// The datagrams must not be sent. They have been counted.
    Dropped,
}

/// One thread's reusable buffer.
#[derive(Debug, Default)]
pub struct Scratch {
    output: Vec<u8>,
}

impl Scratch {
    /// The `len` bytes that [`Links::seal`] has just returned.
    pub fn sealed_mut(&mut self, len: usize) -> &mut [u8] {
        &mut self.output[..len]
    }
}

/// The destinations of plaintext, unless encryption is required.
///
/// A worker may still have a packet for a peer whose link has just ended. The lack of a link therefore
/// does not suffice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PlaintextScope {
    /// All addresses.
    #[default]
    Anywhere,
    /// These peers, and all addresses that are not public.
    PrivateOr(BTreeSet<IpAddr>),
    /// Only these peers.
    Only(BTreeSet<IpAddr>),
}

impl PlaintextScope {
    /// Whether plaintext may be sent to `address`.
    pub fn contains(&self, address: IpAddr) -> bool {
        match self {
            Self::Anywhere => true,
            Self::PrivateOr(peers) => !is_public(address) || peers.contains(&address),
            Self::Only(peers) => peers.contains(&address),
        }
    }
}

type Output = Box<dyn FnMut(SocketAddr, &[u8]) + Send>;

/// The encrypted links to all peers.
pub struct Links {
    identity: Identity,
    is_required: bool,
    plaintext: ArcSwap<PlaintextScope>,
    links: ArcSwap<HashMap<IpAddr, Arc<Link>, RandomState>>,
    /// Sends handshakes and keepalives.
    output: Mutex<Output>,
    drops: [AtomicU64; Rejection::ALL.len()],
}

struct Link {
    to: SocketAddr,
    key: Option<Key>,
    /// `None` until the key is known.
    session: Option<Session>,
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").field("is_required", &self.is_required).finish_non_exhaustive()
    }
}

/// Ignores poisoning: at worst a session stops working, and is then replaced.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Links {
    /// Creates a node without peers. With `is_required`, it neither sends nor accepts plaintext.
    pub fn new(private_key: Key, is_required: bool) -> Self {
        Self {
            identity: Identity::new(private_key),
            is_required,
            plaintext: ArcSwap::default(),
            links: ArcSwap::default(),
            output: Mutex::new(Box::new(|_, _| {})),
            drops: Default::default(),
        }
    }

    /// This node's public key.
    pub fn public_key(&self) -> Key {
        self.identity.public_key
    }

    /// Whether plaintext is refused.
    pub fn is_required(&self) -> bool {
        self.is_required
    }

    /// Limits the peers without a link to which plaintext is sent.
    pub fn limit_plaintext(&self, scope: &PlaintextScope) {
        if **self.plaintext.load() != *scope {
            self.plaintext.store(Arc::new(scope.clone()));
        }
    }

    /// Sets the function that sends handshakes and keepalives, which are retried if it loses them.
    pub fn set_output(&self, output: impl FnMut(SocketAddr, &[u8]) + Send + 'static) {
        *lock(&self.output) = Box::new(output);
    }

    /// Replaces the peers that encrypt, and starts a handshake with each new one. Nothing is sent
    /// to a peer whose key is not known yet. The sessions of all other nodes end.
    pub fn set_peers(&self, peers: impl Iterator<Item = (SocketAddr, Option<Key>)>, now: Instant) {
        let (old, mut added) = (self.links.load(), Vec::new());
        let links = peers.map(|(to, key)| {
            let same = old.get(&to.ip()).filter(|link| (link.to, link.key) == (to, key));
            let link = same.cloned().unwrap_or_else(|| {
                let session = key.map(|key| Session::new(&self.identity, key, now));
                let link = Arc::new(Link { to, key, session });
                added.push(Arc::clone(&link));
                link
            });
            (to.ip(), link)
        });
        self.links.store(Arc::new(links.collect()));
        added.iter().for_each(|link| self.poll(link, now));
    }

    /// Runs the timers of all sessions. Call this about four times a second.
    pub fn tick(&self, now: Instant) {
        self.links.load_full().values().for_each(|link| self.poll(link, now));
    }

    fn poll(&self, link: &Link, now: Instant) {
        let Some(session) = &link.session else { return };
        match session.poll(&self.identity, now) {
            Ok(Some(message)) => lock(&self.output)(link.to, &message),
            Ok(None) => {}
            Err(error) => tracing::warn!(peer = %link.to, "cannot start a handshake: {error}"),
        }
    }

    /// Whether `peer` was given to [`Links::set_peers`].
    pub fn encrypts(&self, peer: IpAddr) -> bool {
        self.links.load().contains_key(&peer)
    }

    /// The age of the session with `peer`, if there is one.
    pub fn session_age(&self, peer: IpAddr) -> Option<Duration> {
        Some(self.links.load().get(&peer)?.session.as_ref()?.established()?.elapsed())
    }

    /// The number of datagrams that were dropped for `reason`.
    pub fn dropped(&self, reason: Rejection) -> u64 {
        self.drops[reason as usize].load(Ordering::Relaxed)
    }

    fn count(&self, reason: Rejection, datagrams: usize) {
        self.drops[reason as usize].fetch_add(datagrams as u64, Ordering::Relaxed);
    }

    /// Encrypts the consecutive datagrams of `stride` bytes in `bytes`. The last may be shorter.
    pub fn seal<'a>(
        &self,
        to: IpAddr,
        (stride, bytes): (usize, &[u8]),
        scratch: &'a mut Scratch,
    ) -> Sealed<'a> {
        let (links, datagrams) = (self.links.load(), bytes.chunks(stride.max(1)));
        let (link, count) = (links.get(&to), datagrams.len());
        if link.is_none() && !self.is_required && self.plaintext.load().contains(to) {
            return Sealed::Plaintext;
        }
        let len = bytes.len() + count * usize::from(OVERHEAD);
        scratch.output.resize(scratch.output.len().max(len), 0);
        let output = &mut scratch.output[..len];
        if link.and_then(|link| link.session.as_ref()?.seal(datagrams, output)).is_some() {
            return Sealed::Encrypted(output);
        }
        self.count(if link.is_some() { Rejection::NoSession } else { Rejection::Plaintext }, count);
        Sealed::Dropped
    }

    /// Passes each acceptable datagram in `bytes` to `each`, decrypted in place if necessary. Answers
    /// handshakes, and counts all other datagrams as dropped.
    pub fn open(
        &self,
        from: SocketAddr,
        (stride, bytes): (usize, &mut [u8]),
        _scratch: &mut Scratch,
        mut each: impl FnMut(&mut [u8]),
    ) {
        let links = self.links.load();
        let link = links.get(&from.ip().to_canonical());
        let mut keys = LoadedKeys::default();
        for datagram in bytes.chunks_mut(stride.max(1)) {
            let payload = match (datagram[0], link) {
                (INITIATION..=TRANSPORT, Some(link)) => {
                    self.receive(link, &mut keys, from, datagram)
                }
                (INITIATION..=TRANSPORT, None) => Err(Rejection::NoSession),
                _ if self.is_required => Err(Rejection::Plaintext),
                _ => Ok(datagram),
            };
            match payload {
                Ok([]) => {}
                Ok(payload) => each(payload),
                Err(reason) => self.count(reason, 1),
            }
        }
    }

    /// Returns the payload of a WireGuard message, which is empty unless it carries a datagram.
    fn receive<'a>(
        &self,
        link: &Link,
        keys: &mut LoadedKeys,
        from: SocketAddr,
        message: &'a mut [u8],
    ) -> Result<&'a mut [u8], Rejection> {
        let session = link.session.as_ref().ok_or(Rejection::NoSession)?;
        match message {
            [TRANSPORT, 0, 0, 0, ..] => session.open(keys, message),
            [_, 0, 0, 0, ..] => {
                *keys = LoadedKeys::default();
                if let Some(reply) =
                    session.negotiate(&self.identity, from, message, Instant::now())?
                {
                    lock(&self.output)(link.to, &reply);
                }
                Ok(&mut [])
            }
            _ => Err(Rejection::Unauthentic),
        }
    }
}

#[cfg(test)]
mod tests;
