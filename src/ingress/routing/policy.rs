//! What applies to the requests of a route, apart from its backend.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use ipnetwork::IpNetwork;
use regex::bytes::Regex;

use super::backend::Protocol;
use super::rate::RateLimits;
use super::template::Template;

/// The settings that all routes of one object share. It is kept while that object is unchanged.
#[derive(Debug)]
pub(in crate::ingress) struct Policy {
    /// The object, as `namespace/name`.
    pub(in crate::ingress) name: Arc<str>,
    /// Whether to reproduce ingress-nginx's behavior where it differs.
    pub(in crate::ingress) is_nginx: bool,
    pub(in crate::ingress) https: HttpsRedirect,
    pub(in crate::ingress) redirect: Option<(StatusCode, Template)>,
    pub(in crate::ingress) rewrite: Option<Rewrite>,
    /// `None` allows all sources.
    pub(in crate::ingress) allowed: Option<Vec<IpNetwork>>,
    pub(in crate::ingress) denied: Vec<IpNetwork>,
    /// Whether an allowed source needs no authentication, and others may authenticate instead.
    pub(in crate::ingress) satisfy_any: bool,
    /// The `WWW-Authenticate` header, if basic authentication is required.
    pub(in crate::ingress) challenge: Option<HeaderValue>,
    pub(in crate::ingress) external_auth: Option<Box<ExternalAuth>>,
    pub(in crate::ingress) rate_limits: Option<Arc<RateLimits>>,
    pub(in crate::ingress) cors: Option<Box<Cors>>,
    pub(in crate::ingress) affinity: Option<Box<Affinity>>,
    pub(in crate::ingress) body_max: u64,
    pub(in crate::ingress) timeouts: Timeouts,
    /// Overrides the protocol that the Service port declares.
    pub(in crate::ingress) protocol: Option<Protocol>,
    /// Replaces the `Host` header.
    pub(in crate::ingress) upstream_host: Option<HeaderValue>,
    pub(in crate::ingress) forwarded_prefix: Option<Template>,
    /// Response counts by status class, 1xx to 5xx.
    pub(in crate::ingress) responses: [AtomicU64; 5],
}

/// When a plain HTTP request is redirected to HTTPS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::ingress) enum HttpsRedirect {
    Never,
    /// If its host has a TLS entry.
    WithTls,
    Always,
}

#[derive(Debug)]
pub(in crate::ingress) enum Rewrite {
    /// Replaces the whole path.
    Path(Template),
    /// Replaces the part that the route matched.
    Prefix(Template),
}

/// Limits on the time without progress.
#[derive(Debug, Clone, Copy)]
pub(in crate::ingress) struct Timeouts {
    pub(in crate::ingress) connect: Duration,
    pub(in crate::ingress) send: Duration,
    pub(in crate::ingress) read: Duration,
}

/// A service that authorizes each request.
#[derive(Debug)]
pub(in crate::ingress) struct ExternalAuth {
    /// `None` uses the request's scheme.
    pub(in crate::ingress) is_tls: Option<bool>,
    /// `None` uses the request's host.
    pub(in crate::ingress) host: Option<Arc<str>>,
    pub(in crate::ingress) port: Option<u16>,
    /// The path and query.
    pub(in crate::ingress) target: Template,
    pub(in crate::ingress) method: Method,
    /// Where to redirect after a 401, and the query parameter that gets the original URL.
    pub(in crate::ingress) sign_in: Option<(Template, String)>,
    /// The headers of its response that go to the backend.
    pub(in crate::ingress) response_headers: Vec<HeaderName>,
}

/// Session affinity by cookie.
#[derive(Debug)]
pub(in crate::ingress) struct Affinity {
    pub(in crate::ingress) cookie: String,
    /// `None` uses the route's path.
    pub(in crate::ingress) path: Option<String>,
    /// Further attributes, each preceded by a semicolon.
    pub(in crate::ingress) attributes: String,
    pub(in crate::ingress) is_always_secure: bool,
}

/// The conditions under which a request goes to an alternative backend.
#[derive(Debug)]
pub(in crate::ingress) struct Canary {
    pub(in crate::ingress) header: Option<(HeaderName, HeaderMatch)>,
    pub(in crate::ingress) cookie: Option<String>,
    pub(in crate::ingress) weight: u32,
    pub(in crate::ingress) weight_total: u32,
}

#[derive(Debug)]
pub(in crate::ingress) enum HeaderMatch {
    /// The values `always` and `never` decide.
    Keywords,
    Value(String),
    Pattern(Regex),
}

/// Cross-origin resource sharing.
#[derive(Debug)]
pub(in crate::ingress) struct Cors {
    /// The allowed origins, in which `*.` stands for one label. `None` allows all.
    pub(in crate::ingress) origins: Option<Vec<String>>,
    pub(in crate::ingress) headers: Vec<(HeaderName, HeaderValue)>,
}

impl Cors {
    /// Adds the headers for a request from `origin` to a response.
    pub(in crate::ingress) fn apply(&self, origin: Option<&HeaderValue>, response: &mut HeaderMap) {
        let allowed = match &self.origins {
            None => Some(HeaderValue::from_static("*")),
            Some(origins) => {
                response.append(header::VARY, HeaderValue::from_static("Origin"));
                let text = origin.and_then(|origin| origin.to_str().ok()).unwrap_or_default();
                origin.filter(|_| origins.iter().any(|pattern| is_origin(pattern, text))).cloned()
            }
        };
        if let Some(allowed) = allowed {
            response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
            for (name, value) in &self.headers {
                response.insert(name, value.clone());
            }
        }
    }
}

fn is_origin(pattern: &str, origin: &str) -> bool {
    let origin = origin.to_ascii_lowercase();
    let Some((scheme, domain)) = pattern.split_once('*') else { return pattern == origin };
    let label = origin.strip_prefix(scheme).and_then(|rest| rest.strip_suffix(domain));
    label.is_some_and(|label| {
        !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
    })
}
