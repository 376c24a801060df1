//! A lab's pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use std::{panic, thread};

use anyhow::{Context, Result, anyhow};

use super::Lab;
use super::teardown::Errors;
use crate::names::{NAMESPACE, WORLD};
use crate::namespace::Namespace;
use crate::netlink;
use crate::state::PodState;
use crate::wait::Wait;
use crate::{hosts, leftovers, plugin, testing};

/// A pod that is about to be added.
pub(crate) struct NewPod<'a> {
    pub(crate) node: &'a str,
    pub(crate) name: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) labels: BTreeMap<String, String>,
    /// The pod gets other addresses in the families that these lack.
    pub(crate) addresses: Vec<IpAddr>,
}

impl Lab {
    /// Adds a pod on `node` through the CNI plugin.
    ///
    /// # Errors
    /// Fails if there is no such node or the plugin fails. The pod is cleaned up.
    pub fn add_pod(&mut self, node: &str) -> Result<String> {
        self.add_pod_as(node, NAMESPACE, BTreeMap::new())
    }

    /// Adds a pod in the Kubernetes `namespace`, with `labels` in addition to the default ones.
    ///
    /// # Errors
    /// As [`Lab::add_pod`].
    pub fn add_pod_as(
        &mut self,
        node: &str,
        namespace: &str,
        labels: BTreeMap<String, String>,
    ) -> Result<String> {
        let state = self.state.node_mut(node)?;
        let name = format!("{node}-p{}", state.next_pod);
        state.next_pod += 1;

        let pod = NewPod { node, name: &name, namespace, labels, addresses: Vec::new() };
        self.add_named_pods(vec![pod], Duration::ZERO)?;
        Ok(name)
    }

    /// Gives a pod another interface, named `segment`, in that L2 segment.
    ///
    /// # Errors
    /// Fails if there is no such pod or the plugin fails.
    pub fn join_segment(
        &self,
        pod: &str,
        segment: &str,
        addresses: &[ipnetwork::IpNetwork],
    ) -> Result<()> {
        let (node, state) = self.state.pod(pod)?;
        let namespace = self.namespace(pod)?;
        let call = plugin::Call::new(
            &self.dir,
            self.namespace(&node.name)?,
            &node.name,
            state,
            &namespace,
        );
        call.join(segment, addresses)
            .with_context(|| format!("adding pod {pod} to the segment {segment}"))?;

        netlink::keep_addresses(&namespace, segment)?;
        self.set_offloads(&namespace, segment)?;
        self.update_faults()
    }

    fn set_offloads(&self, pod: &Namespace, interface: &str) -> Result<()> {
        if self.testing().offloads { Ok(()) } else { testing::disable_offloads(pod, interface) }
    }

    /// Each node adds its pods in the given order, so that their addresses repeat. A node that asks
    /// to try again later, as one does that has just found itself behind NAT, gets `patience`.
    pub(crate) fn add_named_pods(
        &mut self,
        mut waiting: Vec<NewPod<'_>>,
        patience: Duration,
    ) -> Result<()> {
        while !waiting.is_empty() {
            self.interrupt.check()?;

            let mut busy_nodes = BTreeSet::new();
            let mut pods = BTreeMap::new();
            for pod in waiting.extract_if(.., |pod| busy_nodes.insert(pod.node)) {
                pods.insert(pod.node, self.record_pod(pod)?);
            }
            self.save()?;

            self.attach_at_once(&pods, patience)?;
        }
        self.update_faults()
    }

    fn record_pod(&mut self, new: NewPod<'_>) -> Result<PodState> {
        if !hosts::resolv_conf_of(&self.dir, new.namespace).exists() {
            hosts::write_resolv_conf(&self.dir, &self.state.config, new.namespace)
                .context("writing the pod's resolv.conf")?;
        }

        let pod = PodState {
            name: new.name.to_owned(),
            namespace: new.namespace.to_owned(),
            labels: new.labels,
            container_id: format!("{}-{}", self.state.config.name, new.name),
            addresses: new.addresses,
            mac: None,
        };
        self.state.node_mut(new.node)?.pods.push(pod.clone());
        Ok(pod)
    }

    /// Attaches a pod on each of several nodes, and removes those that fail.
    fn attach_at_once(
        &mut self,
        pods: &BTreeMap<&str, PodState>,
        patience: Duration,
    ) -> Result<()> {
        let lab = &*self;
        let results: Vec<_> = thread::scope(|scope| {
            let calls =
                pods.iter().map(|(node, pod)| scope.spawn(move || lab.attach(node, pod, patience)));
            let results = Vec::from_iter(calls).into_iter().map(|call| call.join());
            results.map(|result| result.unwrap_or_else(|why| panic::resume_unwind(why))).collect()
        });

        let mut errors = Errors::default();
        for ((node, pod), result) in pods.iter().zip(results) {
            match result {
                Ok(attachment) => errors.note(self.record_attachment(node, &pod.name, attachment)),
                Err(error) => errors.note(Err(self.undo_pod(node, pod, error))),
            }
        }
        errors.note(self.save());
        errors.into_result()
    }

