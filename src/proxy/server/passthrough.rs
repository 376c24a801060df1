//! TLS connections that are relayed to a backend without being decrypted.

use std::rc::Rc;
use std::time::{Duration, Instant};

use http::StatusCode;
use tokio::net::TcpStream;

use super::exchange::{Client, Exchange, Record};
use super::wire::Wire;
use super::worker::Worker;
use super::{tunnel, upstream};
use crate::message::head::RequestHead;
use crate::routing::backend::Choice;
use crate::routing::reply::Reply;
use crate::routing::table::Route;

/// The least time for which a connection may be silent. The proxy cannot see whether a request is
/// in progress, and ingress-nginx has no such limit.
const IDLE_MIN: Duration = Duration::from_secs(3600);

/// Relays a connection whose input still has the client's first message. It is logged as one request.
pub(super) async fn run(
    client: &Rc<Client>,
    wire: Wire,
    route: &Route,
    verdict: Result<(), Reply>,
) {
    let mut head = RequestHead::default();
    head.fields.append("Host", client.peer.server_name.as_deref().unwrap_or_default());
    let mut exchange = Exchange::start(client, head);
    let record = &mut exchange.record;
    (record.policy, record.service) =
        (Some(route.policy.clone()), Some(route.backend.name.clone()));
    let connected = async {
        verdict?;
        connect(&client.worker, route, record).await
    };
    match connected.await {
        Ok(backend) => {
            record.status = StatusCode::OK.as_u16();
            let idle_max = route.policy.upstream.timeouts.read.max(IDLE_MIN);
            tunnel::run(record, [wire, Wire::new(backend)], idle_max).await;
        }
        Err(reply) => record.set_reply(&reply),
    }
}

async fn connect(worker: &Worker, route: &Route, record: &mut Record) -> Result<TcpStream, Reply> {
    let (mut resolved, settings) = (None, &route.policy.upstream);
    let endpoints = upstream::endpoints(worker, &route.backend, &mut resolved).await?;
    let (mut tried, mut problem) = (Vec::new(), String::new());
    while tried.len() < settings.retries.tries as usize
        && let Some(endpoint) =
            route.backend.pick(endpoints, Choice::RoundRobin, &tried, Instant::now())
    {
        let connected = async {
            let connect = TcpStream::connect(endpoint.address);
            let stream = tokio::time::timeout(settings.timeouts.connect, connect).await??;
            stream.set_nodelay(true).map(|()| stream)
        };
        match connected.await {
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
