//! Fail-closed substitutes for rejected policies that have no earlier version.
//!
//! Dropping a rejected policy would leave its pods unprotected. The substitute keeps the valid
//! parts and replaces each invalid part with the most restrictive choice:
//!
//! | invalid part | replacement |
//! |---|---|
//! | rules of a NetworkPolicy | none, so the pods are isolated and nothing is allowed |
//! | its `podSelector` | all pods in the namespace |
//! | its `policyTypes` | both directions |
//! | its namespace | all namespaces |
//! | peer of a cluster-scoped policy | all peers in a Deny rule, none in an Accept rule |
//! | port | all ports in a Deny rule, none in an Accept rule |
//! | any part of a Pass rule | a Deny rule |
//! | subject, tier or priority | all pods, or evaluated first; only Deny rules remain |
//! | the whole `spec`, or the YAML syntax | all pods in the policy's scope, both directions |
//!
//! A rejected Namespace keeps its valid labels, because a Deny rule may select it by one of them.
//! So does a Pod with addresses, because nothing else brings those under policies. It is not ready.

use std::sync::Arc;

use super::cluster_policy::{self, Shape, Side, has_domain_names, peer, rule, shape, subject};
use super::meta::{DEFAULT_NAMESPACE, meta as read_meta};
use super::policy::{EGRESS, INGRESS, policy_type, selector};
use super::reader::{Fields, Item, Report};
use super::tree::{Entry, Node, Value};
use super::{Accepted, Origin};
use super::{egress, plain, pod};
use crate::cluster::labels::LabelSelector;
use crate::cluster::names;
use crate::cluster::object::{Object, ObjectKind, ObjectName};
use crate::cluster::policy::{
    ClusterPolicy, NamespaceSelection, NetworkPolicy, PodSelection, PolicyAction, PolicyPeer,
    PolicyPort, PolicyRule, PolicyTier, UNKNOWN_NAMESPACE,
};
use crate::suggest::nearest;

/// Builds the substitute for a rejected object. Returns `None` if no protection depends on it.
pub(super) fn closed(kind: ObjectKind, node: &Node, origin: Origin) -> Option<Accepted> {
    if kind == ObjectKind::Pod && origin == Origin::File {
        return pod(node);
    }
    if kind == ObjectKind::EgressAddress {
        let object = Object::EgressAddress(Arc::new(egress::substitute(node, origin)));
        return Some(substitute(object, node));
    }
    // An API server accepts no invalid label.
    let is_namespace_file = kind == ObjectKind::Namespace && origin == Origin::File;
    if !kind.is_policy() && !is_namespace_file {
        return None;
    }
    // The errors were already reported when the policy was validated.
    let report = Report::new(origin);
    let mut fields = report.root(node).fields()?;
    let head = repaired_head(node);
    let id = ObjectName::new(namespace_of(&head).unwrap_or_default(), name_of(&head, origin));
    let object = if kind == ObjectKind::Namespace {
        Object::Namespace(plain::namespace(&mut report.root(&head).fields()?)?)
    } else if kind == ObjectKind::NetworkPolicy {
        let policy = network_policy(id, &mut fields);
        match policy.id.namespace.is_empty() {
            true => Object::ClusterPolicy(Arc::new(in_all_namespaces(policy))),
            false => Object::NetworkPolicy(Arc::new(policy)),
        }
    } else {
        Object::ClusterPolicy(Arc::new(cluster_policy(kind, id.name, &mut fields)?))
    };
    Some(substitute(object, node))
}

fn substitute(object: Object, node: &Node) -> Accepted {
    Accepted { object, line: node.line, notes: Vec::new(), is_kept: true, places: Box::default() }
}

fn pod(node: &Node) -> Option<Accepted> {
    let report = Report::new(Origin::File);
    let head = repaired_head(node);
    let meta = read_meta(&mut report.root(&head).fields()?, names::dns1123_subdomain, true)?;

    let status = report.root(field_like(node, "status")?);
    let pod = pod::unready(meta, &mut report.root(node).fields()?, &mut status.fields()?)?;
    Some(substitute(Object::Pod(Arc::new(pod)), node))
}

/// Returns an object with only the name, namespace and labels of `node`, even if their keys or `metadata`
/// are misspelled, or if they are not indented.
fn repaired_head(node: &Node) -> Node {
    let line = node.line;
    let metadata = field_like(node, "metadata");

    let entries = ["name", "namespace", "labels"].into_iter().filter_map(|key| {
        let inside = metadata.and_then(|metadata| field_like(metadata, key));
        let value = inside.or_else(|| node.field(key))?.clone();
        Some(Entry { key: key.to_owned(), line, value })
    });
    let value = Node { line, value: Value::Map(entries.collect()) };
    Node { line, value: Value::Map(vec![Entry { key: "metadata".to_owned(), line, value }]) }
}

