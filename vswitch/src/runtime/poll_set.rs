//! A worker's receive sources, which the primary worker may poll on its behalf. See
//! [`crate::runtime::load`].
//!
//! A worker holds the poll set's lock while it processes a batch, and flushes before sources are
//! handed over, so flows stay in order. The lock is only contended when ports change.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;

use crate::port::{PortIx, Source};

/// A worker with more sources than this does not hand them over, because that would take too long.
pub(crate) const HANDOVER_MAX: usize = 64;

/// The epoll token of a worker's eventfd.
pub(crate) const WAKE_TOKEN: u64 = u64::MAX;

/// Identifies the poll set and source of an epoll event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PollToken {
    pub(crate) poll_set: usize,
    pub(crate) slot: usize,
}

impl PollToken {
    pub(crate) fn decode(token: u64) -> Option<Self> {
        let [poll_set, slot] = [token >> 32, token & 0xffff_ffff].map(usize::try_from);
        (token != WAKE_TOKEN).then_some(Self { poll_set: poll_set.ok()?, slot: slot.ok()? })
    }

    fn encode(self) -> u64 {
        (self.poll_set as u64) << 32 | self.slot as u64
    }
}

/// A worker's sources, epoll instance and wake-up descriptor.
#[derive(Debug)]
pub(crate) struct PollSet {
    ix: usize,
    /// The epoll instance that the worker waits on.
    epoll: OwnedFd,
    wake: OwnedFd,
    sources: Mutex<Sources>,
    is_handed_over: AtomicBool,
    load: AtomicU8,
}

/// A worker's sources.
#[derive(Debug)]
pub(crate) struct Sources {
    slots: Vec<Option<Slot>>,
    /// The primary worker's poll set, while that worker polls these sources.
    primary: Option<Arc<PollSet>>,
}

/// One source.
#[derive(Debug)]
pub(crate) struct Slot {
    /// `None` for the tunnel.
    pub(crate) port: Option<PortIx>,
    pub(crate) source: Box<dyn Source>,
    /// Whether the last batch was large, which predicts the next one.
    pub(crate) is_bulky: bool,
}

