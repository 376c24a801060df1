//! One attempt of a readiness probe, as the kubelet makes it.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;

use anyhow::{Result, bail, ensure};
use axum::body::Body;
use conf::cluster::parse::probe::{Action, HttpGet};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

const REDIRECTS_MAX: usize = 10;

/// The gRPC message `grpc.health.v1.HealthCheckResponse` with the status `SERVING`.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 0x08, 1];

pub(super) async fn run(address: SocketAddr, action: &Action) -> Result<()> {
    match action {
        Action::Connect => Ok(TcpStream::connect(address).await.map(drop)?),
        Action::Get(get) => check_http(address, get.clone()).await,
        Action::Grpc(service) => check_grpc(address, service).await,
    }
}

async fn check_http(address: SocketAddr, mut get: HttpGet) -> Result<()> {
    let origin = format!("{}://{address}", if get.is_tls { "https" } else { "http" });
    for _ in 0..=REDIRECTS_MAX {
        let stream = TcpStream::connect(address).await?;
        let response = match get.is_tls {
            true => send(super::tls::connect_unverified(stream).await?, address, &get).await?,
            false => send(stream, address, &get).await?,
        };

        let status = response.status();
        ensure!(status.is_success() || status.is_redirection(), "HTTP status {}", status.as_u16());
        let location =
            response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        let location = location.map(|url| url.strip_prefix(&origin).unwrap_or(url));
        // As in Kubernetes, a redirect to another host counts as a success.
        match location.filter(|path| {
            status.is_redirection() && path.starts_with('/') && !path.starts_with("//")
        }) {
            Some(next) => next.clone_into(&mut get.path),
            None => return Ok(()),
        }
    }
    bail!("too many redirects")
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    address: SocketAddr,
    get: &HttpGet,
) -> Result<Response<Incoming>> {
    let request = get
        .headers
        .iter()
        .fold(Request::get(&get.path), |request, (name, value)| request.header(name, value));
    let mut request = request.header(header::CONNECTION, "close").body(String::new())?;
    request.headers_mut().entry(header::HOST).or_insert(address.to_string().try_into()?);

    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    Ok(drive(connection, sender.send_request(request)).await?)
}

async fn check_grpc(address: SocketAddr, service: &str) -> Result<()> {
    let request = Request::post(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .body(Body::from(health_request(service)?))?;

    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
    let call = async { read_health(sender.send_request(request).await?).await };
    drive(connection, call).await
}

/// Encodes the gRPC message `grpc.health.v1.HealthCheckRequest`.
fn health_request(service: &str) -> Result<Vec<u8>> {
    // Field 1, with its length as a varint.
    let mut message = vec![0x0a];
    let mut len = service.len();
    while len >= 0x80 {
        message.push(0x80 | u8::try_from(len & 0x7f)?);
        len >>= 7;
    }
    message.push(u8::try_from(len)?);
    message.extend(service.bytes());

    let message_len = u32::try_from(message.len())?;
    Ok([&[0][..], &message_len.to_be_bytes(), &message].concat())
}

async fn read_health(response: Response<Incoming>) -> Result<()> {
    let (head, mut body) = response.into_parts();
    ensure!(head.status.is_success(), "HTTP status {}", head.status.as_u16());

    let mut fields = head.headers;
    let mut message = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        match frame?.into_data() {
            Ok(data) => message.extend(data),
            Err(frame) => fields.extend(frame.into_trailers().unwrap_or_default()),
        }
        ensure!(message.len() <= SERVING.len(), "the response is not a health status");
    }

    let status = fields.get("grpc-status").and_then(|code| code.to_str().ok());
    ensure!(status == Some("0"), "gRPC status {}", status.unwrap_or("missing"));
    ensure!(message == SERVING, "the service is not SERVING");
    Ok(())
}

/// Runs an exchange and its connection, whose errors also fail the exchange.
async fn drive<T>(connection: impl Future, exchange: impl Future<Output = T>) -> T {
    let driver = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        result = exchange => result,
        never = driver => never,
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::service::service_fn;
    use tokio::net::TcpListener;

    use super::*;

    /// Probes a gRPC server that answers with a status and a message.
    async fn probe(status: &'static str, message: &'static [u8]) -> Result<()> {
        let answer = move |request: Request<Incoming>| async move {
            assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
            let asked = axum::body::to_bytes(Body::new(request.into_body()), 64).await.unwrap();
            assert_eq!(asked, &b"\0\0\0\0\x06\x0a\x04shop"[..]);

            let response = Response::builder().header("grpc-status", status);
            Ok::<_, Infallible>(response.body(Body::from(message)).unwrap())
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            builder.serve_connection(stream, service_fn(answer)).await
        };
        drive(server, run(address, &Action::Grpc("shop".into()))).await
    }

    #[tokio::test]
    async fn a_grpc_probe_passes_only_while_the_service_is_serving() {
        probe("0", b"\0\0\0\0\x02\x08\x01").await.unwrap();

        let not_serving = probe("0", b"\0\0\0\0\x02\x08\x02").await.unwrap_err();
        assert_eq!(not_serving.to_string(), "the service is not SERVING");
        assert_eq!(probe("5", b"").await.unwrap_err().to_string(), "gRPC status 5");
    }
}
