//! What applies to the requests of a route, apart from its backend.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use http::{Method, StatusCode};
use ipnetwork::IpNetwork;

use super::access::Rule;
use super::backend::Protocol;
use super::class::Class;
use super::cors::Cors;
use super::pattern::Pattern;
use super::rate::RateLimits;
use super::snippet::Block;
use super::template::Template;

/// The settings that all routes of one object share. It is kept while that object is unchanged.
#[derive(Debug)]
pub(crate) struct Policy {
    /// The object, as `namespace/name`.
    pub(crate) name: Arc<str>,
    pub(crate) class: Arc<Class>,
    pub(crate) redirects: Redirects,
    pub(crate) rewrite: Option<Box<Rewrite>>,
    pub(crate) access: Access,
    pub(crate) cors: Option<Box<Cors>>,
    pub(crate) snippet: Option<Box<Block>>,
    pub(crate) balance: Balance,
    pub(crate) upstream: Upstream,
    pub(crate) body_max: u64,
    /// Changes to the backend's `Location` and `Set-Cookie` headers.
    pub(crate) replacements: Vec<Replacement>,
    pub(crate) error_pages: ErrorPages,
    pub(crate) is_logged: bool,
    pub(crate) responses: Responses,
}

/// Response counts by status class, 1xx to 5xx.
pub(crate) type Responses = Arc<[AtomicU64; 5]>;

