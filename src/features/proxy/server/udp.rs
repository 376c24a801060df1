//! The relay for UDPRoutes. Each client socket has a session with one endpoint, which is logged as one
//! request.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{Notify, oneshot};
use tokio::task::coop::consume_budget;

use super::datagrams::{Datagrams, Flow};
use super::exchange::{Client, Exchange};
use super::stats::Failure;
use super::worker::Worker;
use crate::message::head::RequestHead;
use crate::routing::backend::{Choice, Endpoint};
use crate::routing::port::Port;
use crate::routing::rate::owner;
use crate::routing::reply::Reply;
use crate::routing::request::Peer;
use crate::routing::route::Route;
use crate::routing::rule::Rule;

/// A session ends after a whole interval of this length without a datagram.
const IDLE: Duration = Duration::from_secs(60);

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; 64 << 10]);
}

struct Relay {
    worker: Rc<Worker>,
    port: Port,
    socket: Datagrams,
    sessions: RefCell<HashMap<Flow, Rc<Session>>>,
}

struct Session {
    backend: UdpSocket,
    endpoint: Arc<Endpoint>,
    /// The latest rule that is known to have the endpoint.
    rule: RefCell<Arc<Rule>>,
    is_active: Cell<bool>,
    dismissal: Notify,
}

/// Relays the datagrams of a listening socket until the receiver of `open` is dropped.
pub(super) async fn serve(
    worker: Rc<Worker>,
    (port, socket): (Port, std::net::UdpSocket),
    mut open: oneshot::Sender<io::Error>,
) {
    let relay = match Datagrams::new(socket) {
        Ok(socket) => Rc::new(Relay { worker, port, socket, sessions: RefCell::default() }),
        // Without a receiver, the port is no longer wanted.
        Err(error) => return drop(open.send(error)),
    };
    let read = || {
        BUFFER.with_borrow_mut(|buffer| {
            let (flow, data) = relay.socket.receive(buffer)?;
            if let Err(failure) = relay.forward(flow, data) {
                relay.worker.stats.fail(failure);
            }
            Ok(())
        })
    };
    loop {
        consume_budget().await;
        tokio::select! {
            read = relay.socket.when_readable(read) => if read.is_err() {
                relay.worker.stats.fail(Failure::DatagramLost);
            },
            () = open.closed() => break,
        }
    }
    relay.sessions.take().values().for_each(|session| session.dismissal.notify_one());
}

impl Relay {
    fn forward(self: &Rc<Self>, flow: Flow, data: &[u8]) -> Result<(), Failure> {
        let compiled = self.worker.shared.live.compiled.load();
        let gateways = &compiled.table.gateways;
        let rule = gateways
            .local
            .get(&self.port)
            .and_then(|at| gateways.listener(at, "")?.stream_rule("").ok());
        let mut sessions = self.sessions.borrow_mut();
        if !sessions
            .get(&flow)
            .zip(rule)
            .is_some_and(|(session, rule)| session.continues_under(rule))
        {
            sessions.remove(&flow).inspect(|old| old.dismissal.notify_one());
            sessions.insert(flow, self.start(flow, rule.ok_or(Failure::DatagramUnrouted)?)?);
        }
        let session = &sessions[&flow];
        session.is_active.set(true);
        // tokio would refuse until it has polled a new socket.
        SockRef::from(&session.backend).send(data).map(drop).map_err(|_| Failure::DatagramLost)
    }

    fn start(self: &Rc<Self>, flow: Flow, rule: &Arc<Rule>) -> Result<Rc<Session>, Failure> {
        let Route { backend, policy, fault, .. } = rule.pick(|| self.worker.roll());
        let endpoint = backend.pick(backend.endpoints(), Choice::RoundRobin, &[], Instant::now());
        let endpoint = endpoint.filter(|_| fault.is_none()).ok_or(Failure::DatagramUnrouted)?;
        let session = Rc::new(Session {
            backend: connect(endpoint.address).map_err(|_| Failure::DatagramLost)?,
            endpoint: Arc::clone(endpoint),
            rule: RefCell::new(Arc::clone(rule)),
            is_active: Cell::new(true),
            dismissal: Notify::new(),
        });
        let peer = Peer::new(Some(flow.client.ip().to_canonical()), false);
        let client = Rc::new(Client {
            worker: Rc::clone(&self.worker),
            peer,
            activity: Rc::default(),
            logins: Rc::default(),
        });
        let mut exchange = Exchange::start_relay(&client, RequestHead::default());
        let record = &mut exchange.record;
        (record.policy, record.service) =
            (Some(Arc::clone(policy)), Some(Arc::clone(&backend.name)));
        (record.status, record.endpoint) = (StatusCode::OK.as_u16(), Some(endpoint.address));
        tokio::task::spawn_local(Rc::clone(&session).run(Rc::downgrade(self), flow, exchange));
        Ok(session)
    }
}

fn connect(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None)?;
    socket.connect(&address.into())?;
    UdpSocket::from_std(socket.into())
}

impl Session {
    /// Whether the endpoint is still among the backends. A busy session would otherwise stay with a
    /// deleted pod, or outlast its ReferenceGrant.
    fn continues_under(&self, rule: &Arc<Rule>) -> bool {
        Arc::ptr_eq(&self.rule.replace(Arc::clone(rule)), rule)
            || rule.has_endpoint(self.endpoint.address)
    }

    async fn run(self: Rc<Self>, relay: Weak<Relay>, flow: Flow, mut exchange: Exchange) {
        let Exchange { client, record, .. } = &mut exchange;
        let worker = &client.worker;
        let permit = worker.shared.sessions.displace(owner(flow.client.ip().to_canonical()));
        let reply = |data: &[u8]| match relay.upgrade().map(|relay| relay.socket.send(flow, data)) {
            Some(Ok(len)) => record.bytes += len as u64,
            Some(Err(_)) | None => worker.stats.fail(Failure::DatagramLost),
        };
        let idle = async {
            while self.is_active.take() {
                tokio::time::sleep(IDLE).await;
            }
        };
        tokio::select! {
            error = self.read_replies(reply) => {
                worker.record_failure(&self.endpoint);
                record.set_reply(&Reply::new(StatusCode::BAD_GATEWAY, error.to_string()));
            }
            () = permit.revocation.wait() => worker.stats.fail(Failure::SessionDisplaced),
            // A backend such as a syslog server never replies, but has not refused anything either.
            () = idle => self.endpoint.succeeded(),
            () = self.dismissal.notified() => {}
        }
        if let Some(relay) = relay.upgrade() {
            let mut sessions = relay.sessions.borrow_mut();
            if sessions.get(&flow).is_some_and(|current| Rc::ptr_eq(current, &self)) {
                sessions.remove(&flow);
            }
        }
    }

    /// Passes on the endpoint's datagrams until it proves to be unreachable.
    async fn read_replies(&self, mut reply: impl FnMut(&[u8])) -> io::Error {
        loop {
            consume_budget().await;
            let socket = SockRef::from(&self.backend);
            let read = || {
                BUFFER.with_borrow_mut(|buffer| {
                    (&*socket).read(buffer).map(|len| reply(&buffer[..len]))
                })
            };
            match self.backend.async_io(Interest::READABLE | Interest::ERROR, read).await {
                Ok(()) => self.endpoint.succeeded(),
                // The kernel has learned the path's MTU, and fragments the next datagram.
                Err(error) if error.raw_os_error() == Some(nix::libc::EMSGSIZE) => {}
                Err(error) => return error,
            }
            self.is_active.set(true);
        }
    }
}
