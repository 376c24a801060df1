//! The variables of nginx and ingress-nginx that have a fixed name.

use std::borrow::Cow;
use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use x509_cert::time::Time;

use super::certificates::hex;
use super::request::{ClientCertificate, Request};
use super::{htpasswd, path};
use crate::message::fields::Fields;

/// The bytes to encode in a query parameter.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

static HOST_NAME: LazyLock<String> =
    LazyLock::new(|| rustix::system::uname().nodename().to_string_lossy().into());

pub(super) type Getter = for<'r> fn(&'r Request<'r>) -> Cow<'r, str>;

/// Each variable may have several names.
const VARIABLES: &[(&str, Getter)] = &[
    ("args query_string", |request| request.query.as_deref().unwrap_or_default().into()),
    ("best_http_host http_host", |request| request.authority.into()),
    ("binary_remote_addr remote_addr", |request| request.client_text()),
    ("connection_upgrade", |request| flag(request.head.fields.contains("upgrade"), "upgrade")),
    ("content_length", |request| field(request.fields(), "content-length", false)),
    ("content_type", |request| field(request.fields(), "content-type", false)),
    ("document_uri uri", |request| path::uri(&request.path)),
    ("escaped_request_uri", |request| escape(&request.target).into()),
    ("host", |request| (*request.host).into()),
    ("hostname", |_| HOST_NAME.as_str().into()),
    ("https", |request| flag(request.peer.is_tls, "on")),
    ("ingress_name", |request| after(request.place.ingress, '/').into()),
    ("is_args", |request| flag(request.query.as_ref().is_some_and(|query| !query.is_empty()), "?")),
    ("literal_dollar", |_| "$".into()),
    ("location_path", |request| request.place.path.into()),
    ("msec", |request| format!("{:.3}", request.arrived_at.as_duration().as_secs_f64()).into()),
    ("namespace", |request| before(request.place.ingress, '/').into()),
    ("pass_access_scheme scheme", |request| request.scheme().into()),
    ("pass_port", |request| request.port()),
    ("pass_server_port server_port", |request| {
        request.peer.port.unwrap_or(if request.peer.is_tls { 443 } else { 80 }).to_string().into()
    }),
    ("proxy_add_x_forwarded_for full_x_forwarded_for", |request| forwarded_chain(request).into()),
    ("proxy_host proxy_upstream_name", |request| {
        request.place.backend.replace(['/', ':'], "-").into()
    }),
    ("proxy_protocol_addr realip_remote_addr", |request| request.peer.text.as_str().into()),
    ("remote_port", |request| text(request.peer.socket.map(|(port, _)| port))),
    ("remote_user", |request| {
        let credentials = request.head.fields.get("authorization").and_then(htpasswd::credentials);
        credentials.map(|(user, _)| user).unwrap_or_default().into()
    }),
    ("req_id", |request| request.id().into()),
    ("request", |request| {
        format!("{} {} {:?}", request.head.method, request.target, request.head.version).into()
    }),
    ("request_id", |request| request.random_id.into()),
    ("request_method", |request| request.head.method.as_str().into()),
    ("request_time upstream_header_time upstream_response_time", |request| {
        format!("{:.3}", request.elapsed.as_secs_f64()).into()
    }),
    ("request_uri", |request| (*request.target).into()),
    ("server_addr", |request| text(request.peer.socket.map(|(_, address)| address))),
    ("server_name", |request| match request.server_name {
        "" => "_".into(),
        wildcard if wildcard.starts_with('*') => (*request.host).into(),
        name => name.into(),
    }),
    ("server_protocol", |request| format!("{:?}", request.head.version).into()),
    ("service_name", |request| before(after(request.place.backend, '/'), ':').into()),
    ("service_port", |request| after(request.place.backend, ':').into()),
    ("ssl_cipher", |request| request.peer.tls.1.as_str().into()),
    ("ssl_client_cert ssl_client_raw_cert", |request| certificate_pem(request).into()),
    ("ssl_client_escaped_cert", |request| escape(&certificate_pem(request)).into()),
    ("ssl_client_fingerprint", |request| {
        let leaf = request.peer.chain.first().filter(|_| request.certificate.is_some());
        let fingerprint = leaf.map(|der| hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, der).as_ref()));
        fingerprint.unwrap_or_default().into()
    }),
    ("ssl_client_i_dn", |request| of_certificate(request, |found| found.parsed.issuer())),
    ("ssl_client_s_dn", |request| of_certificate(request, |found| found.parsed.subject())),
    ("ssl_client_serial", |request| {
        of_certificate(request, |found| {
            let serial = found.parsed.serial();
            hex(serial.strip_prefix(&[0]).unwrap_or(serial)).to_ascii_uppercase()
        })
    }),
    ("ssl_client_v_end", |request| {
        of_certificate(request, |found| {
            certificate_time(found.parsed.signed().validity().not_after)
        })
    }),
    ("ssl_client_v_start", |request| {
        of_certificate(request, |found| {
            certificate_time(found.parsed.signed().validity().not_before)
        })
    }),
    ("ssl_client_verify", |request| verification(request).into()),
    ("ssl_protocol", |request| request.peer.tls.0.into()),
    ("ssl_server_name", |request| request.peer.server_name.as_deref().unwrap_or_default().into()),
    ("subdomain", |request| before(&request.host, '.').into()),
    ("time_iso8601", |request| {
        request.arrived_at.strftime("%Y-%m-%dT%H:%M:%S+00:00").to_string().into()
    }),
    ("time_local", |request| {
        request.arrived_at.strftime("%d/%b/%Y:%H:%M:%S +0000").to_string().into()
    }),
    ("upstream_addr", |request| text(request.endpoint)),
    // Nothing is cached.
    ("upstream_cache_status", |_| "".into()),
];

