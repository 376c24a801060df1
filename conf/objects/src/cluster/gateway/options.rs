//! The fields of a rule from the experimental channel. They travel beside their route, because the
//! released [`Rule`](super::Rule) cannot get further fields.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The options of those rules of a route that have any, by their index.
pub type RouteOptions = BTreeMap<usize, RuleOptions>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuleOptions {
    pub retry: Option<Retry>,
    pub session: Option<Session>,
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
