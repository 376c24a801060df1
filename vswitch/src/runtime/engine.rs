//! The control plane's interface for starting, configuring, monitoring and stopping workers.
//!
//! ```text
//!                    ┌─ worker 0 ──── reads the ports with an even index (of four workers)
//!  Engine ─ command ─┼─ worker 1 ──── reads the ports with an odd one
//!          + eventfd ├─ worker 2 ──── reads every other socket of the tunnel
//!                    └─ worker 3 ──── reads the remaining sockets
//! ```
//!
//! At low load, worker 0 reads all sources: see [`crate::runtime::load`]. Each worker has its own
//! sinks and uplink, so it can send to every port and node. Changes are synchronous: when a method
//! returns, the workers have applied it. For example, after [`Engine::remove_port`] no worker holds
//! the port's file descriptor.
//!
//! Half of the workers share the pod ports and `weft0`, and the others share the tunnel's sockets.
//!
//! Methods block for one batch, typically well under a millisecond and at most [`ANSWER_TIMEOUT`].

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, SendTimeoutError, Sender, bounded};
use crossbeam::utils::CachePadded;

use crate::config::Config;
use crate::counters::{Counters, WorkerCounters};
use crate::flows::FlowTable;
use crate::port::{PortIx, Sink, Source, Uplink};
use crate::runtime::poll_set::PollSet;
use crate::runtime::published::Published;
use crate::runtime::slice::Turn;
use crate::runtime::traffic::Traffic;
use crate::runtime::worker::{Command, Order, Worker, WorkerParts};
use crate::tables::Tables;

/// How long a worker may take to apply a change. A batch takes a few milliseconds at worst, so a
/// worker that exceeds this is stuck.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Capacity of a worker's command queue. The control plane waits for each command.
const ORDERS_MAX: usize = 16;

/// Maximum number of lost sources recorded per worker between polls. Further ones are not reported,
/// but packets to their ports are still counted as dropped.
const LOST_MAX: usize = 64;

/// A local port, to be handed to the workers.
#[derive(Debug)]
pub struct Port {
    /// Its receiving half.
    pub source: Box<dyn Source>,
    /// Its sending halves, one per worker: [`Engine::workers`].
    pub sinks: Vec<Box<dyn Sink>>,
}

/// The tunnel, to be handed to the workers.
#[derive(Debug)]
pub struct TunnelPort {
    /// Its receiving halves.
    pub sources: Vec<Box<dyn Source>>,
    /// Its sending halves, one per worker: [`Engine::workers`].
    pub uplinks: Vec<Box<dyn Uplink>>,
}

/// An error from starting or configuring the workers.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// A thread, epoll instance or eventfd could not be created.
    #[error("cannot start worker {worker}: {source}")]
    StartWorker {
        /// The worker's index.
        worker: usize,
        /// The underlying error.
        source: io::Error,
    },
    /// The number of sinks or uplinks differs from the number of workers.
    #[error("expected one sink or uplink for each of {workers} workers, got {given}")]
    WrongCount {
        /// Number of sinks or uplinks given.
        given: usize,
        /// Number of workers.
        workers: usize,
    },
    /// The port's index is beyond the limit.
    #[error("port index {port} exceeds the limit of {ports_max} ports")]
    TooManyPorts {
        /// The index.
        port: u16,
        /// The limit, `ports_max` of the configuration.
        ports_max: u16,
    },
    /// The source could not be registered with epoll.
    #[error("worker {worker} cannot poll the source: {source}")]
    Poll {
        /// The worker's index.
        worker: usize,
        /// The underlying error.
        source: io::Error,
    },
    /// The worker has exited.
    #[error("worker {worker} has exited")]
    WorkerEnded {
        /// The worker's index.
        worker: usize,
    },
    /// The worker did not respond within [`ANSWER_TIMEOUT`].
    #[error("worker {worker} is not responding")]
    WorkerStuck {
        /// The worker's index.
        worker: usize,
    },
}

/// The health of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerHealth {
    /// Time since the last heartbeat. A healthy worker has one at least every
    /// [`crate::runtime::worker::IDLE_MAX`].
    pub last_breath: Duration,
    /// Why the worker exited, if it has.
    pub ended: Option<String>,
    /// The error from setting the worker's time slice or priority ([`crate::runtime::slice`]), if
    /// any. The worker then has higher latency on a busy CPU.
    pub slice_refused: Option<String>,
}

