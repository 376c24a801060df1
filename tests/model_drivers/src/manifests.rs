//! The model's objects as Kubernetes manifests.

use std::net::IpAddr;

use model::cluster::{Feature, Node};
use model::objects::{
    App, Backend, Direction, Egress, Exposure, Namespace, ObjectName, Peer, Pod, PodId, Policy,
    PolicyName, Pool, Protocol, SERVICE_WITH_AFFINITY, Service,
};
use model::route::Family;
use model::world::World;
use serde_json::{Value, json};

use crate::addresses::{self, Addresses, EXTERNAL_RANGES, PORT, SERVICE_PORT};

pub const SHOP: &str = "shop";

pub(crate) const TENANT_POOL: &str = "tenants";

/// A headless Service gives the external host this name.
pub const EXTERNAL_NAME: &str = "outside.shop.svc.cluster.local";

pub fn pod_name(pod: PodId) -> String {
    format!("p{}", pod.name)
}

pub fn app_name(app: App) -> String {
    format!("{app:?}").to_lowercase()
}

pub fn namespace_name(namespace: Namespace) -> String {
    format!("{namespace:?}").to_lowercase()
}

pub fn pool_name(service: u8, pool: Pool) -> String {
    format!("s{service}-{pool:?}").to_lowercase()
}

pub fn tenant_name(tenant: u8) -> String {
    format!("t{tenant}")
}

pub fn object_name(name: ObjectName) -> String {
    match name {
        ObjectName::Service(name) => format!("s{name}"),
        ObjectName::Policy(name) => format!("{name:?}").to_lowercase(),
        ObjectName::Egress => "egress".to_owned(),
    }
}

/// Returns all objects. `pods` are those that have a sandbox.
pub fn all(world: &World, addresses: &Addresses, pods: &[Pod]) -> Vec<Value> {
    let is_kubernetes = world.cluster.has(Feature::Kubernetes);
    let mut objects =
        Vec::from([Namespace::Shop, Namespace::Ops].map(|it| namespace(&namespace_name(it))));

    let mut add = |name, mut object: Value| {
        if world.invalid.contains(&name) {
            object["spec"]["misspelled"] = true.into();
        }
        objects.push(object);
    };
    for (&name, &own) in &world.services {
        add(ObjectName::Service(name), service(world, name, own));
    }
    for (&name, &own) in &world.policies {
        add(ObjectName::Policy(name), policy(name, own));
    }
    if let Some(own) = world.egress {
        add(ObjectName::Egress, egress_address(own));
    }

    // Without Kubernetes, Weft finds the pods of a selector itself.
    for &name in world.services.keys() {
        if is_kubernetes || matches!(world.backend(name), Backend::Host(_)) {
            let service = object_name(ObjectName::Service(name));
            for family in families(world) {
                let endpoints = endpoints(world, addresses, pods, name, family);
                objects.push(endpoint_slice(&service, family, &endpoints));
            }
        }
    }

    objects.extend(external_name(world));
    objects.extend(world.tenants.keys().copied().map(tenant));

    if is_kubernetes {
        objects.extend([namespace("kube-system"), dns_service()]);
        objects.extend(world.cluster.nodes().map(|it| node(world, addresses, it)));
        objects.extend(pods.iter().map(|it| pod(addresses, *it)));
    }
    objects
}

/// Returns the objects of the other cluster.
pub fn export() -> Vec<Value> {
    let metadata = json!({"name": "far", "namespace": SHOP});
    let spec = json!({"selector": {"app": app_name(App::Web)}, "ports": ports(PORT)});
    vec![
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}),
        json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport", "metadata": metadata}),
    ]
}

/// Returns a Service with one IPv4 endpoint, which has the same port.
pub fn without_selector(name: &str, cluster_ip: IpAddr, endpoint: IpAddr) -> [Value; 2] {
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": SHOP},
        "spec": {"clusterIP": cluster_ip, "ports": ports(PORT)},
    });
    [service, endpoint_slice(name, Family::V4, &[json!({"addresses": [endpoint]})])]
}

pub fn families(world: &World) -> impl Iterator<Item = Family> + Clone {
    [Family::V4].into_iter().chain(world.cluster.has(Feature::DualStack).then_some(Family::V6))
}

fn family_name(family: Family) -> &'static str {
    if family == Family::V4 { "IPv4" } else { "IPv6" }
}

fn namespace(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": {"name": name, "labels": {"kubernetes.io/metadata.name": name}},
    })
}

