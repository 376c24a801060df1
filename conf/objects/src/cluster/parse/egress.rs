//! The reader for `EgressAddress`.
//!
//! Ignoring a rejected object would let its pods leave with their node's address. It gets a substitute
//! without addresses instead, in which each invalid selector or destination list matches everything.

use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::Origin;
use super::meta::meta;
use super::policy::{cidr, selector};
use super::reader::{Fields, Item, Report};
use super::tree::{Node, Value};
use crate::cluster::{EgressAddress, ObjectKind, names};

/// Maximum number of destinations per object.
const DESTINATIONS_MAX: usize = 256;

/// Reads the valid parts of the object `node`, which has these `fields`.
pub(super) fn read(node: &Node, fields: &mut Fields<'_>) -> EgressAddress {
    let mut object = without_spec(node);
    fields.pass(&["status"]);
    meta(fields, names::dns1123_subdomain, false);

    if let Some(spec) = fields.need("spec") {
        read_spec(&spec, &mut object);
    }
    object
}

/// Returns the substitute for a rejected object.
pub(super) fn substitute(node: &Node, origin: Origin) -> EgressAddress {
    // The errors were already reported when the object was validated.
    let report = Report::new(origin);
    let valid_parts = match report.root(node).fields() {
        Some(mut fields) => read(node, &mut fields),
        None => without_spec(node),
    };
    EgressAddress { addresses: Box::default(), ..valid_parts }
}

/// Returns an empty object for a document that is not valid YAML, if it looks like this kind.
pub(super) fn in_invalid_text(text: &str, line: usize) -> Option<(ObjectKind, Node)> {
    let kind = ObjectKind::EgressAddress;
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let mut values = lines.flat_map(|line| line.split("kind").skip(1));
    let is_meant = values.any(|value| {
        value.trim_start_matches([':', ' ', '\t', '"', '\'']).starts_with(kind.as_str())
    });
    is_meant.then(|| (kind, Node { line, value: Value::Map(Vec::new()) }))
}

/// Returns an object that selects everything. Without a valid name, it is named after its line.
fn without_spec(node: &Node) -> EgressAddress {
    let text = |field| node.field("metadata")?.field(field)?.as_text();
    let name = text("name").filter(|name| names::dns1123_subdomain(name).is_ok());
    let name = name.map_or_else(|| format!("(line {})", node.line).into(), Arc::from);

    let created = text("creationTimestamp").map(Box::from);
    EgressAddress { created, ..EgressAddress::substitute(name) }
}

/// Sets the fields of `object` that are valid.
fn read_spec(spec: &Item<'_>, object: &mut EgressAddress) {
    let Some(mut spec) = spec.fields() else { return };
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
    use crate::cluster::parse::parse;
    use crate::cluster::{LabelSelector, Object};

    const VALID: &str = "apiVersion: weft.io/v1alpha1\nkind: EgressAddress\nmetadata: {name: billing}\n\
        spec:\n  addresses: [192.0.2.250]\n  namespaceSelector: {matchLabels: {team: billing}}\n  \
        destinations: [198.51.100.0/24]\n";

    #[test]
    fn an_invalid_object_names_its_field_and_still_selects_its_pods() {
        let object = |text: &str| {
            let mut manifests = parse(text);
            let closed = manifests.refused.pop().and_then(|refused| refused.closed);
            let found = manifests.accepted.pop().or(closed).map(|found| found.object);
            let Some(Object::EgressAddress(egress)) = found else { panic!("{text}") };
            egress
        };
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
