//! DNS over TCP (RFC 7766).

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use share::{Limiter, Limits, Permit, Revocation};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::message;
use super::resolver::Resolver;
use super::respond::{REQUEST_MAX, encode, refusal};
use super::stats::count;

/// Idle timeout (RFC 7766 §6.2.3 leaves the value to the server).
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Limits on concurrent connections.
const CONNECTIONS: Limits = Limits { all: 512, each: 32 };

/// Limits on responses that clients have not read yet, in bytes.
const UNREAD: Limits = Limits { all: 16 << 20, each: 4 << 20 };

/// Size of the kernel's send buffer, which would otherwise grow to megabytes per connection.
const SEND_BUFFER: usize = 64 << 10;

/// Maximum number of queries in progress on one connection. Further queries are read as responses
/// are sent.
const PIPELINE_MAX: usize = 16;

/// An encoded response with its share of [`UNREAD`], or `None` if it cannot be sent.
type Response = Option<(Vec<u8>, Permit)>;

pub(crate) async fn serve(
    listener: TcpListener,
    resolver: Arc<Resolver>,
    mut stop: watch::Receiver<bool>,
) {
    let (connections, unread) = (Limiter::new(CONNECTIONS), Limiter::new(UNREAD));
    // Dropping the set closes all connections.
    let mut tasks = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            Some(_ended) = tasks.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept DNS connection");
                // Probably out of file descriptors; wait for some to be closed.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let Some(permit) = connections.take(client.ip()) else {
            count(&resolver.stats().overload);
            continue;
        };
        let connection = Connection {
            client: client.ip(),
            resolver: Arc::clone(&resolver),
            unread: Arc::clone(&unread),
            revocation: permit.revocation.clone(),
        };
        tasks.spawn(async move {
            tokio::select! {
                () = permit.revocation.wait() => count(&connection.resolver.stats().overload),
                ended = connection.serve(stream) => if let Err(error) = ended {
                    tracing::debug!(%client, %error, "DNS connection failed");
                },
            }
            drop(permit);
        });
    }
}

#[derive(Clone)]
struct Connection {
    client: IpAddr,
    resolver: Arc<Resolver>,
    unread: Arc<Limiter>,
    /// Closes the connection.
    revocation: Revocation,
}

impl Connection {
    /// Answers queries concurrently and sends each response when it is ready (RFC 7766 §6.2.1.1).
    async fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        socket2::SockRef::from(&stream).set_send_buffer_size(SEND_BUFFER)?;
        let (reader, writer) = stream.split();
        let (responses, ready) = mpsc::channel(PIPELINE_MAX);
        // Queries that were read before the end of the input or an error still get their responses.
        let read = async { Ok(self.read_queries(reader, responses).await) };
        tokio::try_join!(read, write_responses(writer, ready))?.0
    }

    async fn read_queries(
        &self,
        mut stream: ReadHalf<'_>,
        responses: mpsc::Sender<Response>,
    ) -> io::Result<()> {
        while let Ok(slot) = responses.clone().reserve_owned().await {
            let len = match timeout(IDLE_MAX, stream.read_u16()).await {
                Ok(Ok(len)) => usize::from(len),
                Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                Ok(Err(error)) => return Err(error),
                Err(_idle) => return Ok(()),
            };
            if len > REQUEST_MAX {
                return Err(io::Error::new(ErrorKind::InvalidData, "the request is too long"));
            }
            let mut bytes = vec![0; len];
            timeout(IDLE_MAX, stream.read_exact(&mut bytes)).await??;
            let began = Instant::now();
            match message::parse(&bytes) {
                Ok(request) => {
                    let (ad, this) = (message::accepts_ad(&request, &bytes), self.clone());
                    tokio::spawn(async move {
                        let Self { client, resolver, .. } = &this;
                        let (reply, part) = resolver.reply(&request, *client).await;
                        if !resolver.response(&request, &reply.answer, part).record(*client) {
                            count(&resolver.stats().unsent);
                            slot.send(None);
                            return;
                        }
                        resolver.finish(&request, *client, &reply.answer, part, began.elapsed());
                        slot.send(this.charge(encode(message::respond_tcp, &request, &reply, ad)));
                    });
                }
                Err(why) => {
                    let Some(bytes) = refusal(&self.resolver, &why, began) else { break };
                    slot.send(self.charge(bytes));
                }
            }
        }
        Ok(())
    }

    fn charge(&self, response: Vec<u8>) -> Response {
        let permit =
            self.unread.take_for(self.client, response.capacity(), || self.revocation.clone());
        if permit.is_none() {
            count(&self.resolver.stats().overload);
        }
        Some((response, permit?))
    }
}

async fn write_responses(
    mut stream: WriteHalf<'_>,
    mut ready: mpsc::Receiver<Response>,
) -> io::Result<()> {
    while let Some(response) = ready.recv().await {
        let (mut bytes, _permit) = response
            .ok_or_else(|| io::Error::other("a response was withheld, or too many are unread"))?;
        let len = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        bytes.splice(..0, len.to_be_bytes());
        timeout(IDLE_MAX, stream.write_all(&bytes)).await??;
    }
    Ok(())
}
