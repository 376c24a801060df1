//! The part of a connection's way that another node decides: only that node knows its host ports, and it
//! selects the endpoint for a host's connection to its NodePorts and for a `Local` one.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use conf::cluster::Protocol;
use serde::{Deserialize, Serialize};
use vswitch::service::Class;

use super::ends;
use super::evaluate::{Packet, evaluate_packet};
use super::world::{Known, pod_at};
use super::{Details, Explained, Verdict};

/// A packet that reaches a node's own address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    from: IpAddr,
    to: SocketAddr,
    protocol: String,
    is_tunnelled: bool,
}

/// The node to ask, and the question.
#[derive(Debug, Clone)]
pub struct Onward {
    /// The node's name.
    pub node: Arc<str>,
    /// The packet as it arrives there.
    pub arrival: Arrival,
}

/// Returns the other node that an explained packet reaches without a Service.
pub fn next(known: &Known<'_>, explained: &Explained) -> Option<Onward> {
    let Explained { answer, details } = explained;
    let [endpoint] = &answer.endpoints[..] else { return None };
    let to = endpoint.parse::<SocketAddr>().ok()?;
    if answer.service.is_some() || pod_at(known.state, to.ip()).is_some() {
        return None;
    }

    let (from, protocol) = explained.source()?;
    let node = ends::node_at(known, to.ip())?;
    let first = details.node.as_deref().map(Arc::from).or_else(|| ends::node_at(known, from))?;
    let is_of_host = known.addresses().of_name(&node).any(|address| address == to.ip());

    let protocol = Protocol::as_str(protocol).to_owned();
    let arrival = Arrival { from, to, protocol, is_tunnelled: details.node.is_some() };
    (is_of_host && node != first).then_some(Onward { node, arrival })
}

/// Explains an arrival at the daemon's own node, or returns `None` if it goes to the host.
///
/// # Errors
/// Fails if the protocol is unknown.
pub fn arrive(known: &Known<'_>, arrival: &Arrival) -> Result<Option<Explained>, String> {
    let Arrival { from, to, ref protocol, is_tunnelled } = *arrival;
    let packet = Packet { from, to: to.ip(), port: to.port(), protocol: ends::protocol(protocol)? };
    let class = if is_tunnelled { Class::Peer } else { Class::Outside };
    let caller = ends::caller_at(known, from);

    let explained = known.own.map(|own| evaluate_packet(known, own, &caller, "", &packet, class));
    Ok(explained.filter(|explained| explained.answer.service.is_some()))
}

/// Continues an explanation with the `response` of the next `node`.
pub fn add(explained: &mut Explained, node: &str, response: Result<Option<Explained>, String>) {
    let notes = &mut explained.details.notes;
    let Explained { answer, details } = match response {
        Ok(Some(onward)) => onward,
        Ok(None) => return,
        Err(why) => return notes.push(format!("{node} may forward this port to a pod, but {why}")),
    };

    notes.push(format!("the packet reaches {node}, whose switch selects the endpoint"));
    notes.extend(details.notes);
    if answer.verdict == Verdict::Forward && answer.egress.is_some() {
        notes.push("egress rules must allow both the node's port and the endpoint".to_owned());
    }

    let Details { from, to, notes, .. } = std::mem::take(&mut explained.details);
    *explained = Explained { answer, details: Details { from, to, notes, ..details } };
}
