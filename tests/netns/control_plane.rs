//! Lab fixture that runs the same test against a manifest directory or an API server.
//!
//! Tests always write manifests. In API server mode, a mock control plane reads them, allocates
//! Service addresses and ports, creates Pod and Node objects, and serves the result.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use api::MapPod;
use conf::cluster::{ClusterState, ServiceConfig, ServiceView};
use conf::source::kubernetes::resource::WATCHED;
use lab::{Admin, LabConfig, UNDERLAY, socket};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::apiserver::{ApiServer, Store};
use crate::common::TestLab;

/// The API server's address, on the router between the nodes.
const SERVER: &str = "192.168.77.254:6443";

/// Poll interval for the manifest directory.
const LOOK: Duration = Duration::from_millis(50);

/// Where a lab's nodes get their objects from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The directory.
    Manifests,
    /// An API server.
    Kubernetes,
}

/// A lab with a given object source.
pub(crate) struct SourcedLab {
    lab: TestLab,
    plane: Option<ControlPlane>,
}

impl SourcedLab {
    /// Creates the lab and waits for membership to converge.
    #[track_caller]
    pub(crate) fn up(source: Source, config: LabConfig) -> Self {
        if source == Source::Manifests {
            return Self { lab: TestLab::up(config), plane: None };
        }
        Self::on_kubernetes(config, |_| ())
    }

    /// The same with an API server. `prepare` gets the lab before it has any node.
    #[track_caller]
    pub(crate) fn on_kubernetes(config: LabConfig, prepare: impl FnOnce(&mut TestLab)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let kubeconfig = folder.path().join("kubeconfig");
        let (nodes, pods_per_node) = (config.nodes, config.pods_per_node);
        let text = format!("network = \"x\"\nseeds = []\n{}", config.extra);
        let parsed = conf::parse(Path::new("weft.toml"), &text);
        let allocation = parsed.unwrap_or_else(|errors| panic!("{errors}")).allocation();
        let mut lab = TestLab::up(LabConfig {
            nodes: 0,
            pods_per_node: 0,
            name: format!("{}-k", config.name),
            objects: Some(format!(
                "source = \"kubernetes\"\npod_cidrs = \"claim\"\nkubeconfig = \"{}\"",
                kubeconfig.display()
            )),
            ..config
        });
        let names: Vec<String> = (1..=nodes).map(|number| format!("n{number}")).collect();
        let plane = ControlPlane::start(&lab, names.clone(), allocation, folder);
        fs::write(&kubeconfig, plane.server.kubeconfig()).unwrap();
        prepare(&mut lab);
        lab.add_nodes(nodes).unwrap();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        lab.wait_for_map(&names, Duration::from_secs(20)).unwrap();
        for node in &names {
            (0..pods_per_node).for_each(|_| drop(lab.add_pod(node).unwrap()));
        }
        Self { lab, plane: Some(plane) }
    }

    /// The API server's contents, if there is one.
    pub(crate) fn store(&self) -> Option<&Store> {
        self.plane.as_ref().map(|plane| &plane.store)
    }

    /// As [`TestLab::finish`].
    #[track_caller]
    pub(crate) fn finish(self) {
        let Self { lab, plane } = self;
        if let Some(plane) = plane {
            plane.stop();
        }
        lab.finish();
    }
}

impl Deref for SourcedLab {
    type Target = TestLab;

    fn deref(&self) -> &TestLab {
        &self.lab
    }
}

impl DerefMut for SourcedLab {
    fn deref_mut(&mut self) -> &mut TestLab {
        &mut self.lab
    }
}

/// The mock control plane.
struct ControlPlane {
    server: ApiServer,
    store: Store,
    stop: Sender<()>,
    working: JoinHandle<()>,
    _folder: TempDir,
}

