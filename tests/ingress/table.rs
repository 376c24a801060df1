//! The format of the files in `tables/`.
//!
//! Each YAML document is a [`Table`], served by one proxy. Each [`Row`] runs once per class, with a
//! namespace, host name, client address and endpoints of its own. In a row, `<ns>`, `<host>` and
//! `<client>` stand for these. `backend::SERVICES` and `Certificates::secret` list the Services and
//! Secrets that a row can name. The namespace `shared` has the Services `auth` and `errors`
//! and the Secrets `site`, `ca` and `users`. `manifests::HOSTS_FILE` lists the names that resolve.
//!
//! An expected value is a pattern: literal text, `~REGEX`, `!~REGEX`, or `null` for absence.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The only class of a row that has `api` or `rules`; see `gateway_rows`.
pub(crate) const GATEWAY: &str = "gateway";

pub(crate) type Map = BTreeMap<String, String>;

/// Patterns by header name, or by a property that `Message::field` knows.
pub(crate) type Fields = BTreeMap<String, Option<String>>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Table {
    /// Flags of `weft ingress serve`, each as `--name` or `--name=value`.
    pub(crate) flags: Vec<String>,
    /// The data of ingress-nginx's ConfigMap. Each key must be reported as supported.
    pub(crate) configmap: Map,
    /// Patterns for `STATUS: REASON` of the keys that are reported otherwise.
    pub(crate) check: Map,
    pub(crate) objects: Vec<Value>,
    pub(crate) rows: Vec<Row>,
}

/// An Ingress or a Gateway, and the requests to it.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Row {
    pub(crate) name: String,
    /// The only class for this row.
    pub(crate) class: Option<String>,
    /// Annotations that `weft ingress check` must report as supported. A name without a slash gets
    /// the prefix of ingress-nginx.
    pub(crate) annotations: Map,
    pub(crate) without_effect: Map,
    pub(crate) rejected: Map,
    /// Patterns for `STATUS: REASON`, which replace the expected status of an annotation.
    pub(crate) check: Map,
    /// The default is `<host>`.
    pub(crate) hosts: Option<Vec<String>>,
    /// Each is `TYPE PATH SERVICE`. The default is `Prefix / web`.
    pub(crate) paths: Option<Vec<String>>,
    /// The Service of `spec.defaultBackend`.
    pub(crate) default_backend: Option<String>,
    /// The Secret of `spec.tls`.
    pub(crate) tls: Option<String>,
    /// The default is `hosts`.
    pub(crate) tls_hosts: Option<Vec<String>>,
    /// Younger Ingresses in the same namespace, described by the fields above.
    pub(crate) others: Vec<Self>,
    /// Further objects in the same namespace.
    pub(crate) objects: Vec<Value>,
    /// The specs of Gateway API objects, by `KIND [NAMESPACE/]NAME`.
    pub(crate) api: BTreeMap<String, Value>,
    /// The rules of the HTTPRoute `main`.
    pub(crate) rules: Option<Value>,
    /// Patterns by `KIND NAME [LISTENER] FIELD`. A condition is a field with the value `STATUS REASON`.
    pub(crate) status: Fields,
    pub(crate) requests: Vec<Request>,
    /// Whether the client returns the cookies that it gets.
    pub(crate) cookies: bool,
    /// Patterns for the number of endpoints that the requests reach, by Service.
    pub(crate) endpoints: Map,
    /// Whether the access log has lines for the client. Refusals always need one with a reason.
    pub(crate) logged: Option<bool>,
}

