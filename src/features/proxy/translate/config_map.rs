//! The settings of the two kinds of class: from the proxy's flags, and from ingress-nginx's ConfigMap.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use ipnetwork::IpNetwork;
use objects::cluster::ObjectName;
use objects::cluster::parse::config_map::ConfigMap;

use super::annotations::{self, Dialect, Subject};
use super::known::{self, Support};
use super::options::Options;
use super::reader::{Defaults, Finding, Reader};
use super::snippet::{self, Context, Overrides};
use super::values;
use crate::message::fields::is_hop_by_hop;
use crate::routing::class::{Blocked, Class, Compression, Forwarding};
use crate::routing::pattern::Pattern;
use crate::routing::snippet::{Block, Edit};
use crate::routing::template::Template;
use crate::routing::tls::Handshake;

/// The ConfigMap of ingress-nginx's own manifests and Helm chart.
pub const USUAL_NAME: (&str, &str) = ("ingress-nginx", "ingress-nginx-controller");

/// The keys that name ConfigMaps with headers for requests and for responses.
const HEADER_KEYS: [&str; 2] = ["proxy-set-headers", "add-headers"];

const ACME: &str = "/.well-known/acme-challenge";

/// The media types that ingress-nginx compresses by default, apart from HTML.
const COMPRESSED: &str = "application/atom+xml application/javascript application/json \
    application/rss+xml application/vnd.ms-fontobject application/x-font-ttf application/x-javascript \
    application/x-web-app-manifest+json application/xhtml+xml application/xml font/opentype \
    image/svg+xml image/x-icon text/css text/javascript text/plain text/x-component";

/// All ConfigMaps. `None` stands for one that is invalid or too large.
pub(crate) type ConfigMaps = BTreeMap<ObjectName, Option<Arc<ConfigMap>>>;

/// The ConfigMaps that the classes of ingress-nginx depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Inputs {
    /// The controller's ConfigMap, or why it cannot be used.
    main: Option<(ObjectName, Result<Arc<ConfigMap>, &'static str>)>,
    /// Those that [`HEADER_KEYS`] name.
    headers: [Option<Arc<ConfigMap>>; 2],
    /// The others that look like the controller's.
    pub(super) unused: Vec<ObjectName>,
}

impl Inputs {
    pub(super) fn find(all: &ConfigMaps, options: &Options) -> Self {
        let is_candidate = |id: &&ObjectName| {
            id.name.ends_with(USUAL_NAME.1) || &*id.name == "nginx-configuration"
        };
        let mut candidates: Vec<ObjectName> = all.keys().filter(is_candidate).cloned().collect();
        // In a cluster, a tenant could give such a name to a ConfigMap of its own.
        let is_trusted =
            |id: &ObjectName| !options.is_cluster || (&*id.namespace, &*id.name) == USUAL_NAME;
        let id = match (&options.config_map, candidates.iter().position(is_trusted)) {
            _ if !options.serves_nginx => return Self::default(),
            (Some(named), _) => {
                candidates.clear();
                named.clone()
            }
            (None, Some(ix)) => candidates.remove(ix),
            (None, None) => return Self { unused: candidates, ..Self::default() },
        };
        let main = all
            .get(&id)
            .ok_or("does not exist")
            .and_then(|found| found.clone().ok_or("is invalid"));
        let headers = HEADER_KEYS.map(|key| {
            let name = main.as_ref().ok()?.data.get(key)?;
            all.get(&values::object_name(name.trim(), &id.namespace).ok()?)?.clone()
        });
        Self { main: Some((id, main)), headers, unused: candidates }
    }

    pub(super) fn name(&self) -> Option<&ObjectName> {
        self.main.as_ref().map(|(id, _)| id)
    }
}

/// What the ConfigMap means.
#[derive(Debug)]
pub(super) struct Globals {
    pub(super) dialect: Arc<Dialect>,
    pub(super) findings: Vec<Finding>,
    /// Why there are no findings although there should be a ConfigMap.
    pub(super) error: Option<String>,
    pub(super) rejects_unknown_names: bool,
    pub(super) proxy_protocol: Option<Vec<IpNetwork>>,
}

