//! Encrypted sessions and their freshness handshake.
//!
//! Authentication shows that a key holder created a datagram, but not when. Messages from a session
//! new to this process are therefore ignored until the sender echoes a [`Cookie`] issued here for
//! that session and address. Traffic recorded earlier, from any incarnation of either side, cannot
//! contain that cookie.
//!
//! ```text
//!  A ── message, session a ───────────► B   new to B: ignored, no state kept
//!  A ◄──────────── cookie for a ─────── B   the challenge
//!  A ── message again, with the cookie,
//!       and a cookie for b if b is new ► B   a is verified: its replay window starts here
//!  A ◄─ answer, with the cookie for b ─ B   b is verified too
//! ```
//!
//! First contact costs one extra round trip but loses no messages, because the challenged side
//! retransmits what it sent in the last second. B keeps no state for an unverified session. A
//! challenge is never larger than the datagram that triggered it, and at most one is sent per
//! session every 100 ms.
//!
//! The encrypted part of a datagram holds flags, an optional challenge or echo, and the message's kind and
//! body.
//!
//! This module also selects the key for each datagram: the active key, unless the receiver is known not to
//! accept it, in which case a key that the receiver accepts.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::codec::DATAGRAM_MAX;
use super::counters::Refused;
use super::envelope::{Opened, Outgoing, SEALED_PREFIX};
use super::sync::Limiter;
use crate::seal::cipher::{HEADER_LEN, Header, NetworkKey, Salt, SessionKey, TAG_LEN};
use crate::seal::cookie::{Cookie, CookieSigner};
use crate::seal::window::{Verdict, Window};
use crate::seal::{KeyId, KeyRing, Secrets};

/// Maximum bytes that encryption adds to a message.
pub(super) const SEAL_LEN_MAX: usize = HEADER_LEN + FLAGS_LEN + ECHO_LEN + TAG_LEN;

const FLAGS_LEN: usize = 1;
const CHALLENGE_LEN: usize = Cookie::LEN + KeyId::LEN;
const ECHO_LEN: usize = Cookie::LEN + 8;

const FLAG_CHALLENGE: u8 = 1;
const FLAG_ECHO: u8 = 2;
const FLAG_ACCEPTS: u8 = 4;

/// Maximum sessions per address. There can be several after a restart or if nodes share an address.
const SESSIONS_PER_ADDRESS: usize = 4;

/// How long a removed key still decrypts datagrams, so that key rotation loses no messages in
/// flight.
const RETIREMENT: Duration = Duration::from_secs(2);

/// Age and count limits for messages kept for retransmission.
const RECENT: Duration = Duration::from_secs(1);
const RECENT_MAX: usize = 256;

/// How long a cookie is echoed in every datagram to its issuer. This is almost the cookie's
/// lifetime, so that a later message makes up for a lost one.
const OWED: Duration = Duration::from_secs(4);

/// Minimum interval between challenges to one session, and the number of sessions tracked for it.
const CHALLENGE_PAUSE: Duration = Duration::from_millis(100);
const CHALLENGED_MAX: usize = 256;

/// Combined per-second limit for challenges and for responses to unverified sessions' challenges.
const CHALLENGES_PER_S: u32 = 1000;

/// Encryption state for all of a node's gossip.
#[derive(Debug)]
pub(super) struct Sessions {
    network: String,
    started: Instant,
    /// Network keys, active key first, each with the derived key for the local session.
    keys: Vec<(NetworkKey, SessionKey)>,
    /// Removed keys that still decrypt, with their expiry.
    retired: Vec<(NetworkKey, Instant)>,
    /// When the keys last changed.
    keys_since_ms: u64,
    /// This node's own session, and the counter of its next datagram.
    own: Salt,
    counter: u64,
    signer: CookieSigner,
    sessions: BTreeMap<Salt, Session>,
    peers: BTreeMap<SocketAddr, Peer>,
    peers_max: usize,
    /// The most recently seen key list, shared because most nodes have the same one.
    accepts: Arc<[KeyId]>,
    recent: VecDeque<Recent>,
    challenged: BTreeMap<Salt, Instant>,
    limiter: Limiter,
}

/// A verified remote session.
#[derive(Debug)]
struct Session {
    address: SocketAddr,
    keys: Vec<(KeyId, SessionKey)>,
    window: Window,
    heard: Instant,
}

