//! Session affinity: a client keeps its endpoint for as long as that is eligible.

use crate::cluster::Node;
use crate::objects::SERVICE_WITH_AFFINITY;
use crate::operation::{DaemonEvent, Operation, StateFile};
use crate::round::{Round, beliefs};
use crate::route::{Host, HostKind, Route, Target};

/// Whether the route's new connections stay with one endpoint. Only pods are sure to keep their address.
pub(crate) fn has_affinity(route: Route) -> bool {
    route.client.kind() == HostKind::Pod
        && matches!(route.target, Target::ClusterIp(SERVICE_WITH_AFFINITY, _))
}

/// Whether the client's node cannot have taken `server` for ineligible at any time in these rounds.
pub(crate) fn stays_eligible(route: Route, server: Host, rounds: &[Round]) -> bool {
    let is_endpoint = beliefs(rounds).all(|world| world.endpoints(route).contains(&server));
    let has_restarted = |round: &Round| match server {
        Host::Pod(id) => round.operations.contains(&Operation::RestartPod(id.name)),
        Host::Node(_) | Host::External | Host::LinkedPod => false,
    };
    if rounds.iter().any(has_restarted) {
        return false;
    }

    // The endpoints of a node that seems to have failed are ineligible on the others.
    let is_local = server.node() == route.client.node();
    let mut operations = rounds.iter().flat_map(|round| &round.operations);
    let may_seem_failed = operations.any(|operation| may_cut_off(*operation, server));

    is_endpoint && (is_local || !(may_seem_failed || may_be_alone(route.client, rounds)))
}

/// Whether the client's node has forgotten its peers while its seed was down or had another address.
fn may_be_alone(client: Host, rounds: &[Round]) -> bool {
    let Some(node) = client.node() else { return false };
    let seed = if node == Node::FIRST { Node(2) } else { Node::FIRST };

    rounds.iter().any(|round| {
        let has = |node, event| round.operations.contains(&Operation::Daemon(node, event));
        let lacks_seed = has(seed, DaemonEvent::Stop)
            || has(seed, DaemonEvent::Kill)
            || round.beliefs[0].renumbered.contains(&seed);
        has(node, DaemonEvent::LoseFile(StateFile::Gossip)) && lacks_seed
    })
}

fn may_cut_off(operation: Operation, server: Host) -> bool {
    if let Operation::Daemon(node, _) = operation {
        return server.node() == Some(node);
    }

    matches!(
        operation,
        Operation::Outage(_)
            | Operation::Reboot(_)
            | Operation::Renumber(_)
            | Operation::ResetNat(_)
            | Operation::RenumberNat(_)
            | Operation::ToggleMtu(_)
    )
}
