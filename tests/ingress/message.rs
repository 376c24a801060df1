//! HTTP messages as the clients and backends see them, and a strict HTTP/1 reader.

use std::io;

use http::HeaderMap;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use crate::table::Map;

/// The request header that tells a backend which row a request belongs to.
pub(crate) const ROW_HEADER: &str = "X-Test-Row";

#[derive(Clone, Debug, Default)]
pub(crate) struct Message {
    /// `method`, `target`, `status`, `version`, `head`, and for TLS `tls`, `sni` and `peer`, which
    /// is the common name of the other side's certificate.
    pub(crate) properties: Map,
    /// Headers, followed by HTTP/2 trailers.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Message {
    /// Returns `body`, a property, or the values of a header joined by commas.
    pub(crate) fn field(&self, name: &str) -> Option<String> {
        if name == "body" {
            return Some(String::from_utf8_lossy(&self.body).into_owned());
        }
        if let Some(property) = self.properties.get(name) {
            return Some(property.clone());
        }
        let values: Vec<_> = self.values(name).collect();
        (!values.is_empty()).then(|| values.join(", "))
    }

    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let headers = self.headers.iter().filter(move |(own, _)| own.eq_ignore_ascii_case(name));
        headers.map(|(_, value)| value.as_str())
    }

    pub(crate) fn set(&mut self, property: &str, value: impl ToString) {
        self.properties.insert(property.to_owned(), value.to_string());
    }

    /// Reads a request, or returns `None` if the connection closes before one starts.
    pub(crate) async fn read_request(reader: &mut impl Reader) -> io::Result<Option<Self>> {
        if reader.fill_buf().await?.is_empty() {
            return Ok(None);
        }
        let mut request = Self::read_head(reader, ["method", "target", "version"]).await?;
        request.read_body(reader).await?;
        Ok(Some(request))
    }

    pub(crate) async fn read_response(reader: &mut impl Reader, method: &str) -> io::Result<Self> {
        let mut response = Self::read_head(reader, ["version", "status", "phrase"]).await?;
        let status = response.properties["status"].as_str();
        let is_empty =
            method == "HEAD" || status.starts_with('1') || ["204", "304"].contains(&status);
        if !is_empty && !response.read_body(reader).await? {
            reader.read_to_end(&mut response.body).await?;
        }
        Ok(response)
    }

    pub(crate) async fn read_head(reader: &mut impl Reader, start: [&str; 3]) -> io::Result<Self> {
        let mut message = Self::default();
        let mut head = read_line(reader).await?;
        let mut words = head.splitn(3, ' ');
        for property in start {
            message.set(property, words.next().ok_or_else(|| malformed(&head))?);
        }
        if !["HTTP/1.0", "HTTP/1.1"].contains(&message.properties["version"].as_str()) {
            return Err(malformed(&head));
        }
        loop {
            let line = read_line(reader).await?;
            if line.is_empty() {
                message.set("head", head);
                return Ok(message);
            }
            let header = line.split_once(':').filter(|(name, _)| !name.contains([' ', '\t']));
            let (name, value) = header.ok_or_else(|| malformed(&line))?;
            message.headers.push((name.to_owned(), value.trim().to_owned()));
            head = format!("{head}\n{line}");
        }
    }

    /// Reads the body that the headers announce. Returns whether they announce one.
    async fn read_body(&mut self, reader: &mut impl Reader) -> io::Result<bool> {
        match (self.field("Transfer-Encoding").as_deref(), self.field("Content-Length")) {
            (None, None) => return Ok(false),
            (None, Some(length)) => self.read_part(reader, number(&length, 10)?).await?,
            (Some("chunked"), None) => {
                while let size @ 1.. = chunk_size(&read_line(reader).await?)? {
                    self.read_part(reader, size).await?;
                    if !read_line(reader).await?.is_empty() {
                        return Err(malformed("a chunk is longer than its size"));
                    }
                }
                while !read_line(reader).await?.is_empty() {}
            }
            framing => return Err(malformed(&format!("framing {framing:?}"))),
        }
        Ok(true)
    }

    async fn read_part(&mut self, reader: &mut impl Reader, size: usize) -> io::Result<()> {
        let mut part = vec![0; size];
        reader.read_exact(&mut part).await?;
        self.body.append(&mut part);
        Ok(())
    }

    pub(crate) async fn from_http2(headers: &HeaderMap, body: Incoming) -> io::Result<Self> {
        let body = body.collect().await.map_err(io::Error::other)?;
        let mut message = Self::default();
        for (name, value) in headers.iter().chain(body.trailers().into_iter().flatten()) {
            let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
            message.headers.push((name.to_string(), value));
        }
        message.body = body.to_bytes().to_vec();
        message.set("version", "HTTP/2");
        Ok(message)
    }
}

pub(crate) trait Reader: AsyncBufRead + Unpin {}
impl<T: AsyncBufRead + Unpin> Reader for T {}

async fn read_line(reader: &mut impl Reader) -> io::Result<String> {
    let mut bytes = Vec::new();
    reader.read_until(b'\n', &mut bytes).await?;
    if !bytes.ends_with(b"\n") {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let text = String::from_utf8_lossy(&bytes);
    let line = text.strip_suffix("\r\n").filter(|line| !line.contains(['\r', '\0']));
    line.map(str::to_owned).ok_or_else(|| malformed(&text))
}

fn chunk_size(line: &str) -> io::Result<usize> {
    number(line.split_once(';').map_or(line, |(size, _)| size), 16)
}

fn number(text: &str, radix: u32) -> io::Result<usize> {
    let number = usize::from_str_radix(text, radix).ok();
    number.filter(|size| !text.starts_with('+') && *size < 1 << 30).ok_or_else(|| malformed(text))
}

fn malformed(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("malformed HTTP: {text:?}"))
}

/// Whether the other side broke the protocol, as opposed to ending the connection.
pub(crate) fn is_malformed(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput
}

/// Returns compressible text whose period divides no buffer size.
pub(crate) fn generated_body(size: usize) -> Vec<u8> {
    let period = b"abcdefghijklmnopqrstuvwxyz01234";
    let mut body = period.repeat(size.div_ceil(period.len()));
    body.truncate(size);
    body
}

/// Returns an HTTP/1 message. `head` lacks the framing header and the empty line.
pub(crate) fn encode(head: &str, body: &[u8], chunked: bool) -> Vec<u8> {
    if !chunked {
        return [format!("{head}Content-Length: {}\r\n\r\n", body.len()).as_bytes(), body].concat();
    }
    let mut bytes = format!("{head}Transfer-Encoding: chunked\r\n\r\n").into_bytes();
    for chunk in body.chunks(10_007).chain([&[][..]]) {
        bytes.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        bytes.extend_from_slice(chunk);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

pub(crate) fn header_lines(headers: &Map) -> String {
    headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect()
}
