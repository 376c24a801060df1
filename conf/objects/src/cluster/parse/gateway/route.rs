//! The five kinds of route, and their matches.

use std::sync::Arc;

use super::filter::{backend, filters};
use super::options::{retry, session};
use super::values::{
    LONG_LIST, SHORT_LIST, duration, hostname, line, map, maps, nested, number, optional,
    reference, required_list, token, unsupported,
};
use crate::cluster::gateway::{
    BackendRef, GROUP, Key, Kind, Match, ParentRef, PathMatch, Route, Rule, TextMatch, Timeouts,
};
use crate::cluster::parse::ingress::{UNKNOWN_HOST, normalized_path, repair};
use crate::cluster::parse::reader::{Fields, Item};
use crate::cluster::parse::tree::{Entry, Node};

const PARENTS_MAX: usize = 32;
const HOSTNAMES_MAX: usize = 1024;
const WEIGHT_MAX: i32 = 1_000_000;

const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

pub(super) fn route(spec: &mut Fields<'_>, key: &Key) -> Route {
    unsupported(spec, &["useDefaultGateways"]);
    let (parents, are_parents_valid) = match spec.get("parentRefs") {
        Some(list) => list.validated(|list| parents(list, key)),
        None => (Vec::new(), true),
    };
    let items = if key.kind.is_http() {
        spec.list("rules", LONG_LIST)
    } else {
        required_list(spec, "rules", SHORT_LIST)
    };
    let read = |item: &Item<'_>| {
        let (rule, is_valid) = item.validated(|item| map(item, |fields| Some(rule(fields, key))));
        let rule = rule.unwrap_or_else(|| unreadable_rule(key.kind));
        Rule { is_valid, may_protect: mentions_login(item.node()), ..rule }
    };
    let mut rules: Vec<Rule> = items.iter().map(read).collect();

    let has_hosts = key.kind.is_http() || key.kind == Kind::TlsRoute;
    let written = has_hosts.then(|| spec.get("hostnames")).flatten();
    let (hostnames, meant_hostnames) = match written.filter(|item| !item.is_empty_list()) {
        Some(item) => hostnames(&item),
        // A misspelled field must not make the route match all hosts.
        None if spec.has_unknown() => (Vec::new(), vec![UNKNOWN_HOST.into()]),
        None => (vec!["".into()], Vec::new()),
    };

    match spec.get("rules") {
        None if key.kind == Kind::HttpRoute => {
            let mut rule =
                Rule { matches: vec![match_all(key.kind)], is_valid: true, ..Rule::default() };
            // An unknown field may be the misspelled list.
            rule.meant_paths.extend(spec.has_unknown().then(|| match_all(key.kind).path));
            rules.push(rule);
        }
        Some(list) if key.kind.is_http() && rules.is_empty() && !list.is_empty_list() => {
            rules.push(unreadable_rule(key.kind));
        }
        None | Some(_) => {}
    }
    Route { parents, lacks_parents: !are_parents_valid, hostnames, meant_hostnames, rules }
}

/// Whether ExternalAuth or ExtensionRef appears anywhere in `node`, as a field or as a type.
pub(super) fn mentions_login(node: &Node) -> bool {
    fn is_login(entry: &Entry) -> bool {
        let is_name = |text: &str| {
            ["ExternalAuth", "ExtensionRef"].iter().any(|name| name.eq_ignore_ascii_case(text))
        };
        is_name(&entry.key) || (entry.key == "type" && entry.value.as_text().is_some_and(is_name))
    }
    repair::has_field(node, is_login)
}

fn parents(list: &Item<'_>, key: &Key) -> Vec<ParentRef> {
    maps(&list.list(PARENTS_MAX), |fields| {
        Some(ParentRef {
            target: reference(fields, (GROUP, "Gateway"), &key.id.namespace)?,
            has_namespace: fields.get("namespace").is_some(),
            section: optional(fields, "sectionName", line),
            port: fields.get("port").and_then(|item| item.port()),
        })
    })
}

/// Returns the valid host names, and what the invalid ones stand for.
fn hostnames(list: &Item<'_>) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
    let items = list.list(HOSTNAMES_MAX);
    if items.is_empty() {
        return (Vec::new(), vec![repair::host(list.node())]);
    }

    let mut valid = Vec::with_capacity(items.len());
    let mut meant = Vec::new();
    for item in items {
        match item.name(hostname) {
            Some(name) => valid.push(name),
            None => meant.push(repair::host(item.node())),
        }
    }
    (valid, meant)
}

fn unreadable_rule(kind: Kind) -> Rule {
    Rule { meant_paths: vec![match_all(kind).path], ..Rule::default() }
}

