//! A request while it is being routed, and the connection that it came on.

use std::borrow::Cow;
use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use jiff::Timestamp;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::certificates::Certificate;
use super::path;
use super::pattern::Groups;
use super::port::Entrance;
use super::reply::Reply;
use super::trust::{Invalid, Trust};
use crate::message::fields::Fields;
use crate::message::head::RequestHead;

/// The other end of a client connection.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// `None` in an explanation without a client. Source ranges are then not checked.
    pub(crate) address: Option<IpAddr>,
    /// The address as text.
    pub(crate) text: String,
    pub(crate) is_tls: bool,
    pub(crate) entrance: Entrance,
    /// Whether it stands for a client in an explanation, which has passed any TLS handshake.
    pub(crate) is_imagined: bool,
    /// The port that the client connected to, if the PROXY protocol names it.
    pub(crate) port: Option<u16>,
    /// The client's own port, and the proxy's address.
    pub(crate) socket: Option<(u16, IpAddr)>,
    /// The TLS version and cipher suite, by OpenSSL's names.
    pub(crate) tls: (&'static str, String),
    /// The host that the client named in its TLS handshake.
    pub(crate) server_name: Option<String>,
    /// The client's certificate chain, not yet verified.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The latest verification of that chain.
    pub(super) verified: RefCell<Option<Rc<ClientCertificate>>>,
}

impl Peer {
    pub(crate) fn new(address: Option<IpAddr>, is_tls: bool) -> Self {
        let text = address.map(|address| address.to_string()).unwrap_or_default();
        Self { address, text, is_tls, ..Self::default() }
    }
}

/// A client's certificate, with the result of its verification.
#[derive(Debug)]
pub(crate) struct ClientCertificate {
    pub(super) parsed: Certificate,
    pub(super) result: Result<(), Invalid>,
    /// The authorities and the depth that the result holds for.
    pub(super) checked_against: (Arc<Trust>, usize),
}

/// The route that a request has matched, for nginx's variables.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Place<'a> {
    /// `namespace/name`.
    pub(crate) ingress: &'a str,
    /// `namespace/name:port`.
    pub(crate) backend: &'a str,
    pub(crate) path: &'a str,
}

/// A validated and normalized request.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) head: &'a RequestHead,
    pub(crate) peer: &'a Peer,
    /// A random ID, for a request that brings none.
    pub(crate) random_id: &'a str,
    pub(crate) arrived_at: Timestamp,
    /// The time that it has taken, once there is a response.
    pub(crate) elapsed: Duration,
    /// The endpoint that has responded.
    pub(crate) endpoint: Option<SocketAddr>,
    /// The host of the rule that it has matched.
    pub(super) server_name: &'a str,
    /// Whether a header with `_` in its name counts as one with `-`.
    pub(super) reads_underscores: bool,
    /// The headers, if a snippet has changed them.
    pub(super) edited: Option<Fields>,
    /// The client, which may be beyond a trusted proxy.
    pub(crate) client: Option<IpAddr>,
    pub(crate) is_https: bool,
    /// The port of the Gateway's listener.
    pub(super) listener_port: Option<u16>,
    /// The host as the client sent it, possibly with a port.
    pub(crate) authority: &'a str,
    /// The host in lower case, without a port or a final dot.
    pub(crate) host: Cow<'a, str>,
    /// The path and query as the client sent them, but without dot segments.
    pub(crate) target: Cow<'a, str>,
    /// The normalized path, or the result of the latest rewrite.
    pub(crate) path: Cow<'a, str>,
    pub(crate) query: Option<Cow<'a, str>>,
    /// The method that a preflight announces, while its rule is looked up.
    pub(super) announced_method: Option<&'a str>,
    pub(crate) is_rewritten: bool,
    /// Whether a backend has asked for it with `X-Accel-Redirect`.
    pub(crate) is_redirected: bool,
    /// Whether it only stands for a backend's [reading](super::spellings) of another request's path.
    /// What rejects a path then matches in any letter case, and without the path's final slash.
    pub(super) is_reading: bool,
    pub(crate) place: Place<'a>,
    pub(crate) certificate: Option<Rc<ClientCertificate>>,
    /// The groups of the latest match, and the variables that snippets have set.
    pub(super) groups: Groups,
}

impl<'a> Request<'a> {
    pub(crate) fn new(
        head: &'a RequestHead,
        peer: &'a Peer,
        random_id: &'a str,
        arrived_at: Timestamp,
    ) -> Result<Self, Reply> {
        let authority = str::from_utf8(head.fields.get("host").unwrap_or_default()).ok();
        let (authority, host) = authority
            .and_then(|authority| Some((authority, host_of(authority)?)))
            .ok_or_else(|| Reply::bad_request("invalid host"))?;
        let target = head.target.split_once('#').map_or(&*head.target, |(target, _)| target);
        let (sent, query) = split_query(target);
        let path = path::normalize(sent).ok_or_else(|| Reply::bad_request("invalid path"))?;
        let target = match path::resolve_dots(sent) {
            Cow::Borrowed(_) => target.into(),
            Cow::Owned(resolved) => with_query(&resolved, query).into(),
        };
        Ok(Self {
            head,
            peer,
            random_id,
            arrived_at,
            elapsed: Duration::ZERO,
            endpoint: None,
            server_name: "",
            reads_underscores: false,
            edited: None,
            client: peer.address,
            is_https: peer.is_tls || peer.port == Some(443),
            authority,
            host,
            target,
            path,
            query: query.map(Cow::Borrowed),
            announced_method: None,
            is_rewritten: false,
            listener_port: None,
            is_redirected: false,
            is_reading: false,
            place: Place::default(),
            certificate: None,
            groups: Groups::default(),
        })
    }