/// Returns the value of `key`, or else that of a similar key.
fn field_like<'n>(node: &'n Node, key: &str) -> Option<&'n Node> {
    let Value::Map(entries) = &node.value else { return None };
    let filled = || entries.iter().filter(|entry| entry.value.value != Value::Null);

    let exact = filled().find(|entry| entry.key == key);
    let entry = exact.or_else(|| filled().find(|entry| nearest(&entry.key, [key]).is_some()))?;
    Some(&entry.value)
}

fn meta<'n>(node: &'n Node, name: &str) -> Option<&'n Node> {
    let field = node.field("metadata")?.field(name);
    field.filter(|field| field.value != Value::Null)
}

/// Returns the object's namespace, unless that is unreadable. A mistake in the letter case or the
/// punctuation still identifies it.
fn namespace_of(node: &Node) -> Option<String> {
    match meta(node, "namespace").map_or(Some(""), Node::as_text)? {
        "" => Some(DEFAULT_NAMESPACE.to_owned()),
        // A placeholder of a template does not.
        text if text.contains(['$', '{', '<']) => None,
        text => {
            let text = text.trim_matches(|c: char| !c.is_alphanumeric()).to_ascii_lowercase();
            names::dns1123_label(&text).ok().map(|()| text)
        }
    }
}

/// Returns the object's name. A file object without a valid name is named after its line.
fn name_of(node: &Node, origin: Origin) -> String {
    let is_valid = |name: &&str| origin == Origin::Api || names::dns1123_subdomain(name).is_ok();
    let name = meta(node, "name").and_then(Node::as_text).filter(is_valid);
    name.map_or_else(|| format!("(line {})", node.line), str::to_owned)
}

/// Returns the policy that has the effect of a closed one in each namespace. Other NetworkPolicies still
/// allow what they name, because the baseline tier follows them.
fn in_all_namespaces(policy: NetworkPolicy) -> ClusterPolicy {
    let namespaces = NamespaceSelection::Selected(LabelSelector::default());
    ClusterPolicy {
        kind: ObjectKind::ClusterNetworkPolicy,
        name: format!("{}{UNKNOWN_NAMESPACE}", policy.id.name).into(),
        tier: PolicyTier::Baseline,
        priority: 0,
        subject: PodSelection { namespaces, pods: policy.pods },
        ingress: policy.ingress.iter().map(|_| deny_all()).collect(),
        egress: policy.egress.iter().map(|_| deny_all()).collect(),
        is_closed: true,
    }
}

fn network_policy(id: ObjectName, object: &mut Fields<'_>) -> NetworkPolicy {
    object.pass(&["apiVersion", "kind", "metadata", "status"]);
    let item = object.get("spec");
    let (pods, is_ingress, is_egress) = match item.as_ref().and_then(Item::fields) {
        Some(mut spec) => {
            let pods = spec.get("podSelector").and_then(|item| item.alone(selector));
            let (is_ingress, is_egress) = directions(&mut spec);
            // Fields of the spec that were not indented.
            let [types, ingress, egress] =
                ["policyTypes", "ingress", "egress"].map(|name| object.get(name).is_some());
            (pods.unwrap_or_default(), is_ingress || ingress || types, is_egress || egress || types)
        }
        // An empty policy isolates ingress only, but a malformed one may have meant egress too.
        None => (LabelSelector::default(), true, item.is_some() || object.has_unknown()),
    };
    NetworkPolicy {
        id,
        pods,
        ingress: is_ingress.then(Box::default),
        egress: is_egress.then(Box::default),
        is_closed: true,
    }
}

/// Returns whether a NetworkPolicy applies to ingress and to egress.
fn directions(spec: &mut Fields<'_>) -> (bool, bool) {
    let types = spec.get("policyTypes").filter(|item| !item.is_empty_list());
    let has_egress = spec.get("egress").is_some_and(|item| !item.is_empty_list());
    spec.pass(&["podSelector", "ingress"]);
    match types {
        Some(item) => {
            let types = |item: &Item<'_>| -> Vec<&str> {
                item.list(2).iter().filter_map(policy_type).collect()
            };
            let types = item.alone(types).unwrap_or_else(|| vec![INGRESS, EGRESS]);
            (types.contains(&INGRESS), types.contains(&EGRESS))
        }
        // An unknown field may be a misspelled `policyTypes` or `egress`.
        None => (true, has_egress || spec.has_unknown()),
    }
}

