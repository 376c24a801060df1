//! The HTTP proxy: listeners, and worker threads that each own their connections and pools.
//!
//! # Limits
//!
//! - A TLS backend needs TLS 1.3, or TLS 1.2 with ECDHE, AES-GCM or ChaCha20, and no P-521 key.
//! - Client certificates are rejected if they have an RSA-PSS key or a PSS salt that differs in length from its
//!   hash, or if their authority has name constraints on e-mail addresses or URIs. A Secret whose authorities all
//!   have RSA-PSS keys is invalid.
//! - Over HTTP/2, a query must escape `"`, `<` and `>`.
//! - Header names are RFC 9110 tokens, and `Transfer-Encoding` is only `chunked`, without `Content-Length`.
//!   Anything else gets 400, or 502 if a backend has sent it.
//! - WebSockets and large HTTP/1 bodies have no limit on the time that a backend takes to acknowledge data.
//! - Request bodies are buffered in `$TMPDIR` or `/tmp`, and streamed once that space is used up. Gateway API
//!   always streams them.
//! - 103 Early Hints pass from HTTP/1 backends to HTTP/2 clients, with `Link` and `Content-Security-Policy`.
//! - A silent passthrough connection is closed after an hour, or after `proxy-read-timeout` if that is longer. A
//!   vanished backend of a TLS or TCP connection is noticed after 60 s while idle, or after 10 s of unacknowledged
//!   data once its endpoint is removed.
//! - Clients of a Gateway's TLS listener must start with a handshake of TLS 1.2 or 1.3, even for passthrough.

mod accept;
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
mod hints;
mod http1;
mod http2;
mod key;
mod link;
mod logins;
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
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result};
use share::{Limiter, Limits};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_local;

pub use self::accept::Acceptor;
use self::accept::Job;
use self::access_log::AccessLog;
use self::spool::DiskUse;
use self::stats::Stats;
pub use self::worker::Settings;
use self::worker::{Shared, Worker};
use super::live::Live;

/// Maximum number of sessions of UDPRoutes.
const SESSIONS_MAX: usize = 10_000;

/// Interval at which a worker writes its access log and closes idle backend connections.
const UPKEEP: Duration = Duration::from_millis(200);

/// The running workers.
#[expect(missing_debug_implementations, reason = "its state includes private keys")]
pub struct Proxy {
    shared: Arc<Shared>,
    acceptor: Acceptor,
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
        let acceptor = Acceptor::new(Arc::clone(&shared.live), Arc::clone(&all_stats[0]), queues);
        Ok(Self { shared, acceptor, stats: all_stats, threads })
    }

    /// Returns each worker's counters.
    pub fn stats(&self) -> Vec<Arc<Stats>> {
        self.stats.clone()
    }

    /// Returns what accepts clients for the workers.
    pub fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    /// Asks clients to close their connections after the current request.
    pub fn start_draining(&self) {
        self.shared.is_draining.store(true, Ordering::Relaxed);
    }

    /// Completes once every open connection is younger than about `age`.
    pub async fn outlast_long_connections(&self, age: Duration) {
        let mut older = Vec::new();
        loop {
            older.push(self.acceptor.end_cohort());
            let deadline = Instant::now() + age;
            while Instant::now() < deadline {
                older.retain(|cohort| cohort.strong_count() > 0);
                if older.is_empty() {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Closes the ports of Gateways, so that clients do not wait in their backlogs.
    pub fn close_gateway_ports(&self) {
        self.shared.live.sockets.send_modify(BTreeMap::clear);
    }

    /// Whether all connections have ended.
    pub fn is_drained(&self) -> bool {
        self.acceptor.connections.total() == 0
    }

    /// Closes the remaining connections and writes the rest of the access log.
    pub async fn stop(self) {
        drop(self.acceptor);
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
