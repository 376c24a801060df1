//! Construction of the write requests to the API server. Performs no I/O.

use std::net::IpAddr;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::election::micros;
use crate::cluster::{ClusterState, ObjectKind, ObjectName};

/// Media type of a patch that replaces fields (RFC 7386).
pub const MERGE: &str = "application/merge-patch+json";

/// Media type of a patch that merges keyed lists, such as conditions.
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";

/// Media type of server-side apply.
pub const APPLY: &str = "application/apply-patch+yaml";

/// Media type of a whole object.
pub const OBJECT: &str = "application/json";

/// The namespace of the Lease.
pub const NAMESPACE: &str = "kube-system";

/// Name of the Lease for leader election.
pub const LEASE: &str = "weft";

/// The `reportingController` of Events.
const CONTROLLER: &str = "weft.io/weftd";

/// Maximum length of an Event's note in bytes (`NoteLengthLimit` in
/// kubernetes/pkg/apis/core/validation/events.go).
const NOTE_LEN_MAX: usize = 1024;

/// Maximum length of `reportingInstance` in bytes (`ReportingInstanceLengthLimit` in the same
/// file). A node name can be longer.
const INSTANCE_LEN_MAX: usize = 128;

/// A write request.
#[derive(Debug, Clone, PartialEq)]
pub struct Write {
    /// `POST`, `PUT` or `PATCH`.
    pub method: &'static str,
    /// The URL path.
    pub path: String,
    /// The content type of the body.
    pub media_type: &'static str,
    /// The body.
    pub body: Value,
}

/// Returns the path of the named Lease, or of the Lease collection.
pub fn lease_path(name: Option<&str>) -> String {
    let root = format!("/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases");
    name.map_or_else(|| root.clone(), |name| format!("{root}/{name}"))
}

/// Sets the node's `NetworkUnavailable` condition to false. Cloud controllers taint a node until
/// then. If `is_known`, only the heartbeat time changes.
pub fn network_available(node: &str, wall: Timestamp, is_known: bool) -> Write {
    let now = format!("{wall:.0}");
    let mut condition = json!({
        "type": "NetworkUnavailable", "status": "False", "reason": "WeftIsUp",
        "message": "weftd carries this node's pods", "lastHeartbeatTime": now
    });
    if !is_known {
        condition["lastTransitionTime"] = now.into();
    }
    Write {
        method: "PATCH",
        path: format!("/api/v1/nodes/{node}/status"),
        media_type: STRATEGIC,
        body: json!({"status": {"conditions": [condition]}}),
    }
}

/// The content of an Event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notice {
    /// `kind` of the object.
    pub kind: String,
    /// Its namespace; empty for cluster-wide objects.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// `metadata.uid`, by which `kubectl describe` finds an object's Events; empty if unknown.
    pub uid: String,
    /// The one-word reason.
    pub reason: &'static str,
    /// The human-readable description.
    pub note: String,
}

/// Builds a warning Event for an object.
pub fn event(notice: &Notice, node: &str, wall: Timestamp) -> Write {
    // By convention, Events of cluster-scoped objects go to the default namespace.
    let namespace = if notice.namespace.is_empty() { "default" } else { &notice.namespace };
    let version = ObjectKind::ALL.into_iter().find(|kind| kind.as_str() == notice.kind);
    let version = version.map_or("v1", ObjectKind::api_version);
    let note = truncate(&notice.note, NOTE_LEN_MAX);
    let mut regarding = json!({
        "apiVersion": version, "kind": notice.kind, "namespace": notice.namespace, "name": notice.name
    });
    if !notice.uid.is_empty() {
        regarding["uid"] = notice.uid.as_str().into();
    }
    Write {
        method: "POST",
        path: format!("/apis/events.k8s.io/v1/namespaces/{namespace}/events"),
        media_type: OBJECT,
        body: json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event",
            "metadata": {"generateName": "weft-", "namespace": namespace},
            "eventTime": micros(wall), "type": "Warning", "reason": notice.reason, "action": "Serve",
            "note": note, "reportingController": CONTROLLER,
            "reportingInstance": truncate(node, INSTANCE_LEN_MAX), "regarding": regarding
        }),
    }
}

/// Truncates `text` to at most `len_max` bytes at a character boundary.
fn truncate(text: &str, len_max: usize) -> &str {
    &text[..text.floor_char_boundary(len_max)]
}

