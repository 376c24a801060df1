//! The keys and timers for one peer (WireGuard paper, §6). Performs no I/O.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use zerocopy::FromBytes as _;

use super::cookies::{COOKIE_REPLY, Checked, Cookies};
use super::handshake::{Handshakes, INITIATION, Identity, PENDING_MAX};
use super::transport::{Header, Keys};
use super::{Key, Rejection, lock};

/// Bounds of the backoff between handshakes. A peer may learn this node's key a moment late.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// When the initiator renews its keys, and when the responder does. Unlike in WireGuard, idle keys are
/// renewed too, so that the next packet does not have to wait for a handshake.
const INITIATOR_RENEWS: Duration = Duration::from_secs(120);
const RESPONDER_RENEWS: Duration = Duration::from_secs(140);
const REJECT_AFTER: Duration = Duration::from_secs(180);
/// Data is answered within this time, if necessary by a keepalive.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(10);
/// If data gets no answer for this long, the peer may have lost its keys.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Both sides may complete their pending handshakes while packets with the old keys are in flight.
const CONFIRMED_MAX: usize = 2 * PENDING_MAX + 1;

/// The flags of [`Session::traffic`].
const SENT_DATA: u8 = 1;
const RECEIVED_DATA: u8 = 2;
const RECEIVED_KEEPALIVE: u8 = 4;

pub(super) struct Session {
    /// Replaced only under the lock of `negotiation`.
    keyring: ArcSwap<Keyring>,
    /// What has passed since the last poll.
    traffic: AtomicU8,
    negotiation: Mutex<Negotiation>,
}

/// Both lists have their newest keys first.
#[derive(Default, Clone)]
struct Keyring {
    /// The keys that the peer has proved to have. The first ones are used for sending.
    confirmed: Vec<Arc<Keys>>,
    /// The keys of this side's responses. They may answer a replayed initiation.
    offered: Vec<Arc<Keys>>,
}

/// A session's keys, which are loaded once for a run of messages.
#[derive(Default)]
pub(super) struct LoadedKeys(Option<Guard<Arc<Keyring>>>);

struct Negotiation {
    handshakes: Handshakes,
    cookies: Cookies,
    /// From when new keys are wanted.
    renew_at: Instant,
    next_attempt: Instant,
    backoff: Duration,
    keepalive_at: Option<Instant>,
    answer_due: Option<Instant>,
}

impl Session {
    pub(super) fn new(own: &Identity, peer: Key, now: Instant) -> Self {
        let negotiation = Negotiation {
            handshakes: Handshakes::new(peer),
            cookies: Cookies::new(own.public_key, peer, now),
            renew_at: now,
            next_attempt: now,
            backoff: RETRY_MIN,
            keepalive_at: None,
            answer_due: None,
        };
        Self { keyring: ArcSwap::default(), traffic: 0.into(), negotiation: negotiation.into() }
    }

    /// When the keys for sending were created.
    pub(super) fn established(&self) -> Option<Instant> {
        Some(self.keyring.load().confirmed.first()?.created)
    }

