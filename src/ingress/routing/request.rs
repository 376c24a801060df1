//! The parts of a request that routing looks at, and responses that the proxy generates.

use std::borrow::Cow;
use std::net::IpAddr;

use http::header::{self, HeaderName};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};

use super::path;

/// A validated and normalized request.
#[derive(Debug)]
pub(in crate::ingress) struct Request<'a> {
    pub(in crate::ingress) is_https: bool,
    /// The host as the client sent it, possibly with a port.
    pub(in crate::ingress) authority: &'a str,
    /// The host in lower case, without a port or a final dot.
    pub(in crate::ingress) host: Cow<'a, str>,
    pub(in crate::ingress) method: &'a Method,
    pub(in crate::ingress) path: Cow<'a, str>,
    pub(in crate::ingress) query: Option<&'a str>,
    pub(in crate::ingress) headers: &'a HeaderMap,
    /// `None` in an explanation without a client. Source ranges are then not checked.
    pub(in crate::ingress) client: Option<IpAddr>,
}

impl<'a> Request<'a> {
    pub(in crate::ingress) fn new(
        (method, uri, headers): (&'a Method, &'a Uri, &'a HeaderMap),
        is_https: bool,
        client: Option<IpAddr>,
    ) -> Result<Self, Reply> {
        let bad = |why| Reply::new(StatusCode::BAD_REQUEST, why);
        let mut hosts = headers.get_all(header::HOST).iter();
        let (first, None) = (hosts.next(), hosts.next()) else {
            return Err(bad("the request has several Host headers"));
        };
        let authority = match (uri.authority(), first) {
            (Some(authority), _) => authority.as_str(),
            (None, Some(host)) => host.to_str().map_err(|_| bad("invalid host"))?,
            (None, None) => "",
        };
        let host = host_of(authority).ok_or_else(|| bad("invalid host"))?;
        let path = path::normalize(uri.path()).ok_or_else(|| bad("invalid path"))?;
        Ok(Self { is_https, authority, host, method, path, query: uri.query(), headers, client })
    }

    pub(in crate::ingress) fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// Returns the normalized path with the query.
    pub(in crate::ingress) fn target(&self) -> String {
        with_query(&self.path, self.query)
    }

    pub(in crate::ingress) fn cookie(&self, name: &str) -> Option<&'a str> {
        let lines = self.headers.get_all(header::COOKIE).iter();
        let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
        pairs.find_map(|(found, value)| (found == name).then_some(value))
    }
}

pub(super) fn with_query(path: &str, query: Option<&str>) -> String {
    query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
}

/// Returns the canonical host of a `Host` header, or `None` if it is invalid.
fn host_of(authority: &str) -> Option<Cow<'_, str>> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port),
        Some(_) | None => (authority, ""),
    };
    let is_valid = match host.starts_with('[') {
        true => authority.parse::<Authority>().is_ok() && !host.contains('@'),
        false => host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')),
    };
    if !is_valid || host.len() > 254 || !(port.is_empty() || port.parse::<u16>().is_ok()) {
        return None;
    }
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_lower = !host.bytes().any(|byte| byte.is_ascii_uppercase());
    Some(if is_lower { host.into() } else { host.to_ascii_lowercase().into() })
}

/// A response that does not come from a backend.
#[derive(Debug, Clone)]
pub(in crate::ingress) struct Reply {
    pub(in crate::ingress) status: StatusCode,
    /// The cause, for the access log and explanations. Clients do not see it.
    pub(in crate::ingress) reason: Cow<'static, str>,
    pub(in crate::ingress) headers: Vec<(HeaderName, HeaderValue)>,
}

impl Reply {
    pub(in crate::ingress) fn new(
        status: StatusCode,
        reason: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self { status, reason: reason.into(), headers: Vec::new() }
    }

    pub(in crate::ingress) fn unavailable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    pub(in crate::ingress) fn redirect(
        status: StatusCode,
        location: String,
        reason: &'static str,
    ) -> Self {
        match HeaderValue::try_from(location) {
            Ok(location) => Self::new(status, reason).with(header::LOCATION, location),
            Err(_) => Self::new(StatusCode::BAD_REQUEST, "the request yields an invalid redirect"),
        }
    }

    pub(in crate::ingress) fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }
}
