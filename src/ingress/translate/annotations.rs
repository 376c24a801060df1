//! Translation of ingress-nginx's annotations into a [`Policy`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use conf::cluster::names;
use conf::cluster::parse::ingress::Ingress;
use http::uri::Authority;
use http::{HeaderValue, Method, StatusCode, header};

use super::reader::{Finding, Reader};
use super::values::{self, boolean, choice, number};
use crate::ingress::routing::backend::Protocol;
use crate::ingress::routing::policy::{
    Affinity, Canary, Cors, ExternalAuth, HeaderMatch, HttpsRedirect, Policy, Rewrite, Timeouts,
};
use crate::ingress::routing::rate::{Rate, RateLimits};
use crate::ingress::routing::template::Template;

/// The default body limits of the two kinds of class, in bytes.
const NGINX_BODY_MAX: u64 = 1 << 20;
const WEFT_BODY_MAX: u64 = 1 << 30;

/// The meaning of an Ingress's annotations.
#[derive(Debug)]
pub(super) struct Annotated {
    pub(super) policy: Arc<Policy>,
    pub(super) uses_regex: bool,
    pub(super) app_root: Option<Template>,
    /// The Secret for basic authentication, and whether its keys are the user names.
    pub(super) auth_secret: Option<(Arc<str>, bool)>,
    pub(super) role: Role,
    pub(super) findings: Vec<Finding>,
}

#[derive(Debug)]
pub(super) enum Role {
    Main,
    /// An alternative backend for the routes of another Ingress. `None` if it is invalid.
    Canary(Option<Arc<Canary>>),
}

pub(super) fn read(ingress: &Ingress, is_nginx: bool) -> Annotated {
    let mut reader = Reader::new(ingress);
    let is_canary = reader.get("canary", boolean);
    let canary = reader.feature(is_canary == Some(true), "canary is not true", canary);
    let role = match is_canary.unwrap_or_else(|| reader.has("canary")) {
        true => Role::Canary(canary.map(Arc::new)),
        false => Role::Main,
    };
    let reason = "a canary uses the settings of the main Ingress";
    let read = |reader: &mut Reader<'_>| settings(reader, ingress, is_nginx);
    let annotated = reader.feature(matches!(role, Role::Main), reason, read);
    let annotated = annotated.unwrap_or_else(|| read(&mut Reader::default()));
    Annotated { role, findings: reader.finish(), ..annotated }
}

fn settings(reader: &mut Reader<'_>, ingress: &Ingress, is_nginx: bool) -> Annotated {
    let rewrite = reader.get("rewrite-target", Template::parse);
    let is_legacy = reader.is_legacy("rewrite-target");
    let rewrite = rewrite.map(|target| match is_legacy && !target.has_captures() {
        true => Rewrite::Prefix(target),
        false => Rewrite::Path(target),
    });
    let implies_regex =
        matches!(&rewrite, Some(Rewrite::Path(target)) if is_nginx || target.has_captures());
    let uses_regex = reader.get("use-regex", boolean).unwrap_or(false) || implies_regex;
    let https =
        match (reader.get("force-ssl-redirect", boolean), reader.get("ssl-redirect", boolean)) {
            (Some(true), _) => HttpsRedirect::Always,
            (_, asked) if asked.unwrap_or(is_nginx) => HttpsRedirect::WithTls,
            _ => HttpsRedirect::Never,
        };
    let mut timeout = |name, default| {
        reader.get(name, values::seconds).unwrap_or_else(|| Duration::from_secs(default))
    };
    let timeouts = Timeouts {
        connect: timeout("proxy-connect-timeout", 5),
        send: timeout("proxy-send-timeout", 60),
        read: timeout("proxy-read-timeout", 60),
    };
    let allowed = reader.get("allowlist-source-range", values::ranges);
    let whitelist = |reader: &mut Reader<'_>| reader.get("whitelist-source-range", values::ranges);
    let whitelist =
        reader.feature(allowed.is_none(), "allowlist-source-range overrides it", whitelist);
    let (challenge, auth_secret) = basic_auth(reader, ingress).unzip();
    let is_cors = reader.get("enable-cors", boolean).unwrap_or(false);
    let is_sticky = reader.get("affinity", |text| choice(text, &[("cookie", ())])).is_some();
    let default_body_max = if is_nginx { NGINX_BODY_MAX } else { WEFT_BODY_MAX };
    let policy = Policy {
        name: ingress.id.to_string().into(),
        is_nginx,
        https,
        redirect: redirect(reader),
        rewrite,
        allowed: allowed.or_else(|| whitelist.flatten()),
        denied: reader.get("denylist-source-range", values::ranges).unwrap_or_default(),
        satisfy_any: reader
            .get("satisfy", |text| choice(text, &[("any", true), ("all", false)]))
            .unwrap_or(false),
        challenge,
        external_auth: external_auth(reader, ingress).map(Box::new),
        rate_limits: rate_limits(reader).map(Arc::new),
        cors: reader.feature(is_cors, "enable-cors is not true", cors).map(Box::new),
        affinity: reader.feature(is_sticky, "affinity is not cookie", affinity).map(Box::new),
        body_max: reader.get("proxy-body-size", values::size).unwrap_or(default_body_max),
        timeouts,
        protocol: reader.get("backend-protocol", protocol),
        upstream_host: reader
            .get("upstream-vhost", |text| values::header_value(authority(text)?.as_str())),
        forwarded_prefix: reader.get("x-forwarded-prefix", Template::parse),
        responses: Default::default(),
    };
    let app_root = reader.get("app-root", |text| match text.len() > 1 && text.starts_with('/') {
        true => Template::parse(text),
        false => Err("expected an absolute path other than /".into()),
    });
    Annotated {
        policy: Arc::new(policy),
        uses_regex,
        app_root,
        auth_secret,
        role: Role::Main,
        findings: Vec::new(),
    }
}

