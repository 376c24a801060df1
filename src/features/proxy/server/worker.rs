//! The state of a worker thread, and what all workers share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime};

use dns::lookup::Resolver;
use ipnetwork::IpNetwork;
use rand::RngExt as _;
use rand::rngs::StdRng;
use share::Limiter;
use tokio::sync::Semaphore;

use super::access_log::AccessLog;
use super::encoders::Encoders;
use super::names::Names;
use super::pool::Pool;
use super::spool::DiskUse;
use super::stats::{Failure, Stats};
use super::tls;
use crate::live::Live;
use crate::routing::backend::Endpoint;

/// The settings that are fixed while the proxy runs.
#[derive(Debug)]
pub struct Settings {
    /// Number of workers.
    pub threads: usize,
    /// The load balancers whose connections start with a PROXY protocol header.
    pub proxy_protocol: Vec<IpNetwork>,
    /// Whether each request is logged.
    pub has_access_log: bool,
    /// Without servers, the system's resolver is used.
    pub resolver: Resolver,
}

/// What all workers share.
pub(super) struct Shared {
    pub(super) settings: Settings,
    pub(super) live: Arc<Live>,
    pub(super) tls: tls::Configs,
    /// Limits the password hashes that are computed at a time.
    pub(super) hashing: Arc<Semaphore>,
    pub(super) disk: DiskUse,
    /// Limits the sessions of UDPRoutes.
    pub(super) sessions: Arc<Limiter>,
    pub(super) is_draining: AtomicBool,
}

/// The state of one thread.
pub(super) struct Worker {
    pub(super) shared: Arc<Shared>,
    pub(super) stats: Arc<Stats>,
    pub(super) pool: Pool,
    pub(super) names: Names,
    pub(super) log: Option<AccessLog>,
    pub(super) encoders: Encoders,
    /// The value of the `Date` header.
    pub(super) date: RefCell<String>,
    pub(super) random: RefCell<StdRng>,
    /// The number of requests in progress.
    pub(super) requests: Cell<usize>,
    /// The number of mirrored requests in progress.
    pub(super) copies: Cell<usize>,
    /// Each HTTP/2 connection with large windows holds a reference.
    pub(super) uploaders: Rc<()>,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, stats: Arc<Stats>, log: Option<AccessLog>) -> Self {
        Self {
            shared,
            stats,
            pool: Pool::default(),
            names: Names::default(),
            log,
            encoders: Encoders::default(),
            date: RefCell::new(httpdate::fmt_http_date(SystemTime::now())),
            random: RefCell::new(rand::make_rng()),
            requests: Cell::new(0),
            copies: Cell::new(0),
            uploaders: Rc::default(),
        }
    }

    pub(super) fn roll(&self) -> u64 {
        self.random.borrow_mut().random()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.shared.is_draining.load(Ordering::Relaxed)
    }

    pub(super) fn record_failure(&self, endpoint: &Endpoint) {
        self.stats.fail(Failure::Backend);
        if endpoint.failed(Instant::now()) {
            self.stats.fail(Failure::Ejection);
        }
    }
}
