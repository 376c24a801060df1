//! Translation of ingress-nginx's annotations into a [`Policy`] and the settings of a host.

pub(super) mod access;
mod balance;
mod cors;
pub(super) mod host;
pub(super) mod upstream;

use std::sync::Arc;

use http::StatusCode;
use objects::cluster::ObjectName;
use objects::cluster::parse::ingress::Ingress;

use self::host::HostWishes;
use self::upstream::TlsWishes;
use super::class::Flavor;
use super::protections::Ignored;
use super::reader::{Defaults, Finding, Reader};
use super::snippet::{self, Context, Overrides};
use super::{known, values};
use crate::routing::class::Class;
use crate::routing::policy::{
    Canary, ErrorPages, HttpsRedirect, Policy, Redirects, Replaced, Replacement, Rewrite,
};
use crate::routing::snippet::Block;

/// The default body limits of the two kinds of class, in bytes.
const NGINX_BODY_MAX: u64 = 1 << 20;
const WEFT_BODY_MAX: u64 = 1 << 30;

const NO_CONSENT: &str = "snippets need the flag --allow-snippets";

/// What the annotations of a class's Ingresses are read with.
#[derive(Debug)]
pub(super) struct Dialect {
    pub(super) class: Arc<Class>,
    pub(super) defaults: Defaults,
    /// The variables that the ConfigMap's snippets set.
    pub(super) variables: Vec<String>,
    pub(super) allows_snippets: bool,
    /// Whether an annotation may name an object in another namespace.
    pub(super) crosses_namespaces: bool,
    /// Whether `proxy-ssl-secret` covers all Ingresses of a host.
    pub(super) shares_backend_tls: bool,
    /// Whether requests with any method are retried.
    pub(super) repeats_any_method: bool,
    /// The headers that `custom-headers` may set. `None` allows all.
    pub(super) custom_headers: Option<Vec<String>>,
}

/// The object whose annotations are read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) id: &'a ObjectName,
    pub(super) dialect: &'a Dialect,
    /// Whether all its requests have a host that it names exactly.
    pub(super) has_exact_hosts: bool,
}

impl Subject<'_> {
    fn reference(&self, text: &str) -> Result<ObjectName, String> {
        let id = values::object_name(text, &self.id.namespace)?;
        if id.namespace != self.id.namespace && !self.dialect.crosses_namespaces {
            return Err("the object must be in the namespace of the Ingress".into());
        }
        Ok(id)
    }

    /// Reads a snippet that an Ingress brings.
    fn snippet(
        &self,
        reader: &mut Reader<'_>,
        place: (&str, Context),
        into: (&mut Block, &mut Overrides),
    ) -> bool {
        let (name, _) = place;
        if !self.dialect.allows_snippets && reader.has(name) {
            reader.reject(name, NO_CONSENT);
            return false;
        }
        snippet::read(reader, place, into)
    }
}

/// The meaning of an Ingress's annotations.
#[derive(Debug)]
pub(super) struct Annotated {
    pub(super) policy: Arc<Policy>,
    pub(super) uses_regex: bool,
    pub(super) uses_cluster_ip: bool,
    pub(super) wishes: Option<Box<Wishes>>,
    pub(super) role: Role,
    pub(super) findings: Vec<Finding>,
}

/// What depends on other objects or on the other Ingresses of a host. Most Ingresses have none.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    pub(super) host: HostWishes,
    pub(super) auth: access::AuthWishes,
    pub(super) backend_tls: Option<TlsWishes>,
    /// The Service for error pages, and for requests to a backend without endpoints.
    pub(super) default_backend: Option<ObjectName>,
    /// The ConfigMap with headers for responses.
    pub(super) custom_headers: Option<ObjectName>,
}

impl Wishes {
    /// Returns the objects that they name.
    pub(super) fn references(&self) -> impl Iterator<Item = &ObjectName> {
        let Self { host, auth, backend_tls, default_backend, custom_headers } = self;
        let secrets = [
            host.client_auth.as_ref().map(|(_, secret)| secret),
            auth.users.as_ref().map(|(secret, _)| secret),
            auth.authorities.as_ref(),
            backend_tls.as_ref().and_then(|tls| tls.secret.as_ref()),
        ];
        let others = [
            auth.service.as_ref(),
            auth.headers.as_ref(),
            default_backend.as_ref(),
            custom_headers.as_ref(),
        ];
        secrets.into_iter().chain(others).flatten()
    }
}