fn node(world: &World, addresses: &Addresses, node: Node) -> Value {
    let subnets = families(world).map(|family| match family {
        Family::V4 => format!("10.244.{}.0/24", node.0),
        Family::V6 => format!("fd00:10:244:{}::/64", node.0),
    });
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": node.to_string(), "labels": {"kubernetes.io/hostname": node.to_string()}},
        "spec": {"podCIDRs": Vec::from_iter(subnets)},
        "status": {"addresses": [{"type": "InternalIP", "address": addresses.nodes[&node].underlay}]},
    })
}

fn pod(addresses: &Addresses, pod: Pod) -> Value {
    let status = match addresses.pods.get(&pod.id) {
        None => json!({"phase": "Pending"}),
        Some(own) => json!({
            "phase": "Running",
            "podIP": own[0],
            "podIPs": Vec::from_iter(own.iter().map(|ip| json!({"ip": ip}))),
            "conditions": [{"type": "Ready", "status": "True"}],
        }),
    };
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": pod_name(pod.id), "namespace": namespace_name(pod.id.namespace()), "labels": {"app": app_name(pod.app)}},
        "spec": {"nodeName": pod.id.node.to_string(), "containers": [{"name": "server", "image": "server"}]},
        "status": status,
    })
}

fn dns_service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "kube-dns", "namespace": "kube-system"},
        "spec": {"clusterIP": addresses::DNS, "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]},
    })
}

fn external_name(world: &World) -> Vec<Value> {
    let mut objects = vec![json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "outside", "namespace": SHOP},
        "spec": {
            "clusterIP": "None",
            "ipFamilyPolicy": "PreferDualStack",
            "ipFamilies": Vec::from_iter(families(world).map(family_name)),
        },
    })];

    for family in families(world) {
        let endpoint = json!({"addresses": [addresses::external(family)]});
        objects.push(endpoint_slice("outside", family, &[endpoint]));
    }
    objects
}

fn ports(port: u16) -> [Value; 2] {
    ["TCP", "UDP"].map(
        |protocol| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": port}),
    )
}

fn service(world: &World, name: u8, service: Service) -> Value {
    let traffic_policy = if service.is_local { "Local" } else { "Cluster" };
    let mut metadata = json!({"name": object_name(ObjectName::Service(name)), "namespace": SHOP});
    let mut spec = json!({
        "type": "ClusterIP",
        "ipFamilyPolicy": "PreferDualStack",
        "ipFamilies": Vec::from_iter(families(world).map(family_name)),
        "clusterIP": addresses::cluster_ip(name, Family::V4),
        "clusterIPs": Vec::from_iter(families(world).map(|family| addresses::cluster_ip(name, family))),
        "internalTrafficPolicy": traffic_policy,
    });

    let mut ports = ports(SERVICE_PORT);
    for port in &mut ports {
        port["targetPort"] = PORT.into();
        if service.exposure != Exposure::ClusterIp {
            port["nodePort"] = addresses::node_port(name).into();
        }
    }
    spec["ports"] = json!(ports);

    if name == SERVICE_WITH_AFFINITY {
        spec["sessionAffinity"] = "ClientIP".into();
    }
    if let Backend::Pods(app) = world.backend(name) {
        spec["selector"] = json!({"app": app_name(app)});
    }
    if service.exposure != Exposure::ClusterIp {
        spec["type"] = "NodePort".into();
        spec["externalTrafficPolicy"] = traffic_policy.into();
    }
    if let Exposure::LoadBalancer(pool) = service.exposure {
        spec["type"] = "LoadBalancer".into();
        metadata["annotations"] = json!({"metallb.io/address-pool": pool_name(name, pool)});
    }
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

fn tenant(name: u8) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": tenant_name(name),
            "namespace": SHOP,
            "annotations": {"metallb.io/address-pool": TENANT_POOL},
        },
        "spec": {"type": "LoadBalancer", "ports": [{"port": SERVICE_PORT}]},
    })
}

fn endpoints(
    world: &World,
    addresses: &Addresses,
    pods: &[Pod],
    name: u8,
    family: Family,
) -> Vec<Value> {
    let endpoint = |address, node: Node| json!({"addresses": [address], "nodeName": node.to_string(), "conditions": {"ready": true}});

    match world.backend(name) {
        Backend::Pods(app) => {
            let selected =
                pods.iter().filter(|pod| pod.app == app && pod.id.namespace() == Namespace::Shop);
            selected
                .filter_map(|pod| Some(endpoint(addresses.of_pod(pod.id, family)?, pod.id.node)))
                .collect()
        }
        Backend::Host(node) if family == Family::V4 => {
            vec![endpoint(addresses.nodes[&node].underlay, node)]
        }
        Backend::Host(_) => Vec::new(),
    }
}