    fn record_attachment(
        &mut self,
        node: &str,
        name: &str,
        attachment: plugin::Attachment,
    ) -> Result<()> {
        let pods = &mut self.state.node_mut(node)?.pods;
        if let Some(pod) = pods.iter_mut().find(|pod| pod.name == name) {
            pod.addresses = attachment.addresses;
            pod.mac = attachment.mac;
        }
        Ok(())
    }

    /// Cleans up after a failed ADD, as a runtime does. Returns `error` with any cleanup errors
    /// appended.
    fn undo_pod(&mut self, node: &str, pod: &PodState, error: anyhow::Error) -> anyhow::Error {
        // DEL usually fails for the same reason as ADD, so its error is not repeated.
        let detached =
            self.detach(node, pod).map_err(|_| "DEL after that failed as well".to_owned());
        let dropped = self.drop_pod(node, &pod.name).map_err(|error| format!("{error:#}"));
        let failed: Vec<String> = [detached, dropped].into_iter().filter_map(Result::err).collect();
        if failed.is_empty() { error } else { anyhow!("{error:#}; {}", failed.join("; ")) }
    }

    fn attach(&self, node: &str, pod: &PodState, patience: Duration) -> Result<plugin::Attachment> {
        let namespace = self.make_namespace(&pod.name)?;
        let call = plugin::Call::new(&self.dir, self.namespace(node)?, node, pod, &namespace);

        let deadline = Instant::now() + patience;
        let attachment = self.interrupt.wait_for(Duration::MAX, || match call.add() {
            Err(error) if Instant::now() < deadline && plugin::is_retryable(&error) => {
                Ok(Wait::NotYet(error.to_string()))
            }
            added => added.map(Wait::Done).with_context(|| format!("attaching pod {}", pod.name)),
        })?;

        self.set_offloads(&namespace, plugin::INTERFACE)?;
        Ok(attachment)
    }

    /// Undoes what a test has done to the kernels of the pods and the external host. A pod whose interface is
    /// down, or has lost an address or a default route, is configured again.
    pub fn restore_workloads(&self) -> Result<()> {
        leftovers::clear(&self.namespace(WORLD)?)?;

        for (node, pod) in self.state.pods() {
            let namespace = self.namespace(&pod.name)?;
            leftovers::clear(&namespace)?;
            if !netlink::is_configured(&namespace, plugin::INTERFACE, &pod.addresses)? {
                self.attach(&node.name, pod, super::READY_LIMIT)?;
            }

            let call = plugin::Call::new(
                &self.dir,
                self.namespace(&node.name)?,
                &node.name,
                pod,
                &namespace,
            );
            for segment in call.segments()?.lines() {
                netlink::set_up(&namespace, segment, true)?;
            }
        }
        Ok(())
    }

    /// Removes a pod through the CNI plugin.
    ///
    /// # Errors
    /// Fails if there is no such pod or a part cannot be removed. Other parts are still removed.
    pub fn remove_pod(&mut self, name: &str) -> Result<()> {
        let (node, pod) = self.state.pod(name)?;
        let (node, pod) = (node.name.clone(), pod.clone());
        let mut errors = Errors::default();
        errors.note(self.detach(&node, &pod));
        errors.note(self.drop_pod(&node, name));
        errors.note(self.clear_faults_of(name));
        errors.note(self.update_faults());
        errors.into_result()
    }

    fn detach(&self, node: &str, pod: &PodState) -> Result<()> {
        let namespace = self.namespace(&pod.name)?;
        let call = plugin::Call::new(&self.dir, self.namespace(node)?, node, pod, &namespace);
        call.del().with_context(|| format!("detaching pod {}", pod.name))
    }

    /// Removes a pod's namespace and its entry in the state.
    fn drop_pod(&mut self, node: &str, name: &str) -> Result<()> {
        let mut errors = Errors::default();
        errors.note(self.tear_down_namespace(name));
        self.state.node_mut(node)?.pods.retain(|pod| pod.name != name);
        errors.note(self.save());
        errors.into_result()
    }

    /// Calls the plugin's CHECK for a pod.
    ///
    /// # Errors
    /// Fails if there is no such pod or the check fails.
    pub fn check_pod(&self, name: &str) -> Result<()> {
        let (node, pod) = self.state.pod(name)?;
        let namespace = self.namespace(name)?;
        let of_node = self.namespace(&node.name)?;
        plugin::Call::new(&self.dir, of_node, &node.name, pod, &namespace).check()
    }
}
