//! The WireGuard state for one peer. Performs no I/O.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use gotatun::noise::errors::WireGuardError;
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::{Packet, WgKind};
use gotatun::x25519::{PublicKey, StaticSecret};

use super::{Key, Rejection};

/// Handshake messages per second and address, above which the sender must return a cookie.
const HANDSHAKES_PER_S: u64 = 10;

/// Bounds of the backoff between handshakes. A peer may learn this node's key a moment late.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// WireGuard renews a busy session after 120 s and rejects any after 180 s. An idle one is renewed
/// after this time, so that the next packet does not have to wait for a handshake.
pub(super) const RENEW_AFTER: Duration = Duration::from_secs(140);

/// This node's key, and the state that its sessions share.
pub(super) struct Identity {
    secret: StaticSecret,
    limiter: Arc<RateLimiter>,
    indexes: IndexTable,
}

impl Identity {
    pub(super) fn new(private_key: Key) -> Self {
        let secret = StaticSecret::from(private_key);
        let limiter = Arc::new(RateLimiter::new(&PublicKey::from(&secret), HANDSHAKES_PER_S));
        Self { secret, limiter, indexes: IndexTable::from_os_rng() }
    }

    pub(super) fn public_key(&self) -> Key {
        PublicKey::from(&self.secret).to_bytes()
    }
}

pub(super) struct Session {
    tunnel: Tunn,
    /// Whether the peer has proved that it has the session keys. A replayed initiation does not.
    is_confirmed: bool,
    /// Whether the peer's last initiation was rejected for its timestamp. Its clock may have been
    /// set back, and then only a handshake from this side can succeed.
    is_peer_behind: bool,
    next_handshake: Instant,
    backoff: Duration,
}

pub(super) enum Opened {
    Payload(Packet),
    /// A message to send to the peer.
    Reply(Packet),
    Nothing,
}

/// Copies `bytes` to a packet, which returns its memory to `buffer` when it is dropped.
fn packet(bytes: &[u8], buffer: &mut BytesMut) -> Packet {
    buffer.extend_from_slice(bytes);
    Packet::from_bytes(buffer.split())
}

impl Session {
    pub(super) fn new(own: &Identity, peer: Key, now: Instant) -> Self {
        let (indexes, limiter) = (own.indexes.clone(), Arc::clone(&own.limiter));
        let tunnel = Tunn::new(own.secret.clone(), peer.into(), None, None, indexes, limiter);
        Self {
            tunnel,
            is_confirmed: false,
            is_peer_behind: false,
            next_handshake: now,
            backoff: RETRY_MIN,
        }
    }

    pub(super) fn age(&self) -> Option<Duration> {
        self.tunnel.time_since_last_handshake().filter(|_| self.is_confirmed)
    }

    /// Returns the handshake or keepalive that is due.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Packet> {
        // The only error is an expired session, which the next handshake replaces.
        let due = self.tunnel.update_timers().ok().flatten();
        // The library measures the age with its own clock.
        let age = self.age().map(|age| age + now.saturating_duration_since(Instant::now()));
        if age.is_some_and(|age| age < RENEW_AFTER) && !self.is_peer_behind {
            self.backoff = RETRY_MIN;
        } else if now >= self.next_handshake {
            self.is_peer_behind = false;
            self.next_handshake = now + self.backoff;
            self.backoff = RETRY_MAX.min(self.backoff * 2);
            return self.tunnel.format_handshake_initiation(true).map(Packet::into_bytes);
        }
        due.map(Packet::from)
    }

    /// Appends the encrypted `datagram` to `output`. Returns `false` without a session.
    pub(super) fn seal(
        &mut self,
        datagram: &[u8],
        buffer: &mut BytesMut,
        output: &mut Vec<u8>,
    ) -> bool {
        let sealed = self
            .is_confirmed
            .then(|| self.tunnel.encapsulate_with_session(packet(datagram, buffer)));
        let Some(Ok(message)) = sealed else { return false };
        output.extend_from_slice(&message.into_bytes());
        true
    }

    pub(super) fn open(
        &mut self,
        own: &Identity,
        from: SocketAddr,
        datagram: &[u8],
        buffer: &mut BytesMut,
    ) -> Result<Opened, Rejection> {
        // The library ignores these reserved bytes, which the tag does not cover.
        if datagram.get(1..4) != Some(&[0; 3]) {
            return Err(Rejection::Unauthentic);
        }
        let (result, is_proof) = match own.limiter.verify_packet(from, packet(datagram, buffer)) {
            Ok(message) => {
                let is_proof = matches!(message, WgKind::Data(_) | WgKind::HandshakeResp(_));
                (self.tunnel.handle_incoming_packet(message), is_proof)
            }
            Err(cookie_or_error) => (cookie_or_error, false),
        };
        let opened = match result {
            TunnResult::WriteToTunnel(payload) if !payload.is_empty() => Opened::Payload(payload),
            TunnResult::WriteToTunnel(_) | TunnResult::Done => Opened::Nothing,
            TunnResult::WriteToNetwork(reply) => Opened::Reply(reply.into()),
            TunnResult::Err(error) => {
                self.is_peer_behind |= matches!(error, WireGuardError::WrongTai64nTimestamp);
                return Err(rejection(&error));
            }
        };
        self.is_confirmed |= is_proof;
        Ok(opened)
    }
}

fn rejection(error: &WireGuardError) -> Rejection {
    use WireGuardError as E;
    if matches!(error, E::DuplicateCounter | E::InvalidCounter | E::WrongTai64nTimestamp) {
        Rejection::Replayed
    } else if matches!(error, E::NoCurrentSession | E::UnexpectedPacket | E::ConnectionExpired) {
        Rejection::NoSession
    } else {
        Rejection::Unauthentic
    }
}
