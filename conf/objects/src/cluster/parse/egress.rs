//! The reader for `EgressAddress`.
//!
//! Ignoring a rejected object would let its pods leave with their node's address. It gets a substitute
//! without addresses instead, in which each invalid selector or destination list matches everything.

use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::meta::meta;
use super::policy::{cidr, selector};
use super::reader::{Item, Report};
use super::tree::Node;
use super::{FieldProblem, Origin, Parser, parse_documents};
use crate::cluster::{EgressAddress, names};

/// Maximum number of destinations per object.
const DESTINATIONS_MAX: usize = 256;

/// An object, or the substitute for a rejected one.
#[derive(Debug, Clone)]
pub(crate) struct Declared {
    pub(crate) object: EgressAddress,
    /// The errors, which only a substitute has.
    pub(crate) problems: Vec<FieldProblem>,
}

/// Returns the EgressAddresses that a manifest file declares.
pub(crate) fn declared(text: &str) -> Vec<Declared> {
    // Most files have none, and need not be parsed again.
    if !["weft.io/v", "gressA", "gressa", "GRESSA"].iter().any(|part| text.contains(part)) {
        return Vec::new();
    }
    parse_documents(text, Parser::default()).egress
}

/// Reads an object. `mistake` is an error in its `kind` or `apiVersion`.
pub(super) fn read(node: &Node, origin: Origin, mistake: Option<FieldProblem>) -> Declared {
    let report = Report::new(origin);
    let name = node.field("metadata").and_then(|meta| meta.field("name")?.as_text());
    let mut object =
        substitute(name.filter(|name| names::dns1123_subdomain(name).is_ok()), node.line);
    let created = node.field("metadata").and_then(|meta| meta.field("creationTimestamp"));
    object.created = created.and_then(Node::as_text).map(Box::from);
    read_fields(&report.root(node), &mut object);
    let mut problems = report.finish().problems;
    problems.splice(..0, mistake);
    if !problems.is_empty() {
        object.addresses = Box::default();
    }
    Declared { object, problems }
}

/// Returns the substitute for a document that is not valid YAML, if it looks like this kind.
pub(super) fn in_invalid_text(text: &str, line: usize) -> Option<Declared> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let mut values = lines.flat_map(|line| line.split("kind").skip(1));
    let is_meant = values.any(|value| {
        value.trim_start_matches([':', ' ', '\t', '"', '\'']).starts_with(EgressAddress::KIND)
    });
    is_meant.then(|| Declared { object: substitute(None, line), problems: Vec::new() })
}

fn substitute(name: Option<&str>, line: usize) -> EgressAddress {
    EgressAddress::substitute(name.map_or_else(|| format!("(line {line})").into(), Arc::from))
}

/// Sets the fields of `object` that are valid.
fn read_fields(root: &Item<'_>, object: &mut EgressAddress) -> Option<()> {
    let mut fields = root.fields()?;
    fields.pass(&["apiVersion", "kind", "status"]);
    meta(&mut fields, names::dns1123_subdomain, false);
    let spec = fields.need("spec");
    fields.finish();
    let mut spec = spec?.fields()?;
    object.addresses = valid(spec.need("addresses"), addresses);
    object.namespaces = valid(spec.need("namespaceSelector"), selector);
    object.pods = valid(spec.get("podSelector"), selector);
    object.nodes = valid(spec.get("nodeSelector"), selector);
    object.destinations = valid(spec.get("destinations"), destinations);
    let has_family = |range: &IpNetwork| object.address(range.is_ipv4()).is_some();
    if !object.addresses.is_empty()
        && !object.destinations.is_empty()
        && !object.destinations.iter().any(has_family)
    {
        spec.refuse("destinations", "Invalid value: none is of the IP family of an address");
    }
    spec.finish();
    Some(())
}

/// Reads a field, or returns the default if it is absent or invalid.
fn valid<T: Default>(item: Option<Item<'_>>, read: impl FnOnce(&Item<'_>) -> T) -> T {
    let read = item.map(|item| item.validated(read));
    read.and_then(|(value, is_valid)| is_valid.then_some(value)).unwrap_or_default()
}

fn addresses(list: &Item<'_>) -> Box<[IpAddr]> {
    let read = |item: &Item<'_>| item.address(names::reachable_address);
    let all = Box::from_iter(list.list(2).iter().filter_map(read));
    if list.is_empty_list() {
        list.refuse("Required value: must have one address, or one of each IP family");
    } else if matches!(*all, [one, other] if one.is_ipv4() == other.is_ipv4()) {
        list.refuse("Invalid value: must have at most one address of each IP family");
    }
    all
}

fn destinations(list: &Item<'_>) -> Box<[IpNetwork]> {
    if list.is_empty_list() {
        list.refuse("Invalid value: must not be empty; omit it to match all external destinations");
    }
    list.list(DESTINATIONS_MAX).iter().filter_map(|item| item.address(cidr)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::LabelSelector;
    use crate::cluster::parse::parse;

    const VALID: &str = "apiVersion: weft.io/v1alpha1\nkind: EgressAddress\nmetadata: {name: billing}\n\
        spec:\n  addresses: [192.0.2.250]\n  namespaceSelector: {matchLabels: {team: billing}}\n  \
        destinations: [198.51.100.0/24]\n";

    #[test]
    fn an_invalid_object_names_its_field_and_still_selects_its_pods() {
        let object = |text: &str| declared(text).remove(0).object;
        let valid = object(VALID);
        assert_eq!(*valid.addresses, [IpAddr::from([192, 0, 2, 250])]);
        let many = format!("[{}]", ["10.0.0.0/8"; DESTINATIONS_MAX + 1].join(","));
        for (old, new, error) in [
            ("[192.0.2.250]", "[]", "spec.addresses: Required value"),
            (
                "192.0.2.250",
                "192.0.2.250, 192.0.2.251",
                "spec.addresses: Invalid value: must have at",
            ),
            ("192.0.2.250", "192.0.2.250/32", "spec.addresses[0]: Invalid value"),
            ("192.0.2.250", "127.0.0.1", "spec.addresses[0]: Invalid value"),
            ("192.0.2.250", "'2001:db8::1'", "spec.destinations: Invalid value: none is of"),
            ("[198.51.100.0/24]", "[]", "spec.destinations: Invalid value: must not be empty"),
            ("[198.51.100.0/24]", &many, "spec.destinations: Too many"),
            ("100.0/24", "100.0", "spec.destinations[0]: Invalid value"),
            ("destinations", "destination", "spec.destination: unknown field"),
            ("namespaceSelector", "nodeSelector", "spec.namespaceSelector: Required value"),
            ("matchLabels", "matchLabel", "spec.namespaceSelector.matchLabel: unknown field"),
            ("v1alpha1", "v1", "apiVersion: unsupported version"),
            ("apiVersion: weft.io/v1alpha1\n", "", "apiVersion: Required value"),
            ("EgressAddress", "EgressAdress", "kind: no such kind"),
            ("billing}\nspec", "billing\nspec", "invalid YAML"),
        ] {
            let text = VALID.replace(old, new);
            let found = parse(&text).refused[0].problems[0].to_string();
            assert!(found.starts_with(error), "{found}");
            let substitute = object(&text);
            assert!(substitute.is_substitute(), "{error}");
            assert!(
                [&valid.namespaces, &LabelSelector::default()].contains(&&substitute.namespaces)
            );
            assert!(
                substitute.destinations.is_empty() || substitute.destinations == valid.destinations
            );
        }
    }
}
