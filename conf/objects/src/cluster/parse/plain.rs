//! v1 Namespace, Node and Secret; networking.k8s.io/v1 ServiceCIDR.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use base64::engine::general_purpose::{GeneralPurpose, PAD};
use base64::{Engine as _, alphabet};
use ipnetwork::IpNetwork;

use super::meta::meta;
use super::reader::Fields;
use super::service::range;
use crate::cluster::labels::Labels;
use crate::cluster::names;
use crate::cluster::object::{Namespace, Node, Secret, ServiceCidr};

/// The label that the API server sets on every namespace.
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

/// Maximum size of a Secret in bytes (`MaxSecretSize`).
const SECRET_LEN_MAX: usize = 1 << 20;

/// Base64 as the API server decodes it, ignoring the unused bits of the last character.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Maximum number of addresses per node. Cloud providers list the secondary addresses of all
/// interfaces.
const ADDRESSES_MAX: usize = 1000;

/// Maximum number of taints per node.
const TAINTS_MAX: usize = 1000;

/// Maximum number of conditions per node. Controllers add their own.
const CONDITIONS_MAX: usize = 1000;

/// The taint that the cluster autoscaler sets on a node before deleting it (KEP-3836).
const DELETED_SOON: &str = "ToBeDeletedByClusterAutoscaler";

pub(super) fn namespace(object: &mut Fields<'_>) -> Option<Arc<Namespace>> {
    object.pass(&["spec", "status"]);
    let meta = meta(object, names::dns1123_label, false)?;
    let name = (Arc::from(NAMESPACE_NAME), Arc::clone(&meta.name));
    let labels: Labels = meta
        .labels
        .iter()
        .map(|(key, value)| (Arc::clone(key), Arc::clone(value)))
        .chain([name])
        .collect();
    Some(Arc::new(Namespace { name: meta.name, labels }))
}

pub(super) fn node(object: &mut Fields<'_>) -> Option<Arc<Node>> {
    let meta = meta(object, names::dns1123_subdomain, false);
    let mut pod_cidrs: Vec<IpNetwork> = Vec::new();
    let mut is_deleted_soon = false;
    if let Some(mut spec) = object.map("spec") {
        let taints = spec.list("taints", TAINTS_MAX);
        let mut keys = taints.iter().filter_map(|taint| taint.fields()?.get("key")?.text());
        is_deleted_soon = keys.any(|key| key == DELETED_SOON);
        let ranges = spec.list("podCIDRs", 2);
        pod_cidrs.extend(ranges.iter().filter_map(range));
        if matches!(pod_cidrs[..], [first, second] if first.is_ipv4() == second.is_ipv4()) {
            spec.tolerate("podCIDRs", "at most one CIDR per IP family is allowed");
        }
        let single = spec.get("podCIDR").filter(|item| item.text() != Some(""));
        if let Some(single) = single.as_ref().and_then(range)
            && pod_cidrs.is_empty()
        {
            pod_cidrs.push(single);
        }
    }
    let (mut internal, mut external): (Vec<IpAddr>, Vec<IpAddr>) = (Vec::new(), Vec::new());
    let mut has_network = false;
    let mut is_shutting_down = false;
    if let Some(mut status) = object.map("status") {
        for item in status.list("addresses", ADDRESSES_MAX) {
            let Some(mut fields) = item.fields() else { continue };
            let addresses = match fields.need("type").and_then(|item| item.text()) {
                Some("InternalIP") => &mut internal,
                Some("ExternalIP") => &mut external,
                // Hostnames and DNS names.
                Some(_) | None => continue,
            };
            let Some(address) = fields.need("address") else { continue };
            addresses.extend(address.lenient(|item| item.address(names::address)));
        }
        for item in status.list("conditions", CONDITIONS_MAX) {
            let Some(mut condition) = item.fields() else { continue };
            let mut is =
                |name, text| condition.get(name).is_some_and(|value| value.text() == Some(text));
            has_network |= is("type", "NetworkUnavailable") && is("status", "False");
            if is("type", "Ready") && is("status", "False") {
                // The kubelet has no other sign of a graceful node shutdown.
                let message = condition.get("message").and_then(|item| item.text());
                is_shutting_down =
                    message.is_some_and(|message| message.contains("node is shutting down"));
            }
        }
    }
    internal.append(&mut external);
    let meta = meta?;
    Some(Arc::new(Node {
        name: meta.name,
        labels: meta.labels,
        addresses: internal.into(),
        pod_cidrs: pod_cidrs.into(),
        leaving: meta.terminating || is_deleted_soon || is_shutting_down,
        has_network,
    }))
}

