//! The annotations for how requests are sent to the backend.

use std::time::Duration;

use objects::cluster::ObjectName;

use super::Subject;
use crate::routing::backend::Protocol;
use crate::routing::policy::{BackendProtocol, Retries, Timeouts, Upstream};
use crate::routing::template::Template;
use crate::routing::tls::Versions;
use crate::translate::reader::Reader;
use crate::translate::snippet::Overrides;
use crate::translate::values::{self, choice, number};

/// How TLS is negotiated with the backend.
#[derive(Debug, Default)]
pub(crate) struct TlsWishes {
    /// The Secret with the authorities and, optionally, a client certificate.
    pub(crate) secret: Option<ObjectName>,
    /// The number of intermediate authorities, if the backend's certificate is verified.
    pub(crate) depth: Option<usize>,
    pub(crate) name: Option<Template>,
    pub(crate) sends_name: bool,
    pub(crate) versions: Versions,
}

pub(super) fn read(
    reader: &mut Reader<'_>,
    subject: Subject<'_>,
    overrides: &Overrides,
    is_passthrough: bool,
) -> Upstream {
    let (variables, is_nginx) = (reader.variables, subject.dialect.class.is_nginx);
    let mut timeout = |ix: usize, name, default_s| {
        let annotated = reader.get(name, values::seconds);
        overrides.timeouts[ix].or(annotated).unwrap_or_else(|| Duration::from_secs(default_s))
    };
    let timeouts = Timeouts {
        connect: timeout(0, "proxy-connect-timeout", 5),
        send: timeout(1, "proxy-send-timeout", 60),
        read: timeout(2, "proxy-read-timeout", 60),
    };
    let named = reader.get("backend-protocol", protocol);
    // ingress-nginx speaks FastCGI, and takes any other unknown protocol for HTTP.
    if is_nginx
        && named.is_none()
        && reader.value("backend-protocol").is_some_and(|name| !name.eq_ignore_ascii_case("FCGI"))
    {
        reader.leave_open("backend-protocol");
    }
    let protocol = match named {
        Some(named @ BackendProtocol::Fixed(Protocol { is_tls: true, .. })) => named,
        _ if is_passthrough => BackendProtocol::Fixed(Protocol { is_tls: true, is_http2: false }),
        Some(named) => named,
        None if is_nginx => BackendProtocol::Fixed(Protocol::default()),
        None => BackendProtocol::OfService,
    };
    let buffers_requests = reader.get("proxy-request-buffering", values::switch);
    let options = ["close", "keep-alive"].map(|option| (option, option));
    let upstream = Upstream {
        protocol,
        timeouts,
        retries: retries(reader, subject.dialect.repeats_any_method),
        buffers_requests: overrides.buffers_requests.or(buffers_requests).unwrap_or(is_nginx),
        is_http10: reader
            .get("proxy-http-version", |text| choice(text, &[("1.0", true), ("1.1", false)]))
            .unwrap_or(false),
        // Some manifests say `upgrade` for WebSockets, which need no setting.
        connection: reader
            .get("connection-proxy-header", |text| {
                if text.eq_ignore_ascii_case("upgrade") {
                    Ok(None)
                } else {
                    choice(text, &options).map(Some)
                }
            })
            .flatten(),
        host: reader.get("upstream-vhost", |text| values::url(text, variables)),
        forwarded_prefix: reader.get("x-forwarded-prefix", |text| values::url(text, variables)),
    };
    if is_nginx && upstream.forwarded_prefix.is_some() && !reader.has("rewrite-target") {
        reader.ignore("x-forwarded-prefix", "ingress-nginx sends it only with rewrite-target");
    }
    upstream
}

fn protocol(text: &str) -> Result<BackendProtocol, String> {
    let of = |is_tls, is_http2| BackendProtocol::Fixed(Protocol { is_tls, is_http2 });
    let protocols = [
        ("HTTP", of(false, false)),
        ("HTTPS", of(true, false)),
        ("GRPC", of(false, true)),
        ("GRPCS", of(true, true)),
        ("AUTO_HTTP", BackendProtocol::OfClient),
    ];
    choice(text, &protocols)
}