fn endpoint_slice(service: &str, family: Family, endpoints: &[Value]) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": format!("{service}-{}", family_name(family).to_lowercase()),
            "namespace": SHOP,
            "labels": {"kubernetes.io/service-name": service},
        },
        "addressType": family_name(family),
        "ports": ports(PORT),
        "endpoints": endpoints,
    })
}

fn selector(app: Option<App>) -> Value {
    app.map_or_else(|| json!({}), |app| json!({"matchLabels": {"app": app_name(app)}}))
}

fn in_all_namespaces(app: Option<App>) -> Value {
    json!({"namespaceSelector": {}, "podSelector": selector(app)})
}

fn namespace_selector(namespace: Namespace) -> Value {
    json!({"matchLabels": {"kubernetes.io/metadata.name": namespace_name(namespace)}})
}

fn policy(name: PolicyName, policy: Policy) -> Value {
    let mut object =
        if name.is_cluster_wide() { cluster_policy(name, policy) } else { network_policy(policy) };
    object["metadata"]["name"] = object_name(ObjectName::Policy(name)).into();
    object
}

/// Returns the keys of a policy's rules, and of a rule's peers.
fn keys(direction: Direction) -> [&'static str; 2] {
    match direction {
        Direction::Ingress => ["ingress", "from"],
        Direction::Egress => ["egress", "to"],
    }
}

fn network_policy(policy: Policy) -> Value {
    let [rules, peers] = keys(policy.direction);

    let mut rule = json!({});
    match policy.peer {
        Peer::Any => {}
        Peer::App(app) => rule[peers] = json!([in_all_namespaces(Some(app))]),
        Peer::Namespace(namespace) => {
            rule[peers] = json!([{"namespaceSelector": namespace_selector(namespace)}]);
        }
        Peer::ExternalNetwork => {
            rule[peers] = json!(EXTERNAL_RANGES.map(|cidr| json!({"ipBlock": {"cidr": cidr}})));
        }
        Peer::Nodes | Peer::ExternalName => unreachable!("a NetworkPolicy has no such peer"),
    }
    if let Some(protocol) = policy.protocol {
        rule["ports"] = json!([{"protocol": format!("{protocol:?}").to_uppercase()}]);
    }

    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"namespace": SHOP},
        "spec": {"podSelector": selector(policy.subject), "policyTypes": [policy.direction], rules: [rule]},
    })
}

fn cluster_policy(name: PolicyName, policy: Policy) -> Value {
    let [rules, peers] = keys(policy.direction);

    let peer = match policy.peer {
        Peer::App(app) => json!({"pods": in_all_namespaces(Some(app))}),
        Peer::Namespace(namespace) => json!({"namespaces": namespace_selector(namespace)}),
        Peer::Nodes => json!({"nodes": {}}),
        Peer::ExternalNetwork => json!({"networks": EXTERNAL_RANGES}),
        Peer::ExternalName => json!({"domainNames": [EXTERNAL_NAME]}),
        Peer::Any => unreachable!("a ClusterNetworkPolicy has no such peer"),
    };

    let mut rule = json!({"action": policy.action, peers: [peer]});
    if let Some(protocol) = policy.protocol {
        let key = if protocol == Protocol::Tcp { "tcp" } else { "udp" };
        rule["protocols"] =
            json!([{key: {"destinationPort": {"range": {"start": 1, "end": 65_535}}}}]);
    }

    json!({
        "apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy",
        "spec": {"tier": name, "priority": 1, "subject": {"pods": in_all_namespaces(policy.subject)}, rules: [rule]},
    })
}

fn egress_address(egress: Egress) -> Value {
    let mut spec = in_all_namespaces(Some(egress.app));
    spec["addresses"] = json!([addresses::EGRESS]);
    if let Some(node) = egress.holder {
        spec["nodeSelector"] = json!({"matchLabels": {"kubernetes.io/hostname": node.to_string()}});
    }

    json!({
        "apiVersion": "weft.io/v1alpha1", "kind": "EgressAddress",
        "metadata": {"name": object_name(ObjectName::Egress)},
        "spec": spec,
    })
}
