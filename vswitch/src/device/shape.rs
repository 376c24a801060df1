//! Per-port rate limiting in each direction, using token buckets around the source and sinks.
//!
//! ```text
//!   from the pod:  tap ─► not read while the bucket is empty (backpressure) ─► switch
//!   to the pod:    switch ─► bucket ─► tap
//!                              └─► 100 ms queue, dropping on overflow ─► tap
//! ```
//!
//! A bucket may be overdrawn by one batch, after which traffic waits for it to refill. This lets
//! GSO frames pass unsegmented while keeping the average rate exact. Rates count IP packet bytes
//! ([`cost`]).
//!
//! A limited port takes a short lock per frame, shared by its source and sinks. Unlimited ports are
//! not wrapped.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use crate::frame::{Batch, Frame, Gso, GsoKind, Meta};
use crate::port::{Context, PortIx, Sink, Source};
use crate::verdict::Reason;
use crate::wire::{ETHERNET_LEN, ipv4, ipv6, udp};

/// Minimum rate in bits per second. At lower rates a single GSO frame would take minutes.
pub const RATE_MIN_BPS: u64 = 8_000;

/// Maximum rate in bits per second, well above a port's capacity.
pub const RATE_MAX_BPS: u64 = 1_000_000_000_000;

/// Maximum burst, as time at the configured rate. A longer burst would hide the limit from
/// measurements.
const BURST_MAX: Duration = Duration::from_secs(1);

/// Default burst.
const BURST_DEFAULT: Duration = Duration::from_millis(10);

/// Minimum burst. A worker that wakes late must be able to catch up, or the rate is not reached.
const BURST_MIN: Duration = Duration::from_millis(5);

/// Maximum timer lateness that the bucket compensates for.
const LATE_MAX: Duration = Duration::from_millis(50);

/// Minimum wait, so that small packets are released in groups.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Length of the queue to the pod, as time at the configured rate. It is clamped between two GSO
/// frames and a per-port memory limit.
const QUEUE: Duration = Duration::from_millis(100);
const QUEUE_LEN_MIN: u64 = 128 << 10;
const QUEUE_LEN_MAX: u64 = 4 << 20;

/// How long port removal waits for the queue to drain. A worker that takes longer is stuck.
const RELEASE_MAX: Duration = Duration::from_millis(100);

/// Retry delay when no buffer is available for a queued frame.
const BUFFER_WAIT: Duration = Duration::from_millis(1);

/// A rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// Bits per second, from [`RATE_MIN_BPS`] to [`RATE_MAX_BPS`].
    pub rate_bps: u64,
    /// Burst size in bits, clamped to between 5 ms and 1 s at the rate. 0 selects 10 ms.
    pub burst_bits: u64,
}

/// The limits of a port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// To the pod (`ingress` in CNI and Kubernetes).
    pub to_pod: Option<Rate>,
    /// From the pod (`egress`).
    pub from_pod: Option<Rate>,
}

impl Limits {
    /// Whether both directions are unlimited.
    pub fn is_none(&self) -> bool {
        self.to_pod.is_none() && self.from_pod.is_none()
    }
}

/// A port's rate limiter, shared by its source, its sinks and the control plane.
#[derive(Debug, Clone)]
pub struct Shaper(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Fires when a bucket has refilled.
    timer: OwnedFd,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    limits: Limits,
    to_pod: Option<Bucket>,
    from_pod: Option<Bucket>,
    queue: VecDeque<Queued>,
    /// Bytes in the queue.
    queued_len: u64,
    /// Queue buffers kept for reuse.
    spare: Vec<Vec<u8>>,
}

/// A queued frame.
#[derive(Debug)]
struct Queued {
    meta: Meta,
    data: Vec<u8>,
}

