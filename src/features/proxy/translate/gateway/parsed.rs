//! What a route means apart from other objects. It is kept while the route is unchanged.

use std::sync::Arc;
use std::time::Duration;

use objects::cluster::gateway::{self as api, Filter, Kind, Object, PathChange, PathMatch};

use super::matches;
use super::status::Problem;
use crate::routing::backend::hash;
use crate::routing::class::Class;
use crate::routing::policy::{Affinity, Balance, Policy, Responses, Retries, Timeouts};
use crate::routing::rule::Selector;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request of a rule without timeouts may make no progress.
const HTTP_IDLE: Duration = Duration::from_secs(300);

/// The same for the other kinds, which have no field for it.
const STREAM_IDLE: Duration = Duration::from_secs(3600);

/// The same for a rule with timeouts, which then decide alone.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Debug)]
pub(super) struct Parsed {
    pub(super) object: Arc<Object>,
    /// The name in logs and metrics.
    pub(super) name: Arc<str>,
    pub(super) responses: Responses,
    pub(super) rules: Box<[ParsedRule]>,
}

#[derive(Debug)]
pub(super) struct ParsedRule {
    pub(super) name: Arc<str>,
    pub(super) selectors: Vec<Arc<Selector>>,
    /// The stand-ins for the invalid matches. They apply only if the rule has an access control.
    pub(super) widened: Vec<Arc<Selector>>,
    pub(super) policy: Arc<Policy>,
    /// Why the rule rejects all that it matches.
    pub(super) problem: Option<Problem>,
}

impl Parsed {
    pub(super) fn new(
        object: &Arc<Object>,
        spec: &api::Route,
        class: &Arc<Class>,
        responses: Responses,
    ) -> Self {
        let name: Arc<str> = format!("{}/{}", object.key.kind.as_str(), object.key.id).into();
        let parse = |(ix, rule): (usize, &api::Rule)| {
            let mut problem = invalidity(object, ix, rule);
            let mut selectors = Vec::with_capacity(rule.matches.len());
            let mut widened =
                Vec::from_iter(rule.meant_paths.iter().map(matches::widened).map(Arc::new));
            for written in &rule.matches {
                match matches::selector(written) {
                    Ok(selector) => selectors.push(Arc::new(selector)),
                    Err(why) => {
                        widened.push(Arc::new(matches::widened(&written.path)));
                        problem = Some(Problem::new(
                            "UnsupportedValue",
                            format!("spec.rules[{ix}]: {why}"),
                        ));
                    }
                }
            }
            let idle = match object.key.kind == Kind::HttpRoute {
                true if rule.timeouts == api::Timeouts::default() => HTTP_IDLE,
                true => UNLIMITED,
                false => STREAM_IDLE,
            };
            let timeouts = Timeouts { connect: CONNECT_TIMEOUT, send: idle, read: idle };
            let mut policy = Policy {
                responses: Arc::clone(&responses),
                ..Policy::plain(&name, class, timeouts)
            };

            let rule_name = rule.name.clone().unwrap_or_else(|| ix.to_string().into());
            if let Some(retry) = &rule.retry {
                policy.upstream.retries = retries(retry);
            }
            if let Some(session) = &rule.session {
                let affinity = affinity(session, &format!("{name}/{rule_name}"));
                policy.balance = Balance::Cookie(Box::new(affinity));
            }
            ParsedRule { name: rule_name, selectors, widened, policy: Arc::new(policy), problem }
        };
        let rules = spec.rules.iter().enumerate().map(parse).collect();
        Self { object: Arc::clone(object), name, responses, rules }
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.rules.iter().filter_map(|rule| rule.problem.as_ref())
    }

    /// Returns why the route is not accepted, if none of its rules is valid.
    pub(super) fn rejection(&self) -> Option<Problem> {
        let of_object =
            || Some(Problem { reason: "UnsupportedValue", ..Problem::of_invalid(&self.object)? });
        let first = self.problems().next().cloned().or_else(of_object);
        first.filter(|_| self.problems().count() == self.rules.len())
    }
}

fn retries(retry: &api::Retry) -> Retries {
    Retries {
        on_invalid_head: true,
        on_statuses: retry.codes.clone(),
        tries: 1 + retry.attempts,
        backoff: Some(retry.backoff),
        ..Retries::DEFAULT
    }
}

