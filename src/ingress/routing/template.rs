//! Text with nginx's variables, such as `https://$host/login?rd=$escaped_request_uri`.
//!
//! A template is parsed once into typed parts. Request data is only ever inserted as a value.

use std::borrow::Cow;
use std::fmt::Write as _;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::htpasswd;
use super::request::{ClientCertificate, Request};
use crate::ingress::message::fields::Fields;
use crate::ingress::message::head::ResponseHead;

/// The bytes to encode in a query parameter.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

type Getter = for<'r> fn(&'r Request<'r>) -> Cow<'r, str>;

/// The variables of nginx and ingress-nginx that depend only on the request. Each may have several
/// names.
const VARIABLES: &[(&str, Getter)] = &[
    ("args query_string", |request| request.query.as_deref().unwrap_or_default().into()),
    ("best_http_host http_host", |request| request.authority.into()),
    ("binary_remote_addr remote_addr", |request| request.client_text()),
    ("connection_upgrade", |request| flag(request.head.fields.contains("upgrade"), "upgrade")),
    ("content_length", |request| field(&request.head.fields, "content-length")),
    ("content_type", |request| field(&request.head.fields, "content-type")),
    ("document_uri uri", |request| (*request.path).into()),
    ("escaped_request_uri", |request| escape(&request.target).into()),
    ("host server_name", |request| (*request.host).into()),
    ("https", |request| flag(request.peer.is_tls, "on")),
    ("ingress_name", |request| after(request.place.ingress, '/').into()),
    ("is_args", |request| flag(request.query.as_ref().is_some_and(|query| !query.is_empty()), "?")),
    ("literal_dollar", |_| "$".into()),
    ("location_path", |request| request.place.path.into()),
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
    ("remote_user", |request| {
        let credentials = request.head.fields.get("authorization").and_then(htpasswd::credentials);
        credentials.map(|(user, _)| user).unwrap_or_default().into()
    }),
    ("req_id", |request| request.id().into()),
    ("request_id", |request| request.random_id.into()),
    ("request_method", |request| request.head.method.as_str().into()),
    ("request_uri", |request| (*request.target).into()),
    ("server_protocol", |request| format!("{:?}", request.head.version).into()),
    ("service_name", |request| before(after(request.place.backend, '/'), ':').into()),
    ("service_port", |request| after(request.place.backend, ':').into()),
    ("ssl_client_escaped_cert", |request| escaped_certificate(request).into()),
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
    ("ssl_client_verify", |request| verification(request).into()),
    ("ssl_server_name", |request| request.peer.server_name.as_deref().unwrap_or_default().into()),
    ("subdomain", |request| before(&request.host, '.').into()),
];

#[derive(Debug, Clone)]
enum Part {
    Text(String),
    Capture(usize),
    Variable(Getter),
    /// A variable that a snippet sets, or a named group.
    Own(String),
    Header(String),
    Cookie(String),
    Argument(String),
    Status,
    ResponseHeader(String),
    ResponseCookie(String),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Template(Vec<Part>);

impl Template {
    /// Parses a template. `own` has the names of the variables that snippets set.
    pub(crate) fn parse(text: &str, own: &[String]) -> Result<Self, String> {
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some((before, variable)) = rest.split_once('$') {
            parts.push(Part::Text(before.to_owned()));
            let name;
            (name, rest) = match variable.strip_prefix('{') {
                Some(braced) => {
                    braced.split_once('}').ok_or("a variable lacks its closing brace")?
                }
                None if variable.starts_with(|c: char| c.is_ascii_digit()) => variable.split_at(1),
                None => variable.split_at(name_len(variable)),
            };
            let part = part(&name.to_ascii_lowercase(), own);
            parts.push(part.ok_or_else(|| format!("unknown variable ${name}"))?);
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self(parts))
    }

    /// Returns a template without variables.
    pub(crate) fn literal(text: &str) -> Self {
        Self(vec![Part::Text(text.to_owned())])
    }

    /// Whether `name` is one of the variables that the proxy provides.
    pub(crate) fn is_built_in(name: &str) -> bool {
        part(name, &[]).is_some()
    }

    pub(crate) fn has_captures(&self) -> bool {
        self.0.iter().any(|part| matches!(part, Part::Capture(_)))
    }

    /// Whether the text itself, and not a variable, makes this a URL.
    pub(crate) fn starts_with_scheme(text: &str) -> bool {
        ["http://", "https://", "$scheme", "$pass_access_scheme"]
            .iter()
            .any(|start| text.starts_with(start))
    }

    /// Expands the template into text that is safe in a header.
    pub(crate) fn expand(&self, request: &Request<'_>) -> String {
        self.expand_with(request, None)
    }

