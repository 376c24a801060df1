//! Startup from the on-disk snapshot when the API server is unavailable.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use api::{PolicyEnforcement, ProblemTopic};
use lab::probe::EchoServer;
use node::kubernetes::memory::FILE;
use serde_json::{Value, json};

use super::dns::asked;
use super::{CLUSTER_IP, Cluster, is_served, service, slice};
use crate::common::place::pod;
use crate::common::traffic::End;
use crate::common::{daemon, eventually, require_labs, within};

/// The namespace of a lab's pods.
const NAMESPACE: &str = "lab";

/// A pod's object as the kubelet reports it.
fn object(cluster: &Cluster, end: &End, role: &str) -> Value {
    let (node, _) = cluster.lab.state().pod(&end.name).unwrap();
    let addresses: Vec<Value> =
        end.addresses.iter().map(|address| json!({"ip": address.to_string()})).collect();
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": end.name, "namespace": NAMESPACE, "labels": {"role": role}},
        "spec": {"nodeName": node.name, "containers": [{"name": "c", "image": "registry.example/c:1"}]},
        "status": {"phase": "Running", "podIP": end.addresses[0].to_string(), "podIPs": addresses,
                   "conditions": [{"type": "Ready", "status": "True"}]}
    })
}

/// A policy that lets only clients reach servers.
fn policy() -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "servers", "namespace": NAMESPACE},
        "spec": {
            "podSelector": {"matchLabels": {"role": "server"}}, "policyTypes": ["Ingress"],
            "ingress": [{"from": [{"podSelector": {"matchLabels": {"role": "client"}}}]}]
        }
    })
}

struct Setting {
    cluster: Cluster,
    client: End,
    stranger: End,
    _echo: EchoServer,
}

impl Setting {
    fn new() -> Self {
        let mut cluster = Cluster::new("snapshot", 2, "");
        cluster.lab.add_nodes(2).unwrap();
        let names = ["n1", "n1", "n2"].map(|node| cluster.lab.add_pod(node).unwrap());
        let [client, stranger, server] = names.map(|name| pod(&cluster.lab, &name));
        let echo = EchoServer::start(&server.namespace, server.addresses[0]).unwrap();
        let store = &cluster.store;
        let meta = json!({"name": NAMESPACE, "labels": {"kubernetes.io/metadata.name": NAMESPACE}});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": meta});
        store.set("namespaces", &namespace);
        for (end, role) in [(&client, "client"), (&stranger, "stranger"), (&server, "server")] {
            store.set("pods", &object(&cluster, end, role));
        }
        store.set("services", &service("web", "ClusterIP", &CLUSTER_IP.to_string()));
        store.set("endpointslices", &slice(server.addresses[0], echo.port()));
        store.set("networkpolicies", &policy());
        Self { cluster, client, stranger, _echo: echo }
    }

    fn file(&self, node: &str) -> PathBuf {
        self.cluster.lab.dir().join("nodes").join(node).join("state").join(FILE)
    }

    /// Asserts that the client reaches the Service by address and name, and that the stranger is
    /// denied.
    #[track_caller]
    fn assert_enforced(&self) {
        let web = "web.default.svc.cluster.local.";
        eventually("the Service answers the client", || is_served(&self.client));
        eventually("the Service name resolves", || {
            asked(&self.client.namespace, "10.96.0.10", web) == Some(CLUSTER_IP.to_string())
        });
        assert!(!is_served(&self.stranger), "the policy denies it");
    }

    fn restart_abruptly(&mut self) {
        for node in ["n1", "n2"] {
            self.cluster.lab.kill(node).unwrap();
        }
        for node in ["n1", "n2"] {
            self.cluster.lab.start(node).unwrap();
        }
    }

    fn topics(&self, node: &str) -> Vec<ProblemTopic> {
        let problems = self.cluster.lab.admin(node).unwrap().status().unwrap().problems;
        problems.iter().map(|problem| problem.topic).collect()
    }
}