#[derive(Debug)]
pub(super) enum Role {
    Main,
    /// An alternative backend for the routes of another Ingress. `None` if it is invalid.
    Canary(Option<Arc<Canary>>),
}

pub(super) fn read(
    ingress: &Ingress,
    flavor: Flavor,
    dialect: &Dialect,
    ignored: &Ignored,
) -> Annotated {
    let paths = ingress.rules.iter().flat_map(|rule| &rule.paths).map(|path| &path.path);
    let texts = ingress.annotations.iter().map(|(_, value)| value).chain(paths);
    let variables: Vec<String> = texts
        .flat_map(|text| values::variables_in(text))
        .chain(dialect.variables.clone())
        .collect();
    let closes =
        if flavor.is_nginx() { known::closes_nginx_routes } else { known::closes_weft_routes };
    let mut reader = Reader::new(&dialect.defaults, &variables, closes);
    reader.add_annotations(ingress, flavor.is_nginx(), flavor != Flavor::Nginx);
    if !flavor.is_nginx() {
        reader.reject_foreign(ingress, ignored);
    }

    let is_canary = reader.flag("canary");
    let canary = reader.feature(is_canary == Some(true), "canary is not true", balance::canary);
    let is_main = !is_canary.unwrap_or_else(|| !flavor.is_nginx() && reader.has("canary"));
    let uses_cluster_ip = reader.is_on("service-upstream");
    let is_exact = |host: &str| !host.is_empty() && !host.starts_with('*');
    let has_exact_hosts =
        !ingress.rules.is_empty() && ingress.rules.iter().all(|rule| is_exact(&rule.host));
    let read = |reader: &mut Reader<'_>| {
        settings(reader, Subject { id: &ingress.id, dialect, has_exact_hosts })
    };
    let annotated = reader.feature(is_main, "a canary uses the settings of the main Ingress", read);
    let annotated = annotated.unwrap_or_else(|| read(&mut reader.only_defaults()));
    let role = if is_main { Role::Main } else { Role::Canary(canary.map(Arc::new)) };
    Annotated { role, uses_cluster_ip, findings: reader.finish(), ..annotated }
}

/// Reads everything but the role of the object.
pub(super) fn settings(reader: &mut Reader<'_>, mut subject: Subject<'_>) -> Annotated {
    let class = &subject.dialect.class;
    let (mut block, mut overrides) = (Block::default(), Overrides::default());
    let has_snippet = subject.snippet(
        reader,
        ("configuration-snippet", Context::Route),
        (&mut block, &mut overrides),
    ) | snippet::read(
        &mut reader.only_defaults(),
        ("location-snippet", Context::Route),
        (&mut block, &mut overrides),
    );
    let host = host::read(reader, subject);
    subject.has_exact_hosts &= !host.aliases.iter().any(|alias| alias.starts_with('*'));
    let (mut access, auth) = access::read(reader, subject);
    access.rules.append(&mut block.rules);
    access.satisfy_any = overrides.satisfy_any.unwrap_or(access.satisfy_any);
    let rewrite = rewrite(reader);
    let wishes = Wishes {
        backend_tls: upstream::tls(reader, subject, &overrides),
        default_backend: reader.get("default-backend", |text| subject.reference(text)),
        // With a list of allowed headers, no other data of a foreign ConfigMap can leak.
        custom_headers: reader.get("custom-headers", |text| match subject.dialect.custom_headers {
            Some(_) => values::object_name(text, &subject.id.namespace),
            None => subject.reference(text),
        }),
        host,
        auth,
    };
    let statuses =
        |text| values::list(text, |entry| Ok(values::status(entry, 300..=599)?.as_u16()));
    let default_body_max = if class.is_nginx { NGINX_BODY_MAX } else { WEFT_BODY_MAX };
    let body_max = reader.get("proxy-body-size", values::size).unwrap_or(default_body_max);
    let is_cors = reader.is_on("enable-cors");
    let policy = Policy {
        name: subject.id.to_string().into(),
        class: Arc::clone(class),
        redirects: redirects(reader, class.is_nginx),
        access,
        cors: reader.feature(is_cors, "enable-cors is not true", cors::read).map(Box::new),
        snippet: has_snippet.then(|| Box::new(block)),
        balance: balance::read(reader, class.is_nginx),
        upstream: upstream::read(reader, subject, &overrides, wishes.host.is_passthrough),
        body_max: overrides.body_max.unwrap_or(body_max),
        replacements: replacements(reader).into_iter().chain(overrides.replacements).collect(),
        error_pages: ErrorPages {
            statuses: reader.get("custom-http-errors", statuses).unwrap_or_default(),
            spares_backend: reader.is_on("disable-proxy-intercept-errors"),
        },
        is_logged: reader.flag("enable-access-log").unwrap_or(true),
        responses: Default::default(),
        rewrite,
    };
    let has_wishes = wishes.references().next().is_some()
        || wishes.backend_tls.is_some()
        || wishes.host.are_any();
    Annotated {
        policy: Arc::new(policy),
        uses_regex: reader.is_on("use-regex"),
        uses_cluster_ip: reader.is_on("service-upstream"),
        wishes: has_wishes.then(|| Box::new(wishes)),
        role: Role::Main,
        findings: Vec::new(),
    }
}

