//! Tests of the Kubernetes client against a faulty API server. The resulting state must equal that
//! of a manifest directory with the same objects.

// Clippy's test exemption covers only `#[test]` functions, not their helpers.
#![allow(clippy::unwrap_used)]

mod access;
mod failover;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use conf::cluster::parse::parse;
use conf::cluster::{
    Authority, Change, ClusterState, ObjectKey, ObjectKind, ObjectName, ServiceConfig,
};
use conf::source::Objects;
use conf::source::kubernetes::reflector::Failure;
use conf::source::kubernetes::resource::WATCHED;
use conf::source::kubernetes::{Access, Api, Source, Timing};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use test_support::{apiserver, certificates};
use tokio::time::timeout;

use self::apiserver::{ApiServer, Faults, Store};

/// How long anything may take to settle.
const SETTLE_MAX: Duration = Duration::from_secs(20);

const TIMING: Timing = Timing {
    retry_min: Duration::from_millis(2),
    retry_max: Duration::from_millis(20),
    list_pause: Duration::from_millis(5),
    absent_pause: Duration::from_millis(50),
    watch_min: Duration::from_secs(300),
};

const ALL_FAULTS: Faults =
    Faults { refuse: 0.1, forget: 0.1, cut: 0.05, end: 0.05, again: 0.2, swap: 0.2, slow: 0.2 };