    /// The same for a template that may refer to a response.
    pub(crate) fn expand_with(
        &self,
        request: &Request<'_>,
        response: Option<&ResponseHead>,
    ) -> String {
        let text = self.expand_text(request, response);
        let is_control = |character: char| character.is_ascii_control();
        if text.contains(is_control) { text.replace(is_control, " ") } else { text }
    }

    /// Expands the template into text that may have several lines.
    pub(crate) fn expand_text(
        &self,
        request: &Request<'_>,
        response: Option<&ResponseHead>,
    ) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text += literal,
                Part::Capture(number) => text.extend(request.groups.numbered.get(*number).cloned()),
                Part::Variable(get) => text += &get(request),
                Part::Own(name) => {
                    let set = request.groups.named.iter().rfind(|(known, _)| known == name);
                    text.extend(set.map(|(_, value)| value.as_str()));
                }
                Part::Header(name) => text += &field(&request.head.fields, name),
                Part::Cookie(name) => text.extend(request.cookie(name)),
                Part::Argument(name) => {
                    let pairs = request.query.iter().flat_map(|query| query.split('&'));
                    text.extend(value_of(pairs, name));
                }
                Part::Status => text.extend(response.map(|head| head.status.as_str())),
                Part::ResponseHeader(name) => {
                    text.extend(response.map(|head| field(&head.fields, name)));
                }
                Part::ResponseCookie(name) => {
                    let lines =
                        response.into_iter().flat_map(|head| head.fields.get_all("set-cookie"));
                    let pairs =
                        lines.filter_map(|line| Some(before(str::from_utf8(line).ok()?, ';')));
                    text.extend(value_of(pairs, name));
                }
            }
        }
        text
    }
}

/// Returns the length of the variable name at the start of `text`.
pub(crate) fn name_len(text: &str) -> usize {
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())
}

fn part(name: &str, own: &[String]) -> Option<Part> {
    let variable = VARIABLES.iter().find(|(names, _)| names.split(' ').any(|known| known == name));
    let field = |start: &str| name.strip_prefix(start).map(|name| name.replace('_', "-"));
    let item = |start: &str| name.strip_prefix(start).map(str::to_owned);
    name.parse()
        .ok()
        .map(Part::Capture)
        .or_else(|| variable.map(|(_, get)| Part::Variable(*get)))
        .or_else(|| own.iter().find(|own| *own == name).cloned().map(Part::Own))
        .or_else(|| matches!(name, "status" | "upstream_status").then_some(Part::Status))
        .or_else(|| field("http_").map(Part::Header))
        .or_else(|| {
            field("upstream_http_").or_else(|| field("sent_http_")).map(Part::ResponseHeader)
        })
        .or_else(|| item("cookie_").map(Part::Cookie))
        .or_else(|| item("upstream_cookie_").map(Part::ResponseCookie))
        .or_else(|| item("arg_").map(Part::Argument))
}

fn field(fields: &Fields, name: &str) -> Cow<'static, str> {
    let value = fields.joined(name, if name == "cookie" { b"; " } else { b", " });
    String::from_utf8_lossy(&value.unwrap_or_default()).into_owned().into()
}

fn value_of<'t>(pairs: impl Iterator<Item = &'t str>, name: &str) -> Option<&'t str> {
    let mut pairs = pairs.filter_map(|pair| pair.split_once('='));
    pairs.find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
}

fn flag(is_set: bool, text: &'static str) -> Cow<'static, str> {
    if is_set { text } else { "" }.into()
}

fn before(text: &str, separator: char) -> &str {
    text.split_once(separator).map_or(text, |(before, _)| before)
}

fn after(text: &str, separator: char) -> &str {
    text.split_once(separator).map_or("", |(_, after)| after)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string accepts all text");
        text
    })
}

fn of_certificate(
    request: &Request<'_>,
    get: fn(&ClientCertificate) -> String,
) -> Cow<'static, str> {
    request.certificate.as_deref().map(get).unwrap_or_default().into()
}

/// Returns the request's `X-Forwarded-For` with the address of its connection.
pub(super) fn forwarded_chain(request: &Request<'_>) -> String {
    match field(&request.head.fields, "x-forwarded-for") {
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

/// Returns the client's certificate in PEM format, encoded as a query parameter.
pub(super) fn escaped_certificate(request: &Request<'_>) -> String {
    let Some(der) = request.peer.chain.first().filter(|_| request.certificate.is_some()) else {
        return String::new();
    };
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    escape(&format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n"))
}

/// Encodes `text` as the value of a query parameter.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
