//! The five kinds of route, and their matches.

use std::sync::Arc;

use super::filter::{backend, filters};
use super::options::options;
use super::values::{
    LONG_LIST, SHORT_LIST, duration, hostname, line, map, maps, nested, number, optional,
    reference, required_list, texts, token, unsupported,
};
use crate::cluster::gateway::{
    BackendRef, GROUP, Key, Kind, Match, ParentRef, PathMatch, Route, RouteOptions, Rule,
    RuleOptions, TextMatch, Timeouts,
};
use crate::cluster::parse::ingress::normalized_path;
use crate::cluster::parse::reader::{Fields, Item};

const PARENTS_MAX: usize = 32;
const HOSTNAMES_MAX: usize = 1024;
const WEIGHT_MAX: i32 = 1_000_000;

const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

pub(super) fn route(spec: &mut Fields<'_>, key: &Key, all_options: &mut RouteOptions) -> Route {
    unsupported(spec, &["useDefaultGateways"]);
    let parents = maps(&spec.list("parentRefs", PARENTS_MAX), |fields| {
        Some(ParentRef {
            target: reference(fields, (GROUP, "Gateway"), &key.id.namespace)?,
            has_namespace: fields.get("namespace").is_some(),
            section: optional(fields, "sectionName", line),
            port: fields.get("port").and_then(|item| item.port()),
        })
    });
    let items = if key.kind.is_http() {
        spec.list("rules", LONG_LIST)
    } else {
        required_list(spec, "rules", SHORT_LIST)
    };
    let read = |(ix, item): (usize, &Item<'_>)| {
        let mut own = RuleOptions::default();
        let (rule, is_valid) = item.validated(|item| {
            map(item, |fields| {
                own = options(fields, key.kind);
                Some(rule(fields, key))
            })
        });
        if own != RuleOptions::default() {
            all_options.insert(ix, own);
        }
        Rule { is_valid, ..rule.unwrap_or_default() }
    };
    let mut rules: Vec<Rule> = items.iter().enumerate().map(read).collect();
    let has_hosts = key.kind.is_http() || key.kind == Kind::TlsRoute;
    let written = has_hosts.then(|| spec.get("hostnames")).flatten();
    let hostnames = match written.filter(|item| !item.is_empty_list()) {
        Some(item) => texts(&item.list(HOSTNAMES_MAX), hostname),
        // A misspelled field must not make the route match all hosts.
        None if spec.has_unknown() => Vec::new(),
        None => vec!["".into()],
    };
    if key.kind == Kind::HttpRoute && spec.get("rules").is_none() {
        rules.push(Rule { matches: vec![match_all(key.kind)], is_valid: true, ..Rule::default() });
    }
    Route { parents, hostnames, rules }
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
        ..Rule::default()
    };
    if key.kind == Kind::HttpRoute {
        rule.timeouts = nested(fields, "timeouts", |fields| {
            let mut read = |name| fields.get(name)?.checked(duration);
            Some(Timeouts { request: read("request"), backend_request: read("backendRequest") })
        })
        .unwrap_or_default();
    }
    let valid_match = |item: &Item<'_>| {
        let (found, is_valid) =
            item.validated(|item| map(item, |fields| Some(one_match(fields, key.kind))));
        found.filter(|_| is_valid || rule.may_protect())
    };
    let written = key.kind.is_http().then(|| fields.get("matches")).flatten();
    rule.matches = match written.filter(|item| !item.is_empty_list()) {
        Some(item) => item.list(LONG_LIST).iter().filter_map(valid_match).collect(),
        // A misspelled field must not make the rule match all requests.
        None if fields.has_unknown() && !rule.may_protect() => Vec::new(),
        None => vec![match_all(key.kind)],
    };
    rule.matches.shrink_to_fit();
    rule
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