/// Returns the dialect of the class `weft`.
pub(super) fn weft_dialect(options: &Options) -> Dialect {
    let class = Class {
        is_nginx: false,
        forwarding: Forwarding {
            trusted: options.trusted.clone(),
            header: "X-Forwarded-For".into(),
            ..Forwarding::default()
        },
        blocked: Blocked::default(),
        block: Block::default(),
        hsts: None,
        redirect_status: StatusCode::PERMANENT_REDIRECT,
        limit_statuses: [StatusCode::TOO_MANY_REQUESTS; 2],
        without_auth: Vec::new(),
        without_https: Vec::new(),
        name_characters: None,
        keeps_server_header: true,
        adds_request_id: true,
        adds_original_uri: false,
        compression: options
            .compresses
            .then(|| compression(&mut Reader::new(&Defaults::new(), &[], |_| false))),
        handshake: Handshake::default(),
    };
    Dialect {
        class: Arc::new(class),
        defaults: Defaults::new(),
        variables: Vec::new(),
        allows_snippets: options.allows_snippets,
        crosses_namespaces: false,
        shares_backend_tls: false,
        repeats_any_method: false,
        custom_headers: None,
    }
}

pub(super) fn read(inputs: &Inputs, options: &Options) -> Globals {
    let (id, main) = inputs.main.clone().unzip();
    let (main, problem) =
        main.transpose().map_or_else(|why| (None, Some(why)), |main| (main, None));
    let error = id.as_ref().zip(problem).map(|(id, why)| format!("ConfigMap {id} {why}"));
    let data = || main.iter().flat_map(|main| &main.data);
    let variables: Vec<String> =
        data().flat_map(|(_, value)| values::variables_in(value)).collect();
    let none = Defaults::new();
    let mut reader = Reader::new(&none, &variables, known::closes_class);
    let mut inherited = Reader::new(&none, &variables, known::closes_class);
    let mut defaults = Defaults::new();
    for (key, value) in data() {
        let unread = known::key(key, value.trim())
            .unwrap_or((Support::WithoutEffect, "ingress-nginx has no such key"));
        let is_inherited = known::is_in(known::INHERITED, key);
        if is_inherited { &mut inherited } else { &mut reader }.offer((key, key), value, unread);
        if (is_inherited || known::is_in("global-auth-* location-snippet", key))
            && !value.trim().is_empty()
        {
            defaults.insert(key.to_string(), value.trim().to_owned());
        }
    }

    // The keys that stand in for annotations are read once here, to find the invalid ones.
    let (id, plain) = (id.unwrap_or_else(|| ObjectName::new("", "")), weft_dialect(options));
    let subject = Subject { id: &id, dialect: &plain, has_exact_hosts: true };
    annotations::settings(&mut inherited, subject);
    annotations::access::external_auth(&mut reader, subject, "global-");
    snippet::read(
        &mut reader,
        ("location-snippet", Context::Route),
        (&mut Block::default(), &mut Overrides::default()),
    );

    let (forwarding, proxy_protocol) = forwarding(&mut reader, options);
    let mut class = class(&mut reader, options, (forwarding, &inputs.headers));
    let allows_snippets = reader.is_on("allow-snippet-annotations") || options.allows_snippets;
    let crosses_namespaces = reader.is_on("allow-cross-namespace-resources");
    let shares_backend_tls = !reader.is_on("proxy-ssl-location-only");
    let repeats_any_method = reader.is_on("retry-non-idempotent");
    let custom_headers =
        reader.get("global-allowed-response-headers", |text| values::list(text, values::token));
    let rejects_unknown_names = reader.is_on("ssl-reject-handshake");
    let mut findings = [reader.finish(), inherited.finish()].concat();
    findings.sort_by(|a, b| a.annotation.cmp(&b.annotation));
    let blocking = findings.iter().find(|finding| finding.blocks);
    let blocking = blocking
        .map(|finding| format!("ConfigMap {id}: {}: {}", finding.annotation, finding.reason));
    class.block.fault = error.clone().or(blocking).map(Arc::from);
    let dialect = Arc::new(Dialect {
        class: Arc::new(class),
        defaults,
        variables,
        allows_snippets,
        crosses_namespaces,
        shares_backend_tls,
        repeats_any_method,
        custom_headers,
    });
    Globals { dialect, findings, error, rejects_unknown_names, proxy_protocol }
}

