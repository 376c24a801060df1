//! The readiness probes of local pods, and the results of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use conf::cluster::parse::probe::Probe;
use conf::cluster::{Labels, ObjectName};
use tokio::sync::watch;

use super::cluster::ClusterView;
use super::context::Context;
use super::departures::Departures;
use super::node::NodeState;
use super::pods::LocalPods;
use super::{containers, now_unix_s};

/// Number of failing pods that are advertised with their reason, which bounds the attributes' size.
const REASONS_MAX: usize = 100;

/// A pod up to this age in seconds is not ready before its first probe. An older one was serving
/// before the probe was declared, or keeps the result that it had under the previous daemon.
const STARTING_S: u64 = 2;

/// A probe of one pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub(crate) address: IpAddr,
    pub(crate) created_unix_s: u64,
    /// `None` if Weft cannot run it.
    pub(crate) probe: Option<Probe>,
}

impl Target {
    fn pod(&self) -> containers::FailingPod {
        containers::FailingPod { address: self.address, created_unix_s: self.created_unix_s }
    }
}

#[derive(Debug, Default)]
pub(super) struct Readiness {
    targets: watch::Sender<BTreeSet<Target>>,
    failing: BTreeMap<Target, String>,
    /// The address and creation time of each pod that is about to stop.
    draining: BTreeSet<(IpAddr, u64)>,
    pub(super) health: containers::HealthStates,
}

/// Distinguishes a pod from a later one with its address.
fn identity(held: &ipam::Allocation) -> Option<(IpAddr, u64)> {
    Some((held.addresses().next()?, held.record.created_unix_s))
}

/// The readiness of pods, with the parts that it uses.
pub(crate) struct Probes<'a> {
    pub(super) readiness: &'a mut Readiness,
    pub(super) cx: &'a mut Context,
    pub(super) cluster: &'a ClusterView,
    pub(super) node: &'a NodeState,
    pub(super) pods: &'a LocalPods,
    pub(super) departures: &'a Departures,
}

impl Probes<'_> {
    /// Subscribes to the probes that have to run.
    pub(crate) fn targets(&self) -> watch::Receiver<BTreeSet<Target>> {
        self.readiness.targets.subscribe()
    }

    /// Records that a probe passes, or why it fails.
    pub(crate) fn set_result(&mut self, target: Target, failure: Option<String>) {
        match failure.filter(|_| self.readiness.targets.borrow().contains(&target)) {
            Some(why) => self.readiness.failing.insert(target, why),
            None => self.readiness.failing.remove(&target),
        };
        self.readiness.health.set_failing(self.readiness.failing.keys().map(Target::pod).collect());
        self.apply();
    }

    /// Removes a container from its Services. Returns whether it is attached.
    pub(crate) fn drain(&mut self, id: &str) -> bool {
        let attached = self.pods.ipam().iter().filter(|held| held.attachment.container_id == id);
        let found = Vec::from_iter(attached.filter_map(identity));
        self.readiness.draining.extend(&found);
        self.apply();
        !found.is_empty()
    }

    /// Matches the declared probes with the local pods.
    pub(super) fn select(&mut self) {
        let is_gone = |pod: &_| !self.pods.ipam().iter().any(|held| identity(held) == Some(*pod));
        if self.readiness.draining.extract_if(.., is_gone).count() > 0 {
            self.apply();
        }
        let Some(directory) = self.cluster.directory() else { return };
        let rules = Vec::from_iter(directory.lock().probes().cloned());
        let (state, mut targets) = (self.cluster.shared().read(), BTreeSet::new());
        for held in self.pods.ipam().iter().take_while(|_| !rules.is_empty()) {
            let (Some(pod), Some(address)) = (&held.record.pod, held.addresses().next()) else {
                continue;
            };
            let declared =
                state.pod(&pod.namespace, &pod.name).and_then(|view| view.manifest.as_ref());
            let own = held.record.labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
            let own: Labels = own.collect();
            let labels =
                declared.map_or_else(|| own.clone(), |manifest| manifest.labels.over(&own));
            let id = ObjectName::new(pod.namespace.as_str(), pod.name.as_str());
            let probes = rules
                .iter()
                .filter(|rule| rule.selects(&id, &labels))
                .map(|rule| rule.probe.clone().ok());
            targets.extend(probes.map(|probe| Target {
                address,
                created_unix_s: held.record.created_unix_s,
                probe,
            }));
        }
        drop(state);
        let Readiness { targets: running, failing, health, .. } = &mut self.readiness;
        if *running.borrow() == targets {
            return;
        }
        failing.retain(|target, _| targets.contains(target));
        let is_unproven = |target: &&Target| {
            target.created_unix_s + STARTING_S >= now_unix_s() || health.has_failed(target.pod())
        };
        for new in targets.difference(&running.borrow()).filter(is_unproven) {
            failing.insert(new.clone(), "it has not passed yet".to_owned());
        }
        running.send_replace(targets);
        self.apply();
    }

    /// Advertises the local results, and removes the failing pods of all nodes from their Services.
    pub(super) fn apply(&mut self) {
        let own = self.readiness.failing.iter().enumerate();
        let own = own.map(|(ix, (target, why))| {
            (target.address, if ix < REASONS_MAX { why.clone() } else { String::new() })
        });
        let draining = self.readiness.draining.iter();
        let unhealthy = self.readiness.health.failures().flat_map(|(id, why)| {
            let addresses = containers::interfaces(self.pods.ipam(), id).filter_map(identity);
            addresses.map(|(address, _)| (address, why.to_owned()))
        });
        let unready = own
            .chain(unhealthy)
            .chain(draining.map(|(address, _)| (*address, "it is stopping".to_owned())))
            .collect();
        self.cx.attributes.edit(|own| own.unready = unready);
        let all = self.unready();
        self.cluster.set_unready(self.cx, all);
    }

    /// Returns why the pod at each address fails its probe, for all nodes.
    pub(crate) fn unready(&self) -> BTreeMap<IpAddr, String> {
        let mut all = self.cx.attributes.own.unready.clone();
        for (id, attributes) in &self.cx.attributes.others {
            let member = self.node.map().members.get(id);
            let is_known = member
                .is_some_and(|member| member.state.is_active() && !member.shadowed)
                || self.departures.contains(*id);
            if *id != self.cx.identity.id && is_known {
                all.extend(attributes.unready.clone());
            }
        }
        for address in self.departures.addresses() {
            all.entry(address).or_insert_with(|| conf::cluster::DAEMON_STOPPED.to_owned());
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_draining_pod_is_advertised_until_it_is_gone() {
        let Parts { cx, node, cluster, pods, .. } = &mut Parts::new("");
        let address = IpAddr::from([10, 244, 1, 2]);
        let readiness = &mut Readiness { draining: [(address, 0)].into(), ..Readiness::default() };
        let mut probes =
            Probes { readiness, cx, cluster, node, pods, departures: &Departures::default() };
        probes.apply();
        assert_eq!(probes.cx.attributes.own.unready[&address], "it is stopping");
        probes.select();
        assert!(probes.unready().is_empty());
    }
}
