//! A BGP speaker that announces this node's prefixes and installs no routes.
//!
//! It only opens connections, so it can run beside another speaker that listens on port 179. When
//! the daemon exits, a connection closes without a NOTIFICATION, which starts graceful restart.
//!
//! Gossip already provides the routes between nodes, so only the routers need to learn anything. They must
//! accept incoming sessions. BFD and route import need BIRD or FRR on the host, as `docs/bgp.md` describes.
//! Always requiring one of those would add a second daemon and its configuration to every node.

mod addresses;
mod health;
mod host_sessions;
mod messages;
mod notification;
mod session;
mod socket;
mod withdrawal;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use api::bgp::BgpSession;
use conf::{BgpConfig, BgpRouter};
use futures_util::FutureExt as _;
use plan::announcements::Routes;
use share::tasks::run_blocking;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

use self::health::Health;
pub use self::messages::Local;
use self::session::Progress;
pub use self::session::Session;
pub use self::withdrawal::withdraw_all;

const TICK: Duration = Duration::from_millis(250);

/// Interval at which the next hops are compared with the host's addresses.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Interval at which the sessions of the host's routing daemon are checked.
const HOST_INTERVAL: Duration = Duration::from_secs(10);

/// How long a router may leave its receive window closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds of the backoff between connections. The first retry is quick, because a router may reject
/// a connection while it still has that of the previous daemon.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(4);

/// Number of failures after which the next source address is tried. A starting router rejects all.
const TRIES_PER_SOURCE: usize = 3;

/// The state that the control plane shares with the sessions' tasks.
#[derive(Debug, Clone, Default)]
pub struct Speaker {
    /// `None` during startup. Routers drop the routes that a new session does not repeat, so none
    /// starts before they are known.
    pub routes: watch::Sender<Option<Routes>>,
    /// By the index of the router.
    sessions: watch::Sender<BTreeMap<usize, Health>>,
    host_problem: watch::Sender<Option<String>>,
}

/// The error with which this node ends a session that no longer fits it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Outdated(&'static str);

/// What a router's task keeps between its connections.
struct Attempts {
    ix: usize,
    router: BgpRouter,
    local: Local,
    /// The number of failures that may be due to the source address. It selects the next one.
    turn: usize,
    /// The source address of the last established session.
    proven: Option<IpAddr>,
}

impl Speaker {
    pub fn sessions(&self) -> Vec<BgpSession> {
        let all = self.sessions.borrow();
        let mut sessions = Vec::from_iter(all.values().map(|health| health.status(Instant::now())));
        sessions.sort_by_key(|session| session.router);
        sessions
    }

    pub fn problems(&self) -> Vec<String> {
        let (sessions, routes) = (self.sessions.borrow(), self.routes.borrow());
        let Some(routes) = &*routes else { return Vec::new() };
        let mut problems =
            health::problems(&Vec::from_iter(sessions.values()), &routes.prefixes, Instant::now());
        problems.extend(
            self.host_problem.borrow().clone().filter(|problem| !problems.contains(problem)),
        );
        problems
    }

    /// Checks the interfaces on which the host's routing daemon has sessions.
    pub async fn watch_host(self) {
        while let Ok(found) = run_blocking(host_sessions::problem).await {
            let failed = |why| Some(format!("cannot check the host's BGP sessions: {why:#}"));
            self.host_problem.send_replace(found.unwrap_or_else(failed));
            tokio::time::sleep(HOST_INTERVAL).await;
        }
    }

    /// Keeps a session with the router number `ix` while it applies to this node. `fallback_id`
    /// identifies a node without an IPv4 underlay.
    pub async fn run(self, config: BgpConfig, ix: usize, fallback_id: Ipv4Addr) {
        let applies = |routes: &Option<Routes>| {
            routes.as_ref().is_some_and(|routes| routes.routers.contains(&ix))
        };
        let (mut routes, mut backoff, router) =
            (self.routes.subscribe(), RETRY_MIN, config.routers[ix]);
        let local = Local { config, id: fallback_id, next_hops: Vec::new(), has_restarted: true };
        let mut attempts = Attempts { ix, router, local, turn: 0, proven: None };
        loop {
            let ready = routes.wait_for(applies).await;
            let Some(underlay) = ready.ok().and_then(|routes| Some(routes.as_ref()?.underlay))
            else {
                return;
            };
            attempts.local.id = if let IpAddr::V4(v4) = underlay { v4 } else { fallback_id };
            let started = Instant::now();
            self.sessions.send_modify(|all| {
                all.entry(ix).or_insert_with(|| Health::new(&router, started));
            });
            // A defect in the codec must not let a router stop the daemon.
            let ended = AssertUnwindSafe(self.connect(&mut attempts, underlay)).catch_unwind();
            let Err(error) = ended.await.unwrap_or_else(|_| Err(anyhow!("the session panicked")));
            if let Some(Outdated(why)) = error.downcast_ref() {
                tracing::info!(router = %router.address, "BGP session closed: {why}");
                self.sessions.send_modify(|all| {
                    all.entry(ix).and_modify(|health| health.restart(why, Instant::now()));
                });
            } else {
                self.report(&attempts, &Err(format!("{error:#}")));
            }
            // A router that does not listen has not judged the source.
            let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
            attempts.turn += usize::from(kind != Some(io::ErrorKind::ConnectionRefused));
            backoff =
                if started.elapsed() > RETRY_MAX { RETRY_MIN } else { RETRY_MAX.min(backoff * 2) };
            tokio::time::sleep(backoff).await;
            if !applies(&routes.borrow()) {
                self.sessions.send_modify(|all| drop(all.remove(&ix)));
            }
        }
    }

