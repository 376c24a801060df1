//! The path to one peer: when to probe it, when it has failed, and what replaces it.
//!
//! A direct path is taken only after a round trip on it, and left only once it misses probes or for one
//! on the local network. It is also left if it carries these probes but not the tunnel. A relay is tried without a test, because any path is better than none.
//! A relay that works is left only for one with a much shorter round trip.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::probe::Role;
use super::routes::Path;
use super::shares::Usage;
use crate::seal::KeyId;

/// The probe intervals of a path in use and of an idle one. Many NATs forget a mapping after 30 s.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(400);

/// A path has failed if no probe is answered for this long and one round trip.
const PATIENCE: Duration = Duration::from_millis(1600);
/// The assumed round-trip time of an untested path.
const RTT_UNKNOWN: Duration = Duration::from_millis(400);

/// How long an endpoint counts as the peer's after a proof, and when the next proof is requested.
pub(super) const SOURCE_LIFE: Duration = Duration::from_secs(45);
const SOURCE_RENEWAL: Duration = Duration::from_secs(10);
const SOURCES_MAX: usize = 4;

/// Bounds of the backoff between attempts to find a direct path. The last one outlasts the entries
/// that failed attempts leave in a Linux router.
const PUNCH_PAUSE_MIN: Duration = Duration::from_millis(500);
pub(super) const PUNCH_PAUSE_MAX: Duration = Duration::from_secs(32);
/// How much longer the node that began an attempt waits, so that its peer begins the next one.
const PUNCH_TURN: Duration = Duration::from_secs(2);
/// The margin by which the peer's probes precede those of the node that began an attempt.
const OPENING_TIME: Duration = Duration::from_millis(100);
/// The backoff once three attempts have failed and a fourth has begun.
const PUNCH_PAUSE_OF_FOURTH: Duration = PUNCH_PAUSE_MIN.saturating_mul(16);
/// How often the peer's own sockets are tried beside a new direct path, which may loop through their common router.
const LOCAL_PROBES: u8 = 3;
/// The interval of further tries, if one of them has worked before.
const LOCAL_RETRY: Duration = Duration::from_secs(5);

/// How long the tunnel may be silent on a direct path whose probes pass. A relay gets longer, because both
/// nodes have to move there.
const FILTER_PATIENCE: Duration = Duration::from_secs(5);
const FILTER_PATIENCE_OF_RELAY: Duration = Duration::from_secs(15);
/// Bounds of the time for which such a peer stays relayed. Each new try interrupts its traffic.
const DISTRUST_MIN: Duration = Duration::from_secs(30);
const DISTRUST_MAX: Duration = Duration::from_secs(1920);

/// How much shorter the round trip through another relay must be, so that jitter causes no move.
const RELAY_GAIN_MIN: Duration = Duration::from_millis(25);

/// Where an endpoint is, in the order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    Underlay,
    FurtherNetwork,
    BeyondNat,
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) path: Option<Path>,
    /// When the latest probe that was answered on `path` was sent.
    confirmed: Option<Instant>,
    /// When the last probe was sent, and the first since an answer.
    probed: Option<Instant>,
    unanswered_since: Option<Instant>,
    pub(super) rtt: Duration,
    /// The endpoints at which it has proved the key, each with the time of the latest proof.
    sources: BTreeMap<SocketAddr, Instant>,
    /// Its own socket, and its other known endpoints.
    pub(super) local: Option<SocketAddr>,
    pub(super) public: [Option<SocketAddr>; 2],
    /// Its endpoints on further networks of this host.
    lans: Vec<SocketAddr>,
    /// Whether one of its own sockets has ever answered.
    was_near: bool,
    /// Whether any direct path has.
    was_direct: bool,
    /// This node's endpoint as the peer sees it.
    pub(super) seen_as: Option<SocketAddr>,
    pub(super) role: Role,
    /// The key of its last probe, which it certainly accepts.
    pub(super) key: Option<KeyId>,
    /// Until when this node needs a path to it, and keeps it in the table.
    pub(super) wanted_until: Instant,
    pub(super) known_until: Instant,
    punch_at: Instant,
    punch_pause: Duration,
    punched: Option<Instant>,
    /// When the probes follow that the openers have prepared.
    follow_up: Option<Instant>,
    /// The number of probes of `local` beside this path, and the time of the last.
    local_probes: (u8, Option<Instant>),
    /// When the preferred relay was last probed beside another.
    compared: Option<Instant>,
    /// Since when the encrypted probes of the tunnel are unanswered on `path`.
    tunnel_silent_since: Option<Instant>,
    /// Until when no direct path is taken, and the next such period.
    distrusted_until: Option<Instant>,
    distrust: Duration,
    pub(super) usage: Arc<Usage>,
}

