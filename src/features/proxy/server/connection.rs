//! A client connection: its PROXY protocol header, its TLS handshake and its timeouts.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf as _;
use objects::cluster::gateway::ListenerProtocol;
use share::Permit;
use tokio::net::TcpStream;
use tokio::task::spawn_local;
use tokio_rustls::rustls::server::{Accepted as ClientHello, Acceptor};
use tokio_rustls::server::StartHandshake;

use super::exchange::{Activity, Client};
use super::stats::{self, Failure};
use super::wire::{HEAD_READ, Wire};
use super::worker::Worker;
use super::{http1, http2, passthrough};
use crate::message::proxy_protocol;
use crate::routing::port::Entrance;
use crate::routing::reply::Reply;
use crate::routing::request::Peer;
use crate::routing::{decide, tls};

/// Seconds for the TLS handshake and the first request head, and for each later head.
const HEAD_S: u32 = 10;

/// Seconds that a connection may have no request.
const IDLE_S: u32 = 75;

/// The same during shutdown. A busier connection is closed with its next response, which unlike
/// closing it while idle cannot cross a request.
const DRAINING_IDLE_S: u32 = 2;

/// Seconds that a client may accept no response data.
const STALL_S: u32 = 60;

/// Seconds that a connection without requests has to end once it should.
const CLOSING_S: u32 = 6;

/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

/// The connections that were accepted in one period. Each of them has a clone.
pub(super) type Cohort = Arc<()>;

/// A connection on its way to a worker.
pub(super) struct Accepted {
    pub(super) stream: std::net::TcpStream,
    pub(super) peer: SocketAddr,
    pub(super) entrance: Entrance,
    /// That of any listener on the port. The listeners of a TLS port may differ.
    pub(super) protocol: ListenerProtocol,
    pub(super) permit: Permit,
    pub(super) cohort: Cohort,
}

/// Serves a connection until it ends, times out or is displaced.
pub(super) async fn supervise(worker: Rc<Worker>, accepted: Accepted) {
    let Accepted { stream, peer, entrance, protocol, permit, cohort: _cohort } = accepted;
    let (stats, activity) = (&worker.stats, Rc::<Activity>::default());
    stats::add(&stats.opened, 1);
    let opening = Opening { worker: Rc::clone(&worker), activity: Rc::clone(&activity), protocol };
    // As a task of its own, it does not poll the timer and the revocation for each request.
    let mut task = spawn_local(opening.serve(stream, peer, entrance));
    let failure = tokio::select! {
        ended = &mut task => ended.unwrap_or(Err(Failure::Protocol)).err(),
        () = permit.revocation.wait() => Some(Failure::Displaced),
        failure = watch(&worker, &activity) => failure,
    };
    task.abort();
    failure.into_iter().for_each(|failure| stats.fail(failure));
    stats::add(&stats.closed, 1);
}

/// Checks the timeouts every second. Returns when the connection must be dropped.
async fn watch(worker: &Worker, activity: &Activity) -> Option<Failure> {
    let (mut progress, mut quiet_s, mut head_s, mut closing_s) = (0, 0, 0, 0);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let is_quiet = std::mem::replace(&mut progress, activity.progress.get()) == progress;
        let (is_idle, has_head) = (activity.requests.get() == 0, activity.has_partial_head.get());
        let (is_http2, is_draining) = (activity.is_http2.get(), worker.is_draining());
        quiet_s = if is_quiet { quiet_s + 1 } else { 0 };
        head_s = if is_quiet && has_head { head_s + 1 } else { 0 };
        closing_s += u32::from(activity.is_closing() && is_idle && is_quiet);
        if activity.unread.get() > 0 && quiet_s >= STALL_S {
            return Some(Failure::SlowClient);
        } else if closing_s > CLOSING_S {
            return None;
        }
        let idle_max_s = match (is_draining, progress == 0 && !is_http2) {
            (true, _) => DRAINING_IDLE_S,
            (false, true) => HEAD_S,
            (false, false) => IDLE_S,
        };
        let is_over = is_idle && !has_head && quiet_s >= idle_max_s;
        if is_over || head_s >= HEAD_S || (is_draining && is_http2) {
            activity.close();
        }
    }
}

/// A connection whose protocol is not known yet.
struct Opening {
    worker: Rc<Worker>,
    activity: Rc<Activity>,
    protocol: ListenerProtocol,
}

