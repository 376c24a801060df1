//! A forwarding thread.
//!
//! Each iteration of the poll loop has these steps:
//!
//! 1. Wait until a source is readable, a command arrives, or a second passes.
//! 2. For each readable source, small batches first ([`crate::runtime::queue`]): receive a batch,
//!    run it through the [`Switch`], and pass each frame to its sink or the uplink.
//! 3. Flush the sinks that were used, and the uplink.
//! 4. Adapt the thread's scheduling to the mix of traffic, and move sources between workers
//!    according to [`crate::runtime::load`].
//! 5. Once a second, check for devices that were removed without an error.
//! 6. Apply pending commands.
//!
//! Commands come last, so that no event of the same iteration refers to a removed source. The
//! tables and the clock are read once per batch.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender};
use crossbeam::utils::CachePadded;
use rustix::event::Timespec;
use rustix::event::epoll;
use rustix::io::Errno;

use crate::config::Config;
use crate::counters::WorkerCounters;
use crate::flows::FlowTable;
use crate::frame::{Batch, Frame, Pool};
use crate::offload::{Coalescer, Options};
use crate::pipeline::switch::Switch;
use crate::port::{Context, PortIx, Sink, Source, Uplink};
use crate::runtime::engine::Status;
use crate::runtime::load::{self, Load};
use crate::runtime::poll_set::{PollSet, PollToken};
use crate::runtime::published::Reader;
use crate::runtime::queue::{self, Urgency};
use crate::runtime::slice::{Class, Turn};
use crate::runtime::spin::{Idle, Spin};
use crate::runtime::traffic::{Mix, STREAM_GAP_MAX, Traffic};
use crate::tables::Tables;
use crate::verdict::{Egress, Reason};

/// Maximum time between iterations. An idle worker wakes this often for its heartbeat, and every
/// worker checks its devices this often.
pub const IDLE_MAX: Duration = Duration::from_secs(1);

/// Maximum number of events per iteration. Other sources stay ready, and epoll returns them round
/// robin.
const EVENTS_MAX: usize = 64;

/// A source with a batch of this many bytes probably has another one ready.
const FULL_BYTES_MIN: usize = 32 << 10;

/// Number of such batches that a source may have in one iteration, unless requests are waiting. A port
/// takes them in one write.
const FULL_BATCHES_MAX: usize = 3;

/// Initial capacity for sources with buffered frames.
const SOURCES_EXPECTED: usize = 64;

/// A change that a worker applies between iterations.
pub(crate) enum Command {
    /// Reads from `source` from now on; `port` is `None` for the tunnel.
    AddSource { port: Option<PortIx>, source: Box<dyn Source> },
    /// Sends frames for `port` to `sink`.
    AddSink { port: PortIx, sink: Box<dyn Sink> },
    /// Closes the source and the sink of `port`.
    RemovePort { port: PortIx },
    /// Sends frames for other nodes to `uplink`.
    SetUplink { uplink: Box<dyn Uplink> },
    /// Closes the tunnel's source and the uplink.
    RemoveTunnel,
    /// Stops the worker.
    Stop,
}

/// A command and the channel for its result.
pub(crate) struct Order {
    pub(crate) command: Command,
    pub(crate) done: Sender<io::Result<()>>,
}

/// Arguments for `Worker::new`.
pub(crate) struct WorkerParts {
    pub(crate) config: Config,
    pub(crate) tables: Reader<Tables>,
    pub(crate) counters: Arc<CachePadded<WorkerCounters>>,
    pub(crate) flows: Arc<FlowTable>,
    pub(crate) orders: Receiver<Order>,
    pub(crate) ix: usize,
    pub(crate) poll_sets: Vec<Arc<PollSet>>,
    pub(super) traffic: Arc<Traffic>,
    pub(crate) status: Arc<Status>,
}

