//! The annotations that apply to all paths of a host, including those of other Ingresses.

use std::sync::Arc;

use objects::cluster::{ObjectName, names};

use super::Subject;
use crate::routing::access::{ClientAuth, Demand};
use crate::routing::pattern::Pattern;
use crate::routing::snippet::Block;
use crate::routing::template::Template;
use crate::routing::tls::Handshake;
use crate::translate::reader::Reader;
use crate::translate::snippet::{Context, Overrides};
use crate::translate::values::{self, choice, number};

#[derive(Debug, Default)]
pub(crate) struct HostWishes {
    pub(crate) app_root: Option<Template>,
    pub(crate) aliases: Vec<Arc<str>>,
    /// Whether the host's name with or without `www.` redirects to it.
    pub(crate) redirects_www: bool,
    /// With the Secret that has the authorities.
    pub(crate) client_auth: Option<(Arc<ClientAuth>, ObjectName)>,
    pub(crate) snippet: Option<Arc<Block>>,
    pub(crate) is_passthrough: bool,
    pub(crate) handshake: Option<Handshake>,
}

impl HostWishes {
    /// Whether there is any apart from further names.
    pub(crate) fn has_settings(&self) -> bool {
        self.app_root.is_some()
            || self.client_auth.is_some()
            || self.snippet.is_some()
            || self.is_passthrough
            || self.handshake.is_some()
    }

    pub(super) fn are_any(&self) -> bool {
        self.has_settings() || self.redirects_www || !self.aliases.is_empty()
    }
}

pub(super) fn read(reader: &mut Reader<'_>, subject: Subject<'_>) -> HostWishes {
    let (variables, mut block) = (reader.variables, Block::default());
    let place = ("server-snippet", Context::Server);
    let has_snippet = reader.has("server-snippet")
        && subject.snippet(reader, place, (&mut block, &mut Overrides::default()));
    if !reader.has("server-snippet") {
        reader.ignore("server-snippet", "it is empty");
    }
    let app_root = reader.get("app-root", |text| match text {
        "/" => Ok(None),
        _ if text.starts_with('/') => values::url(text, variables).map(Some),
        _ => Err("expected an absolute path".into()),
    });
    if matches!(app_root, Some(None)) {
        reader.ignore("app-root", "a redirect from / to / would never end");
    }
    let aliases = |text: &str| values::list(&text.replace(char::is_whitespace, ","), alias);
    HostWishes {
        app_root: app_root.flatten(),
        aliases: reader.get("server-alias", aliases).unwrap_or_default(),
        redirects_www: reader.is_on("from-to-www-redirect"),
        client_auth: client_auth(reader, subject),
        snippet: has_snippet.then(|| Arc::new(block)),
        is_passthrough: reader.is_on("ssl-passthrough"),
        handshake: handshake(reader, &subject.dialect.class.handshake),
    }
}

fn alias(text: &str) -> Result<Arc<str>, String> {
    let name = text.to_ascii_lowercase();
    if name.starts_with('~') {
        return Err("regular expressions are not available; use names or wildcards".into());
    }
    names::dns1123_subdomain(name.strip_prefix("*.").unwrap_or(&name)).map(|()| name.into())
}

/// Reads the cipher settings. Returns `None` if there are none.
pub(crate) fn handshake(reader: &mut Reader<'_>, base: &Handshake) -> Option<Handshake> {
    let mut handshake = base.clone();
    handshake.versions.ciphers =
        reader.get("ssl-ciphers", values::ciphers).or(handshake.versions.ciphers);
    let prefers_own = reader.flag("ssl-prefer-server-ciphers");
    handshake.follows_client_order =
        prefers_own.map_or(base.follows_client_order, |prefers_own| !prefers_own);
    (handshake != *base).then_some(handshake)
}

fn client_auth(
    reader: &mut Reader<'_>,
    subject: Subject<'_>,
) -> Option<(Arc<ClientAuth>, ObjectName)> {
    const DEMANDS: [(&str, Demand); 4] = [
        ("on", Demand::Required),
        ("off", Demand::Off),
        ("optional", Demand::Optional),
        ("optional_no_ca", Demand::Any),
    ];
    let variables = reader.variables;
    let secret = reader.get("auth-tls-secret", |text| subject.reference(text));
    let auth =
        reader.feature(reader.has("auth-tls-secret"), "there is no auth-tls-secret", |reader| {
            ClientAuth {
                demand: reader
                    .get("auth-tls-verify-client", |text| choice(text, &DEMANDS))
                    .unwrap_or(Demand::Required),
                depth: reader
                    .get("auth-tls-verify-depth", |text| number(text, 0..=100))
                    .unwrap_or(1)
                    .max(1) as usize,
                subject: reader.get("auth-tls-match-cn", |text| {
                    Pattern::new(text.trim_matches(['"', '\'']), false)
                }),
                error_page: reader
                    .get("auth-tls-error-page", |text| values::location(text, variables)),
                passes_certificate: reader.is_on("auth-tls-pass-certificate-to-upstream"),
            }
        });
    auth.map(Arc::new).zip(secret)
}
