//! The start lines and header fields of requests and responses.

use std::io::Write as _;
use std::mem::MaybeUninit;

use http::{Method, StatusCode, Version};
use percent_encoding::{CONTROLS, percent_encode};

use super::fields::{self, Fields, is, is_hop_by_hop};
use super::{FIELDS_MAX, HEAD_MAX};

/// How the end of a body is marked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Framing {
    /// There is no body.
    #[default]
    None,
    Length(u64),
    /// In chunks, or by the end of an HTTP/2 stream.
    Chunked,
    UntilClose,
}

impl Framing {
    fn write(self, output: &mut Vec<u8>) {
        match self {
            Self::Length(len) => {
                write!(output, "Content-Length: {len}\r\n").expect("a vector accepts all bytes");
            }
            Self::Chunked => output.extend_from_slice(b"Transfer-Encoding: chunked\r\n"),
            Self::None | Self::UntilClose => {}
        }
    }
}

/// Why a request cannot be read, and the status for that.
pub(crate) type Malformed = (StatusCode, &'static str);

#[derive(Debug, Clone, Default)]
pub(crate) struct RequestHead {
    pub(crate) method: Method,
    /// The path and query. The host of an absolute URL is moved to the `Host` field.
    pub(crate) target: String,
    pub(crate) version: Version,
    pub(crate) fields: Fields,
}

impl RequestHead {
    /// Parses the head at the start of `input`. Returns it with its length, or `None` if it is
    /// incomplete.
    pub(crate) fn parse(input: &[u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let input = &input[..input.len().min(HEAD_MAX)];
        let incomplete = |status| match input.len() {
            HEAD_MAX => Err((status, "the request head is too large")),
            _ => Ok(None),
        };
        let start = input.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        let Some(line_len) = input[start..].iter().position(|byte| *byte == b'\n') else {
            // Another protocol may never send a line.
            if input.get(start).is_some_and(|byte| !byte.is_ascii_graphic()) {
                return Err(INVALID_LINE);
            }
            return incomplete(StatusCode::URI_TOO_LONG);
        };
        let (method, target, version) = request_line(&input[start..start + line_len])?;
        let line_end = start + line_len + 1;
        // Most requests have few fields, and initializing all slots takes longer than parsing.
        let parsed = match parse_fields::<24>(&input[line_end..]) {
            Err(httparse::Error::TooManyHeaders) => parse_fields::<FIELDS_MAX>(&input[line_end..]),
            parsed => parsed,
        };
        let (fields, fields_len) = match parsed {
            Ok(Some(parsed)) => parsed,
            Ok(None) => return incomplete(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE),
            Err(httparse::Error::TooManyHeaders) => {
                return Err((StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "too many headers"));
            }
            Err(_) => return Err((StatusCode::BAD_REQUEST, "invalid header")),
        };
        let mut head = Self { method, target, version, fields };
        head.settle_host()?;
        Ok(Some((head, line_end + fields_len)))
    }

    /// Leaves at most one `Host` field, and a target without a host (RFC 9112 §3.2).
    fn settle_host(&mut self) -> Result<(), Malformed> {
        match self.fields.get_all("host").count() {
            0 if self.version == Version::HTTP_11 => {
                return Err((StatusCode::BAD_REQUEST, "the Host header is missing"));
            }
            0 | 1 => {}
            _ => return Err((StatusCode::BAD_REQUEST, "the request has several Host headers")),
        }
        if !self.target.starts_with('/')
            && let Some((scheme, rest)) = self.target.split_once("://")
            && (is(scheme.as_bytes(), "http") || is(scheme.as_bytes(), "https"))
        {
            let (host, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
            self.fields.set("Host", host);
            self.target = format!("{}{target}", if target.starts_with('/') { "" } else { "/" });
        }
        Ok(())
    }

    /// Returns the framing of an HTTP/1 request. Anything that could be read in two ways is an
    /// error (RFC 9112 §6.3).
    pub(crate) fn framing(&self) -> Result<Framing, Malformed> {
        const AMBIGUOUS: Malformed = (StatusCode::BAD_REQUEST, "ambiguous framing");
        let mut framing = Framing::None;
        for (name, value) in self.fields.iter() {
            let found = if is(name, "content-length") {
                Framing::Length(length(value).ok_or(AMBIGUOUS)?)
            } else if !is(name, "transfer-encoding") {
                continue;
            } else if is(value, "chunked") && self.version == Version::HTTP_11 {
                Framing::Chunked
            } else {
                return Err(AMBIGUOUS);
            };
            if std::mem::replace(&mut framing, found) != Framing::None {
                return Err(AMBIGUOUS);
            }
        }
        Ok(framing)
    }

    /// Whether the sender of an HTTP/1 request may send another on its connection.
    pub(crate) fn keeps_alive(&self) -> bool {
        !self.fields.has_element("connection", "close")
            && (self.version == Version::HTTP_11
                || self.fields.has_element("connection", "keep-alive"))
    }

    /// Writes an HTTP/1 head. The fields must not describe the framing.
    pub(crate) fn write(&self, framing: Framing, output: &mut Vec<u8>) {
        let version = if self.version == Version::HTTP_10 { "HTTP/1.0" } else { "HTTP/1.1" };
        for part in [self.method.as_str(), " ", &self.target, " ", version, "\r\n"] {
            output.extend_from_slice(part.as_bytes());
        }
        self.fields.write(output);
        framing.write(output);
        output.extend_from_slice(b"\r\n");
    }
}

const INVALID_LINE: Malformed = (StatusCode::BAD_REQUEST, "invalid request line");

/// Like nginx, this accepts any target without spaces and control characters.
fn request_line(line: &[u8]) -> Result<(Method, String, Version), Malformed> {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let (Some(method), Some(target), Some(version), None) =
        (words.next(), words.next(), words.next(), words.next())
    else {
        return Err(INVALID_LINE);
    };
    let version = match version {
        b"HTTP/1.1" => Version::HTTP_11,
        b"HTTP/1.0" => Version::HTTP_10,
        [b'H', b'T', b'T', b'P', b'/', _, b'.', _] => {
            return Err((StatusCode::HTTP_VERSION_NOT_SUPPORTED, "unsupported HTTP version"));
        }
        _ => return Err(INVALID_LINE),
    };
    if target.iter().any(u8::is_ascii_control) {
        return Err(INVALID_LINE);
    }
    let target = str::from_utf8(target)
        .map_or_else(|_| percent_encode(target, CONTROLS).to_string(), str::to_owned);
    Ok((Method::from_bytes(method).map_err(|_| INVALID_LINE)?, target, version))
}

/// Parses up to `N` fields and the empty line after them. Returns them with their length.
pub(super) fn parse_fields<const N: usize>(
    input: &[u8],
) -> Result<Option<(Fields, usize)>, httparse::Error> {
    let mut slots = [httparse::EMPTY_HEADER; N];
    let httparse::Status::Complete((len, parsed)) = httparse::parse_headers(input, &mut slots)?
    else {
        return Ok(None);
    };
    let mut fields = Fields::with_capacity(parsed.len(), len);
    parsed.iter().for_each(|field| fields.append(field.name, field.value));
    Ok(Some((fields, len)))
}

/// Parses a `Content-Length`, which has only digits.
pub(crate) fn length(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

#[derive(Debug, Default)]
pub(crate) struct ResponseHead {
    pub(crate) status: StatusCode,
    /// The reason phrase, if it is not the usual one.
    pub(crate) reason: Option<Box<str>>,
    /// Without those for one connection, except `Upgrade` after a switch of protocols.
    pub(crate) fields: Fields,
    /// The declared length of the body. For HEAD, that of the body that GET would have.
    pub(crate) len: Option<u64>,
}

/// A response head from an HTTP/1 connection.
#[derive(Debug)]
pub(crate) struct ReceivedHead {
    pub(crate) head: ResponseHead,
    pub(crate) framing: Framing,
    pub(crate) keeps_alive: bool,
    /// The number of bytes that it took.
    pub(crate) wire_len: usize,
}

impl ResponseHead {
    /// Parses the head at the start of `input`, or returns `None` if it is incomplete.
    pub(crate) fn parse(
        input: &[u8],
        method: &Method,
    ) -> Result<Option<ReceivedHead>, &'static str> {
        let input = &input[..input.len().min(HEAD_MAX)];
        let mut slots = [MaybeUninit::uninit(); FIELDS_MAX];
        let mut parsed = httparse::Response::new(&mut []);
        let status = httparse::ParserConfig::default()
            .allow_multiple_spaces_in_response_status_delimiters(true)
            .parse_response_with_uninit_headers(&mut parsed, input, &mut slots);
        let wire_len = match status {
            Ok(httparse::Status::Complete(len)) => len,
            Ok(httparse::Status::Partial) if input.len() < HEAD_MAX => return Ok(None),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                return Err("the response head is too large");
            }
            Err(_) => return Err("invalid response head"),
        };
        let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
        let status = status.ok_or("invalid status code")?;
        let reason = parsed.reason.filter(|reason| Some(*reason) != status.canonical_reason());
        let fields = Fields::with_capacity(parsed.headers.len() + 4, wire_len + 64);
        let mut head = Self { status, reason: reason.map(Box::from), fields, len: None };
        let (mut is_chunked, mut keeps_alive) = (false, parsed.version == Some(1));
        let mut options = Vec::new();
        for field in parsed.headers {
            let (name, value) = (field.name.as_bytes(), field.value);
            if !is_hop_by_hop(name) || (status.as_u16() == 101 && is(name, "upgrade")) {
                head.fields.append(name, value);
            } else if is(name, "content-length") {
                let len = length(value).filter(|len| head.len.is_none_or(|known| known == *len));
                head.len = Some(len.ok_or("invalid Content-Length")?);
            } else if is(name, "transfer-encoding") {
                if is_chunked || !is(value, "chunked") {
                    return Err("unsupported Transfer-Encoding");
                }
                is_chunked = true;
            } else if is(name, "connection") {
                let is_other = |option: &&[u8]| !is(option, "keep-alive") && !is(option, "upgrade");
                options.extend(fields::elements(value).filter(is_other));
            }
        }
        for option in options {
            keeps_alive &= !is(option, "close");
            head.fields.retain(|name| !name.eq_ignore_ascii_case(option));
        }
        if is_chunked && head.len.is_some() {
            return Err("the response has both a length and chunks");
        }
        let framing = match head.len {
            _ if !head.has_body(method) => Framing::None,
            _ if is_chunked => Framing::Chunked,
            Some(len) => Framing::Length(len),
            None => Framing::UntilClose,
        };
        if status == StatusCode::NO_CONTENT || status.is_informational() {
            // The backend might send the body that it has announced.
            keeps_alive &= head.len.take().unwrap_or(0) == 0 && !is_chunked;
        }
        keeps_alive &= framing != Framing::UntilClose;
        Ok(Some(ReceivedHead { head, framing, keeps_alive, wire_len }))
    }

    /// Whether a body follows this response to a request with `method` (RFC 9112 §6.3).
    pub(crate) fn has_body(&self, method: &Method) -> bool {
        method != Method::HEAD && !matches!(self.status.as_u16(), 100..200 | 204 | 304)
    }

    /// Writes an HTTP/1 head.
    pub(crate) fn write(&self, framing: Framing, output: &mut Vec<u8>) {
        let reason = self.reason.as_deref().or_else(|| self.status.canonical_reason());
        for part in ["HTTP/1.1 ", self.status.as_str(), " ", reason.unwrap_or_default(), "\r\n"] {
            output.extend_from_slice(part.as_bytes());
        }
        self.fields.write(output);
        self.len.map_or(framing, Framing::Length).write(output);
        output.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_complete_only_with_its_last_byte() {
        let text =
            b"\r\nGET HTTP://a.test:80?q={\"a\":\xe9} HTTP/1.1\r\nhost: b\r\nX-a:  1 \r\n\r\n";
        for len in 0..text.len() {
            assert!(RequestHead::parse(&text[..len]).unwrap().is_none(), "{len}");
        }
        let (head, len) = RequestHead::parse(text).unwrap().unwrap();
        let mut output = Vec::new();
        head.write(head.framing().unwrap(), &mut output);
        let expected = "GET /?q={%22a%22:%E9} HTTP/1.1\r\nX-a: 1\r\nHost: a.test:80\r\n\r\n";
        assert_eq!(len, text.len());
        assert_eq!(String::from_utf8(output).unwrap(), expected.replace("%22", "\""));
    }

    #[test]
    fn response_framing_follows_rfc_9112() {
        for (method, text, expected) in [
            (Method::GET, "200 OK\r\nContent-Length: 3", Some((Framing::Length(3), true))),
            (Method::HEAD, "200 OK\r\nContent-Length: 3", Some((Framing::None, true))),
            (Method::GET, "304 X\r\nContent-Length: 3", Some((Framing::None, true))),
            (Method::GET, "204 X\r\nContent-Length: 3", Some((Framing::None, false))),
            (Method::GET, "200 OK\r\nA: b", Some((Framing::UntilClose, false))),
            (Method::GET, "200\r\nTransfer-Encoding: Chunked", Some((Framing::Chunked, true))),
            (Method::GET, "200 OK\r\nContent-Length: 3\r\nTransfer-Encoding: chunked", None),
            (Method::GET, "200 OK\r\nContent-Length: 3\r\nContent-Length: 4", None),
            (Method::GET, "200 OK\r\nTransfer-Encoding: gzip", None),
        ] {
            let parsed =
                ResponseHead::parse(format!("HTTP/1.1 {text}\r\n\r\n").as_bytes(), &method);
            let found = parsed.ok().flatten().map(|head| (head.framing, head.keeps_alive));
            assert_eq!(found, expected, "{text}");
        }
    }
}
