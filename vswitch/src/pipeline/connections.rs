//! TCP connections that are older than what the switch remembers.
//!
//! A segment does not say which end began, and policies judge a connection by that. So before a pod is judged for the first
//! time, and before it has its port again after a restart, whoever can asks the pod's own kernel for its connections, and
//! tells here what it said.

use std::time::Instant;

use crate::flows::{FlowProtocol, FlowTable, Tuple};
use crate::service::{Class, Decision, Protocol, Target, decide};
use crate::tables::Tables;

/// Enters connections, each as its client's segments come in, so that `tables` judge them in that direction. Left out are
/// those that are known, and those to Services: a client's next segment is served anew.
pub fn take_up(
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
            flows.take_up(&connection, now);
        }
    }
}
