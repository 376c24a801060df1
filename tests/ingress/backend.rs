//! Backends that record each request and reply as its row says.
//!
//! The listeners accept on every address. In an endpoint `198.18.ROW.N`, `N` gives the Service.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{pending, ready};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::certificates::{self, CERTIFICATES};
use crate::client::Stream;
use crate::message::{Message, ROW_HEADER, encode, generated_body, header_lines, is_malformed};
use crate::table::{Map, Reply};

/// The port of every Service. A request to a ClusterIP is recorded for the Service `cluster-ip`.
pub(crate) const SERVICE_PORT: u16 = 8000;
const HTTP: u16 = 8080;
const H2C: u16 = 8081;
const TLS: u16 = 8443;
const TLS12: u16 = 8444;
const TLS_VERSION_1: u16 = 8445;
const TLS_DEPTH_2: u16 = 8446;
const REFUSING: u16 = 9000;
/// Drops every SYN.
const SILENT: u16 = 9001;
/// Completes the handshake, and reads nothing.
const STALLED: u16 = 9002;
/// Left for a test to listen on.
pub(crate) const MANUAL: u16 = 9003;

/// Each Service with the last address byte and the port of its endpoints.
pub(crate) const SERVICES: &[(&str, &[(u8, u16)])] = &[
    ("web", &[(1, HTTP)]),
    ("api", &[(2, HTTP)]),
    ("canary", &[(3, HTTP)]),
    ("errors", &[(4, HTTP)]),
    ("auth", &[(5, HTTP)]),
    ("trio", &[(6, HTTP), (7, HTTP), (8, HTTP)]),
    ("quartet", &[(9, HTTP), (10, HTTP), (11, HTTP), (12, HTTP)]),
    ("h2c", &[(13, H2C)]),
    ("secure", &[(14, TLS)]),
    ("tls12", &[(15, TLS12)]),
    ("version-1", &[(16, TLS_VERSION_1)]),
    ("depth-2", &[(17, TLS_DEPTH_2)]),
    ("refusing", &[(18, REFUSING)]),
    ("half-refusing", &[(19, REFUSING), (20, HTTP)]),
    ("silent", &[(21, SILENT), (22, SILENT), (23, SILENT)]),
    ("stalled", &[(24, STALLED)]),
    ("manual", &[(25, MANUAL)]),
    ("a-name-of-sixty-three-characters-which-is-the-most-for-services", &[(26, HTTP)]),
    ("half-silent", &[(27, SILENT), (28, HTTP)]),
    ("half-stalled", &[(29, STALLED), (30, HTTP)]),
    ("empty", &[]),
];

/// The current request of each row, by namespace.
static EXCHANGES: Mutex<BTreeMap<String, Exchange>> = Mutex::new(BTreeMap::new());

/// What the proxy sent that is not HTTP or belongs to no row, such as a smuggled request.
pub(crate) static VIOLATIONS: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[derive(Default)]
struct Exchange {
    reply: Reply,
    auth_reply: Reply,
    previous_endpoint: Option<String>,
    /// With the properties `service` and `endpoint`.
    received: Vec<Message>,
}

/// Sets the replies to the row's next request, and forgets the previous one.
pub(crate) fn prepare(row: &str, reply: Reply, auth_reply: Reply) {
    let previous_endpoint = received(row).last().and_then(|request| request.field("endpoint"));
    let exchange = Exchange { reply, auth_reply, previous_endpoint, received: Vec::new() };
    EXCHANGES.lock().unwrap().insert(row.to_owned(), exchange);
}

pub(crate) fn received(row: &str) -> Vec<Message> {
    EXCHANGES.lock().unwrap().get(row).map(|exchange| exchange.received.clone()).unwrap_or_default()
}

pub(crate) async fn start() {
    for port in [SERVICE_PORT, HTTP, H2C] {
        tokio::spawn(accept(listen(port, 1024), None));
    }
    let secure = [
        (TLS, "backend"),
        (TLS12, "backend"),
        (TLS_VERSION_1, "version-1"),
        (TLS_DEPTH_2, "depth-2"),
    ];
    for (port, identity) in secure {
        let acceptor = CERTIFICATES.server(identity, port == TLS12).into();
        tokio::spawn(accept(listen(port, 1024), Some(acceptor)));
    }
    // One connection fills a backlog of 0.
    let unattended = [listen(SILENT, 0), listen(STALLED, 1024)];
    let filler = TcpStream::connect((Ipv4Addr::LOCALHOST, SILENT)).await.unwrap();
    tokio::spawn(async move {
        let _open = (unattended, filler);
        pending::<()>().await;
    });
}

pub(crate) fn listen(port: u16, backlog: u32) -> TcpListener {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into()).unwrap();
    socket.listen(backlog).unwrap()
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>) {
    loop {
        let serving = serve(listener.accept().await.unwrap().0, tls.clone());
        tokio::spawn(async move {
            // The proxy may abort a connection at any point, and rows detect what is then missing.
            if let Some(error) = serving.await.err().filter(is_malformed) {
                VIOLATIONS.lock().unwrap().push(error.to_string());
            }
        });
    }
}

