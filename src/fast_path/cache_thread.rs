//! The thread that maintains the flow map and the marks. Workers never wait for it.

use std::collections::HashSet;
use std::os::fd::AsFd as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use aya::maps::{MapData, RingBuf};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use vswitch::flows::{FlowTable, Tuple};
use zerocopy::FromBytes as _;

use super::abi::FlowKey;
use super::flows::{FlowCache, View};
use super::marks::Marks;

/// Interval for copying counters to the switch's flows.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the cost of the checks that removed flows cause.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL: Duration = Duration::from_secs(8);
/// Delay after a batch of requests, which bounds the cost of flows that cannot be cached.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of requests per batch, so that they do not delay a change of the tables.
const BATCH_MAX: usize = 2048;

#[derive(Debug)]
pub(super) struct CacheThread {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    mailbox: Mutex<Mailbox>,
    marks: Arc<Marks>,
}

#[derive(Debug, Default)]
struct Mailbox {
    view: Option<View>,
    is_stopping: bool,
    flows: usize,
    error: Option<String>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Mailbox> {
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, change: impl FnOnce(&mut Mailbox)) -> Result<()> {
        change(&mut self.lock());
        rustix::io::write(self.marks.wake(), &1_u64.to_ne_bytes())?;
        Ok(())
    }
}

impl CacheThread {
    pub(super) fn start(
        cache: FlowCache,
        requests: RingBuf<MapData>,
        marks: Arc<Marks>,
        flows: Arc<FlowTable>,
    ) -> Result<Self> {
        let shared = Arc::new(Shared { mailbox: Mutex::default(), marks });
        let worker = Worker { shared: Arc::clone(&shared), cache, requests, flows };
        let thread = thread::Builder::new().name("weft-cache".to_owned()).spawn(|| worker.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Has all flows checked against `view`.
    pub(super) fn publish(&self, view: View) -> Result<()> {
        self.shared.send(|mailbox| mailbox.view = Some(view))
    }

    /// Number of cached flows.
    pub(super) fn flows(&self) -> usize {
        self.shared.lock().flows
    }

    pub(super) fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Fails if a map operation has failed since the last call.
    pub(super) fn take_error(&self) -> Result<()> {
        let Some(error) = self.shared.lock().error.take() else { return Ok(()) };
        bail!("cannot update the flow map: {error}")
    }
}

impl Drop for CacheThread {
    fn drop(&mut self) {
        let is_stopping = self.shared.send(|mailbox| mailbox.is_stopping = true).is_ok();
        if !is_stopping || self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::warn!("the flow cache thread did not stop cleanly");
        }
    }
}

struct Worker {
    shared: Arc<Shared>,
    cache: FlowCache,
    requests: RingBuf<MapData>,
    flows: Arc<FlowTable>,
}

impl Worker {
    fn run(mut self) {
        let (mut view, mut sweeps, mut last_check) = (None, 0, Instant::now());
        let (mut next_check, mut next_sweep) = (Instant::now(), Instant::now() + SWEEP_INTERVAL);
        loop {
            let mut mailbox = self.shared.lock();
            if mailbox.is_stopping {
                return;
            }
            let (fresh, now) = (mailbox.view.take(), Instant::now());
            drop(mailbox);
            if self.shared.marks.has_removal() {
                next_check = next_check.min(last_check + CHECK_INTERVAL_MIN);
            }
            let is_due = fresh.is_some() || now >= next_check;
            view = fresh.or(view);
            let (requests, mut result) = (read_requests(&mut self.requests), Ok(()));
            if is_due {
                (last_check, next_check) = (now, now + CHECK_INTERVAL);
                self.shared.marks.clear_removal();
            }
            if let Some(view) = &view {
                if is_due {
                    result = self.cache.check(view, now);
                }
                for tuple in &requests {
                    let served = self.cache.request(view, tuple, now);
                    result = result.and(served);
                }
                if now >= next_sweep {
                    (next_sweep, sweeps) = (now + SWEEP_INTERVAL, sweeps + 1);
                    self.shared.marks.sweep(sweeps, &self.flows);
                }
            }
            self.shared.lock().flows = self.cache.len();
            let waited = match requests.is_empty() {
                true => self.wait(next_check.saturating_duration_since(now), true),
                false => self.wait(BATCH_DELAY, false),
            };
            if let Err(error) = result.and(waited) {
                self.shared.lock().error = Some(format!("{error:#}"));
            }
        }
    }

    /// Waits for a message, and optionally for a request.
    fn wait(&self, limit: Duration, for_requests: bool) -> Result<()> {
        let fds = [self.shared.marks.wake(), self.requests.as_fd()];
        let mut fds = fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        let polled =
            poll(&mut fds[..1 + usize::from(for_requests)], Some(&Timespec::try_from(limit)?));
        match polled.and_then(|_| rustix::io::read(self.shared.marks.wake(), &mut [0; 8])) {
            Ok(_) | Err(Errno::INTR | Errno::AGAIN) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the distinct tuples of the next batch of requests.
pub(super) fn read_requests(ring: &mut RingBuf<MapData>) -> HashSet<Tuple> {
    let keys = std::iter::from_fn(|| ring.next().map(|item| FlowKey::read_from_bytes(&item).ok()));
    keys.take(BATCH_MAX).flatten().map(|key| key.tuple()).collect()
}
