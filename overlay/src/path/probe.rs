//! Reachability, round-trip time and MTU of the path to one node: packetization layer path MTU
//! discovery (RFC 8899) for a tunnel, as a state machine without I/O.
//!
//! ```text
//!                 a beat is lost                     nothing comes back for 1.5 s
//!   ┌────────┐ ────────────────────► ┌─────────────┐ ─────────────────────────► ┌────────┐
//!   │ steady │                       │  searching  │                            │  down  │
//!   │ (beats)│ ◄──────────────────── │  (rounds)   │ ◄───────────────────────── │(beats) │
//!   └────────┘  the longest is found └─────────────┘      a beat is answered    └────────┘
//!        └────── time to try higher  ────────▲
//! ```
//!
//! A **beat** is a single periodic probe. While the path is up it has full size, so it also detects
//! MTU black holes. A search **round** sends ten sizes at once, each up to three times, and narrows
//! the range to about a tenth; three or four rounds find the exact MTU. Every round retries the
//! size that failed first, so random loss alone does not lower the MTU. Any reply, even a late one,
//! confirms its probe's size.
//!
//! Deviations from RFC 8899:
//!
//! - The search starts at the maximum instead of `BASE_PLPMTU`. Both interface MTUs are known,
//!   nearly every path supports them, and a pod caches any lower MTU for ten minutes.
//! - Several probes are in flight at once, and timers follow the round-trip time (RFC 6298) down to
//!   100 ms instead of seconds, to detect a black hole within three seconds. The extra traffic is
//!   small for a cluster network.
//!
//! All sizes refer to the outer IP packet.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::gossip::UNDERLAY_MTU_MIN;

/// Beat interval on a path with traffic.
pub const BEAT: Duration = Duration::from_millis(500);

/// Beat interval on an idle path that is down.
const DOWN_BEAT: Duration = Duration::from_secs(2);

/// Time without a reply after which a path is down. A daemon restart or brief stall is shorter.
pub const DOWN_AFTER: Duration = Duration::from_millis(1500);

/// Initial and maximum delay before probing a reduced-MTU path with larger packets. Each failure
/// doubles the delay. The maximum is the `PMTU_RAISE_TIMER` of RFC 8899 §5.1.1.
pub const RAISE_MIN: Duration = Duration::from_secs(10);
/// See [`RAISE_MIN`].
pub const RAISE_MAX: Duration = Duration::from_secs(600);

/// How often each length is tried in a round: `MAX_PROBES` of RFC 8899 §5.1.2.
const ATTEMPTS: u8 = 3;

/// Number of intermediate sizes probed per round.
const SPLITS: u32 = 8;

/// Reply timeout before the first RTT sample, and its bounds afterwards.
const TIMEOUT_FIRST: Duration = Duration::from_millis(300);
const TIMEOUT_MIN: Duration = Duration::from_millis(100);
const TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// Maximum age of a probe whose reply is still accepted.
const LATE_MAX: Duration = Duration::from_secs(5);

/// Maximum number of tracked probes: ten sizes, three attempts, four rounds.
const SENT_MAX: usize = 128;

/// Retry delay after the send buffer was full.
const UNSENT_PAUSE: Duration = Duration::from_millis(50);

/// Reachability of a path.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum PathState {
    /// No probe has been answered or timed out for long enough yet.
    Untested,
    /// Probes are answered.
    Up,
    /// No probe is answered.
    Down,
}

impl PathState {
    /// All states.
    pub const ALL: [Self; 3] = [Self::Untested, Self::Up, Self::Down];

    /// The state's name, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Untested => "untested",
            Self::Up => "up",
            Self::Down => "down",
        }
    }
}

/// The source of a path MTU change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Probe results.
    Probes,
    /// The kernel, from an ICMP error or a route MTU.
    Kernel,
}

/// A change in a path's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathEvent {
    /// The path became reachable.
    Up {
        /// Duration of the outage; `None` on first contact.
        after: Option<Duration>,
    },
    /// The path became unreachable.
    Down,
    /// The path MTU changed.
    Mtu {
        /// The previous MTU.
        from: u16,
        /// The new MTU.
        to: u16,
        /// The source of the change.
        cause: Cause,
    },
}