    /// Encrypts the `datagrams` into `output`. Returns `None` without keys.
    pub(super) fn seal<'a>(
        &self,
        datagrams: impl ExactSizeIterator<Item = &'a [u8]>,
        output: &mut [u8],
    ) -> Option<()> {
        self.keyring
            .load()
            .confirmed
            .first()?
            .seal(datagrams, output)
            .map(|()| self.note(SENT_DATA))
    }

    /// Decrypts a transport message in place. A keepalive has an empty payload.
    pub(super) fn open<'a>(
        &self,
        loaded: &mut LoadedKeys,
        message: &'a mut [u8],
    ) -> Result<&'a mut [u8], Rejection> {
        let (header, body) =
            Header::mut_from_prefix(message).map_err(|_short| Rejection::Unauthentic)?;
        let keyring = loaded.0.get_or_insert_with(|| self.keyring.load());
        let mut all = keyring.confirmed.iter().chain(&keyring.offered).enumerate();
        let (at, keys) = all
            .find(|(_, keys)| keys.indexes.own == header.receiver)
            .ok_or(Rejection::NoSession)?;
        let payload = keys.open(header, body)?;
        if at >= keyring.confirmed.len() {
            self.confirm(&mut lock(&self.negotiation), keys, RESPONDER_RENEWS);
            *loaded = LoadedKeys::default();
        }
        self.note(if payload.is_empty() { RECEIVED_KEEPALIVE } else { RECEIVED_DATA });
        Ok(payload)
    }

    /// Handles any other message, and returns the reply.
    pub(super) fn negotiate(
        &self,
        own: &Identity,
        from: SocketAddr,
        message: &[u8],
        now: Instant,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        let mut state = lock(&self.negotiation);
        if message.starts_with(&[COOKIE_REPLY]) {
            return state.cookies.accept(message, now).map(|()| None);
        }
        let body = match state.cookies.check(from, message, now).ok_or(Rejection::Unauthentic)? {
            Checked::Passed(body) => body,
            Checked::Challenge(reply) => return Ok(Some(reply)),
        };
        if !body.starts_with(&[INITIATION]) {
            let keys = Arc::new(state.handshakes.complete(body, now)?);
            self.confirm(&mut state, &keys, INITIATOR_RENEWS);
            return Ok(keys.keepalive());
        }
        let (response, keys) = state.handshakes.respond(own, body, now).inspect_err(|reason| {
            // The peer's clock may have been set back. Only a handshake from this side can succeed then.
            if *reason == Rejection::Replayed {
                state.renew_at = now;
            }
        })?;
        self.edit_keyring(|keyring| {
            keyring.offered.insert(0, Arc::new(keys));
            keyring.offered.truncate(PENDING_MAX);
        });
        Ok(Some(state.cookies.sign(response, now)))
    }

    /// Drops expired keys, and returns the initiation or keepalive that is due.
    pub(super) fn poll(
        &self,
        own: &Identity,
        now: Instant,
    ) -> Result<Option<Vec<u8>>, snow::Error> {
        let mut state = lock(&self.negotiation);
        let (keyring, is_valid) =
            (self.keyring.load(), |keys: &Arc<Keys>| now < keys.created + REJECT_AFTER);
        if !keyring.confirmed.iter().chain(&keyring.offered).all(is_valid) {
            self.edit_keyring(|keyring| {
                keyring.confirmed.retain(is_valid);
                keyring.offered.retain(is_valid);
            });
        }
        state.apply_traffic(self.traffic.swap(0, Ordering::Relaxed), now);
        let wants_keys = now >= state.renew_at || state.answer_due.is_some_and(|due| now >= due);
        if wants_keys && now >= state.next_attempt {
            state.next_attempt = now + state.backoff;
            state.backoff = RETRY_MAX.min(state.backoff * 2);
            let initiation = state.handshakes.initiate(own, now)?;
            return Ok(Some(state.cookies.sign(initiation, now)));
        }
        let due = state.keepalive_at.take_if(|at| now >= *at);
        Ok(due.and_then(|_| self.keyring.load().confirmed.first()?.keepalive()))
    }

    fn note(&self, flag: u8) {
        // Reading first keeps the cache line shared between the workers.
        if self.traffic.load(Ordering::Relaxed) & flag == 0 {
            self.traffic.fetch_or(flag, Ordering::Relaxed);
        }
    }

    /// Records that the peer has `keys`. Two workers may find that out at once.
    fn confirm(&self, state: &mut Negotiation, keys: &Arc<Keys>, renew_after: Duration) {
        self.edit_keyring(|Keyring { confirmed, offered }| {
            offered.retain(|other| !Arc::ptr_eq(other, keys));
            confirmed.retain(|other| !Arc::ptr_eq(other, keys));
            let at = confirmed.partition_point(|other| other.created > keys.created);
            confirmed.insert(at, Arc::clone(keys));
            confirmed.truncate(CONFIRMED_MAX);
            if at == 0 {
                state.renew_at = keys.created + renew_after;
                state.backoff = RETRY_MIN;
                state.answer_due = None;
            }
        });
    }

    fn edit_keyring(&self, edit: impl FnOnce(&mut Keyring)) {
        let mut keyring = Keyring::clone(&self.keyring.load());
        edit(&mut keyring);
        self.keyring.store(Arc::new(keyring));
    }
}

impl Negotiation {
    /// The order within `traffic` is unknown. Taking what was received as the later at worst causes a keepalive.
    fn apply_traffic(&mut self, traffic: u8, now: Instant) {
        if traffic & SENT_DATA != 0 {
            self.keepalive_at = None;
            self.answer_due.get_or_insert(now + SILENCE_MAX);
        }
        if traffic & RECEIVED_DATA != 0 {
            self.keepalive_at.get_or_insert(now + KEEPALIVE_AFTER);
        }
        if traffic & (RECEIVED_DATA | RECEIVED_KEEPALIVE) != 0 {
            self.answer_due = None;
        }
    }
}
