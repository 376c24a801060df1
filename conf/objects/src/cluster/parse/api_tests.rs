//! Tests with fully populated objects, as sent by a Kubernetes 1.36 API server.

use serde_json::{Value, json};

use super::*;
use crate::cluster::object::*;

/// Parses an object from the API server, which must be accepted.
fn accepted(kind: ObjectKind, sent: &Value) -> Object {
    let object: ApiObject = serde_json::from_str(&sent.to_string()).unwrap();
    parse_api(kind, &object).unwrap_or_else(|problems| panic!("{problems:?}: {sent}")).object
}

/// An object's `metadata`.
fn meta(name: &str, labels: &Value) -> Value {
    json!({
        "name": name, "namespace": "default", "uid": "0f0c1a3e-8f0e-4c3e-9d8e-3f2b1a0c9d8e",
        "resourceVersion": "271828", "generation": 2, "creationTimestamp": "2026-12-01T08:00:00Z",
        "labels": labels, "annotations": {"a": "b"},
        "managedFields": [{
            "manager": "kubectl", "operation": "Apply", "apiVersion": "v1", "time": "2026-12-01T08:00:00Z",
            "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:ports": {"k:{\"port\":80}": {".": {}}}}}
        }]
    })
}

/// Names may begin with a digit (`RelaxedServiceNameValidation`), and addresses may use legacy
/// notations that only older servers accepted.
#[test]
fn services() {
    let sent = json!({
        "kind": "Service", "apiVersion": "v1", "metadata": meta("1st", &json!({"app": "web"})),
        "spec": {
            "ports": [{"name": "http", "protocol": "TCP", "appProtocol": "kubernetes.io/h2c", "port": 80,
                       "targetPort": "http", "nodePort": 30080}],
            "selector": {"app": "web"}, "clusterIP": "10.96.0.011",
            "clusterIPs": ["10.96.0.011", "fd00:10:96::b"], "type": "LoadBalancer",
            "externalIPs": ["::ffff:198.51.100.5"], "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10800}},
            "externalTrafficPolicy": "Cluster", "internalTrafficPolicy": "Cluster",
            "ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "PreferDualStack",
            "allocateLoadBalancerNodePorts": true, "trafficDistribution": "PreferSameNode"
        },
        "status": {
            "loadBalancer": {"ingress": [{"ip": "192.0.2.9", "ipMode": "VIP",
                                          "ports": [{"port": 80, "protocol": "TCP"}]}]},
            "conditions": [{"type": "Ready", "status": "True", "reason": "x", "message": "",
                            "lastTransitionTime": "2026-12-01T08:00:00Z"}]
        }
    });
    let Object::Service(service) = accepted(ObjectKind::Service, &sent) else { panic!() };
    assert_eq!(service.id.name.as_ref(), "1st");
    let addresses = ["10.96.0.11", "fd00:10:96::b"].map(|text| text.parse().unwrap());
    assert_eq!(service.cluster_ip, ClusterIp::Given(addresses.into()));
    assert_eq!(service.external_ips[0].to_string(), "198.51.100.5");
    assert_eq!(service.distribution, Some(TrafficDistribution::PreferSameNode));
}

/// A 1.34 API server accepts all of these values except the traffic distribution, which a later
/// version may add.
#[test]
fn invalid_optional_field_is_only_a_warning() {
    let noted = |kind, mut sent: Value| {
        sent["metadata"] = meta("odd", &json!({}));
        let object: ApiObject = serde_json::from_str(&sent.to_string()).unwrap();
        let notes = parse_api(kind, &object).unwrap().notes;
        notes.into_iter().map(|note| note.field).collect::<Vec<_>>()
    };
    let service = json!({"spec": {
        "type": "LoadBalancer", "loadBalancerIP": "0.0.0.0", "trafficDistribution": "PreferSameRack",
        "ports": [{"port": 10250}]
    }});
    assert_eq!(
        noted(ObjectKind::Service, service),
        ["spec.loadBalancerIP", "spec.trafficDistribution"]
    );
    let slice = json!({"addressType": "IPv4", "ports": [{"port": 0}], "endpoints": [
        {"addresses": ["10.244.1.2"], "zone": "Rack_A", "hints": {"forZones": [{"name": "Rack_A"}]}},
        {"addresses": ["10.244.1.3"], "zone": "the cellar"}
    ]});
    assert_eq!(noted(ObjectKind::EndpointSlice, slice), ["endpoints[1].zone", "ports[0].port"]);
    let pod = json!({"spec": {"containers": [{"ports": [{"containerPort": 80, "hostIP": "localhost"}]}]}});
    assert_eq!(noted(ObjectKind::Pod, pod), ["spec.containers[0].ports[0].hostIP"]);
}

