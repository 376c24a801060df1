//! The messages of the ExternalAuth filter, in the HTTP and gRPC forms of Envoy's `ext_authz`.

mod messages;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use objects::cluster::gateway::{AuthProtocol, ExternalAuth};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use prost::Message as _;

use self::messages::{
    Address, Attributes, CheckRequest, CheckResponse, HeaderOption, HttpRequest, OkResponse, Peer,
    RequestAttributes, SocketAddress, Time,
};
use super::path::escape_target;
use super::request::{Request, split_query, with_query};
use crate::message::fields::{Fields, is, is_hop_by_hop};
use crate::message::head::{RequestHead, ResponseHead};

const CHECK_PATH: &str = "/envoy.service.auth.v3.Authorization/Check";

/// What the authentication service has decided.
#[derive(Debug)]
pub(crate) enum Decision {
    /// The request goes on, and its response gets these headers.
    Allow(Fields),
    /// The client gets this response.
    Deny(ResponseHead, Bytes),
}

/// Returns the request for the service. `forwarded` has the headers that are meant for the backend.
pub(crate) fn query(
    auth: &ExternalAuth,
    request: &Request<'_>,
    forwarded: &Fields,
    body: Bytes,
) -> (RequestHead, Bytes) {
    let is_listed = |name: &[u8]| auth.request_headers.iter().any(|listed| is(name, listed));
    let mut head = RequestHead { fields: forwarded.clone(), ..RequestHead::default() };
    if auth.protocol == AuthProtocol::Http {
        head.fields.retain(|name| is_listed(name) || is(name, "authorization"));
        head.fields.set("Host", request.authority);
        let prefix = auth.path_prefix.trim_matches('/');
        let slash = if prefix.is_empty() { "" } else { "/" };
        head.target =
            escape_target(&format!("{slash}{prefix}{}", checked_target(request))).into_owned();
        head.method = request.head.method.clone();
        return (head, body);
    }
    head.fields.retain(|name| auth.request_headers.is_empty() || is_listed(name));
    let message = check_request(request, &std::mem::take(&mut head.fields), &body).encode_to_vec();
    (head.method, head.target) = (Method::POST, CHECK_PATH.into());
    for (name, value) in [
        ("Host", &*auth.backend.target.id.name),
        ("Content-Type", "application/grpc"),
        ("TE", "trailers"),
    ] {
        head.fields.append(name, value);
    }
    let len = u32::try_from(message.len()).expect("the head and the body are limited");
    (head, [&[0][..], &len.to_be_bytes(), &message].concat().into())
}

/// Returns the normalized target, so that `//admin` or `/%61dmin` cannot evade the service's rules.
fn checked_target(request: &Request<'_>) -> String {
    with_query(&request.path, request.query.as_deref())
}

fn check_request(request: &Request<'_>, fields: &Fields, body: &[u8]) -> CheckRequest {
    let mut http = HttpRequest {
        id: request.id().into(),
        method: request.head.method.to_string(),
        path: checked_target(request),
        host: request.authority.into(),
        scheme: request.scheme().into(),
        protocol: format!("{:?}", request.head.version).replace("2.0", "2"),
        body: String::from_utf8_lossy(body).into(),
        raw_body: body.into(),
        size: request
            .head
            .fields
            .text("content-length")
            .and_then(|len| len.parse().ok())
            .unwrap_or(-1),
        ..HttpRequest::default()
    };
    for (name, value) in fields.iter() {
        let joined = http.headers.entry(String::from_utf8_lossy(name).to_ascii_lowercase());
        joined
            .and_modify(|known| known.push(','))
            .or_default()
            .push_str(&String::from_utf8_lossy(value));
    }
    let pseudo = [
        (":authority", &http.host),
        (":method", &http.method),
        (":path", &http.path),
        (":scheme", &http.scheme),
    ];
    http.headers.extend(pseudo.map(|(name, value)| (name.to_owned(), value.clone())));
    http.headers.extend((http.size >= 0).then(|| ("content-length".into(), http.size.to_string())));
    let peer = |address, port: Option<u16>, principal| Peer {
        address: Some(Address {
            socket: Some(SocketAddress { address, port: port.unwrap_or(0).into() }),
        }),
        principal,
    };
    let (port, own) = request.peer.socket.unzip();
    let source = peer(request.client_text().into(), port, principal(request).unwrap_or_default());
    let destination = own.map(|own| peer(own.to_string(), request.listener_port, String::new()));
    let request = RequestAttributes {
        time: Some(Time { seconds: request.arrived_at.as_second() }),
        http: Some(http),
    };
    CheckRequest {
        attributes: Some(Attributes { source: Some(source), destination, request: Some(request) }),
    }
}

/// Returns the first URI of a valid client certificate, or else its subject.
fn principal(request: &Request<'_>) -> Option<String> {
    let certificate = &request.certificate.as_ref().filter(|found| found.result.is_ok())?.parsed;
    certificate.uris().next().or_else(|| Some(certificate.subject()))
}