/// State for one remote address.
#[derive(Debug)]
struct Peer {
    /// Accepted keys, active key first. Empty if unknown.
    accepts: Arc<[KeyId]>,
    /// The cookie to echo to this peer.
    owed: Option<Box<Owed>>,
    /// A session to challenge with the next message.
    unproven: Option<Salt>,
    touched: Instant,
}

#[derive(Debug, Clone, Copy)]
struct Owed {
    echo: Echo,
    until: Instant,
}

/// A sent message that the receiver may have ignored pending verification.
#[derive(Debug)]
struct Recent {
    to: SocketAddr,
    body: Vec<u8>,
    sent: Instant,
}

/// A cookie to echo, and the challenger's active key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Challenge {
    cookie: Cookie,
    uses: KeyId,
}

/// The response to a challenge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Echo {
    cookie: Cookie,
    /// The counter of the first datagram after the challenge.
    first: u64,
    /// Whether the responder accepts the challenger's active key.
    accepts: bool,
}

/// Handshake fields that precede the message in the encrypted payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Preface {
    challenge: Option<Challenge>,
    echo: Option<Echo>,
}

impl Sessions {
    pub(super) fn new(
        network: &str,
        keys: &KeyRing,
        secrets: &Secrets,
        nodes_max: usize,
        now: Instant,
    ) -> Self {
        let mut sessions = Self {
            network: network.to_owned(),
            started: now,
            keys: Vec::new(),
            retired: Vec::new(),
            keys_since_ms: 0,
            own: secrets.salt,
            counter: 0,
            signer: CookieSigner::new(secrets),
            sessions: BTreeMap::new(),
            peers: BTreeMap::new(),
            // Two incarnations per node, plus room for non-members.
            peers_max: nodes_max.saturating_mul(2).saturating_add(64),
            accepts: Arc::default(),
            recent: VecDeque::new(),
            challenged: BTreeMap::new(),
            limiter: Limiter::new(CHALLENGES_PER_S, now),
        };
        sessions.set_keys(keys, now);
        sessions
    }

    /// Returns the key IDs, active key first.
    pub(super) fn keys(&self) -> Vec<KeyId> {
        self.keys.iter().map(|(key, _)| key.id).collect()
    }

    /// Replaces the keys. Sessions are independent of keys and are kept. A removed key still
    /// decrypts for [`RETIREMENT`].
    pub(super) fn set_keys(&mut self, keys: &KeyRing, now: Instant) {
        self.keys_since_ms = self.ms(now);
        let ids = keys.ids();
        let former = std::mem::take(&mut self.keys);
        let removed = former.into_iter().filter(|(key, _)| !ids.contains(&key.id));
        self.retired.extend(removed.map(|(key, _)| (key, now + RETIREMENT)));
        self.retired.retain(|(key, until)| now < *until && !ids.contains(&key.id));
        self.keys = (keys.keys().iter())
            .map(|key| {
                let key = NetworkKey::new(key, &self.network);
                let own = key.session(self.own);
                (key, own)
            })
            .collect();
        let retired = self.retired.iter().map(|(key, _)| key.id);
        let opening: Vec<_> = ids.into_iter().chain(retired).collect();
        for session in self.sessions.values_mut() {
            session.keys.retain(|(id, _)| opening.contains(id));
        }
    }

    /// Switches to a new local session. Datagrams in flight remain valid.
    pub(super) fn renew(&mut self, secrets: &Secrets) {
        self.own = secrets.salt;
        self.counter = 0;
        for (key, own) in &mut self.keys {
            *own = key.session(secrets.salt);
        }
        // Those cookies were for the former session.
        for peer in self.peers.values_mut() {
            peer.owed = None;
        }
    }

    /// Records the keys that the node at `address` accepts, active key first.
    pub(super) fn note_keys(&mut self, address: SocketAddr, accepts: &[KeyId], now: Instant) {
        let accepts = self.share(accepts);
        self.peer(address, now).accepts = accepts;
    }

