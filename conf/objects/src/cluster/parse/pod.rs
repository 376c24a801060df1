//! The networking fields of v1 Pod. Other fields are left to the kubelet and not validated.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::Origin;
use super::meta::{Meta, labels as labels_of, meta};
use super::reader::{Fields, Item};
use super::service::port_protocol;
use crate::cluster::names;
use crate::cluster::object::{ContainerPort, Pod};

/// Maximum number of containers per pod. Kubernetes limits only the object size.
const CONTAINERS_MAX: usize = 1000;

/// Maximum number of ports per container.
const PORTS_MAX: usize = 1000;

pub(super) fn pod(object: &mut Fields<'_>) -> Option<Arc<Pod>> {
    let meta = meta(object, names::dns1123_subdomain, true);
    let spec = spec_of(&mut object.need("spec")?.fields()?);
    let status = object.map("status").map(|mut status| status_of(&mut status)).unwrap_or_default();
    let meta = meta?;
    Some(Arc::new(Pod {
        id: meta.id(),
        labels: meta.labels,
        node: spec.node,
        hostname: spec.hostname,
        subdomain: spec.subdomain,
        host_network: spec.host_network,
        ports: spec.ports.into(),
        addresses: status.addresses.into(),
        ready: status.ready,
        finished: status.finished,
        terminating: meta.terminating,
    }))
}

/// Builds a pod that has only its identity. Returns `None` if its `status` has no valid address.
pub(super) fn unready(
    meta: Meta<'_>,
    object: &mut Fields<'_>,
    status: &mut Fields<'_>,
) -> Option<Pod> {
    let Status { addresses, finished, .. } = status_of(status);
    // The addresses of such a pod are its node's.
    let on_host = object.map("spec").is_some_and(|mut spec| spec_of(&mut spec).host_network);
    if addresses.is_empty() || on_host {
        return None;
    }

    Some(Pod {
        id: meta.id(),
        labels: meta.labels,
        node: None,
        hostname: None,
        subdomain: None,
        host_network: false,
        ports: Box::default(),
        addresses: addresses.into(),
        ready: Some(false),
        finished,
        terminating: false,
    })
}

/// Builds a pod from the template of a workload (Deployment, CronJob, ...), named after the
/// workload. Returns `None` if there is no pod template.
pub(super) fn pod_of_workload(object: &mut Fields<'_>) -> Option<Arc<Pod>> {
    let id = meta(object, names::dns1123_subdomain, true)?.id();
    let mut spec = object.map("spec")?;
    let mut job = spec.map("jobTemplate").and_then(|mut job| job.map("spec"));
    let mut template = job.as_mut().unwrap_or(&mut spec).map("template")?;
    let labels = template.map("metadata").and_then(|mut meta| meta.get("labels"));
    let labels = labels.map(|item| labels_of(&item)).unwrap_or_default();
    let spec = spec_of(&mut template.map("spec")?);
    Some(Arc::new(Pod {
        id,
        labels,
        node: spec.node,
        hostname: spec.hostname,
        subdomain: spec.subdomain,
        host_network: spec.host_network,
        ports: spec.ports.into(),
        addresses: Box::default(),
        ready: None,
        finished: false,
        terminating: false,
    }))
}

/// The supported `spec` fields.
struct Spec {
    node: Option<Arc<str>>,
    hostname: Option<Arc<str>>,
    subdomain: Option<Arc<str>>,
    host_network: bool,
    ports: Vec<ContainerPort>,
}

fn spec_of(spec: &mut Fields<'_>) -> Spec {
    let node = spec.get("nodeName").filter(|item| item.text() != Some(""));
    let node = node.and_then(|item| item.name(names::dns1123_subdomain));
    let hostname = spec.get("hostname").filter(|item| item.text() != Some(""));
    let hostname = hostname.and_then(|item| item.name(names::dns1123_label));
    let subdomain = spec.get("subdomain").filter(|item| item.text() != Some(""));
    let subdomain = subdomain.and_then(|item| item.name(names::dns1123_label));
    let host_network = spec.get("hostNetwork").and_then(|item| item.boolean()).unwrap_or(false);
    let mut ports = Vec::new();
    for item in spec.list("containers", CONTAINERS_MAX) {
        if let Some(mut container) = item.fields() {
            container_ports(&mut container, &mut ports);
        }
    }
    for item in spec.list("initContainers", CONTAINERS_MAX) {
        let Some(mut container) = item.fields() else { continue };
        // Only sidecars keep running. Other init containers exit before the pod starts.
        let restarts = container.get("restartPolicy");
        if restarts.is_some_and(|item| item.text() == Some("Always")) {
            container_ports(&mut container, &mut ports);
        }
    }
    Spec { node, hostname, subdomain, host_network, ports }
}

fn container_ports(container: &mut Fields<'_>, ports: &mut Vec<ContainerPort>) {
    let mut seen = BTreeSet::new();
    for item in container.list("ports", PORTS_MAX) {
        let Some(mut fields) = item.fields() else { continue };
        let name = fields.get("name").filter(|item| item.text() != Some(""));
        let name = name.map_or_else(|| Some("".into()), |item| item.name(names::port_name));
        if name.as_ref().is_some_and(|name| !name.is_empty() && !seen.insert(Arc::clone(name))) {
            fields.tolerate("name", "must be unique in the container");
        }
        let protocol = port_protocol(&mut fields);
        let port = fields.need("containerPort").and_then(|item| item.port());
        let host_port = fields.get("hostPort").and_then(|item| {
            let port = u16::try_from(item.integer(0, 65_535)?).ok().filter(|port| *port != 0)?;
            if item.origin() == Origin::File {
                item.note("has no effect here: host ports come from the container runtime");
            }
            Some(port)
        });
        let host_ip = fields.get("hostIP").filter(|item| item.text() != Some(""));
        let host_ip = host_ip.and_then(|item| item.lenient(|item| item.address(names::address)));
        fields.finish();
        if let (Some(name), Some(protocol), Some(port)) = (name, protocol, port) {
            ports.push(ContainerPort { name, protocol, port, host_port, host_ip });
        }
    }
}

#[derive(Default)]
struct Status {
    addresses: Vec<IpAddr>,
    ready: Option<bool>,
    finished: bool,
}

fn status_of(status: &mut Fields<'_>) -> Status {
    let mut found = Status::default();
    let address = |item: Item<'_>| item.address(names::address);
    for item in status.list("podIPs", 2) {
        let ip = item.fields().and_then(|mut fields| fields.get("ip"));
        found.addresses.extend(ip.and_then(address));
    }
    if matches!(found.addresses[..], [first, second] if first.is_ipv4() == second.is_ipv4()) {
        status.tolerate("podIPs", "at most one address per IP family is allowed");
    }
    let single = status.get("podIP").filter(|item| item.text() != Some(""));
    if let Some(single) = single.and_then(address)
        && found.addresses.is_empty()
    {
        found.addresses.push(single);
    }
    for item in status.list("conditions", CONTAINERS_MAX) {
        let Some(mut condition) = item.fields() else { continue };
        if condition.get("type").is_some_and(|item| item.text() == Some("Ready")) {
            found.ready =
                Some(condition.get("status").is_some_and(|item| item.text() == Some("True")));
        }
    }
    match status.get("phase").and_then(|item| item.text()) {
        Some("Succeeded" | "Failed") => found.finished = true,
        // The pod has not started, so none of its containers can be ready.
        Some("Pending") => found.ready = Some(found.ready.unwrap_or(false)),
        Some(_) | None => {}
    }
    found
}