#[test]
fn endpoint_slices() {
    let pod = json!({"kind": "Pod", "namespace": "default", "name": "web-0", "uid": "1"});
    let sent = json!({
        "kind": "EndpointSlice", "apiVersion": "discovery.k8s.io/v1",
        "metadata": meta("1st-x7k2p", &json!({
            "kubernetes.io/service-name": "1st",
            "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"
        })),
        "addressType": "IPv4",
        "endpoints": [
            {"addresses": ["10.244.1.5"], "conditions": {"ready": true, "serving": true, "terminating": false},
             "hostname": "web-0", "targetRef": pod, "nodeName": "n1", "zone": "a",
             "hints": {"forZones": [{"name": "a"}], "forNodes": [{"name": "n1"}]}},
            {"addresses": ["10.244.2.5"], "conditions": {"ready": false, "serving": true, "terminating": true},
             "nodeName": "n2"}
        ],
        "ports": [{"name": "http", "protocol": "TCP", "port": 8080, "appProtocol": "kubernetes.io/h2c"}]
    });
    let Object::EndpointSlice(slice) = accepted(ObjectKind::EndpointSlice, &sent) else { panic!() };
    let [here, leaving] = &slice.endpoints[..] else { panic!("{slice:?}") };
    assert_eq!((here.hints.zones[0].as_ref(), here.hints.nodes[0].as_ref()), ("a", "n1"));
    assert_eq!((leaving.ready, leaving.serving, leaving.terminating), (false, true, true));
    // A Service without pods: Go encodes empty slices as null.
    let empty = json!({
        "kind": "EndpointSlice", "apiVersion": "discovery.k8s.io/v1",
        "metadata": meta("idle-x", &json!({"kubernetes.io/service-name": "idle"})),
        "addressType": "IPv6", "endpoints": null, "ports": null
    });
    let Object::EndpointSlice(slice) = accepted(ObjectKind::EndpointSlice, &empty) else {
        panic!()
    };
    assert_eq!((slice.endpoints.len(), slice.ports.len()), (0, 0));
}

#[test]
fn pods() {
    let sent = json!({
        "kind": "Pod", "apiVersion": "v1", "metadata": meta("web-0", &json!({"app": "web"})),
        "spec": {
            "nodeName": "n1", "hostname": "web-0", "subdomain": "web", "hostnameOverride": "host.example",
            "hostUsers": false, "restartPolicy": "Always", "enableServiceLinks": true,
            "schedulingGates": null, "resources": {"limits": {"cpu": "1"}},
            "initContainers": [{"name": "mesh", "restartPolicy": "Always", "restartPolicyRules": [],
                                "ports": [{"name": "admin", "containerPort": 15000, "protocol": "TCP"}]}],
            "containers": [{"name": "web", "ports": [
                {"name": "http", "containerPort": 8080, "hostPort": 8080, "protocol": "TCP"}
            ]}]
        },
        "status": {
            "observedGeneration": 2, "phase": "Running", "hostIP": "192.0.2.1",
            "hostIPs": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}], "podIP": "10.244.1.5",
            "podIPs": [{"ip": "10.244.1.5"}, {"ip": "fd00:10:244:1::5"}],
            "conditions": [
                {"type": "PodReadyToStartContainers", "status": "True", "observedGeneration": 2},
                {"type": "Ready", "status": "True", "observedGeneration": 2, "lastProbeTime": null}
            ],
            "resourceClaimStatuses": null, "allocatedResources": {"cpu": "1"}
        }
    });
    let Object::Pod(pod) = accepted(ObjectKind::Pod, &sent) else { panic!() };
    assert_eq!(pod.addresses.len(), 2);
    assert_eq!(pod.ready, Some(true));
    assert_eq!(pod.ports.len(), 2);
}

#[test]
fn nodes_and_ranges() {
    let sent = json!({
        "kind": "Node", "apiVersion": "v1",
        "metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "n1", "topology.kubernetes.io/zone": "a"}},
        "spec": {"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24", "fd00:10:244:1::/64"],
                 "providerID": "kind://n1", "unschedulable": true,
                 "taints": [{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]},
        "status": {
            "addresses": [{"type": "InternalIP", "address": "192.0.2.1"},
                          {"type": "InternalIP", "address": "2001:db8::1"},
                          {"type": "Hostname", "address": "n1"}],
            "conditions": [{"type": "Ready", "status": "True"},
                           {"type": "NetworkUnavailable", "status": "False", "reason": "WeftIsUp"}],
            "declaredFeatures": ["X"], "features": {"supplementalGroupsPolicy": true},
            "runtimeHandlers": [{"name": "", "features": {"userNamespaces": true}}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}
        }
    });
    let Object::Node(node) = accepted(ObjectKind::Node, &sent) else { panic!() };
    assert_eq!((node.addresses.len(), node.pod_cidrs.len()), (2, 2));
    assert!(node.has_network && !node.leaving);
    let sent = json!({
        "kind": "ServiceCIDR", "apiVersion": "networking.k8s.io/v1",
        "metadata": {"name": "kubernetes", "finalizers": ["networking.k8s.io/service-cidr-finalizer"]},
        "spec": {"cidrs": ["10.96.0.0/12", "fd00:10:96::/112"]},
        "status": {"conditions": [{"type": "Ready", "status": "True", "reason": "", "message": "ready",
                                   "lastTransitionTime": "2026-12-01T08:00:00Z"}]}
    });
    let Object::ServiceCidr(cidr) = accepted(ObjectKind::ServiceCidr, &sent) else { panic!() };
    assert_eq!(cidr.ranges.len(), 2);
}
