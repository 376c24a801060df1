//! The annotations and ConfigMap keys of ingress-nginx that Weft does not read, and the effect of
//! an invalid one.
//!
//! Each list has names separated by spaces. A name that ends with `*` stands for all that start so.

use std::fmt;

use serde::{Deserialize, Serialize};

use self::Support::{Rejected, WithoutEffect};

/// What Weft does with an annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Support {
    /// It works as with ingress-nginx.
    #[serde(rename = "supported")]
    Supported,
    /// It is accepted and changes nothing.
    #[serde(rename = "without effect")]
    WithoutEffect,
    /// It is invalid or unsupported.
    #[serde(rename = "rejected")]
    Rejected,
}

impl fmt::Display for Support {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Supported => "supported",
            Self::WithoutEffect => "without effect",
            Self::Rejected => "rejected",
        })
    }
}

const TUNES: &str = "it only tunes nginx";
const MISSING: &str = "Weft does not implement it";

/// The annotations that ingress-nginx has and Weft does not read.
const ANNOTATIONS: [(&str, Support, &str); 5] = [
    (
        "client-body-buffer-size enable-rewrite-log http2-push-preload proxy-buffer-size \
         proxy-buffering proxy-buffers-number proxy-busy-buffers-size proxy-max-temp-file-size",
        WithoutEffect,
        TUNES,
    ),
    ("auth-cache-duration auth-cache-key", WithoutEffect, "every request is sent to auth-url"),
    ("auth-keepalive*", WithoutEffect, "connections to auth-url are always reused"),
    (
        "enable-owasp-core-rules modsecurity-snippet modsecurity-transaction-id \
         opentelemetry-operation-name opentelemetry-trust-incoming-span fastcgi-index \
         fastcgi-params-configmap mirror-host mirror-request-body",
        WithoutEffect,
        "it only configures a feature that is off or rejected",
    ),
    (
        "enable-modsecurity enable-opentelemetry mirror-target stream-snippet use-port-in-redirects",
        Rejected,
        MISSING,
    ),
];

/// The same for the keys of the ConfigMap.
const KEYS: [(&str, Support, &str); 7] = [
    (
        "client-body-buffer-size client-header-buffer-size debug-connections enable-aio-write \
         enable-multi-accept enable-serial-reloads grpc-buffer-size-kb http2-max-* keep-alive-requests \
         large-client-header-buffers lua-shared-dicts map-hash-* max-worker-* proxy-buffer* \
         proxy-busy-buffers-size proxy-headers-hash-* proxy-max-temp-file-size reuse-port \
         server-name-hash-* ssl-buffer-size ssl-dh-param ssl-session-* upstream-keepalive-* \
         variables-hash-* worker-* gzip-disable",
        WithoutEffect,
        TUNES,
    ),
    (
        "access-log-* disable-access-log disable-http-access-log disable-stream-access-log \
         enable-access-log-for-default-backend enable-auth-access-log error-log-* http-access-log-path \
         log-format-* skip-access-log-urls stream-access-log-path",
        WithoutEffect,
        "the access log is JSON on standard output; see --no-access-log",
    ),
    (
        "annotation-value-word-blocklist annotations-risk-level strict-validate-path-type",
        WithoutEffect,
        "it keeps annotations from injecting nginx configuration, which Weft never generates",
    ),
    (
        "client-body-timeout client-header-timeout keep-alive proxy-protocol-header-timeout",
        WithoutEffect,
        "Weft has fixed timeouts toward clients",
    ),
    ("global-auth-cache-*", WithoutEffect, "every request is sent to global-auth-url"),
    (
        "brotli-* datadog-* enable-owasp-modsecurity-crs forwarded-for-proxy-protocol-header geoip2-* \
         jaeger-* modsecurity-snippet nginx-status-* opentelemetry-* opentracing-* otel-* otlp-* \
         proxy-stream-* server-tokens syslog-* use-geoip zipkin-*",
        WithoutEffect,
        "it only configures a feature that Weft does not have",
    ),
    (
        "bind-address disable-ipv6 disable-ipv6-dns enable-modsecurity enable-ocsp \
         enable-opentelemetry enable-syslog forwarded-host-header limit-conn-zone-variable \
         main-snippet ssl-early-data ssl-ecdh-curve stream-snippet use-geoip2 use-port-in-redirects",
        Rejected,
        MISSING,
    ),
];

