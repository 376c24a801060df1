//! Pod simulation and checks for I1 and I6: addresses are unique and deleted pods never reappear.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::super::Network;
use super::{Attached, Violation, Watch};
use crate::gossip::Holdings;
use crate::pods::{LocalPod, Pod, PodEntry, PodMap};

/// Pods per node, and the interval between their creation.
const PODS: usize = 2;
const POD_PAUSE: Duration = Duration::from_secs(2);

/// How long pods survive after their node loses the subnet.
const POD_LIFE: Duration = Duration::from_secs(20);

impl Watch {
    /// Simulates a node's container runtime and daemon: deletes the pods of a lost subnet after a
    /// delay, and creates pods one at a time at free addresses.
    pub(super) fn attach_pods(&mut self, network: &Network, ix: usize) -> Result<(), Violation> {
        let now = network.now;
        let (seen, own) = (&mut self.nodes[ix], network.nodes[ix].local.id);
        let entitled = &seen.entitled;
        for (address, pod) in &mut seen.pods {
            let is_home = entitled.iter().any(|(prefix, _)| prefix.contains(*address));
            pod.lost_at = if is_home { None } else { pod.lost_at.or(Some(now)) };
        }
        let ends = |pod: &Attached| pod.lost_at.map(|at| at + POD_LIFE);
        let ended = seen.pods.iter().filter(|(_, pod)| ends(pod).is_some_and(|end| end <= now));
        let ended: Vec<_> = ended.map(|(address, pod)| (*address, pod.number)).collect();
        for (address, number) in ended {
            seen.pods.remove(&address);
            seen.pods_changed = true;
            self.pods.remove(&number);
            if let Some(users) = self.users.get_mut(&address) {
                users.remove(&ix);
            }
        }
        seen.pods_due = seen.pods.values().filter_map(ends).min();
        let Some(gossip) = &network.nodes[ix].gossip else { return Ok(()) };
        let map = gossip.map();
        let has_pod = |address: &IpAddr| seen.pods.contains_key(address);
        let mut lent = seen.lent.clone();
        lent.retain(|address, to| map.asks(*to, *address).unwrap_or(true));
        if !seen.held.is_empty() {
            for (address, to) in map.requests(own) {
                lent.entry(address).or_insert(to);
            }
        }
        lent.retain(|address, _| !has_pod(address));
        seen.lent = lent;
        let mut fresh = None;
        for (prefix, _) in &seen.held {
            let there = seen.pods.keys().filter(|address| prefix.contains(**address)).count();
            if there < PODS {
                // The first address is the node's own.
                let mut free = prefix.iter().skip(2).filter(|address| {
                    !seen.pods.contains_key(address) && !seen.lent.contains_key(address)
                });
                fresh = fresh.or_else(|| free.next());
                let next = now + POD_PAUSE;
                seen.pods_due = Some(seen.pods_due.map_or(next, |due| due.min(next)));
            }
        }
        if let Some(address) = fresh.filter(|_| seen.next_pod <= now) {
            seen.next_pod = now + POD_PAUSE;
            self.pods_made += 1;
            let pod = Attached { number: self.pods_made, lost_at: None };
            seen.pods.insert(address, pod);
            seen.pods_changed = true;
            self.pods.insert(pod.number);
            self.users.entry(address).or_default().insert(ix);
            self.judge_address(network, ix, address)?;
        }
        self.tally.pods = self.tally.pods.max(self.pods.len());
        Ok(())
    }

    /// Checks that assigning `address` to a new pod was valid.
    fn judge_address(
        &self,
        network: &Network,
        ix: usize,
        address: IpAddr,
    ) -> Result<(), Violation> {
        let others = self.users.get(&address).into_iter().flatten().filter(|other| **other != ix);
        for other in others {
            // The other pod has been advertised as an exception since its node lost the subnet.
            let lost = self.nodes[*other].pods.get(&address).and_then(|pod| pod.lost_at);
            let told = lost.is_some_and(|at| at + self.bounds.heal <= network.now);
            let settled = self.settled_at(network, ix) <= network.now;
            let standing = !is_cut_off(network, *other, address);
            if told && settled && standing && self.are_joined(ix, *other) {
                let what = format!(
                    "{} assigned {address} to a pod although a pod on {} still has it",
                    network.nodes[ix].local.name, network.nodes[*other].local.name
                );
                return self.broken(network, "I1", what);
            }
        }
        Ok(())
    }