impl PollSet {
    pub(crate) fn new(ix: usize) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        watch(&epoll, wake.as_fd(), WAKE_TOKEN)?;
        Ok(Self {
            ix,
            epoll,
            wake,
            sources: Mutex::new(Sources { slots: Vec::new(), primary: None }),
            is_handed_over: AtomicBool::new(false),
            load: AtomicU8::new(0),
        })
    }

    /// The epoll instance that the worker waits on.
    pub(crate) fn epoll(&self) -> &OwnedFd {
        &self.epoll
    }

    /// Wakes the worker to check its command queue.
    pub(crate) fn wake(&self) {
        // This fails only if the counter is full, in which case a wake-up is already pending.
        let _already_awake = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }

    /// Clears a pending [`PollSet::wake`].
    pub(crate) fn clear_wake(&self) -> io::Result<()> {
        match rustix::io::read(&self.wake, &mut [0; 8]) {
            Ok(_) | Err(Errno::AGAIN | Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Locks the sources for receiving or modification.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Sources> {
        // A worker's panic leaves its sources consistent.
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_handed_over(&self) -> bool {
        self.is_handed_over.load(Ordering::Acquire)
    }

    /// The worker's last reported load, in percent.
    pub(crate) fn load(&self) -> u8 {
        self.load.load(Ordering::Relaxed)
    }

    pub(crate) fn set_load(&self, percent: u8) {
        self.load.store(percent, Ordering::Relaxed);
    }

    /// Adds a source.
    pub(crate) fn open(&self, port: Option<PortIx>, source: Box<dyn Source>) -> io::Result<()> {
        let mut sources = self.lock();
        let slot = match sources.slots.iter().position(Option::is_none) {
            Some(free) => free,
            None => {
                sources.slots.push(None);
                sources.slots.len() - 1
            }
        };
        let token = PollToken { poll_set: self.ix, slot };
        watch(sources.watcher(self), source.fd(), token.encode())?;
        sources.slots[slot] = Some(Slot { port, source, is_bulky: false });
        Ok(())
    }

    /// Closes the sources of `port`.
    pub(crate) fn close(&self, port: Option<PortIx>) {
        let mut sources = self.lock();
        for slot in 0..sources.slots.len() {
            if sources.get(slot).is_some_and(|slot| slot.port == port) {
                sources.close(self, slot);
            }
        }
    }

    /// Closes all sources.
    pub(crate) fn close_all(&self) {
        let mut sources = self.lock();
        for slot in 0..sources.slots.len() {
            sources.close(self, slot);
        }
    }

    /// Hands the sources to `primary` and returns whether that happened. It does not if there are
    /// too many, or if one has buffered frames, which the primary worker would not notice.
    ///
    /// # Errors
    /// If a source cannot be registered with the primary worker's epoll instance. Sources that were
    /// already moved stay there.
    pub(crate) fn hand_over(&self, primary: &Arc<Self>) -> io::Result<bool> {
        let mut sources = self.lock();
        if sources.slots.iter().flatten().count() > HANDOVER_MAX
            || sources.pending().next().is_some()
        {
            return Ok(false);
        }
        sources.move_to(self, Some(Arc::clone(primary)))?;
        self.is_handed_over.store(true, Ordering::Release);
        Ok(true)
    }

    /// Returns the sources to their own worker and wakes it.
    ///
    /// # Errors
    /// If a source cannot be registered with the worker's epoll instance.
    pub(crate) fn take_back(&self) -> io::Result<()> {
        self.lock().move_to(self, None)?;
        self.is_handed_over.store(false, Ordering::Release);
        self.wake();
        Ok(())
    }
}

impl Sources {
    /// The source in `slot`, if there is still one.
    pub(crate) fn get(&self, slot: usize) -> Option<&Slot> {
        self.slots.get(slot)?.as_ref()
    }

    /// Mutable version of `get`.
    pub(crate) fn get_mut(&mut self, slot: usize) -> Option<&mut Slot> {
        self.slots.get_mut(slot)?.as_mut()
    }

    /// Whether the last batch of the source in `slot` was large.
    pub(crate) fn is_bulky(&self, slot: usize) -> bool {
        self.get(slot).is_some_and(|slot| slot.is_bulky)
    }

    /// The slots of sources that have buffered frames.
    pub(crate) fn pending(&self) -> impl Iterator<Item = usize> {
        let slots = self.slots.iter().enumerate();
        slots
            .filter(|(_, slot)| slot.as_ref().is_some_and(|slot| slot.source.pending()))
            .map(|(ix, _)| ix)
    }

    /// The slots of sources whose device check fails, with the errors.
    pub(crate) fn vanished(&self) -> Vec<(usize, io::Error)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(ix, slot)| Some((ix, slot.as_ref()?.source.check().err()?))).collect()
    }

    /// Closes the source in `slot` and returns its port.
    pub(crate) fn close(&mut self, poll_set: &PollSet, slot: usize) -> Option<PortIx> {
        let slot = self.slots.get_mut(slot)?.take()?;
        // Sinks of other workers may keep the descriptor open, so deregister it explicitly. This
        // fails only if it is not registered.
        let _unwatched_anyhow = epoll::delete(self.watcher(poll_set), slot.source.fd());
        slot.port
    }

    fn watcher<'a>(&'a self, poll_set: &'a PollSet) -> &'a OwnedFd {
        self.primary.as_ref().map_or(&poll_set.epoll, |primary| &primary.epoll)
    }

    fn move_to(&mut self, poll_set: &PollSet, primary: Option<Arc<PollSet>>) -> io::Result<()> {
        let to = primary.as_ref().map_or(&poll_set.epoll, |primary| &primary.epoll);
        for (ix, slot) in self.slots.iter().enumerate() {
            let Some(slot) = slot else { continue };
            let _unwatched_anyhow = epoll::delete(self.watcher(poll_set), slot.source.fd());
            watch(to, slot.source.fd(), PollToken { poll_set: poll_set.ix, slot: ix }.encode())?;
        }
        self.primary = primary;
        Ok(())
    }
}

fn watch(epoll: &OwnedFd, fd: BorrowedFd<'_>, token: u64) -> io::Result<()> {
    Ok(epoll::add(epoll, fd, EventData::new_u64(token), EventFlags::IN)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::frame::Batch;
    use crate::port::Context;

    /// Reports pending frames while the flag is set.
    #[derive(Debug)]
    struct HoldingSource(UnixDatagram, Arc<AtomicBool>);

    impl Source for HoldingSource {
        fn fd(&self) -> BorrowedFd<'_> {
            self.0.as_fd()
        }

        fn receive(&mut self, _context: &mut Context<'_>, _batch: &mut Batch) -> io::Result<()> {
            Ok(())
        }

        fn pending(&self) -> bool {
            self.1.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn pending_sources_are_not_handed_over() {
        let [primary, poll_set] = [0, 1].map(|ix| Arc::new(PollSet::new(ix).unwrap()));
        let (socket, _outer) = UnixDatagram::pair().unwrap();
        let holds = Arc::new(AtomicBool::new(true));
        poll_set.open(None, Box::new(HoldingSource(socket, Arc::clone(&holds)))).unwrap();
        assert!(!poll_set.hand_over(&primary).unwrap());
        assert!(!poll_set.is_handed_over());
        holds.store(false, Ordering::Relaxed);
        assert!(poll_set.hand_over(&primary).unwrap());
        assert!(poll_set.is_handed_over());
    }
}