pub(crate) struct Worker {
    ix: usize,
    /// The poll sets of all workers. The primary worker also polls those that were handed to it.
    poll_sets: Vec<Arc<PollSet>>,
    orders: Receiver<Order>,
    /// Sources that have buffered frames.
    backlog: Vec<PollToken>,
    /// Sources to serve in this iteration, in reverse order.
    serving: Vec<PollToken>,
    dispatch: Dispatch,
    tables: Reader<Tables>,
    counters: Arc<CachePadded<WorkerCounters>>,
    status: Arc<Status>,
    /// When the devices were last checked.
    checked: Instant,
    spin: Spin,
    load: Load,
    /// Whether the load is low enough for the primary worker to take over.
    wants_handover: bool,
    /// Whether the machine has more CPUs than workers.
    has_spare_cpus: bool,
    traffic: Arc<Traffic>,
    /// The traffic at the end of the latest iteration.
    mix: Mix,
    urgency: Urgency,
    /// Whether the latest iteration with any work had a large batch.
    has_bulk: bool,
    /// `None` if the kernel does not allow changing the scheduling settings.
    turn: Option<Turn>,
    coalescer: Coalescer,
    switch: Switch,
    pool: Pool,
    batch: Batch,
    out: Vec<(Egress, Frame)>,
}

/// Index of the worker that polls all sources at low load.
const PRIMARY: usize = 0;

/// Whether the poll loop continues.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Continue,
    Stop,
}

impl Worker {
    pub(crate) fn new(parts: WorkerParts) -> Self {
        let ports_max = usize::from(parts.config.ports_max);
        let frames_max = usize::from(parts.config.buffers);
        let now = Instant::now();
        let cpus = std::thread::available_parallelism();
        let has_spare_cpus = cpus.is_ok_and(|cpus| cpus.get() > parts.poll_sets.len());
        Self {
            ix: parts.ix,
            poll_sets: parts.poll_sets,
            orders: parts.orders,
            backlog: Vec::with_capacity(SOURCES_EXPECTED + EVENTS_MAX),
            serving: Vec::with_capacity(SOURCES_EXPECTED + EVENTS_MAX),
            dispatch: Dispatch::new(ports_max),
            tables: parts.tables,
            counters: parts.counters,
            status: parts.status,
            checked: now,
            spin: Spin::new(now),
            load: Load::new(now),
            wants_handover: false,
            has_spare_cpus,
            traffic: parts.traffic,
            mix: Mix::Ordinary,
            urgency: Urgency::default(),
            has_bulk: false,
            turn: None,
            coalescer: Coalescer::new(Options { merge_udp: true, mtu: u16::MAX }),
            switch: Switch::with_flows(&parts.config, now, parts.flows),
            pool: Pool::new(frames_max),
            // A tunnel message can yield many frames, and a frame many fragments, but the pool
            // bounds the total.
            batch: Vec::with_capacity(frames_max),
            out: Vec::with_capacity(frames_max),
        }
    }

    fn poll_set(&self) -> &Arc<PollSet> {
        &self.poll_sets[self.ix]
    }

    /// Sets the scheduling handle, which must belong to the calling thread.
    pub(crate) fn set_scheduling(&mut self, turn: Turn) {
        self.turn = Some(turn);
    }

    /// Forwards frames until a `Stop` command arrives.
    pub(crate) fn run(&mut self) -> io::Result<()> {
        let mut events = Vec::with_capacity(EVENTS_MAX);
        while self.run_once(&mut events)? == Next::Continue {}
        Ok(())
    }

