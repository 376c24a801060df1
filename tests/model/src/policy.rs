//! The evaluation of NetworkPolicy and ClusterNetworkPolicy.

use crate::objects::{Action, Direction, Namespace, Peer, Pod, Policy, PolicyName, Protocol};
use crate::route::Host;
use crate::world::World;

impl World {
    /// Whether the policies of `subject` let it open a connection to `peer`, or accept one from it.
    pub(crate) fn policies_allow(
        &self,
        subject: Host,
        direction: Direction,
        peer: Host,
        protocol: Protocol,
    ) -> bool {
        // Only pods are isolated, and never from themselves or the connections of their node.
        let Host::Pod(id) = subject else { return true };
        if peer == subject || (direction == Direction::Ingress && peer == Host::Node(id.node)) {
            return true;
        }
        let Some(pod) = self.pod(id) else { return false };

        let selecting = |name: PolicyName| {
            let policy = self.policies.get(&name)?;
            (policy.direction == direction && selects(name, policy, pod)).then_some(policy)
        };
        let matches = |policy: &&Policy| {
            self.is_peer(policy.peer, peer) && policy.protocol.is_none_or(|only| only == protocol)
        };
        let action_of = |name| selecting(name).filter(matches).map(|policy| policy.action);

        match action_of(PolicyName::Admin) {
            Some(Action::Accept) => return true,
            Some(Action::Deny) => return false,
            Some(Action::Pass) | None => {}
        }

        let namespaced = [PolicyName::First, PolicyName::Second];
        let isolating = Vec::from_iter(namespaced.into_iter().filter_map(selecting));
        if !isolating.is_empty() {
            return isolating.iter().any(matches);
        }

        action_of(PolicyName::Baseline) != Some(Action::Deny)
    }

    /// Selectors do not match the pods of a linked cluster.
    fn is_peer(&self, peer: Peer, host: Host) -> bool {
        match (peer, host) {
            (Peer::App(app), Host::Pod(id)) => self.pod(id).is_some_and(|pod| pod.app == app),
            (Peer::Namespace(namespace), Host::Pod(id)) => id.namespace() == namespace,
            (Peer::Any, _)
            | (Peer::Nodes, Host::Node(_))
            | (Peer::ExternalNetwork | Peer::ExternalName, Host::External) => true,
            _ => false,
        }
    }
}

fn selects(name: PolicyName, policy: &Policy, pod: Pod) -> bool {
    let is_in_scope = name.is_cluster_wide() || pod.id.namespace() == Namespace::Shop;
    is_in_scope && policy.subject.is_none_or(|app| app == pod.app)
}