/// The status of a path.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PathReport {
    /// Reachability.
    pub state: PathState,
    /// Time of the last state change.
    pub since: Instant,
    /// Smoothed round-trip time.
    pub rtt: Option<Duration>,
    /// Loss ratio over the last 32 beats or fewer, from 0.0 to 1.0.
    pub loss: Option<f32>,
    /// Longest outer IP packet towards the node.
    pub mtu: u16,
    /// The lesser MTU of both ends' interfaces.
    pub max: u16,
    /// The inner MTU of the reverse direction, as reported by the peer.
    pub back: Option<u16>,
}

/// The state of one path.
#[derive(Debug)]
pub struct PathProbe {
    /// Length of the shortest probe.
    small: u16,
    max: u16,
    /// The kernel's path MTU, if below `max`.
    kernel: Option<u16>,
    mtu: u16,
    state: PathState,
    since: Instant,
    is_active: bool,
    active_pause: Duration,
    idle_pause: Duration,
    /// Whether a probe was ever sent.
    has_begun: bool,
    /// `None` for a node that does not support probes.
    next_beat: Option<Instant>,
    beat: Option<Sent>,
    search: Option<Search>,
    raise_at: Option<Instant>,
    raise_pause: Duration,
    outbox: VecDeque<Outgoing>,
    sent: VecDeque<Sent>,
    rtt: Rtt,
    losses: Losses,
    back: Option<u16>,
    findings: VecDeque<PathEvent>,
}

/// A probe that is to be sent.
#[derive(Debug, Clone, Copy)]
struct Outgoing {
    size: u16,
    is_beat: bool,
}

/// A probe that was sent.
#[derive(Debug, Clone, Copy)]
struct Sent {
    nonce: u64,
    size: u16,
    at: Instant,
}

/// An MTU search. `low` is the largest confirmed size and `lost` the smallest failed one.
#[derive(Debug)]
struct Search {
    /// Start of the current period without replies.
    silent_since: Instant,
    low: Option<u16>,
    lost: u32,
    top: u16,
    candidates: Vec<Candidate>,
    attempt: u8,
    next_at: Instant,
    /// Set if a probe of this round could not be sent, which makes losses inconclusive.
    is_inconclusive: bool,
}

#[derive(Debug, Clone, Copy)]
struct Candidate {
    size: u16,
    is_answered: bool,
}

impl PathProbe {
    /// Creates an untested path whose MTU is assumed to be `max`, the lower of both interface MTUs.
    /// `small` is the minimum probe size. The first probe is sent at `first`; `None` disables
    /// probing.
    pub fn new(
        small: u16,
        max: u16,
        idle_pause: Duration,
        now: Instant,
        first: Option<Instant>,
    ) -> Self {
        Self {
            small,
            max,
            kernel: None,
            mtu: max,
            state: PathState::Untested,
            since: now,
            is_active: false,
            active_pause: BEAT,
            idle_pause,
            has_begun: false,
            next_beat: first,
            beat: None,
            search: None,
            raise_at: None,
            raise_pause: RAISE_MIN,
            outbox: VecDeque::new(),
            sent: VecDeque::new(),
            rtt: Rtt::default(),
            losses: Losses::default(),
            back: None,
            findings: VecDeque::new(),
        }
    }

    /// Returns the path's status.
    pub fn report(&self) -> PathReport {
        PathReport {
            state: self.state,
            since: self.since,
            rtt: self.rtt.smoothed,
            loss: self.losses.ratio(),
            mtu: self.mtu,
            max: self.max,
            back: self.back,
        }
    }

    /// Longest outer IP packet towards the node.
    pub fn mtu(&self) -> u16 {
        self.mtu
    }

    /// Returns whether the kernel's path MTU is below both interface MTUs. The kernel's entry
    /// expires silently.
    pub fn is_narrow_by_kernel(&self) -> bool {
        self.kernel.is_some()
    }

    /// Updates the lower of both interface MTUs.
    pub fn set_max(&mut self, max: u16, now: Instant) {
        if max == self.max {
            return;
        }
        let was_narrow = self.mtu < self.ceiling();
        self.max = max;
        let ceiling = self.ceiling();
        if !was_narrow || self.mtu > ceiling {
            self.mtu = ceiling;
        }
        self.restart(now);
    }

    /// Sets whether the path has traffic.
    pub fn set_active(&mut self, is_active: bool, now: Instant) {
        if is_active && !self.is_active && self.has_begun {
            self.beat_by(now);
        }
        self.is_active = is_active;
    }

