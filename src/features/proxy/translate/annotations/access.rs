//! The annotations for source ranges, authentication and rate limits.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use http::uri::Authority;
use objects::cluster::{ObjectName, names};

use super::Subject;
use crate::message::fields::is_hop_by_hop;
use crate::routing::access::Rule;
use crate::routing::policy::{Access, ExternalAuth};
use crate::routing::rate::{Rate, RateLimits};
use crate::routing::snippet::Edit;
use crate::translate::reader::Reader;
use crate::translate::snippet::{self, Context, Overrides};
use crate::translate::values::{self, choice, number};

/// The objects that authentication needs.
#[derive(Debug, Default)]
pub(crate) struct AuthWishes {
    /// The Secret for basic authentication, and whether its keys are the user names.
    pub(crate) users: Option<(ObjectName, bool)>,
    /// The Service that `auth-url` names.
    pub(crate) service: Option<ObjectName>,
    /// The Secret with the authorities for its certificate.
    pub(crate) authorities: Option<ObjectName>,
    /// The ConfigMap with headers for it.
    pub(crate) headers: Option<ObjectName>,
}

pub(super) fn read(reader: &mut Reader<'_>, subject: Subject<'_>) -> (Access, AuthWishes) {
    // The annotations of the Ingress come before the ConfigMap's list.
    let is_overridden = reader.has("allowlist-source-range");
    let whitelist = |reader: &mut Reader<'_>| reader.get("whitelist-source-range", values::ranges);
    let whitelist =
        reader.feature(!is_overridden, "allowlist-source-range overrides it", whitelist);
    let allowed =
        reader.get("allowlist-source-range", values::ranges).or_else(|| whitelist.flatten());
    let mut rules: Vec<Rule> =
        allowed.iter().flatten().map(|range| Rule { range: Some(*range), allows: true }).collect();
    rules.extend(allowed.map(|_| Rule { range: None, allows: false }));

    let (challenge, users) = basic_auth(reader, subject).unzip();
    let own = external_auth(reader, subject, "");
    let uses_global = reader.flag("enable-global-auth").unwrap_or(true) && !reader.has("auth-url");
    let global =
        uses_global.then(|| external_auth(&mut reader.only_defaults(), subject, "global-"));
    let external = own.or_else(|| global.flatten());
    let objects = reader.feature(external.is_some(), "there is no auth-url", |reader| {
        ["weft.io/auth-ca-secret", "auth-proxy-set-headers"]
            .map(|name| reader.get(name, |text| subject.reference(text)))
    });
    let [authorities, headers] = objects.unwrap_or_default();
    let service = external.as_ref().and_then(|auth| service_of(auth.host.as_ref()?));
    let access = Access {
        denied: reader.get("denylist-source-range", values::ranges).unwrap_or_default(),
        rules,
        satisfy_any: reader
            .get("satisfy", |text| choice(text, &[("any", true), ("all", false)]))
            .unwrap_or(false),
        challenge,
        external: external.map(Box::new),
        rate_limits: rate_limits(reader).map(Arc::new),
    };
    (access, AuthWishes { users, service, authorities, headers })
}

/// Returns the Service if `host` is `SERVICE.NAMESPACE.svc[.DOMAIN]`.
fn service_of(host: &str) -> Option<ObjectName> {
    let mut labels = host.split('.');
    let (name, namespace) = labels.next().zip(labels.next())?;
    // A namespace called `com` must not capture `example.com`.
    (labels.next() == Some("svc")).then(|| ObjectName::new(namespace, name))
}

/// Returns the challenge, the Secret and whether that is a map.
fn basic_auth(
    reader: &mut Reader<'_>,
    subject: Subject<'_>,
) -> Option<(Box<str>, (ObjectName, bool))> {
    let is_basic = reader.get("auth-type", |text| choice(text, &[("basic", ())])).is_some();
    let secret = reader.get("auth-secret", |text| subject.reference(text));
    if secret.is_some() && !reader.has("auth-type") {
        reader.reject("auth-secret", "it needs auth-type: basic");
    }
    if is_basic && !reader.has("auth-secret") {
        reader.reject("auth-type", "it needs auth-secret");
    }
    let details = reader.feature(is_basic, "auth-type is not basic", |reader| {
        let is_map = reader.get("auth-secret-type", |text| {
            choice(text, &[("auth-file", false), ("auth-map", true)])
        });
        let realm = reader.get("auth-realm", values::header_text).unwrap_or_default();
        let realm = realm.replace('\\', "\\\\").replace('"', "\\\"");
        (format!("Basic realm=\"{realm}\"").into(), is_map.unwrap_or(false))
    });
    let (challenge, is_map) = details?;
    Some((challenge, (secret?, is_map)))
}

