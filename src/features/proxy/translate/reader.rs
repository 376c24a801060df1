//! Typed access to annotations or ConfigMap keys, which records what became of each one.

use std::collections::BTreeMap;

use objects::cluster::gateway::is_protective;
use objects::cluster::parse::ingress::Ingress;
use serde::{Deserialize, Serialize};

use super::known::{self, Support};
use super::protections::Ignored;

const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// The prefix that ingress-nginx used before release 0.9.
const LEGACY_PREFIX: &str = "ingress.kubernetes.io/";

/// The start of the names of Weft's own annotations, which are read with their prefix.
const OWN_START: &str = "weft.io/auth";

pub(super) const CLASS: &str = "kubernetes.io/ingress.class";

/// Maximum length of a value in bytes.
const VALUE_MAX: usize = 64 << 10;

/// What became of an annotation or a ConfigMap key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The annotation or the ConfigMap key.
    pub annotation: String,
    /// Whether it takes effect.
    pub status: Support,
    /// The explanation for the operator.
    pub reason: String,
    /// Whether the Ingress's routes return 503 because of it.
    pub blocks: bool,
}

impl Finding {
    /// The annotation without its prefix.
    pub(super) fn name(&self) -> &str {
        self.annotation.rsplit('/').next().unwrap_or_default()
    }
}

/// Whether the Ingress has annotations for ingress-nginx, and whether those all have the old prefix.
pub(super) fn nginx_annotations(ingress: &Ingress) -> (bool, bool) {
    let has = |prefix| ingress.annotations.iter().any(|(key, _)| key.starts_with(prefix));
    let (has_current, has_legacy) = (has(PREFIX), has(LEGACY_PREFIX));
    (has_current || has_legacy, has_legacy && !has_current)
}

/// The values that the ConfigMap gives to annotations that an Ingress lacks.
pub(super) type Defaults = BTreeMap<String, String>;

pub(super) struct Reader<'a> {
    /// The index of the finding and the value, by the name without a prefix.
    named: BTreeMap<&'a str, (usize, &'a str)>,
    findings: Vec<Finding>,
    /// The indexes of the findings, in the order in which they were updated.
    updated: Vec<usize>,
    defaults: &'a Defaults,
    /// The variables that snippets set.
    pub(super) variables: &'a [String],
    closes: fn(&str) -> bool,
}

impl<'a> Reader<'a> {
    /// Returns a reader that has only defaults.
    pub(super) fn new(
        defaults: &'a Defaults,
        variables: &'a [String],
        closes: fn(&str) -> bool,
    ) -> Self {
        Self {
            named: BTreeMap::new(),
            findings: Vec::new(),
            updated: Vec::new(),
            defaults,
            variables,
            closes,
        }
    }

    pub(super) fn only_defaults(&self) -> Self {
        Self::new(self.defaults, self.variables, self.closes)
    }

    /// Adds an entry that is not read.
    pub(super) fn list(&mut self, key: &str, (status, reason): (Support, &str)) {
        let (annotation, reason) = (key.to_owned(), reason.to_owned());
        let mut finding = Finding { annotation, status, reason, blocks: false };
        finding.blocks = status == Support::Rejected && (self.closes)(finding.name());
        self.findings.push(finding);
    }

    /// Adds an entry that can be read as `name`. It has the given status until then.
    pub(super) fn offer(
        &mut self,
        (key, name): (&str, &'a str),
        value: &'a str,
        unread: (Support, &str),
    ) {
        self.list(key, unread);
        self.named.insert(name, (self.findings.len() - 1, value.trim()));
    }

    /// Adds the annotations of an Ingress. With `is_lenient`, those that ingress-nginx would ignore
    /// are ignored.
    pub(super) fn add_annotations(
        &mut self,
        ingress: &'a Ingress,
        is_lenient: bool,
        reads_legacy: bool,
    ) {
        let is_overridden = |name| {
            ingress.annotations.iter().any(|(key, _)| key.strip_prefix(PREFIX) == Some(name))
        };
        for (key, value) in &ingress.annotations {
            let ignored = |reason| Err((Support::WithoutEffect, reason));
            let name = match (key.strip_prefix(PREFIX), key.strip_prefix(LEGACY_PREFIX)) {
                (Some(name), _) => Ok(name),
                (_, Some(name)) if is_overridden(name) => ignored("the current name overrides it"),
                // Ignoring an access control would open what its author has closed.
                (_, Some(name)) if reads_legacy || known::is_in(known::ACCESS_CONTROLS, name) => {
                    Ok(name)
                }
                (_, Some(_)) => ignored("ingress-nginx ignores this prefix"),
                _ if key.starts_with(OWN_START) => Ok(&**key),
                _ if &**key == CLASS => Err((Support::Supported, "")),
                _ => ignored("it is for another program"),
            };
            let unknown = match (is_lenient && !key.starts_with(OWN_START), value.trim()) {
                (true, _) | (false, "false" | "off") => {
                    (Support::WithoutEffect, "ingress-nginx has no such annotation")
                }
                (false, _) => (Support::Rejected, "there is no such annotation"),
            };
            match name {
                Ok(name) => self.offer(
                    (key, name),
                    value,
                    known::annotation(name, value.trim()).unwrap_or(unknown),
                ),
                Err(status) => self.list(key, status),
            }
        }
    }

    /// Rejects the added annotations that are another proxy's access controls.
    pub(super) fn reject_foreign(&mut self, ingress: &Ingress, ignored: &Ignored) {
        for ((key, value), finding) in ingress.annotations.iter().zip(&mut self.findings) {
            let is_own = key.starts_with(PREFIX) || key.starts_with(LEGACY_PREFIX);
            if !is_own && is_protective(key, value) {
                finding.status = Support::Rejected;
                finding.reason = format!("it {}", ignored.consequence(key));
                finding.blocks = !ignored.has(key);
            }
        }
    }

    /// Whether the object itself has a value for `name`. An empty one counts only if ignoring it
    /// could open a route.
    pub(super) fn has(&self, name: &str) -> bool {
        let is_list = name.ends_with("list-source-range") && self.is_annotation(name);
        self.named.get(name).is_some_and(|(_, value)| !value.is_empty() || is_list)
    }

    /// Returns the object's own value without recording that it has been read.
    pub(super) fn value(&self, name: &str) -> Option<&'a str> {
        self.named.get(name).map(|(_, value)| *value)
    }