fn class(
    reader: &mut Reader<'_>,
    options: &Options,
    (forwarding, headers): (Forwarding, &[Option<Arc<ConfigMap>>; 2]),
) -> Class {
    let mut paths = |key| {
        reader
            .get(key, |text| values::list(text, values::header_text))
            .unwrap_or_else(|| vec![ACME.into()])
    };
    let (without_auth, without_https) =
        (paths("no-auth-locations"), paths("no-tls-redirect-locations"));
    let mut status = |key| {
        reader
            .get(key, |text| values::status(text, 400..=599))
            .unwrap_or(StatusCode::SERVICE_UNAVAILABLE)
    };
    let limit_statuses = [status("limit-req-status-code"), status("limit-conn-status-code")];
    let has_underscores = reader.is_on("enable-underscores-in-headers");
    let checks_names = reader.flag("ignore-invalid-headers").unwrap_or(true);
    let uses_brotli = reader.is_on("enable-brotli");
    if uses_brotli {
        reader.accept("enable-brotli", "responses are compressed with gzip instead");
    }
    let compresses = reader.is_on("use-gzip") || uses_brotli || options.compresses;
    let has_hsts = reader.flag("hsts").unwrap_or(true);
    let (has_tls12, has_tls13) =
        reader.get("ssl-protocols", values::tls_versions).unwrap_or((true, true));
    let mut handshake =
        Handshake { lacks_http2: reader.flag("use-http2") == Some(false), ..Handshake::default() };
    (handshake.versions.has_tls12, handshake.versions.has_tls13) = (has_tls12, has_tls13);
    Class {
        is_nginx: true,
        forwarding,
        blocked: blocked(reader),
        block: block(reader, headers),
        hsts: reader.feature(has_hsts, "hsts is false", hsts),
        redirect_status: reader
            .get("http-redirect-code", values::redirect_status)
            .unwrap_or(StatusCode::PERMANENT_REDIRECT),
        limit_statuses,
        without_auth,
        without_https,
        name_characters: checks_names.then_some(if has_underscores { b"_" } else { b"" }),
        keeps_server_header: reader.is_on("allow-backend-server-header"),
        adds_request_id: reader.flag("generate-request-id").unwrap_or(true),
        adds_original_uri: reader.is_on("proxy-add-original-uri-header"),
        compression: reader.feature(compresses, "use-gzip is not true", compression),
        handshake: annotations::host::handshake(reader, &handshake).unwrap_or(handshake),
    }
}

/// Also returns the senders of the PROXY protocol, if that is on.
fn forwarding(reader: &mut Reader<'_>, options: &Options) -> (Forwarding, Option<Vec<IpNetwork>>) {
    let believes_all = reader.is_on("use-forwarded-headers");
    let mut has_proxy_protocol = reader.is_on("use-proxy-protocol");
    // A ConfigMap that was merely found must not change the listeners, which all classes share.
    if has_proxy_protocol && options.config_map.is_none() {
        reader.reject(
            "use-proxy-protocol",
            "name this ConfigMap with --configmap, or pass --proxy-protocol",
        );
        has_proxy_protocol = false;
    }
    let reads_header = believes_all || (reader.is_on("enable-real-ip") && !has_proxy_protocol);
    reader.flag("enable-real-ip");
    let proxies = reader.feature(
        reads_header || has_proxy_protocol,
        "no forwarding header is believed",
        |reader| {
            let all = || values::ranges("0.0.0.0/0").unwrap_or_default();
            reader
                .get("proxy-real-ip-cidr", values::ranges)
                .or_else(|| (!reader.has("proxy-real-ip-cidr")).then(all))
        },
    );
    let proxies = proxies.flatten().unwrap_or_default();
    let is_full = |reader: &mut Reader<'_>| reader.is_on("compute-full-forwarded-for");
    let forwarding = Forwarding {
        trusted: options.trusted.clone(),
        real_ip_from: if reads_header { proxies.clone() } else { Vec::new() },
        header: reader
            .get("forwarded-for-header", values::token)
            .unwrap_or_else(|| "X-Forwarded-For".into()),
        believes_all,
        passes_chain: reader
            .feature(believes_all, "use-forwarded-headers is not true", is_full)
            .unwrap_or(false),
    };
    (forwarding, has_proxy_protocol.then_some(proxies))
}