/// Builds a manifest with all server-side defaults written out.
fn written(plural: &str, number: u32, variant: u32) -> Value {
    let namespace = format!("ns{}", number % 2);
    let name = format!("{}{number}", &plural[..3]);
    let labels = json!({"app": format!("a{}", variant % 3)});
    let meta = json!({"name": name, "namespace": namespace, "labels": labels});
    match plural {
        "namespaces" => json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": {"name": format!("ns{number}"), "labels": labels},
            "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}
        }),
        "nodes" => json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": format!("node{number}"), "labels": {
                "topology.kubernetes.io/zone": format!("z{}", variant % 2)
            }},
            "spec": {"podCIDR": format!("10.244.{number}.0/24"),
                     "podCIDRs": [format!("10.244.{number}.0/24")]},
            "status": {"addresses": [
                {"type": "InternalIP", "address": format!("192.0.2.{number}")},
                {"type": "Hostname", "address": format!("node{number}")}
            ]}
        }),
        "services" => {
            let last = 20 + number;
            let ips = [format!("10.96.0.{last}"), format!("fd00:10:96::{last}")];
            let families = ["IPv4", "IPv6"];
            let (len, policy) = match variant % 2 {
                0 => (1, "SingleStack"),
                _ => (2, "RequireDualStack"),
            };
            json!({
                "apiVersion": "v1", "kind": "Service", "metadata": meta,
                "spec": {
                    "clusterIP": ips[0], "clusterIPs": ips[..len],
                    "internalTrafficPolicy": "Cluster", "ipFamilies": families[..len],
                    "ipFamilyPolicy": policy, "sessionAffinity": "None", "type": "ClusterIP",
                    "selector": {"app": format!("a{}", variant % 3)},
                    "ports": [{"name": "http", "port": 80 + variant % 5, "protocol": "TCP",
                               "targetPort": 8080}]
                },
                "status": {"loadBalancer": {}}
            })
        }
        "endpointslices" => {
            // 2 and 3 are the IPv6 slices of the Services 0 and 1, and so on: some have both families.
            let (family, network) = match number & 2 {
                0 => ("IPv4", format!("10.244.{number}.")),
                _ => ("IPv6", format!("fd00:10:244:{number}::")),
            };
            json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {
                    "name": name, "namespace": namespace, "labels": {
                        "kubernetes.io/service-name": format!("ser{}", number & !2),
                        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"
                    },
                    "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": "x", "uid": "1",
                                         "blockOwnerDeletion": true, "controller": true}]
                },
                "addressType": family,
                "endpoints": (0..variant % 4).map(|ix| json!({
                    "addresses": [format!("{network}{}", 10 + ix)],
                    "conditions": {"ready": ix != 1, "serving": true, "terminating": ix == 1},
                    "nodeName": format!("node{ix}"), "zone": "z0",
                    "targetRef": {"kind": "Pod", "name": format!("pod{ix}"), "namespace": namespace,
                                  "uid": "2"}
                })).collect::<Vec<_>>(),
                "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}]
            })
        }
        "pods" => json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": meta,
            "spec": {
                "nodeName": format!("node{}", variant % 3), "hostNetwork": variant % 4 == 3,
                "containers": [{"name": "c", "image": "registry.example/c:1", "ports": [
                    {"name": "http", "containerPort": 8080, "protocol": "TCP"}
                ], "resources": {}, "terminationMessagePath": "/dev/termination-log"}],
                "restartPolicy": "Always", "dnsPolicy": "ClusterFirst",
                "tolerations": [{"key": "node.kubernetes.io/not-ready", "operator": "Exists"}]
            },
            "status": {
                "phase": "Running", "podIP": format!("10.244.{}.{number}", variant % 3),
                "podIPs": [{"ip": format!("10.244.{}.{number}", variant % 3)}],
                "conditions": [{"type": "Ready", "status": "True"}], "qosClass": "BestEffort"
            }
        }),
        "networkpolicies" => json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": meta,
            "spec": {
                "podSelector": {"matchLabels": {"app": format!("a{}", variant % 3)}},
                "policyTypes": ["Ingress"],
                "ingress": [{
                    "from": [{"ipBlock": {"cidr": format!("10.{variant}.0.0/16")}}],
                    "ports": [{"port": 8080, "protocol": "TCP"}]
                }]
            }
        }),
        "clusternetworkpolicies" => json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy",
            "metadata": {"name": name},
            "spec": {
                "tier": if variant.is_multiple_of(2) { "Admin" } else { "Baseline" }, "priority": variant,
                "subject": {"namespaces": {}},
                "ingress": [{
                    "name": "web", "action": "Accept",
                    "from": [{"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": labels}}}],
                    "protocols": [{"tcp": {"destinationPort": {"number": 8080}}}]
                }]
            }
        }),
        "adminnetworkpolicies" => json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha1", "kind": "AdminNetworkPolicy",
            "metadata": {"name": name},
            "spec": {
                "priority": variant, "subject": {"namespaces": {"matchLabels": labels}},
                "egress": [{
                    "action": "Deny",
                    "to": [{"networks": [format!("10.{variant}.0.0/16"), format!("fd00:{variant}::/32")]}],
                    "ports": [{"portNumber": {"port": 8080, "protocol": "TCP"}}]
                }]
            }
        }),
        "egressaddresses" => json!({
            "apiVersion": "weft.io/v1alpha1", "kind": "EgressAddress",
            // The server sets this time.
            "metadata": {"name": name, "creationTimestamp": "2026-05-04T03:02:01Z"},
            "spec": {
                "addresses": [format!("192.0.2.{}", 100 + number)],
                "namespaceSelector": {"matchLabels": labels}
            }
        }),
        // A cluster has one.
        "baselineadminnetworkpolicies" => json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha1", "kind": "BaselineAdminNetworkPolicy",
            "metadata": {"name": "default"},
            "spec": {
                "subject": {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": labels}}},
                "ingress": [{"action": "Deny", "from": [{"namespaces": {}}]}]
            }
        }),
        "servicecidrs" => json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": name, "finalizers": ["networking.k8s.io/service-cidr-finalizer"]},
            "spec": {"cidrs": [format!("10.{}.{variant}.0/24", 100 + number)]},
            "status": {"conditions": [{"type": "Ready", "status": "True", "reason": ""}]}
        }),
        other => panic!("{other}"),
    }
}

/// Adds unknown fields, as an API server newer than this version of Weft would.
fn sent(written: &Value) -> Value {
    let mut object = written.clone();
    object["metadata"]["annotations"] =
        json!({"kubectl.kubernetes.io/last-applied-configuration": "{\"kind\":\"\u{e4}\"}\n"});
    object["metadata"]["somethingNew"] = json!([null, 1, -2.5e3, {"deep": [[]]}]);
    // Skip policies: an unknown field in their spec may deny traffic.
    if !written["kind"].as_str().is_some_and(|kind| kind.ends_with("NetworkPolicy")) {
        object["spec"]["newInNextRelease"] = json!({"mode": "Auto", "list": null});
    }
    object["newSection"] = json!({"conditions": []});
    if let Some(ports) = object["spec"]["ports"].as_array_mut() {
        ports.iter_mut().for_each(|port| port["newField"] = "x".into());
    }
    // Go serialises empty lists as null.
    if object["endpoints"].as_array().is_some_and(Vec::is_empty) {
        object["endpoints"] = Value::Null;
    }
    object
}

