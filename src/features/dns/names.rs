//! Conversion of cluster state into a DNS [`Directory`]. No I/O.

use std::sync::Arc;

use conf::cluster::{Authority, ClusterState, Delta, PodView, ServiceType, ServiceView, linked};
use hickory_proto::rr::Name;

use super::directory::{Directory, Endpoint, Pod, Port, Target};
use super::place;

/// Applies the changes listed in `delta` to `directory`.
pub fn update(directory: &mut Directory, state: &ClusterState, delta: &Delta) {
    directory.has_pod_names = state.config().authority == Authority::Weft;
    for id in &delta.services {
        let view = state.service(&id.namespace, &id.name);
        let mut target = view.and_then(|view| target(view));
        // A derived Service has its name only in the zone of the cluster set.
        let imported = view.and_then(|view| view.service.imported_name()).cloned();
        directory.set_import(id, imported.and_then(|name| Some((name, target.take()?))));
        let has_cluster_ip = matches!(target, Some(Target::Cluster { .. }));
        directory.set_service(&id.namespace, &id.name, target);
        if let Some(view) = view.filter(|_| has_cluster_ip) {
            // SRV records point to the cluster IP, so the endpoints' ports are not needed.
            let hosts = view.endpoints.endpoints.iter().filter_map(published);
            directory.set_endpoints(&id.namespace, &id.name, hosts.collect());
        }
        directory.set_namespace(&id.namespace, state.has_namespace(&id.namespace));
    }
    if place::is_in(&delta.services) {
        directory.set_servers(place::of_service(state));
    }
    let is_local = |namespace: &str| linked::cluster_of(namespace).is_none();
    for id in delta.pods.iter().filter(|id| is_local(&id.namespace)) {
        let pod = state.pod(&id.namespace, &id.name).filter(|pod| !pod.is_finished());
        directory.containers.set(id, pod.map(AsRef::as_ref));
        directory.set_pod(&id.namespace, &id.name, pod.map(|pod| place(pod)));
        directory.set_namespace(&id.namespace, state.has_namespace(&id.namespace));
    }
    for namespace in delta.namespaces.iter().filter(|namespace| is_local(namespace)) {
        directory.set_namespace(namespace, state.has_namespace(namespace));
    }
}

/// Builds a directory from the full cluster state.
pub fn directory(state: &ClusterState) -> Directory {
    let mut directory = Directory::default();
    let delta = Delta {
        services: state.services().map(|view| view.service.id.clone()).collect(),
        pods: state.pods().map(|pod| pod.id.clone()).collect(),
        namespaces: state.namespaces().map(|one| Arc::clone(&one.name)).collect(),
        ..Delta::default()
    };
    update(&mut directory, state, &delta);
    for always in ["default", "kube-system"] {
        directory.set_namespace(always, state.has_namespace(always));
    }
    directory
}

/// Returns what a Service's name resolves to, or `None` if the Service is rejected.
fn target(view: &ServiceView) -> Option<Target> {
    if view.refused.is_some() {
        return None;
    }
    let service = &view.service;
    if service.kind == ServiceType::ExternalName {
        let mut name = Name::from_ascii(service.external_name.as_deref()?).ok()?;
        name.set_fqdn(true);
        return Some(Target::External(name));
    }
    if service.is_headless() {
        return Some(Target::Headless(endpoints(view)));
    }
    let ports = service.ports.iter().map(|port| Port {
        name: port.name.to_string(),
        protocol: port.protocol,
        number: port.port,
    });
    Some(Target::Cluster { addresses: view.cluster_ips.to_vec(), ports: ports.collect() })
}

/// Returns the endpoints to publish in DNS.
fn endpoints(view: &ServiceView) -> Vec<Endpoint> {
    let all = &view.endpoints;
    let mut found: Vec<Option<Endpoint>> = all.endpoints.iter().map(published).collect();
    for port in &all.ports {
        for (ix, number) in &port.targets {
            let end = usize::try_from(*ix).ok().and_then(|ix| found.get_mut(ix));
            if let Some(Some(end)) = end {
                let name = port.name.to_string();
                end.ports.push(Port { name, protocol: port.protocol, number: *number });
            }
        }
    }
    found.into_iter().flatten().collect()
}

/// Returns a ready endpoint without its ports.
fn published(end: &conf::cluster::Endpoint) -> Option<Endpoint> {
    end.ready.then(|| Endpoint {
        address: end.address,
        hostname: end.hostname.as_deref().map(str::to_owned),
        ports: Vec::new(),
    })
}

fn place(pod: &PodView) -> Pod {
    Pod { addresses: pod.addresses.to_vec(), host_network: pod.host_network }
}

#[cfg(test)]
mod tests {
    use conf::cluster::{Change, ObjectName, PodFact};

    use super::*;

    fn pod(name: &str, last: u8, labels: &[(&str, &str)]) -> Change {
        Change::SetPod(PodFact {
            id: ObjectName::new("default", name),
            node: "n1".into(),
            addresses: Box::new([[10, 244, 1, last].into()]),
            labels: labels.iter().copied().collect(),
            host_network: false,
            since_ms: 1,
        })
    }

    #[test]
    fn directory_tracks_added_and_removed_pods() {
        let mut state = ClusterState::default();
        let mut directory = directory(&state);
        assert!(directory.has_namespace("default") && !directory.has_namespace("lab"));
        let delta = state.apply([pod("web-0", 7, &[("app", "web")])]);
        update(&mut directory, &state, &delta);
        assert_eq!(directory.client([10, 244, 1, 7].into()).unwrap().1, "web-0");
        let gone = Change::RemovePod { id: ObjectName::new("default", "web-0"), node: "n1".into() };
        let delta = state.apply([gone]);
        update(&mut directory, &state, &delta);
        assert_eq!(directory.size(), (0, 0));
    }
}