/// A source whose device was removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostSource {
    /// The port; `None` for the tunnel.
    pub port: Option<PortIx>,
    /// The error message.
    pub error: String,
}

/// Status that a worker reports to the control plane. Except for the heartbeat, it is rarely
/// written.
#[derive(Debug)]
pub(crate) struct Status {
    started: Instant,
    /// Time of the last heartbeat, in milliseconds since `started`.
    heartbeat_ms: AtomicU64,
    ended: Mutex<Option<String>>,
    slice_refused: OnceLock<String>,
    lost: Mutex<Vec<LostSource>>,
}

impl Status {
    fn new() -> Self {
        Self {
            started: Instant::now(),
            heartbeat_ms: AtomicU64::new(0),
            ended: Mutex::new(None),
            slice_refused: OnceLock::new(),
            lost: Mutex::new(Vec::new()),
        }
    }

    /// Records a heartbeat.
    pub(crate) fn record_heartbeat(&self, now: Instant) {
        let ms = now.saturating_duration_since(self.started).as_millis();
        self.heartbeat_ms.store(u64::try_from(ms).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Records that a source's device was removed.
    pub(crate) fn lost(&self, port: Option<PortIx>, error: &io::Error) {
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        if lost.len() < LOST_MAX {
            lost.push(LostSource { port, error: error.to_string() });
        }
    }

    fn health(&self, now: Instant) -> WorkerHealth {
        let since = self.started + Duration::from_millis(self.heartbeat_ms.load(Ordering::Relaxed));
        WorkerHealth {
            last_breath: now.saturating_duration_since(since),
            ended: self.ended.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            slice_refused: self.slice_refused.get().cloned(),
        }
    }
}

/// The running data path.
#[derive(Debug)]
pub struct Engine {
    workers: Vec<Handle>,
    ports_max: u16,
    tables: Published<Tables>,
    counters: Counters,
    prober: Arc<CachePadded<WorkerCounters>>,
    flows: Arc<FlowTable>,
}

#[derive(Debug)]
struct Handle {
    orders: Sender<Order>,
    poll_set: Arc<PollSet>,
    status: Arc<Status>,
    thread: Option<JoinHandle<()>>,
}

impl Engine {
    /// Starts the workers, with no port and no tunnel yet.
    ///
    /// # Errors
    /// [`EngineError::StartWorker`] if a thread or descriptor cannot be created.
    pub fn start(config: &Config, tables: Arc<Tables>) -> Result<Self, EngineError> {
        let workers = usize::from(config.workers.max(1));
        let mut counters = Counters::new(workers, usize::from(config.ports_max));
        let prober = counters.add_writer();
        let mut engine = Self {
            workers: Vec::with_capacity(workers),
            ports_max: config.ports_max,
            tables: Published::new(tables),
            counters,
            prober,
            flows: Arc::new(FlowTable::new(config.flows_max, random_seed(), Instant::now())),
        };
        let mut poll_sets = Vec::with_capacity(workers);
        for ix in 0..workers {
            let poll_set = PollSet::new(ix)
                .map_err(|source| EngineError::StartWorker { worker: ix, source })?;
            poll_sets.push(Arc::new(poll_set));
        }
        let traffic = Arc::new(Traffic::new(workers, Instant::now()));
        for ix in 0..workers {
            let handle = engine
                .spawn(config, ix, &poll_sets, &traffic)
                .map_err(|source| EngineError::StartWorker { worker: ix, source })?;
            engine.workers.push(handle);
        }
        Ok(engine)
    }

    /// Number of workers. Each port needs this many sinks, and the tunnel this many uplinks.
    pub fn workers(&self) -> usize {
        self.workers.len()
    }

    /// Adds a local port, replacing any port with the same index.
    ///
    /// # Errors
    /// If the index or the number of sinks is invalid, or a worker fails to add the port. The port
    /// is then removed.
    pub fn add_port(&self, ix: PortIx, port: Port) -> Result<(), EngineError> {
        if ix.0 >= self.ports_max {
            return Err(EngineError::TooManyPorts { port: ix.0, ports_max: self.ports_max });
        }
        self.check_count(port.sinks.len())?;
        self.remove_port(ix)?;
        let mut sinks = port.sinks.into_iter();
        let mut answers = Vec::with_capacity(self.workers());
        for (worker, sink) in (0..).zip(sinks.by_ref()) {
            answers.push(self.order(worker, Command::AddSink { port: ix, sink }));
        }
        let reader = self.port_reader(ix);
        let source = Command::AddSource { port: Some(ix), source: port.source };
        let added = self.wait_all(answers).and_then(|()| {
            let answer = self.order(reader, source);
            self.wait_all(vec![answer])
        });
        if added.is_err() {
            self.remove_port(ix)?;
        }
        added
    }

    /// Removes a local port, if it exists. On success, no worker holds its descriptor.
    ///
    /// # Errors
    /// If a worker does not respond. A worker that has exited holds nothing, so that is not an
    /// error.
    pub fn remove_port(&self, ix: PortIx) -> Result<(), EngineError> {
        self.broadcast(|| Command::RemovePort { port: ix })
    }

    /// Replaces the tunnel, or removes it if `tunnel` is `None`.
    ///
    /// The old tunnel is closed first. To reuse its address and port, remove it before opening the
    /// new one.
    ///
    /// # Errors
    /// If the number of uplinks is wrong, or a worker fails to add the tunnel. A worker failure
    /// leaves the engine without a tunnel.
    pub fn set_tunnel(&self, tunnel: Option<TunnelPort>) -> Result<(), EngineError> {
        if let Some(tunnel) = &tunnel {
            self.check_count(tunnel.uplinks.len())?;
        }
        self.broadcast(|| Command::RemoveTunnel)?;
        let Some(tunnel) = tunnel else {
            return Ok(());
        };
        let mut answers = Vec::with_capacity(self.workers());
        for (worker, uplink) in tunnel.uplinks.into_iter().enumerate() {
            answers.push(self.order(worker, Command::SetUplink { uplink }));
        }
        let added = self.wait_all(answers).and_then(|()| {
            tunnel.sources.into_iter().enumerate().try_for_each(|(ix, source)| {
                let command = Command::AddSource { port: None, source };
                self.wait(self.order(self.tunnel_reader(ix), command))
            })
        });
        if added.is_err() {
            self.broadcast(|| Command::RemoveTunnel)?;
        }
        added
    }

    /// Publishes new tables, which all later batches use.
    pub fn publish(&self, tables: Arc<Tables>) {
        self.tables.publish(tables);
        for worker in &self.workers {
            // An idle worker would otherwise hold the old tables until its next heartbeat.
            worker.poll_set.wake();
        }
    }

    /// The active tables.
    pub fn tables(&self) -> Arc<Tables> {
        self.tables.load()
    }

    /// Returns a function that does the same on any thread.
    pub fn tables_loader(&self) -> impl Fn() -> Arc<Tables> + Send + Sync + use<> {
        self.tables.loader()
    }

    /// The counters of all workers.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Counters for the path prober, which sends on the tunnel's sockets from outside the workers.
    /// They are included in the totals. Only one thread may write to them at a time.
    pub fn prober_counters(&self) -> Arc<CachePadded<WorkerCounters>> {
        Arc::clone(&self.prober)
    }

    /// The connection tracking table, shared by all workers.
    pub fn flows(&self) -> &Arc<FlowTable> {
        &self.flows
    }

    /// The health of each worker.
    pub fn health(&self) -> Vec<WorkerHealth> {
        let now = Instant::now();
        self.workers
            .iter()
            .map(|worker| {
                let mut health = worker.status.health(now);
                let finished = worker.thread.as_ref().is_none_or(JoinHandle::is_finished);
                if finished && health.ended.is_none() {
                    health.ended = Some("thread returned".to_owned());
                }
                health
            })
            .collect()
    }

    /// Takes the sources whose devices were removed since the last call.
    pub fn take_lost_sources(&self) -> Vec<LostSource> {
        let take = |worker: &Handle| {
            std::mem::take(&mut *worker.status.lost.lock().unwrap_or_else(PoisonError::into_inner))
        };
        self.workers.iter().flat_map(take).collect()
    }

    /// Stops all workers and closes all ports and the tunnel. Frames already received are still
    /// delivered.
    ///
    /// # Errors
    /// The error of the first worker that could not be stopped or had already exited.
    pub fn stop(mut self) -> Result<(), EngineError> {
        self.stop_workers()
    }

    fn stop_workers(&mut self) -> Result<(), EngineError> {
        let answers: Vec<_> =
            (0..self.workers()).map(|worker| self.order(worker, Command::Stop)).collect();
        let mut first = Ok(());
        for answer in answers {
            let worker = answer.worker;
            let stopped = self.wait(answer);
            let stuck = matches!(stopped, Err(EngineError::WorkerStuck { .. }));
            if let Some(thread) = self.workers[worker].thread.take()
                && !stuck
                && thread.join().is_err()
            {
                first = first.and(Err(EngineError::WorkerEnded { worker }));
            }
            first = first.and(stopped);
        }
        first
    }

    fn spawn(
        &self,
        config: &Config,
        ix: usize,
        poll_sets: &[Arc<PollSet>],
        traffic: &Arc<Traffic>,
    ) -> io::Result<Handle> {
        let (orders, inbox) = bounded(ORDERS_MAX);
        let status = Arc::new(Status::new());
        let mut worker = Worker::new(WorkerParts {
            config: config.clone(),
            tables: self.tables.reader(),
            counters: self.counters.worker(ix),
            flows: Arc::clone(&self.flows),
            orders: inbox,
            ix,
            poll_sets: poll_sets.to_vec(),
            traffic: Arc::clone(traffic),
            status: Arc::clone(&status),
        });
        let (thread_status, poll_set) = (Arc::clone(&status), Arc::clone(&poll_sets[ix]));
        let thread = std::thread::Builder::new().name(format!("weft-{ix}")).spawn(move || {
            match Turn::shorten() {
                Ok(turn) => worker.set_scheduling(turn),
                Err(error) => {
                    let _set_once = thread_status.slice_refused.set(error.to_string());
                }
            }
            // The worker is dropped even after a panic, so inconsistent state is never observed.
            let ended = match catch_unwind(AssertUnwindSafe(|| worker.run())) {
                Ok(Ok(())) => "stopped".to_owned(),
                Ok(Err(error)) => format!("cannot poll sources: {error}"),
                Err(panic) => format!("panicked: {}", panic_text(&*panic)),
            };
            drop(worker);
            // After a panic, the primary worker may still be polling this worker's sources.
            poll_set.close_all();
            *thread_status.ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(ended);
        })?;
        Ok(Handle { orders, poll_set: Arc::clone(&poll_sets[ix]), status, thread: Some(thread) })
    }

    fn check_count(&self, given: usize) -> Result<(), EngineError> {
        let workers = self.workers();
        if given == workers { Ok(()) } else { Err(EngineError::WrongCount { given, workers }) }
    }

    /// The first half of the workers, rounded up, shares the ports.
    fn port_reader(&self, port: PortIx) -> usize {
        port.ix() % self.workers().div_ceil(2)
    }

    /// The other workers share the tunnel's sources, so that the two directions of a connection run
    /// in parallel. A single worker does both.
    fn tunnel_reader(&self, source: usize) -> usize {
        self.workers() - 1 - source % (self.workers() / 2).max(1)
    }

    fn broadcast(&self, command: impl Fn() -> Command) -> Result<(), EngineError> {
        let answers = (0..self.workers()).map(|worker| self.order(worker, command())).collect();
        match self.wait_all(answers) {
            Err(EngineError::WorkerEnded { .. }) => Ok(()),
            other => other,
        }
    }

    fn order(&self, worker: usize, command: Command) -> Answer {
        let handle = &self.workers[worker];
        let (done, answer) = bounded(1);
        let sent = match handle.orders.send_timeout(Order { command, done }, ANSWER_TIMEOUT) {
            Ok(()) => Ok(answer),
            Err(SendTimeoutError::Timeout(_)) => Err(EngineError::WorkerStuck { worker }),
            Err(SendTimeoutError::Disconnected(_)) => Err(EngineError::WorkerEnded { worker }),
        };
        handle.poll_set.wake();
        Answer { worker, sent }
    }

    /// Waits for all answers and returns the first error, preferring any other error to
    /// `WorkerEnded`.
    fn wait_all(&self, answers: Vec<Answer>) -> Result<(), EngineError> {
        let mut first = Ok(());
        for answer in answers {
            let result = self.wait(answer);
            let ended = matches!(first, Err(EngineError::WorkerEnded { .. }));
            if result.is_err() && (first.is_ok() || ended) {
                first = result;
            }
        }
        first
    }

    #[expect(clippy::unused_self, reason = "a method for symmetry with wait_all")]
    fn wait(&self, answer: Answer) -> Result<(), EngineError> {
        let worker = answer.worker;
        match answer.sent?.recv_timeout(ANSWER_TIMEOUT) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(source)) => Err(EngineError::Poll { worker, source }),
            Err(RecvTimeoutError::Timeout) => Err(EngineError::WorkerStuck { worker }),
            Err(RecvTimeoutError::Disconnected) => Err(EngineError::WorkerEnded { worker }),
        }
    }
}

