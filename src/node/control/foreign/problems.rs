//! Signs that traffic with foreign peers is broken. They answer no probes.

use std::time::{Duration, Instant};

use api::RejectedSender;
use conf::cluster::ClusterState;
use conf::cluster::policy::PolicyPeer;
use plan::Nodes;
use plan::inputs::flannel::Endpoint;
use vswitch::policy::denial::Denial;
use vswitch::verdict::Reason;

use super::ForeignPeers;
use crate::control::context::Context;

/// How long a dropped packet is reported.
const EXPIRY: Duration = Duration::from_secs(60);

impl ForeignPeers {
    pub(in crate::control) fn note_denial(&mut self, nodes: &Nodes, denial: &Denial, now: Instant) {
        let is_source =
            |node: &&Endpoint| node.subnets.iter().any(|subnet| subnet.network() == denial.from);
        let name = self.unmigrated(nodes).find(is_source).map(|node| node.name.clone());
        if let Some(name) = name.filter(|_| !denial.is_audited) {
            self.denied = Some((name, now));
        }
    }

    pub(in crate::control) fn problem(
        &self,
        cx: &Context,
        state: &ClusterState,
        now: Instant,
    ) -> Option<String> {
        let mut recent = cx.diagnostics.refused.senders.iter().filter(|(_, at)| now < *at + EXPIRY);
        let problems = [
            recent.find_map(|(sender, _)| self.rejected(cx, state, sender)),
            self.blind_policy(&cx.plan.nodes, state),
            self.recent_denial(&cx.plan.nodes, now),
            self.left_behind(&cx.plan.nodes, state),
        ];
        problems.into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
    }

    fn unmigrated<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = &'a Endpoint> {
        self.flannel.iter().filter(|node| nodes.flannel.contains(&node.address.ip()))
    }

    fn rejected(
        &self,
        cx: &Context,
        state: &ClusterState,
        sender: &RejectedSender,
    ) -> Option<String> {
        let address = sender.address;
        if cx.plan.nodes.foreign.contains(&address) && sender.reason == Reason::VxlanVni.to_string()
        {
            let vni = cx.config.overlay.vni;
            return Some(format!(
                "the packets of the peer {address} are dropped: set its VNI to {vni}"
            ));
        }
        let has_it = |name| state.node(name).is_some_and(|node| node.addresses.contains(&address));
        let node = self
            .unmigrated(&cx.plan.nodes)
            .find(|node| node.address.ip() != address && has_it(&node.name))?;
        Some(format!(
            "the flannel node {} sends from {address} instead of its public-ip {}, so its packets \
             are dropped: make that the source address of its route to this node",
            node.name,
            node.address.ip()
        ))
    }

    /// Describes a policy that admits a flannel node's SNAT address, and with it the clients that
    /// the policy excepts.
    fn blind_policy(&self, nodes: &Nodes, state: &ClusterState) -> Option<String> {
        let node = self.unmigrated(nodes).next()?;
        let source = node.subnets.first()?.network();
        let is_blind = |peer: &PolicyPeer| {
            matches!(peer, PolicyPeer::Block(block) if block.cidr.contains(source)
                && !block.except.is_empty()
                && !block.except.iter().any(|range| range.contains(source)))
        };
        let policy = state.network_policies().find(|policy| {
            policy
                .ingress
                .iter()
                .flatten()
                .flat_map(|rule| rule.peers.iter().flatten())
                .any(is_blind)
        })?;
        Some(format!(
            "the `except` ranges of the NetworkPolicy {} do not stop the clients of NodePorts on flannel \
             nodes, such as {}, which masquerade them: add the pod range to `except`, or finish the migration",
            policy.id, node.name
        ))
    }

    fn recent_denial(&self, nodes: &Nodes, now: Instant) -> Option<String> {
        let (name, _) = self.denied.as_ref().filter(|(_, at)| now < *at + EXPIRY)?;
        let source =
            self.unmigrated(nodes).find(|node| node.name == *name)?.subnets.first()?.network();
        Some(format!(
            "a policy denies connections from {source}, the address behind which the flannel node {name} \
             masquerades NodePort clients, and its pods if it runs without --ip-masq. If they should pass, \
             allow that address with an ipBlock or migrate the node"
        ))
    }

    /// Describes a Node that neither runs Weft nor has become a static peer, such as an appliance.
    fn left_behind(&self, nodes: &Nodes, state: &ClusterState) -> Option<String> {
        let Endpoint { name, address, mac, subnets, .. } = self.former.iter().find(|node| {
            node.weft.is_none()
                && state.node(&node.name).is_some()
                && !nodes.foreign.contains(&node.address.ip())
                && !self.gossip.members.values().any(|member| member.name == node.name)
        })?;
        Some(format!(
            "the flannel node {name} is unreachable without --flannel: migrate it, delete its Node, or \
             add \"{} via {} mac {mac}\" to `vxlan` under [peers]",
            subnets.first()?,
            address.ip()
        ))
    }
}
