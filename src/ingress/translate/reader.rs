//! Typed access to annotations, which records what became of each one.

use std::collections::BTreeMap;
use std::fmt;

use conf::cluster::parse::ingress::Ingress;
use serde::{Deserialize, Serialize};

const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// The prefix that ingress-nginx used before release 0.9.
const LEGACY_PREFIX: &str = "ingress.kubernetes.io/";

pub(super) const CLASS: &str = "kubernetes.io/ingress.class";

/// Maximum length of a value in bytes.
const VALUE_MAX: usize = 64 << 10;

/// Starts of the names that only tune nginx.
const TUNING: [&str; 22] = [
    "affinity-canary-behavior",
    "affinity-mode",
    "auth-cache-",
    "auth-keepalive",
    "client-body-buffer-size",
    "connection-proxy-header",
    "enable-access-log",
    "enable-global-auth",
    "enable-rewrite-log",
    "http2-push-preload",
    "load-balance",
    "preserve-trailing-slash",
    "proxy-buffer",
    "proxy-busy-buffers-size",
    "proxy-http-version",
    "proxy-max-temp-file-size",
    "proxy-next-upstream",
    "proxy-request-buffering",
    "service-upstream",
    "session-cookie-change-on-failure",
    "ssl-ciphers",
    "ssl-prefer-server-ciphers",
];

/// Parts of the names without which a route could be exposed or misdirected.
const CRITICAL: [&str; 15] = [
    "allow",
    "auth",
    "backend-protocol",
    "deny",
    "limit-",
    "list",
    "modsecurity",
    "owasp",
    "-redirect",
    "regex",
    "rewrite",
    "satisfy",
    "snippet",
    "ssl-",
    "upstream-vhost",
];

/// Starts of the names that resemble those but are harmless to leave out.
const HARMLESS: [&str; 4] = ["cors-", "from-to-www-", "limit-rate", "proxy-redirect-"];

/// What Weft does with an annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Support {
    #[serde(rename = "supported")]
    Supported,
    #[serde(rename = "without effect")]
    WithoutEffect,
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

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) annotation: String,
    pub(crate) status: Support,
    pub(crate) reason: String,
    /// Whether the Ingress's routes return 503 because of it.
    pub(crate) blocks: bool,
}

/// Whether the Ingress has annotations for ingress-nginx.
pub(super) fn has_nginx_annotations(ingress: &Ingress) -> bool {
    ingress
        .annotations
        .iter()
        .any(|(key, _)| key.starts_with(PREFIX) || key.starts_with(LEGACY_PREFIX))
}

#[derive(Default)]
pub(super) struct Reader<'a> {
    /// The index and value of each annotation for ingress-nginx, by its name without the prefix.
    named: BTreeMap<&'a str, (usize, &'a str)>,
    findings: Vec<Finding>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(ingress: &'a Ingress) -> Self {
        let mut reader = Self { named: BTreeMap::new(), findings: Vec::new() };
        for (key, _) in &ingress.annotations {
            let (status, reason) = match &**key {
                CLASS => (Support::Supported, ""),
                _ if key.starts_with(LEGACY_PREFIX) => {
                    (Support::WithoutEffect, "the current name overrides it")
                }
                _ => (Support::WithoutEffect, "it is for another program"),
            };
            reader.findings.push(Finding {
                annotation: key.to_string(),
                status,
                reason: reason.into(),
                blocks: false,
            });
        }
        for prefix in [LEGACY_PREFIX, PREFIX] {
            let annotations = ingress.annotations.iter().enumerate();
            reader.named.extend(annotations.filter_map(|(ix, (key, value))| {
                Some((key.strip_prefix(prefix)?, (ix, value.trim())))
            }));
        }
        // Until an annotation is read, assume that Weft does not implement it.
        for (name, (_, value)) in reader.named.clone() {
            match value {
                _ if TUNING.iter().any(|start| name.starts_with(start)) => {
                    reader.ignore(name, "it only tunes nginx");
                }
                "false" | "off" => reader.ignore(name, "the feature is off"),
                _ if name.contains("snippet") => {
                    reader.reject(name, "Weft cannot run nginx configuration");
                }
                _ => reader.reject(name, "Weft does not implement it"),
            }
        }
        reader
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.named.contains_key(name)
    }

    pub(super) fn is_legacy(&self, name: &str) -> bool {
        self.named
            .get(name)
            .is_some_and(|(ix, _)| self.findings[*ix].annotation.starts_with(LEGACY_PREFIX))
    }

    /// Parses an annotation. Returns `None` if it is absent or invalid.
    pub(super) fn get<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, String>,
    ) -> Option<T> {
        let (_, value) = *self.named.get(name)?;
        let parsed = if value.len() > VALUE_MAX {
            Err(format!("longer than {VALUE_MAX} bytes"))
        } else {
            parse(value)
        };
        match &parsed {
            Ok(_) if self.is_legacy(name) => {
                self.set(name, Support::Supported, "deprecated prefix");
            }
            Ok(_) => self.set(name, Support::Supported, ""),
            Err(why) => self.reject(name, why),
        }
        parsed.ok()
    }

    /// Reads the annotations of a feature. If it is off, they are recorded as having no effect.
    pub(super) fn feature<T>(
        &mut self,
        is_on: bool,
        reason: &str,
        read: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        if is_on {
            return Some(read(self));
        }
        let before = self.findings.clone();
        read(self);
        for (finding, _) in
            self.findings.iter_mut().zip(before).filter(|(now, before)| **now != *before)
        {
            (finding.status, finding.blocks) = (Support::WithoutEffect, false);
            reason.clone_into(&mut finding.reason);
        }
        None
    }

    pub(super) fn ignore(&mut self, name: &str, reason: &str) {
        self.set(name, Support::WithoutEffect, reason);
    }

    pub(super) fn reject(&mut self, name: &str, reason: &str) {
        self.set(name, Support::Rejected, reason);
    }

    fn set(&mut self, name: &str, status: Support, reason: &str) {
        let Some((ix, _)) = self.named.get(name) else { return };
        let is_critical = CRITICAL.iter().any(|part| name.contains(part))
            && !HARMLESS.iter().any(|start| name.starts_with(start));
        let finding = &mut self.findings[*ix];
        (finding.status, finding.blocks) = (status, status == Support::Rejected && is_critical);
        reason.clone_into(&mut finding.reason);
    }

    pub(super) fn finish(self) -> Vec<Finding> {
        self.findings
    }
}