impl ControlPlane {
    fn start(
        lab: &TestLab,
        nodes: Vec<String>,
        allocation: ServiceConfig,
        folder: TempDir,
    ) -> Self {
        let store = Store::new(1);
        let address: SocketAddr = SERVER.parse().unwrap();
        let underlay = lab.namespace(UNDERLAY).unwrap();
        let listener = underlay.run(move || TcpListener::bind(address)).unwrap().unwrap();
        let server = ApiServer::serve(store.clone(), listener).unwrap();
        let mut work = Work {
            store: store.clone(),
            manifests: lab.manifests(),
            nodes,
            socket: socket(lab.dir(), "n1"),
            allocation,
            pods: Vec::new(),
            published: None,
            told: BTreeMap::new(),
        };
        // The nodes wait for their Node objects.
        work.turn();
        let (stop, stopped) = mpsc::channel();
        let working = std::thread::spawn(move || {
            while stopped.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
                work.turn();
            }
        });
        Self { server, store, stop, working, _folder: folder }
    }

    #[track_caller]
    fn stop(self) {
        // The thread has already exited if it panicked.
        let _ = self.stop.send(());
        self.working.join().unwrap();
    }
}

type Key = (String, String, String);

struct Work {
    store: Store,
    manifests: PathBuf,
    nodes: Vec<String>,
    /// Socket of the daemon that is queried for pods.
    socket: PathBuf,
    allocation: ServiceConfig,
    pods: Vec<MapPod>,
    published: Option<Inputs>,
    told: BTreeMap<Key, Value>,
}

/// What the objects are made from. Comparing this is much cheaper than parsing it.
#[derive(PartialEq)]
struct Inputs {
    pods: Vec<MapPod>,
    files: BTreeMap<PathBuf, Option<Vec<u8>>>,
}

impl Work {
    /// Publishes changes in the manifests and pods to the API server.
    fn turn(&mut self) {
        // Keep the previous pods while the daemon is down.
        if let Ok(pods) = Admin::new(&self.socket).map_pods() {
            self.pods = pods;
            // No kubelet has started the pods of `weft check`.
            self.pods.retain(|pod| pod.namespace.as_deref() != Some(flowlog::TEST_NAMESPACE));
        }
        let inputs = self.inputs();
        if self.published.as_ref() == Some(&inputs) {
            return;
        }

        // The file may be partially written.
        let Some(objects) = self.objects() else { return };
        // A file that changed while it was parsed is parsed again.
        self.published = (self.inputs() == inputs).then_some(inputs);
        for (key, object) in &objects {
            if self.told.get(key) == Some(object) {
                continue;
            }
            let (plural, namespace, name) = key;
            let mut object = object.clone();
            // Preserve fields that other clients wrote.
            if let Some(known) = self.store.get(plural, namespace, name)
                && plural == "services"
            {
                object["status"] = known["status"].clone();
            }
            self.store.set(plural, &object);
        }
        for (plural, namespace, name) in self.told.keys() {
            if !objects.contains_key(&(plural.clone(), namespace.clone(), name.clone())) {
                self.store.delete(plural, namespace, name);
            }
        }
        self.told = objects;
    }

    fn inputs(&self) -> Inputs {
        let entries = fs::read_dir(&self.manifests).into_iter().flatten().flatten();
        let files = entries.map(|entry| (entry.path(), fs::read(entry.path()).ok()));
        Inputs { pods: self.pods.clone(), files: files.collect() }
    }