fn cluster_policy(
    kind: ObjectKind,
    name: Arc<str>,
    object: &mut Fields<'_>,
) -> Option<ClusterPolicy> {
    object.pass(&["apiVersion", "kind", "metadata", "status"]);
    let all_pods = || PodSelection {
        namespaces: NamespaceSelection::Selected(LabelSelector::default()),
        pods: LabelSelector::default(),
    };
    let item = object.get("spec");
    let Some(mut spec) = item.as_ref().and_then(Item::fields) else {
        // A policy without a spec has no rules, but an unknown field may be the misspelled spec.
        let is_baseline = kind == ObjectKind::BaselineAdminNetworkPolicy;
        return (item.is_some() || object.has_unknown()).then(|| ClusterPolicy {
            kind,
            name,
            tier: if is_baseline { PolicyTier::Baseline } else { PolicyTier::Admin },
            priority: 0,
            subject: all_pods(),
            ingress: Box::new([deny_all()]),
            egress: Box::new([deny_all()]),
            is_closed: true,
        });
    };
    let tier = cluster_policy::tier(&mut spec, kind);
    let priority = cluster_policy::priority(&mut spec, kind);
    let subject = spec
        .get("subject")
        .and_then(|item| item.alone(|item| subject(item, shape(kind))))
        .flatten();
    // Otherwise a rule could override another policy's Deny, or accept for the wrong pods.
    let may_accept = tier.is_some() && priority.is_some() && subject.is_some();
    let sides = [cluster_policy::INGRESS, cluster_policy::EGRESS];
    let items = sides.map(|side| (side, spec.get(side.0)));
    let [ingress, egress] = items.map(|(side, item)| -> Box<[PolicyRule]> {
        let Some(item) = item else {
            // The rule list may be misspelled or not indented.
            let is_misplaced = spec.has_unknown() || object.get(side.0).is_some();
            return is_misplaced.then(deny_all).into_iter().collect();
        };
        if !item.is_list() {
            return Box::new([deny_all()]);
        }
        let rules = item.list(usize::MAX);
        rules.iter().map(|item| closed_rule(item, side, shape(kind), may_accept)).collect()
    });
    Some(ClusterPolicy {
        kind,
        name,
        tier: tier.unwrap_or(PolicyTier::Admin),
        priority: priority.unwrap_or(0),
        subject: subject.unwrap_or_else(all_pods),
        ingress,
        egress,
        is_closed: true,
    })
}

/// The replacement for an entirely invalid rule.
fn deny_all() -> PolicyRule {
    PolicyRule { name: None, action: PolicyAction::Deny, peers: None, ports: Box::default() }
}

/// Builds the substitute for one rule. Rules keep their positions because they are reported by
/// index.
fn closed_rule(item: &Item<'_>, side: Side, shape: &Shape, may_accept: bool) -> PolicyRule {
    let found = item.alone(|item| rule(item, side, shape)).flatten();
    let mut rule = found.unwrap_or_else(|| salvage_rule(item, side, shape));
    if rule.action != PolicyAction::Deny && !may_accept {
        rule.peers = Some(Box::default());
    }
    rule
}

/// Builds a rule from the valid parts of an invalid one.
fn salvage_rule(item: &Item<'_>, side: Side, shape: &Shape) -> PolicyRule {
    let Some(mut fields) = item.fields() else { return deny_all() };
    fields.pass(&["name"]);
    let action = fields.get("action").and_then(|item| item.one_of(shape.actions));
    let action = action.unwrap_or(PolicyAction::Deny);
    let peers = fields.list(side.1, usize::MAX);
    let is_usable = |found: &Vec<PolicyPeer>| {
        !found.is_empty() && (action == PolicyAction::Accept || !has_domain_names(found))
    };
    let peers: Vec<Option<Vec<PolicyPeer>>> = peers
        .iter()
        .map(|item| item.alone(|item| peer(item, side, shape)).filter(is_usable))
        .collect();
    let has_ports = fields.get(shape.ports_field).is_some();
    let ports = fields.list(shape.ports_field, usize::MAX);
    let ports: Vec<Option<PolicyPort>> =
        ports.iter().map(|item| item.alone(shape.port).flatten()).collect();
    // As the API requires, an invalid Pass becomes Deny. Otherwise later rules could accept traffic
    // that should have gone to the next tier.
    let is_valid = !fields.has_unknown()
        && peers.iter().all(Option::is_some)
        && ports.iter().all(Option::is_some);
    let is_left_open = action == PolicyAction::Pass && !is_valid;
    let action = if is_left_open { PolicyAction::Deny } else { action };
    let (peers, ports) = if action == PolicyAction::Deny {
        let matches_all = peers.is_empty() || peers.iter().any(Option::is_none);
        let peers = (!matches_all).then(|| peers.into_iter().flatten().flatten().collect());
        // Named ports never match IP peers, which the rule must still deny, so match all ports.
        let is_numeric =
            |port: &Option<PolicyPort>| matches!(port, Some(PolicyPort::Numbers { .. }));
        let is_numeric = ports.iter().all(is_numeric);
        (peers, if is_numeric { ports.into_iter().flatten().collect() } else { Box::default() })
    } else {
        let ports: Box<[PolicyPort]> = ports.into_iter().flatten().collect();
        // An empty port list would match all ports, and an unknown field may be the misspelled
        // list.
        let matches_none = (has_ports && ports.is_empty()) || fields.has_unknown();
        let peers = peers.into_iter().flatten().flatten().filter(|_| !matches_none).collect();
        (Some(peers), ports)
    };
    PolicyRule { name: None, action, peers, ports }
}