fn rewrite(reader: &mut Reader<'_>) -> Option<Box<Rewrite>> {
    let variables = reader.variables;
    let (text, target) = reader
        .get("rewrite-target", |text| Ok((text.to_owned(), values::url(text, variables)?)))?;
    let is_prefix = reader.is_legacy("rewrite-target") && !target.has_captures();
    Some(Box::new(Rewrite { text, target, is_prefix }))
}

fn redirects(reader: &mut Reader<'_>, is_nginx: bool) -> Redirects {
    let https = match (reader.is_on("force-ssl-redirect"), reader.flag("ssl-redirect")) {
        (true, _) => HttpsRedirect::Always,
        (false, Some(true)) => HttpsRedirect::WithTls,
        (false, Some(false)) => HttpsRedirect::Never,
        (false, None) if is_nginx => HttpsRedirect::WithTls,
        (false, None) => HttpsRedirect::ForLogin,
    };
    let variables = reader.variables;
    let mut read = |name: &str, default| {
        let target = reader.get(name, |text| values::location(text, variables));
        let code =
            |reader: &mut Reader<'_>| reader.get(&format!("{name}-code"), values::redirect_status);
        let code = reader.feature(target.is_some(), "there is no such redirect", code);
        Some((code?.unwrap_or(default), target?))
    };
    let permanent = read("permanent-redirect", StatusCode::MOVED_PERMANENTLY);
    Redirects {
        https,
        fixed: read("temporal-redirect", StatusCode::FOUND).or(permanent),
        keeps_final_slash: reader.flag("preserve-trailing-slash").unwrap_or(!is_nginx),
        are_relative: reader.flag("relative-redirects").unwrap_or(!is_nginx),
    }
}

fn replacements(reader: &mut Reader<'_>) -> Vec<Replacement> {
    let (variables, mut all) = (reader.variables, Vec::new());
    let unquoted = |text: &'_ str| text.trim_matches(['"', '\'']).to_owned();
    let from = reader.get("proxy-redirect-from", values::header_text);
    let from = from.as_deref().filter(|from| !matches!(*from, "off" | "default"));
    let location =
        reader.feature(from.is_some(), "proxy-redirect-from has no text to replace", |reader| {
            reader.get("proxy-redirect-to", |to| {
                let texts = (&*unquoted(from.unwrap_or_default()), &*unquoted(to));
                (to != "off")
                    .then(|| values::replacement(Replaced::Location, texts, variables))
                    .transpose()
            })
        });
    all.extend(location.flatten().flatten());
    for (name, subject) in [
        ("proxy-cookie-domain", Replaced::CookieDomain),
        ("proxy-cookie-path", Replaced::CookiePath),
    ] {
        let replacement = reader.get(name, |text| match text.split_once(char::is_whitespace) {
            Some((from, to)) => {
                values::replacement(subject, (&unquoted(from), &unquoted(to.trim())), variables)
                    .map(Some)
            }
            None if text == "off" => Ok(None),
            None => Err("expected off, or the old and the new value".into()),
        });
        all.extend(replacement.flatten());
    }
    all
}
