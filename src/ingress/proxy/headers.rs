//! The headers that the proxy removes and adds.

use std::net::IpAddr;

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue};
use ipnetwork::IpNetwork;

use crate::ingress::routing::policy::Policy;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
const X_ORIGINAL_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-original-forwarded-for");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const X_SCHEME: HeaderName = HeaderName::from_static("x-scheme");
pub(super) const X_FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// The other end of a client connection.
#[derive(Debug)]
pub(super) struct Peer {
    address: IpAddr,
    text: HeaderValue,
    is_tls: bool,
    is_trusted: bool,
}

impl Peer {
    pub(super) fn new(address: IpAddr, is_tls: bool, trusted: &[IpNetwork]) -> Self {
        Self {
            address,
            text: address_text(address),
            is_tls,
            is_trusted: trusted.iter().any(|range| range.contains(address)),
        }
    }
}

fn address_text(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an address is printable")
}

/// Where a request comes from, which may be beyond a trusted proxy.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) address: IpAddr,
    pub(super) is_https: bool,
    pub(super) request_id: HeaderValue,
}

impl Source {
    pub(super) fn new(
        peer: &Peer,
        headers: &HeaderMap,
        trusted: &[IpNetwork],
        random: impl FnOnce() -> u128,
    ) -> Self {
        let request_id = headers.get(X_REQUEST_ID).cloned().unwrap_or_else(|| {
            let number = random();
            let digits: [u8; 32] =
                std::array::from_fn(|ix| b"0123456789abcdef"[(number >> (4 * ix) & 15) as usize]);
            HeaderValue::from_bytes(&digits).expect("digits are printable")
        });
        let mut source = Self { address: peer.address, is_https: peer.is_tls, request_id };
        if peer.is_trusted {
            // Everything left of the first untrusted address is the client's own claim.
            for hop in elements(headers, &X_FORWARDED_FOR).rev() {
                let Some(address) = hop_address(hop) else { break };
                source.address = address;
                if !trusted.iter().any(|range| range.contains(address)) {
                    break;
                }
            }
            let scheme = elements(headers, &X_FORWARDED_PROTO).next_back();
            source.is_https =
                scheme.map_or(peer.is_tls, |scheme| scheme.eq_ignore_ascii_case(b"https"));
        }
        source
    }
}

fn hop_address(hop: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(hop).ok()?;
    let address = text.parse().or_else(|_| text.parse::<std::net::SocketAddr>().map(|it| it.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

/// Returns the elements of a comma-separated header.
fn elements<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'h [u8]> + use<'h> {
    let lines = headers.get_all(name).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii))
}

fn has_element(headers: &HeaderMap, name: &HeaderName, element: &str) -> bool {
    elements(headers, name).any(|found| found.eq_ignore_ascii_case(element.as_bytes()))
}

/// Returns the protocol that an HTTP/1 request asks to switch to. A tunnel that carries HTTP would
/// bypass routing and access controls, so those protocols are excluded.
pub(super) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(header::UPGRADE)?;
    let text = protocol.to_str().ok()?.to_ascii_lowercase();
    let is_http =
        text.contains(',') || ["h2", "http", "tls"].iter().any(|start| text.starts_with(start));
    (!is_http && has_element(headers, &header::CONNECTION, "upgrade")).then(|| protocol.clone())
}

/// Removes the headers that apply to one connection (RFC 9110 §7.6.1), and those that `also` selects.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&str) -> bool) {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    let named = elements(headers, &header::CONNECTION)
        .filter(|name| !name.eq_ignore_ascii_case(b"keep-alive"));
    let mut unwanted: Vec<HeaderName> =
        named.filter_map(|name| HeaderName::from_bytes(name).ok()).collect();
    headers.remove(header::CONNECTION);
    let is_hop = |name: &str| {
        matches!(name, "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade")
    };
    unwanted.extend(
        headers.keys().filter(|name| is_hop(name.as_str()) || also(name.as_str())).cloned(),
    );
    for name in unwanted {
        headers.remove(name);
    }
}

