//! What applies to all hosts of an Ingress class: the proxy's flags, and ingress-nginx's ConfigMap.

use std::net::{IpAddr, SocketAddr};

use http::StatusCode;
use ipnetwork::IpNetwork;

use super::access::{self, is_in};
use super::pattern::Pattern;
use super::reply::Reply;
use super::request::{Request, host_of};
use super::snippet::Block;
use super::tls::Handshake;

#[derive(Debug)]
pub(crate) struct Class {
    /// Whether to reproduce ingress-nginx's behavior where it differs.
    pub(crate) is_nginx: bool,
    pub(crate) forwarding: Forwarding,
    pub(crate) blocked: Blocked,
    /// The directives for every host. Its fault closes the class.
    pub(crate) block: Block,
    /// The value of `Strict-Transport-Security`.
    pub(crate) hsts: Option<String>,
    /// The status of redirects to HTTPS, and to or from `www`.
    pub(crate) redirect_status: StatusCode,
    /// The statuses over a rate limit and over a concurrency limit.
    pub(crate) limit_statuses: [StatusCode; 2],
    /// The starts of the route paths that need no authentication.
    pub(crate) without_auth: Vec<String>,
    /// The starts of the route paths that are not redirected to HTTPS.
    pub(crate) without_https: Vec<String>,
    /// The characters, apart from letters, digits and `-`, that forwarded header names may have.
    /// `None` allows all.
    pub(crate) name_characters: Option<&'static [u8]>,
    pub(crate) keeps_server_header: bool,
    pub(crate) adds_request_id: bool,
    pub(crate) adds_original_uri: bool,
    pub(crate) compression: Option<Compression>,
    pub(crate) handshake: Handshake,
}

/// The responses that are compressed with gzip.
#[derive(Debug, Clone)]
pub(crate) struct Compression {
    pub(crate) level: u32,
    pub(crate) len_min: u64,
    /// Media types, or `*`.
    pub(crate) types: Vec<String>,
}

/// Whose forwarding headers are believed.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The proxies whose headers are all believed.
    pub(crate) trusted: Vec<IpNetwork>,
    /// Further proxies that may name the client in `header`.
    pub(crate) real_ip_from: Vec<IpNetwork>,
    pub(crate) header: String,
    /// Whether anyone may name the original scheme, host and port.
    pub(crate) believes_all: bool,
    /// Whether backends get the whole `X-Forwarded-For` chain from anyone.
    pub(crate) passes_chain: bool,
}

impl Forwarding {
    pub(super) fn trusts(&self, request: &Request<'_>) -> bool {
        request.peer.address.is_some_and(|address| is_in(&self.trusted, address))
    }

    /// Whether the peer may describe its own client.
    pub(super) fn believes(&self, request: &Request<'_>) -> bool {
        self.believes_all || self.trusts(request)
    }

    /// Sets the request's client, scheme and host from the headers that are believed.
    pub(super) fn identify(&self, request: &mut Request<'_>) {
        let fields = &request.head.fields;
        let is_proxy =
            |address| is_in(&self.trusted, address) || is_in(&self.real_ip_from, address);
        if request.client.is_some_and(is_proxy) {
            // Everything left of the first untrusted address is the client's own claim.
            for hop in fields.elements(&self.header).rev() {
                let Some(address) = hop_address(hop) else { break };
                request.client = Some(address);
                if !is_proxy(address) {
                    break;
                }
            }
        }
        if self.believes(request)
            && let Some(scheme) = fields.elements("x-forwarded-proto").next_back()
        {
            request.is_https =
                scheme.eq_ignore_ascii_case(b"https") || scheme.eq_ignore_ascii_case(b"wss");
        }
    }

    /// Returns the host that the client asked a proxy in front for, if that replaces `Host`.
    pub(super) fn original_host<'r>(&self, request: &Request<'r>) -> Option<&'r str> {
        let mut hosts =
            self.believes_all.then(|| request.head.fields.elements("x-forwarded-host"))?;
        str::from_utf8(hosts.next()?)
            .ok()
            .filter(|host| !host.is_empty() && host_of(host).is_some())
    }
}

fn hop_address(hop: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(hop).ok()?;
    let address = text.parse().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

/// The clients that no host serves.
#[derive(Debug, Default)]
pub(crate) struct Blocked {
    pub(crate) ranges: Vec<IpNetwork>,
    /// Header names, each with a pattern for its value.
    pub(crate) headers: Vec<(&'static str, Pattern)>,
}

impl Blocked {
    pub(super) fn check(&self, request: &Request<'_>) -> Result<(), Reply> {
        if request.client.is_some_and(|client| is_in(&self.ranges, client)) {
            return Err(access::source_denied());
        }
        for (name, pattern) in &self.headers {
            if pattern.is_match(request.head.fields.get(name).unwrap_or_default())? {
                return Err(Reply::forbidden(format!("the {name} is blocked")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::head::RequestHead;
    use crate::routing::request::Peer;

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let (trusted, header) = (vec!["10.0.0.0/8".parse().unwrap()], "X-Forwarded-For".into());
        let forwarding = Forwarding { trusted, header, ..Forwarding::default() };
        for (peer, chain, client, is_https) in [
            ("192.0.2.1", "198.51.100.1", "192.0.2.1", false),
            ("10.0.0.1", "203.0.113.9, 198.51.100.1, 10.0.0.2", "198.51.100.1", true),
            ("10.0.0.1", "[2001:db8::1]:4711", "2001:db8::1", true),
            ("10.0.0.1", "198.51.100.1, unknown", "10.0.0.1", true),
        ] {
            let mut head = RequestHead { target: "/".into(), ..RequestHead::default() };
            head.fields.append("x-forwarded-for", chain);
            head.fields.append("x-forwarded-proto", "https");
            let peer = Peer::new(peer.parse().ok(), false);
            let mut request = Request::new(&head, &peer, "", jiff::Timestamp::UNIX_EPOCH).unwrap();
            forwarding.identify(&mut request);
            assert_eq!((&*request.client_text(), request.is_https), (client, is_https));
        }
    }
}