/// Returns the status updates for LoadBalancer Services whose addresses are out of date, and the
/// Services whose address is pending, with the reason.
pub fn ingress(state: &ClusterState) -> (Vec<Write>, Vec<(&ObjectName, String)>) {
    let (mut writes, mut pending) = (Vec::new(), Vec::new());
    for (service, addresses, problems) in state.load_balancer_grants() {
        let written = &service.load_balancer.ingress;
        // Another controller may have written several addresses of a family, such as those of all nodes.
        let is_foreign = |ip: &IpAddr| written.contains(ip) && state.pools().of(*ip).is_none();
        let is_beside_kept = |ip: &IpAddr| {
            addresses.iter().any(|kept| kept.is_ipv4() == ip.is_ipv4() && is_foreign(kept))
        };
        let further = written
            .iter()
            .filter(|ip| !addresses.contains(ip) && is_foreign(ip) && is_beside_kept(ip));
        let addresses = Vec::from_iter(addresses.iter().chain(further).copied());
        if written.len() != addresses.len() || addresses.iter().any(|ip| !written.contains(ip)) {
            writes.push(set_ingress(&service.id, &addresses));
        }
        let reasons =
            problems.iter().map(|problem| format!("{}: {}", problem.field, problem.reason));
        pending.extend(reasons.map(|why| (&service.id, why)));
    }
    (writes, pending)
}

