//! Connections that are relayed to a backend: TCP, and TLS with or without decryption.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::StatusCode;
use socket2::{SockRef, Socket, TcpKeepalive};
use tokio::net::TcpStream;

use super::exchange::{Client, Exchange, Record};
use super::key::Key;
use super::pool::UNACKNOWLEDGED_MAX;
use super::wire::Wire;
use super::worker::Worker;
use super::{tunnel, upstream};
use crate::message::head::RequestHead;
use crate::routing::backend::Choice;
use crate::routing::reply::Reply;
use crate::routing::route::Route;
use crate::routing::rule::Rule;

/// The least time for which a connection may be silent. The proxy cannot see whether a request is
/// in progress, and ingress-nginx has no such limit.
const IDLE_MIN: Duration = Duration::from_secs(3600);

/// Detects a vanished backend within a minute. The client's own probes reach only the proxy.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(5));

const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Relays a connection whose input may have the client's first message. It is logged as one request.
pub(super) async fn run(
    client: &Rc<Client>,
    wire: Wire,
    (route, verdict): (Option<&Route>, Result<(), Reply>),
) {
    let mut head = RequestHead::default();
    head.fields.append("Host", client.peer.server_name.as_deref().unwrap_or_default());
    let mut exchange = Exchange::start_relay(client, head);
    let record = &mut exchange.record;
    (record.policy, record.service) =
        route.map(|route| (route.policy.clone(), route.backend.name.clone())).unzip();
    let connected = async {
        verdict?;
        let route = route.ok_or_else(|| Reply::not_found("no route matches"))?;
        route.fault.as_deref().map_or(Ok(()), |why| Err(Reply::unavailable(why.to_owned())))?;
        Ok((route, connect(&client.worker, route, record).await?))
    };
    match connected.await {
        Ok((route, (backend, socket))) => {
            record.status = StatusCode::OK.as_u16();
            let idle_max = route.policy.upstream.timeouts.read.max(IDLE_MIN);
            let watched = record.endpoint.filter(|_| route.resources.service.is_some());
            tokio::select! {
                () = tunnel::run(record, [wire, backend], idle_max, watched.is_some()) => {}
                Some(error) = async { Some(watch(client, route, watched?, &socket).await) } => {
                    record.reason = Some(error.to_string().into());
                }
            }
        }
        Err(reply) => record.set_reply(&reply),
    }
}

/// Follows the changes of a Gateway's route, and returns why the connection has to end.
///
/// Limits the time for unacknowledged data once the route has lost the endpoint. Before that, the limit
/// would also close the connections of a backend that only pauses reading.
async fn watch(
    Client { worker, peer, .. }: &Client,
    route: &Route,
    endpoint: SocketAddr,
    socket: &Socket,
) -> io::Error {
    let host = peer.server_name.as_deref().unwrap_or_default();
    let current_rule = |holds: &dyn Fn(&Rule) -> bool| {
        let table = &worker.shared.live.compiled.load().table;
        table
            .listener(&peer.entrance, host)
            .is_some_and(|listener| listener.stream_rule(host).is_ok_and(|rule| holds(rule)))
    };
    let is_refused = |(_, share): &(u32, Route)| {
        share.resources.lacks_grant && share.resources.target == route.resources.target
    };

    loop {
        if current_rule(&|rule| rule.shares.iter().any(is_refused)) {
            return io::Error::other("its ReferenceGrant was removed");
        }
        if !current_rule(&|rule| rule.has_endpoint(endpoint))
            && let Err(error) = socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))
        {
            return error;
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

async fn connect(
    worker: &Worker,
    route: &Route,
    record: &mut Record,
) -> Result<(Wire, Socket), Reply> {
    let (mut resolved, settings) = (None, &route.policy.upstream);
    let endpoints = upstream::endpoints(worker, &route.backend, &mut resolved).await?;
    let (mut tried, mut problem) = (Vec::new(), String::new());
    while tried.len() < settings.retries.tries as usize
        && let Some(endpoint) =
            route.backend.pick(endpoints, Choice::RoundRobin, &tried, Instant::now())
    {
        let connected =
            tokio::time::timeout(settings.timeouts.connect, open(worker, route, endpoint.address));
        match connected.await.unwrap_or_else(|late| Err(late.into())) {
            Ok(stream) => {
                endpoint.succeeded();
                record.endpoint = Some(endpoint.address);
                return Ok(stream);
            }
            Err(error) => problem = format!("{}: {error}", endpoint.address),
        }
        worker.record_failure(endpoint);
        tried.push(endpoint.address);
    }
    Err(Reply::new(StatusCode::BAD_GATEWAY, problem))
}

/// Returns the connection, and a handle for its socket options.
async fn open(worker: &Worker, route: &Route, address: SocketAddr) -> io::Result<(Wire, Socket)> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream).try_clone()?;
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    let Some(service) = route.resources.service.as_ref().filter(|service| service.protocol.is_tls)
    else {
        return Ok((Wire::new(stream), socket));
    };
    let (tls, name) = service.tls.clone().unzip();
    let key = Key { address, protocol: service.protocol, name, tls, is_bulk: true };
    let (connector, name) = worker.shared.tls.connector(&key).map_err(io::Error::other)?;
    Ok((Wire::new(connector.connect(name, stream).await?), socket))
}
