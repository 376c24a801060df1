//! The HTTP proxy: listeners, and worker threads that each own their connections and pools.

mod access_log;
mod auth;
mod connection;
mod convert;
mod datagrams;
mod encoders;
mod exchange;
mod executor;
mod ext_auth;
mod handle;
mod http1;
mod http2;
mod key;
mod link;
mod mirror;
mod names;
mod passthrough;
mod pool;
mod replay;
mod response;
mod spool;
pub mod stats;
mod tls;
mod tunnel;
mod udp;
mod upload;
mod upstream;
mod wire;
mod worker;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result};
use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable, select_all};
use futures_util::stream::FuturesUnordered;
use objects::cluster::gateway::ListenerProtocol;
use share::{Limiter, Limits};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::spawn_local;

use self::access_log::AccessLog;
use self::connection::Accepted;
use self::spool::DiskUse;
use self::stats::{Failure, Stats};
pub use self::worker::Settings;
use self::worker::{Shared, Worker};
use super::live::Live;
use super::routing::port::{Entrance, Port};

/// Maximum number of client connections.
const CONNECTIONS_MAX: usize = 10_000;

/// Maximum number of sessions of UDPRoutes.
const SESSIONS_MAX: usize = 10_000;

/// Interval at which a worker writes its access log and closes idle backend connections.
const UPKEEP: Duration = Duration::from_millis(200);

/// What a worker is given to serve.
enum Job {
    Connection(Accepted),
    /// A listening socket, which is served until the channel closes or reports an error.
    Datagrams((Port, std::net::UdpSocket), oneshot::Sender<io::Error>),
}

/// The running workers.
#[expect(missing_debug_implementations, reason = "its state includes private keys")]
pub struct Proxy {
    shared: Arc<Shared>,
    connections: Arc<Limiter>,
    queues: Vec<mpsc::UnboundedSender<Job>>,
    next: AtomicUsize,
    stats: Vec<Arc<Stats>>,
    threads: Vec<JoinHandle<()>>,
}

impl Proxy {
    /// Starts the worker threads.
    pub fn start(settings: Settings, live: Arc<Live>) -> Result<Self> {
        let (log, log_thread) =
            settings.has_access_log.then(access_log::start).transpose()?.unzip();
        let tls = tls::Configs::new(Arc::clone(&live))?;
        let hashing = Arc::new(Semaphore::new(settings.threads.div_ceil(2)));
        let (disk, is_draining) = (DiskUse::default(), AtomicBool::new(false));
        let sessions = Limiter::new(Limits { all: SESSIONS_MAX, each: SESSIONS_MAX });
        let shared = Arc::new(Shared { sessions, settings, live, tls, hashing, disk, is_draining });
        let (mut queues, mut all_stats, mut threads) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..shared.settings.threads {
            let (queue, accepted) = mpsc::unbounded_channel();
            let (shared, stats, log) = (Arc::clone(&shared), Arc::<Stats>::default(), log.clone());
            queues.push(queue);
            all_stats.push(Arc::clone(&stats));
            let run = move || {
                let worker = Worker::new(shared, stats, log.map(AccessLog::new));
                if let Err(error) = work(&Rc::new(worker), accepted) {
                    tracing::error!(%error, "cannot start a proxy thread");
                }
            };
            threads.push(
                thread::Builder::new()
                    .name("weft-proxy".into())
                    .spawn(run)
                    .context("cannot start a thread")?,
            );
        }
        threads.extend(log_thread);
        let connections = Limiter::new(Limits { all: CONNECTIONS_MAX, each: CONNECTIONS_MAX });
        Ok(Self {
            shared,
            connections,
            queues,
            next: AtomicUsize::new(0),
            stats: all_stats,
            threads,
        })
    }

    /// Returns each worker's counters.
    pub fn stats(&self) -> Vec<Arc<Stats>> {
        self.stats.clone()
    }

    /// Accepts connections on a port for Ingresses. Returns only after a failure.
    pub async fn accept(&self, listener: TcpListener, is_tls: bool) -> Result<Infallible> {
        let port = listener.local_addr()?.port();
        let protocol = if is_tls { ListenerProtocol::Https } else { ListenerProtocol::Http };
        self.accept_at(listener, || Some((Entrance::Ingress(port), protocol))).await
    }