pub(super) fn find(name: &str) -> Option<Getter> {
    VARIABLES
        .iter()
        .find(|(names, _)| names.split(' ').any(|known| known == name))
        .map(|(_, get)| *get)
}

/// Returns all values of a header. With `reads_underscores`, a `-` in `name` also matches `_`.
pub(super) fn field(fields: &Fields, name: &str, reads_underscores: bool) -> Cow<'static, str> {
    let fold = |byte: &u8| {
        if *byte == b'_' && reads_underscores { b'-' } else { byte.to_ascii_lowercase() }
    };
    let named = fields.iter().filter(|(found, _)| found.iter().map(fold).eq(name.bytes()));
    let values: Vec<_> = named.map(|(_, value)| String::from_utf8_lossy(value)).collect();
    values.join(if name == "cookie" { "; " } else { ", " }).into()
}

fn text(value: Option<impl ToString>) -> Cow<'static, str> {
    value.map(|value| value.to_string()).unwrap_or_default().into()
}

/// Writes a time as OpenSSL does.
fn certificate_time(time: Time) -> String {
    let time = Timestamp::try_from(time.to_system_time()).unwrap_or(Timestamp::MAX);
    time.strftime("%b %e %H:%M:%S %Y GMT").to_string()
}

fn flag(is_set: bool, text: &'static str) -> Cow<'static, str> {
    if is_set { text } else { "" }.into()
}

pub(super) fn before(text: &str, separator: char) -> &str {
    text.split_once(separator).map_or(text, |(before, _)| before)
}

fn after(text: &str, separator: char) -> &str {
    text.split_once(separator).map_or("", |(_, after)| after)
}

fn of_certificate(
    request: &Request<'_>,
    get: fn(&ClientCertificate) -> String,
) -> Cow<'static, str> {
    request.certificate.as_deref().map(get).unwrap_or_default().into()
}

/// Returns the request's `X-Forwarded-For` with the address of its connection.
pub(super) fn forwarded_chain(request: &Request<'_>) -> String {
    match field(request.fields(), "x-forwarded-for", false) {
        chain if chain.is_empty() => request.peer.text.clone(),
        chain => format!("{chain}, {}", request.peer.text),
    }
}

/// Returns the value of `$ssl_client_verify`.
pub(super) fn verification(request: &Request<'_>) -> String {
    match request.certificate.as_ref().map(|certificate| &certificate.result) {
        None => "NONE".into(),
        Some(Ok(())) => "SUCCESS".into(),
        Some(Err(why)) => format!("FAILED:{why}"),
    }
}

/// Returns the client's certificate in PEM format.
pub(super) fn certificate_pem(request: &Request<'_>) -> String {
    let Some(der) = request.peer.chain.first().filter(|_| request.certificate.is_some()) else {
        return String::new();
    };
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Encodes `text` as the value of a query parameter.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