impl Peer {
    pub(super) fn new(usage: Arc<Usage>, role: Role, now: Instant) -> Self {
        Self {
            path: None,
            confirmed: None,
            probed: None,
            unanswered_since: None,
            rtt: RTT_UNKNOWN,
            sources: BTreeMap::new(),
            local: None,
            public: [None; 2],
            lans: Vec::new(),
            was_near: false,
            was_direct: false,
            seen_as: None,
            role,
            key: None,
            wanted_until: now,
            known_until: now + SOURCE_LIFE,
            punch_at: now,
            punch_pause: PUNCH_PAUSE_MIN,
            punched: None,
            follow_up: None,
            local_probes: (0, None),
            compared: None,
            tunnel_silent_since: None,
            distrusted_until: None,
            distrust: DISTRUST_MIN,
            usage,
        }
    }

    /// The endpoint of its direct path.
    pub(super) fn endpoint(&self) -> Option<SocketAddr> {
        match self.path? {
            Path::Direct(endpoint) => Some(endpoint),
            Path::Relayed(_) => None,
        }
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.confirmed.is_some()
    }

    /// The endpoints at which it may be reachable.
    pub(super) fn candidates(&self) -> Vec<SocketAddr> {
        let mut all = Vec::from_iter(self.public.into_iter().flatten().chain(self.own_sockets()));
        all.sort_unstable();
        all.dedup();
        all
    }

    fn own_sockets(&self) -> impl Iterator<Item = SocketAddr> {
        self.local.iter().chain(&self.lans).copied()
    }

    fn distance(&self, endpoint: SocketAddr) -> Distance {
        if self.local == Some(endpoint) {
            Distance::Underlay
        } else if self.lans.contains(&endpoint) {
            Distance::FurtherNetwork
        } else {
            Distance::BeyondNat
        }
    }

    /// Whether its direct path leads to one of its own sockets.
    pub(super) fn is_near(&self) -> bool {
        self.endpoint().is_some_and(|endpoint| self.distance(endpoint) < Distance::BeyondNat)
    }

    /// Whether a probe that arrives on `path` should be answered with a challenge.
    pub(super) fn needs_proof(&self, path: Path, now: Instant) -> bool {
        match path {
            Path::Direct(_) => {
                self.path != Some(path)
                    || self.confirmed.is_none_or(|at| at + SOURCE_RENEWAL <= now)
            }
            Path::Relayed(_) => !self.is_confirmed(),
        }
    }

    /// Records that a probe which was `sent` on `path` has been answered. Returns an endpoint that no
    /// longer counts as the peer's.
    pub(super) fn confirm(
        &mut self,
        path: Path,
        sent: Instant,
        now: Instant,
    ) -> Option<SocketAddr> {
        let is_better = match (path, self.endpoint()) {
            (Path::Direct(new), Some(old)) => self.distance(new) < self.distance(old),
            (Path::Direct(_), None) => self.distrusted_until.is_none_or(|until| until <= now),
            (Path::Relayed(_), Some(_)) => false,
            (Path::Relayed(_), None) => {
                let is_nearer = now.saturating_duration_since(sent) + RELAY_GAIN_MIN < self.rtt;
                !self.is_confirmed() || (is_nearer && self.path != Some(path))
            }
        };
        if is_better {
            self.switch(Some(path));
            self.probed = Some(sent);
            self.was_near |= self.is_near();
        }
        if self.path != Some(path) {
            // The peer may have given up the path that this node still uses, so test that now.
            self.probed.take_if(|_| self.unanswered_since.is_none());
        } else if self.confirmed < Some(sent) {
            (self.confirmed, self.unanswered_since) = (Some(sent), None);
            self.rtt = now.saturating_duration_since(sent);
        }
        let Path::Direct(source) = path else { return None };
        self.was_direct = true;
        let proved = self.sources.entry(source).or_insert(sent);
        *proved = sent.max(*proved);
        let spare = self.sources.iter().filter(|(source, _)| Some(**source) != self.endpoint());
        let (oldest, _) = spare
            .min_by_key(|(_, proved)| **proved)
            .filter(|_| self.sources.len() > SOURCES_MAX)?;
        let oldest = *oldest;
        self.sources.remove(&oldest).map(|_| oldest)
    }

