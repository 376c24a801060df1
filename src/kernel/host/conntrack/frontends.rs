//! The entries of the connections to NodePorts, host ports, external IPs and LoadBalancer IPs.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use plan::outputs::ruleset::frontends::LABEL;
use vswitch::flows::{FlowProtocol, FlowView};
use vswitch::service::ServiceTable;

use super::{Entry, entry, list};

/// Lists the connections that the kernel has translated for the `services`. It keeps no times or counts.
///
/// # Errors
/// Fails if the table cannot be read.
pub fn flows(services: &ServiceTable) -> io::Result<Vec<FlowView>> {
    let mut flows = Vec::new();
    list(&entry::with_dnat()?, |_, entry| flows.extend(flow(entry, services)))?;
    Ok(flows)
}

/// Returns the addresses of the endpoints that have answered such a connection.
///
/// # Errors
/// Fails if the table cannot be read.
pub fn endpoints_in_use() -> io::Result<BTreeSet<IpAddr>> {
    let mut endpoints = BTreeSet::new();
    list(&entry::with_dnat()?, |_, entry| {
        if entry.is_answered && entry.has_label(LABEL) {
            endpoints.insert(entry.server.0);
        }
    })?;
    Ok(endpoints)
}

fn flow(entry: &Entry<'_>, services: &ServiceTable) -> Option<FlowView> {
    let protocol = entry.protocol.filter(|_| entry.server != entry.destination)?;
    let (address, port) = entry.destination;
    let service = services.exposed(address, port, protocol)?;
    let without_tcp = if entry.is_answered { "REPLIED" } else { "UNREPLIED" };

    Some(FlowView {
        protocol: FlowProtocol::from(protocol),
        client: entry.client,
        frontend: entry.destination,
        endpoint: entry.server,
        seen_as: entry.seen_as,
        service: service.id(),
        state: entry.tcp_state().unwrap_or(without_tcp),
        age: Duration::ZERO,
        idle: Duration::ZERO,
        expires: entry.timeout(),
        packets_original: 0,
        bytes_original: 0,
        packets_reply: 0,
        bytes_reply: 0,
    })
}