fn protocol(text: &str) -> Result<Protocol, String> {
    let of = |is_tls, is_http2| Protocol { is_tls, is_http2 };
    choice(
        text,
        &[
            ("HTTP", of(false, false)),
            ("HTTPS", of(true, false)),
            ("GRPC", of(false, true)),
            ("GRPCS", of(true, true)),
        ],
    )
}

fn authority(text: &str) -> Result<Authority, String> {
    let is_plain =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte));
    let parsed = text.parse().ok().filter(|_| is_plain);
    let has_valid_port = |it: &Authority| it.port_u16().is_some() || it.host() == it.as_str();
    parsed.filter(has_valid_port).ok_or_else(|| "expected a host name with an optional port".into())
}

fn redirect(reader: &mut Reader<'_>) -> Option<(StatusCode, Template)> {
    let mut read = |name: &str, default| {
        let target = reader.get(name, values::location);
        let code =
            |reader: &mut Reader<'_>| reader.get(&format!("{name}-code"), values::redirect_status);
        let code = reader.feature(target.is_some(), "there is no such redirect", code);
        Some((code?.unwrap_or(default), target?))
    };
    let permanent = read("permanent-redirect", StatusCode::MOVED_PERMANENTLY);
    read("temporal-redirect", StatusCode::FOUND).or(permanent)
}

/// Returns the challenge, the name of the Secret and whether it is a map.
fn basic_auth(
    reader: &mut Reader<'_>,
    ingress: &Ingress,
) -> Option<(HeaderValue, (Arc<str>, bool))> {
    let is_basic = reader.get("auth-type", |text| choice(text, &[("basic", ())])).is_some();
    let secret = reader.get("auth-secret", |text| {
        let (namespace, name) = text.split_once('/').unwrap_or((&ingress.id.namespace, text));
        if namespace != &*ingress.id.namespace {
            return Err("the Secret must be in the namespace of the Ingress".into());
        }
        names::dns1123_subdomain(name).map(|()| Arc::from(name))
    });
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
        let challenge = |realm: &str| {
            values::header_value(&format!(
                "Basic realm=\"{}\"",
                realm.replace('\\', "\\\\").replace('"', "\\\"")
            ))
        };
        let default = HeaderValue::from_static("Basic realm=\"\"");
        (reader.get("auth-realm", challenge).unwrap_or(default), is_map.unwrap_or(false))
    });
    let (challenge, is_map) = details?;
    Some((challenge, (secret?, is_map)))
}

fn external_auth(reader: &mut Reader<'_>, ingress: &Ingress) -> Option<ExternalAuth> {
    let auth = reader.get("auth-url", |text| auth_url(text, ingress));
    let details = reader.feature(reader.has("auth-url"), "there is no auth-url", |reader| {
        let method = reader
            .get("auth-method", |text| text.parse::<Method>().map_err(|error| error.to_string()));
        let parameter =
            reader.get("auth-signin-redirect-param", values::token).unwrap_or_else(|| "rd".into());
        let sign_in = reader.get("auth-signin", values::location).map(|url| (url, parameter));
        let headers =
            reader.get("auth-response-headers", |text| values::list(text, forwardable_header));
        (method.unwrap_or_default(), sign_in, headers.unwrap_or_default())
    });
    let (method, sign_in, response_headers) = details?;
    Some(ExternalAuth { method, sign_in, response_headers, ..auth? })
}

fn forwardable_header(text: &str) -> Result<header::HeaderName, String> {
    let name = values::header_name(text)?;
    let framing = [
        header::CONNECTION,
        header::CONTENT_LENGTH,
        header::HOST,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
    ];
    if framing.contains(&name) { Err(format!("{name} cannot be copied")) } else { Ok(name) }
}