    /// Runs one iteration of the poll loop. See the module documentation.
    fn run_once(&mut self, events: &mut Vec<epoll::Event>) -> io::Result<Next> {
        events.clear();
        let now = self.wait(events)?;
        self.status.record_heartbeat(now);
        let woken = self.sort_ready(events, now);
        let worked = !self.serving.is_empty();
        self.has_bulk &= !worked;
        while let Some(token) = self.serving.pop() {
            self.take_turn(token);
        }
        self.flush();
        self.mix = self.traffic.mix(now);
        self.update_priority(now);
        if worked {
            self.spin.work(now);
        }
        self.share_work(now)?;
        if now.saturating_duration_since(self.checked) >= IDLE_MAX {
            self.checked = now;
            self.check_sources();
        }
        if woken { self.apply_commands() } else { Ok(Next::Continue) }
    }

    /// Sorts the ready sources into serving order. Returns whether the worker was also woken for
    /// commands.
    fn sort_ready(&mut self, events: &[epoll::Event], now: Instant) -> bool {
        std::mem::swap(&mut self.backlog, &mut self.serving);
        let left = self.serving.len();
        let mut woken = false;
        for event in events {
            match PollToken::decode(event.data.u64()) {
                Some(token) if self.serving[..left].contains(&token) => {}
                Some(token) => self.serving.push(token),
                None => woken = true,
            }
        }
        if self.serving.len() > 1 {
            let is_bulky = |token: &PollToken| {
                self.poll_sets
                    .get(token.poll_set)
                    .is_some_and(|poll_set| poll_set.lock().is_bulky(token.slot))
            };
            self.serving.sort_unstable_by_key(|token| !is_bulky(token));
            if let [first, .., last] = &self.serving[..]
                && is_bulky(first)
                && !is_bulky(last)
            {
                self.urgency.note(now);
            }
        }
        woken
    }

    fn class(&self, now: Instant) -> Class {
        match self.mix {
            Mix::Streams { .. } => Class::Batch,
            Mix::Contended => Class::Urgent,
            Mix::Ordinary if self.urgency.is_urgent(now) => Class::Urgent,
            Mix::Ordinary => Class::Ordinary,
        }
    }

    /// Tells the scheduler when the thread's class changes.
    fn update_priority(&mut self, now: Instant) {
        let class = self.class(now);
        if let Some(turn) = &mut self.turn
            && turn.class() != class
            && turn.set_class(class).is_err()
        {
            // The permission was revoked after startup, so stop trying.
            self.turn = None;
        }
    }