    /// Forgets an endpoint that has expired or now belongs to another peer.
    pub(super) fn lose_source(&mut self, source: SocketAddr) {
        self.sources.remove(&source);
        if self.endpoint() == Some(source) {
            self.switch(None);
        }
    }

    pub(super) fn expired_source(&self, now: Instant) -> Option<SocketAddr> {
        self.sources
            .iter()
            .find(|(_, proved)| **proved + SOURCE_LIFE <= now)
            .map(|(source, _)| *source)
    }

    pub(super) fn set_tunnel_silent(&mut self, is_silent: bool, now: Instant) {
        self.tunnel_silent_since = is_silent.then(|| self.tunnel_silent_since.unwrap_or(now));
    }

    /// Whether its path has answered probes for `time` since the tunnel became silent.
    fn is_filtered_for(&self, time: Duration) -> bool {
        self.tunnel_silent_since.is_some_and(|since| self.confirmed > Some(since + time))
    }

    /// Moves to `relay`, and stays there four times as long as the last time, unless that was long ago.
    fn distrust(&mut self, relay: IpAddr, now: Instant) {
        if self.distrusted_until.is_some_and(|until| until + DISTRUST_MAX <= now) {
            self.distrust = DISTRUST_MIN;
        }

        self.distrusted_until = Some(now + self.distrust);
        self.distrust = DISTRUST_MAX.min(4 * self.distrust);
        self.switch(Some(Path::Relayed(relay)));
    }

    /// Replaces a path that has failed. `relays` are in the order of preference.
    pub(super) fn review(
        &mut self,
        mut relays: impl Iterator<Item = IpAddr> + Clone,
        now: Instant,
    ) {
        let is_silent_for =
            |time| self.unanswered_since.is_some_and(|since| since + time + self.rtt <= now);
        let has_failed = is_silent_for(PATIENCE);
        let is_missing_probes = is_silent_for(RETRY_INTERVAL);

        // The direct path is worth another try if the relay is no better.
        if has_failed || self.path.is_none() || self.is_filtered_for(FILTER_PATIENCE_OF_RELAY) {
            self.distrusted_until = self.distrusted_until.map(|until| until.min(now));
        }

        match self.path {
            Some(Path::Direct(_))
                if self.is_filtered_for(FILTER_PATIENCE)
                    && let Some(relay) = relays.next() =>
            {
                self.distrust(relay, now);
            }
            // Its NAT has given it another endpoint.
            Some(Path::Direct(_))
                if is_missing_probes && let Some((proved, source)) = self.later_source() =>
            {
                self.switch(Some(Path::Direct(source)));
                self.confirmed = Some(proved);
            }
            Some(Path::Direct(_)) if has_failed => {
                self.switch(relays.next().map(Path::Relayed));
                (self.punch_at, self.punch_pause) = (now, PUNCH_PAUSE_MIN);
            }
            Some(Path::Relayed(via)) if has_failed => {
                let following = relays.clone().skip_while(|relay| *relay != via).skip(1);
                self.switch(following.chain(relays).next().map(Path::Relayed));
            }
            Some(Path::Direct(_)) => {}
            Some(Path::Relayed(via)) if relays.clone().any(|relay| relay == via) => {}
            Some(Path::Relayed(_)) | None => self.switch(relays.next().map(Path::Relayed)),
        }
    }

    /// The endpoint with the latest proof, if that is later than the path's.
    fn later_source(&self) -> Option<(Instant, SocketAddr)> {
        let latest = self.sources.iter().map(|(source, proved)| (*proved, *source)).max();
        latest.filter(|(proved, _)| Some(*proved) > self.confirmed)
    }