fn key(plural: &str, object: &Value) -> (String, String, String) {
    let text = |name: &str| object["metadata"][name].as_str().unwrap_or_default().to_owned();
    (plural.to_owned(), text("namespace"), text("name"))
}

fn config() -> ServiceConfig {
    ServiceConfig { authority: Authority::Kubernetes, ..ServiceConfig::default() }
}

/// Returns the state that the same objects produce when read from a directory.
fn of_directory(objects: impl Iterator<Item = Value>) -> ClusterState {
    let items: Vec<Value> = objects.collect();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    let manifests = parse(&list.to_string());
    assert!(manifests.refused.is_empty(), "{:?}", manifests.refused);
    let mut state = ClusterState::new(config());
    state.apply(manifests.accepted.into_iter().map(|found| Change::Set(found.object)));
    state
}

/// A node that reads the objects of a server.
struct Reader {
    source: Source,
    state: ClusterState,
    /// Objects that are never deleted. Removing one means a partial list was treated as complete.
    anchors: Vec<ObjectKey>,
}

impl Reader {
    async fn start(server: &ApiServer, folder: &std::path::Path, timing: Timing) -> Self {
        let kubeconfig = folder.join("kubeconfig");
        std::fs::write(&kubeconfig, server.kubeconfig()).unwrap();
        let access = Access { kubeconfig: Some(kubeconfig), ..Access::default() };
        let source = Source::start(Api::new(access).await.unwrap(), timing, 7);
        Self { source, state: ClusterState::new(config()), anchors: Vec::new() }
    }

    /// Applies one update, if it arrives within 20 ms.
    async fn step(&mut self) {
        let Ok(update) = timeout(Duration::from_millis(20), self.source.next()).await else {
            return;
        };
        for change in &update.changes {
            if let Change::Remove(key) = change {
                assert!(!self.anchors.contains(key), "{key} was removed but never deleted");
            }
        }
        self.state.apply(update.changes);
    }