impl Policy {
    /// Returns a policy that streams requests to the backend as they are.
    pub(crate) fn plain(name: &Arc<str>, class: &Arc<Class>, timeouts: Timeouts) -> Self {
        Self {
            name: Arc::clone(name),
            class: Arc::clone(class),
            redirects: Redirects {
                https: HttpsRedirect::Never,
                keeps_final_slash: true,
                fixed: None,
                are_relative: false,
            },
            rewrite: None,
            access: Access::default(),
            cors: None,
            snippet: None,
            balance: Balance::RoundRobin,
            upstream: Upstream {
                protocol: BackendProtocol::OfService,
                timeouts,
                retries: Retries::DEFAULT,
                buffers_requests: false,
                is_http10: false,
                connection: None,
                host: None,
                forwarded_prefix: None,
            },
            body_max: u64::MAX,
            replacements: Vec::new(),
            error_pages: ErrorPages::default(),
            is_logged: true,
            responses: Responses::default(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Redirects {
    pub(crate) https: HttpsRedirect,
    /// Whether a redirect to HTTPS keeps the final slash of the path.
    pub(crate) keeps_final_slash: bool,
    /// Where all requests are redirected to.
    pub(crate) fixed: Option<(StatusCode, Template)>,
    /// Whether a redirect to a path lacks the scheme and host.
    pub(crate) are_relative: bool,
}

/// When a plain HTTP request is redirected to HTTPS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HttpsRedirect {
    Never,
    /// If its host has TLS, and it would need a login.
    ForLogin,
    /// If its host has a TLS entry.
    WithTls,
    Always,
}

#[derive(Debug)]
pub(crate) struct Rewrite {
    /// The target as written.
    pub(crate) text: String,
    pub(crate) target: Template,
    /// Whether the target replaces only the part of the path that the route matched.
    pub(crate) is_prefix: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Access {
    /// The sources that are denied even if they authenticate.
    pub(crate) denied: Vec<IpNetwork>,
    /// If there are none, those of the host apply.
    pub(crate) rules: Vec<Rule>,
    /// Whether an allowed source needs no authentication, and others may authenticate instead.
    pub(crate) satisfy_any: bool,
    /// The `WWW-Authenticate` header, if basic authentication is required.
    pub(crate) challenge: Option<Box<str>>,
    pub(crate) external: Option<Box<ExternalAuth>>,
    pub(crate) rate_limits: Option<Arc<RateLimits>>,
}

impl Access {
    pub(crate) fn has_auth(&self) -> bool {
        self.challenge.is_some() || self.external.is_some()
    }
}

/// A service that authorizes each request.
#[derive(Debug, Default)]
pub(crate) struct ExternalAuth {
    /// The URL as written.
    pub(crate) url: Box<str>,
    /// `None` uses the request's scheme.
    pub(crate) is_tls: Option<bool>,
    /// `None` uses the request's host.
    pub(crate) host: Option<Arc<str>>,
    pub(crate) port: Option<u16>,
    /// The path and query.
    pub(crate) target: Template,
    pub(crate) method: Method,
    /// Where to redirect after a 401, and the query parameter that gets the original URL.
    pub(crate) sign_in: Option<(Template, String)>,
    /// The headers of its response that go to the backend.
    pub(crate) response_headers: Vec<String>,
    /// Whether its cookies reach the client in error responses too.
    pub(crate) always_sets_cookies: bool,
    /// The directives for the request to it.
    pub(crate) block: Block,
}

/// How the endpoint for a request is chosen.
#[derive(Debug, Default)]
pub(crate) enum Balance {
    #[default]
    RoundRobin,
    Fastest,
    /// By the hash of a value, among so many endpoints.
    Hash(Template, usize),
    Cookie(Box<Affinity>),
}

/// Session affinity by cookie.
#[derive(Debug)]
pub(crate) struct Affinity {
    pub(crate) cookie: String,
    /// Whether a header of that name takes the cookie's place.
    pub(crate) is_header: bool,
    /// How long the proxy accepts a session.
    pub(crate) lifetime: Option<Duration>,
    /// `None` uses the route's path.
    pub(crate) path: Option<String>,
    /// Further attributes, each preceded by a semicolon.
    pub(crate) attributes: String,
    pub(crate) expires: Option<Duration>,
    pub(crate) same_site: Option<&'static str>,
    /// Whether `SameSite=None` is left out for the browsers that reject it.
    pub(crate) spares_old_browsers: bool,
    pub(crate) is_always_secure: bool,
    /// Whether a session stays on its endpoint when others are added.
    pub(crate) is_persistent: bool,
    /// Whether a session moves to another endpoint when its endpoint fails.
    pub(crate) moves_on_failure: bool,
}

/// How requests are sent to the backend.
#[derive(Debug)]
pub(crate) struct Upstream {
    pub(crate) protocol: BackendProtocol,
    pub(crate) timeouts: Timeouts,
    pub(crate) retries: Retries,
    /// Whether a body is received before it is sent on.
    pub(crate) buffers_requests: bool,
    pub(crate) is_http10: bool,
    /// The value of the `Connection` header.
    pub(crate) connection: Option<&'static str>,
    /// Replaces the `Host` header.
    pub(crate) host: Option<Template>,
    pub(crate) forwarded_prefix: Option<Template>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackendProtocol {
    /// The one that the Service port declares.
    OfService,
    /// HTTP or HTTPS, as the client's connection.
    OfClient,
    Fixed(Protocol),
}

/// Limits on the time without progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    pub(crate) connect: Duration,
    pub(crate) send: Duration,
    pub(crate) read: Duration,
}

/// When a request is tried on another endpoint.
#[derive(Debug, Clone)]
pub(crate) struct Retries {
    pub(crate) on_error: bool,
    pub(crate) on_timeout: bool,
    pub(crate) on_invalid_head: bool,
    pub(crate) on_statuses: Vec<u16>,
    /// Whether that includes a POST or PATCH that the backend may have processed.
    pub(crate) repeats_any_method: bool,
    /// Maximum number of endpoints.
    pub(crate) tries: u32,
    /// The time after which no further try starts.
    pub(crate) within: Option<Duration>,
    /// The pause before each further try. With one, an endpoint may get several, also after the rule's timeout.
    pub(crate) backoff: Option<Duration>,
}

impl Retries {
    pub(crate) const DEFAULT: Self = Self {
        on_error: true,
        on_timeout: true,
        on_invalid_head: false,
        on_statuses: Vec::new(),
        repeats_any_method: false,
        tries: 3,
        within: None,
        backoff: None,
    };
}

/// The responses that the error backend replaces.
#[derive(Debug, Default)]
pub(crate) struct ErrorPages {
    pub(crate) statuses: Vec<u16>,
    /// Whether only the proxy's own responses are replaced.
    pub(crate) spares_backend: bool,
}

/// A replacement in a response header.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) subject: Replaced,
    pub(crate) from: Needle,
    pub(crate) to: Template,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replaced {
    Location,
    CookieDomain,
    CookiePath,
}

#[derive(Debug)]
pub(crate) enum Needle {
    Text(Template),
    Pattern(Pattern),
}

/// The conditions under which a request goes to an alternative backend.
#[derive(Debug)]
pub(crate) struct Canary {
    pub(crate) header: Option<(String, HeaderMatch)>,
    pub(crate) cookie: Option<String>,
    pub(crate) weight: u32,
    pub(crate) weight_total: u32,
    /// Whether a session with an affinity cookie stays with the canary.
    pub(crate) is_sticky: bool,
}

#[derive(Debug)]
pub(crate) enum HeaderMatch {
    /// The values `always` and `never` decide.
    Keywords,
    Value(String),
    Pattern(Pattern),
}
