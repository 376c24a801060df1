//! Session affinity: a client keeps its endpoint for as long as that is eligible.

use crate::objects::SERVICE_WITH_AFFINITY;
use crate::operation::Operation;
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

    // The endpoints of a node that seems to have failed are ineligible on the others.
    let is_local = server.node() == route.client.node();
    let mut operations = rounds.iter().flat_map(|round| &round.operations);
    let may_seem_failed = operations.any(|operation| may_cut_off(*operation, server));

    is_endpoint && (is_local || !may_seem_failed)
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
            | Operation::ToggleMtu(_)
    )
}
