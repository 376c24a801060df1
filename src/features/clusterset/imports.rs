//! The merging of all clusters' exports of a Service (KEP-1645), and the objects through which a node serves it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use objects::cluster::{
    Authority, Change, ClusterIp, ClusterState, EndpointSlice, FamilyPolicy, Hints, IpFamily,
    LoadBalancer, Namespace, Object, ObjectKey, ObjectKind, ObjectName, Pod, Protocol, Service,
    ServiceExport, ServicePort, ServiceType, SliceEndpoint, SlicePort, TargetPort,
    TrafficDistribution, TrafficPolicy, linked,
};

use crate::catalog::{Catalog, Endpoint, Export, Item, Key, Port, dashed, endpoints_of};

/// The size that Kubernetes gives its own slices.
const SLICE_LEN_MAX: usize = 100;

/// A Service of the cluster set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The oldest export, with the ports and the IP families of all.
    pub service: Export,
    /// The exporting clusters, that of the oldest export first.
    pub clusters: Vec<Arc<str>>,
    /// The first property in which the exports differ, as the reason of the condition `Conflict`.
    pub conflict: Option<&'static str>,
    /// The endpoints, each slice with its cluster.
    pub slices: Vec<(Arc<str>, Arc<EndpointSlice>)>,
}

/// A linked cluster.
#[derive(Debug, Clone, Copy)]
pub struct Remote<'a> {
    /// Its catalog.
    pub catalog: &'a Catalog,
    /// Whether its endpoints are ready. Otherwise, they only keep their connections.
    pub is_reachable: bool,
}

/// All that the imports depend on.
#[derive(Debug)]
pub struct Sources<'a> {
    /// This cluster's name, if it has any link.
    pub name: Option<&'a str>,
    /// Its objects.
    pub state: &'a ClusterState,
    /// Its ServiceExports.
    pub exports: &'a BTreeMap<ObjectName, ServiceExport>,
    /// The families of its Service ranges, the primary one first.
    pub families: &'a [IpFamily],
    /// The linked clusters by name.
    pub remotes: BTreeMap<&'a str, Remote<'a>>,
}

/// One cluster's export, with its endpoints.
struct Part<'a> {
    cluster: &'a str,
    is_own: bool,
    is_reachable: bool,
    export: Export,
    endpoints: Vec<Endpoint>,
}

/// The Services of the cluster set, as one node serves them.
#[derive(Debug, Default)]
pub struct Imports(BTreeMap<ObjectName, Arc<Import>>);

impl Imports {
    /// All imports by name.
    pub fn all(&self) -> &BTreeMap<ObjectName, Arc<Import>> {
        &self.0
    }

    /// Returns the changes to the cluster state that follow from changed `items` of linked clusters, and
    /// from changes to the Services `ids`.
    pub fn update(
        &mut self,
        sources: &Sources<'_>,
        items: &BTreeSet<(Arc<str>, Key)>,
        mut ids: BTreeSet<ObjectName>,
    ) -> Vec<Change> {
        let mut changes = Vec::new();
        for (cluster, key) in items {
            let item = sources.remotes.get(&**cluster).and_then(|remote| remote.catalog.get(key));
            match key {
                Key::Export(id) | Key::Endpoint(id, _) => drop(ids.insert(id.clone())),
                Key::Namespace(name) => changes.push(namespace_change(cluster, name, item)),
                Key::Pod(id) => changes.push(pod_change(cluster, id, item)),
            }
        }
        let authority = sources.state.config().authority;
        for id in ids {
            let import = sources.import(&id).map(Arc::new);
            if self.0.get(&id) == import.as_ref() {
                continue;
            }
            let objects = |import: Option<&Arc<Import>>| {
                import.map(|import| import.objects(authority)).unwrap_or_default()
            };
            let (before, after) = (objects(self.0.remove(&id).as_ref()), objects(import.as_ref()));
            let kept = BTreeSet::from_iter(after.iter().map(Object::key));
            let gone = before.iter().map(Object::key).filter(|key| !kept.contains(key));
            // The API server's Service of the same name stays until the server deletes it.
            let current = sources.state.service(&id.namespace, &linked::derived_name(&id.name));
            let is_foreign = authority != Authority::Weft
                && current.is_some_and(|view| !view.service.is_headless());
            let is_own = |key: &ObjectKey| !is_foreign || key.kind != ObjectKind::Service;
            changes.extend(gone.filter(is_own).map(Change::Remove));
            changes
                .extend(after.into_iter().filter(|object| is_own(&object.key())).map(Change::Set));
            self.0.extend(import.map(|import| (id, import)));
        }
        changes
    }