impl Opening {
    async fn serve(
        self,
        stream: std::net::TcpStream,
        address: SocketAddr,
        entrance: Entrance,
    ) -> Result<(), Failure> {
        let mut peer = Peer::new(Some(address.ip()), self.protocol.is_tls());
        peer.entrance = entrance;
        peer.socket = stream.local_addr().ok().map(|own| (address.port(), own.ip().to_canonical()));
        let wire = Wire::new(register(stream).map_err(|_| Failure::Accept)?);
        let Some((client, wire)) = Box::pin(self.open(wire, peer)).await? else {
            return Ok(());
        };
        if wire.input.starts_with(http2::PREFACE) {
            Box::pin(http2::serve(&client, wire)).await;
        } else {
            http1::serve(&client, wire).await;
        }
        Ok(())
    }

    /// Returns the connection when its HTTP has started, or `None` if it has ended before that.
    async fn open(
        &self,
        mut wire: Wire,
        mut peer: Peer,
    ) -> Result<Option<(Rc<Client>, Wire)>, Failure> {
        // The server of a TCPRoute may speak first.
        if self.protocol == ListenerProtocol::Tcp {
            self.read_proxy_header(&mut wire, &mut peer).await.map_err(|_| Failure::Protocol)?;
            self.relay(wire, peer).await;
            return Ok(None);
        }
        // Health checks of load balancers close without having sent anything.
        if !self.read_more(&mut wire).await {
            return Ok(None);
        }
        if let Err(reason) = self.read_proxy_header(&mut wire, &mut peer).await {
            http1::turn_away(&self.client(peer), wire, reason).await;
            return Ok(None);
        }
        if peer.is_tls {
            if wire.input.is_empty() && !self.read_more(&mut wire).await {
                return Ok(None);
            } else if wire.input[0] != TLS_HANDSHAKE {
                if self.protocol != ListenerProtocol::Https {
                    // Such a client, as of PostgreSQL, would not understand an HTTP response.
                    return Err(Failure::Handshake);
                }
                let reason = "plain HTTP was sent to the HTTPS port";
                http1::turn_away(&self.client(peer), wire, reason).await;
                return Ok(None);
            }
            let Some(decrypted) = self.start_tls(wire, peer).await? else { return Ok(None) };
            (wire, peer) = decrypted;
        }
        while wire.input.len() < http2::PREFACE.len()
            && http2::PREFACE.starts_with(&wire.input)
            && self.read_more(&mut wire).await
        {}
        Ok(Some((self.client(peer), wire)))
    }

    /// Relays a connection by its listener's TLSRoute or TCPRoute, or logs why it is closed.
    async fn relay(&self, wire: Wire, peer: Peer) {
        let host = peer.server_name.as_deref().unwrap_or_default();
        let rule =
            match self.worker.shared.live.compiled.load().table.listener(&peer.entrance, host) {
                Some(listener) => listener.stream_rule(host).cloned(),
                None => Err(Reply::not_found("no listener has this host name")),
            };
        let route = rule.as_ref().ok().map(|rule| rule.pick(|| self.worker.roll()));
        passthrough::run(&self.client(peer), wire, (route, rule.clone().map(drop))).await;
    }

    fn client(&self, peer: Peer) -> Rc<Client> {
        Rc::new(Client {
            worker: Rc::clone(&self.worker),
            peer,
            activity: Rc::clone(&self.activity),
            logins: Rc::default(),
        })
    }

    /// Returns `false` if no more input will come, or if it is too late for that.
    async fn read_more(&self, wire: &mut Wire) -> bool {
        let read = poll_fn(|context| wire.poll_fill(context, HEAD_READ));
        self.in_time(read).await.is_some_and(|read| matches!(read, Ok(true)))
    }

