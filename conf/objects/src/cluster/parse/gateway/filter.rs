//! The filters of HTTPRoutes and GRPCRoutes.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;

use super::values::{
    LONG_LIST, SHORT_LIST, line, map, maps, nested, number, optional, reference, texts, token,
};
use crate::cluster::gateway::{
    AuthProtocol, BackendRef, Cors, ExternalAuth, Filter, HeaderChanges, Key, Kind, Mirror,
    PathChange, Redirect, Rewrite,
};
use crate::cluster::names;
use crate::cluster::parse::reader::{Fields, Item};

type Read = fn(&mut Fields<'_>, &Key) -> Option<Filter>;

/// Each type with its field. GRPCRoutes have only the first [`GRPC_TYPES`].
const TYPES: [(&str, (&str, Read)); 8] = [
    (
        "RequestHeaderModifier",
        ("requestHeaderModifier", |fields, _| Some(Filter::RequestHeaders(headers(fields)))),
    ),
    (
        "ResponseHeaderModifier",
        ("responseHeaderModifier", |fields, _| Some(Filter::ResponseHeaders(headers(fields)))),
    ),
    ("RequestMirror", ("requestMirror", mirror)),
    ("ExtensionRef", ("extensionRef", extension)),
    ("RequestRedirect", ("requestRedirect", |fields, _| redirect(fields))),
    ("URLRewrite", ("urlRewrite", |fields, _| Some(Filter::Rewrite(rewrite(fields).into())))),
    ("CORS", ("cors", |fields, _| Some(Filter::Cors(cors(fields).into())))),
    ("ExternalAuth", ("externalAuth", external_auth)),
];
const GRPC_TYPES: usize = 4;

/// Maximum `forwardBody.maxSize` in bytes. Such a body is held in memory.
const FORWARDED_BODY_MAX: i32 = 1 << 20;

/// The headers that frame a message or concern one connection. A change could smuggle requests.
const FIXED_HEADERS: [&str; 7] = [
    "connection",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The further headers that `allowedResponseHeaders` must not list.
const CONTROL_HEADERS: [&str; 7] = [
    "authority",
    "expect",
    "host",
    "http2-settings",
    "proxy-authenticate",
    "proxy-authorization",
    "trailer",
];

pub(super) fn filters(parent: &mut Fields<'_>, route: &Key) -> Vec<Filter> {
    if !route.kind.is_http() {
        return Vec::new();
    }
    let types = if route.kind == Kind::GrpcRoute { &TYPES[..GRPC_TYPES] } else { &TYPES };
    maps(&parent.list("filters", SHORT_LIST), |fields| {
        let (name, read) = fields.need("type")?.one_of(types)?;
        map(&fields.need(name)?, |fields| read(fields, route))
    })
}

/// Reads a backend, apart from its weight and filters.
pub(super) fn backend(fields: &mut Fields<'_>, route: &Key) -> Option<BackendRef> {
    let target = reference(fields, ("", "Service"), &route.id.namespace)?;
    let port = if target.is("", "Service") { fields.need("port") } else { fields.get("port") };
    Some(BackendRef {
        target,
        port: port.and_then(|item| item.port()),
        weight: 1,
        filters: Vec::new(),
    })
}

fn extension(fields: &mut Fields<'_>, route: &Key) -> Option<Filter> {
    Some(Filter::Extension(reference(fields, ("", ""), &route.id.namespace)?.into()))
}

fn headers(fields: &mut Fields<'_>) -> Arc<HeaderChanges> {
    let changeable = |item: &Item<'_>, is_set: bool| {
        let name = item.name(token)?;
        let is = |other: &str| name.eq_ignore_ascii_case(other);
        if FIXED_HEADERS.into_iter().any(is) || (is("host") && !is_set) {
            item.note(format!("ignored, because the proxy manages the header {name}"));
            return None;
        }
        Some(name)
    };
    let [set, add] = ["set", "add"].map(|list| {
        // Of the entries with the same name, only the first counts.
        let mut seen = BTreeSet::new();
        maps(&fields.list(list, LONG_LIST), |fields| {
            // A folded YAML scalar ends with a line break.
            let value = fields
                .need("value")?
                .checked(|text| line(text.trim()).map(|()| text.trim().into()))?;
            let name = changeable(&fields.need("name")?, list == "set")?;
            seen.insert(name.to_ascii_lowercase()).then_some((name, value))
        })
    });
    let remove = fields
        .list("remove", LONG_LIST)
        .iter()
        .filter_map(|item| changeable(item, false))
        .collect();
    Arc::new(HeaderChanges { set, add, remove })
}

fn rewrite(fields: &mut Fields<'_>) -> Rewrite {
    let path = nested(fields, "path", |fields| {
        match fields
            .need("type")?
            .one_of(&[("ReplaceFullPath", true), ("ReplacePrefixMatch", false)])?
        {
            true => fields.need("replaceFullPath")?.name(new_path).map(PathChange::Whole),
            false => fields.need("replacePrefixMatch")?.name(new_path).map(PathChange::Prefix),
        }
    });
    Rewrite { hostname: optional(fields, "hostname", names::dns1123_subdomain), path }
}

fn new_path(text: &str) -> Result<(), String> {
    if text.split(['/', '?', '#']).any(|segment| segment == "..") {
        return Err("must not contain a '..' segment".into());
    }
    line(text)
}

fn redirect(fields: &mut Fields<'_>) -> Option<Filter> {
    let status = match number(fields, "statusCode", 0, i32::MAX) {
        Some(301) => StatusCode::MOVED_PERMANENTLY,
        Some(302) | None => StatusCode::FOUND,
        Some(303) => StatusCode::SEE_OTHER,
        Some(307) => StatusCode::TEMPORARY_REDIRECT,
        Some(308) => StatusCode::PERMANENT_REDIRECT,
        Some(_) => {
            fields.refuse(
                "statusCode",
                "Unsupported value: supported values: 301, 302, 303, 307, 308",
            );
            return None;
        }
    };
    let is_https =
        fields.get("scheme").and_then(|item| item.one_of(&[("http", false), ("https", true)]));
    let port = fields.get("port").and_then(|item| item.port());
    Some(Filter::Redirect(Arc::new(Redirect { is_https, target: rewrite(fields), port, status })))
}

fn mirror(fields: &mut Fields<'_>, route: &Key) -> Option<Filter> {
    let backend = map(&fields.need("backendRef")?, |fields| backend(fields, route))?;
    let percent = number(fields, "percent", 0, 100).map(|percent| (percent, 100));
    let fraction = nested(fields, "fraction", |fields| {
        let denominator = number(fields, "denominator", 1, i32::MAX).unwrap_or(100);
        let numerator = fields.need("numerator")?.integer(0, denominator.into())?;
        Some((numerator.try_into().ok()?, denominator))
    });
    if percent.is_some() && fraction.is_some() {
        fields.refuse("fraction", "Forbidden: may not be combined with percent");
    }
    let (numerator, denominator) = percent.or(fraction).unwrap_or((1, 1));
    Some(Filter::Mirror(Arc::new(Mirror { backend, numerator, denominator })))
}

fn cors(fields: &mut Fields<'_>) -> Cors {
    let [methods, headers, exposed_headers] = ["allowMethods", "allowHeaders", "exposeHeaders"]
        .map(|name| texts(&fields.list(name, LONG_LIST), token).join(", "));
    Cors {
        origins: fields
            .list("allowOrigins", LONG_LIST)
            .iter()
            .filter_map(|item| item.checked(origin))
            .collect(),
        methods,
        headers,
        exposed_headers,
        allows_credentials: fields
            .get("allowCredentials")
            .and_then(|item| item.boolean())
            .unwrap_or(false),
        max_age_s: number(fields, "maxAge", 1, i32::MAX).unwrap_or(5),
    }
}

/// Returns an origin as a browser writes it: in lower case, and without the default port.
fn origin(text: &str) -> Result<Arc<str>, String> {
    let text = text.to_ascii_lowercase();
    let (scheme, authority) = text.split_once("://").unwrap_or_default();
    let (host, port) = authority.split_once(':').unwrap_or((authority, "0"));
    let is_name = |name: &str| {
        !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    };
    let has_host = host == "*" || is_name(host.strip_prefix("*.").unwrap_or(host));
    if text != "*" && !(is_name(scheme) && has_host && port.parse::<u16>().is_ok()) {
        return Err("must be * or an origin such as https://*.example.com, without a path".into());
    }
    let is_default = matches!((scheme, port), ("http", "80") | ("https", "443"));
    Ok(if is_default { format!("{scheme}://{host}") } else { text }.into())
}

/// Validates a header that an authentication service may pass to the backend.
fn copyable(name: &str) -> Result<(), String> {
    let mut forbidden = FIXED_HEADERS.into_iter().chain(CONTROL_HEADERS);
    if forbidden.any(|other| name.eq_ignore_ascii_case(other)) {
        return Err("must not be a header that controls the connection or the message".into());
    }
    token(name)
}

fn external_auth(fields: &mut Fields<'_>, route: &Key) -> Option<Filter> {
    let protocols =
        [("HTTP", (AuthProtocol::Http, "http")), ("GRPC", (AuthProtocol::Grpc, "grpc"))];
    let (protocol, section) = fields.need("protocol")?.one_of(&protocols)?;
    let body_max = nested(fields, "forwardBody", |fields| {
        Some(number(fields, "maxSize", 0, FORWARDED_BODY_MAX))
    });
    let mut auth = ExternalAuth {
        backend: map(&fields.need("backendRef")?, |fields| backend(fields, route))?,
        protocol,
        path_prefix: "".into(),
        request_headers: Vec::new(),
        response_headers: Vec::new(),
        body_max: body_max.flatten().unwrap_or(0),
    };
    if let Some(mut settings) = fields.map(section) {
        auth.request_headers = texts(&settings.list("allowedHeaders", LONG_LIST), token);
        if protocol == AuthProtocol::Http {
            auth.response_headers =
                texts(&settings.list("allowedResponseHeaders", LONG_LIST), copyable);
            auth.path_prefix = optional(&mut settings, "path", line).unwrap_or_default();
        }
        settings.finish();
    }
    Some(Filter::ExternalAuth(Arc::new(auth)))
}