    /// Returns the headless Services whose names the API server has given up. Those are among the `changed` ones.
    pub fn restore(&self, state: &ClusterState, changed: &BTreeSet<ObjectName>) -> Vec<Change> {
        let is_gone = |id: &&ObjectName| state.service(&id.namespace, &id.name).is_none();
        let gone = BTreeSet::from_iter(changed.iter().filter(is_gone));
        let headless =
            self.0.values().filter(|import| !gone.is_empty() && import.service.is_headless);
        let missing = headless.filter(|import| gone.contains(&import.derived_id()));
        missing.map(|import| Change::Set(Object::Service(Arc::new(import.derived())))).collect()
    }
}

fn namespace_change(cluster: &str, name: &str, item: Option<&Item>) -> Change {
    let name = linked::namespace(cluster, name);
    let Some(Item::Namespace(_, labels)) = item else {
        return Change::Remove(ObjectKey {
            kind: ObjectKind::Namespace,
            id: ObjectName::new("", name),
        });
    };
    Change::Set(Object::Namespace(Arc::new(Namespace { name, labels: labels.clone() })))
}

fn pod_change(cluster: &str, id: &ObjectName, item: Option<&Item>) -> Change {
    let id = ObjectName::new(linked::namespace(cluster, &id.namespace), Arc::clone(&id.name));
    let Some(Item::Pod(pod)) = item else {
        return Change::Remove(ObjectKey { kind: ObjectKind::Pod, id });
    };
    Change::Set(Object::Pod(Arc::new(Pod {
        id,
        labels: pod.labels.clone(),
        node: None,
        hostname: None,
        subdomain: None,
        host_network: false,
        ports: pod.ports.as_slice().into(),
        addresses: pod.addresses.as_slice().into(),
        ready: None,
        finished: false,
        terminating: false,
    })))
}

impl Sources<'_> {
    fn import(&self, id: &ObjectName) -> Option<Import> {
        let is_kubernetes = self.state.config().authority != Authority::Weft;
        if is_kubernetes && self.state.namespace(&id.namespace).is_none() {
            return None;
        }
        let mut parts = Vec::from_iter(self.own_part(id));
        parts.extend(self.remotes.iter().filter_map(|(cluster, remote)| {
            let Remote { catalog, is_reachable } = *remote;
            let export = catalog.export(id)?.clone();
            let endpoints = catalog.endpoints(id).cloned().collect();
            Some(Part { cluster, is_own: false, is_reachable, export, endpoints })
        }));
        drain_unreachable(&mut parts);
        parts.sort_by_cached_key(|part| {
            (part.export.created.is_none(), part.export.created.clone(), part.cluster)
        });

        let oldest = &parts.first()?.export;
        let mut service =
            Export { ports: Vec::new(), families: self.families.to_vec(), ..oldest.clone() };
        let has_family =
            |family: &IpFamily| parts.iter().any(|part| part.export.families.contains(family));
        service.families.retain(has_family);
        for port in parts.iter().flat_map(|part| &part.export.ports) {
            if !service
                .ports
                .iter()
                .any(|known| known.name == port.name || is_same_number(known, port))
            {
                service.ports.push(port.clone());
            }
        }
        Some(Import {
            clusters: parts.iter().map(|part| part.cluster.into()).collect(),
            conflict: parts.iter().find_map(|part| conflict(oldest, &part.export)),
            slices: parts.iter().flat_map(|part| part.slices(&service)).collect(),
            service,
        })
    }

    fn own_part(&self, id: &ObjectName) -> Option<Part<'_>> {
        let export = Export::of(self.state, self.exports.get(id)?).ok()?;
        let endpoints = endpoints_of(self.state.service(&id.namespace, &id.name)?);
        Some(Part { cluster: self.name?, is_own: true, is_reachable: true, export, endpoints })
    }
}

