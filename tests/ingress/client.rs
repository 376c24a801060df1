//! The HTTP/1 and HTTP/2 client, which sends each request on a new connection.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpSocket;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::certificates::{self, CERTIFICATES};
use crate::manifests::Site;
use crate::message::{
    Message, ROW_HEADER, Reader, encode, generated_body, header_lines, is_malformed,
};
use crate::proxy::{ADDRESS, DEADLINE};
use crate::table::{GATEWAY, Map, Request};

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) responses: Vec<Message>,
    pub(crate) error: Option<io::Error>,
    /// `open` or `closed`, if the request expects either.
    pub(crate) connection: Option<&'static str>,
}

impl Outcome {
    /// Returns the status of each response, followed by `error`, `malformed` or `timeout`.
    pub(crate) fn status(&self) -> String {
        let statuses = self.responses.iter().map(|response| response.properties["status"].as_str());
        let error = self.error.as_ref().map(|error| {
            if error.kind() == io::ErrorKind::TimedOut {
                "timeout"
            } else if is_malformed(error) {
                "malformed"
            } else {
                "error"
            }
        });
        statuses.chain(error).collect::<Vec<_>>().join(" ")
    }
}

pub(crate) struct Call {
    site: Site,
    request: Request,
    is_secure: bool,
    authority: String,
    target: String,
}

impl Call {
    pub(crate) fn new(site: &Site, mut request: Request) -> Self {
        let url = request.url.clone().unwrap_or_else(|| "/".to_owned());
        let url = if url.starts_with('/') { format!("http://{}{url}", site.host()) } else { url };
        let (scheme, rest) = url.split_once("://").unwrap();
        let (authority, target) = rest.split_at(rest.find('/').unwrap());
        request.headers.insert(ROW_HEADER.to_owned(), site.namespace());
        if let Some(user) = &request.user {
            let credentials = format!("Basic {}", BASE64_STANDARD.encode(user));
            request.headers.insert("Authorization".to_owned(), credentials);
        }
        let (authority, target) = (authority.to_owned(), target.to_owned());
        Self { site: *site, request, is_secure: scheme == "https", authority, target }
    }

    pub(crate) async fn send(self) -> Outcome {
        let mut outcome = Outcome::default();
        let exchange = async {
            let (stream, properties) = self.connect().await?;
            if self.request.http2 {
                outcome.responses.push(self.exchange_http2(stream).await?);
            } else {
                self.exchange_http1(stream, &mut outcome).await?;
            }
            outcome.responses.last_mut().unwrap().properties.extend(properties);
            Ok(())
        };
        // A held request must outlast the ones that are sent beside it.
        let limit = if self.request.reply.hold { Duration::MAX } else { DEADLINE };
        let result = timeout(limit, exchange).await;
        outcome.error = result.unwrap_or_else(|elapsed| Err(elapsed.into())).err();
        outcome
    }

    /// Returns a connection to the proxy with its TLS properties.
    pub(crate) async fn connect(&self) -> io::Result<(Box<dyn Stream>, Map)> {
        let source = self.request.from.clone().unwrap_or_else(|| self.site.client());
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::new(source.parse().unwrap(), 0)).unwrap();
        let port = match &self.request.port {
            Some(port) => serde_json::from_value(port.clone()).unwrap(),
            None if self.site.class == GATEWAY => self.site.port(self.is_secure.into()),
            None if self.is_secure => 443,
            None => 80,
        };
        let mut stream = socket.connect((ADDRESS, port).into()).await.unwrap();
        stream.set_nodelay(true)?;
        let preamble: Vec<u8> =
            self.request.preamble.chars().map(|byte| byte.try_into().unwrap()).collect();
        stream.write_all(&preamble).await?;
        if !self.is_secure {
            return Ok((Box::new(stream), Map::new()));
        }
        let mut config =
            CERTIFICATES.client(self.request.certificate.as_deref(), self.request.tls12);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        if self.request.http2 {
            config.alpn_protocols.insert(0, b"h2".to_vec());
        }
        let host = self.authority.split(':').next().unwrap();
        let name = self.request.sni.as_deref().unwrap_or(host).to_owned().try_into().unwrap();
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        let session = stream.get_ref().1;
        if self.request.http2 && session.alpn_protocol() != Some(b"h2") {
            return Err(io::Error::other("the proxy does not offer HTTP/2"));
        }
        let properties = certificates::properties(session);
        Ok((Box::new(stream), properties))
    }

    fn method(&self) -> &str {
        let default = if self.request.size.is_some() { "POST" } else { "GET" };
        self.request.method.as_deref().unwrap_or(default)
    }

    fn http1_bytes(&self) -> Vec<u8> {
        let head = format!("Host: {}\r\n{}", self.authority, header_lines(&self.request.headers));
        if let Some(raw) = &self.request.raw {
            return raw.replace("<head>", &head).into_bytes();
        }
        let head = format!("{} {} HTTP/1.1\r\n{head}", self.method(), self.target);
        match self.request.size {
            Some(size) => encode(&head, &generated_body(size), self.request.chunked),
            None => format!("{head}\r\n").into_bytes(),
        }
    }

    async fn exchange_http1(
        &self,
        stream: Box<dyn Stream>,
        outcome: &mut Outcome,
    ) -> io::Result<()> {
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = BufReader::new(reader);
        let bytes = self.http1_bytes();
        // A proxy that refuses a request may stop reading it, so only reading decides the outcome.
        let write = async {
            let _refused = writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err();
            pending().await
        };
        let read = async {
            for _ in self.request.status.as_deref().unwrap_or("200").split(' ') {
                outcome.responses.push(final_response(&mut reader, self.method()).await?);
            }
            io::Result::Ok(())
        };
        tokio::select! { biased; result = write => result, result = read => result }?;
        match self.request.connection.as_deref() {
            None => {}
            Some("closed") => {
                let is_closed = reader.fill_buf().await.map_or(true, <[u8]>::is_empty);
                outcome.connection = Some(if is_closed { "closed" } else { "open" });
            }
            Some(_) => {
                writer.write_all(b"GET / HTTP/1.1\r\nHost: unknown.test\r\n\r\n").await?;
                writer.flush().await?;
                let probe = Message::read_response(&mut reader, "GET").await?;
                outcome.connection =
                    Some(if probe.properties["status"] == "404" { "open" } else { "out of step" });
            }
        }
        Ok(())
    }

    async fn exchange_http2(&self, stream: Box<dyn Stream>) -> io::Result<Message> {
        let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        let url = format!("https://{}{}", self.authority, self.target);
        let mut request = http::Request::builder().method(self.method()).uri(url);
        for (name, value) in &self.request.headers {
            request = request.header(name, value);
        }
        let body = Full::new(Bytes::from(generated_body(self.request.size.unwrap_or(0))));
        // `map_frame` hides the length.
        let body =
            if self.request.chunked { body.map_frame(|frame| frame).boxed() } else { body.boxed() };
        let response = sender.send_request(request.body(body).unwrap()).await;
        let (head, body) = response.map_err(io::Error::other)?.into_parts();
        let mut response = Message::from_http2(&head.headers, body).await?;
        response.set("status", head.status.as_u16());
        Ok(response)
    }
}

/// Skips interim responses, and gives the status of the last one as the property `interim`.
async fn final_response(reader: &mut impl Reader, method: &str) -> io::Result<Message> {
    let mut interim = None;
    loop {
        let mut response = Message::read_response(reader, method).await?;
        if !response.properties["status"].starts_with('1') {
            response.properties.extend(interim.map(|status| ("interim".to_owned(), status)));
            return Ok(response);
        }
        interim = response.field("status");
    }
}
