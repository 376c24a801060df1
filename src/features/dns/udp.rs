//! DNS over UDP.
//!
//! All clients share the socket's buffer, where the kernel drops whatever arrives last. Receiving
//! costs far less than answering, so requests are moved to a fair queue first and dropped there.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use rustix::net::{RecvFlags, SendFlags};
use share::{Ledger, Limiter, Limits};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::answer::{Answer, Reply};
use super::message::{self, Request};
use super::resolver::Resolver;
use super::respond::{REQUEST_MAX, encode, refusal};
use super::stats::{Part, count};

/// Limits on queued requests, in bytes.
const QUEUE: Limits = Limits { all: 4 << 20, each: 1 << 20 };

/// Memory that a queued request uses in addition to its bytes.
const OVERHEAD: usize = 200;

/// Limits on requests that were passed to the runtime. They exceed the resolver's own limits, so
/// they apply only if the runtime falls behind.
const SPAWNED: Limits = Limits { all: 2000, each: 1000 };

/// Maximum number of requests received before some are answered.
const RECEIVE_MAX: usize = 4096;

/// Time for which requests are answered before the socket is read again.
const SLICE: Duration = Duration::from_micros(500);

struct Datagram {
    client: SocketAddr,
    bytes: Box<[u8]>,
    received: Instant,
}

/// Serves on the calling thread. Only queries that need an upstream move to the runtime.
pub(crate) fn serve(
    socket: &Arc<UdpSocket>,
    resolver: &Arc<Resolver>,
    runtime: &Handle,
    stop: &watch::Receiver<bool>,
) {
    let _within = runtime.enter();
    let server = Server { socket: Arc::clone(socket), resolver: Arc::clone(resolver) };
    let (mut queue, spawned) = (Ledger::default(), Limiter::new(SPAWNED));
    let mut buffer = [0; REQUEST_MAX];
    // `has_changed` fails once the sender is dropped.
    while !*stop.borrow() && stop.has_changed().is_ok() {
        server.receive(&mut queue, &mut buffer);
        let end = Instant::now() + SLICE;
        while let Some(datagram) = queue.pop_lightest() {
            server.answer(&datagram, &spawned);
            if Instant::now() >= end {
                break;
            }
        }
    }
}

#[derive(Clone)]
struct Server {
    socket: Arc<UdpSocket>,
    resolver: Arc<Resolver>,
}

impl Server {
    /// Moves the socket's requests to `queue`. Blocks while both are empty.
    fn receive(&self, queue: &mut Ledger<Datagram>, buffer: &mut [u8]) {
        for _ in 0..RECEIVE_MAX {
            let flags = if queue.total() == 0 { RecvFlags::empty() } else { RecvFlags::DONTWAIT };
            let (len, client) = match rustix::net::recvfrom(&*self.socket, &mut *buffer, flags) {
                Ok((len, _, Some(from))) => (len, SocketAddr::try_from(from)),
                // The socket was shut down.
                Ok((.., None)) => return,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => return tracing::debug!(%error, "cannot receive on the DNS socket"),
            };
            let Ok(client) = client else { continue };
            if queue.weight_of(client.ip()) >= QUEUE.each {
                count(&self.resolver.stats().overload);
                continue;
            }
            let datagram =
                Datagram { client, bytes: buffer[..len].into(), received: Instant::now() };
            queue.push(client.ip(), len + OVERHEAD, datagram);
            while queue.total() > QUEUE.all && queue.pop_heaviest().is_some() {
                count(&self.resolver.stats().overload);
            }
        }
    }

    fn answer(&self, datagram: &Datagram, spawned: &Arc<Limiter>) {
        let Datagram { client, ref bytes, received } = *datagram;
        let request = match message::parse(bytes) {
            Ok(request) => request,
            Err(why) => {
                if let Some(bytes) = refusal(&self.resolver, &why, received) {
                    self.send(client, &bytes);
                }
                return;
            }
        };
        let accepts_ad = message::accepts_ad(&request, bytes);
        let query = Query { request, client, accepts_ad, received };
        if let Some(reply) = self.resolver.reply_now(&query.request, client.ip()) {
            return self.respond(&query, reply);
        }
        let Some(permit) = spawned.take(client.ip()) else {
            return self.respond(&query, self.overloaded());
        };
        let server = self.clone();
        tokio::spawn(async move {
            let reply = tokio::select! {
                biased;
                () = permit.revocation.wait() => server.overloaded(),
                reply = server.resolver.reply(&query.request, client.ip()) => reply,
            };
            server.respond(&query, reply);
            drop(permit);
        });
    }

    fn overloaded(&self) -> (Reply, Part) {
        count(&self.resolver.stats().overload);
        (Answer::failure(ResponseCode::ServFail).into(), Part::Forward)
    }

    fn respond(&self, query: &Query, (reply, part): (Reply, Part)) {
        let Query { request, client, accepts_ad, received } = query;
        if !self.resolver.response(request, &reply.answer, part).record(client.ip()) {
            return count(&self.resolver.stats().unsent);
        }
        self.send(*client, &encode(message::respond_udp, request, &reply, *accepts_ad));
        self.resolver.finish(request, client.ip(), &reply.answer, part, received.elapsed());
    }

    fn send(&self, client: SocketAddr, bytes: &[u8]) {
        // Blocking on one client's queue would stall all other clients.
        if rustix::net::sendto(&*self.socket, bytes, SendFlags::DONTWAIT, &client).is_err() {
            count(&self.resolver.stats().unsent);
        }
    }
}

struct Query {
    request: Request,
    client: SocketAddr,
    accepts_ad: bool,
    received: Instant,
}