    /// Returns the pods and holdings to pass to a node's gossip, if changed since the last call.
    pub(in super::super) fn take_pods(&mut self, ix: usize) -> Option<(Vec<LocalPod>, Holdings)> {
        let seen = self.nodes.get_mut(ix)?;
        let is_told = seen.told.as_ref().is_some_and(|told| told.grants == seen.lent);
        if !std::mem::take(&mut seen.pods_changed) && is_told {
            return None;
        }
        let holdings =
            Holdings { pods: seen.pods.keys().copied().collect(), grants: seen.lent.clone() };
        seen.told = Some(holdings.clone());
        let pods = seen.pods.iter().map(|(address, Attached { number, .. })| {
            let pod = Pod {
                namespace: "default".to_owned(),
                name: format!("pod-{number}"),
                uid: Some(number.to_string()),
                addresses: vec![*address],
                labels: BTreeMap::new(),
                host_network: false,
            };
            LocalPod { pod, age: Duration::ZERO }
        });
        Some((pods.collect(), holdings))
    }

    pub(super) fn follow_pods(&mut self, network: &Network, ix: usize) -> Result<(), Violation> {
        let Some(gossip) = &network.nodes[ix].gossip else { return Ok(()) };
        let map = gossip.pods();
        if self.nodes[ix].pod_map.as_ref().is_some_and(|former| Arc::ptr_eq(former, map)) {
            return Ok(());
        }
        let former = self.nodes[ix].pod_map.replace(Arc::clone(map));
        // No pod can reappear before one has been deleted.
        if self.pods.len() as u64 == self.pods_made {
            return Ok(());
        }
        let now = numbers(map);
        // A pod hidden with its node may reappear with it until the deletion is received.
        let members = &gossip.map().members;
        let is_active = |id| members.get(id).is_some_and(|member| member.state.is_active());
        let before = former.iter().flat_map(|former| former.iter());
        // The same applies to a pod whose node temporarily did not own its address.
        let is_over = |entry: &&Arc<PodEntry>| {
            let known = gossip.pods.pods(entry.node);
            known.is_some_and(|mut known| known.all(|(_, pod, _)| pod.uid != entry.pod.uid))
        };
        let before = before.filter(|entry| is_active(&entry.node)).filter(is_over);
        let before = before.filter_map(|entry| number(&entry.pod));
        let gone: Vec<u64> =
            before.filter(|number| !now.contains(number) && !self.pods.contains(number)).collect();
        let seen = &mut self.nodes[ix];
        if let Some(number) = now.intersection(&seen.buried_pods).next() {
            let what = format!("{} sees deleted pod-{number} again", network.nodes[ix].local.name);
            return self.broken(network, "I6", what);
        }
        seen.buried_pods.extend(gone);
        Ok(())
    }
}

/// Returns whether a node's pod must stop using `address` because of a conflict.
pub(super) fn is_cut_off(network: &Network, ix: usize, address: IpAddr) -> bool {
    let node = &network.nodes[ix];
    node.gossip.as_ref().is_some_and(|gossip| {
        gossip.lease_state().is_suspended()
            || gossip.map().cut_off(node.local.id).contains(&address)
    })
}

fn number(pod: &Pod) -> Option<u64> {
    pod.uid.as_deref()?.parse().ok()
}

/// The numbers of the pods that a node knows.
pub(super) fn numbers(map: &PodMap) -> BTreeSet<u64> {
    map.iter().filter_map(|entry| number(&entry.pod)).collect()
}