    /// Serves the ports of Gateways as they come and go. Returns only after a failure.
    pub async fn serve_gateways(&self) -> Result<Infallible> {
        let (mut wanted, mut tasks) =
            (self.shared.live.sockets.subscribe(), FuturesUnordered::new());
        let mut served: BTreeMap<Port, (Arc<[OwnedFd]>, AbortHandle)> = BTreeMap::new();
        loop {
            let current = wanted.borrow_and_update().clone();
            let gone = served.extract_if(.., |port, (old, _)| {
                current.get(port).is_none_or(|new| !Arc::ptr_eq(old, new))
            });
            gone.for_each(|(_, (_, task))| task.abort());
            for (port, sockets) in current {
                served.entry(port).or_insert_with(|| {
                    let (task, handle) = abortable(self.serve_port(port, Arc::clone(&sockets)));
                    tasks.push(task);
                    (sockets, handle)
                });
            }
            tokio::select! {
                changed = wanted.changed() => changed?,
                Some(ended) = tasks.next() => if let Ok(failure) = ended {
                    return failure;
                },
            }
        }
    }

    async fn serve_port(&self, port: Port, sockets: Arc<[OwnedFd]>) -> Result<Infallible> {
        let entrance = || {
            let gateways = &self.shared.live.compiled.load().table.gateways;
            let at = gateways.local.get(&port)?;
            Some((Entrance::Gateway(at.clone()), gateways.protocol(at)?))
        };
        let serve = async |socket: &OwnedFd| {
            let socket = loop {
                match socket.try_clone() {
                    Ok(socket) => break socket,
                    Err(_) => self.back_off().await,
                }
            };
            if !port.is_udp {
                return self.accept_at(TcpListener::from_std(socket.into())?, entrance).await;
            }
            let (sender, failure) = oneshot::channel();
            self.dispatch(Job::Datagrams((port, socket.into()), sender))?;
            Err(failure.await?.into())
        };
        let (failure, ..) = select_all(sockets.iter().map(|socket| Box::pin(serve(socket)))).await;
        failure.with_context(|| format!("cannot serve {port}"))
    }

    /// Counts a failure to accept. The usual cause, a lack of file descriptors, persists for a while.
    async fn back_off(&self) {
        self.stats[0].fail(Failure::Accept);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    fn dispatch(&self, job: Job) -> Result<()> {
        let queue = &self.queues[self.next.fetch_add(1, Ordering::Relaxed) % self.queues.len()];
        queue.send(job).map_err(|_| anyhow::anyhow!("a proxy thread has stopped"))
    }

    /// `entrance` returns what the port currently stands for.
    async fn accept_at(
        &self,
        listener: TcpListener,
        entrance: impl Fn() -> Option<(Entrance, ListenerProtocol)>,
    ) -> Result<Infallible> {
        loop {
            let accepted =
                listener.accept().await.and_then(|(stream, peer)| Ok((stream.into_std()?, peer)));
            let (Ok((stream, peer)), Some((entrance, protocol))) = (accepted, entrance()) else {
                self.back_off().await;
                continue;
            };
            let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            let permit = self.connections.displace(super::routing::rate::owner(peer.ip()));
            self.dispatch(Job::Connection(Accepted { stream, peer, entrance, protocol, permit }))?;
        }
    }

    /// Asks clients to close their connections after the current request.
    pub fn start_draining(&self) {
        self.shared.is_draining.store(true, Ordering::Relaxed);
    }

    /// Closes the ports of Gateways, so that clients do not wait in their backlogs.
    pub fn close_gateway_ports(&self) {
        self.shared.live.sockets.send_modify(BTreeMap::clear);
    }

    /// Whether all connections have ended.
    pub fn is_drained(&self) -> bool {
        self.connections.total() == 0
    }

    /// Closes the remaining connections and writes the rest of the access log.
    pub async fn stop(self) {
        drop(self.queues);
        // The log's thread may be blocked on its output.
        let deadline = Instant::now() + Duration::from_secs(2);
        while Instant::now() < deadline && !self.threads.iter().all(JoinHandle::is_finished) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

fn work(worker: &Rc<Worker>, mut queue: mpsc::UnboundedReceiver<Job>) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default())?;
    runtime.block_on(async {
        let mut upkeep = tokio::time::interval(UPKEEP);
        loop {
            tokio::select! {
                job = queue.recv() => match job {
                    Some(Job::Datagrams(socket, open)) => drop(spawn_local(udp::serve(Rc::clone(worker), socket, open))),
                    Some(Job::Connection(accepted)) => drop(spawn_local(connection::supervise(Rc::clone(worker), accepted))),
                    None => return,
                },
                now = upkeep.tick() => {
                    worker.date.replace(httpdate::fmt_http_date(SystemTime::now()));
                    worker.pool.close_idle(now.into_std());
                    worker.log.iter().for_each(|log| log.flush(&worker.stats));
                }
            }
        }
    });
    drop(runtime);
    worker.log.iter().for_each(|log| log.flush(&worker.stats));
    Ok(())
}
