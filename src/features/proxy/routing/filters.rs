//! The filters of a Gateway API rule, together with those of one of its backends.

use std::borrow::Cow;
use std::sync::Arc;

use http::Method;
use objects::cluster::gateway::{
    Cors, ExternalAuth, HeaderChanges, Mirror, PathChange, Redirect, Rewrite, Timeouts,
};

use super::backend::{Backend, Protocol};
use super::header_values::expand;
use super::path::{after_segments, escape_target};
use super::reply::Reply;
use super::request::{Request, split_query};
use super::tls::BackendTls;
use crate::message::fields::{self, Fields};
use crate::message::head::RequestHead;

#[derive(Debug, Clone, Default)]
pub(crate) struct Filters {
    /// In the order of the route. The redirect or rewrite follows, and then the mirrors.
    pub(crate) steps: Vec<Step>,
    pub(crate) redirect: Option<Arc<Redirect>>,
    pub(crate) rewrite: Option<Arc<Rewrite>>,
    pub(crate) mirrors: Vec<(Arc<Mirror>, Service)>,
    pub(crate) response_headers: Vec<Arc<HeaderChanges>>,
    pub(crate) cors: Option<Arc<Cors>>,
    /// None of them is zero.
    pub(crate) timeouts: Timeouts,
}

#[derive(Debug, Clone)]
pub(crate) enum Step {
    Headers(Arc<HeaderChanges>),
    Auth(Arc<ExternalAuth>, Service),
}

/// A backend, and how to connect to it.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub(crate) backend: Arc<Backend>,
    pub(crate) protocol: Protocol,
    /// The settings and the server name of its BackendTLSPolicy.
    pub(crate) tls: Option<(Arc<BackendTls>, Arc<str>)>,
}

impl Filters {
    /// Redirects the request, or rewrites `head`, which is meant for the backend.
    pub(crate) fn change_url(
        &self,
        request: &Request<'_>,
        head: &mut RequestHead,
    ) -> Result<(), Reply> {
        if let Some(redirect) = &self.redirect {
            return Err(Reply::redirect(
                redirect.status,
                location(redirect, request, &head.target),
                "RequestRedirect filter",
            ));
        }
        if let Some(Rewrite { hostname, path }) = self.rewrite.as_deref() {
            hostname.iter().for_each(|name| head.fields.set("Host", &**name));
            head.target = escape_target(&target(path.as_ref(), request, &head.target)).into_owned();
        }
        Ok(())
    }

    pub(super) fn answers_preflight(&self, request: &RequestHead) -> bool {
        self.cors.is_some()
            && request.method == Method::OPTIONS
            && request.fields.contains("origin")
            && request.fields.contains("access-control-request-method")
    }

    pub(super) fn edit_response(&self, request: &Request<'_>, response: &mut Fields) {
        let head = request.head;
        if let Some(cors) = &self.cors {
            apply_cors(cors, &head.fields, self.answers_preflight(head), response);
        }
        for changes in &self.response_headers {
            let values = new_values(changes, request, &head.fields);
            change_headers(changes, values, response);
        }
    }
}

/// Applies a filter to the `fields` that are meant for the backend.
pub(crate) fn change_request_headers(
    changes: &HeaderChanges,
    request: &Request<'_>,
    fields: &mut Fields,
) {
    let values = new_values(changes, request, fields);
    change_headers(changes, values, fields);
}

/// Returns the values of `set` and then of `add`.
fn new_values<'c>(
    changes: &'c HeaderChanges,
    request: &Request<'_>,
    headers: &Fields,
) -> Vec<Cow<'c, [u8]>> {
    changes
        .set
        .iter()
        .chain(&changes.add)
        .map(|(_, value)| expand(value, request, headers))
        .collect()
}

fn change_headers(changes: &HeaderChanges, values: Vec<Cow<'_, [u8]>>, fields: &mut Fields) {
    let replaced = changes.set.iter().map(|(name, _)| name);
    changes.remove.iter().chain(replaced).for_each(|name| fields.remove_lookalikes(name));

    for ((name, _), value) in changes.set.iter().chain(&changes.add).zip(values) {
        fields.append(&**name, value);
    }
}