fn retries(reader: &mut Reader<'_>, repeats_any_method: bool) -> Retries {
    let mut retries = reader.get("proxy-next-upstream", conditions).unwrap_or(Retries::DEFAULT);
    retries.repeats_any_method |= repeats_any_method;
    // For both, zero means no limit.
    if let Some(tries) = reader.get("proxy-next-upstream-tries", values::count) {
        retries.tries = if tries == 0 { u32::MAX } else { tries };
    }
    let within_s =
        reader.get("proxy-next-upstream-timeout", |text| values::count(text.trim_end_matches('s')));
    retries.within =
        within_s.filter(|seconds| *seconds > 0).map(|seconds| Duration::from_secs(seconds.into()));
    retries
}

fn conditions(text: &str) -> Result<Retries, String> {
    let none = Retries { on_error: false, on_timeout: false, ..Retries::DEFAULT };
    let mut retries = none.clone();
    for word in text.split_whitespace() {
        match (word, word.strip_prefix("http_").and_then(|status| status.parse().ok())) {
            ("off", _) => return Ok(none),
            ("error", _) => retries.on_error = true,
            ("timeout", _) => retries.on_timeout = true,
            ("invalid_header", _) => retries.on_invalid_head = true,
            ("non_idempotent", _) => retries.repeats_any_method = true,
            (_, Some(status @ (403 | 404 | 429 | 500 | 502..=504))) => {
                retries.on_statuses.push(status);
            }
            _ => {
                return Err(
                    "expected off, or conditions such as error, timeout and http_502".into()
                );
            }
        }
    }
    Ok(retries)
}

pub(super) fn tls(
    reader: &mut Reader<'_>,
    subject: Subject<'_>,
    overrides: &Overrides,
) -> Option<TlsWishes> {
    let secret = reader.get("proxy-ssl-secret", |text| subject.reference(text));
    let verifies = reader.get("proxy-ssl-verify", |text| {
        values::switch(text)
            .or_else(|why| values::boolean(text).ok().filter(|is_on| !is_on).ok_or(why))
    });
    let verifies = verifies.unwrap_or(false);
    if verifies && !reader.has("proxy-ssl-secret") {
        reader.reject(
            "proxy-ssl-verify",
            "it needs proxy-ssl-secret, so the backend is not verified",
        );
    }
    let depth = reader.feature(verifies, "proxy-ssl-verify is not on", |reader| {
        reader.get("proxy-ssl-verify-depth", |text| number(text, 0..=100)).unwrap_or(1).max(1)
            as usize
    });
    let (has_tls12, has_tls13) =
        reader.get("proxy-ssl-protocols", values::tls_versions).unwrap_or((true, true));
    let versions = Versions {
        has_tls12,
        has_tls13,
        ciphers: reader.get("proxy-ssl-ciphers", values::ciphers),
    };
    let variables = reader.variables;
    let name = reader.get("proxy-ssl-name", |text| values::server_name(text, variables));
    let name = overrides.tls_name.clone().or(name);
    let sends_name = reader.get("proxy-ssl-server-name", values::switch);
    let sends_name = overrides.sends_tls_name.or(sends_name);
    // Without the Secret, ingress-nginx reads none of them, and serves the routes.
    if subject.dialect.class.is_nginx && !reader.has("proxy-ssl-secret") {
        ["proxy-ssl-verify", "proxy-ssl-verify-depth", "proxy-ssl-name"]
            .into_iter()
            .for_each(|name| reader.leave_open(name));
    }
    let is_any = secret.is_some()
        || name.is_some()
        || sends_name.is_some()
        || versions != Versions::default();
    is_any.then(|| TlsWishes {
        secret,
        depth,
        name,
        sends_name: sends_name.unwrap_or(false),
        versions,
    })
}