    /// Waits for work and returns the time at which it arrived.
    fn wait(&mut self, events: &mut Vec<epoll::Event>) -> io::Result<Instant> {
        const IDLE: Timespec = Timespec { tv_sec: IDLE_MAX.as_secs().cast_signed(), tv_nsec: 0 };
        const GAP: Timespec = Timespec { tv_sec: 0, tv_nsec: STREAM_GAP_MAX.subsec_nanos() as i64 };
        const NOW: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };
        self.poll(events, &NOW)?;
        let start = Instant::now();
        let mut now = start;
        while events.is_empty() && self.backlog.is_empty() {
            let class = self.class(now);
            match self.spin.idle(now) {
                // At raised priority, yielding would not help other threads. Streams need no haste.
                Idle::Look if class == Class::Ordinary => {
                    rustix::thread::sched_yield();
                    let back = Instant::now();
                    if self.spin.back(now, back) && !self.has_bulk {
                        self.urgency.note_loss(back - now, back);
                    }
                    self.poll(events, &NOW)?;
                    now = back;
                }
                Idle::Look | Idle::Sleep => {
                    // The first packet after a stream must find the worker prompt again.
                    self.poll(events, if class == Class::Batch { &GAP } else { &IDLE })?;
                    now = Instant::now();
                    break;
                }
            }
        }
        if let Some(percent) = self.load.waited(now - start, now) {
            self.poll_set().set_load(percent);
            let both = percent.saturating_add(self.poll_sets[PRIMARY].load());
            let is_enough = both <= load::REST_MAX || self.is_faster_alone();
            self.wants_handover = self.ix != PRIMARY && is_enough;
        }
        Ok(now)
    }

    /// Whether a second worker would only take a CPU from the pods in order to forward acknowledgments.
    fn is_faster_alone(&self) -> bool {
        self.mix == Mix::Streams { is_one_sided: true } && !self.has_spare_cpus
    }

    fn poll(&self, events: &mut Vec<epoll::Event>, timeout: &Timespec) -> io::Result<()> {
        let room = rustix::buffer::spare_capacity(events);
        match epoll::wait(self.poll_set().epoll(), room, Some(timeout)) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Serves a source in this iteration.
    fn take_turn(&mut self, token: PollToken) {
        if self.mix == Mix::Contended {
            self.serve(token);
            // A request would otherwise stay in a buffer while the next source is read.
            self.flush();
            return;
        }

        for _ in 0..FULL_BATCHES_MAX {
            if self.serve(token) < FULL_BYTES_MIN {
                break;
            }
        }
    }

    /// Receives one batch from a source and forwards it. Returns its length in bytes.
    fn serve(&mut self, token: PollToken) -> usize {
        let Some(poll_set) = self.poll_sets.get(token.poll_set) else {
            return 0;
        };
        let mut sources = poll_set.lock();
        let Some(slot) = sources.get_mut(token.slot) else {
            return 0;
        };
        let mut context =
            Context { tables: self.tables.load(), pool: &mut self.pool, counters: &self.counters };
        let received = slot.source.receive(&mut context, &mut self.batch);
        // A stream's turn can end with an empty batch, which says nothing about the next one.
        if !self.batch.is_empty() {
            slot.is_bulky = queue::is_bulky(&self.batch);
            self.has_bulk |= slot.is_bulky;
        }
        // The tunnel source coalesces its own packets.
        if slot.port.is_some() && self.batch.len() > 1 && context.tables.has_offloads() {
            self.coalescer.merge(&mut self.batch, context.pool);
        }

        let now = Instant::now();
        let bytes = self.batch.iter().map(Frame::len).sum();
        self.traffic.note(token.poll_set, &self.batch, now);

        self.switch.forward(&mut context, now, &mut self.batch, &mut self.out);
        for (node, reason) in self.switch.take_foreign() {
            slot.source.note_foreign(context.tables, node, reason);
        }
        for (egress, frame) in self.out.drain(..) {
            self.dispatch.send(&mut context, egress, frame);
        }
        if let Err(error) = received {
            let port = sources.close(poll_set, token.slot);
            drop(sources);
            self.backlog.retain(|other| *other != token);
            // Report only after closing, because the control plane may reopen the device.
            self.status.lost(port, &error);
        } else if slot.source.pending() && !self.backlog.contains(&token) {
            self.backlog.push(token);
        }
        bytes
    }

    fn flush(&mut self) {
        let mut context =
            Context { tables: self.tables.load(), pool: &mut self.pool, counters: &self.counters };
        self.dispatch.flush(&mut context);
    }

    /// Moves sources between workers: see [`crate::runtime::load`]. Their frames must already be
    /// flushed.
    fn share_work(&mut self, now: Instant) -> io::Result<()> {
        if self.ix == PRIMARY {
            if self.load.is_saturated(now) && !self.is_faster_alone() {
                for (ix, poll_set) in self
                    .poll_sets
                    .iter()
                    .enumerate()
                    .filter(|(_, poll_set)| poll_set.is_handed_over())
                {
                    self.backlog.retain(|token| token.poll_set != ix);
                    poll_set.take_back()?;
                }
            }
        } else if std::mem::take(&mut self.wants_handover)
            && self.backlog.is_empty()
            && !self.poll_set().is_handed_over()
        {
            self.poll_set().hand_over(&self.poll_sets[PRIMARY])?;
        }
        Ok(())
    }

    fn check_sources(&mut self) {
        let poll_set = self.poll_set();
        let mut sources = poll_set.lock();
        let lost = sources.vanished();
        let lost: Vec<_> =
            lost.into_iter().map(|(slot, error)| (sources.close(poll_set, slot), error)).collect();
        drop(sources);
        for (port, error) in lost {
            self.status.lost(port, &error);
        }
    }

    fn apply_commands(&mut self) -> io::Result<Next> {
        self.poll_set().clear_wake()?;
        while let Ok(Order { command, done }) = self.orders.try_recv() {
            let stop = matches!(command, Command::Stop);
            let result = self.apply(command);
            // The sender may have timed out. The command is applied regardless.
            let _nobody_waits = done.send(result);
            if stop {
                return Ok(Next::Stop);
            }
        }
        self.take_backlog();
        // Release tables that were replaced while this worker was idle.
        self.tables.load();
        Ok(Next::Continue)
    }

    /// Picks up frames still buffered in sources that the primary worker returned.
    fn take_backlog(&mut self) {
        let poll_set = &self.poll_sets[self.ix];
        if poll_set.is_handed_over() {
            return;
        }
        for slot in poll_set.lock().pending() {
            let token = PollToken { poll_set: self.ix, slot };
            if !self.backlog.contains(&token) {
                self.backlog.push(token);
            }
        }
    }

    fn apply(&mut self, command: Command) -> io::Result<()> {
        match command {
            Command::AddSource { port, source } => return self.poll_set().open(port, source),
            Command::AddSink { port, sink } => self.dispatch.set_sink(port, Some(sink)),
            Command::RemovePort { port } => {
                self.poll_set().close(Some(port));
                self.dispatch.set_sink(port, None);
            }
            Command::SetUplink { uplink } => self.dispatch.uplink = Some(uplink),
            Command::RemoveTunnel => {
                self.poll_set().close(None);
                self.dispatch.uplink = None;
            }
            Command::Stop => self.poll_set().close_all(),
        }
        Ok(())
    }
}

