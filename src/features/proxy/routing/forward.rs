//! The requests that backends and authentication services get.

use http::{StatusCode, Version};

use super::matched::Matched;
use super::policy::ExternalAuth;
use super::request::Request;
use super::route::Route;
use super::snippet::Edit;
use super::{origin, path, variables};
use crate::message::fields::{Fields, is, is_hop_by_hop, starts_with};
use crate::message::head::{RequestHead, ResponseHead};

/// Returns the request for a route's backend. `granted` is the authentication service's response.
pub(crate) fn to_backend(
    (route, matched): (&Route, &Matched<'_>),
    request: &Request<'_>,
    granted: Option<&ResponseHead>,
) -> RequestHead {
    let policy = &route.policy;
    let mut fields = forwarded_fields(route, matched, request);
    if policy.access.challenge.is_some() {
        // The password is for the proxy. Applications would try it as a login of their own.
        fields.remove("authorization");
    }
    for (auth, granted) in policy.access.external.iter().zip(granted) {
        for name in &auth.response_headers {
            granted.fields.get_all(name).for_each(|value| fields.append(name, value));
        }
    }
    if let Some(host) = policy.upstream.host.as_ref().map(|host| host.expand(request)) {
        fields.set("Host", host);
    }
    if let Some(prefix) = &policy.upstream.forwarded_prefix
        && !route.is_acme
        && (route.rewrites || !policy.class.is_nginx)
    {
        fields.set("X-Forwarded-Prefix", prefix.expand(request));
    }
    matched.edits().for_each(|edits| apply(&edits.request, request, &mut fields));
    let version = if policy.upstream.is_http10 { Version::HTTP_10 } else { Version::HTTP_11 };
    let (method, target) = (request.head.method.clone(), request.forwarded_target());
    RequestHead { method, target, version, fields }
}

/// Returns the request that ingress-nginx sends to an authentication service at `authority`.
pub(crate) fn to_auth_service(
    (route, matched): (&Route, &Matched<'_>),
    request: &Request<'_>,
    (auth, authority): (&ExternalAuth, &str),
) -> RequestHead {
    let mut fields = forwarded_fields(route, matched, request);
    let (target, method) = (&*request.target, request.head.method.as_str());
    for (name, value) in [
        ("Host", authority),
        ("X-Original-URL", &request.url(target)),
        ("X-Original-URI", target),
        ("X-Original-Method", method),
        ("X-Auth-Request-Redirect", target),
        ("X-Forwarded-Uri", target),
        ("X-Forwarded-Method", method),
        ("X-Sent-From", "nginx-ingress-controller"),
    ] {
        fields.set(name, value);
    }
    for edits in [&route.resources.auth_headers, &auth.block.edits.input, &auth.block.edits.request]
    {
        apply(edits, request, &mut fields);
    }
    let target = path::escape_target(&auth.target.expand(request)).into_owned();
    RequestHead { method: auth.method.clone(), target, version: Version::HTTP_11, fields }
}

/// Turns a request for a backend into one for the page that describes `status`.
pub(crate) fn ask_for_error_page(
    head: &mut RequestHead,
    request: &Request<'_>,
    status: StatusCode,
) {
    let (namespace, ingress) = request.place.ingress.split_once('/').unwrap_or_default();
    let (_, service) = request.place.backend.split_once('/').unwrap_or_default();
    let (service, port) = service.split_once(':').unwrap_or_default();
    for (name, value) in [
        ("Host", request.authority),
        ("X-Code", status.as_str()),
        ("X-Format", request.head.fields.text("accept").unwrap_or_default()),
        ("X-Original-URI", &request.target),
        ("X-Namespace", namespace),
        ("X-Ingress-Name", ingress),
        ("X-Service-Name", service),
        ("X-Service-Port", port),
    ] {
        head.fields.remove(name);
        append_unless_empty(&mut head.fields, name, value);
    }
}

/// Returns the protocol that an HTTP/1 request asks to switch to. A tunnel that carries HTTP would
/// bypass routing and access controls, so those protocols are excluded.
pub(crate) fn upgrade(head: &RequestHead) -> Option<&[u8]> {
    let protocol = head.fields.get("upgrade").filter(|_| head.version == Version::HTTP_11)?;
    let is_http = protocol.contains(&b',')
        || ["h2", "http", "tls"].iter().any(|start| starts_with(protocol, start));
    (!is_http && head.fields.has_element("connection", "upgrade")).then_some(protocol)
}

fn apply(edits: &[Edit], request: &Request<'_>, fields: &mut Fields) {
    edits.iter().for_each(|edit| edit.apply(&edit.value.expand(request), fields));
}

fn append_unless_empty(fields: &mut Fields, name: &str, value: &str) {
    if !value.is_empty() {
        fields.append(name, value);
    }
}

/// Returns the headers that describe the client, and those of its own that may be passed on.
fn forwarded_fields(route: &Route, matched: &Matched<'_>, request: &Request<'_>) -> Fields {
    let (class, sent) = (&route.policy.class, request.fields());
    let forwarding = &matched.server.map_or(class, |server| &server.class).forwarding;
    let is_believed = forwarding.believes(request);
    let scheme = request.scheme();
    let mut fields = sent.with_room_for();
    fields.append("Host", forwarding.original_host(request).unwrap_or(request.authority));
    if class.adds_request_id || sent.contains("x-request-id") {
        fields.append("X-Request-ID", request.id());
    }
    origin::describe(forwarding, request, |name, value| fields.append(name, value));
    if class.is_nginx {
        fields.append("X-Forwarded-Scheme", scheme);
        fields.append("X-Scheme", scheme);
        for (name, original) in [
            ("X-Original-Forwarded-For", forwarding.header.as_str()),
            ("X-Original-Forwarded-Host", "x-forwarded-host"),
        ] {
            sent.joined(original, b", ").into_iter().for_each(|value| fields.append(name, value));
        }
    }
    if class.adds_original_uri {
        fields.append("X-Original-URI", &*request.target);
    }
    let client_auth = matched.settings().and_then(|settings| settings.client_auth.as_ref());
    if let Some((auth, _)) = client_auth {
        fields.append("ssl-client-verify", variables::verification(request));
        if let Some(certificate) = &request.certificate {
            fields.append("ssl-client-subject-dn", certificate.parsed.subject());
            fields.append("ssl-client-issuer-dn", certificate.parsed.issuer());
        }
        if auth.passes_certificate {
            append_unless_empty(
                &mut fields,
                "ssl-client-cert",
                &variables::escape(&variables::certificate_pem(request)),
            );
        }
    }
    let filter = Filter { route, is_believed, has_client_auth: client_auth.is_some() };
    copy_own_fields(sent, &filter, &mut fields);
    // A snippet may set what a client may not.
    for Edit { name, .. } in matched.edits().flat_map(|edits| &edits.input) {
        if sent.contains(name) {
            fields.remove(name);
            sent.get_all(name).for_each(|value| fields.append(name, value));
        }
    }
    fields
}

fn copy_own_fields(sent: &Fields, filter: &Filter<'_>, fields: &mut Fields) {
    let has_options = sent.contains("connection");
    let is_option =
        |name: &[u8]| sent.elements("connection").any(|option| option.eq_ignore_ascii_case(name));
    let mut cookies = 0;
    for (name, value) in sent.iter() {
        if filter.passes(name) && !(has_options && is_option(name)) {
            cookies += usize::from(is(name, "cookie"));
            fields.append(name, value);
        }
    }
    // HTTP/2 sends each cookie as a header of its own (RFC 9113 §8.2.3).
    if cookies > 1 {
        fields.set("Cookie", sent.joined("cookie", b"; ").unwrap_or_default());
    }
    if sent.has_element("te", "trailers") {
        fields.append("TE", "trailers");
    }
}

/// Decides which of a client's headers are passed on.
struct Filter<'a> {
    route: &'a Route,
    /// Whether the peer may describe its own client.
    is_believed: bool,
    has_client_auth: bool,
}

impl Filter<'_> {
    fn passes(&self, name: &[u8]) -> bool {
        let is_usual = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
        if name.iter().all(is_usual) {
            return !self.is_reserved(name);
        }
        let allowed = self.route.policy.class.name_characters;
        // Many servers do not distinguish these characters from `-`.
        let folded: Vec<u8> =
            name.iter().map(|byte| if is_usual(byte) { *byte } else { b'-' }).collect();
        allowed
            .is_none_or(|allowed| name.iter().all(|byte| is_usual(byte) || allowed.contains(byte)))
            && !self.is_reserved(&folded)
    }

    /// Whether only the proxy may set this header.
    fn is_reserved(&self, name: &[u8]) -> bool {
        let (policy, is_any) =
            (&self.route.policy, |names: &[&str]| names.iter().any(|own| is(name, own)));
        let is_own = match name.first().map(u8::to_ascii_lowercase) {
            Some(b'x') => {
                is_any(&["x-request-id", "x-real-ip", "x-forwarded-for", "x-forwarded-host"])
                    || is_any(&["x-forwarded-port", "x-forwarded-proto"])
                    || (policy.class.adds_original_uri && is(name, "x-original-uri"))
                    || (policy.class.is_nginx && starts_with(name, "x-original-forwarded-"))
                    || (policy.class.is_nginx && is_any(&["x-scheme", "x-forwarded-scheme"]))
            }
            Some(b's') => self.has_client_auth && starts_with(name, "ssl-client-"),
            _ => is_hop_by_hop(name) || is_any(&["host", "expect", "proxy", "http2-settings"]),
        };
        let mut from_auth = policy.access.external.iter().flat_map(|auth| &auth.response_headers);
        is_own
            || (!self.is_believed && origin::is_claim(name))
            || from_auth.any(|own| is(name, own) || is(name, &own.replace('_', "-")))
    }
}