/// Reads the service's response, whose head includes any gRPC status, and edits the `forwarded` request.
pub(crate) fn decide(
    auth: &ExternalAuth,
    (head, body): (ResponseHead, Bytes),
    forwarded: &mut RequestHead,
) -> Result<Decision, String> {
    if auth.protocol == AuthProtocol::Grpc {
        return match (head.status, head.fields.text("grpc-status")) {
            (StatusCode::OK, Some("0")) => decide_by_message(&body, forwarded),
            (_, Some(code)) => Err(format!("gRPC status {code}")),
            (status, None) => Err(format!("status {status} without a gRPC status")),
        };
    } else if head.status != StatusCode::OK {
        return Ok(deny(head, body));
    }
    let forwarded = &mut forwarded.fields;
    // A client must not supply what the service has left out.
    let listed = &auth.response_headers;
    listed
        .iter()
        .filter(|name| is_editable(name.as_bytes()))
        .for_each(|name| forwarded.remove_lookalikes(name));
    let mut granted = head.fields;
    granted.retain(|name| is_editable(name) && listed.iter().any(|listed| is(name, listed)));
    granted.iter().for_each(|(name, value)| forwarded.append(name, value));
    Ok(Decision::Allow(Fields::default()))
}

/// Panics if a gRPC response can change how the backend reads a request.
pub(crate) fn check_parser(input: &[u8]) {
    let mut forwarded = RequestHead::default();
    if decide_by_message(input, &mut forwarded).is_ok() {
        assert!(
            forwarded
                .fields
                .iter()
                .all(|(name, value)| is_editable(name) && ![name, value].concat().contains(&b'\n'))
        );
    }
}

fn decide_by_message(body: &[u8], forwarded: &mut RequestHead) -> Result<Decision, String> {
    let message = match body {
        [0, a, b, c, d, message @ ..]
            if u32::from_be_bytes([*a, *b, *c, *d]) as usize == message.len() =>
        {
            message
        }
        _ => return Err("expected one uncompressed gRPC message".into()),
    };
    let CheckResponse { status, denied, ok } =
        CheckResponse::decode(message).map_err(|error| error.to_string())?;
    let mut fields = Fields::default();
    if denied.is_none() && status.map_or_else(|| ok.is_some(), |status| status.code == 0) {
        let ok = ok.unwrap_or_default();
        change_query(&ok, &mut forwarded.target);
        let forwarded = &mut forwarded.fields;
        apply(&ok.headers, false, forwarded)?;
        let removed = ok.headers_to_remove.iter().filter(|name| is_editable(name.as_bytes()));
        removed.for_each(|name| forwarded.remove_lookalikes(name));
        apply(&ok.response_headers, true, &mut fields)?;
        return Ok(Decision::Allow(fields));
    }
    let denied = denied.unwrap_or_default();
    apply(&denied.headers, true, &mut fields)?;
    let status =
        denied.status.and_then(|status| StatusCode::from_u16(status.code.try_into().ok()?).ok());
    let status = status.unwrap_or(StatusCode::FORBIDDEN);
    Ok(deny(ResponseHead { status, fields, ..ResponseHead::default() }, denied.body.into()))
}

fn change_query(changes: &OkResponse, target: &mut String) {
    let (set, removed) = (&changes.parameters_to_set, &changes.parameters_to_remove);
    if set.is_empty() && removed.is_empty() {
        return;
    }
    let (path, query) = split_query(target);
    let is_kept = |pair: &&str| {
        let name = percent_decode_str(pair.split_once('=').map_or(pair, |(name, _)| name))
            .decode_utf8_lossy();
        !removed.iter().chain(set.iter().map(|new| &new.key)).any(|changed| *changed == name)
    };
    let kept =
        query.into_iter().flat_map(|query| query.split('&')).filter(is_kept).map(str::to_owned);
    let added = set.iter().map(|new| {
        [new.key.as_bytes(), &new.value]
            .map(|part| percent_encode(part, NON_ALPHANUMERIC).to_string())
            .join("=")
    });
    let query = Vec::from_iter(kept.chain(added)).join("&");
    *target = with_query(path, Some(&*query).filter(|query| !query.is_empty()));
}

fn apply(
    options: &[HeaderOption],
    appends_by_default: bool,
    fields: &mut Fields,
) -> Result<(), String> {
    for HeaderOption { header, append, action } in options {
        let Some(header) = header.as_ref().filter(|header| is_editable(header.key.as_bytes()))
        else {
            continue;
        };
        let value = if header.raw_value.is_empty() { &header.value } else { &header.raw_value };
        if header.key.parse::<HeaderName>().is_err() || HeaderValue::from_bytes(value).is_err() {
            return Err(format!("invalid header {:?}", header.key));
        }
        match *action {
            messages::ADD_IF_ABSENT if fields.contains(&header.key) => continue,
            messages::OVERWRITE_IF_EXISTS if !fields.contains(&header.key) => continue,
            messages::OVERWRITE_OR_ADD | messages::OVERWRITE_IF_EXISTS => {
                fields.remove_lookalikes(&header.key);
            }
            _ if append.unwrap_or(appends_by_default) => {}
            _ => fields.remove_lookalikes(&header.key),
        }
        fields.append(&header.key, value);
    }
    Ok(())
}

fn is_editable(name: &[u8]) -> bool {
    !is(name, "host") && !is_hop_by_hop(name) && !name.starts_with(b":")
}

fn deny(mut head: ResponseHead, body: Bytes) -> Decision {
    // The client must not take a denial for the backend's success.
    if head.status.as_u16() < 300 {
        (head.status, head.reason) = (StatusCode::FORBIDDEN, None);
    }
    head.len = Some(body.len() as u64);
    Decision::Deny(head, body)
}