impl Shaper {
    /// Creates a rate limiter for one port.
    ///
    /// # Errors
    /// If the timer cannot be created.
    pub fn new(limits: Limits) -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let state = State {
            limits,
            to_pod: None,
            from_pod: None,
            queue: VecDeque::new(),
            queued_len: 0,
            spare: Vec::new(),
        };
        let shaper = Self(Arc::new(Shared { timer, state: Mutex::new(state) }));
        shaper.set(limits)?;
        Ok(shaper)
    }

    /// Applies new limits immediately.
    ///
    /// # Errors
    /// When the timer cannot be set.
    pub fn set(&self, limits: Limits) -> io::Result<()> {
        let now = Instant::now();
        let mut state = self.0.lock();
        state.limits = limits;
        state.to_pod = limits.to_pod.map(|rate| Bucket::new(rate, now));
        state.from_pod = limits.from_pod.map(|rate| Bucket::new(rate, now));
        drop(state);
        // Re-evaluate queued frames under the new limits.
        self.0.wake_in(Duration::ZERO)
    }

    /// The active limits.
    pub fn limits(&self) -> Limits {
        self.0.lock().limits
    }

    /// Removes the limits and waits briefly for the worker to drain the queue.
    ///
    /// # Errors
    /// When the timer cannot be set.
    pub fn release(&self) -> io::Result<()> {
        self.set(Limits::default())?;
        let deadline = Instant::now() + RELEASE_MAX;
        while !self.0.lock().queue.is_empty() && Instant::now() < deadline {
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Returns the receiving half, which reads from `inner` at the allowed rate and writes queued
    /// frames to `writer`.
    ///
    /// # Errors
    /// If the device and the timer cannot be registered with epoll.
    pub fn source(
        &self,
        inner: Box<dyn Source>,
        writer: Box<dyn Sink>,
    ) -> io::Result<impl Source + use<>> {
        let events = epoll::create(CreateFlags::CLOEXEC)?;
        epoll::add(&events, inner.fd(), EventData::new_u64(0), EventFlags::IN)?;
        epoll::add(&events, self.0.timer.as_fd(), EventData::new_u64(1), EventFlags::IN)?;
        let shared = Arc::clone(&self.0);
        Ok(ShapedSource { shared, events, inner, writer, is_paused: false })
    }

    /// A sending half.
    pub fn sink(&self, port: PortIx, inner: Box<dyn Sink>) -> impl Sink + use<> {
        ShapedSink { shared: Arc::clone(&self.0), port, inner }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No panic can leave the state partly updated.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_in(&self, wait: Duration) -> io::Result<()> {
        // Zero would stop the timer.
        let wait = wait.max(Duration::from_nanos(1));
        let it_value =
            Timespec { tv_sec: wait.as_secs().cast_signed(), tv_nsec: wait.subsec_nanos().into() };
        let it_interval = Timespec { tv_sec: 0, tv_nsec: 0 };
        let spec = Itimerspec { it_interval, it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &spec)?;
        Ok(())
    }

    fn clear_timer(&self) -> io::Result<()> {
        match rustix::io::read(&self.timer, &mut [0; 8]) {
            Ok(_) | Err(Errno::AGAIN | Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(Debug)]
struct ShapedSource {
    shared: Arc<Shared>,
    /// Epoll set with the timer and, unless paused, the device.
    events: OwnedFd,
    inner: Box<dyn Source>,
    writer: Box<dyn Sink>,
    /// Whether polling of the device is paused.
    is_paused: bool,
}

impl Source for ShapedSource {
    fn fd(&self) -> BorrowedFd<'_> {
        self.events.as_fd()
    }

    fn receive(&mut self, context: &mut Context<'_>, batch: &mut Batch) -> io::Result<()> {
        let now = Instant::now();
        self.shared.clear_timer()?;
        let first = batch.len();
        let drained = self.drain(context, now);
        let mut wait = self.shared.lock().from_pod.as_mut().and_then(|bucket| bucket.wait(now));
        let mut received = Ok(());
        if wait.is_none() {
            received = self.inner.receive(context, batch);
            let len = batch[first..].iter().map(|frame| cost(&frame.meta, frame.data())).sum();
            wait = self.shared.lock().from_pod.as_mut().and_then(|bucket| {
                bucket.take(len);
                bucket.wait(now)
            });
        }
        self.pause(wait.is_some())?;
        // Hold the lock so as not to overwrite the timer of a sink that has just queued a frame.
        let state = self.shared.lock();
        let queued = (!state.queue.is_empty()).then(|| drained.unwrap_or(Duration::ZERO));
        if let Some(wait) = wait.into_iter().chain(queued).min() {
            self.shared.wake_in(wait)?;
        }
        drop(state);
        received
    }

    fn check(&self) -> io::Result<()> {
        self.inner.check()
    }

    fn pending(&self) -> bool {
        !self.is_paused && self.inner.pending()
    }
}

impl ShapedSource {
    /// Writes queued frames as the bucket allows. Returns the delay until more can be written.
    fn drain(&mut self, context: &mut Context<'_>, now: Instant) -> Option<Duration> {
        // Hold the lock throughout, so that new frames cannot overtake queued ones.
        let mut state = self.shared.lock();
        let mut wait = None;
        while !state.queue.is_empty() {
            wait = state.to_pod.as_mut().and_then(|bucket| bucket.wait(now));
            if wait.is_some() {
                break;
            }
            let Some(mut frame) = context.pool.take() else {
                wait = Some(BUFFER_WAIT);
                break;
            };
            let Some(Queued { meta, data }) = state.queue.pop_front() else { break };
            state.queued_len -= data.len() as u64;
            // All frames have the same capacity.
            let fits = frame.append(&data);
            debug_assert!(fits, "queued data came from a frame");
            frame.meta = meta;
            if let Some(bucket) = &mut state.to_pod {
                bucket.take(cost(&meta, &data));
            }
            state.spare.push(data);
            self.writer.send(context, frame);
        }
        self.writer.flush(context);
        if state.queue.is_empty() {
            state.spare.clear();
        }
        wait
    }

    /// Pauses or resumes polling of the device.
    fn pause(&mut self, pause: bool) -> io::Result<()> {
        if pause != self.is_paused {
            let flags = if pause { EventFlags::empty() } else { EventFlags::IN };
            epoll::modify(&self.events, self.inner.fd(), EventData::new_u64(0), flags)?;
            self.is_paused = pause;
        }
        Ok(())
    }
}

#[derive(Debug)]
struct ShapedSink {
    shared: Arc<Shared>,
    port: PortIx,
    inner: Box<dyn Sink>,
}

impl Sink for ShapedSink {
    fn send(&mut self, context: &mut Context<'_>, frame: Frame) {
        let mut state = self.shared.lock();
        let len = frame.len() as u64;
        let passes = state.queue.is_empty()
            && state.to_pod.as_mut().is_none_or(|bucket| {
                let may_pass = bucket.wait(Instant::now()).is_none();
                if may_pass {
                    bucket.take(cost(&frame.meta, frame.data()));
                }
                may_pass
            });
        if passes {
            drop(state);
            return self.inner.send(context, frame);
        }
        let room = state.to_pod.as_ref().map_or(QUEUE_LEN_MAX, Bucket::queue_len);
        if state.queued_len + len > room {
            drop(state);
            return context.finish_dropped(self.port, Reason::RateLimit, frame);
        }
        let was_empty = state.queue.is_empty();
        let mut data = state.spare.pop().unwrap_or_default();
        data.clear();
        data.extend_from_slice(frame.data());
        state.queue.push_back(Queued { meta: frame.meta, data });
        state.queued_len += len;
        // The source computes the actual delay. If setting the timer fails, the next frame triggers
        // the drain.
        if was_empty && let Err(error) = self.shared.wake_in(Duration::ZERO) {
            debug_assert!(false, "cannot set the timer: {error}");
        }
        drop(state);
        context.pool.put(frame);
    }

    fn flush(&mut self, context: &mut Context<'_>) {
        self.inner.flush(context);
    }
}

/// Returns a frame's cost in tokens: its IP bytes, without the Ethernet header. A UDP GSO frame is
/// charged one set of headers per datagram. A TCP GSO frame is charged only one, so a stream's rate
/// does not depend on its segment size.
fn cost(meta: &Meta, data: &[u8]) -> u64 {
    let ip_len = match data.get(ETHERNET_LEN).map(|byte| byte >> 4) {
        Some(6) => ipv6::HEADER_LEN,
        Some(_) | None => ipv4::HEADER_LEN,
    };
    let more = match meta.gso {
        Some(Gso { kind: GsoKind::Udp, segments, .. }) => u64::from(segments.saturating_sub(1)),
        Some(Gso { kind: GsoKind::Tcp4 | GsoKind::Tcp6, .. }) | None => 0,
    };
    data.len().saturating_sub(ETHERNET_LEN) as u64 + more * (ip_len + udp::HEADER_LEN) as u64
}

/// A token bucket that may be overdrawn: any amount can be taken while the level is not negative.
#[derive(Debug, Clone, PartialEq)]
struct Bucket {
    bytes_per_s: f64,
    burst: f64,
    /// Negative while it is overdrawn.
    level: f64,
    filled: Instant,
    /// Whether the last check returned a delay. If so, tokens may accrue beyond the burst size, so
    /// that a late wake-up loses none. The burst cap is meant for idle senders.
    is_awaited: bool,
}

impl Bucket {
    #[allow(clippy::cast_precision_loss)] // Rates and bursts are far below 2^52.
    fn new(rate: Rate, now: Instant) -> Self {
        let bytes_per_s = rate.rate_bps.clamp(RATE_MIN_BPS, RATE_MAX_BPS) as f64 / 8.0;
        let burst = match rate.burst_bits {
            0 => bytes_per_s * BURST_DEFAULT.as_secs_f64(),
            bits => {
                let [min, max] =
                    [BURST_MIN, BURST_MAX].map(|time| bytes_per_s * time.as_secs_f64());
                (bits as f64 / 8.0).clamp(min, max)
            }
        };
        Self { bytes_per_s, burst, level: burst, filled: now, is_awaited: false }
    }

    /// Returns the delay until traffic may pass, or `None` if it may pass now.
    fn wait(&mut self, now: Instant) -> Option<Duration> {
        let since = now.saturating_duration_since(self.filled);
        let late = if self.is_awaited { self.bytes_per_s * LATE_MAX.as_secs_f64() } else { 0.0 };
        let level = self.level + since.as_secs_f64() * self.bytes_per_s;
        // Catch-up tokens are spent over several calls.
        let is_pause = !self.is_awaited && since >= BURST_MIN;
        let kept = if is_pause { self.level.min(self.burst) } else { self.level };
        self.level = level.min(self.burst.max(late)).max(kept);
        self.filled = self.filled.max(now);
        self.is_awaited = self.level < 0.0;
        let missing = || Duration::from_secs_f64(-self.level / self.bytes_per_s);
        self.is_awaited.then(|| missing().max(WAIT_MIN))
    }

    #[allow(clippy::cast_precision_loss)] // A batch is far below 2^52 bytes.
    fn take(&mut self, len: u64) {
        self.level -= len as f64;
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // Within the bounds.
    fn queue_len(&self) -> u64 {
        let len = self.bytes_per_s * QUEUE.as_secs_f64();
        (len as u64).clamp(QUEUE_LEN_MIN, QUEUE_LEN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(rate_bps: u64, burst_bits: u64, now: Instant) -> Bucket {
        Bucket::new(Rate { rate_bps, burst_bits }, now)
    }

    #[test]
    fn average_rate_is_exact_for_any_frame_size() {
        let start = Instant::now();
        for len in [64, 1500, 64 << 10] {
            let mut bucket = bucket(80_000_000, 800_000, start);
            let (mut now, mut passed) = (start, 0_u64);
            while now < start + Duration::from_secs(10) {
                match bucket.wait(now) {
                    Some(wait) => now += wait.max(Duration::from_nanos(100)),
                    None => {
                        bucket.take(len);
                        passed += len;
                    }
                }
            }
            // 10 MB/s, plus the 100 kB burst and the last frame.
            let expected = 100_000_000 + 100_000;
            assert!(passed.abs_diff(expected) <= len + 10_000, "{len}: {passed}");
        }
    }

    #[test]
    fn late_wakeup_keeps_tokens_and_idle_caps_at_burst() {
        let start = Instant::now();
        // A burst of 5 ms, and wake-ups that are 20 ms late.
        let mut bucket = bucket(80_000_000, 8, start);
        let (mut now, mut passed) = (start, 0_u64);
        while now < start + Duration::from_secs(10) {
            match bucket.wait(now) {
                Some(wait) => now += wait + Duration::from_millis(20),
                None => {
                    bucket.take(10_000);
                    passed += 10_000;
                }
            }
        }
        assert!(passed.abs_diff(100_000_000) <= 500_000, "{passed}");

        assert_eq!(bucket.wait(now), None);
        now += Duration::from_secs(1);
        assert_eq!(bucket.wait(now), None);
        assert!((bucket.level - 50_000.0).abs() < 1.0, "a burst: {}", bucket.level);
    }

    #[test]
    fn cost_counts_headers_per_datagram_but_once_for_tcp() {
        let frame = |version: u8, headers: usize, payload: usize| {
            let mut data = vec![0; 14 + headers + payload];
            data[14] = version << 4;
            data
        };
        let gso =
            |kind, segments| Meta { gso: Some(Gso { kind, size: 1200, segments }), ..Meta::EMPTY };
        for (version, headers) in [(4, 28), (6, 48)] {
            let alone = cost(&Meta::EMPTY, &frame(version, headers, 1200));
            assert_eq!(alone, headers as u64 + 1200);
            let together = cost(&gso(GsoKind::Udp, 10), &frame(version, headers, 12_000));
            assert_eq!(together, 10 * alone);
        }
        assert_eq!(cost(&gso(GsoKind::Tcp4, 10), &frame(4, 40, 12_000)), 12_040);
        assert_eq!(cost(&Meta::EMPTY, &[]), 0);
    }

    #[test]
    fn burst_is_clamped() {
        let now = Instant::now();
        let burst = |bits| bucket(8_000_000, bits, now).burst;
        assert!((burst(0) - 10_000.0).abs() < 1.0, "10 ms at the rate");
        assert!((burst(800_000) - 100_000.0).abs() < 1.0);
        assert!((burst(8) - 5_000.0).abs() < 1.0, "5 ms at the rate");
        // Container runtimes pass this value when no burst is configured.
        assert!((burst(2_147_483_647) - 1_000_000.0).abs() < 1.0, "one second");
    }

    #[test]
    fn queue_length_is_100_ms_and_clamped() {
        let now = Instant::now();
        assert_eq!(bucket(80_000_000, 0, now).queue_len(), 1_000_000);
        assert_eq!(bucket(1_000_000, 0, now).queue_len(), QUEUE_LEN_MIN);
        assert_eq!(bucket(10_000_000_000, 0, now).queue_len(), QUEUE_LEN_MAX);
    }

    #[test]
    fn bucket_does_not_refill_without_time_passing() {
        let now = Instant::now();
        let mut bucket = bucket(8_000_000, 0, now);
        bucket.take(1_010_000);
        assert_eq!(bucket.wait(now), Some(Duration::from_secs(1)));
        assert_eq!(bucket.wait(now), Some(Duration::from_secs(1)));
        assert_eq!(bucket.wait(now + Duration::from_secs(1)), None);
    }
}
