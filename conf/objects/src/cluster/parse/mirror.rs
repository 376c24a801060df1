//! v1 Endpoints, converted to EndpointSlices as the Kubernetes mirroring controller does.

use std::sync::Arc;

use super::meta::meta;
use super::reader::{Fields, Item};
use super::service::{is_proxied, port_protocol};
use super::slice::{ports, target};
use crate::cluster::names;
use crate::cluster::object::{EndpointSlice, Hints, IpFamily, ObjectName, SliceEndpoint};

/// The manifest's `kind` value.
pub(crate) const KIND: &str = "Endpoints";

/// Maximum number of subsets, and of ready or unready addresses per subset.
const LIST_MAX: usize = 1000;

/// The label that excludes an object from mirroring.
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";

/// Separates the Endpoints name from an index in a slice name. No declared name can contain it.
const SEPARATOR: char = ':';

/// Returns the name of the Endpoints object that the slice with this name mirrors.
pub(crate) fn source_of(slice: &str) -> Option<&str> {
    slice.split_once(SEPARATOR).map(|(name, _)| name)
}

/// Returns one slice per subset and IP family, or one empty slice if there are no addresses.
pub(super) fn slices(root: &Item<'_>) -> Option<Vec<EndpointSlice>> {
    let mut object = root.fields()?;
    object.pass(&["apiVersion", "kind"]);
    let meta = meta(&mut object, names::dns1123_subdomain, true);
    let subsets = object.list("subsets", LIST_MAX);
    object.finish();
    let meta = meta?;
    let mut parts = Vec::new();
    for mut subset in subsets.iter().filter_map(Item::fields) {
        let mut all = Vec::new();
        for (field, ready) in [("addresses", true), ("notReadyAddresses", false)] {
            let items = subset.list(field, LIST_MAX);
            let items = items.iter().filter_map(Item::fields);
            all.extend(items.filter_map(|fields| endpoint(fields, ready, &meta.namespace)));
        }
        if all.is_empty() {
            subset.tolerate("addresses", "a subset needs addresses or notReadyAddresses");
        }
        let items = subset.list("ports", usize::MAX);
        for mut port in items.iter().filter_map(Item::fields) {
            port.need("port");
            if items.len() > 1 && port.non_empty("name").is_none() {
                port.tolerate("name", "a subset with multiple ports must name each port");
            }
        }
        let ports = ports(&mut subset, port_protocol);
        subset.finish();
        let (v4, v6): (Vec<_>, Vec<_>) = all.into_iter().partition(|end| end.address.is_ipv4());
        parts.extend([(IpFamily::V4, v4, ports.clone()), (IpFamily::V6, v6, ports)]);
    }
    parts.retain(|(_, endpoints, _)| !endpoints.is_empty());
    if meta.labels.get(SKIP_MIRROR).is_some_and(|value| value.as_ref() == "true") {
        root.note(format!("has no effect because of the label {SKIP_MIRROR}"));
        parts.clear();
    }
    if parts.is_empty() {
        parts.push((IpFamily::V4, Vec::new(), Vec::new()));
    }
    let slices = parts.into_iter().enumerate().map(|(ix, (family, endpoints, ports))| {
        let name = format!("{}{SEPARATOR}{ix}", meta.name);
        EndpointSlice {
            id: ObjectName::new(Arc::clone(&meta.namespace), name),
            service: Some(Arc::clone(&meta.name)),
            family,
            endpoints: endpoints.into(),
            ports: ports.into(),
            proxied: is_proxied(&meta.labels),
        }
    });
    Some(slices.collect())
}

fn endpoint(mut fields: Fields<'_>, ready: bool, namespace: &Arc<str>) -> Option<SliceEndpoint> {
    let address = fields.need("ip").and_then(|item| item.address(names::reachable_address));
    let hostname = fields.get("hostname").filter(|item| item.text() != Some(""));
    let hostname = hostname.and_then(|item| item.name(names::dns1123_label));
    let node = fields.get("nodeName").and_then(|item| item.name(names::dns1123_subdomain));
    let pod = fields.get("targetRef").and_then(|item| target(&item, namespace));
    fields.finish();
    Some(SliceEndpoint {
        address: address?,
        ready,
        serving: ready,
        terminating: false,
        hostname,
        node,
        zone: None,
        hints: Hints::default(),
        pod,
    })
}