/// The ConfigMap keys that are defaults for the annotations of the same name.
pub(super) const INHERITED: &str = "app-root custom-http-errors denylist-source-range \
    disable-proxy-intercept-errors force-ssl-redirect limit-rate limit-rate-after load-balance \
    preserve-trailing-slash proxy-body-size proxy-buffering proxy-connect-timeout proxy-cookie-domain \
    proxy-cookie-path proxy-http-version proxy-next-upstream* proxy-read-timeout proxy-redirect-* \
    proxy-request-buffering proxy-send-timeout relative-redirects service-upstream ssl-redirect \
    upstream-hash-by* whitelist-source-range";

/// The annotations that restrict who is served.
pub(super) const ACCESS_CONTROLS: &str =
    "allowlist-source-range auth-* denylist-source-range satisfy whitelist-source-range";

/// The annotations that apply to a whole host and can protect it.
pub(super) const GUARDS_OF_HOST: &str = "auth-tls-* server-snippet";

/// The further annotations without which a route could be exposed or misdirected.
const GUARDS: &str = "backend-protocol configuration-snippet enable-modsecurity limit-allowlist \
    limit-connections limit-rpm limit-rps limit-whitelist permanent-redirect \
    proxy-ssl-name proxy-ssl-secret proxy-ssl-verify* rewrite-target server-snippet \
    temporal-redirect upstream-vhost weft.io/*";

/// The ConfigMap keys without which any route could be exposed.
const GLOBAL_GUARDS: &str = "block-* denylist-source-range enable-modsecurity global-auth-* \
    http-snippet location-snippet server-snippet whitelist-source-range";

pub(super) fn is_in(list: &str, name: &str) -> bool {
    list.split(' ')
        .any(|known| known.strip_suffix('*').map_or(known == name, |start| name.starts_with(start)))
}

/// Returns the status of an annotation of ingress-nginx that Weft does not read.
pub(super) fn annotation(name: &str, value: &str) -> Option<(Support, &'static str)> {
    find(&ANNOTATIONS, name, value)
}

pub(super) fn key(name: &str, value: &str) -> Option<(Support, &'static str)> {
    find(&KEYS, name, value)
}

fn find(
    lists: &[(&str, Support, &'static str)],
    name: &str,
    value: &str,
) -> Option<(Support, &'static str)> {
    let (_, status, reason) = lists.iter().find(|(list, ..)| is_in(list, name))?;
    let is_off = matches!(value, "" | "auto" | "off") || super::values::boolean(value) == Ok(false);
    Some(if *status == Rejected && is_off {
        (WithoutEffect, "the feature is off")
    } else {
        (*status, reason)
    })
}

/// Whether the routes of an Ingress for ingress-nginx are closed if this annotation is rejected.
pub(super) fn closes_nginx_routes(name: &str) -> bool {
    is_in(ACCESS_CONTROLS, name) || is_in(GUARDS, name)
}

/// The same in the class `weft`. It redirects to HTTPS only on request, and has no old manifests to
/// accept, so a misspelled name closes its routes too.
pub(super) fn closes_weft_routes(name: &str) -> bool {
    const PARTS: [&str; 9] =
        ["allow", "auth", "deny", "list", "modsecurity", "regex", "rewrite", "snippet", "ssl-"];
    closes_nginx_routes(name)
        || (PARTS.iter().any(|part| name.contains(part))
            && !is_in("cors-* ssl-ciphers ssl-prefer-* stream-snippet", name))
}

pub(super) fn closes_class(name: &str) -> bool {
    is_in(GLOBAL_GUARDS, name)
}