fn blocked(reader: &mut Reader<'_>) -> Blocked {
    let mut headers = Vec::new();
    for (key, header) in [("block-user-agents", "user-agent"), ("block-referers", "referer")] {
        let patterns = reader.get(key, |text| values::list(text, map_key));
        headers.extend(patterns.into_iter().flatten().map(|pattern| (header, pattern)));
    }
    Blocked { ranges: reader.get("block-cidrs", values::ranges).unwrap_or_default(), headers }
}

/// Parses a key of nginx's `map`: a pattern after `~` or `~*`, or else a whole value in any case.
fn map_key(text: &str) -> Result<Pattern, String> {
    let text = text.trim_matches(['"', '\'']);
    match text.strip_prefix('~') {
        Some(pattern) => Pattern::new(pattern.trim_start_matches('*'), pattern.starts_with('*')),
        None => Pattern::new(&format!("^{}$", fancy_regex::escape(text)), true),
    }
}

/// Returns the directives that apply to every host.
fn block(reader: &mut Reader<'_>, maps: &[Option<Arc<ConfigMap>>; 2]) -> Block {
    let (mut block, variables) = (Block::default(), reader.variables);
    let [request, response] = [0, 1].map(|ix| {
        let found = reader.get(HEADER_KEYS[ix], |_| {
            maps[ix].as_ref().ok_or_else(|| "that ConfigMap does not exist or is invalid".into())
        });
        let edits = found
            .into_iter()
            .flat_map(|map| header_edits(map, |value| Template::parse(value, variables)));
        edits
            .filter_map(|edit| edit.map_err(|why| reader.reject(HEADER_KEYS[ix], &why)).ok())
            .collect()
    });
    (block.edits.request, block.edits.set) = (request, response);
    block.edits.hidden =
        reader.get("hide-headers", |text| values::list(text, values::token)).unwrap_or_default();
    block.edits.default_type = reader.get("default-type", values::header_text);
    for place in [("http-snippet", Context::Http), ("server-snippet", Context::Server)] {
        snippet::read(reader, place, (&mut block, &mut Overrides::default()));
    }
    block
}

/// Reads a ConfigMap whose keys are header names.
pub(super) fn header_edits(
    map: &ConfigMap,
    value: impl Fn(&str) -> Result<Template, String>,
) -> impl Iterator<Item = Result<Edit, String>> {
    map.data.iter().filter(|(name, _)| !is_hop_by_hop(name.as_bytes())).map(move |(name, text)| {
        let edit =
            || Ok(Edit::new(&values::token(name)?, value(&values::header_text(text.trim())?)?));
        edit().map_err(|why: String| format!("header {name} in ConfigMap {}: {why}", map.id))
    })
}

fn hsts(reader: &mut Reader<'_>) -> String {
    let age_s = reader.get("hsts-max-age", values::count).unwrap_or(31_536_000);
    let subdomains = if reader.flag("hsts-include-subdomains") == Some(false) {
        ""
    } else {
        "; includeSubDomains"
    };
    let preload = if reader.is_on("hsts-preload") { "; preload" } else { "" };
    format!("max-age={age_s}{subdomains}{preload}")
}

fn compression(reader: &mut Reader<'_>) -> Compression {
    let types =
        reader.text("gzip-types").unwrap_or(COMPRESSED).split_whitespace().chain(["text/html"]);
    Compression {
        types: types.map(str::to_owned).collect(),
        level: reader.get("gzip-level", |text| values::number(text, 1..=9)).unwrap_or(1),
        len_min: reader.get("gzip-min-length", values::count).unwrap_or(256).into(),
    }
}