    fn switch(&mut self, path: Option<Path>) {
        (self.path, self.rtt, self.local_probes) = (path, RTT_UNKNOWN, (0, None));
        (self.confirmed, self.probed, self.unanswered_since) = (None, None, None);
        self.tunnel_silent_since = None;
    }

    /// Whether a probe of the path is due, which then counts as sent. It `is_urgent` if the peer
    /// should learn something from it.
    pub(super) fn take_probe(&mut self, is_urgent: bool, now: Instant) -> bool {
        let since = self.probed.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        let is_due = match self.unanswered_since {
            Some(first) => since >= RETRY_INTERVAL && now >= first + self.rtt,
            None => since >= BUSY_INTERVAL && (self.usage.take_mark() || since >= IDLE_INTERVAL),
        };
        if is_due || is_urgent {
            self.probed = Some(now);
            self.unanswered_since.get_or_insert(now);
        }
        is_due || is_urgent
    }

    /// Whether a probe through the `preferred` relay is due beside the one in use, which then counts as sent.
    pub(super) fn take_comparison(&mut self, preferred: IpAddr, now: Instant) -> bool {
        let is_due = matches!(self.path, Some(Path::Relayed(via)) if via != preferred)
            && self.is_confirmed()
            && self.rtt > RELAY_GAIN_MIN
            && self.compared.is_none_or(|at| at + IDLE_INTERVAL <= now);

        if is_due {
            self.compared = Some(now);
        }
        is_due
    }

    /// Returns those of its own sockets for which a probe is due, which then counts as sent.
    pub(super) fn take_local_probes(&mut self, now: Instant) -> Vec<SocketAddr> {
        let (count, last) = self.local_probes;
        let pause = match count {
            ..LOCAL_PROBES => BUSY_INTERVAL,
            _ if self.was_near => LOCAL_RETRY,
            _ => return Vec::new(),
        };
        let is_due = last.is_none_or(|at| at + pause <= now);
        let Some(current) = self.endpoint().filter(|_| is_due) else { return Vec::new() };
        let is_nearer = |own: &SocketAddr| self.distance(*own) < self.distance(current);
        let nearer = Vec::from_iter(self.own_sockets().filter(is_nearer));
        if !nearer.is_empty() {
            self.local_probes = (count.saturating_add(1), Some(now));
        }
        nearer
    }

    /// Replaces its endpoints on further networks, and tries a new one at once.
    pub(super) fn set_lans(&mut self, lans: Vec<SocketAddr>, now: Instant) {
        if lans.iter().any(|lan| !self.lans.contains(lan)) {
            (self.local_probes, self.punch_at, self.punch_pause) =
                ((0, None), now, PUNCH_PAUSE_MIN);
        }
        self.lans = lans;
    }

    /// Whether no NAT lies between it and this node's socket `own`.
    pub(super) fn is_neighbor(&self, own: SocketAddr) -> bool {
        self.local.is_some() && self.endpoint() == self.local && self.seen_as == Some(own)
    }

    /// Whether it is behind NAT and answers through a relay, but several attempts have found no direct path.
    pub(super) fn has_only_been_relayed(&self) -> bool {
        self.is_confirmed() && !self.was_direct && self.punch_pause >= PUNCH_PAUSE_OF_FOURTH
    }

    /// Whether another attempt to find a direct path is due, which then counts as made.
    pub(super) fn take_attempt(&mut self, now: Instant) -> bool {
        let is_due = self.endpoint().is_none() && now >= self.punch_at;
        if is_due {
            self.punch_at = now + self.punch_pause;
            // A reachable node answers as soon as it is back, and others may need it as a relay.
            let max = if self.role == Role::Hidden { PUNCH_PAUSE_MAX } else { 8 * PUNCH_PAUSE_MIN };
            self.punch_pause = max.min(2 * self.punch_pause);
        }
        is_due
    }

    /// Notes an attempt of both nodes. Once attempts are rare, the nodes take turns and keep the whole pause
    /// between them, because some routers allow a path only if their own node sends first.
    pub(super) fn take_turns(&mut self, has_begun: bool, now: Instant) {
        if self.punch_pause == PUNCH_PAUSE_MAX {
            self.punch_at = now + PUNCH_PAUSE_MAX + PUNCH_TURN * u32::from(has_begun);
        }
    }