    async fn until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let deadline = Instant::now() + SETTLE_MAX;
        while !holds(self) {
            assert!(Instant::now() < deadline, "{what}: {:?}", self.source.objects().health());
            self.step().await;
        }
    }

    async fn until_equal(&mut self, expected: &ClusterState) {
        // The indented form takes many times as long to write.
        let compact = format!("{expected:?}");
        let deadline = Instant::now() + SETTLE_MAX;
        while format!("{:?}", self.state) != compact {
            if Instant::now() > deadline {
                let expected = format!("{expected:#?}");
                let found = format!("{:#?}", self.state);
                let differs = expected.lines().zip(found.lines()).position(|(a, b)| a != b);
                let around = differs.unwrap_or(0).saturating_sub(5);
                let part =
                    |text: &str| text.lines().skip(around).take(12).collect::<Vec<_>>().join("\n");
                panic!("expected\n{}\nfound\n{}", part(&expected), part(&found));
            }
            self.step().await;
        }
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

fn schedule(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let store = Store::new(seed);
    store.set_chunk_len_max(3);
    let mut there: BTreeMap<(String, String, String), Value> = BTreeMap::new();
    let set = |there: &mut BTreeMap<_, _>, plural: &str, number: u32, variant: u32| {
        let written = written(plural, number, variant);
        store.set(plural, &sent(&written));
        there.insert(key(plural, &written), written);
    };
    for plural in WATCHED.iter().map(|resource| resource.plural) {
        (0..6).for_each(|number| set(&mut there, plural, number, rng.random_range(0..12)));
    }
    let anchors = [(ObjectKind::Service, "ns0", "ser0"), (ObjectKind::Pod, "ns1", "pod1")];
    let anchors = anchors.map(|(kind, ns, name)| ObjectKey { kind, id: ObjectName::new(ns, name) });

    let folder = tempfile::tempdir().unwrap();
    let mut server =
        Some(ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap());
    let address = server.as_ref().unwrap().address();
    store.set_faults(ALL_FAULTS);
    let runtime = runtime();
    runtime.block_on(async {
        let mut reader = Reader::start(server.as_ref().unwrap(), folder.path(), TIMING).await;
        reader.anchors = anchors.to_vec();
        for _ in 0..80 {
            let plural = WATCHED[rng.random_range(0..WATCHED.len())].plural;
            match rng.random_range(0..20) {
                0..12 => {
                    let (number, variant) = (rng.random_range(0..8), rng.random_range(0..12));
                    set(&mut there, plural, number, variant);
                }
                12..16 => {
                    let number = rng.random_range(2..8);
                    let (_, namespace, name) = key(plural, &written(plural, number, 0));
                    store.delete(plural, &namespace, &name);
                    there.remove(&(plural.to_owned(), namespace, name));
                }
                16 => store.forget(),
                17 => {
                    drop(server.take());
                    reader.step().await;
                    server = Some(ApiServer::start(store.clone(), address).unwrap());
                }
                _ => reader.step().await,
            }
        }
        store.set_faults(Faults::default());
        reader.until_equal(&of_directory(there.values().cloned())).await;
        reader
            .until("the initial sync completes", |reader| {
                let health = reader.source.objects().health();
                health.complete && health.stale_since.is_none()
            })
            .await;
    });
}

#[test]
fn state_converges_after_any_fault_schedule() {
    let seeds = std::env::var("WEFT_KUBERNETES_SEEDS").ok().and_then(|text| text.parse().ok());
    let seeds = Vec::from_iter(0..seeds.unwrap_or(12));

    // A schedule mostly waits, so several run at once. A panic names the thread.
    for batch in seeds.chunks(6) {
        std::thread::scope(|scope| {
            for &seed in batch {
                let thread = std::thread::Builder::new().name(format!("seed {seed}"));
                thread.spawn_scoped(scope, move || schedule(seed)).unwrap();
            }
        });
    }
}

/// Starts a populated server and a fully synced reader.
async fn settled(timing: Timing) -> (Store, ApiServer, Reader, tempfile::TempDir) {
    let store = Store::new(1);
    for plural in WATCHED.iter().map(|resource| resource.plural) {
        (0..4).for_each(|number| store.set(plural, &sent(&written(plural, number, 2))));
    }
    let folder = tempfile::tempdir().unwrap();
    let server = ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let mut reader = Reader::start(&server, folder.path(), timing).await;
    reader
        .until("the initial sync completes", |reader| reader.source.objects().health().complete)
        .await;
    (store, server, reader, folder)
}

fn lists(store: &Store) -> usize {
    store.requests().iter().filter(|request| request.verb == "list").count()
}

#[test]
fn outage_keeps_state_and_causes_no_relist() {
    let runtime = runtime();
    runtime.block_on(async {
        let (store, server, mut reader, _folder) = settled(TIMING).await;
        let (before, address) = (format!("{:?}", reader.state), server.address());
        let listed = lists(&store);
        drop(server);
        reader
            .until("the state is marked stale", |reader| {
                reader.source.objects().health().stale_since.is_some()
            })
            .await;
        let health = reader.source.objects().health();
        assert!(health.complete, "{health:?}");
        assert!(format!("{:?}", reader.state) == before, "something has changed");
        // The watches resume where they stopped and deliver the missed changes.
        store.set("services", &sent(&written("services", 9, 0)));
        let _server = ApiServer::start(store.clone(), address).unwrap();
        reader
            .until("the missed change arrives", |reader| {
                reader.state.service("ns1", "ser9").is_some()
            })
            .await;
        reader
            .until("nothing is stale", |reader| {
                reader.source.objects().health().stale_since.is_none()
            })
            .await;
        assert_eq!(lists(&store), listed);
    });
}

#[test]
fn one_successful_request_ends_backoff_for_all_kinds() {
    let hour = Duration::from_secs(3600);
    let timing = Timing { retry_min: hour, retry_max: hour, ..TIMING };
    let runtime = runtime();
    runtime.block_on(async {
        let (store, server, mut reader, _folder) = settled(timing).await;
        let address = server.address();
        drop(server);
        // Each kind reports its lost watch once.
        for _ in WATCHED {
            let update = timeout(SETTLE_MAX, reader.source.next()).await.unwrap();
            assert!(update.changes.is_empty(), "{update:?}");
        }
        let _server = ApiServer::start(store, address).unwrap();
        reader.source.objects().returned(Instant::now());
        reader
            .until("nothing is stale", |reader| {
                reader.source.objects().health().stale_since.is_none()
            })
            .await;
    });
}

#[test]
fn a_slow_reader_gets_all_kinds_in_one_update() {
    let store = Store::new(1);
    let objects = ["nodes", "services", "pods"].map(|plural| {
        store.set(plural, &sent(&written(plural, 1, 1)));
        written(plural, 1, 1)
    });
    let server = ApiServer::start(store.clone(), "127.0.0.1:0".parse().unwrap()).unwrap();
    let folder = tempfile::tempdir().unwrap();

    runtime().block_on(async {
        let mut reader = Reader::start(&server, folder.path(), TIMING).await;

        // A kind is watched after its list has been queued.
        let deadline = Instant::now() + SETTLE_MAX;
        while store.requests().iter().filter(|request| request.verb == "watch").count()
            < WATCHED.len()
        {
            assert!(Instant::now() < deadline, "{:?}", store.requests());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        reader.state.apply(reader.source.next_queued().await.changes);
        assert_eq!(
            format!("{:?}", reader.state),
            format!("{:?}", of_directory(objects.into_iter()))
        );
    });
}

#[test]
fn repeated_watch_expiry_does_not_flood_lists() {
    let timing = Timing { list_pause: Duration::from_secs(3600), ..TIMING };
    let runtime = runtime();
    runtime.block_on(async {
        let (store, _server, mut reader, _folder) = settled(timing).await;
        let listed = lists(&store);
        store.set_faults(Faults { forget: 1.0, end: 1.0, ..Faults::default() });
        for plural in WATCHED.iter().map(|resource| resource.plural) {
            store.set(plural, &sent(&written(plural, 1, 3)));
        }
        reader
            .until("the watch expires", |reader| {
                reader.source.objects().health().reason.is_some_and(|text| text.contains("expired"))
            })
            .await;
        for _ in 0..20 {
            reader.step().await;
        }
        assert_eq!(lists(&store), listed);
        assert!(reader.state.service("ns1", "ser1").is_some());
    });
}

#[test]
fn changes_survive_immediate_compaction() {
    runtime().block_on(async {
        let (store, _server, mut reader, _folder) = settled(TIMING).await;
        for number in 4..24 {
            let known = reader.state.services().count();
            store.set("services", &sent(&written("services", number, 0)));
            store.forget();
            reader
                .until("the Service arrives", |reader| reader.state.services().count() > known)
                .await;
        }
    });
}

#[test]
fn paginated_list_completes_before_removals() {
    let runtime = runtime();
    runtime.block_on(async {
        let (store, server, mut reader, _folder) = settled(TIMING).await;
        let address = server.address();
        drop(server);
        // The deletion is compacted while the client is disconnected, so only a relist reveals it.
        store.delete("services", "ns0", "ser0");
        store.forget();
        store.set_chunk_len_max(1);
        reader.anchors =
            vec![ObjectKey { kind: ObjectKind::Service, id: ObjectName::new("ns1", "ser3") }];
        let _server = ApiServer::start(store.clone(), address).unwrap();
        reader
            .until("the deleted one is gone", |reader| {
                reader.state.service("ns0", "ser0").is_none()
            })
            .await;
        assert_eq!(reader.state.services().count(), 3);
    });
}

#[test]
fn rejected_object_is_reported_by_kind_and_name() {
    let runtime = runtime();
    runtime.block_on(async {
        let (store, _server, mut reader, _folder) = settled(TIMING).await;
        let mut slice = written("endpointslices", 7, 0);
        slice["addressType"] = "FQDN".into();
        store.set("endpointslices", &slice);
        let refused = |reader: &Reader| {
            let objects = Objects::Kubernetes(reader.source.objects());
            let refused = objects.refused(&reader.state);
            assert_eq!(objects.counts(&reader.state).refused, refused.len());
            refused.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        reader.until("it is refused", |reader| !refused(reader).is_empty()).await;
        assert_eq!(
            refused(&reader),
            ["EndpointSlice ns1/end7: addressType: Unsupported value: FQDN endpoints are not proxied (as in kube-proxy); use IPv4 or IPv6"]
        );
        store.set("endpointslices", &written("endpointslices", 7, 0));
        reader.until("the object is accepted", |reader| refused(reader).is_empty()).await;
        let listing = Objects::Kubernetes(reader.source.objects()).listing(&reader.state);
        assert!(listing.accepted.iter().any(|object| object.name == "end7"));
    });
}

#[test]
fn missing_required_kind_is_reported() {
    let runtime = runtime();
    runtime.block_on(async {
        let store = Store::new(1);
        store.set_absent(&["endpointslices"]);
        let folder = tempfile::tempdir().unwrap();
        let server =
            ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let mut reader = Reader::start(&server, folder.path(), TIMING).await;
        reader
            .until("the error is reported", |reader| {
                let reason = reader.source.objects().health().reason.unwrap_or_default();
                reason.starts_with("endpointslices: status 404")
            })
            .await;
        assert!(!reader.source.objects().health().complete);
        store.set_absent(&[]);
        reader.until("it is there", |reader| reader.source.objects().health().complete).await;
    });
}

#[test]
fn policy_crd_installed_after_startup_is_read() {
    runtime().block_on(async {
        let store = Store::new(1);
        store.set_absent(&["clusternetworkpolicies"]);
        let folder = tempfile::tempdir().unwrap();
        let server =
            ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let mut reader = Reader::start(&server, folder.path(), Timing::default()).await;
        reader.until("synced", |reader| reader.source.objects().health().complete).await;
        store.set_absent(&[]);
        store.set("clusternetworkpolicies", &written("clusternetworkpolicies", 0, 0));
        reader.until("it is read", |reader| reader.state.cluster_policies().count() == 1).await;
        // The new kind is listed twice.
        assert_eq!(lists(&store), WATCHED.len() + 1);
    });
}

#[test]
fn only_the_api_server_says_that_a_kind_is_gone() {
    const PATH: &str = "/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies";

    runtime().block_on(async {
        let store = Store::new(1);
        let server =
            ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let kubeconfig = folder.path().join("kubeconfig");
        std::fs::write(&kubeconfig, server.kubeconfig()).unwrap();
        let access = Access { kubeconfig: Some(kubeconfig), ..Access::default() };
        let api = Api::new(access).await.unwrap();

        store.set_absent(&["clusternetworkpolicies"]);
        assert_eq!(api.get(PATH).await, Err(Failure::NotServed));

        store.set_hidden(true);
        assert!(matches!(api.get(PATH).await, Err(Failure::Unreachable(_))));
        assert!(matches!(api.watch(PATH).await, Err(Failure::Unreachable(_))));
    });
}

#[test]
fn client_fails_over_to_the_next_server() {
    let runtime = runtime();
    runtime.block_on(async {
        let store = Store::new(1);
        let server =
            ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let kubeconfig = folder.path().join("kubeconfig");
        std::fs::write(&kubeconfig, server.kubeconfig()).unwrap();
        // Nothing listens on port 1.
        let servers = vec!["http://127.0.0.1:1".to_owned(), format!("http://{}", server.address())];
        let access = Access { kubeconfig: Some(kubeconfig), servers, ..Access::default() };
        let api = Api::new(access).await.unwrap();
        assert!(matches!(api.get("/api/v1/nodes").await, Err(Failure::Unreachable(_))));
        api.get("/api/v1/nodes").await.unwrap();
        assert_eq!(api.server(), format!("http://{}", server.address()));
    });
}

#[test]
fn kubelet_server_is_the_default() {
    runtime().block_on(async {
        let store = Store::new(1);
        let server =
            ApiServer::start(store.clone(), SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        // Mimic the in-cluster address: a Service IP that is not routed yet.
        let in_cluster = server.kubeconfig().replace(&server.address().to_string(), "127.0.0.1:1");
        let access = Access {
            kubeconfig: Some(file("told", &in_cluster)),
            kubelet: Some(file("kubelet.conf", &server.kubeconfig())),
            ..Access::default()
        };
        let api = Api::new(access.clone()).await.unwrap();
        api.get("/api/v1/nodes").await.unwrap();
        // Configured servers take precedence. Without the kubelet's file, the in-cluster address is
        // used.
        let named = Access { servers: vec!["http://127.0.0.1:2".into()], ..access.clone() };
        assert_eq!(Api::new(named).await.unwrap().server(), "http://127.0.0.1:2");
        let absent = Access { kubelet: Some(folder.path().join("absent")), ..access };
        assert_eq!(Api::new(absent).await.unwrap().server(), "http://127.0.0.1:1");
    });
}

#[test]
fn missing_kubeconfig_is_an_error() {
    let runtime = runtime();
    runtime.block_on(async {
        let access = |file: &str| Access { kubeconfig: Some(file.into()), ..Access::default() };
        let error = Api::new(access("/nonexistent/kubeconfig")).await.unwrap_err();
        assert!(error.starts_with("cannot load kubeconfig /nonexistent/kubeconfig"), "{error}");
    });
}