/// The sinks and the uplink of one worker.
struct Dispatch {
    sinks: Vec<Option<Box<dyn Sink>>>,
    uplink: Option<Box<dyn Uplink>>,
    /// The sinks used since the last flush, without duplicates.
    touched: Vec<PortIx>,
    is_touched: Vec<bool>,
    uplink_touched: bool,
}

impl Dispatch {
    fn new(ports_max: usize) -> Self {
        Self {
            sinks: (0..ports_max).map(|_| None).collect(),
            uplink: None,
            touched: Vec::with_capacity(ports_max),
            is_touched: vec![false; ports_max],
            uplink_touched: false,
        }
    }

    fn send(&mut self, context: &mut Context<'_>, egress: Egress, frame: Frame) {
        match egress {
            Egress::Port(port) => match self.sinks.get_mut(port.ix()) {
                Some(Some(sink)) => {
                    sink.send(context, frame);
                    if !self.is_touched[port.ix()] {
                        self.is_touched[port.ix()] = true;
                        self.touched.push(port);
                    }
                }
                _ => context.finish_dropped(port, Reason::PortGone, frame),
            },
            Egress::Node(node) => match &mut self.uplink {
                Some(uplink) => {
                    uplink.send(context, node, frame);
                    self.uplink_touched = true;
                }
                None => {
                    context.counters.count_drop(Reason::NodeGone, frame.packets());
                    context.pool.put(frame);
                }
            },
        }
    }

    fn flush(&mut self, context: &mut Context<'_>) {
        for port in self.touched.drain(..) {
            self.is_touched[port.ix()] = false;
            if let Some(sink) = &mut self.sinks[port.ix()] {
                sink.flush(context);
            }
        }
        if std::mem::take(&mut self.uplink_touched)
            && let Some(uplink) = &mut self.uplink
        {
            uplink.flush(context);
        }
    }

    fn set_sink(&mut self, port: PortIx, sink: Option<Box<dyn Sink>>) {
        if let Some(slot) = self.sinks.get_mut(port.ix()) {
            *slot = sink;
        }
    }
}