/// Turns a client's headers into those for a backend. `authority` is the host that it asked for.
pub(super) fn forward(
    headers: &mut HeaderMap,
    authority: HeaderValue,
    (peer, source): (&Peer, &Source),
    policy: &Policy,
) {
    let wants_trailers = has_element(headers, &header::TE, "trailers");
    let chain = joined(headers, &X_FORWARDED_FOR, b", ");
    let from_auth = policy.external_auth.as_ref().map_or(&[][..], |auth| &auth.response_headers);
    let is_reserved = |name: &str| {
        let is_claim = name.starts_with("x-forwarded-")
            || matches!(name, "forwarded" | "x-real-ip" | "x-scheme");
        (is_claim && !peer.is_trusted) || from_auth.iter().any(|it| it == name)
    };
    // Many servers do not distinguish `_` from `-`.
    remove_hop_by_hop(headers, |name| match name.as_bytes().contains(&b'_') {
        true => policy.is_nginx || is_reserved(&name.replace('_', "-")),
        false => matches!(name, "expect" | "proxy" | "http2-settings") || is_reserved(name),
    });
    headers.reserve(8);
    if wants_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 sends each cookie as a header of its own (RFC 9113 §8.2.3).
    if headers.get_all(header::COOKIE).iter().nth(1).is_some()
        && let Some(cookies) = joined(headers, &header::COOKIE, b"; ")
    {
        headers.insert(header::COOKIE, cookies);
    }
    let address = if source.address == peer.address {
        peer.text.clone()
    } else {
        address_text(source.address)
    };
    let (scheme, port) = match source.is_https {
        true => const { (HeaderValue::from_static("https"), HeaderValue::from_static("443")) },
        false => const { (HeaderValue::from_static("http"), HeaderValue::from_static("80")) },
    };
    let named_port =
        authority.to_str().ok().and_then(|text| text.rsplit_once(':')?.1.parse::<u16>().ok());
    headers.entry(X_FORWARDED_PORT).or_insert_with(|| named_port.map_or(port, HeaderValue::from));
    headers.entry(X_FORWARDED_HOST).or_insert_with(|| authority.clone());
    headers.insert(header::HOST, policy.upstream_host.clone().unwrap_or(authority));
    let extended = chain
        .as_ref()
        .filter(|_| peer.is_trusted)
        .map(|chain| [chain.as_bytes(), b", ", peer.text.as_bytes()].concat());
    headers.insert(
        X_FORWARDED_FOR,
        extended.and_then(|it| it.try_into().ok()).unwrap_or_else(|| address.clone()),
    );
    headers.insert(X_REAL_IP, address);
    headers.insert(X_REQUEST_ID, source.request_id.clone());
    if policy.is_nginx {
        headers.insert(X_FORWARDED_SCHEME, scheme.clone());
        headers.insert(X_SCHEME, scheme.clone());
        if let Some(chain) = chain {
            headers.insert(X_ORIGINAL_FORWARDED_FOR, chain);
        }
    }
    headers.insert(X_FORWARDED_PROTO, scheme);
}

fn joined(headers: &HeaderMap, name: &HeaderName, separator: &[u8]) -> Option<HeaderValue> {
    let lines: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    (!lines.is_empty()).then(|| lines.join(separator).try_into().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, chain, client, is_https) in [
            ("192.0.2.1", "198.51.100.1", "192.0.2.1", false),
            ("10.0.0.1", "203.0.113.9, 198.51.100.1, 10.0.0.2", "198.51.100.1", true),
            ("10.0.0.1", "[2001:db8::1]:4711", "2001:db8::1", true),
            ("10.0.0.1", "198.51.100.1, unknown", "10.0.0.1", true),
        ] {
            let headers = [(X_FORWARDED_FOR, chain), (X_FORWARDED_PROTO, "https")];
            let headers =
                headers.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect();
            let source = Source::new(
                &Peer::new(peer.parse().unwrap(), false, &trusted),
                &headers,
                &trusted,
                || 1,
            );
            assert_eq!((source.address.to_string().as_str(), source.is_https), (client, is_https));
        }
    }
}