    /// Returns the request as it has arrived.
    pub(super) fn as_received(&self) -> Result<Self, Reply> {
        let received = Self::new(self.head, self.peer, self.random_id, self.arrived_at)?;
        Ok(Self { is_redirected: self.is_redirected, ..received })
    }

    /// Returns the request as it has arrived, but with a backend's reading of its path.
    pub(super) fn read_as(&self, path: &str) -> Result<Self, Reply> {
        let received = self.as_received()?;
        let target = with_query(path, received.query.as_deref());
        Ok(Self {
            target: target.into(),
            path: path.to_owned().into(),
            is_reading: true,
            ..received
        })
    }

    pub(super) fn fields(&self) -> &Fields {
        self.edited.as_ref().unwrap_or(&self.head.fields)
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// Returns the port that the client connected to.
    pub(crate) fn port(&self) -> Cow<'a, str> {
        match (split_port(self.authority).1, self.peer.port) {
            ("", Some(port)) => port.to_string().into(),
            ("", None) => if self.is_https { "443" } else { "80" }.into(),
            (port, _) => port.into(),
        }
    }

    /// Returns the client's address as text.
    pub(crate) fn client_text(&self) -> Cow<'a, str> {
        match self.client {
            Some(client) if self.client != self.peer.address => client.to_string().into(),
            Some(_) | None => self.peer.text.as_str().into(),
        }
    }

    pub(crate) fn id(&self) -> &'a str {
        self.head.fields.text("x-request-id").filter(|id| !id.is_empty()).unwrap_or(self.random_id)
    }

    /// Returns a random number, which is 0 in an explanation.
    pub(super) fn roll(&self) -> u64 {
        self.random_id
            .get(..16)
            .and_then(|digits| u64::from_str_radix(digits, 16).ok())
            .unwrap_or(0)
    }

    /// Returns the URL of a path on the request's host.
    pub(crate) fn url(&self, target: &str) -> String {
        format!("{}://{}{target}", self.scheme(), self.authority)
    }

    /// Returns the path and query for a redirect to another scheme or host.
    pub(super) fn redirected_target(&self, keeps_final_slash: bool) -> &str {
        self.target.strip_suffix('/').filter(|_| !keeps_final_slash).unwrap_or(&self.target)
    }

    /// Returns the path and query that a backend gets.
    pub(crate) fn forwarded_target(&self) -> String {
        if self.is_rewritten {
            path::escape_target(&with_query(&self.path, self.query.as_deref())).into_owned()
        } else {
            String::from(&*self.target)
        }
    }

    pub(crate) fn cookie(&self, name: &str) -> Option<&'a str> {
        let pairs = self.head.fields.get_all("cookie").flat_map(|line| line.split(|c| *c == b';'));
        let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
        pairs.find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
    }

    /// Makes the groups of a match available as `$1` and by their names.
    pub(super) fn capture(&mut self, groups: Groups) {
        self.groups.numbered = groups.numbered;
        self.groups.named.extend(groups.named);
    }

    pub(crate) fn set_variable(&mut self, name: &str, value: String) {
        if name == "args" {
            self.query = Some(value.into()).filter(|query: &Cow<'_, str>| !query.is_empty());
            self.is_rewritten = true;
        } else {
            self.groups.named.retain(|(known, _)| known != name);
            self.groups.named.push((name.to_owned(), value));
        }
    }
}

pub(super) fn split_query(target: &str) -> (&str, Option<&str>) {
    target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)))
}

pub(crate) fn with_query(path: &str, query: Option<&str>) -> String {
    query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
}

fn split_port(authority: &str) -> (&str, &str) {
    match authority.bytes().rposition(|byte| byte == b':' || byte == b']') {
        Some(ix) if authority.as_bytes()[ix] == b':' => (&authority[..ix], &authority[ix + 1..]),
        Some(_) | None => (authority, ""),
    }
}

/// Returns the canonical host of a `Host` header, or `None` if it is invalid.
pub(crate) fn host_of(authority: &str) -> Option<Cow<'_, str>> {
    let (host, port) = split_port(authority);
    let is_valid = if host.starts_with('[') {
        authority.parse::<Authority>().is_ok() && !host.contains('@')
    } else {
        host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'))
    };
    if !is_valid || host.len() > 254 || !(port.is_empty() || port.parse::<u16>().is_ok()) {
        return None;
    }
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_lower = !host.bytes().any(|byte| byte.is_ascii_uppercase());
    Some(if is_lower { host.into() } else { host.to_ascii_lowercase().into() })
}
