//! Network faults for tests. They lie on the [`Wire`] between a node and the pod or host that receives a packet.
//!
//! ```text
//!  sender ─► switch ═ tunnel ═► switch or segment ─► wire ─► receiver
//! ```
//!
//! There a packet is in plaintext, has passed its policies and meets each fault once, wherever its sender
//! is. Gossip and path probes never get there. A node without `[testing]` has no wire, so the locks and
//! copies here cost others nothing.

mod link;
mod packet;
mod places;
mod port;
mod schedule;
mod store;

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;
use std::{fmt, io, thread};

use api::faults::{Fault, FaultStatus, FaultsRequest};
use vswitch::device::veth::Veth;
use vswitch::mac::Mac;

use self::packet::{Packet, Party, Route};
pub use self::places::{NodePlace, Places};
use self::schedule::{Fate, Schedule};
pub use self::store::{FILE, StoreError};

/// A receiver of frames that need no offloads.
trait Outlet: Send + Sync + fmt::Debug {
    /// Returns whether the frame was accepted.
    fn write(&self, frame: &[u8]) -> bool;

    /// Tells captures that a fault has dropped the frame. They do not see segments.
    fn report_loss(&self, _frame: &[u8]) {}
}

impl Outlet for Veth {
    fn write(&self, frame: &[u8]) -> bool {
        Self::write(self, frame).is_ok()
    }
}

/// The faults of a node, and the packets that they delay. Its thread ends with the last clone.
#[derive(Debug, Clone)]
pub struct Wire(Arc<Handle>);

#[derive(Debug)]
struct Handle(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// A queued packet does not keep its device open.
    schedule: Schedule<Weak<dyn Outlet>>,
    is_stopping: bool,
}

impl Wire {
    /// Starts a wire without faults.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let for_thread = Arc::clone(&shared);
        thread::Builder::new().name("weft-faults".to_owned()).spawn(move || for_thread.run())?;
        Ok(Self(Arc::new(Handle(shared))))
    }

    /// Replaces the faults, and delivers the packets that they no longer hold. Returns those that have ended.
    ///
    /// # Errors
    /// Says what is invalid. Nothing is changed then.
    pub fn set(&self, request: &FaultsRequest) -> Result<Vec<FaultStatus>, String> {
        let now = Instant::now();
        let mut state = self.shared().lock();
        let ended = state.schedule.set(request, now)?;

        state.schedule.report_losses(|outlet, frame| {
            if let Some(outlet) = outlet.upgrade() {
                outlet.report_loss(frame);
            }
        });
        state.deliver(now);
        self.shared().changed.notify_one();
        Ok(ended)
    }

    /// Lists the faults.
    pub fn status(&self) -> Vec<FaultStatus> {
        self.shared().lock().schedule.status()
    }

    /// Returns the faults as they were set.
    pub fn faults(&self) -> Vec<Fault> {
        self.shared().lock().schedule.faults().iter().map(|running| running.fault.clone()).collect()
    }

    /// Returns the highest ID that a fault has had.
    pub fn last_id(&self) -> u64 {
        self.shared().lock().schedule.last_id()
    }

    /// Sends a frame to a member of an L2 segment. Returns `false` if the device refuses it at once.
    pub fn send_to_member(&self, device: &Arc<Veth>, frame: &[u8]) -> bool {
        let source = frame.get(6..).and_then(Mac::from_slice).unwrap_or_default();
        let receiver = Party::Device(device.name().to_owned());
        let route = Route { sender: Party::Mac(source), source_port: None, receiver };
        let packet = Packet::new(frame, &route);
        let outlet: Arc<dyn Outlet> = Arc::<Veth>::clone(device);
        self.pass(&packet, &outlet) != Fate::Unaffected || outlet.write(frame)
    }

    fn is_idle(&self) -> bool {
        self.shared().lock().schedule.is_idle()
    }

    /// Applies the faults to a packet. The caller delivers one that is unaffected.
    fn pass(&self, packet: &Packet<'_>, outlet: &Arc<dyn Outlet>) -> Fate {
        let mut state = self.shared().lock();
        let now = Instant::now();
        let next = state.schedule.next_at();
        let fate = state.schedule.pass(packet, &Arc::downgrade(outlet), now);

        state.deliver(now);
        if state.schedule.next_at() != next {
            self.shared().changed.notify_one();
        }
        fate
    }

    fn shared(&self) -> &Shared {
        &self.0.0
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.lock().is_stopping = true;
        self.0.changed.notify_one();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        let mut state = self.lock();
        while !state.is_stopping {
            state.deliver(Instant::now());
            state = match state.schedule.next_at() {
                Some(due) => {
                    let wait = due.saturating_duration_since(Instant::now());
                    self.changed.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }
}

impl State {
    fn deliver(&mut self, now: Instant) {
        self.schedule.deliver(now, |outlet, frame| {
            outlet.upgrade().is_some_and(|outlet| outlet.write(frame))
        });
    }
}