    /// Returns the endpoints for which to open this node's NAT. The peer has time to do the same before
    /// they are probed.
    pub(super) fn open(&mut self, now: Instant) -> Vec<SocketAddr> {
        self.follow_up = Some(now + self.rtt + OPENING_TIME);
        self.candidates()
    }

    pub(super) fn take_follow_up(&mut self, now: Instant) -> bool {
        self.follow_up.take_if(|at| *at <= now).is_some() && self.endpoint().is_none()
    }

    /// Whether its endpoints were probed after `time`, and have not answered.
    pub(super) fn has_failed_since(&self, time: Instant, now: Instant) -> bool {
        let is_over = |at| at > time && at + self.rtt + RETRY_INTERVAL <= now;
        self.role == Role::Hidden && self.endpoint().is_none() && self.punched.is_some_and(is_over)
    }

    /// Brings the next attempt forward, because this node has another endpoint to offer.
    pub(super) fn retry(&mut self, now: Instant) {
        self.punch_at = now;
    }

    /// Returns the endpoints to probe now. There are none if they were just probed.
    pub(super) fn take_punch(&mut self, now: Instant) -> Vec<SocketAddr> {
        if self.punched.is_some_and(|at| now < at + RETRY_INTERVAL) {
            return Vec::new();
        }
        self.punched = Some(now);
        self.candidates()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_path_that_carries_only_probes_is_tried_ever_more_rarely() {
        let start = Instant::now();
        let relay = IpAddr::from([192, 0, 2, 1]);
        let direct = Path::Direct(([192, 0, 2, 2], 4789).into());
        let mut peer = Peer::new(Arc::default(), Role::Hidden, start);

        let mut tries = Vec::new();
        for second in 0..3000 {
            let now = start + Duration::from_secs(second);
            let was_direct = peer.path == Some(direct);
            peer.confirm(direct, now, now);
            peer.confirm(Path::Relayed(relay), now, now);
            if !was_direct && peer.path == Some(direct) {
                tries.push(second);
            }

            peer.set_tunnel_silent(peer.path == Some(direct), now);
            peer.review([relay].into_iter(), now);
        }
        // Each try takes 6 s.
        assert_eq!(tries, [0, 6 + 30, 42 + 120, 168 + 480, 654 + 1920]);
    }

    #[test]
    fn a_far_relay_is_left_once_the_near_one_reaches_the_peer() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let [near, far] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let mut peer = Peer::new(Arc::default(), Role::Hidden, start);
        peer.confirm(Path::Relayed(far), at(0), at(200));

        // An unanswered probe changes nothing, and neither does a small gain.
        assert!(peer.take_comparison(near, at(1000)));
        assert!(!peer.take_comparison(near, at(2000)));
        assert!(peer.take_comparison(near, at(16_000)));
        peer.confirm(Path::Relayed(near), at(16_000), at(16_190));
        assert_eq!(peer.path, Some(Path::Relayed(far)));

        peer.confirm(Path::Relayed(near), at(31_000), at(31_010));
        assert_eq!(peer.path, Some(Path::Relayed(near)));
        assert!(peer.is_confirmed() && !peer.take_comparison(near, at(60_000)));
    }

    #[test]
    fn rare_attempts_alternate_and_outlast_the_entries_of_a_linux_router() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut peers = [0, 9].map(|second| Peer::new(Arc::default(), Role::Hidden, at(second)));
        let mut attempts = Vec::new();
        for second in 9..200 {
            for own in 0..2 {
                if peers[own].take_attempt(at(second)) {
                    peers[own].take_turns(true, at(second));
                    peers[1 - own].take_turns(false, at(second));
                    attempts.push((second, own));
                }
            }
        }
        attempts.retain(|(second, _)| *second > 40);
        assert!(attempts.len() >= 4, "{attempts:?}");
        // `nf_conntrack_udp_timeout` is 30 s.
        assert!(attempts.is_sorted_by(|a, b| a.0 + 30 < b.0 && a.1 != b.1), "{attempts:?}");
    }
}
