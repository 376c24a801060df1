//! The part of a connection's way that lies in a linked cluster.

use std::net::{IpAddr, SocketAddr};

use conf::cluster::Protocol;

use super::{Explained, Verdict};

/// The link that a packet crosses.
#[derive(Debug, Clone)]
pub struct Crossing {
    /// The name of the linked cluster.
    pub cluster: String,
    /// The node that carries it. `None` while it is down.
    pub gateway: Option<String>,
    /// The destination's address in its own cluster.
    pub address: IpAddr,
}

/// What the other cluster says about the connection.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Whether its policies allow the connection.
    pub is_allowed: bool,
    /// The explanation of that verdict.
    pub reason: String,
}

/// Adds the fate of the endpoints in linked clusters. The verdict becomes `Drop` if no endpoint is left.
pub fn add(explained: &mut Explained, crossings: Vec<(SocketAddr, Crossing, Option<Answer>)>) {
    let Explained { answer, details } = explained;
    let (is_sole, mut failures) = (answer.endpoints.len() == 1, Vec::new());
    for (endpoint, Crossing { cluster, gateway, address }, response) in crossings {
        let (fails, fate) = match (gateway, response) {
            (None, _) => {
                (true, format!("the link to the cluster {cluster} is down (`weft link list`)"))
            }
            (Some(gateway), response) => {
                let way =
                    format!("through the gateway {gateway} to {address} in the cluster {cluster}");
                match response {
                    Some(Answer { is_allowed: true, reason }) => {
                        (false, format!("{way}, which admits it: {reason}"))
                    }
                    Some(Answer { reason, .. }) => {
                        (true, format!("{way}, which denies it: {reason}"))
                    }
                    None => (false, format!("{way}, whose policies are unknown here")),
                }
            }
        };
        let endpoint = endpoint.to_string();
        if is_sole {
            // This cluster has no ingress rules for the other's pods.
            answer.ingress = None;
        }
        match details.candidates.iter_mut().find(|candidate| candidate.endpoint == endpoint) {
            Some(candidate) if fails => candidate.why.clone_from(&fate),
            None if is_sole && answer.service.is_none() => answer.reason.clone_from(&fate),
            Some(_) | None => details.notes.push(format!("{endpoint}: {fate}")),
        }
        failures.extend(fails.then_some(fate));
    }
    if let Some(first) = failures.first().filter(|_| failures.len() == answer.endpoints.len()) {
        (answer.verdict, answer.reason) = (Verdict::Drop, first.clone());
        answer.endpoints.clear();
    }
}

/// Drops a linked cluster's connection if the link `keeps_out` its source from all endpoints.
pub fn keep_out(explained: &mut Explained, mut keeps_out: impl FnMut(IpAddr, IpAddr) -> bool) {
    let Some((from, _)) = explained.source() else { return };
    let answer = &mut explained.answer;
    let is_closed =
        |endpoint: &String| endpoint.parse::<SocketAddr>().is_ok_and(|to| keeps_out(from, to.ip()));
    if !answer.endpoints.is_empty() && answer.endpoints.iter().all(is_closed) {
        (answer.verdict, answer.reason) =
            (Verdict::Drop, "a linked cluster can connect only to this cluster's pods".into());
        answer.endpoints.clear();
    }
}

impl Explained {
    /// Returns the packet's source address and protocol, which the released fields have only as text.
    pub fn source(&self) -> Option<(IpAddr, Protocol)> {
        let (_, address) = self.details.from.rsplit_once(", ")?;
        let (_, rest) = self.details.to.rsplit_once(", ")?;
        Some((address.parse().ok()?, super::ends::protocol(rest.split(' ').next()?).ok()?))
    }
}
