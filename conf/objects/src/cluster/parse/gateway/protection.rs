//! Other implementations' policies and annotations for Gateway API objects.

use std::sync::Arc;

use crate::cluster::gateway::{Kind, Protection, Target, is_protective};
use crate::cluster::parse::meta::DEFAULT_NAMESPACE;
use crate::cluster::parse::shorten;
use crate::cluster::parse::tree::{Node, Value};

/// The kinds of policy that are known to restrict no access.
const HARMLESS: [&str; 10] = [
    "BackendLBPolicy",
    "BackendTrafficPolicy",
    "ClientSettingsPolicy",
    "DNSPolicy",
    "HealthCheckPolicy",
    "ObservabilityPolicy",
    "TLSPolicy",
    "Telemetry",
    "UpstreamSettingsPolicy",
    "XBackendTrafficPolicy",
];

/// The label by which Istio selects the pods of a Gateway.
const GATEWAY_LABEL: &str = "gateway.networking.k8s.io/gateway-name";

/// Returns what an object of any kind may protect in a way that Weft cannot enforce.
pub(in crate::cluster::parse) fn protections(kind: &str, node: &Node) -> Vec<Protection> {
    let name = metadata(node, "name").unwrap_or_default();
    if Kind::named(kind).is_some() {
        let target = Target {
            kind: Some(kind.into()),
            namespace: Some(namespace(node).into()),
            name: Some(name.into()),
            section: None,
        };
        let of_annotation = |annotation: &str| Protection {
            name: annotation.into(),
            title: format!("the annotation {} of {kind} {}", shorten(annotation), shorten(name)),
            targets: vec![target.clone()],
        };
        return protective_annotations(node).map(of_annotation).collect();
    }

    let targets = targets(kind, node);
    if targets.is_empty() || HARMLESS.contains(&kind) {
        return Vec::new();
    }

    let title = format!("{} {}/{}", shorten(kind), shorten(namespace(node)), shorten(name));
    vec![Protection { name: kind.into(), title, targets }]
}

/// Whether an object of an unknown kind is a policy for a Gateway, a route or a backend.
pub(in crate::cluster::parse) fn is_policy(kind: &str, node: &Node) -> bool {
    !targets(kind, node).is_empty()
}

fn protective_annotations(node: &Node) -> impl Iterator<Item = &str> {
    let annotations = node.field("metadata").and_then(|metadata| metadata.field("annotations"));
    let entries = match annotations.map(|annotations| &annotations.value) {
        Some(Value::Map(entries)) => entries.as_slice(),
        _ => &[],
    };

    entries
        .iter()
        .filter(|entry| is_protective(&entry.key, entry.value.as_text().unwrap_or("true")))
        .map(|entry| entry.key.as_str())
}

fn targets(kind: &str, node: &Node) -> Vec<Target> {
    let field = |name| node.field("spec")?.field(name);
    let lists =
        ["targetRefs", "targetSelectors"].into_iter().filter_map(|name| field(name)?.as_list());
    let references = lists.flatten().chain(field("targetRef"));
    let mut targets = Vec::from_iter(references.filter_map(|to| target(kind, node, to)));

    let labels = field("selector").and_then(|selector| selector.field("matchLabels"));
    let gateway = labels.and_then(|labels| labels.field(GATEWAY_LABEL));
    targets.extend(gateway.map(|name| Target {
        kind: Some(Kind::Gateway.as_str().into()),
        namespace: Some(namespace(node).into()),
        name: name.as_text().map(Arc::from),
        section: None,
    }));
    targets
}

/// Reads a reference or a selector. The latter has no name, and so covers all objects of its kind.
fn target(policy_kind: &str, policy: &Node, reference: &Node) -> Option<Target> {
    let text = |name| reference.field(name).and_then(Node::as_text);
    let kind = text("kind")?;

    // Autoscalers and the like also have a `targetRef`.
    let is_backend =
        ["Service", "ServiceImport"].contains(&kind) && policy_kind.ends_with("Policy");
    if !is_backend && Kind::named(kind).is_none() {
        return None;
    }

    let namespace = text("namespace").unwrap_or_else(|| namespace(policy));
    Some(Target {
        kind: Some(kind.into()),
        namespace: reference.field("namespaces").is_none().then(|| namespace.into()),
        name: text("name").map(Arc::from),
        section: text("sectionName").filter(|_| !is_backend).map(Arc::from),
    })
}

fn namespace(node: &Node) -> &str {
    metadata(node, "namespace").filter(|name| !name.is_empty()).unwrap_or(DEFAULT_NAMESPACE)
}

fn metadata<'n>(node: &'n Node, name: &str) -> Option<&'n str> {
    node.field("metadata")?.field(name)?.as_text()
}