fn set_ingress(id: &ObjectName, addresses: &[IpAddr]) -> Write {
    let ingress: Vec<Value> = addresses
        .iter()
        .map(|address| json!({"ip": address.to_string(), "ipMode": "VIP"}))
        .collect();
    Write {
        method: "PATCH",
        path: format!("/api/v1/namespaces/{}/services/{}/status", id.namespace, id.name),
        media_type: MERGE,
        body: json!({"status": {"loadBalancer": {"ingress": ingress}}}),
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::parse::parse;
    use crate::cluster::{Authority, Change, ServiceConfig};

    use super::*;

    fn state(services: &str) -> ClusterState {
        let config = ServiceConfig {
            authority: Authority::Kubernetes,
            load_balancer_pool: vec!["192.0.2.0/29".parse().unwrap()],
            ..ServiceConfig::default()
        };
        let mut state = ClusterState::new(config);
        let manifests = parse(services);
        assert!(manifests.refused.is_empty(), "{manifests:?}");
        state.apply(manifests.accepted.into_iter().map(|found| Change::Set(found.object)));
        state
    }

    fn service(name: &str, ip: u8, rest: &str) -> String {
        format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\n\
             spec: {{type: LoadBalancer, clusterIP: 10.96.0.{ip}, ports: [{{port: 80, nodePort: {}}}]}}\n{rest}---\n",
            30_000 + u32::from(ip)
        )
    }

    #[test]
    fn load_balancers_get_addresses_once() {
        let given = "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}\n";
        let state = state(&(service("a", 20, "") + &service("b", 21, given)));
        let (writes, _) = ingress(&state);
        assert_eq!(writes.len(), 1, "{writes:?}");
        assert_eq!(writes[0].path, "/api/v1/namespaces/default/services/a/status");
        let ip = &writes[0].body["status"]["loadBalancer"]["ingress"][0]["ip"];
        assert!(ip.as_str().is_some_and(|ip| ip.starts_with("192.0.2.") && ip != "192.0.2.1"));
    }

    #[test]
    fn a_status_with_the_addresses_of_several_nodes_stays_whole() {
        let given = "status: {loadBalancer: {ingress: [{ip: 198.51.100.1}, {ip: 198.51.100.2}]}}\n";
        assert_eq!(ingress(&state(&service("a", 20, given))).0.len(), 0);
    }

    #[test]
    fn assigned_values_may_be_outside_configured_ranges() {
        for (usual, other) in [
            ("10.96.0.20", "10.43.0.20"),
            ("30020", "8080"),
            (
                "ports:",
                "ipFamilyPolicy: RequireDualStack, clusterIPs: [10.96.0.20, 'fd00::20'], ports:",
            ),
        ] {
            let state = state(&service("a", 20, "").replace(usual, other));
            let (writes, pending) = ingress(&state);
            assert_eq!((writes.len(), pending), (1, vec![]), "{other}");
        }
    }

    #[test]
    fn pending_service_gets_a_reason_and_no_address() {
        let holder = service("b", 21, "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}\n");
        for (usual, other, why) in [
            (
                "ports:",
                "loadBalancerIP: 192.0.2.1, ports:",
                "already allocated to Service default/b",
            ),
            ("ports:", "loadBalancerIP: 192.0.2.99, ports:", "is not in the pool"),
            ("10.96.0.20", "'fd00::20'", "has no range of this family"),
        ] {
            let state = state(&(service("a", 20, "").replace(usual, other) + &holder));
            let (writes, pending) = ingress(&state);
            assert_eq!(writes, [], "{other}");
            let [(id, reason)] = &pending[..] else { panic!("{pending:?}") };
            assert!(&*id.name == "a" && reason.contains(why), "{id}: {reason}");
        }
        let nine: String = (20..29).map(|ip| service(&format!("s{ip}"), ip, "")).collect();
        let state = state(&nine);
        let (writes, pending) = ingress(&state);
        assert_eq!((writes.len(), pending.len()), (8, 1), "{pending:?}");
    }

    #[test]
    fn service_moves_to_a_requested_free_address() {
        let has = service("a", 20, "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}\n");
        let (writes, _) =
            ingress(&state(&has.replace("ports:", "loadBalancerIP: 192.0.2.5, ports:")));
        assert_eq!(
            writes,
            [set_ingress(&ObjectName::new("default", "a"), &[[192, 0, 2, 5].into()])]
        );
    }

    #[test]
    fn annotations_request_and_share_an_address() {
        let annotated = |text: String, key: &str| {
            let both = format!(
                "metallb.io/loadBalancerIPs: 'fd00::5, 192.0.2.5', metallb.io/allow-shared-ip: {key}"
            );
            text.replace("metadata: {", &format!("metadata: {{annotations: {{{both}}}, "))
        };
        let holder = service("b", 21, "status: {loadBalancer: {ingress: [{ip: 192.0.2.5}]}}\n");
        for (key, ports, is_shared) in [
            ("dns", "ports: [{protocol: UDP, ", true),
            ("other", "ports: [{protocol: UDP, ", false),
            ("dns", "ports: [{", false),
            ("dns", "externalTrafficPolicy: Local, ports: [{protocol: UDP, ", true),
        ] {
            let new = annotated(service("a", 20, ""), key).replace("ports: [{", ports);
            let (writes, _) = ingress(&state(&(new + &annotated(holder.clone(), "dns"))));
            let granted = set_ingress(&ObjectName::new("default", "a"), &[[192, 0, 2, 5].into()]);
            assert_eq!(writes, Vec::from_iter(is_shared.then_some(granted)), "{key} {ports}");
        }
    }

    #[test]
    fn no_addresses_without_a_pool() {
        let mut state = ClusterState::new(ServiceConfig {
            authority: Authority::Kubernetes,
            ..ServiceConfig::default()
        });
        let parsed = parse(&service("a", 20, ""));
        state.apply(parsed.accepted.into_iter().map(|found| Change::Set(found.object)));
        assert_eq!(ingress(&state), (vec![], vec![]));
    }

    #[test]
    fn events_use_the_object_namespace() {
        let mut notice = Notice {
            kind: "EndpointSlice".into(),
            namespace: "shop".into(),
            name: "web-1".into(),
            uid: "0d1f5a2c-0000-4000-8000-000000000001".into(),
            reason: "Refused",
            note: "x".repeat(5000),
        };
        let wall = Timestamp::UNIX_EPOCH;
        let write = event(&notice, "n1", wall);
        assert_eq!(write.path, "/apis/events.k8s.io/v1/namespaces/shop/events");
        assert_eq!(write.body["regarding"]["apiVersion"], "discovery.k8s.io/v1");
        assert_eq!(write.body["note"].as_str().map(str::len), Some(NOTE_LEN_MAX));
        assert_eq!(write.body["regarding"]["uid"], notice.uid);
        assert_eq!(write.body["eventTime"], "1970-01-01T00:00:00.000000Z");
        notice.namespace.clear();
        assert!(event(&notice, "n1", wall).path.contains("/namespaces/default/"));
    }

    #[test]
    fn event_limits_count_bytes() {
        let notice = Notice {
            kind: "Service".into(),
            namespace: "shop".into(),
            name: "web".into(),
            uid: String::new(),
            reason: "Refused",
            note: format!("x{}", "\u{e4}".repeat(1000)),
        };
        let node = "n".repeat(253);
        let body = event(&notice, &node, Timestamp::UNIX_EPOCH).body;
        assert_eq!(body["note"].as_str().map(str::len), Some(NOTE_LEN_MAX - 1));
        assert_eq!(body["reportingInstance"].as_str().map(str::len), Some(INSTANCE_LEN_MAX));
        assert!(body["regarding"].get("uid").is_none(), "an empty one would match no object");
    }

    #[test]
    fn heartbeat_keeps_the_transition_time() {
        let condition = |is_known| {
            network_available("n1", Timestamp::UNIX_EPOCH, is_known).body["status"]["conditions"][0]
                .clone()
        };
        assert_eq!(condition(false)["lastTransitionTime"], "1970-01-01T00:00:00Z");
        assert!(condition(true).get("lastTransitionTime").is_none());
        assert_eq!(condition(true)["lastHeartbeatTime"], "1970-01-01T00:00:00Z");
    }
}