#[test(costly)]
fn node_starts_from_snapshot_without_api_server() {
    require_labs();
    let mut setting = Setting::new();
    eventually("the policy is loaded", || {
        let admin = setting.cluster.lab.admin("n2").unwrap();
        admin.policies().unwrap().enforcement == PolicyEnforcement::On
    });
    setting.assert_enforced();

    // The daemon writes a snapshot right after the initial sync.
    let begun = SystemTime::now();
    setting.restart_abruptly();
    for node in ["n1", "n2"] {
        let file = setting.file(node);
        eventually("the snapshot is on disk", || {
            fs::metadata(&file).is_ok_and(|file| file.modified().unwrap() > begun)
        });
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!setting.cluster.api(node).remembered);
    }

    setting.cluster.stop_server();
    setting.restart_abruptly();
    setting.assert_enforced();
    for node in ["n1", "n2"] {
        let api = setting.cluster.api(node);
        assert!(api.remembered && !api.synced && api.stale_s.is_some(), "{api:?}");
        eventually("the node reports the outage", || {
            setting.topics(node).contains(&ProblemTopic::Kubernetes)
        });
        let policies = setting.cluster.lab.admin(node).unwrap().policies().unwrap();
        assert_eq!(policies.enforcement, PolicyEnforcement::On);
    }
    // A new pod's labels are unknown, so it fails closed even though the policy does not select it.
    let late = setting.cluster.lab.add_pod("n1").unwrap();
    let late = pod(&setting.cluster.lab, &late);
    assert!(!is_served(&late), "denied until the Pod object is known");

    // The API server returns with changes: the Service has a new address and accepts all clients.
    let store = setting.cluster.store.clone();
    store.set("pods", &object(&setting.cluster, &late, "late"));
    store.delete("networkpolicies", NAMESPACE, "servers");
    let moved = "10.96.0.77";
    store.set("services", &service("web", "ClusterIP", moved));
    setting.cluster.start_server();
    for node in ["n1", "n2"] {
        eventually("the node has synced", || {
            let api = setting.cluster.api(node);
            !api.remembered && api.synced && api.stale_s.is_none()
        });
        assert!(!setting.topics(node).contains(&ProblemTopic::Kubernetes));
    }
    let at: SocketAddr = SocketAddr::new(moved.parse::<IpAddr>().unwrap(), 80);
    for end in [&setting.client, &setting.stranger, &late] {
        eventually("all clients reach the new address", || {
            lab::probe::tcp_seen_as(&end.namespace, at).is_ok()
        });
        assert!(!is_served(end), "the old address is unreachable");
    }

    // An incomplete snapshot is ignored, and the node waits as on its first start.
    setting.cluster.stop_server();
    let file = setting.file("n1");
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
    setting.cluster.lab.kill("n1").unwrap();
    setting.cluster.lab.launch("n1").unwrap();
    let admin = setting.cluster.lab.admin("n1").unwrap();
    eventually("the daemon answers", || admin.status().is_ok());
    let api = setting.cluster.api("n1");
    assert!(!api.remembered && !api.synced, "{api:?}");
    assert!(!admin.status().unwrap().ready, "not ready until Services are synced");
    let policies = setting.cluster.lab.admin("n1").unwrap().policies().unwrap();
    assert_eq!(policies.enforcement, PolicyEnforcement::Pending);
    let log = fs::read_to_string(setting.cluster.lab.log_path("n1")).unwrap();
    assert!(log.contains("kubernetes-objects.json: corrupt data"), "{log}");
    setting.cluster.start_server();
    setting.cluster.lab.wait_until_ready("n1").unwrap();
    assert!(setting.cluster.api("n1").synced);
    eventually("the Service is reachable", || {
        lab::probe::tcp_seen_as(&setting.client.namespace, at).is_ok()
    });
    let Setting { cluster, .. } = setting;
    cluster.lab.finish();
}

#[test]
fn handover_passes_on_the_latest_objects() {
    require_labs();
    let mut cluster = Cluster::new("handed", 1, "");
    cluster.lab.add_nodes(1).unwrap();
    let dir = cluster.lab.dir().to_owned();
    eventually("a first file is written", || dir.join("nodes/n1/state").join(FILE).exists());
    let spec = json!({"clusterIP": "10.96.0.77", "ports": [{"port": 80}]});
    cluster.store.set(
        "services",
        &json!({"metadata": {"namespace": NAMESPACE, "name": "late"}, "spec": spec}),
    );
    let admin = cluster.lab.admin("n1").unwrap();
    let is_known = || admin.services().is_ok_and(|all| all.iter().any(|it| it.name == "late"));
    eventually("the Service is known", is_known);

    cluster.store.hold(&["services"]);
    let next = daemon::start(&cluster.lab, "n1", &["--take-over"], |text| text);
    let log = daemon::log(&cluster.lab, "n1");
    // The new daemon first waits 30 s for the Services.
    within(Duration::from_secs(60), || {
        let is_started = fs::read_to_string(&log).unwrap().contains("daemon-started");
        is_started.then_some(()).ok_or("the new daemon is running")
    });
    let was_known = is_known();
    daemon::stop(next);
    assert!(was_known, "known before the new daemon's first list");
    eventually("the old daemon has resumed", is_known);
    cluster.lab.finish();
}