    pub(super) fn has_default(&self, name: &str) -> bool {
        self.defaults.contains_key(name)
    }

    fn key(&self, name: &str) -> &str {
        self.named.get(name).map_or("", |(ix, _)| &self.findings[*ix].annotation)
    }

    fn is_annotation(&self, name: &str) -> bool {
        self.key(name).contains('/')
    }

    pub(super) fn is_legacy(&self, name: &str) -> bool {
        self.key(name).starts_with(LEGACY_PREFIX)
    }

    /// Parses a value. If it is absent or invalid, returns the default, if there is one.
    pub(super) fn get<T>(
        &mut self,
        name: &str,
        mut parse: impl FnMut(&'a str) -> Result<T, String>,
    ) -> Option<T> {
        self.get_own(name, &mut parse).or_else(|| parse(self.defaults.get(name)?).ok())
    }

    fn get_own<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, String>,
    ) -> Option<T> {
        let (_, value) = *self.named.get(name)?;
        if !self.has(name) {
            self.ignore(name, "it is empty");
            return None;
        }
        let parsed = if value.len() > VALUE_MAX {
            Err(format!("longer than {VALUE_MAX} bytes"))
        } else {
            parse(value)
        };
        match &parsed {
            Ok(_) => self.accept(name, if self.is_legacy(name) { "deprecated prefix" } else { "" }),
            Err(why) => self.reject(name, why),
        }
        parsed.ok()
    }

    pub(super) fn text(&mut self, name: &str) -> Option<&'a str> {
        self.get(name, Ok)
    }

    /// Reads a Boolean.
    pub(super) fn flag(&mut self, name: &str) -> Option<bool> {
        self.get(name, super::values::boolean)
    }

    pub(super) fn is_on(&mut self, name: &str) -> bool {
        self.flag(name).unwrap_or(false)
    }

    /// Reads the values of a feature. If it is off, they are recorded as having no effect.
    pub(super) fn feature<T>(
        &mut self,
        is_on: bool,
        reason: &str,
        read: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let start = self.updated.len();
        let value = read(self);
        if is_on {
            return Some(value);
        }
        for ix in &self.updated[start..] {
            let finding = &mut self.findings[*ix];
            (finding.status, finding.blocks) = (Support::WithoutEffect, false);
            reason.clone_into(&mut finding.reason);
        }
        None
    }

    pub(super) fn accept(&mut self, name: &str, note: &str) {
        self.set(name, (Support::Supported, note), false);
    }

    pub(super) fn ignore(&mut self, name: &str, reason: &str) {
        self.set(name, (Support::WithoutEffect, reason), false);
    }

    pub(super) fn reject(&mut self, name: &str, reason: &str) {
        self.set(name, (Support::Rejected, reason), (self.closes)(name));
    }

    /// Keeps a rejected value from closing anything.
    pub(super) fn leave_open(&mut self, name: &str) {
        if let Some((ix, _)) = self.named.get(name) {
            self.findings[*ix].blocks = false;
        }
    }

    pub(super) fn set(&mut self, name: &str, (status, reason): (Support, &str), blocks: bool) {
        let Some((ix, _)) = self.named.get(name) else { return };
        let finding = &mut self.findings[*ix];
        (finding.status, finding.blocks) = (status, blocks);
        reason.clone_into(&mut finding.reason);
        self.updated.push(*ix);
    }

    pub(super) fn finish(self) -> Vec<Finding> {
        self.findings
    }
}