async fn serve(stream: TcpStream, tls: Option<TlsAcceptor>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let SocketAddr::V4(local) = stream.local_addr()? else { unreachable!("listeners use IPv4") };
    let is_local = |(byte, _): &(u8, u16)| *byte == local.ip().octets()[3];
    let service = match SERVICES.iter().find(|(_, endpoints)| endpoints.iter().any(is_local)) {
        Some((name, _)) if local.port() != SERVICE_PORT => name,
        _ => "cluster-ip",
    };
    let mut properties =
        Map::from([("service".into(), service.into()), ("endpoint".into(), local.to_string())]);
    let (stream, is_http2): (Box<dyn Stream>, _) = match tls {
        None => (Box::new(stream), local.port() == H2C),
        Some(acceptor) => {
            let stream = acceptor.accept(stream).await?;
            let session = stream.get_ref().1;
            properties.extend(certificates::properties(session));
            properties.extend(session.server_name().map(|name| ("sni".into(), name.into())));
            let is_http2 = session.alpn_protocol() == Some(b"h2");
            (Box::new(stream), is_http2)
        }
    };
    if is_http2 {
        serve_http2(stream, properties).await
    } else {
        serve_http1(stream, properties).await
    }
}

async fn serve_http1(stream: Box<dyn Stream>, properties: Map) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(request) = Message::read_request(&mut stream).await? {
        let is_last = request.properties["version"] == "HTTP/1.0"
            || request.field("Connection").as_deref() == Some("close");
        let is_head = request.properties["method"] == "HEAD";
        let (reply, body) = record(request, &properties).await;
        let (status, headers) = (reply.status.unwrap_or(200), header_lines(&reply.headers));
        let close = if is_last { "Connection: close\r\n" } else { "" };
        let mut bytes =
            encode(&format!("HTTP/1.1 {status} Test\r\n{headers}{close}"), &body, reply.chunked);
        if is_head {
            bytes.truncate(bytes.windows(4).position(|end| end == b"\r\n\r\n").unwrap() + 4);
        }
        stream.write_all(reply.raw.as_ref().map_or(&bytes, |raw| raw.as_bytes())).await?;
        stream.flush().await?;
        if reply.hang {
            pending::<()>().await;
        }
        if is_last || reply.raw.is_some() {
            break;
        }
    }
    Ok(())
}

/// Allows two concurrent streams, so that a row can exhaust them.
async fn serve_http2(stream: Box<dyn Stream>, properties: Map) -> io::Result<()> {
    let respond = move |request: http::Request<Incoming>| {
        let properties = properties.clone();
        async move {
            let (head, body) = request.into_parts();
            let request = Message::from_http2(&head.headers, body).await;
            let mut request = request.map_err(|_| h2::Reason::INTERNAL_ERROR)?;
            request.set("method", head.method);
            request.set("target", head.uri.path_and_query().unwrap());
            request
                .headers
                .extend(head.uri.authority().map(|host| ("authority".into(), host.to_string())));
            let (reply, body) = record(request, &properties).await;
            if let Some(code) = reply.reset {
                return Err(h2::Error::from(h2::Reason::from(code)));
            }
            let mut response = http::Response::builder().status(reply.status.unwrap_or(200));
            for (name, value) in &reply.headers {
                response = response.header(name, value);
            }
            let trailers = reply.trailers.iter();
            let trailers: HeaderMap = trailers
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                .collect();
            let trailers = (!trailers.is_empty()).then_some(Ok::<_, Infallible>(trailers));
            let body = Full::new(Bytes::from(body)).with_trailers(ready(trailers));
            Ok(response.body(body).unwrap())
        }
    };
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let connection = builder
        .max_concurrent_streams(2)
        .serve_connection(TokioIo::new(stream), service_fn(respond));
    connection.await.map_err(io::Error::other)
}

/// Records a request, and returns its reply with the body.
async fn record(mut request: Message, properties: &Map) -> (Reply, Vec<u8>) {
    request.properties.extend(properties.clone());
    let row = request.field(ROW_HEADER).unwrap_or_default();
    let reply = match EXCHANGES.lock().unwrap().get_mut(&row) {
        Some(exchange) => exchange.record(request),
        None => {
            VIOLATIONS
                .lock()
                .unwrap()
                .push(format!("a request of no row: {:?}", request.properties));
            Reply::default()
        }
    };
    if reply.hold || (reply.hang && reply.raw.is_none()) {
        pending::<()>().await;
    }
    let body =
        reply.size.map_or_else(|| properties["service"].clone().into_bytes(), generated_body);
    (reply, body)
}

impl Exchange {
    fn record(&mut self, request: Message) -> Reply {
        let applies = self.reply.attempts.is_none_or(|attempts| self.received.len() < attempts)
            && (!self.reply.at_previous_endpoint
                || request.field("endpoint") == self.previous_endpoint);
        let reply = match request.properties["service"].as_str() {
            "auth" => self.auth_reply.clone(),
            // As an error page service does.
            "errors" => {
                let status = request.field("X-Code").map(|code| code.parse().unwrap());
                Reply { status, ..Reply::default() }
            }
            _ if applies => self.reply.clone(),
            _ => Reply::default(),
        };
        self.received.push(request);
        reply
    }
}
