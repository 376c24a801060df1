//! Translation of an Ingress path into a [`Matcher`], and the precedence of routes.

use std::cmp::Reverse;
use std::sync::Arc;

use objects::cluster::parse::ingress::{IngressBackend, IngressPath, PathType};

use crate::routing::path::{match_key, normalize};
use crate::routing::pattern::Pattern;
use crate::routing::route::{Matcher, Route};

const ACME: &str = "/.well-known/acme-challenge/";

/// The start of the names of cert-manager's solver Services.
const SOLVER: &str = "cm-acme-http-solver-";

pub(super) const METACHARACTERS: &[char] =
    &['\\', '.', '+', '*', '?', '(', ')', '|', '[', ']', '{', '}', '^', '$'];

/// Whether the path is a solver's. An Ingress that has other paths too, and thus may have access
/// controls for them, must name a Service of cert-manager.
pub(super) fn is_acme(path: &IngressPath, is_only_path: bool) -> bool {
    let is_solver = match &path.backend {
        IngressBackend::Number(name, _) | IngressBackend::Name(name, _) => name.starts_with(SOLVER),
        IngressBackend::Unusable => false,
    };
    path.path.starts_with(ACME) && (is_solver || is_only_path)
}

/// Returns a path in the form that requests are compared in.
pub(super) fn key(path: &str) -> Box<str> {
    normalize(path).map_or_else(|| path.into(), |normal| match_key(&normal).into())
}

/// Returns the matcher that the path type asks for.
pub(super) fn literal(path: &IngressPath, is_nginx: bool) -> Matcher {
    let key = key(&path.path);
    match path.kind {
        PathType::Exact => Matcher::Exact(key),
        PathType::ImplementationSpecific if is_nginx => Matcher::Text(key),
        PathType::Prefix | PathType::ImplementationSpecific => Matcher::Elements(key),
    }
}

/// Returns the matcher for a path that is read as a regular expression. For an invalid one, returns
/// a matcher for its literal start, with the error.
pub(super) fn pattern(path: &IngressPath, is_nginx: bool) -> (Matcher, Option<String>) {
    let text = &*path.path;
    let start = |text: &str| {
        let key = key(text);
        if is_nginx { Matcher::TextIgnoringCase(key) } else { Matcher::Text(key) }
    };
    let Some(end) = text.find(METACHARACTERS) else { return (start(text), None) };
    // Compiling it alone first keeps it from closing the anchoring group.
    match Pattern::new(text, is_nginx).and_then(|_| Pattern::new(&format!("^(?:{text})"), is_nginx))
    {
        Ok(regex) => (Matcher::Pattern(text.into(), Arc::new(regex)), None),
        Err(error) => (start(&text[..end]), Some(format!("path {text}: {error}"))),
    }
}

/// Returns a route's rank within its host. The lowest wins, and age breaks ties.
pub(super) fn rank(route: &Route) -> impl Ord + use<> {
    let text = route.matcher.text();
    // The specification ignores the final slash of a prefix.
    let is_trimmed = matches!(route.matcher, Matcher::Elements(_))
        && !route.policy.class.is_nginx
        && text != "/";
    let len = if is_trimmed { text.trim_end_matches('/').len() } else { text.len() };
    // ingress-nginx tries patterns of the same length in descending order.
    let is_ordered = route.policy.class.is_nginx && route.matcher.kind() == "regex";
    let order = Reverse(is_ordered.then(|| text.to_owned()));
    (!route.is_acme, Reverse(len), !matches!(route.matcher, Matcher::Exact(_)), order)
}