    /// Builds and encrypts a datagram.
    pub(super) fn close(&mut self, to: SocketAddr, what: Outgoing, now: Instant) -> Vec<u8> {
        let mut key = self.key_for(to);
        let mut preface = Preface::default();
        let body = match what {
            Outgoing::Message(body) => {
                self.keep(to, &body, now);
                body
            }
            Outgoing::Repeated(body) => body,
            Outgoing::Proof => Vec::new(),
            Outgoing::Challenge { session, key: with } => {
                preface.challenge = Some(self.challenge(to, session, now));
                key = self.position(with).unwrap_or(key);
                Vec::new()
            }
        };
        if preface.challenge.is_none()
            && let Some(peer) = self.peers.get_mut(&to)
        {
            peer.owed.take_if(|owed| owed.until < now);
            preface.echo = peer.owed.as_ref().map(|owed| owed.echo);
            // Bare echoes and challenges must not be larger than what they respond to.
            let room = SEAL_LEN_MAX + CHALLENGE_LEN + body.len() <= DATAGRAM_MAX;
            if room
                && !body.is_empty()
                && let Some(session) = peer.unproven.take()
                && !self.sessions.contains_key(&session)
            {
                preface.challenge = Some(self.challenge(to, session, now));
            }
        }
        let counter = self.counter;
        self.counter += 1;
        let (network, own) = &self.keys[key];
        let header = Header { key: network.id, network: network.tag, session: self.own, counter };
        let mut datagram = Vec::with_capacity(SEAL_LEN_MAX + CHALLENGE_LEN + body.len());
        header.write(SEALED_PREFIX, &mut datagram);
        preface.write(&mut datagram);
        datagram.extend_from_slice(&body);
        own.seal(counter, &mut datagram);
        datagram
    }

