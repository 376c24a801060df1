//! The thread that maintains the kernel's cache and the marks.

use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use vswitch::flows::FlowTable;

use super::cache::{Cache, Update};
use super::observer::Observer;

/// Interval for copying counters to the switch's flows.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the cost of the checks that removed flows cause.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL: Duration = Duration::from_secs(8);
/// Delay after a batch of requests, which bounds the cost of flows that cannot be cached.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// How long a stopping daemon waits for the thread. After that, its heartbeat has expired anyway.
const FLUSH_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct CacheThread {
    link: Arc<Link>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Link {
    mailbox: Mutex<Mailbox>,
    observer: Arc<Observer>,
}

#[derive(Debug, Default)]
struct Mailbox {
    update: Option<Update>,
    /// Is notified once `update` and all earlier ones are applied.
    flushed: Option<Sender<()>>,
    is_stopping: bool,
    flows: usize,
    error: Option<String>,
    /// Why the latest check of the cache failed.
    check_error: Option<String>,
}

impl Link {
    fn lock(&self) -> MutexGuard<'_, Mailbox> {
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, change: impl FnOnce(&mut Mailbox)) -> Result<()> {
        change(&mut self.lock());
        rustix::io::write(self.observer.wake(), &1_u64.to_ne_bytes())?;
        Ok(())
    }
}

impl CacheThread {
    pub(super) fn start(
        cache: Cache,
        observer: Arc<Observer>,
        flows: Arc<FlowTable>,
    ) -> Result<Self> {
        let link = Arc::new(Link { mailbox: Mutex::default(), observer });
        let worker = Worker { link: Arc::clone(&link), cache, flows };
        let thread = thread::Builder::new().name("weft-cache".to_owned()).spawn(|| worker.run())?;
        Ok(Self { link, thread: Some(thread) })
    }

    /// Has everything in the cache checked against the new view.
    pub(super) fn publish(&self, update: Update) -> Result<()> {
        self.link.send(|mailbox| mailbox.update = Some(update))
    }

    /// Waits until the kernel has everything that was published.
    pub(super) fn flush(&self) -> Result<()> {
        let (flushed, done) = mpsc::channel();
        self.link.send(|mailbox| mailbox.flushed = Some(flushed))?;
        done.recv_timeout(FLUSH_MAX).context("the kernel's cache lacks the latest changes")
    }

    /// Removes the marks of all flows that the kernel has by now.
    pub(super) fn remove_stale_marks(&self, flows: &FlowTable) {
        let Observer { connections, marks, .. } = &*self.link.observer;
        connections.catch_up(flows, Instant::now());
        // Each sweep clears one half.
        marks.sweep(flows);
        marks.sweep(flows);
    }

    /// Number of cached flows.
    pub(super) fn flows(&self) -> usize {
        self.link.lock().flows
    }

    pub(super) fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Fails if a map operation has failed since the last call, or while the cache is incomplete.
    pub(super) fn take_error(&self) -> Result<()> {
        let mut mailbox = self.link.lock();
        let Some(error) = mailbox.error.take().or_else(|| mailbox.check_error.clone()) else {
            return Ok(());
        };
        bail!("cannot update the kernel's cache: {error}")
    }
}

impl Drop for CacheThread {
    fn drop(&mut self) {
        let is_stopping = self.link.send(|mailbox| mailbox.is_stopping = true).is_ok();
        if !is_stopping || self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::warn!("the flow cache thread did not stop cleanly");
        }
    }
}

struct Worker {
    link: Arc<Link>,
    cache: Cache,
    flows: Arc<FlowTable>,
}

impl Worker {
    fn run(mut self) {
        let mut last_check = Instant::now();
        let (mut next_check, mut next_sweep) = (Instant::now(), Instant::now() + SWEEP_INTERVAL);
        loop {
            let mut mailbox = self.link.lock();
            if mailbox.is_stopping {
                return;
            }
            let (fresh, now) = (mailbox.update.take(), Instant::now());
            let flushed = mailbox.flushed.take();
            drop(mailbox);
            if self.link.observer.has_removal() {
                next_check = next_check.min(last_check + CHECK_INTERVAL_MIN);
            }
            let mut result = Ok(());
            if fresh.is_some() || now >= next_check {
                (last_check, next_check) = (now, now + CHECK_INTERVAL);
                if let Some(update) = fresh {
                    self.cache.set(update, &self.flows, now);
                }
                result = self.cache.check(&self.flows, now);
                self.link.lock().check_error =
                    result.as_ref().err().map(|error| format!("{error:#}"));
            }
            if let Some(flushed) = flushed {
                let _stopped_waiting = flushed.send(());
            }
            let served = self.cache.serve_requests(&self.flows, now);
            if now >= next_sweep && self.cache.current.is_some() {
                next_sweep = now + SWEEP_INTERVAL;
                self.link.observer.marks.sweep(&self.flows);
            }
            self.link.lock().flows = self.cache.connections.len();
            let waited = match served {
                Ok(false) => self.wait(next_check.saturating_duration_since(now), true),
                Ok(true) | Err(_) => self.wait(BATCH_DELAY, false),
            };
            if let Err(error) = result.and(served).and(waited) {
                self.link.lock().error = Some(format!("{error:#}"));
            }
        }
    }

    /// Waits for a message, and optionally for a request.
    fn wait(&self, limit: Duration, for_requests: bool) -> Result<()> {
        let fds = [self.link.observer.wake(), self.cache.requests()];
        let mut fds = fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        let polled =
            poll(&mut fds[..1 + usize::from(for_requests)], Some(&Timespec::try_from(limit)?));
        match polled.and_then(|_| rustix::io::read(self.link.observer.wake(), &mut [0; 8])) {
            Ok(_) | Err(Errno::INTR | Errno::AGAIN) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