pub(super) fn service_cidr(object: &mut Fields<'_>) -> Option<Arc<ServiceCidr>> {
    object.pass(&["status"]);
    let meta = meta(object, names::dns1123_subdomain, false);
    let mut ranges: Vec<IpNetwork> = Vec::new();
    if let Some(mut spec) = object.map("spec") {
        for item in spec.list("cidrs", 2) {
            let Some(found) = range(&item) else { continue };
            item.tolerate_unless(|text| match text == found.to_string() {
                true => Ok(()),
                false => Err(format!("must be written as {found}")),
            });
            if ranges.iter().any(|known| known.is_ipv4() == found.is_ipv4()) {
                item.refuse("Invalid value: at most one CIDR per IP family is allowed");
            }
            ranges.push(found);
        }
    }
    if ranges.is_empty() {
        object.refuse(
            "spec.cidrs",
            "Required value: specify one CIDR, or one per IP family".to_owned(),
        );
    }
    Some(Arc::new(ServiceCidr { name: meta?.name, ranges: ranges.into() }))
}

pub(super) fn secret(object: &mut Fields<'_>) -> Option<Arc<Secret>> {
    object.pass(&["immutable"]);
    let meta = meta(object, names::dns1123_subdomain, true);
    let kind = object.get("type").and_then(|item| item.text());
    let mut data: BTreeMap<Arc<str>, Box<[u8]>> = BTreeMap::new();
    for (entry, item) in object.get("data").map(|item| item.entries()).unwrap_or_default() {
        if let Err(why) = names::data_key(&entry.key) {
            item.refuse(format!("Invalid key: {why}"));
            continue;
        }
        // Error messages must not include the secret value.
        let Some(text) = item.text_or_empty() else { continue };
        if text.contains([' ', '\t']) {
            item.tolerate("base64 must not contain spaces or tabs");
        }
        match BASE64.decode(text.split_ascii_whitespace().collect::<String>()) {
            Ok(bytes) => {
                data.insert(entry.key.as_str().into(), bytes.into());
            }
            Err(_) => item.refuse("Invalid value: must be base64; use stringData for plain text"),
        }
    }
    for (entry, item) in object.get("stringData").map(|item| item.entries()).unwrap_or_default() {
        match (names::data_key(&entry.key), item.text_or_empty()) {
            (Err(why), _) => item.refuse(format!("Invalid key: {why}")),
            (Ok(()), Some(text)) => {
                data.insert(entry.key.as_str().into(), text.as_bytes().into());
            }
            (Ok(()), None) => {}
        }
    }
    let len: usize = data.values().map(|bytes| bytes.len()).sum();
    if len > SECRET_LEN_MAX {
        object.refuse(
            "data",
            format!("Too long: {len} bytes: must have at most {SECRET_LEN_MAX} bytes"),
        );
    }
    if kind == Some("kubernetes.io/tls")
        && !(data.contains_key("tls.crt") && data.contains_key("tls.key"))
    {
        object.tolerate("data", "a Secret of type kubernetes.io/tls needs tls.crt and tls.key");
    }
    let meta = meta?;
    Some(Arc::new(Secret { id: meta.id(), kind: kind.unwrap_or("Opaque").into(), data }))
}