    /// Decrypts a datagram for inspection, without freshness or replay checks.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn look_into(network: &str, keys: &KeyRing, datagram: &[u8]) -> Option<Vec<u8>> {
        let header = Header::read(datagram)?;
        let mut keys = keys.keys().iter().map(|key| NetworkKey::new(key, network));
        let key = keys.find(|key| key.id == header.key && key.tag == header.network)?;
        let plain = key.session(header.session).open(header.counter, datagram)?;
        Some(Preface::read(&plain)?.1.to_vec())
    }

    /// Decrypts a datagram. An authentic datagram from an unverified session triggers a challenge.
    pub(super) fn open(
        &mut self,
        from: SocketAddr,
        datagram: &[u8],
        now: Instant,
    ) -> Result<Opened, Refused> {
        let header = Header::read(datagram).ok_or(Refused::Malformed)?;
        if header.session == self.own {
            return Err(Refused::Reflected);
        }
        let own = self.keys.iter().map(|(key, _)| key);
        let retired = self.retired.iter().filter(|(_, until)| now < *until).map(|(key, _)| key);
        let key = own.chain(retired).find(|key| key.id == header.key);
        let key = key.ok_or(Refused::UnknownKey)?;
        if header.network != key.tag {
            return Err(Refused::ForeignNetwork);
        }
        let known = self.sessions.get_mut(&header.session);
        let is_proven = known.as_ref().is_some_and(|session| session.address == from);
        let plain = match known {
            Some(session) => {
                // Check the replay window first, which is cheaper than decrypting.
                match session.window.judge(header.counter) {
                    Verdict::Fresh => {}
                    Verdict::Seen => return Err(Refused::Replayed),
                    Verdict::Old => return Err(Refused::Late),
                    // Reordered behind the echo, which came with a retransmission of it.
                    Verdict::Early => return Ok(Opened { unproven: true, ..Opened::default() }),
                }
                session.key(key, header.session).open(header.counter, datagram)
            }
            None => key.session(header.session).open(header.counter, datagram),
        };
        let plain = plain.ok_or(Refused::Unauthentic)?;
        let (preface, body) = Preface::read(&plain).ok_or(Refused::Malformed)?;
        let is_believed =
            is_proven || preface.echo.is_some_and(|echo| self.prove(from, header, echo, now));
        let mut opened = Opened::default();
        if is_believed && let Some(session) = self.sessions.get_mut(&header.session) {
            session.window.mark(header.counter);
            session.heard = now;
            opened.body = (!body.is_empty()).then(|| body.to_vec());
        }
        opened.unproven = !is_believed && !body.is_empty();
        if let Some(challenge) = preface.challenge {
            if !is_believed && !self.limiter.take(1, now) {
                return Err(Refused::RateLimited);
            }
            self.take_challenge(from, header.session, challenge, &mut opened, now);
        } else if !is_believed {
            opened.answers.extend(self.ask(header, datagram.len(), now)?);
        }
        Ok(opened)
    }

    /// Verifies `echo` and, if it is valid, binds the session to `from`.
    fn prove(&mut self, from: SocketAddr, header: Header, echo: Echo, now: Instant) -> bool {
        let now_ms = self.ms(now);
        let Some(made_ms) = self.signer.check(&echo.cookie, header.session, from, now_ms) else {
            return false;
        };
        if header.counter < echo.first {
            return false;
        }
        match self.sessions.get_mut(&header.session) {
            Some(session) => {
                session.address = from;
                session.window.raise(echo.first);
            }
            None => {
                self.make_room(from, now);
                let window = Window::new(echo.first);
                let session = Session { address: from, keys: Vec::new(), window, heard: now };
                self.sessions.insert(header.session, session);
            }
        }
        let used = self.keys.first().map(|(key, _)| key.id);
        let also = used
            .filter(|used| echo.accepts && made_ms >= self.keys_since_ms && *used != header.key);
        self.challenged.remove(&header.session);
        let accepts: Vec<_> = std::iter::once(header.key).chain(also).collect();
        let accepts = self.share(&accepts);
        let peer = self.peer(from, now);
        peer.accepts = accepts;
        peer.unproven = None;
        true
    }

    /// Evicts the least recently heard session if the per-address or total limit is reached. All
    /// outstanding cookies are then revoked, since one could verify the evicted session again.
    fn make_room(&mut self, from: SocketAddr, now: Instant) {
        let at = self.sessions.iter().filter(|(_, session)| session.address == from);
        let (count, oldest) = (at.clone().count(), at.min_by_key(|(_, session)| session.heard));
        let victim = if count >= SESSIONS_PER_ADDRESS {
            oldest
        } else if self.sessions.len() >= self.peers_max {
            self.sessions.iter().min_by_key(|(_, session)| session.heard)
        } else {
            None
        };
        if let Some(salt) = victim.map(|(salt, _)| *salt) {
            self.sessions.remove(&salt);
            let now_ms = self.ms(now);
            self.signer.revoke(now_ms);
        }
    }

    /// Handles a challenge to the local session.
    fn take_challenge(
        &mut self,
        from: SocketAddr,
        session: Salt,
        challenge: Challenge,
        opened: &mut Opened,
        now: Instant,
    ) {
        let accepts = self.position(challenge.uses).is_some();
        let echo = Echo { cookie: challenge.cookie, first: self.counter, accepts };
        let is_proven = self.sessions.get(&session).is_some_and(|known| known.address == from);
        let peer = self.peer(from, now);
        peer.owed = Some(Box::new(Owed { echo, until: now + OWED }));
        peer.unproven = (!is_proven).then_some(session);
        self.recent.retain_mut(|recent| {
            if recent.to == from && now < recent.sent + RECENT {
                opened.answers.push(Outgoing::Repeated(std::mem::take(&mut recent.body)));
            }
            recent.to != from
        });
        // If the challenge came with an accepted message, the reply to it carries the echo.
        if opened.answers.is_empty() && opened.body.is_none() {
            opened.answers.push(Outgoing::Proof);
        }
    }

    /// Challenges a session unless it was challenged recently.
    fn ask(
        &mut self,
        header: Header,
        len: usize,
        now: Instant,
    ) -> Result<Option<Outgoing>, Refused> {
        // A challenge larger than its trigger would allow amplification attacks.
        if len < HEADER_LEN + FLAGS_LEN + CHALLENGE_LEN + TAG_LEN {
            return Err(Refused::Malformed);
        }
        if self.challenged.get(&header.session).is_some_and(|at| now < *at + CHALLENGE_PAUSE) {
            return Ok(None);
        }
        if self.challenged.len() >= CHALLENGED_MAX {
            self.challenged.retain(|_, at| now < *at + CHALLENGE_PAUSE);
        }
        if self.challenged.len() >= CHALLENGED_MAX || !self.limiter.take(1, now) {
            return Err(Refused::RateLimited);
        }
        self.challenged.insert(header.session, now);
        Ok(Some(Outgoing::Challenge { session: header.session, key: header.key }))
    }

    fn challenge(&self, to: SocketAddr, session: Salt, now: Instant) -> Challenge {
        let cookie = self.signer.bake(session, to, self.ms(now));
        Challenge { cookie, uses: self.keys[0].0.id }
    }

    /// Returns the index of the key to encrypt with for `to`.
    fn key_for(&self, to: SocketAddr) -> usize {
        let used = self.keys[0].0.id;
        let accepts = self.peers.get(&to).map_or(&[][..], |peer| &*peer.accepts);
        if accepts.is_empty() || accepts.contains(&used) {
            return 0;
        }
        accepts.iter().find_map(|id| self.position(*id)).unwrap_or(0)
    }

    fn position(&self, id: KeyId) -> Option<usize> {
        self.keys.iter().position(|(key, _)| key.id == id)
    }

    fn keep(&mut self, to: SocketAddr, body: &[u8], now: Instant) {
        while self.recent.len() >= RECENT_MAX
            || self.recent.front().is_some_and(|oldest| now >= oldest.sent + RECENT)
        {
            self.recent.pop_front();
        }
        self.recent.push_back(Recent { to, body: body.to_vec(), sent: now });
    }

    fn share(&mut self, accepts: &[KeyId]) -> Arc<[KeyId]> {
        if *self.accepts != *accepts {
            self.accepts = accepts.into();
        }
        Arc::clone(&self.accepts)
    }

    fn peer(&mut self, address: SocketAddr, now: Instant) -> &mut Peer {
        if self.peers.len() >= self.peers_max && !self.peers.contains_key(&address) {
            let oldest = self.peers.iter().min_by_key(|(_, peer)| peer.touched);
            if let Some(oldest) = oldest.map(|(address, _)| *address) {
                self.peers.remove(&oldest);
            }
        }
        let new = Peer { accepts: Arc::default(), owed: None, unproven: None, touched: now };
        let peer = self.peers.entry(address).or_insert(new);
        peer.touched = now;
        peer
    }

    fn ms(&self, now: Instant) -> u64 {
        let passed = now.saturating_duration_since(self.started);
        u64::try_from(passed.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Session {
    /// Returns the session key derived from `key`.
    fn key(&mut self, key: &NetworkKey, salt: Salt) -> &SessionKey {
        let ix = self.keys.iter().position(|(id, _)| *id == key.id).unwrap_or_else(|| {
            self.keys.reserve_exact(1);
            self.keys.push((key.id, key.session(salt)));
            self.keys.len() - 1
        });
        &self.keys[ix].1
    }
}

impl Preface {
    fn write(&self, bytes: &mut Vec<u8>) {
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        bytes.push(
            flag(self.challenge.is_some(), FLAG_CHALLENGE)
                | flag(self.echo.is_some(), FLAG_ECHO)
                | flag(self.echo.is_some_and(|echo| echo.accepts), FLAG_ACCEPTS),
        );
        if let Some(Challenge { cookie, uses }) = self.challenge {
            bytes.extend_from_slice(&cookie.0);
            bytes.extend_from_slice(&uses.0);
        }
        if let Some(Echo { cookie, first, .. }) = self.echo {
            bytes.extend_from_slice(&cookie.0);
            bytes.extend_from_slice(&first.to_be_bytes());
        }
    }

    fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&flags, mut rest) = bytes.split_first()?;
        let mut preface = Self::default();
        if flags & FLAG_CHALLENGE != 0 {
            let (cookie, after) = rest.split_first_chunk()?;
            let (uses, after) = after.split_first_chunk()?;
            preface.challenge = Some(Challenge { cookie: Cookie(*cookie), uses: KeyId(*uses) });
            rest = after;
        }
        if flags & FLAG_ECHO != 0 {
            let (cookie, after) = rest.split_first_chunk()?;
            let (first, after) = after.split_first_chunk()?;
            let (cookie, first) = (Cookie(*cookie), u64::from_be_bytes(*first));
            preface.echo = Some(Echo { cookie, first, accepts: flags & FLAG_ACCEPTS != 0 });
            rest = after;
        }
        (flags <= FLAG_CHALLENGE | FLAG_ECHO | FLAG_ACCEPTS).then_some((preface, rest))
    }
}