/// Makes the endpoints of unreachable clusters terminating. Their connections then outlast the outage,
/// and new ones wait for its end only if no other cluster serves them.
fn drain_unreachable(parts: &mut [Part<'_>]) {
    let is_ready = |endpoint: &Endpoint| matches!(endpoint.conditions, [true, _, _]);
    let is_served =
        parts.iter().any(|part| part.is_reachable && part.endpoints.iter().any(is_ready));

    let unreachable = parts.iter_mut().filter(|part| !part.is_reachable);
    for endpoint in unreachable.flat_map(|part| &mut part.endpoints) {
        let [ready, serving, _] = endpoint.conditions;
        endpoint.conditions = [false, ready || serving, true];
        if is_served {
            // A UDP flow never times out while its client sends, so it has to be moved.
            endpoint.ports.retain(|port| port.protocol != Protocol::Udp);
        }
    }
}

fn is_same_number(one: &Port, other: &Port) -> bool {
    (one.protocol, one.number) == (other.protocol, other.number)
}

fn conflict(one: &Export, other: &Export) -> Option<&'static str> {
    let [ports, other_ports] = [one, other].map(|export| BTreeSet::from_iter(&export.ports));
    let [families, other_families] =
        [one, other].map(|export| BTreeSet::from_iter(&export.families));
    let differences = [
        (one.is_headless != other.is_headless, "TypeConflict"),
        (ports != other_ports, "PortConflict"),
        (one.affinity_s.is_some() != other.affinity_s.is_some(), "SessionAffinityConflict"),
        (one.affinity_s != other.affinity_s, "SessionAffinityConfigConflict"),
        (one.labels != other.labels, "LabelsConflict"),
        (one.annotations != other.annotations, "AnnotationsConflict"),
        (one.internal_policy != other.internal_policy, "InternalTrafficPolicyConflict"),
        (one.distribution != other.distribution, "TrafficDistributionConflict"),
        (families != other_families, "IPFamilyConflict"),
    ];
    differences.into_iter().find_map(|(differs, reason)| differs.then_some(reason))
}

/// Returns the name of a port in the derived Service, in which only a sole port may lack one.
pub(crate) fn port_name(service: &Export, port: &Port) -> Arc<str> {
    match port.name.is_empty() && service.ports.len() > 1 {
        true => format!("unnamed-{}", port.number).into(),
        false => Arc::clone(&port.name),
    }
}

impl Part<'_> {
    fn slices(&self, service: &Export) -> Vec<(Arc<str>, Arc<EndpointSlice>)> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for endpoint in &self.endpoints {
            // A port reaches only the clusters that export it.
            let targets =
                Vec::from_iter(service.ports.iter().enumerate().filter_map(|(ix, port)| {
                    let own = self.export.ports.iter().find(|own| is_same_number(own, port))?;
                    let is_target = |target: &&Port| {
                        (&target.name, target.protocol) == (&own.name, own.protocol)
                    };
                    Some((ix, endpoint.ports.iter().find(is_target)?.number))
                }));
            let group = groups.entry((IpFamily::of(endpoint.address), targets)).or_default();
            group.push(self.slice_endpoint(service, endpoint));
        }
        let (derived, mut slices) = (linked::derived_name(&service.id.name), Vec::new());
        for ((family, targets), endpoints) in groups {
            let ports = Box::from_iter(targets.into_iter().map(|(ix, number)| {
                let port = &service.ports[ix];
                let (name, app_protocol) = (port_name(service, port), port.app_protocol.clone());
                SlicePort { name, protocol: port.protocol, port: Some(number), app_protocol }
            }));
            for endpoints in endpoints.chunks(SLICE_LEN_MAX) {
                let name = format!("{derived}.{}.{}", self.cluster, slices.len());
                let slice = EndpointSlice {
                    id: ObjectName::new(Arc::clone(&service.id.namespace), name),
                    service: Some(Arc::clone(&derived)),
                    family,
                    endpoints: endpoints.into(),
                    ports: ports.clone(),
                    proxied: true,
                };
                slices.push((self.cluster.into(), Arc::new(slice)));
            }
        }
        slices
    }

    fn slice_endpoint(&self, service: &Export, endpoint: &Endpoint) -> SliceEndpoint {
        let Endpoint { address, conditions: [ready, serving, terminating], .. } = *endpoint;
        let namespace = match self.is_own {
            true => Arc::clone(&service.id.namespace),
            false => linked::namespace(self.cluster, &service.id.namespace),
        };
        let (zone, node) = (endpoint.zone.clone(), endpoint.node.clone());
        let prefers_node = service.distribution == Some(TrafficDistribution::PreferSameNode);
        let hints = Hints {
            zones: zone.iter().filter(|_| service.distribution.is_some()).cloned().collect(),
            nodes: node.iter().filter(|_| prefers_node).cloned().collect(),
        };
        let pod = endpoint.pod.clone().map(|name| ObjectName { namespace, name });
        let hostname = endpoint.hostname.clone();
        SliceEndpoint { address, ready, serving, terminating, hostname, node, zone, hints, pod }
    }
}