fn auth_url(text: &str, ingress: &Ingress) -> Result<ExternalAuth, String> {
    let (scheme, rest) =
        text.split_once("://").ok_or("expected a URL that starts with http:// or https://")?;
    let is_tls =
        choice(scheme, &[("http", Some(false)), ("https", Some(true)), ("$scheme", None)])?;
    let end = ["/", "?", "$request_uri", "$uri"].iter().filter_map(|start| rest.find(start)).min();
    let (place, target) = rest.split_at(end.unwrap_or(rest.len()));
    let target = if target.is_empty() || target.starts_with('?') {
        format!("/{target}")
    } else {
        target.to_owned()
    };
    let (host, port) = if ["$host", "$http_host", "$best_http_host", "$server_name"]
        .contains(&place)
    {
        // Otherwise the client would choose the server that authorizes it.
        let is_exact = |host: &str| !host.is_empty() && !host.starts_with('*');
        if ingress.rules.is_empty() || !ingress.rules.iter().all(|rule| is_exact(&rule.host)) {
            return Err(format!("{place} needs an exact host in every rule"));
        }
        (None, None)
    } else {
        let place = authority(place)?;
        let host = place.host().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        if host.parse::<IpAddr>().is_ok() {
            names::reachable_address(&host)?;
        }
        (Some(host.into()), place.port_u16())
    };
    let (method, target) = (Method::GET, Template::parse(&target)?);
    Ok(ExternalAuth {
        is_tls,
        host,
        port,
        target,
        method,
        sign_in: None,
        response_headers: Vec::new(),
    })
}

fn rate_limits(reader: &mut Reader<'_>) -> Option<RateLimits> {
    let mut limit =
        |name| reader.get(name, |text| number(text, 0..=1_000_000)).filter(|limit| *limit > 0);
    let [per_second, per_minute, concurrent_max] =
        ["limit-rps", "limit-rpm", "limit-connections"].map(&mut limit);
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

fn cors(reader: &mut Reader<'_>) -> Cors {
    const METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
    const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
    let origin = |text: &str| match text.split_once("://") {
        Some((_, host)) if authority(host.strip_prefix("*.").unwrap_or(host)).is_ok() => {
            Ok(text.to_ascii_lowercase())
        }
        _ if text == "*" || text == "null" => Ok(text.to_owned()),
        _ => Err("expected * or origins such as https://*.example.com, without a path".to_owned()),
    };
    let origins = match reader.get("cors-allow-origin", |text| values::list(text, origin)) {
        Some(origins) => {
            Some(origins).filter(|origins| !origins.iter().any(|origin| origin == "*"))
        }
        // An invalid list allows no origin.
        None => reader.has("cors-allow-origin").then(Vec::new),
    };
    let has_credentials = reader
        .get("cors-allow-credentials", boolean)
        .unwrap_or_else(|| !reader.has("cors-allow-credentials"));
    let max_age =
        reader.get("cors-max-age", |text| number(text, 0..=u32::MAX)).unwrap_or(1_728_000);
    let mut list = |name, default: Option<&'static str>| {
        reader.get(name, values::tokens).or_else(|| default.map(HeaderValue::from_static))
    };
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, list("cors-allow-methods", Some(METHODS))),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, list("cors-allow-headers", Some(HEADERS))),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, list("cors-expose-headers", None)),
        (
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            has_credentials.then_some(HeaderValue::from_static("true")),
        ),
        (header::ACCESS_CONTROL_MAX_AGE, Some(max_age.into())),
    ];
    Cors {
        origins,
        headers: headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
    }
}

fn affinity(reader: &mut Reader<'_>) -> Affinity {
    let [max_age, expires] = ["session-cookie-max-age", "session-cookie-expires"]
        .map(|name| reader.get(name, values::seconds));
    let same_site = [("None", "None"), ("Lax", "Lax"), ("Strict", "Strict")];
    let attributes = [
        max_age.or(expires).map(|age| format!("; Max-Age={}", age.as_secs())),
        reader
            .get("session-cookie-domain", values::attribute)
            .map(|domain| format!("; Domain={domain}")),
        reader
            .get("session-cookie-samesite", |text| choice(text, &same_site))
            .map(|it| format!("; SameSite={it}")),
    ];
    Affinity {
        cookie: reader
            .get("session-cookie-name", values::token)
            .unwrap_or_else(|| "INGRESSCOOKIE".into()),
        path: reader.get("session-cookie-path", values::attribute),
        attributes: attributes.into_iter().flatten().collect(),
        is_always_secure: reader.get("session-cookie-secure", boolean).unwrap_or(false),
    }
}

fn canary(reader: &mut Reader<'_>) -> Canary {
    let value =
        reader.get("canary-by-header-value", |text| Ok(HeaderMatch::Value(text.to_owned())));
    let pattern = reader.get("canary-by-header-pattern", |text| {
        values::pattern(text, false).map(HeaderMatch::Pattern)
    });
    let keywords = (!reader.has("canary-by-header-pattern")).then_some(HeaderMatch::Keywords);
    let header =
        reader.get("canary-by-header", values::header_name).zip(value.or(pattern).or(keywords));
    let weight_total =
        reader.get("canary-weight-total", |text| number(text, 1..=u32::MAX)).unwrap_or(100);
    let weight = reader.get("canary-weight", |text| number(text, 0..=weight_total)).unwrap_or(0);
    Canary { header, cookie: reader.get("canary-by-cookie", values::token), weight, weight_total }
}
