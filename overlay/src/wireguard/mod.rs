//! Tunnel encryption with the WireGuard protocol.
//!
//! Each VXLAN datagram becomes the payload of one WireGuard transport message, which uses the same
//! sockets and ports. The first byte distinguishes the two: VXLAN sets the bit 0x08, and WireGuard's
//! message types are 1 to 4. Datagrams of equal length stay equal, so UDP GSO and GRO still apply.
//!
//! The library needs exclusive access to a session and allocates each message that it encrypts.
//! Unlike the plaintext path, this one therefore takes a peer's lock once per run of datagrams.

mod session;

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::BytesMut;
use foldhash::fast::RandomState;

use self::session::{Identity, Opened, Session};

/// The bytes that encryption adds to a datagram: a header and an authentication tag.
pub const OVERHEAD: u16 = 32;

/// A Curve25519 key.
pub type Key = [u8; 32];

/// Why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// There is no session with the peer, or not the one that the message names.
    NoSession,
    /// Encryption is required, and the datagram is plaintext.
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

/// One thread's reusable buffers.
#[derive(Debug, Default)]
pub struct Scratch {
    input: BytesMut,
    output: Vec<u8>,
}

type Output = Box<dyn FnMut(SocketAddr, &[u8]) + Send>;

/// The encrypted links to all peers.
pub struct Links {
    identity: Identity,
    is_required: bool,
    links: ArcSwap<HashMap<IpAddr, Arc<Link>, RandomState>>,
    /// Sends handshakes and keepalives.
    output: Mutex<Output>,
    drops: [AtomicU64; Rejection::ALL.len()],
}

struct Link {
    to: SocketAddr,
    key: Option<Key>,
    /// `None` until the key is known.
    session: Option<Mutex<Session>>,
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
            links: ArcSwap::default(),
            output: Mutex::new(Box::new(|_, _| {})),
            drops: Default::default(),
        }
    }

    /// This node's public key.
    pub fn public_key(&self) -> Key {
        self.identity.public_key()
    }

    /// Whether plaintext is refused.
    pub fn is_required(&self) -> bool {
        self.is_required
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
                let session = key.map(|key| Mutex::new(Session::new(&self.identity, key, now)));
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
        if let Some(message) = link.session.as_ref().and_then(|session| lock(session).poll(now)) {
            lock(&self.output)(link.to, &message);
        }
    }

    /// Whether `peer` was given to [`Links::set_peers`].
    pub fn encrypts(&self, peer: IpAddr) -> bool {
        self.links.load().contains_key(&peer)
    }

    /// The age of the session with `peer`, if there is one.
    pub fn session_age(&self, peer: IpAddr) -> Option<Duration> {
        lock(self.links.load().get(&peer)?.session.as_ref()?).age()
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
        let (links, mut datagrams) = (self.links.load(), bytes.chunks(stride.max(1)));
        let (link, count) = (links.get(&to), datagrams.len());
        if link.is_none() && !self.is_required {
            return Sealed::Plaintext;
        }
        let Scratch { input, output } = scratch;
        output.clear();
        if let Some(mut session) = link.and_then(|link| link.session.as_ref()).map(lock)
            && datagrams.all(|datagram| session.seal(datagram, input, output))
        {
            return Sealed::Encrypted(output);
        }
        self.count(if link.is_some() { Rejection::NoSession } else { Rejection::Plaintext }, count);
        Sealed::Dropped
    }

    /// Passes each acceptable datagram in `bytes` to `each`, decrypted if necessary. Answers
    /// handshakes, and counts all other datagrams as dropped.
    pub fn open(
        &self,
        from: SocketAddr,
        (stride, bytes): (usize, &mut [u8]),
        scratch: &mut Scratch,
        mut each: impl FnMut(&mut [u8]),
    ) {
        let links = self.links.load();
        let link = links.get(&from.ip().to_canonical());
        let mut session = link.and_then(|link| Some((link.to, lock(link.session.as_ref()?))));
        for datagram in bytes.chunks_mut(stride.max(1)) {
            let opened = match (datagram[0], &mut session) {
                (1..=4, Some((to, session))) => session
                    .open(&self.identity, from, datagram, &mut scratch.input)
                    .map(|sealed| (*to, sealed)),
                (1..=4, None) => Err(Rejection::NoSession),
                _ if self.is_required => Err(Rejection::Plaintext),
                _ => {
                    each(datagram);
                    continue;
                }
            };
            match opened {
                Ok((_, Opened::Payload(mut payload))) => each(payload.buf_mut()),
                Ok((to, Opened::Reply(message))) => lock(&self.output)(to, &message),
                Ok((_, Opened::Nothing)) => {}
                Err(reason) => self.count(reason, 1),
            }
        }
    }
}

#[cfg(test)]
mod tests;
