//! Adoption of TCP connections that predate connection tracking.
//!
//! Policies depend on which side opened a connection, which a single segment does not reveal. So
//! the control plane reads a pod's connections from its kernel and registers them here, both before
//! policies first apply to the pod and before its port is reattached after a restart.

use std::time::Instant;

use crate::flows::{FlowProtocol, FlowTable, Tuple};
use crate::service::{Class, Decision, Protocol, Target, decide};
use crate::tables::Tables;

/// Tracks `connections`, given as client-to-server tuples, so that policies are evaluated in that
/// direction. Skips connections that are already tracked, and connections to Services, which are
/// load balanced again on the client's next segment.
pub fn adopt(
    tables: &Tables,
    flows: &FlowTable,
    connections: impl IntoIterator<Item = Tuple>,
    now: Instant,
) {
    for connection in connections {
        let Tuple { source: (client, _), destination: (address, port), protocol } = connection;
        let target = Target { address, port: Some((Protocol::Tcp, port)) };
        let class = Class::of(tables, client);
        if protocol == FlowProtocol::Tcp
            && matches!(decide(tables, class, client, target), Decision::Pass)
        {
            flows.adopt(&connection, now);
        }
    }
}