    fn objects(&self) -> Option<BTreeMap<Key, Value>> {
        let mut objects = BTreeMap::new();
        let mut add = |object: Value| {
            let kind = object["kind"].as_str()?;
            let plural = WATCHED.iter().find(|resource| resource.kind.as_str() == kind)?.plural;
            let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
            let key = (plural.to_owned(), text("namespace").into(), text("name").into());
            objects.insert(key, object);
            Some(())
        };
        for name in &self.nodes {
            let number = name.trim_start_matches('n');
            let addresses = [format!("192.168.77.{number}"), format!("fd00:77::{number}")];
            let addresses =
                addresses.map(|address| json!({"type": "InternalIP", "address": address}));
            add(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
                       "status": {"addresses": addresses}}))?;
        }
        let of_pods = self.pods.iter().filter_map(|pod| pod.namespace.as_deref());
        for name in of_pods.chain(["default", "kube-system"]) {
            let labels = json!({"kubernetes.io/metadata.name": name});
            add(json!({"apiVersion": "v1", "kind": "Namespace",
                       "metadata": {"name": name, "labels": labels}}))?;
        }
        for pod in &self.pods {
            let labels = json!(pod.labels);
            let meta = json!({"name": pod.name, "namespace": pod.namespace, "labels": labels});
            let containers = json!([{"name": "c", "image": "registry.example/c:1"}]);
            let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": meta,
                                "spec": {"containers": containers}});
            add(run(object, pod))?;
        }
        let (_, state) = conf::source::load(&self.manifests, self.allocation.clone()).ok()?;
        let files = fs::read_dir(&self.manifests).ok()?.flatten().map(|entry| entry.path());
        for file in files.filter(|file| file.extension().is_some_and(|it| it == "yaml")) {
            let text = fs::read_to_string(file).ok()?;
            // Like the directory source, treat `y` as a string.
            let options = || serde_saphyr::options! { strict_booleans: true };
            let documents = text.split("---\n").filter(|text| !text.trim().is_empty());
            for document in documents {
                let read = serde_saphyr::from_str_with_options::<Value>(document, options());
                let mut object = read.ok()?;
                // A document may have only a comment.
                if object.is_null() {
                    continue;
                }
                let is_of_cluster = ["Node", "Namespace", "EgressAddress"]
                    .iter()
                    .any(|kind| object["kind"] == **kind)
                    || object["kind"].as_str()?.ends_with("NetworkPolicy")
                        && object["kind"] != "NetworkPolicy";
                if object["metadata"]["namespace"].is_null() && !is_of_cluster {
                    object["metadata"]["namespace"] = "default".into();
                }
                if object["kind"] == "Service" {
                    object = allocated(object, &state)?;
                }
                let of = |pod: &&MapPod| {
                    object["metadata"]["name"] == pod.name.as_str()
                        && object["metadata"]["namespace"].as_str() == pod.namespace.as_deref()
                };
                if object["kind"] == "Pod"
                    && let Some(pod) = self.pods.iter().find(of)
                {
                    object = run(object, pod);
                }
                add(object)?;
            }
        }
        Some(objects)
    }
}

/// Returns the Pod object of a running pod.
fn run(mut object: Value, pod: &MapPod) -> Value {
    let addresses: Vec<Value> =
        pod.addresses.iter().map(|address| json!({"ip": address.to_string()})).collect();
    object["spec"]["nodeName"] = json!(pod.node);
    object["status"] = json!({
        "phase": "Running", "podIP": addresses.first().map(|first| first["ip"].clone()),
        "podIPs": addresses, "conditions": [{"type": "Ready", "status": "True"}]
    });
    object
}

/// Returns the Service with server-allocated fields filled in, or `None` if its manifest is
/// incomplete.
fn allocated(mut object: Value, state: &ClusterState) -> Option<Value> {
    let text = |field: &str| object["metadata"][field].as_str().map(str::to_owned);
    let view: &ServiceView = state.service(&text("namespace")?, &text("name")?)?;
    let (ips, families) = (view.cluster_ips.to_vec(), view.families.to_vec());
    let node_ports = view.node_ports.to_vec();
    let spec = &mut object["spec"];
    if spec["clusterIP"] == "None" {
        spec["clusterIPs"] = json!(["None"]);
    } else if let Some(first) = ips.first() {
        spec["clusterIP"] = first.to_string().into();
        spec["clusterIPs"] = ips.iter().map(ToString::to_string).collect();
    }
    if spec["type"] != "ExternalName" {
        spec["ipFamilies"] = families.iter().map(|family| family.as_str()).collect();
    }
    let ports = spec["ports"].as_array_mut().into_iter().flatten();
    for (port, node_port) in ports.zip(node_ports) {
        if let Some(node_port) = node_port {
            port["nodePort"] = node_port.into();
        }
    }
    object["status"] = json!({"loadBalancer": {}});
    Some(object)
}