    async fn connect(&self, attempts: &mut Attempts, underlay: IpAddr) -> Result<Infallible> {
        let Attempts { ix, router, .. } = *attempts;
        let sources = addresses::sources(&router, |address| address == underlay)?;
        let next = sources[attempts.turn / TRIES_PER_SOURCE % sources.len()];
        let source = attempts.proven.filter(|source| sources.contains(source)).unwrap_or(next);
        let mut stream = socket::connect(&attempts.local.config, &router, source).await?;
        let own = stream.local_addr()?;
        attempts.local.next_hops = addresses::next_hops(own, &attempts.local.next_hops)?;
        let mut session = Session::new(attempts.local.clone(), router.asn, Instant::now())?;
        let (mut routes, mut buffer, mut result) =
            (self.routes.subscribe(), vec![0; 16 << 10], Ok(()));
        let mut next_check = Instant::now() + ADDRESS_INTERVAL;
        let mut interface_problem = None;
        loop {
            if Instant::now() >= next_check {
                // Only a warning depends on this, so a failure must not end the session.
                interface_problem =
                    addresses::interface_problem(router.address.ip(), router.interface())
                        .unwrap_or_else(|error| {
                            tracing::debug!("cannot check the session's interface: {error:#}");
                            None
                        });
                next_check = Instant::now() + ADDRESS_INTERVAL;
                let hops = addresses::next_hops(own, &attempts.local.next_hops)?;
                // The OPEN names the families, so they need a new session.
                let families = |hops: &[IpAddr]| (hops.len(), hops.contains(&messages::VIA_IPV6));
                ensure!(
                    families(&hops) == families(&attempts.local.next_hops),
                    Outdated("the node's address families changed")
                );
                if hops != attempts.local.next_hops {
                    session.set_next_hops(&hops);
                    attempts.local.next_hops = hops;
                }
            }
            result = result.and_then(|()| {
                let routes = routes.borrow_and_update();
                let routes = routes.as_ref().filter(|routes| routes.underlay == underlay);
                let routes = routes.ok_or(Outdated("the node's address changed"))?;
                if !routes.routers.contains(&ix) {
                    session.cease()?;
                    return Err(Outdated("the router is no longer for this node").into());
                }
                session.set_metrics(&routes.metrics);
                session.poll(&routes.prefixes, Instant::now())
            });
            let written = timeout(WRITE_TIMEOUT, stream.write_all(&session.take_output())).await;
            result?;
            written.context("the router does not read")??;
            if let Some(progress) = session.progress() {
                attempts.local.has_restarted = false;
                (attempts.proven, attempts.turn) = (Some(source), 0);
                let interface_problem = interface_problem.clone().filter(|_| progress.has_ipv4);
                self.report(attempts, &Ok(Progress { interface_problem, ..progress }));
            }
            result = tokio::select! {
                len = stream.read(&mut buffer) => {
                    let len = len?;
                    ensure!(len > 0, "the router closed the connection");
                    session.receive(&buffer[..len], Instant::now())
                }
                _ = timeout(TICK, routes.changed()) => Ok(()),
            };
        }
    }

    /// Records a session's progress, or why it is down.
    fn report(&self, attempts: &Attempts, state: &Result<Progress, String>) {
        let router = attempts.router.address;
        self.sessions.send_modify(|all| {
            if all
                .get_mut(&attempts.ix)
                .is_some_and(|progress| progress.update(state.clone(), Instant::now()))
            {
                match state {
                    Ok(_) => tracing::info!(%router, "BGP session established"),
                    Err(error) => tracing::warn!(%router, "BGP session lost: {error}"),
                }
            }
        });
    }
}