impl Drop for Engine {
    /// Stops the workers. Use [`Engine::stop`] to learn whether that worked.
    fn drop(&mut self) {
        let running = self.workers.iter().any(|worker| worker.thread.is_some());
        if running && let Err(_unreportable) = self.stop_workers() {
            // `drop` cannot report errors. Callers that need them use `stop`.
        }
    }
}

struct Answer {
    worker: usize,
    sent: Result<Receiver<io::Result<()>>, EngineError>,
}

/// Returns a secret seed, which the standard library gets from the kernel.
fn random_seed() -> u64 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(0_u8)
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::os::fd::{AsFd, BorrowedFd};
    use std::os::unix::net::UnixDatagram;
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::frame::{Batch, Frame};
    use crate::mac::Mac;
    use crate::port::{Context, NodeIx};
    use crate::tables::{Node, TablesBuilder};

    const DEADLINE: Duration = Duration::from_secs(10);

    /// Commands for `TestSource`, given as the first byte of a datagram.
    const PANIC: u8 = b'p';
    const VANISH: u8 = b'v';
    /// Replies with the worker's thread name.
    const WHO: u8 = b'w';
    /// Keeps the worker busy for a while.
    const WORK: u8 = b'b';
    /// Yields a frame of a stream.
    const STREAM: u8 = b's';
    /// Replies with the worker's scheduling policy.
    const POLICY: u8 = b'c';

    #[derive(Debug)]
    struct TestSource(Arc<UnixDatagram>);

    impl Source for TestSource {
        fn fd(&self) -> BorrowedFd<'_> {
            self.0.as_fd()
        }

        fn receive(&mut self, context: &mut Context<'_>, batch: &mut Batch) -> io::Result<()> {
            let mut buffer = [0; 16];
            match self.0.recv(&mut buffer) {
                Ok(_) if buffer[0] == PANIC => panic!("requested"),
                Ok(_) if buffer[0] == VANISH => Err(io::Error::other("gone")),
                Ok(_) if buffer[0] == WHO => {
                    let name = std::thread::current().name().unwrap_or_default().to_owned();
                    self.0.send(name.as_bytes()).map(|_| ())
                }
                Ok(_) if buffer[0] == STREAM => {
                    let mut frame = context.pool.take().unwrap();
                    frame.set_len(10_000);
                    batch.push(frame);
                    Ok(())
                }
                Ok(_) if buffer[0] == POLICY => {
                    // Field 41 of proc_pid_stat(5).
                    let stat = std::fs::read_to_string("/proc/thread-self/stat")?;
                    self.0.send(stat.split(' ').nth(40).unwrap().as_bytes()).map(|_| ())
                }
                Ok(_) if buffer[0] == WORK => {
                    let end = Instant::now() + Duration::from_millis(1);
                    while Instant::now() < end {
                        std::hint::spin_loop();
                    }
                    Ok(())
                }
                Ok(_) => Ok(()),
                Err(error) => Err(error),
            }
        }
    }

    #[derive(Debug)]
    struct TestSink(#[expect(dead_code, reason = "holds it open")] Arc<UnixDatagram>);

    impl Sink for TestSink {
        fn send(&mut self, context: &mut Context<'_>, frame: Frame) {
            context.pool.put(frame);
        }
        fn flush(&mut self, _context: &mut Context<'_>) {}
    }

    impl Uplink for TestSink {
        fn send(&mut self, context: &mut Context<'_>, _node: NodeIx, frame: Frame) {
            context.pool.put(frame);
        }
        fn flush(&mut self, _context: &mut Context<'_>) {}
    }

    /// Reads nothing, and reports its device as removed once the flag is set.
    #[derive(Debug)]
    struct SilentSource(UnixDatagram, Arc<AtomicBool>);

    impl Source for SilentSource {
        fn fd(&self) -> BorrowedFd<'_> {
            self.0.as_fd()
        }

        fn receive(&mut self, _context: &mut Context<'_>, _batch: &mut Batch) -> io::Result<()> {
            Ok(())
        }

        fn check(&self) -> io::Result<()> {
            if self.1.load(Ordering::Relaxed) { Err(io::Error::other("unplugged")) } else { Ok(()) }
        }
    }

    fn tables() -> Arc<Tables> {
        let node = Node {
            vtep_mac: Mac::HOST,
            gateway_v4: Some(Ipv4Addr::new(10, 244, 1, 1)),
            gateway_v6: None,
            underlay: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            vxlan_port: 4789,
            gossip_port: 7946,
        };
        Arc::new(TablesBuilder::new(1, node, &[]).build())
    }

    fn start(workers: u16) -> Engine {
        Engine::start(&Config { workers, ports_max: 8, ..Config::default() }, tables()).unwrap()
    }

    /// Returns a port and its peer socket. Sending on the peer fails once the port is closed.
    fn port(engine: &Engine) -> (Port, UnixDatagram) {
        let (inner, outer) = UnixDatagram::pair().unwrap();
        let inner = Arc::new(inner);
        let sink = |_| Box::new(TestSink(Arc::clone(&inner))) as Box<dyn Sink>;
        let sinks = (0..engine.workers()).map(sink).collect();
        (Port { source: Box::new(TestSource(inner)), sinks }, outer)
    }

    fn tunnel(engine: &Engine) -> (TunnelPort, UnixDatagram) {
        let (inner, outer) = UnixDatagram::pair().unwrap();
        let inner = Arc::new(inner);
        let uplink = |_| Box::new(TestSink(Arc::clone(&inner))) as Box<dyn Uplink>;
        let uplinks = (0..engine.workers()).map(uplink).collect();
        (TunnelPort { sources: vec![Box::new(TestSource(inner))], uplinks }, outer)
    }

    fn eventually<T>(mut probe: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + DEADLINE;
        loop {
            if let Some(found) = probe() {
                return found;
            }
            assert!(Instant::now() < deadline, "timed out after {DEADLINE:?}");
            std::thread::yield_now();
        }
    }

    /// Returns the name of the worker that polls the peer of `outer`.
    fn who(outer: &UnixDatagram) -> String {
        let mut name = [0; 16];
        outer.set_read_timeout(Some(DEADLINE)).unwrap();
        outer.send(&[WHO]).unwrap();
        let len = outer.recv(&mut name).unwrap();
        String::from_utf8_lossy(&name[..len]).into_owned()
    }

    #[test]
    fn primary_worker_polls_all_sources_only_at_low_load() {
        let engine = start(2);
        let (busy, busy_outer) = port(&engine);
        let (tunnel, outer) = tunnel(&engine);
        engine.add_port(PortIx(0), busy).unwrap();
        engine.set_tunnel(Some(tunnel)).unwrap();
        eventually(|| (who(&outer) == "weft-0").then_some(()));
        eventually(|| {
            for _ in 0..4 {
                busy_outer.send(&[WORK]).unwrap();
            }
            (who(&outer) == "weft-1").then_some(())
        });
        eventually(|| (who(&outer) == "weft-0").then_some(()));
        engine.set_tunnel(None).unwrap();
        assert!(outer.send(b"x").is_err(), "the tunnel is closed");
        engine.stop().unwrap();
    }

    #[test]
    fn a_worker_is_a_batch_thread_only_during_a_stream() {
        let engine = start(1);
        let (port, outer) = port(&engine);
        engine.add_port(PortIx(0), port).unwrap();
        let policy = || {
            let mut reply = [0; 1];
            outer.send(&[POLICY]).unwrap();
            outer.recv(&mut reply).unwrap();
            i32::from(reply[0] - b'0')
        };

        // An unprivileged worker leaves its settings alone.
        let is_refused = engine.health()[0].slice_refused.is_some();
        let during_stream = if is_refused { libc::SCHED_OTHER } else { libc::SCHED_BATCH };
        eventually(|| {
            outer.send(&[STREAM]).unwrap();
            (policy() == during_stream).then_some(())
        });

        eventually(|| (policy() == libc::SCHED_OTHER).then_some(()));
        engine.stop().unwrap();
    }

    #[test]
    fn ports_and_tunnel_sources_are_spread_under_load() {
        let engine = start(4);
        let [(busy, busy_outer), (second, port_outer)] = [port(&engine), port(&engine)];
        let [(mut both, first_outer), (other, other_outer)] = [tunnel(&engine), tunnel(&engine)];
        both.sources.extend(other.sources);
        engine.add_port(PortIx(0), busy).unwrap();
        engine.add_port(PortIx(1), second).unwrap();
        engine.set_tunnel(Some(both)).unwrap();
        for (outer, worker) in
            [(port_outer, "weft-1"), (other_outer, "weft-2"), (first_outer, "weft-3")]
        {
            eventually(|| {
                for _ in 0..4 {
                    busy_outer.send(&[WORK]).unwrap();
                }
                (who(&outer) == worker).then_some(())
            });
        }
        engine.stop().unwrap();
    }

    #[test]
    fn removed_port_is_closed() {
        for workers in 1..=3 {
            let engine = start(workers);
            for ix in [PortIx(0), PortIx(1), PortIx(7)] {
                let (port, outer) = port(&engine);
                engine.add_port(ix, port).unwrap();
                outer.send(b"x").unwrap();
                engine.remove_port(ix).unwrap();
                assert!(outer.send(b"x").is_err(), "the port is still held");
            }
            engine.stop().unwrap();
        }
    }

    #[test]
    fn replaced_and_stopped_ports_are_closed() {
        let engine = start(2);
        let (first, first_outer) = port(&engine);
        engine.add_port(PortIx(1), first).unwrap();
        let (second, second_outer) = port(&engine);
        engine.add_port(PortIx(1), second).unwrap();
        assert!(first_outer.send(b"x").is_err());
        second_outer.send(b"x").unwrap();
        let (tunnel, tunnel_outer) = tunnel(&engine);
        engine.set_tunnel(Some(tunnel)).unwrap();
        engine.stop().unwrap();
        assert!(second_outer.send(b"x").is_err());
        assert!(tunnel_outer.send(b"x").is_err());
    }

    #[test]
    fn tunnel_can_be_added_and_replaced() {
        let engine = start(2);
        engine.set_tunnel(None).unwrap();
        let (first, first_outer) = tunnel(&engine);
        engine.set_tunnel(Some(first)).unwrap();
        first_outer.send(b"x").unwrap();
        let (second, second_outer) = tunnel(&engine);
        engine.set_tunnel(Some(second)).unwrap();
        assert!(first_outer.send(b"x").is_err());
        engine.set_tunnel(None).unwrap();
        assert!(second_outer.send(b"x").is_err());
    }

    #[test]
    fn worker_panic_is_reported_without_blocking() {
        let engine = start(2);
        // This port belongs to the primary worker, so no other worker polls it.
        let (first, outer) = port(&engine);
        engine.add_port(PortIx(2), first).unwrap();
        outer.send(&[PANIC]).unwrap();
        let ended = eventually(|| engine.health()[0].ended.clone());
        assert_eq!(ended, "panicked: requested");
        assert_eq!(engine.health()[1].ended, None);
        let started = Instant::now();
        engine.remove_port(PortIx(3)).unwrap();
        let (port, _outer) = port(&engine);
        let added = engine.add_port(PortIx(3), port);
        assert!(matches!(added, Err(EngineError::WorkerEnded { worker: 0 })), "{added:?}");
        let stopped = engine.stop();
        assert!(matches!(stopped, Err(EngineError::WorkerEnded { worker: 0 })), "{stopped:?}");
        assert!(started.elapsed() < ANSWER_TIMEOUT);
    }

    /// Produces a frame of `len` bytes for each datagram, and reports it on `served`.
    #[derive(Debug)]
    struct FrameSource {
        socket: UnixDatagram,
        len: usize,
        served: Sender<usize>,
    }

    impl Source for FrameSource {
        fn fd(&self) -> BorrowedFd<'_> {
            self.socket.as_fd()
        }

        fn receive(&mut self, context: &mut Context<'_>, batch: &mut Batch) -> io::Result<()> {
            match self.socket.recv(&mut [0; 16]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                received => received?,
            };

            let mut frame = context.pool.take().unwrap();
            assert!(frame.append(&vec![0; self.len]));
            context.count_received(PortIx(0), &frame);
            batch.push(frame);
            self.served.send(self.len).map_err(io::Error::other)
        }
    }

    /// Blocks its worker until it receives a second datagram.
    #[derive(Debug)]
    struct GateSource(UnixDatagram);

    impl Source for GateSource {
        fn fd(&self) -> BorrowedFd<'_> {
            self.0.as_fd()
        }

        fn receive(&mut self, _context: &mut Context<'_>, _batch: &mut Batch) -> io::Result<()> {
            self.0.recv(&mut [0; 16])?;
            self.0.send(b"closed")?;
            self.0.recv(&mut [0; 16]).map(|_| ())
        }
    }

    #[test]
    fn small_batches_are_served_first() {
        const LENS: [usize; 3] = [60_000, 100, 60_001];
        let engine = start(1);
        let (served, order) = crossbeam::channel::unbounded();
        let add = |ix, source: Box<dyn Source>| {
            let (port, outer) = port(&engine);
            engine.add_port(ix, Port { source, ..port }).unwrap();
            outer
        };
        let outers = [0, 1, 2].map(|ix| {
            let (socket, outer) = UnixDatagram::pair().unwrap();
            socket.set_nonblocking(true).unwrap();
            let source = FrameSource { socket, len: LENS[ix], served: served.clone() };
            add(PortIx(u16::try_from(ix).unwrap()), Box::new(source));
            outer
        });
        let (gate, gate_outer) = UnixDatagram::pair().unwrap();
        add(PortIx(7), Box::new(GateSource(gate)));
        let take = || order.recv_timeout(DEADLINE).unwrap();
        for outer in &outers {
            outer.send(b"x").unwrap();
            take();
        }
        for _ in 0..20 {
            gate_outer.send(b"x").unwrap();
            gate_outer.recv(&mut [0; 16]).unwrap();
            for outer in &outers {
                outer.send(b"x").unwrap();
            }
            gate_outer.send(b"x").unwrap();
            assert_eq!(take(), LENS[1]);
            let mut others = [take(), take()];
            others.sort_unstable();
            assert_eq!(others, [LENS[0], LENS[2]]);
        }
    }

    #[test]
    fn lost_device_is_reported_and_closed() {
        let engine = start(2);
        let (port, outer) = port(&engine);
        engine.add_port(PortIx(2), port).unwrap();
        outer.send(&[VANISH]).unwrap();
        let lost = eventually(|| engine.take_lost_sources().pop());
        assert_eq!(lost, LostSource { port: Some(PortIx(2)), error: "gone".to_owned() });
        outer.send(&[PANIC]).unwrap();
        engine.remove_port(PortIx(2)).unwrap();
        assert_eq!(engine.health()[0].ended, None);
    }

    #[test]
    fn silently_lost_device_is_detected_under_load() {
        let engine = start(2);
        let (mut silent, _outer) = port(&engine);
        let (inner, outer) = UnixDatagram::pair().unwrap();
        let is_gone = Arc::new(AtomicBool::new(false));
        silent.source = Box::new(SilentSource(inner, Arc::clone(&is_gone)));
        engine.add_port(PortIx(2), silent).unwrap();
        // Keep the source readable, so that the worker never sleeps.
        outer.send(b"x").unwrap();
        let heartbeat = engine.health()[0].last_breath;
        eventually(|| (engine.health()[0].last_breath < heartbeat).then_some(()));
        assert_eq!(engine.take_lost_sources(), []);
        is_gone.store(true, Ordering::Relaxed);
        let lost = eventually(|| engine.take_lost_sources().pop());
        assert_eq!(lost, LostSource { port: Some(PortIx(2)), error: "unplugged".to_owned() });
        assert!(outer.send(b"x").is_err(), "its source is closed");
        assert_eq!(engine.take_lost_sources(), [], "reported once");
    }

    #[test]
    fn idle_worker_wakes_once_per_second() {
        const IDLE: Duration = crate::runtime::worker::IDLE_MAX;
        let engine = start(1);
        let heartbeat = || Instant::now() - engine.health()[0].last_breath;
        let next = |last| {
            eventually(|| Some(heartbeat()).filter(|heartbeat| *heartbeat > last + IDLE / 4))
        };
        // The first heartbeat may come immediately. The second is triggered only by the timeout.
        let first = next(heartbeat());
        let second = next(first);
        assert!(second - first > IDLE * 9 / 10, "it woke after {:?}", second - first);
    }

    #[test]
    fn publisher_frees_replaced_tables() {
        let engine = start(2);
        let old = Arc::downgrade(&engine.tables());
        engine.publish(tables());
        eventually(|| {
            engine.publish(tables());
            (old.strong_count() == 0).then_some(())
        });
    }

    #[test]
    fn invalid_port_is_rejected() {
        let engine = start(2);
        let (mut short, outer) = port(&engine);
        short.sinks.pop();
        let added = engine.add_port(PortIx(1), short);
        assert!(matches!(added, Err(EngineError::WrongCount { given: 1, workers: 2 })));
        assert!(outer.send(b"x").is_err(), "the refused port is closed");
        let (far, _outer) = port(&engine);
        let added = engine.add_port(PortIx(8), far);
        assert!(matches!(added, Err(EngineError::TooManyPorts { port: 8, ports_max: 8 })));
    }
}