    async fn in_time<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = poll_fn(|context| self.activity.poll_closing(context)) => None,
        }
    }

    /// Reads the PROXY protocol header, if this peer must send one.
    async fn read_proxy_header(
        &self,
        wire: &mut Wire,
        peer: &mut Peer,
    ) -> Result<(), &'static str> {
        let shared = &self.worker.shared;
        let is_in = |ranges: &[ipnetwork::IpNetwork]| {
            peer.address.is_some_and(|address| ranges.iter().any(|range| range.contains(address)))
        };
        let is_believed = match &shared.live.compiled.load().table.proxy_protocol {
            _ if is_in(&shared.settings.proxy_protocol) => true,
            Some(senders) if matches!(peer.entrance, Entrance::Ingress(_)) => is_in(senders),
            Some(_) | None => return Ok(()),
        };
        loop {
            if let Some(header) = proxy_protocol::parse(&wire.input)? {
                wire.input.advance(header.len);
                if let Some((address, port)) = header.client.filter(|_| is_believed) {
                    (peer.address, peer.text, peer.port) =
                        (Some(address), address.to_string(), Some(port));
                }
                return Ok(());
            } else if !self.read_more(wire).await {
                return Err("the PROXY protocol header is incomplete");
            }
        }
    }

    /// Returns the decrypted connection, or `None` after relaying it.
    async fn start_tls(
        &self,
        mut wire: Wire,
        mut peer: Peer,
    ) -> Result<Option<(Wire, Peer)>, Failure> {
        let hello = self.read_hello(&mut wire).await.ok_or(Failure::Handshake)?;
        let name =
            hello.client_hello().server_name().map(|name| name.trim_end_matches('.').to_owned());
        let compiled = self.worker.shared.live.compiled.load_full();
        peer.server_name = name;
        let (host, configs) =
            (peer.server_name.as_deref().unwrap_or_default(), &self.worker.shared.tls);
        let listener = compiled.table.listener(&peer.entrance, host);
        let rule = listener.and_then(|listener| listener.stream_rule(host).ok());
        let protocols = rule.map_or_else(
            || Some(Vec::new()),
            |rule| rule.relayed_protocols(hello.client_hello().alpn().into_iter().flatten()),
        );
        let listener = listener.map(|listener| Arc::clone(&listener.settings));
        let config = match (&listener, &peer.entrance) {
            (Some(own), _) if own.protocol.terminates_tls() && own.fault.is_none() => {
                configs.listener_config(own, protocols.filter(|_| !own.protocol.is_http()))
            }
            (Some(_), _) | (None, Entrance::Gateway(_)) => {
                drop(compiled);
                self.relay(wire, peer).await;
                return Ok(None);
            }
            (None, Entrance::Ingress(_)) => {
                let server = compiled.table.server(host);
                if let Some(server) = server.filter(|_| peer.server_name.is_some())
                    && let Some((route, verdict)) = decide::pass_through(server, peer.address)
                {
                    passthrough::run(&self.client(peer), wire, (Some(route), verdict)).await;
                    return Ok(None);
                }
                configs.server_config(server)
            }
        };
        drop(compiled);
        let config = config.map_err(|_| Failure::Handshake)?;
        wire.input.clear();
        let handshake = self.in_time(StartHandshake::from_parts(hello, wire).into_stream(config));
        let stream = handshake.await.and_then(Result::ok).ok_or(Failure::Handshake)?;
        let session = stream.get_ref().1;
        peer.tls = session
            .negotiated_cipher_suite()
            .map(|suite| tls::names(suite.suite()))
            .unwrap_or_default();
        peer.chain = session.peer_certificates().unwrap_or_default().to_vec();
        if listener.is_some_and(|own| own.protocol == ListenerProtocol::TlsTerminate) {
            self.relay(Wire::new(stream), peer).await;
            return Ok(None);
        }
        Ok(Some((Wire::new(stream), peer)))
    }

    /// Reads the ClientHello, and leaves its bytes in the input.
    async fn read_hello(&self, wire: &mut Wire) -> Option<ClientHello> {
        let (mut acceptor, mut read) = (Acceptor::default(), 0);
        loop {
            while read < wire.input.len() {
                read += acceptor.read_tls(&mut &wire.input[read..]).ok()?;
            }
            match acceptor.accept() {
                Ok(None) if self.read_more(wire).await => {}
                Ok(hello) => return hello,
                Err((_, mut alert)) => {
                    // The alert tells the client why, such as that its TLS version is too old.
                    alert.write_all(&mut wire.output).ok()?;
                    self.in_time(poll_fn(|context| wire.poll_send(context))).await?.ok()?;
                    return None;
                }
            }
        }
    }
}

fn register(stream: std::net::TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    TcpStream::from_std(stream)
}
