//! The delivery of objects through a manifest directory, `weft apply` or an API server.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::path::PathBuf;

use anyhow::Result;
use lab::{Lab, UNDERLAY};
use model::cluster::{Cluster, Feature, Node};
use model::objects::PodId;
use serde_json::Value;
use test_support::apiserver::{ApiServer, Store};

use crate::manifests::{self, namespace_name, pod_name};
use crate::testbed::{Testbed, shell};

/// It runs on the underlay's router.
pub(crate) const API_SERVER: SocketAddrV4 =
    SocketAddrV4::new(Ipv4Addr::new(192, 168, 77, 254), 6443);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    kind: String,
    namespace: String,
    name: String,
}

impl Key {
    fn of(object: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let metadata = &object["metadata"];
        Self {
            kind: text(&object["kind"]),
            namespace: text(&metadata["namespace"]),
            name: text(&metadata["name"]),
        }
    }

    fn plural(&self) -> String {
        let singular = self.kind.to_lowercase();
        match singular.strip_suffix('y') {
            Some(stem) => format!("{stem}ies"),
            None if singular.ends_with('s') => format!("{singular}es"),
            None => format!("{singular}s"),
        }
    }
}

/// An object's new content, or `None` to delete it.
struct Change {
    key: Key,
    object: Option<Value>,
}

struct Kubernetes {
    store: Store,
    kubeconfig: PathBuf,
    _server: ApiServer,
}

pub(crate) struct Objects {
    published: BTreeMap<Key, Value>,
    directory: PathBuf,
    kubernetes: Option<Kubernetes>,
}

impl Objects {
    pub(crate) fn new(cluster: &Cluster, lab: &Lab) -> Result<Self> {
        let mut objects =
            Self { published: BTreeMap::new(), directory: lab.manifests(), kubernetes: None };

        if cluster.has(Feature::Kubernetes) {
            let store = Store::new(1);
            let router = lab.namespace(UNDERLAY)?;

            // The bridge drops segments above a node's new MTU, which would stall its open watches.
            shell(&router, "sysctl -w net.ipv4.tcp_mtu_probing=1")?;
            let listener = router.run(|| TcpListener::bind(API_SERVER))??;
            let server = ApiServer::serve(store.clone(), listener)?;

            let kubeconfig = lab.dir().join("kubeconfig");
            fs::write(&kubeconfig, server.kubeconfig())?;
            objects.kubernetes = Some(Kubernetes { store, kubeconfig, _server: server });
        }
        Ok(objects)
    }

    /// Returns the content of `[objects]`.
    pub(crate) fn settings(&self) -> String {
        match &self.kubernetes {
            Some(Kubernetes { kubeconfig, .. }) => {
                format!("source = 'kubernetes'\nkubeconfig = {kubeconfig:?}")
            }
            None => format!("dir = {:?}", self.directory),
        }
    }

    /// Returns the UID of the Pod object that has the pod's name.
    pub(crate) fn uid(&self, pod: PodId) -> Option<String> {
        let store = &self.kubernetes.as_ref()?.store;
        let object = store.get("pods", &namespace_name(pod.namespace()), &pod_name(pod))?;
        object["metadata"]["uid"].as_str().map(str::to_owned)
    }

    fn update(&mut self, objects: Vec<Value>) -> Vec<Change> {
        let wanted =
            BTreeMap::from_iter(objects.into_iter().map(|object| (Key::of(&object), object)));

        let written = wanted.iter().filter(|(key, object)| self.published.get(key) != Some(object));
        let mut changes = Vec::from_iter(
            written.map(|(key, object)| Change { key: key.clone(), object: Some(object.clone()) }),
        );

        let deleted = self.published.keys().filter(|key| !wanted.contains_key(key));
        changes.extend(deleted.map(|key| Change { key: key.clone(), object: None }));

        self.published = wanted;
        changes
    }
}

impl Testbed {
    /// Makes the cluster's objects those of the model.
    pub(crate) fn publish(&mut self) -> Result<()> {
        self.publish_to_api_server();

        for change in self.take_changes() {
            match self.cluster.has(Feature::Applied) {
                true => self.apply_change(&change)?,
                false => self.write_change(&change)?,
            }
        }
        Ok(())
    }

    /// Does so on Kubernetes, where the objects also follow each step in the life of a pod.
    pub(crate) fn publish_to_api_server(&mut self) {
        let Some(Kubernetes { store, .. }) = &self.objects.kubernetes else { return };
        let store = store.clone();

        for Change { key, object } in self.take_changes() {
            let plural = key.plural();
            let Some(mut object) = object else {
                store.delete(&plural, &key.namespace, &key.name);
                continue;
            };

            // An API server keeps the status that Weft has written.
            let old = store.get(&plural, &key.namespace, &key.name);
            if let Some(old) = old.filter(|_| object["spec"]["type"] == "LoadBalancer") {
                object["status"] = old["status"].clone();
            }
            store.set(&plural, &object);
        }
    }

    fn take_changes(&mut self) -> Vec<Change> {
        let world = self.world();
        let pods = Vec::from_iter(self.running_pods().into_iter().filter_map(|pod| world.pod(pod)));
        let objects = manifests::all(&world, &self.addresses(), &pods);
        self.objects.update(objects)
    }

    fn write_change(&self, Change { key, object }: &Change) -> Result<()> {
        let path = self.objects.directory.join(format!("{}-{}.json", key.kind, key.name));
        let Some(object) = object else { return Ok(fs::remove_file(path)?) };

        let new = self.lab.dir().join("new.json");
        fs::write(&new, object.to_string())?;
        Ok(fs::rename(new, path)?)
    }

    fn apply_change(&self, Change { key, object }: &Change) -> Result<()> {
        self.wait_until_ready(Node::FIRST)?;

        let Some(object) = object else {
            let mut arguments = vec!["delete", &key.kind, &key.name];
            if !key.namespace.is_empty() {
                arguments.extend(["--namespace", &key.namespace]);
            }
            return self.weft(Node::FIRST, &arguments).map(drop);
        };

        let file = self.lab.dir().join("new.json");
        fs::write(&file, object.to_string())?;
        self.weft(Node::FIRST, &["apply", "-f", &file.to_string_lossy()]).map(drop)
    }
}