/// A request, the backend's reply and the expected result. `{}` is a successful `GET /`.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Request {
    /// The only class for this request.
    pub(crate) class: Option<String>,
    /// A URL, or a target on `http://<host>`. `<n>` is the number of the repetition.
    pub(crate) url: Option<String>,
    pub(crate) method: Option<String>,
    pub(crate) headers: Map,
    /// `USER:PASSWORD` for basic authentication.
    pub(crate) user: Option<String>,
    /// The length of a generated body, which must reach the backend intact.
    pub(crate) size: Option<usize>,
    /// Sends the body without a length.
    pub(crate) chunked: bool,
    /// HTTP/1 text to send instead. `<head>` stands for `Host` and the header that names the row.
    pub(crate) raw: Option<String>,
    pub(crate) http2: bool,
    /// The source address, instead of `<client>`.
    pub(crate) from: Option<String>,
    /// Bytes to send before anything else, one per character: a PROXY header.
    pub(crate) preamble: String,
    pub(crate) sni: Option<String>,
    /// Offers only TLS 1.2.
    pub(crate) tls12: bool,
    /// The name of a client certificate in `Certificates::identity`.
    pub(crate) certificate: Option<String>,
    pub(crate) repeat: Option<usize>,
    /// The port to connect to, if it is not the scheme's.
    pub(crate) port: Option<Value>,
    /// The number of mirrored requests to wait for.
    pub(crate) copies: usize,

    /// The reply of every Service but `auth` and `errors`.
    pub(crate) reply: Reply,
    pub(crate) auth_reply: Reply,

    /// A pattern with one word per response, or `error` for a broken exchange. The default is 200.
    pub(crate) status: Option<String>,
    /// A pattern for the Services, other than `auth`, that got a whole request, in order. The
    /// default is `web` if `status` is not given, and otherwise `none`.
    pub(crate) reached: Option<String>,
    /// The last response.
    pub(crate) response: Fields,
    /// The last request to a backend.
    pub(crate) backend: Fields,
    /// The last request to the Service `auth`.
    pub(crate) auth: Fields,
    /// `open` or `closed`: the HTTP/1 connection after the responses.
    pub(crate) connection: Option<String>,
    /// Replaces the expectations above with the minimum and maximum count of each `STATUS REACHED`.
    pub(crate) tally: BTreeMap<String, (usize, usize)>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Reply {
    pub(crate) status: Option<u16>,
    pub(crate) headers: Map,
    /// The length of a generated body, which must reach the client intact. The default body is the
    /// name of the Service.
    pub(crate) size: Option<usize>,
    pub(crate) chunked: bool,
    /// HTTP/2 trailers.
    pub(crate) trailers: Map,
    /// HTTP/1 text to send instead, before closing the connection without a TLS close_notify.
    pub(crate) raw: Option<String>,
    /// Never replies, or falls silent after `raw`.
    pub(crate) hang: bool,
    /// Never replies, and the row continues while the request is in progress.
    pub(crate) hold: bool,
    /// Resets the HTTP/2 stream with this error code, once the request is complete.
    pub(crate) reset: Option<u32>,
    /// Applies to this many attempts; later ones succeed.
    pub(crate) attempts: Option<usize>,
    /// Applies only at the endpoint that served the previous request.
    pub(crate) at_previous_endpoint: bool,
}

impl Row {
    pub(crate) fn is_gateway(&self) -> bool {
        self.rules.is_some() || !self.api.is_empty()
    }

    pub(crate) fn classes(&self) -> Vec<&'static str> {
        if self.is_gateway() {
            return vec![GATEWAY];
        }
        let all = ["nginx", "weft"];
        assert!(self.class.as_deref().is_none_or(|class| all.contains(&class)), "{}", self.name);
        all.into_iter()
            .filter(|class| self.class.as_deref().is_none_or(|own| own == *class))
            .collect()
    }

    /// Returns each Ingress of the row with its name.
    pub(crate) fn ingresses(&self) -> impl Iterator<Item = (String, &Self)> {
        let others = self.others.iter().enumerate().map(|(ix, row)| (format!("other-{ix}"), row));
        std::iter::once(("main".to_owned(), self)).chain(others).filter(|_| !self.is_gateway())
    }

    /// Returns the name, value and expected status of each annotation.
    pub(crate) fn all_annotations(&self) -> impl Iterator<Item = (&str, &str, &'static str)> {
        let groups = [
            (&self.annotations, "supported"),
            (&self.without_effect, "without effect"),
            (&self.rejected, "rejected"),
        ];
        groups.into_iter().flat_map(|(group, status)| {
            group.iter().map(move |(name, value)| (name.as_str(), value.as_str(), status))
        })
    }
}

pub(crate) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ingress/tables")
}

pub(crate) fn load(name: &str) -> Vec<Table> {
    let text = fs::read_to_string(directory().join(format!("{name}.yaml"))).unwrap();
    serde_saphyr::from_multiple(&text).unwrap_or_else(|error| panic!("{name}.yaml: {error}"))
}
