//! Connections that are relayed to a backend: TCP, and TLS with or without decryption.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::StatusCode;
use tokio::net::TcpStream;

use super::exchange::{Client, Exchange, Record};
use super::key::Key;
use super::wire::Wire;
use super::worker::Worker;
use super::{tunnel, upstream};
use crate::message::head::RequestHead;
use crate::routing::backend::Choice;
use crate::routing::reply::Reply;
use crate::routing::route::Route;

/// The least time for which a connection may be silent. The proxy cannot see whether a request is
/// in progress, and ingress-nginx has no such limit.
const IDLE_MIN: Duration = Duration::from_secs(3600);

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
        Ok((route, backend)) => {
            record.status = StatusCode::OK.as_u16();
            let idle_max = route.policy.upstream.timeouts.read.max(IDLE_MIN);
            tunnel::run(record, [wire, backend], idle_max).await;
        }
        Err(reply) => record.set_reply(&reply),
    }
}

async fn connect(worker: &Worker, route: &Route, record: &mut Record) -> Result<Wire, Reply> {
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

async fn open(worker: &Worker, route: &Route, address: SocketAddr) -> io::Result<Wire> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let Some(service) = route.resources.service.as_ref().filter(|service| service.protocol.is_tls)
    else {
        return Ok(Wire::new(stream));
    };
    let (tls, name) = service.tls.clone().unzip();
    let key = Key { address, protocol: service.protocol, name, tls, is_bulk: true };
    let (connector, name) = worker.shared.tls.connector(&key).map_err(io::Error::other)?;
    Ok(Wire::new(connector.connect(name, stream).await?))
}
