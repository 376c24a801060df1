//! The loops that accept clients and hand them to the workers in turn.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable, select_all};
use futures_util::stream::FuturesUnordered;
use objects::cluster::gateway::ListenerProtocol;
use share::{Limiter, Limits};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::connection::{Accepted, Cohort};
use super::stats::{Failure, Stats};
use crate::live::Live;
use crate::routing::port::{Entrance, Port};
use crate::routing::rate::owner;

/// Maximum number of client connections.
const CONNECTIONS_MAX: usize = 10_000;

/// What a worker is given to serve.
pub(super) enum Job {
    Connection(Accepted),
    /// A listening socket, which is served until the channel closes or reports an error.
    Datagrams((Port, std::net::UdpSocket), oneshot::Sender<io::Error>),
}

/// Accepts clients. The workers stop when it is dropped.
#[derive(Debug)]
pub struct Acceptor {
    live: Arc<Live>,
    stats: Arc<Stats>,
    pub(super) connections: Arc<Limiter>,
    queues: Vec<mpsc::UnboundedSender<Job>>,
    next: AtomicUsize,
    cohort: Mutex<Cohort>,
}

impl Acceptor {
    pub(super) fn new(
        live: Arc<Live>,
        stats: Arc<Stats>,
        queues: Vec<mpsc::UnboundedSender<Job>>,
    ) -> Self {
        let connections = Limiter::new(Limits { all: CONNECTIONS_MAX, each: CONNECTIONS_MAX });
        Self {
            live,
            stats,
            connections,
            queues,
            next: AtomicUsize::new(0),
            cohort: Mutex::default(),
        }
    }

    /// Ends the current cohort. The result can be upgraded while any of its connections is open.
    pub(super) fn end_cohort(&self) -> Weak<()> {
        let mut current = self.cohort.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::downgrade(&std::mem::take(&mut *current))
    }

    /// Accepts connections on a port for Ingresses. Returns only after a failure.
    pub async fn accept(&self, listener: TcpListener, is_tls: bool) -> Result<Infallible> {
        let port = listener.local_addr()?.port();
        let protocol = if is_tls { ListenerProtocol::Https } else { ListenerProtocol::Http };
        self.accept_at(listener, || Some((Entrance::Ingress(port), protocol))).await
    }

    /// Serves the ports of Gateways as they come and go. Returns only after a failure.
    pub async fn serve_gateways(&self) -> Result<Infallible> {
        let (mut wanted, mut tasks) = (self.live.sockets.subscribe(), FuturesUnordered::new());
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
            let gateways = &self.live.compiled.load().table.gateways;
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
        self.stats.fail(Failure::Accept);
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
            let permit = self.connections.displace(owner(peer.ip()));
            let cohort = Arc::clone(&self.cohort.lock().unwrap_or_else(PoisonError::into_inner));
            let accepted = Accepted { stream, peer, entrance, protocol, permit, cohort };
            self.dispatch(Job::Connection(accepted))?;
        }
    }
}
