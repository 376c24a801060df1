//! The edges of TCP connections that are open, even if they have no traffic.

use std::collections::HashSet;

use vswitch::flows::{FlowProtocol, FlowView, Tuple};
use vswitch::pipeline::metered::Metered;
use vswitch::tables::Route;

use crate::names::Cluster;

/// Returns the established connections that policies allow: those that the switch tracks, and the others among
/// the pods' `sockets`.
pub(crate) fn connections(sockets: &[Tuple], cluster: Cluster<'_>) -> HashSet<Metered> {
    let Cluster { tables, flows, now, .. } = cluster;
    let metered = |client, frontend, endpoint| Metered {
        client,
        frontend,
        endpoint,
        protocol: FlowProtocol::Tcp,
        is_from_tunnel: matches!(tables.route(client), Route::Node(_)),
        denied: None,
        lacks_endpoint: false,
    };

    let is_established =
        |flow: &FlowView| flow.protocol == FlowProtocol::Tcp && flow.state == "ESTABLISHED";
    let tracked = flows.view(now, usize::MAX, is_established);
    let mut all = HashSet::from_iter(
        tracked.iter().map(|flow| metered(flow.client.0, flow.frontend, flow.endpoint)),
    );

    let is_tracked = |tuple: Tuple| flows.find(&tuple, flows.ticks(now)).is_some();
    let direct =
        sockets.iter().filter(|socket| !is_tracked(**socket) && !is_tracked(socket.inverse()));
    all.extend(
        direct.map(|socket| metered(socket.source.0, socket.destination, socket.destination)),
    );

    all.retain(|connection| {
        let rules = connection.evaluate(tables, flows, now);
        rules.egress.passes() && rules.ingress.passes()
    });
    all
}
