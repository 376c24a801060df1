//! The state that the operations so far have asked for.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{Cluster, Feature, Node, Site};
use crate::objects::{App, Backend, Egress, ObjectName, Pod, PodId, Policy, PolicyName, Service};
use crate::operation::{DaemonEvent, Damage, Operation, Outage, ProxyEvent};

#[derive(Debug, Clone)]
pub struct World {
    pub cluster: Cluster,
    pub pods: BTreeMap<u8, Pod>,
    pub services: BTreeMap<u8, Service>,
    /// The previous version of each Service, whose addresses must have stopped working.
    pub(crate) former_services: BTreeMap<u8, Service>,
    backends: BTreeMap<u8, Backend>,
    pub policies: BTreeMap<PolicyName, Policy>,
    pub egress: Option<Egress>,
    /// The objects whose manifest is invalid. Their last valid version still applies.
    pub invalid: BTreeSet<ObjectName>,
    /// The Services that request nothing, and the numbers of the operations that have added them.
    pub tenants: BTreeMap<u8, usize>,
    /// Whether the proxy's route has an access control. `None` while no proxy runs.
    pub(crate) is_protected: Option<bool>,
    pub has_firewall: bool,
    pub is_linked: bool,
    pub(crate) was_ever_linked: bool,
    /// The node that has the floating address.
    pub floating: Option<Node>,
    /// The nodes whose link has the smaller MTU.
    pub narrow: BTreeSet<Node>,
    /// The nodes that no longer have the address in the others' `seeds`.
    pub(crate) renumbered: BTreeSet<Node>,
    /// The sites whose router has its second public address.
    pub renumbered_sites: BTreeSet<Site>,

    /// Whether some nodes begin with the last release.
    pub(crate) has_release: bool,

    // These last until the end of the round.
    pub outages: BTreeSet<Outage>,
    /// The nodes whose daemon is down.
    pub stopped: BTreeSet<Node>,
    restarted: BTreeSet<Node>,
}