    /// Sets the beat interval with traffic: [`BEAT`], or longer if very many paths are active.
    pub fn set_active_pause(&mut self, active_pause: Duration) {
        self.active_pause = active_pause;
    }

    /// Sets the beat interval without traffic.
    pub fn set_idle_pause(&mut self, idle_pause: Duration) {
        self.idle_pause = idle_pause;
    }

    /// Applies the kernel's path MTU: the route MTU, or a lower value reported by a router.
    pub fn handle_kernel(&mut self, mtu: u16, now: Instant) {
        let kernel = (mtu < self.max).then_some(mtu.max(UNDERLAY_MTU_MIN));
        if kernel == self.kernel {
            return;
        }
        self.kernel = kernel;
        let ceiling = self.ceiling();
        if ceiling < self.mtu || self.next_beat.is_none() {
            self.set_mtu(ceiling, Cause::Kernel);
        }
        self.restart(now);
    }

    /// Restarts probing, at the current MTU or above it.
    fn restart(&mut self, now: Instant) {
        self.search = None;
        self.beat = None;
        self.outbox.clear();
        if self.has_begun {
            self.beat_by(now);
        }
        self.raise_pause = RAISE_MIN;
        self.raise_at = (self.mtu < self.ceiling()).then_some(now);
    }

    /// Handles expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        while self.sent.front().is_some_and(|sent| sent.at + LATE_MAX <= now) {
            self.sent.pop_front();
        }
        if let Some(search) = &self.search {
            if search.next_at <= now {
                self.continue_search(now);
            }
        } else if let Some(beat) = self.beat {
            if beat.at + self.rtt.timeout() <= now {
                self.lose_beat(now);
            }
        } else if self.state == PathState::Up && self.raise_at.is_some_and(|at| at <= now) {
            self.raise_at = None;
            self.search(Some(self.mtu), self.ceiling(), now);
        } else if self.next_beat.is_some_and(|at| at <= now) && self.outbox.is_empty() {
            self.outbox.push_back(Outgoing { size: self.beat_size(), is_beat: true });
        }
    }

    /// Returns the deadline for the next [`PathProbe::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        if let Some(search) = &self.search {
            return Some(search.next_at);
        }
        if let Some(beat) = &self.beat {
            return Some(beat.at + self.rtt.timeout());
        }
        let raise_at = self.raise_at.filter(|_| self.state == PathState::Up);
        raise_at.into_iter().chain(self.next_beat).min()
    }

    /// Returns the size of the next probe to send, and calls `nonce` for its nonce.
    pub fn poll_transmit(&mut self, nonce: impl FnOnce() -> u64, now: Instant) -> Option<u16> {
        let Outgoing { size, is_beat } = self.outbox.pop_front()?;
        let sent = Sent { nonce: nonce(), size, at: now };
        if self.sent.len() == SENT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back(sent);
        if is_beat {
            let mut pause = self.beat_pause();
            if !self.has_begun {
                // Jitter keeps nodes discovered together from being probed in lockstep.
                let part = u16::try_from(sent.nonce >> 48).unwrap_or(u16::MAX);
                pause = pause * u32::from(part) / u32::from(u16::MAX);
            }
            self.has_begun = true;
            self.beat = Some(sent);
            self.next_beat = Some(now + pause);
        }
        Some(size)
    }

    /// Records that a probe could not be sent, so that it does not count as lost.
    pub fn handle_unsent(&mut self, nonce: u64, now: Instant) {
        self.sent.retain(|sent| sent.nonce != nonce);
        if self.beat.is_some_and(|beat| beat.nonce == nonce) {
            self.beat = None;
            self.next_beat = Some(now + UNSENT_PAUSE);
        }
        if let Some(search) = &mut self.search {
            search.is_inconclusive = true;
        }
    }

    /// Handles a reply received `at` from a peer whose MTU is `back`. Returns whether it matches an
    /// outstanding probe.
    pub fn handle_reply(&mut self, nonce: u64, back: u16, at: Instant) -> bool {
        let Some(ix) = self.sent.iter().position(|sent| sent.nonce == nonce) else {
            return false;
        };
        let Some(Sent { size, at: sent_at, .. }) = self.sent.remove(ix) else {
            return false;
        };
        self.rtt.sample(at.saturating_duration_since(sent_at));
        self.back = Some(back);
        if self.beat.is_some_and(|beat| beat.nonce == nonce) {
            self.beat = None;
            self.losses.push(false);
        }
        let was = self.state;
        if was != PathState::Up {
            let after = match was {
                PathState::Down => Some(at.saturating_duration_since(self.since)),
                PathState::Untested | PathState::Up => None,
            };
            self.enter(PathState::Up, at);
            self.findings.push_back(PathEvent::Up { after });
        }
        if self.search.is_some() {
            self.note_answer(size, at);
        } else if was == PathState::Down {
            self.next_beat = Some(at + self.beat_pause());
            self.search(Some(size), self.ceiling(), at);
        } else if size > self.mtu && size <= self.ceiling() {
            // A late reply still confirms this size.
            self.set_mtu(size, Cause::Probes);
            self.raise_at = (size < self.ceiling()).then_some(at);
        }
        true
    }

    /// Returns the oldest pending event.
    pub fn poll_finding(&mut self) -> Option<PathEvent> {
        self.findings.pop_front()
    }

    fn ceiling(&self) -> u16 {
        self.kernel.map_or(self.max, |kernel| kernel.min(self.max))
    }

    fn beat_size(&self) -> u16 {
        match self.state {
            PathState::Untested | PathState::Up => self.mtu,
            PathState::Down => self.small,
        }
    }

    fn beat_pause(&self) -> Duration {
        match (self.is_active, self.state) {
            (true, _) => self.active_pause,
            (false, PathState::Down) => DOWN_BEAT,
            (false, PathState::Untested | PathState::Up) => self.idle_pause,
        }
    }

    fn beat_by(&mut self, now: Instant) {
        self.next_beat = self.next_beat.map(|at| at.min(now));
    }

    fn lose_beat(&mut self, now: Instant) {
        let Some(beat) = self.beat.take() else { return };
        self.losses.push(true);
        if self.state == PathState::Down {
            return;
        }
        self.search(None, self.mtu, now);
        if let Some(search) = &mut self.search {
            search.silent_since = beat.at;
        }
    }

    /// Starts an MTU search up to `top`. `low` is an already confirmed size.
    fn search(&mut self, low: Option<u16>, top: u16, now: Instant) {
        if low.is_some_and(|low| low >= top) {
            return self.finish(top, now);
        }
        self.search = Some(Search {
            silent_since: now,
            low,
            lost: u32::from(top) + 1,
            top,
            candidates: Vec::new(),
            attempt: 0,
            next_at: now,
            is_inconclusive: false,
        });
        self.open_round(now);
    }

    fn open_round(&mut self, now: Instant) {
        if let Some(search) = &mut self.search {
            search.candidates = search.lengths(self.small);
            search.attempt = 0;
            search.is_inconclusive = false;
        }
        self.attempt(now);
    }

    /// Queues the round's unanswered probes.
    fn attempt(&mut self, now: Instant) {
        let timeout = self.rtt.timeout();
        let Some(search) = &mut self.search else { return };
        search.attempt += 1;
        search.next_at = now + timeout;
        self.outbox.clear();
        let open = search.candidates.iter().filter(|candidate| !candidate.is_answered);
        self.outbox.extend(open.map(|candidate| Outgoing { size: candidate.size, is_beat: false }));
    }

    fn continue_search(&mut self, now: Instant) {
        let Some(search) = &mut self.search else { return };
        if search.attempt < ATTEMPTS {
            return self.attempt(now);
        }
        let answered = search.candidates.iter().filter(|candidate| candidate.is_answered);
        let Some(best) = answered.map(|candidate| candidate.size).max() else {
            if search.low.take().is_some() {
                // Even the confirmed size now fails, so restart the search.
                search.lost = u32::from(search.top) + 1;
                search.silent_since = now;
            } else if now.saturating_duration_since(search.silent_since) >= DOWN_AFTER {
                return self.go_down(now);
            }
            return self.open_round(now);
        };
        let low = search.low.map_or(best, |low| low.max(best));
        search.low = Some(low);
        if !search.is_inconclusive {
            let lost = search.candidates.iter().map(|candidate| candidate.size);
            let lost = lost.filter(|size| *size > low).min();
            search.lost = lost.map_or(search.lost, |lost| search.lost.min(lost.into()));
        }
        if low < UNDERLAY_MTU_MIN && search.lost <= UNDERLAY_MTU_MIN.into() {
            self.finish(UNDERLAY_MTU_MIN, now);
        } else if search.lost <= u32::from(low) + 1 {
            self.finish(low, now);
        } else {
            self.open_round(now);
        }
    }

    /// Confirms `size` and all smaller sizes.
    fn note_answer(&mut self, size: u16, at: Instant) {
        let Some(search) = &mut self.search else { return };
        for candidate in &mut search.candidates {
            candidate.is_answered |= candidate.size <= size;
        }
        search.low = search.low.map(|low| low.max(size));
        if size >= search.top {
            let top = search.top;
            self.finish(top, at);
        }
    }

    /// Ends the search with `size` as the path MTU.
    fn finish(&mut self, size: u16, now: Instant) {
        let was = self.mtu;
        let looked_higher = self.search.take().is_none_or(|search| search.top > was);
        self.outbox.clear();
        self.set_mtu(size, Cause::Probes);
        self.next_beat = Some(now + self.beat_pause());
        if size == self.ceiling() {
            self.raise_pause = RAISE_MIN;
            self.raise_at = None;
        } else if size != was {
            self.raise_pause = RAISE_MIN;
            self.raise_at = Some(now + self.raise_pause);
        } else if looked_higher {
            self.raise_pause = (self.raise_pause * 2).min(RAISE_MAX);
            self.raise_at = Some(now + self.raise_pause);
        }
    }

    fn go_down(&mut self, now: Instant) {
        self.search = None;
        self.outbox.clear();
        self.enter(PathState::Down, now);
        self.findings.push_back(PathEvent::Down);
        self.next_beat = Some(now + self.beat_pause());
    }

    fn enter(&mut self, state: PathState, now: Instant) {
        self.state = state;
        self.since = now;
    }

    fn set_mtu(&mut self, mtu: u16, cause: Cause) {
        if mtu != self.mtu {
            self.findings.push_back(PathEvent::Mtu { from: self.mtu, to: mtu, cause });
            self.mtu = mtu;
        }
    }
}

