//! A BGP speaker that announces this node's prefixes and installs no routes.
//!
//! It only opens connections, so it can run beside another speaker that listens on port 179. When
//! the daemon exits, a connection closes without a NOTIFICATION, which starts graceful restart.

mod messages;
mod session;
mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use conf::{BgpConfig, BgpRouter};
use futures_util::FutureExt as _;
use ipnetwork::IpNetwork;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::messages::Local;
pub use self::session::Session;
use crate::api::bgp::BgpSession;

const TICK: Duration = Duration::from_millis(250);

/// How long a router may leave its receive window closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds of the backoff between connections. The first retry is quick, because a router may reject
/// a connection while it still has that of the previous daemon.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(4);

/// What this node announces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Routes {
    pub(crate) underlay: IpAddr,
    pub(crate) prefixes: BTreeSet<IpNetwork>,
}

/// The state that the control plane shares with the sessions' tasks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Speaker {
    /// `None` during startup. Routers drop the routes that a new session does not repeat, so none
    /// starts before they are known.
    pub(crate) routes: watch::Sender<Option<Routes>>,
    /// Each session's status, with the time at which it went up or down.
    sessions: watch::Sender<BTreeMap<SocketAddr, (BgpSession, Instant)>>,
}

impl Speaker {
    pub(crate) fn sessions(&self) -> Vec<BgpSession> {
        let sessions = self.sessions.borrow();
        let aged = |(it, since): &(BgpSession, Instant)| BgpSession {
            since_s: since.elapsed().as_secs(),
            ..it.clone()
        };
        sessions.values().map(aged).collect()
    }

    /// Keeps a session with `router` while it applies to this node. `fallback_id` identifies a node
    /// without an IPv4 underlay.
    pub(crate) async fn run(self, config: BgpConfig, router: BgpRouter, fallback_id: Ipv4Addr) {
        let applies =
            |routes: &Routes| router.nodes.is_none_or(|nodes| nodes.contains(routes.underlay));
        let (mut routes, mut backoff) = (self.routes.subscribe(), RETRY_MIN);
        let mut local =
            Local { config, id: fallback_id, next_hops: Vec::new(), has_restarted: true };
        loop {
            let ready = routes.wait_for(|it| it.as_ref().is_some_and(applies)).await;
            let Some(underlay) = ready.ok().and_then(|it| Some(it.as_ref()?.underlay)) else {
                return;
            };
            local.id = if let IpAddr::V4(v4) = underlay { v4 } else { fallback_id };
            let started = Instant::now();
            // A defect in the codec must not let a router stop the daemon.
            let ended = AssertUnwindSafe(self.connect(&mut local, router, underlay)).catch_unwind();
            let Err(error) = ended.await.unwrap_or_else(|_| Err(anyhow!("the session panicked")));
            self.report(router, Err(format!("{error:#}")));
            backoff =
                if started.elapsed() > RETRY_MAX { RETRY_MIN } else { RETRY_MAX.min(backoff * 2) };
            tokio::time::sleep(backoff).await;
            if !routes.borrow().as_ref().is_some_and(applies) {
                self.sessions.send_modify(|all| drop(all.remove(&router.address)));
            }
        }
    }

    async fn connect(
        &self,
        local: &mut Local,
        router: BgpRouter,
        underlay: IpAddr,
    ) -> Result<Infallible> {
        if !self.sessions.borrow().contains_key(&router.address) {
            self.report(router, Err("connecting".to_owned()));
        }
        let mut stream =
            socket::connect(router.address, local.config.password_file.as_deref()).await?;
        local.next_hops = socket::next_hops(stream.local_addr()?.ip())?;
        let mut session = Session::new(local.clone(), router.asn, Instant::now())?;
        let (mut routes, mut buffer, mut result) =
            (self.routes.subscribe(), vec![0; 16 << 10], Ok(()));
        loop {
            result = result.and_then(|()| {
                let routes = routes.borrow_and_update();
                let routes = routes.as_ref().filter(|it| it.underlay == underlay);
                session
                    .poll(&routes.context("the node's address changed")?.prefixes, Instant::now())
            });
            let written = timeout(WRITE_TIMEOUT, stream.write_all(&session.take_output())).await;
            result?;
            written.context("the router does not read")??;
            if let Some(progress) = session.progress() {
                local.has_restarted = false;
                self.report(router, Ok(progress));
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

    /// Records a session's [progress](Session::progress), or why it is down.
    fn report(&self, router: BgpRouter, state: Result<(usize, bool), String>) {
        let (announced, graceful_restart) = state.as_ref().copied().unwrap_or_default();
        let (BgpRouter { address: router, asn, .. }, established) = (router, state.is_ok());
        let new = BgpSession {
            router,
            asn,
            established,
            since_s: 0,
            announced,
            graceful_restart,
            error: state.err(),
        };
        self.sessions.send_modify(|all| {
            let before = all.get(&router).map(|(it, since)| (it.established, *since));
            match (before, &new.error) {
                (Some((false, _)), None) => tracing::info!(%router, "BGP session established"),
                (Some((true, _)), Some(error)) => {
                    tracing::warn!(%router, "BGP session lost: {error}");
                }
                _ => {}
            }
            let since =
                before.filter(|(was, _)| *was == established).map_or_else(Instant::now, |it| it.1);
            all.insert(router, (new, since));
        });
    }
}
