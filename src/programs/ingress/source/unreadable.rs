//! Stand-ins for the objects in a file with a syntax error.
//!
//! Without them, another route's shorter path would serve the requests that they protect.

use std::collections::BTreeSet;
use std::sync::Arc;

use conf::cluster::gateway::{self, Key, Kind, Protection, Spec, Target, TlsPolicy};
use conf::cluster::parse::ingress::{HttpObject, Ingress};
use conf::cluster::parse::{FieldProblem, parse_for_proxy};
use conf::cluster::{ObjectName, linked, names};
use serde_json::json;

/// Maximum number of paths, and of Services, that are taken from one file.
const PATHS_MAX: usize = 1000;

/// It sorts after every real namespace, so the stand-in loses all conflicts.
const NAMESPACE: &str = "~unreadable";

/// Returns an invalid Ingress with the paths that `text` seems to have, apart from those of the
/// `readable` Ingresses in it.
pub(super) fn stand_in(
    file: &str,
    text: &str,
    readable: &[(ObjectName, Arc<Ingress>)],
) -> Option<Arc<Ingress>> {
    let is_readable = |host: &str, path: &str| {
        let mut rules = readable.iter().flat_map(|(_, ingress)| &ingress.rules);
        rules.any(|rule| {
            *rule.host == *host && rule.paths.iter().any(|entry| literal_start(&entry.path) == path)
        })
    };
    let lost = paths(text).into_iter().filter(|(host, path)| !is_readable(host, path));
    let rules = Vec::from_iter(lost.map(|(host, path)| {
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix"}]}})
    }));
    if rules.is_empty() {
        return None;
    }
    let object = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "unreadable"},
        "spec": {"ingressClassName": "weft", "rules": rules},
    });
    let HttpObject::Ingress(mut ingress) = parse_for_proxy(&object.to_string()).1.http.pop()?
    else {
        return None;
    };
    let edited = Arc::get_mut(&mut ingress)?;
    edited.id = ObjectName::new(NAMESPACE, file);
    let reason = "the file has a syntax error".to_owned();
    edited.problems = [FieldProblem { line: 1, field: String::new(), reason }].into();
    Some(ingress)
}

/// Returns an invalid BackendTLSPolicy for all Services that the unreadable documents of `text` may
/// protect with TLS or authentication. Gateways then send them no requests.
pub(super) fn gateway_stand_in(file: &str, text: &str) -> Option<gateway::Object> {
    let is_protective =
        |word: &str| ["BackendTLSPolicy", "ExternalAuth", "ExtensionRef"].contains(&word);
    let services = mentioned(text, |document| words(document).any(is_protective));
    let targets = services.into_iter().flat_map(|id| [(linked::derived_id(&id), None), (id, None)]);
    let targets = Vec::from_iter(targets);

    (!targets.is_empty()).then(|| gateway::Object {
        key: Key { kind: Kind::BackendTlsPolicy, id: ObjectName::new(NAMESPACE, file) },
        // As the oldest, it wins against readable policies.
        created: Some("".into()),
        generation: 0,
        spec: Spec::TlsPolicy(TlsPolicy { targets, ..TlsPolicy::default() }),
        errors: vec!["the file has a syntax error, and may protect this Service".into()],
        warnings: Vec::new(),
    })
}

/// Returns a protection for the objects that another implementation's unreadable policy may target.
pub(super) fn protection_stand_in(file: &str, text: &str) -> Option<Protection> {
    let is_policy =
        |document: &str| document.contains("targetRef") && !document.contains("BackendTLSPolicy");
    let targets = mentioned(text, is_policy).into_iter().map(|id| Target {
        namespace: Some(id.namespace),
        name: Some(id.name),
        ..Target::default()
    });
    let targets = Vec::from_iter(targets);

    let title = format!("the unreadable policy in {file}");
    (!targets.is_empty()).then(|| Protection { name: file.into(), title, targets })
}

/// Returns the objects that the selected unreadable documents of `text` may refer to.
fn mentioned(text: &str, is_selected: impl Fn(&str) -> bool) -> Vec<ObjectName> {
    let is_unreadable = |document: &str| {
        let refused = parse_for_proxy(document).0.refused;
        refused.iter().any(|refused| refused.title.kind.is_empty() || refused.title.name.is_empty())
    };

    let mut found = Vec::new();
    for document in text.split("\n---").filter(|it| is_selected(it) && is_unreadable(it)) {
        let values = |key| {
            words(document)
                .zip(words(document).skip(1))
                .filter(move |pair| pair.0 == key)
                .map(|pair| pair.1)
        };
        let names = BTreeSet::from_iter(values("name"));
        let namespaces = BTreeSet::from_iter(values("namespace").chain(["default"]));

        let all = namespaces
            .iter()
            .flat_map(|namespace| names.iter().map(|name| ObjectName::new(*namespace, *name)));
        found.extend(all.take(PATHS_MAX - found.len()));
    }
    found
}

pub(super) fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let is_separator = |letter: char| letter.is_whitespace() || "\"':,{}".contains(letter);
    lines.flat_map(move |line| line.split(is_separator)).filter(|word| !word.is_empty())
}

/// Returns each `path` after `kind: Ingress`, with the `host` before it.
fn paths(text: &str) -> Vec<(&str, &str)> {
    let words = words(text);
    let (mut found, mut is_ingress, mut host) = (Vec::new(), false, "");
    for (key, value) in words.clone().zip(words.skip(1)) {
        match key {
            "kind" => (is_ingress, host) = (value == "Ingress", ""),
            "host" => host = value,
            "path" if is_ingress && value.starts_with('/') && found.len() < PATHS_MAX => {
                let is_valid = host.is_empty()
                    || names::dns1123_subdomain(host.trim_start_matches("*.")).is_ok();
                found.extend(is_valid.then(|| (host, literal_start(value))));
            }
            _ => {}
        }
    }
    found
}

/// Returns the part of a path before any syntax of a regular expression.
fn literal_start(path: &str) -> &str {
    path.split(['(', '[', '*', '+', '?', '$', '\\']).next().unwrap_or(path).trim_end_matches('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paths_of_ingresses_are_found() {
        let text = "kind: Pod\npath: /healthz\n---\nkind: Ingress\n- host: a.test\n  path: /admin(/|$)(.*)\n\
            # path: /old\n{\"host\":\"*.b.test\",\"path\":\"/v1/.*\"\nhost: {{ .Values.host }}\npath: /";
        assert_eq!(paths(text), [("a.test", "/admin"), ("*.b.test", "/v1/")]);
    }
}
