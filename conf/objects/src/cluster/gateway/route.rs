//! The parts of a route.

use std::sync::Arc;
use std::time::Duration;

use super::reference::Reference;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentRef {
    pub target: Reference,
    /// Whether the namespace was written. The status repeats the reference exactly.
    pub has_namespace: bool,
    pub section: Option<Arc<str>>,
    pub port: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    pub name: Option<Arc<str>>,
    /// The valid matches.
    pub matches: Vec<Match>,
    /// What can be read of the paths of the invalid matches.
    pub meant_paths: Vec<PathMatch>,
    pub filters: Vec<Filter>,
    pub backends: Vec<BackendRef>,
    pub timeouts: Timeouts,
    pub retry: Option<Retry>,
    pub session: Option<Session>,
    /// If not, filters or backends may be missing, so it must not forward anything.
    pub is_valid: bool,
    /// Whether it has ExternalAuth or ExtensionRef, even an invalid one. Its requests must then not
    /// fall through to another rule.
    pub may_protect: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    pub path: PathMatch,
    pub method: Option<Arc<str>>,
    pub headers: Vec<(Arc<str>, TextMatch)>,
    pub query: Vec<(Arc<str>, TextMatch)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathMatch {
    Whole(TextMatch),
    Prefix(Arc<str>),
    Grpc { service: Option<TextMatch>, method: Option<TextMatch> },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextMatch {
    pub text: Arc<str>,
    pub is_regex: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendRef {
    pub target: Reference,
    pub port: Option<u16>,
    pub weight: u32,
    pub filters: Vec<Filter>,
}

/// A duration of zero turns the timeout off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Timeouts {
    pub request: Option<Duration>,
    pub backend_request: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retry {
    pub codes: Vec<u16>,
    /// The number of further attempts.
    pub attempts: u32,
    pub backoff: Duration,
}

/// `sessionPersistence`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    pub name: Option<Arc<str>>,
    /// Whether a header carries it instead of a cookie.
    pub is_header: bool,
    pub absolute_timeout: Option<Duration>,
    /// Whether the cookie outlasts the browser's session.
    pub is_permanent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    RequestHeaders(Arc<HeaderChanges>),
    ResponseHeaders(Arc<HeaderChanges>),
    Redirect(Arc<Redirect>),
    Rewrite(Arc<Rewrite>),
    Mirror(Arc<Mirror>),
    Cors(Arc<Cors>),
    ExternalAuth(Arc<ExternalAuth>),
    Extension(Arc<Reference>),
}

/// Names are tokens and do not concern the connection. Values have no line breaks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderChanges {
    pub set: Vec<(Arc<str>, Arc<str>)>,
    pub add: Vec<(Arc<str>, Arc<str>)>,
    pub remove: Vec<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redirect {
    pub is_https: Option<bool>,
    pub target: Rewrite,
    pub port: Option<u16>,
    pub status: http::StatusCode,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rewrite {
    pub hostname: Option<Arc<str>>,
    pub path: Option<PathChange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathChange {
    Whole(Arc<str>),
    Prefix(Arc<str>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    pub backend: BackendRef,
    pub numerator: u32,
    pub denominator: u32,
}

/// Apart from the origins, each list has the form of its header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cors {
    pub origins: Vec<Arc<str>>,
    pub methods: String,
    pub headers: String,
    pub exposed_headers: String,
    pub allows_credentials: bool,
    pub max_age_s: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalAuth {
    pub backend: BackendRef,
    pub protocol: AuthProtocol,
    pub path_prefix: Arc<str>,
    pub request_headers: Vec<Arc<str>>,
    pub response_headers: Vec<Arc<str>>,
    /// `forwardBody.maxSize`, or 0.
    pub body_max: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthProtocol {
    Http,
    Grpc,
}
