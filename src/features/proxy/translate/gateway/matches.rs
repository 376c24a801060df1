//! Translation of a rule's matches, and their precedence.

use std::cmp::Reverse;
use std::sync::Arc;

use objects::cluster::gateway::{Match, PathMatch, TextMatch};

use crate::routing::conditions::{Conditions, Expected};
use crate::routing::pattern::Pattern;
use crate::routing::route::Matcher;
use crate::routing::rule::{MatchKind, Rank, Selector};
use crate::translate::paths::{METACHARACTERS, key};

/// Fails if a regular expression is invalid.
pub(super) fn selector(written: &Match) -> Result<Selector, String> {
    let has_method = usize::from(written.method.is_some());
    let len =
        |part: &Option<TextMatch>| part.as_ref().map_or(0, |part| "/".len() + part.text.len());
    let (path, kind, lens) = match &written.path {
        PathMatch::Prefix(text) => (
            Matcher::Elements(key(text)),
            MatchKind::Prefix,
            [text.trim_end_matches('/').len(), has_method],
        ),
        PathMatch::Whole(TextMatch { text, is_regex: false }) => {
            (Matcher::Exact(key(text)), MatchKind::Exact, [text.len(), has_method])
        }
        PathMatch::Whole(TextMatch { text, .. }) => {
            (path_pattern(text)?, MatchKind::Regex, [text.len(), has_method])
        }
        // It ranks as the prefix `/service`, ahead of an HTTPRoute's match with a method.
        PathMatch::Grpc { service, method } => (
            grpc_path(service.as_ref(), method.as_ref())?,
            MatchKind::Prefix,
            [len(service), len(method) + 2],
        ),
    };
    let (headers, query) = (expected(&written.headers)?, expected(&written.query)?);
    let rank = Rank { kind, sizes: Reverse([lens[0], lens[1], headers.len(), query.len()]) };
    let conditions = Conditions {
        is_grpc: matches!(written.path, PathMatch::Grpc { .. }),
        method: written.method.clone(),
        headers,
        query,
    };
    Ok(Selector { path, conditions, rank })
}

/// Returns a selector for at least the requests that an invalid match with this path was meant for.
/// It precedes all valid ones, because it might have preceded any.
pub(super) fn widened(written: &PathMatch) -> Selector {
    let path = match written {
        PathMatch::Prefix(text) | PathMatch::Whole(TextMatch { text, .. }) => literal_start(text),
        PathMatch::Grpc { service, .. } => {
            let exact = service.as_ref().filter(|service| !service.is_regex);
            let name = exact.map_or("", |service| service.text.trim_start_matches('.'));
            Matcher::Elements(format!("/{name}").into())
        }
    };

    let rank = Rank { kind: MatchKind::Invalid, sizes: Reverse([path.text().len(), 0, 0, 0]) };
    let is_grpc = matches!(written, PathMatch::Grpc { .. });
    let conditions = Conditions { is_grpc, method: None, headers: Vec::new(), query: Vec::new() };
    Selector { path, conditions, rank }
}

/// Matches the start that all paths of `text` have, whether it is a prefix or a regular expression.
fn literal_start(text: &str) -> Matcher {
    let text = text.trim_start_matches('^');
    let Some(end) = text.find(METACHARACTERS) else { return Matcher::Elements(key(text)) };

    let (start, rest) = text.split_at(end);
    let has_alternative = rest.split('(').next().is_some_and(|outside| outside.contains('|'));
    let mut start = if has_alternative { "" } else { start }.to_owned();
    // The character before one of these is optional.
    if rest.starts_with(['?', '*', '{']) {
        start.pop();
    }
    Matcher::Text(key(&start))
}

fn expected(all: &[(Arc<str>, TextMatch)]) -> Result<Vec<(Arc<str>, Expected)>, String> {
    let one = |(name, TextMatch { text, is_regex })| match is_regex {
        true => whole(&text).map(|pattern| (name, Expected::Pattern(text, pattern))),
        false => Ok((name, Expected::Text(text))),
    };
    all.iter().cloned().map(one).collect()
}

/// Compiles a pattern that must match the whole text.
fn whole(text: &str) -> Result<Pattern, String> {
    // Compiling it alone first keeps it from closing the anchoring group.
    let pattern =
        Pattern::new(text, false).and_then(|_| Pattern::new(&format!("^(?:{text})$"), false));
    pattern.map_err(|why| format!("{text}: {why}"))
}

fn path_pattern(text: &str) -> Result<Matcher, String> {
    Ok(Matcher::Pattern(text.into(), Arc::new(whole(text)?)))
}

fn grpc_path(service: Option<&TextMatch>, method: Option<&TextMatch>) -> Result<Matcher, String> {
    let pattern = |part: Option<&TextMatch>| match part {
        None => Ok("[^/]+".to_owned()),
        Some(TextMatch { text, is_regex: false }) => Ok(fancy_regex::escape(text).into_owned()),
        Some(TextMatch { text, .. }) => whole(text)
            .map(|_| format!("(?:{})", text.trim_start_matches('^').trim_end_matches('$'))),
    };
    let exact = service
        .filter(|service| !service.is_regex)
        .map(|service| service.text.trim_start_matches('.'));
    match (exact, method) {
        (Some(service), Some(method)) => {
            Ok(Matcher::Exact(format!("/{service}/{}", method.text).into()))
        }
        (Some(service), None) => Ok(Matcher::Elements(format!("/{service}").into())),
        (None, None) if service.is_none() => Ok(Matcher::Elements("/".into())),
        (None, _) => path_pattern(&format!("/{}/{}", pattern(service)?, pattern(method)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_pattern_keeps_only_what_all_its_paths_start_with() {
        for (text, start) in [
            ("^/admin/(a|b", "/admin/"),
            ("/admins?(", "/admin"),
            ("/admin|/private(", ""),
            ("(?i)/admin(", ""),
        ] {
            assert_eq!(literal_start(text).text(), start, "{text}");
        }
    }
}