fn rule(fields: &mut Fields<'_>, key: &Key) -> Rule {
    let backends = maps(&fields.list("backendRefs", SHORT_LIST), |fields| {
        let weight = number(fields, "weight", 0, WEIGHT_MAX).unwrap_or(1);
        Some(BackendRef { weight, filters: filters(fields, key), ..backend(fields, key)? })
    });
    let mut rule = Rule {
        name: optional(fields, "name", line),
        filters: filters(fields, key),
        backends,
        retry: retry(fields, key.kind),
        session: session(fields, key.kind),
        ..Rule::default()
    };
    if key.kind == Kind::HttpRoute {
        rule.timeouts = nested(fields, "timeouts", |fields| {
            let mut read = |name| fields.get(name)?.checked(duration);
            Some(Timeouts { request: read("request"), backend_request: read("backendRequest") })
        })
        .unwrap_or_default();
    }
    let written = key.kind.is_http().then(|| fields.get("matches")).flatten();
    match written.filter(|item| !item.is_empty_list()) {
        Some(list) => add_matches(&list, key.kind, &mut rule),
        // A misspelled field must not make the rule match all requests.
        None if fields.has_unknown() => rule.meant_paths.push(match_all(key.kind).path),
        None => rule.matches.push(match_all(key.kind)),
    }
    rule.matches.shrink_to_fit();
    rule
}

fn add_matches(list: &Item<'_>, kind: Kind, rule: &mut Rule) {
    let items = list.list(LONG_LIST);
    if items.is_empty() {
        rule.meant_paths.push(match_all(kind).path);
    }

    for item in items {
        match item.validated(|item| map(item, |fields| Some(one_match(fields, kind)))) {
            (Some(found), true) => rule.matches.push(found),
            (found, _) => rule.meant_paths.push(found.unwrap_or_else(|| match_all(kind)).path),
        }
    }
}

fn match_all(kind: Kind) -> Match {
    let path = if kind == Kind::GrpcRoute {
        PathMatch::Grpc { service: None, method: None }
    } else {
        PathMatch::Prefix("/".into())
    };
    Match { path, method: None, headers: Vec::new(), query: Vec::new() }
}

fn one_match(fields: &mut Fields<'_>, kind: Kind) -> Match {
    let mut found = Match {
        headers: named_values(fields, "headers", str::eq_ignore_ascii_case),
        ..match_all(kind)
    };
    if kind == Kind::GrpcRoute {
        found.path = nested(fields, "method", grpc_method).unwrap_or(found.path);
    } else {
        found.path = nested(fields, "path", path).unwrap_or(found.path);
        found.query = named_values(fields, "queryParams", str::eq);
        found.method = fields
            .get("method")
            .and_then(|item| item.one_of(&METHODS.map(|name| (name, name))))
            .map(Arc::from);
    }
    found
}

fn is_regex(fields: &mut Fields<'_>) -> Option<bool> {
    fields
        .get("type")
        .map_or(Some(false), |item| item.one_of(&[("Exact", false), ("RegularExpression", true)]))
}

/// Reads header or query matches. Of those with the same name, only the first counts.
fn named_values(
    fields: &mut Fields<'_>,
    name: &'static str,
    is_same: fn(&str, &str) -> bool,
) -> Vec<(Arc<str>, TextMatch)> {
    let written = maps(&fields.list(name, SHORT_LIST), |fields| {
        let value =
            TextMatch { text: fields.need("value")?.name(line)?, is_regex: is_regex(fields)? };
        Some((fields.need("name")?.name(token)?, value))
    });
    let mut all: Vec<(Arc<str>, TextMatch)> = Vec::new();
    for (name, value) in written {
        if !all.iter().any(|(known, _)| is_same(known, &name)) {
            all.push((name, value));
        }
    }
    all
}

fn path(fields: &mut Fields<'_>) -> Option<PathMatch> {
    let types = ["Exact", "PathPrefix", "RegularExpression"].map(|name| (name, name));
    let kind = fields.get("type").and_then(|item| item.one_of(&types)).unwrap_or("PathPrefix");
    let is_regex = kind == "RegularExpression";
    let text = fields.get("value").and_then(|item| {
        let valid = item.name(if is_regex { line } else { literal_path });
        valid.or_else(|| {
            Some(
                format!("/{}", item.text()?.split(['?', '#']).next()?.trim_start_matches('/'))
                    .into(),
            )
        })
    });
    let text = text.unwrap_or_else(|| "/".into());
    Some(if kind == "PathPrefix" {
        PathMatch::Prefix(text)
    } else {
        PathMatch::Whole(TextMatch { text, is_regex })
    })
}

fn literal_path(text: &str) -> Result<(), String> {
    if !text.starts_with('/') || text.contains(['?', '#']) {
        return Err("must be an absolute path, without a query".into());
    }
    line(text).and_then(|()| normalized_path(text))
}

fn grpc_method(fields: &mut Fields<'_>) -> Option<PathMatch> {
    let is_regex = is_regex(fields)?;
    let [service, method] = ["service", "method"].map(|name| {
        let text = fields.non_empty(name)?.name(if is_regex { line } else { token })?;
        Some(TextMatch { text, is_regex })
    });
    Some(PathMatch::Grpc { service, method })
}