impl Import {
    /// The name of the Service that has its address.
    pub fn derived_id(&self) -> ObjectName {
        linked::derived_id(&self.service.id)
    }

    /// The addresses of that Service.
    pub fn addresses<'s>(&self, state: &'s ClusterState) -> &'s [IpAddr] {
        let id = self.derived_id();
        state.service(&id.namespace, &id.name).map_or(&[], |view| &view.cluster_ips)
    }

    /// Whether it needs a cluster IP, and this cluster has one of its families.
    pub fn has_address(&self) -> bool {
        !self.service.is_headless && !self.service.families.is_empty()
    }

    /// Describes its conflict.
    pub fn describe_conflict(&self) -> Option<String> {
        let (reason, clusters) = (self.conflict?, self.clusters.join(", "));
        Some(format!(
            "{reason}: the exports of {clusters} differ, and that of {} takes precedence",
            self.clusters[0]
        ))
    }

    /// Returns what each node adds to its cluster state. An API server provides the Service with a cluster IP.
    fn objects(&self, authority: Authority) -> Vec<Object> {
        let has_service =
            self.service.is_headless || (self.has_address() && authority == Authority::Weft);
        let slices = self.slices.iter().map(|(cluster, slice)| {
            let mut slice = EndpointSlice::clone(slice);
            // No object of the source can have this name.
            slice.id.name = format!("{}:served", slice.id.name).into();
            for endpoint in &mut slice.endpoints {
                let host = endpoint.hostname.clone().unwrap_or_else(|| dashed(endpoint.address));
                endpoint.hostname = Some(format!("{host}.{cluster}").into());
            }
            Object::EndpointSlice(Arc::new(slice))
        });
        slices.chain(has_service.then(|| Object::Service(Arc::new(self.derived())))).collect()
    }

    fn derived(&self) -> Service {
        let service = &self.service;
        let ports = service.ports.iter().map(|port| ServicePort {
            name: port_name(service, port),
            protocol: port.protocol,
            port: port.number,
            target: TargetPort::Number(port.number),
            node_port: None,
            app_protocol: port.app_protocol.clone(),
        });
        let is_dual = service.families.len() > 1;
        Service {
            id: self.derived_id(),
            labels: [(linked::SERVICE_NAME, Arc::clone(&service.id.name))].into_iter().collect(),
            kind: ServiceType::ClusterIp,
            selector: Default::default(),
            ports: ports.collect(),
            cluster_ip: if service.is_headless { ClusterIp::Headless } else { ClusterIp::Auto },
            families: service.families.as_slice().into(),
            family_policy: if is_dual {
                FamilyPolicy::PreferDualStack
            } else {
                FamilyPolicy::SingleStack
            },
            external_name: None,
            external_ips: Box::default(),
            external_policy: TrafficPolicy::Cluster,
            internal_policy: service.internal_policy,
            affinity_s: service.affinity_s,
            publish_not_ready: false,
            distribution: service.distribution,
            load_balancer: LoadBalancer::default(),
            health_check_node_port: None,
            proxied: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{exported, imported};

    /// Returns each port of the derived Service with its endpoints.
    fn targets(state: &ClusterState, import: &Import) -> Vec<String> {
        let view = state.service("default", &import.derived_id().name).unwrap();
        let describe = |port: &ServicePort| {
            let served = view.endpoints.port(&port.name, port.protocol).into_iter();
            let targets = served.flat_map(|served| view.endpoints.of_port(served));
            let targets =
                String::from_iter(targets.map(|(to, number)| format!(" {}:{number}", to.address)));
            format!("{}/{}{targets}", port.name, port.port)
        };
        view.service.ports.iter().map(describe).collect()
    }

    fn older(text: String) -> String {
        text.replace("2026-", "2025-")
    }

    #[test]
    fn ports_are_merged_and_reach_only_the_clusters_that_export_them() {
        let east = exported(
            "web",
            "{ports: [{name: http, port: 80}, {name: admin, port: 81}]}",
            &["10.244.0.5"],
        );
        let west =
            "{ports: [{name: www, port: 80}, {name: admin, port: 82}, {name: extra, port: 83}]}";
        let (state, import) = imported(&east, &older(exported("web", west, &["10.244.1.5"])), true);
        assert_eq!(
            targets(&state, &import),
            ["www/80 10.244.0.5:80 241.0.1.5:80", "admin/82 241.0.1.5:82", "extra/83 241.0.1.5:83"]
        );
        assert_eq!(
            (import.conflict, import.clusters),
            (Some("PortConflict"), vec!["west".into(), "east".into()])
        );
    }

    #[test]
    fn an_unnamed_port_gets_a_name_beside_others() {
        let east = exported("web", "{ports: [{port: 80}]}", &["10.244.0.5"]);
        let west = exported("web", "{ports: [{name: tls, port: 443}]}", &["10.244.1.5"]);
        let (state, import) = imported(&east, &west, true);
        assert_eq!(
            targets(&state, &import),
            ["unnamed-80/80 10.244.0.5:80", "tls/443 241.0.1.5:443"]
        );
    }

    #[test]
    fn the_oldest_export_decides_and_the_conflict_has_the_reason_of_the_api() {
        let plain = exported("web", "{ports: [{port: 80}]}", &[]);
        assert_eq!(imported(&plain, &plain, true).1.conflict, None);
        for (field, reason) in [
            ("clusterIP: None", "TypeConflict"),
            ("sessionAffinity: ClientIP", "SessionAffinityConflict"),
            ("internalTrafficPolicy: Local", "InternalTrafficPolicyConflict"),
            ("trafficDistribution: PreferClose", "TrafficDistributionConflict"),
        ] {
            let other = exported("web", &format!("{{ports: [{{port: 80}}], {field}}}"), &[]);
            let [first, second] = [(&other, older(plain.clone())), (&plain, older(other.clone()))]
                .map(|(east, west)| imported(east, &west, true).1);
            assert_eq!([first.conflict, second.conflict], [Some(reason); 2]);
            assert_eq!(first.service, imported("", &older(plain.clone()), true).1.service);
            assert_ne!(first.service, second.service);
        }
    }

    #[test]
    fn an_unreachable_cluster_keeps_its_connections_and_only_its_udp_flows_move() {
        let spec = "{ports: [{name: tcp, port: 80}, {name: udp, port: 53, protocol: UDP}]}";
        let west = exported("web", spec, &["10.244.1.5"]);
        let (state, import) = imported("", &west, false);
        assert_eq!(targets(&state, &import), ["tcp/80 241.0.1.5:80", "udp/53 241.0.1.5:53"]);
        let endpoint = &import.slices[0].1.endpoints[0];
        assert!(!endpoint.ready && endpoint.serving && endpoint.terminating);

        let (state, import) = imported(&exported("web", spec, &["10.244.0.5"]), &west, false);
        assert_eq!(
            targets(&state, &import),
            ["tcp/80 10.244.0.5:80 241.0.1.5:80", "udp/53 10.244.0.5:53"]
        );
    }

    #[test]
    fn exports_conflict_if_their_sets_of_ip_families_differ() {
        use IpFamily::{V4, V6};
        let export = imported("", &exported("web", "{ports: [{port: 80}]}", &[]), true).1.service;
        let with = |families: &[_]| Export { families: families.to_vec(), ..export.clone() };
        assert_eq!(conflict(&with(&[V4]), &with(&[V4, V6])), Some("IPFamilyConflict"));
        assert_eq!(conflict(&with(&[V6, V4]), &with(&[V4, V6])), None);
    }
}