impl World {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            pods: BTreeMap::new(),
            services: BTreeMap::new(),
            former_services: BTreeMap::new(),
            backends: BTreeMap::new(),
            policies: BTreeMap::new(),
            egress: None,
            invalid: BTreeSet::new(),
            tenants: BTreeMap::new(),
            is_protected: None,
            has_firewall: false,
            is_linked: false,
            was_ever_linked: false,
            floating: None,
            narrow: BTreeSet::new(),
            renumbered: BTreeSet::new(),
            renumbered_sites: BTreeSet::new(),
            has_release: false,
            outages: BTreeSet::new(),
            stopped: BTreeSet::new(),
            restarted: BTreeSet::new(),
        }
    }

    /// Returns the pod, unless it has been removed or replaced.
    pub fn pod(&self, id: PodId) -> Option<Pod> {
        self.pods.get(&id.name).copied().filter(|pod| pod.id == id)
    }

    pub fn backend(&self, service: u8) -> Backend {
        self.backends.get(&service).copied().unwrap_or(Backend::Pods(App::Web))
    }

    /// Whether the operation is possible now.
    pub(crate) fn permits(&self, mut operation: Operation) -> bool {
        let cluster = &self.cluster;
        if operation.node_mut().is_some_and(|node| !cluster.nodes().any(|known| known == *node)) {
            return false;
        }

        // `weft apply` runs on the first node.
        if operation.edits_objects() && cluster.has(Feature::Applied) && !self.is_ready(Node::FIRST)
        {
            return false;
        }

        match operation {
            Operation::AddPod { node, .. } => self.is_ready(node),
            Operation::RemovePod(name) => self.pods.contains_key(&name),
            Operation::RestartPod(name) => {
                self.pods.get(&name).is_some_and(|pod| self.is_ready(pod.id.node))
            }
            Operation::Relabel { name, app } => {
                let changes = self.pods.get(&name).is_some_and(|pod| pod.app != app);
                changes && cluster.has(Feature::Kubernetes)
            }

            Operation::SetService(..) => true,
            Operation::SetBackend(name, backend) => {
                let is_private = matches!(backend, Backend::Host(node) if !cluster.is_public(node));
                !is_private && !self.invalid.contains(&ObjectName::Service(name))
            }
            Operation::SetPolicy(name, policy) => policy.suits(name),
            Operation::SetEgress(egress) => {
                let is_public = !cluster.has(Feature::Nat) || egress.holder == Some(Node::FIRST);
                cluster.has(Feature::Egress) && is_public
            }
            Operation::Delete(name) => self.has_object(name),
            Operation::Invalidate(name) => {
                let validates = cluster.has(Feature::Applied) || cluster.has(Feature::Kubernetes);
                self.has_object(name) && !validates
            }

            // An API server allocates for itself.
            Operation::ToggleTenant(_) => !cluster.has(Feature::Kubernetes),
            Operation::Proxy(ProxyEvent::Invalidate) => self.is_protected == Some(true),
            Operation::Proxy(_) => true,

            Operation::Daemon(node, DaemonEvent::HandOver | DaemonEvent::Upgrade) => {
                self.is_ready(node) && self.outages.is_empty()
            }
            Operation::Daemon(node, _) | Operation::Reboot(node) => !self.stopped.contains(&node),

            // These would remove the rule.
            Operation::Damage(_, Damage::FlushRuleset | Damage::ReloadFirewall)
                if self.has_firewall =>
            {
                false
            }
            Operation::Damage(node, _) | Operation::Adjust(node, _) => self.is_ready(node),
            Operation::ToggleMtu(_) | Operation::ToggleFirewall => true,
            Operation::Renumber(node) => {
                node != Node::FIRST && cluster.is_public(node) && self.floating != Some(node)
            }
            Operation::MoveAddress(node) => {
                !cluster.has(Feature::Nat) && self.floating != Some(node)
            }

            Operation::Outage(outage) if self.outages.contains(&outage) => false,
            Operation::Outage(Outage::SecondNetwork) => cluster.has(Feature::SecondNetwork),
            Operation::Outage(Outage::DelayWatches) => cluster.has(Feature::Kubernetes),
            Operation::Outage(_) => true,
            Operation::ResetNat(node) | Operation::RenumberNat(node) => !cluster.is_public(node),
            Operation::Link | Operation::LinkOverNetwork => {
                cluster.has(Feature::Link) && !self.is_linked && self.is_calm()
            }
            Operation::Unlink => self.is_linked && self.is_ready(Node::FIRST),

            Operation::Wait(_) | Operation::Settle => true,
            // A daemon that is down has no status.
            Operation::Diagnose => !self.outages.is_empty() && self.stopped.is_empty(),
        }
    }

    /// Whether the node's daemon is, or will soon be, ready. One that starts in an outage may not be.
    fn is_ready(&self, node: Node) -> bool {
        let started_in_outage = self.restarted.contains(&node) && !self.is_calm();
        !self.stopped.contains(&node) && !started_in_outage
    }

    fn is_calm(&self) -> bool {
        self.outages.is_empty() && self.stopped.is_empty()
    }

    fn has_object(&self, name: ObjectName) -> bool {
        match name {
            ObjectName::Service(name) => self.services.contains_key(&name),
            ObjectName::Policy(name) => self.policies.contains_key(&name),
            ObjectName::Egress => self.egress.is_some(),
        }
    }

    /// Applies the operation that has `number` in its scenario.
    pub(crate) fn apply(&mut self, operation: Operation, number: usize) {
        match operation {
            Operation::AddPod { name, node, app } => {
                let id = PodId { name, node, birth: number };
                self.pods.insert(name, Pod { id, app });
            }
            Operation::RemovePod(name) => {
                self.pods.remove(&name);
            }
            Operation::Relabel { name, app } => {
                self.pods.entry(name).and_modify(|pod| pod.app = app);
            }

            Operation::SetService(name, service) => {
                self.delete(ObjectName::Service(name));
                self.services.insert(name, service);
            }
            Operation::SetBackend(name, backend) => {
                self.backends.insert(name, backend);
            }
            Operation::SetPolicy(name, policy) => {
                self.delete(ObjectName::Policy(name));
                self.policies.insert(name, policy);
            }
            Operation::SetEgress(egress) => {
                self.delete(ObjectName::Egress);
                self.egress = Some(egress);
            }
            Operation::Delete(name) => self.delete(name),
            Operation::Invalidate(name) => {
                self.invalid.insert(name);
            }
            Operation::ToggleTenant(name) => {
                if self.tenants.remove(&name).is_none() {
                    self.tenants.insert(name, number);
                }
            }
            Operation::Proxy(ProxyEvent::Protect) => self.is_protected = Some(true),
            Operation::Proxy(ProxyEvent::Unprotect) => self.is_protected = Some(false),
            Operation::Proxy(ProxyEvent::Invalidate | ProxyEvent::Restart) => {
                self.is_protected.get_or_insert(false);
            }

            Operation::Daemon(node, DaemonEvent::Stop | DaemonEvent::Kill) => {
                self.stopped.insert(node);
            }
            Operation::Daemon(node, _) => {
                self.restarted.insert(node);
            }
            Operation::Reboot(node) => {
                self.pods.retain(|_, pod| pod.id.node != node);
                self.restarted.insert(node);
            }

            Operation::ToggleFirewall => self.has_firewall = !self.has_firewall,
            Operation::ToggleMtu(node) => {
                if !self.narrow.remove(&node) {
                    self.narrow.insert(node);
                }
            }
            Operation::Renumber(node) => {
                if !self.renumbered.remove(&node) {
                    self.renumbered.insert(node);
                }
            }
            Operation::RenumberNat(node) => {
                let site = BTreeSet::from_iter(self.cluster.site_of(node));
                self.renumbered_sites = &self.renumbered_sites ^ &site;
            }
            Operation::MoveAddress(node) => self.floating = Some(node),

            Operation::Outage(outage) => {
                self.outages.insert(outage);
            }
            Operation::Link => {
                self.is_linked = true;
                self.was_ever_linked = true;
            }
            Operation::Unlink => self.is_linked = false,

            Operation::Settle => {
                self.outages.clear();
                self.stopped.clear();
                self.restarted.clear();
            }
            Operation::RestartPod(_)
            | Operation::Damage(..)
            | Operation::Adjust(..)
            | Operation::ResetNat(_)
            | Operation::LinkOverNetwork
            | Operation::Wait(_)
            | Operation::Diagnose => {}
        }
    }

    fn delete(&mut self, name: ObjectName) {
        self.invalid.remove(&name);

        match name {
            ObjectName::Service(name) => {
                self.former_services.extend(self.services.remove_entry(&name));
            }
            ObjectName::Policy(name) => {
                self.policies.remove(&name);
            }
            ObjectName::Egress => self.egress = None,
        }
    }
}