fn location(redirect: &Redirect, request: &Request<'_>, old: &str) -> String {
    let is_https = redirect.is_https.unwrap_or(request.is_https);
    let (scheme, usual_port) = if is_https { ("https", 443) } else { ("http", 80) };
    // If a trusted proxy has terminated TLS, the listener's port is not the client's.
    let keeps_port = redirect.is_https.is_none() && is_https == request.peer.is_tls;
    let port = redirect.port.or_else(|| request.listener_port.filter(|_| keeps_port));
    let port =
        port.filter(|port| *port != usual_port).map(|port| format!(":{port}")).unwrap_or_default();
    let host = redirect.target.hostname.as_deref().unwrap_or(&request.host);
    format!("{scheme}://{host}{port}{}", target(redirect.target.path.as_ref(), request, old))
}

/// Returns the new path and query. What is not replaced stays as it is in `old`.
fn target(change: Option<&PathChange>, request: &Request<'_>, old: &str) -> String {
    let (path, query) = split_query(old);
    let mut target = match change {
        None => path.to_owned(),
        Some(PathChange::Whole(new)) => new.to_string(),
        Some(PathChange::Prefix(new)) => {
            let count = request.place.path.split('/').filter(|segment| !segment.is_empty()).count();
            match after_segments(path, count) {
                Some(rest) => format!("{}/{rest}", new.trim_end_matches('/')),
                None => new.to_string(),
            }
        }
    };
    if !target.starts_with('/') {
        target.insert(0, '/');
    }
    if let Some(query) = query {
        let separator = if target.contains('?') { "&" } else { "?" };
        target.insert_str(target.find('#').unwrap_or(target.len()), &format!("{separator}{query}"));
    }
    target
}

fn apply_cors(cors: &Cors, request: &Fields, is_preflight: bool, response: &mut Fields) {
    // The backend's own headers would admit the origins that the filter leaves out.
    response.retain(|name| !fields::starts_with(name, "access-control-"));
    if !response.has_element("vary", "origin") {
        response.append("Vary", "Origin");
    }
    let is_allowed = |origin: &&str| cors.origins.iter().any(|pattern| is_origin(pattern, origin));
    let Some(origin) = request.text("origin").filter(is_allowed) else { return };
    // With credentials, browsers do not read `*` as a wildcard.
    let exposed = match &*cors.exposed_headers {
        "*" if cors.allows_credentials => {
            Vec::from_iter(response.iter().map(|(name, _)| name)).join(&b", "[..])
        }
        listed => listed.into(),
    };
    let mut append = |name: &str, value: &[u8]| {
        if !value.is_empty() {
            response.append(name, value);
        }
    };
    append("Access-Control-Allow-Origin", origin.as_bytes());
    append("Access-Control-Expose-Headers", &exposed);
    if cors.allows_credentials {
        append("Access-Control-Allow-Credentials", b"true");
    }
    if is_preflight {
        for (name, listed, asked) in [
            ("Access-Control-Allow-Methods", &cors.methods, "access-control-request-method"),
            ("Access-Control-Allow-Headers", &cors.headers, "access-control-request-headers"),
        ] {
            append(
                name,
                if listed == "*" {
                    request.get(asked).unwrap_or_default()
                } else {
                    listed.as_bytes()
                },
            );
        }
        append("Access-Control-Max-Age", cors.max_age_s.to_string().as_bytes());
    }
}

/// A wildcard in `pattern` stands for any number of labels.
fn is_origin(pattern: &str, origin: &str) -> bool {
    let Some((scheme, end)) = pattern.split_once('*') else {
        return pattern.eq_ignore_ascii_case(origin);
    };
    let is_name = |text: &str| {
        !text.is_empty()
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    };
    pattern == "*"
        || origin.strip_prefix(scheme).and_then(|rest| rest.strip_suffix(end)).is_some_and(is_name)
}