/// Without a name of its own, the session of each `rule` gets a different one.
fn affinity(session: &api::Session, rule: &str) -> Affinity {
    let own_name = || format!("weft-session-{:016x}", hash(rule));
    let lifetime = session.absolute_timeout.filter(|timeout| !timeout.is_zero());
    let max_age =
        lifetime.filter(|_| session.is_permanent).map(|age| format!("; Max-Age={}", age.as_secs()));

    Affinity {
        cookie: session.name.as_deref().map_or_else(own_name, str::to_owned),
        is_header: session.is_header,
        lifetime,
        path: Some("/".to_owned()),
        attributes: max_age.unwrap_or_default(),
        expires: None,
        same_site: None,
        spares_old_browsers: false,
        is_always_secure: false,
        is_persistent: true,
        moves_on_failure: true,
    }
}

fn invalidity(object: &Object, ix: usize, rule: &api::Rule) -> Option<Problem> {
    let field = format!("spec.rules[{ix}]");
    // An error outside the rules may be a filter at the wrong level, so it concerns all of them.
    let error = object
        .errors
        .iter()
        .find(|error| error.starts_with(&field) || !error.starts_with("spec.rules["));
    if let Some(error) =
        error.cloned().or_else(|| (!rule.is_valid).then(|| format!("{field} is invalid")))
    {
        return Some(Problem::new("UnsupportedValue", error));
    }
    let mut lists = rule.backends.iter().map(|backend| &backend.filters[..]).chain([&[][..]]);
    let why = lists.find_map(|of_backend| incompatibility(rule, of_backend))?;
    Some(Problem::new("IncompatibleFilters", format!("{field}: {why}")))
}

fn incompatibility(rule: &api::Rule, of_backend: &[Filter]) -> Option<&'static str> {
    let (mut redirects, mut hosts, mut paths) = (0, 0, Vec::new());
    let filters = || rule.filters.iter().chain(of_backend);
    for filter in filters() {
        if let Filter::Redirect(redirect) = filter {
            redirects += 1;
            paths.extend(&redirect.target.path);
        } else if let Filter::Rewrite(rewrite) = filter {
            hosts += usize::from(rewrite.hostname.is_some());
            paths.extend(&rewrite.path);
        }
    }
    let rewrites = filters().any(|filter| matches!(filter, Filter::Rewrite(_)));
    let are_prefixes = rule.matches.iter().all(|found| matches!(found.path, PathMatch::Prefix(_)));
    match paths[..] {
        _ if redirects > 0 && rewrites => {
            Some("RequestRedirect cannot be combined with URLRewrite")
        }
        _ if redirects.max(hosts).max(paths.len()) > 1 => {
            Some("two filters change the same part of the URL")
        }
        [PathChange::Prefix(_)] if !are_prefixes => {
            Some("ReplacePrefixMatch needs a PathPrefix match")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use objects::cluster::ObjectName;

    use super::*;
    use crate::translate::{Options, config_map};

    /// `tests/ingress` shows with short values that requests and relays obey a policy's timeouts.
    #[test]
    fn a_silent_backend_has_the_documented_time() {
        let class = config_map::weft_dialect(&Options::default()).class;
        for (kind, request, idle_s) in [
            (Kind::HttpRoute, None, 5 * 60),
            (Kind::HttpRoute, Some(Duration::ZERO), UNLIMITED.as_secs()),
            (Kind::HttpRoute, Some(Duration::from_secs(600)), UNLIMITED.as_secs()),
            (Kind::GrpcRoute, None, 3600),
            (Kind::TlsRoute, None, 3600),
            (Kind::TcpRoute, None, 3600),
        ] {
            let timeouts = api::Timeouts { request, backend_request: None };
            let rules = vec![api::Rule { timeouts, is_valid: true, ..api::Rule::default() }];
            let spec = api::Route { rules, ..api::Route::default() };
            let object = Arc::new(Object {
                key: api::Key { kind, id: ObjectName::new("a", "a") },
                created: None,
                generation: 1,
                spec: api::Spec::Route(spec.clone()),
                errors: Vec::new(),
                warnings: Vec::new(),
            });
            let parsed = Parsed::new(&object, &spec, &class, Responses::default());
            let Timeouts { send, read, .. } = parsed.rules[0].policy.upstream.timeouts;
            assert_eq!([send.as_secs(), read.as_secs()], [idle_s; 2], "{kind:?}");
        }
    }
}