/// Reads `auth-url` and its details, or with the prefix `global-` those of the ConfigMap.
pub(crate) fn external_auth(
    reader: &mut Reader<'_>,
    subject: Subject<'_>,
    prefix: &str,
) -> Option<ExternalAuth> {
    let (variables, name) = (reader.variables, |name: &str| format!("{prefix}auth-{name}"));
    let mut problem = None;
    let auth = reader.get(&name("url"), |text| {
        auth_url(text, variables, subject.has_exact_hosts)
            .map(|auth| ExternalAuth { url: text.into(), ..auth })
            .inspect_err(|why| problem = Some(why.clone()))
    });
    let is_on = reader.has(&name("url")) || reader.has_default(&name("url"));
    reader.feature(is_on, "there is no auth-url", |reader| {
        let mut auth = auth.unwrap_or_default();
        auth.block.fault = problem.map(|why| format!("{}: {why}", name("url")).into());
        let method = |text: &str| {
            text.to_ascii_uppercase().parse::<Method>().map_err(|error| error.to_string())
        };
        auth.method = reader.get(&name("method"), method).unwrap_or_default();
        let parameter = reader
            .get(&name("signin-redirect-param"), values::token)
            .unwrap_or_else(|| "rd".into());
        auth.sign_in = reader
            .get(&name("signin"), |text| values::location(text, variables))
            .map(|url| (url, parameter));
        let headers =
            reader.get(&name("response-headers"), |text| values::list(text, forwardable_header));
        auth.response_headers = headers.unwrap_or_default();
        auth.always_sets_cookies = reader.is_on(&name("always-set-cookie"));
        let redirect = reader.get(&name("request-redirect"), |text| values::url(text, variables));
        auth.block
            .edits
            .request
            .extend(redirect.map(|value| Edit::new("X-Auth-Request-Redirect", value)));
        let (place, into) =
            ((&*name("snippet"), Context::Auth), (&mut auth.block, &mut Overrides::default()));
        if prefix.is_empty() {
            subject.snippet(reader, place, into);
        } else {
            snippet::read(reader, place, into);
        }
        auth
    })
}

fn forwardable_header(text: &str) -> Result<String, String> {
    if is_hop_by_hop(text.as_bytes()) || text.eq_ignore_ascii_case("host") {
        return Err(format!("{text} cannot be copied"));
    }
    values::token(text)
}

fn auth_url(
    text: &str,
    variables: &[String],
    has_exact_hosts: bool,
) -> Result<ExternalAuth, String> {
    let (scheme, rest) =
        text.split_once("://").ok_or("expected a URL that starts with http:// or https://")?;
    let is_tls =
        choice(scheme, &[("http", Some(false)), ("https", Some(true)), ("$scheme", None)])?;
    let end = ["/", "?", "$request_uri", "$uri"].iter().filter_map(|start| rest.find(start)).min();
    let (place, target) = rest.split_at(end.unwrap_or(rest.len()));
    let slash = if target.is_empty() || target.starts_with('?') { "/" } else { "" };
    let target = values::url(&format!("{slash}{target}"), variables)?;
    let (variable, port) = place.split_at(place.find(':').unwrap_or(place.len()));
    if ["$host", "$http_host", "$best_http_host", "$server_name"].contains(&variable) {
        // Otherwise the client would choose the server that authorizes it.
        if !has_exact_hosts {
            return Err(format!("{variable} needs an exact host in every rule"));
        }
        let port = authority(&format!("host{port}"))?.port_u16();
        return Ok(ExternalAuth { is_tls, port, target, ..ExternalAuth::default() });
    }
    let place = authority(place)?;
    let host = place.host().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    if host.parse::<IpAddr>().is_ok() {
        names::reachable_address(&host)?;
    }
    Ok(ExternalAuth {
        is_tls,
        host: Some(host.into()),
        port: place.port_u16(),
        target,
        ..ExternalAuth::default()
    })
}

pub(super) fn authority(text: &str) -> Result<Authority, String> {
    let is_plain =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte));
    let parsed = text.parse().ok().filter(|_| is_plain);
    let has_valid_port =
        |parsed: &Authority| parsed.port_u16().is_some() || parsed.host() == parsed.as_str();
    parsed.filter(has_valid_port).ok_or_else(|| "expected a host name with an optional port".into())
}

fn rate_limits(reader: &mut Reader<'_>) -> Option<RateLimits> {
    let is_buffered = reader.get("proxy-buffering", values::switch).unwrap_or(false);
    reader.ignore("proxy-buffering", "responses are streamed");
    for name in ["limit-rate", "limit-rate-after"] {
        if is_buffered && reader.get(name, values::count).is_some_and(|limit| limit > 0) {
            reader.reject(name, "Weft does not limit bandwidth");
        } else {
            reader.ignore(name, "ingress-nginx applies it only with proxy-buffering");
        }
    }
    let limit =
        |name| reader.get(name, |text| number(text, 0..=1_000_000)).filter(|limit| *limit > 0);
    let [per_second, per_minute, concurrent_max] =
        ["limit-rps", "limit-rpm", "limit-connections"].map(limit);
    reader.feature(
        per_second.or(per_minute).or(concurrent_max).is_some(),
        "there is no limit",
        |reader| {
            let multiplier =
                reader.get("limit-burst-multiplier", |text| number(text, 1..=1000)).unwrap_or(5);
            let rate = |count: Option<u32>, period_s| {
                count.map(|count| Rate {
                    interval: Duration::from_secs(period_s) / count,
                    burst: count * multiplier,
                })
            };
            let exempt = ["limit-allowlist", "limit-whitelist"]
                .map(|name| reader.get(name, values::ranges).unwrap_or_default());
            let rates = [rate(per_second, 1), rate(per_minute, 60)];
            RateLimits { rates, concurrent_max, exempt: exempt.concat(), ..RateLimits::default() }
        },
    )
}