impl Search {
    /// Returns the sizes for the next round: `top`, the confirmed or minimum size, and evenly spaced
    /// sizes up to the smallest failed one. A slow link drops the end of a burst, so `top` comes first.
    fn lengths(&self, small: u16) -> Vec<Candidate> {
        let floor = UNDERLAY_MTU_MIN.min(self.top);
        let low = self.low.unwrap_or(0).max(floor);
        let gap = self.lost.saturating_sub(low.into());
        let between = (1..=SPLITS).map(|way| u32::from(low) + gap * way / (SPLITS + 1));
        let between = between.filter(|size| *size > low.into() && *size < self.lost);
        let between = between.filter_map(|size| u16::try_from(size).ok());
        let floor = self.low.is_none_or(|low| low < floor).then_some(floor);
        let anchor = self.low.unwrap_or(small);
        let mut sizes: Vec<u16> =
            [anchor].into_iter().chain(floor).chain(between).chain([self.top]).collect();
        sizes.sort_unstable();
        sizes.dedup();
        sizes.rotate_right(1);
        sizes.into_iter().map(|size| Candidate { size, is_answered: false }).collect()
    }
}

/// The round-trip time, smoothed (RFC 6298 §2).
#[derive(Debug, Default)]
struct Rtt {
    smoothed: Option<Duration>,
    variation: Duration,
}

impl Rtt {
    fn sample(&mut self, rtt: Duration) {
        match self.smoothed {
            None => {
                self.smoothed = Some(rtt);
                self.variation = rtt / 2;
            }
            Some(smoothed) => {
                self.variation = (self.variation * 3 + smoothed.abs_diff(rtt)) / 4;
                self.smoothed = Some((smoothed * 7 + rtt) / 8);
            }
        }
    }

    fn timeout(&self) -> Duration {
        self.smoothed.map_or(TIMEOUT_FIRST, |smoothed| {
            (smoothed + self.variation * 4).clamp(TIMEOUT_MIN, TIMEOUT_MAX)
        })
    }
}

/// History of recent beats, with a set bit for each loss.
#[derive(Debug, Default)]
struct Losses {
    bits: u32,
    count: u8,
}

impl Losses {
    fn push(&mut self, is_lost: bool) {
        self.bits = self.bits << 1 | u32::from(is_lost);
        self.count = (self.count + 1).min(32);
    }

    fn ratio(&self) -> Option<f32> {
        let lost = u8::try_from(self.bits.count_ones()).unwrap_or(u8::MAX);
        (self.count > 0).then(|| f32::from(lost) / f32::from(self.count))
    }
}

#[cfg(test)]
mod tests;
