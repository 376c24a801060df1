//! The part of a kubelet and a container runtime: sandboxes, and calls of the CNI plugin.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::IpAddr;
use std::process::Command;

use anyhow::{Context as _, Result};
use ipnetwork::IpNetwork;
use lab::Namespace;
use model::cluster::Node;
use model::objects::{App, PodId};
use model::route::Host;
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::addresses::host_port;
use crate::manifests::{app_name, namespace_name, pod_name};
use crate::network::linked_node;
use crate::testbed::{Testbed, output, retry};

/// The network namespaces of the running pods.
pub(crate) struct Sandboxes {
    dir: TempDir,
    running: BTreeMap<PodId, Namespace>,
}

impl Sandboxes {
    pub(crate) fn new() -> Result<Self> {
        // The mounts must reach a daemon that has a mount namespace of its own.
        let dir = tempfile::tempdir()?;
        mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), None)?;
        mount_change(dir.path(), MountPropagationFlags::SHARED)?;
        Ok(Self { dir, running: BTreeMap::new() })
    }

    pub(crate) fn pods(&self) -> impl Iterator<Item = PodId> {
        self.running.keys().copied()
    }

    pub(crate) fn namespace(&self, pod: PodId) -> Namespace {
        Namespace::at(self.dir.path().join(container_id(pod)))
    }
}

impl Drop for Sandboxes {
    fn drop(&mut self) {
        unmount(self.dir.path(), UnmountFlags::DETACH).unwrap();
    }
}

pub(crate) fn container_id(pod: PodId) -> String {
    format!("{}-{}", pod_name(pod), pod.birth)
}

impl Testbed {
    /// Removes and adds pods until they are those of the model.
    pub(crate) fn update_pods(&mut self) -> Result<()> {
        let world = self.world();
        for pod in self.running_pods().into_iter().filter(|pod| world.pod(*pod).is_none()) {
            self.detach(pod)?;
            self.remove_sandbox(pod)?;
            self.publish_to_api_server();
        }

        let running = self.running_pods();
        for pod in world.pods.values().filter(|pod| !running.contains(&pod.id)) {
            self.wait_until_ready(pod.id.node)?;

            // The server listens from the start, so that it gets whatever arrives too early.
            let namespace = Namespace::create(self.sandboxes.namespace(pod.id).path())?;
            self.traffic.serve(Host::Pod(pod.id), &namespace)?;
            self.sandboxes.running.insert(pod.id, namespace);
            self.publish_to_api_server();

            let addresses = self.attach(pod.id, pod.app)?;
            self.edit_addresses(|all| drop(all.pods.insert(pod.id, addresses)));
            self.traffic.greet(pod.id)?;
        }
        Ok(())
    }

    pub(crate) fn add_linked_pod(&mut self) -> Result<()> {
        let Some(node) = linked_node(&self.cluster) else { return Ok(()) };

        // It has the labels of a local pod, which must not count.
        let pod = PodId { name: 3, node, birth: 0 };
        let namespace = Namespace::create(self.sandboxes.namespace(pod).path())?;
        self.traffic.serve(Host::LinkedPod, &namespace)?;

        let addresses = self.attach(pod, App::Web)?;
        self.edit_addresses(|all| all.linked_pod = addresses.first().copied());
        Ok(())
    }

    /// Ends the node's pods without telling Weft, and returns them.
    pub(crate) fn remove_sandboxes_on(&mut self, node: Node) -> Result<Vec<PodId>> {
        let lost = Vec::from_iter(self.running_pods().into_iter().filter(|pod| pod.node == node));
        lost.iter().try_for_each(|pod| self.remove_sandbox(*pod))?;
        Ok(lost)
    }

    fn remove_sandbox(&mut self, pod: PodId) -> Result<()> {
        self.traffic.retire(Host::Pod(pod));
        Ok(self.sandboxes.running.remove(&pod).unwrap().remove()?)
    }

    fn attach(&self, pod: PodId, app: App) -> Result<Vec<IpAddr>> {
        let port = host_port(pod);
        let mappings = ["tcp", "udp"]
            .map(|protocol| json!({"hostPort": port, "containerPort": port, "protocol": protocol}));
        let mut config = json!({"runtimeConfig": {"portMappings": if pod.has_host_port() { &mappings[..] } else { &[] }}});

        // A kubelet passes no labels.
        if self.objects.uid(pod).is_none() {
            config["args"] = json!({"cni": {"labels": [{"key": "app", "value": app_name(app)}]}});
        }

        // Only the code 11 asks a runtime to try again (CNI specification, "Error").
        let output = retry(|| match self.call_plugin("ADD", pod, config.clone()) {
            Err(error) if error.to_string().contains(r#""code":11,"#) => Err(error),
            result => Ok(result),
        })??;

        let result: Value = serde_json::from_str(&output)?;
        let ips = result["ips"].as_array().context("the CNI result has no addresses")?;
        ips.iter()
            .map(|ip| Ok(serde_json::from_value::<IpNetwork>(ip["address"].clone())?.ip()))
            .collect()
    }

    /// A runtime repeats DEL until it succeeds.
    pub(crate) fn detach(&self, pod: PodId) -> Result<()> {
        retry(|| self.call_plugin("DEL", pod, json!({}))).map(drop)
    }

    fn call_plugin(&self, verb: &str, pod: PodId, mut config: Value) -> Result<String> {
        config["cniVersion"] = "1.0.0".into();
        config["name"] = "weft".into();
        config["type"] = "weft-cni".into();
        config["socket"] = json!(self.admin(pod.node).socket());

        let file = self.node_dir(pod.node).join("cni-call.json");
        fs::write(&file, config.to_string())?;

        let mut arguments = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={}",
            namespace_name(pod.namespace()),
            pod_name(pod)
        );
        if let Some(uid) = self.objects.uid(pod) {
            arguments += &format!(";K8S_POD_UID={uid}");
        }

        let programs = self.lab.dir().join("bin");
        let mut command = Command::new(programs.join("weft-cni"));
        command
            .env("CNI_COMMAND", verb)
            .env("CNI_CONTAINERID", container_id(pod))
            .env("CNI_NETNS", self.sandboxes.namespace(pod).path())
            .env("CNI_IFNAME", "eth0")
            .env("CNI_PATH", programs)
            .env("CNI_ARGS", arguments)
            .stdin(File::open(file)?);
        self.namespace(pod.node).start_inside(&mut command, false)?;
        output(&mut command)
    }
}
