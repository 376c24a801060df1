//! Dry runs of the pipeline, which predict a packet's outcome using the data path's own functions.

use std::net::IpAddr;

use crate::pipeline::switch::{Prediction, predict};
use crate::service::{
    Choice, Class, Decision, Endpoint, EndpointState, FrontendKind, Protocol, Service, Target,
    TrafficPolicy, decide, must_masquerade,
};
use crate::tables::{PortKind, Tables};
use crate::verdict::Reason;
use crate::wire::{Fragment, Ip, Transport};

/// The first packet of a hypothetical connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Question {
    /// Source address.
    pub from: IpAddr,
    /// Destination address, in the same family.
    pub to: IpAddr,
    /// Destination port.
    pub port: u16,
    /// The protocol.
    pub protocol: Protocol,
}

/// The predicted outcome of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The packet is forwarded.
    Forward,
    /// The packet is dropped and the sender gets a reset or an ICMP error.
    Reject,
    /// The packet is dropped silently.
    Drop,
}

impl Outcome {
    /// The name used in API responses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Forward => "forward",
            Self::Reject => "reject",
            Self::Drop => "drop",
        }
    }
}

/// The predicted outcome of a packet and its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The client's class, which selects the traffic policy.
    pub class: Class,
    /// The outcome.
    pub outcome: Outcome,
    /// `namespace/name:port` of the Service that it was sent to, if any.
    pub service: Option<String>,
    /// The kind of frontend matched and its traffic policy. `None` if no Service matched, or the
    /// packet was rejected before endpoint selection.
    pub choice: Option<(FrontendKind, TrafficPolicy)>,
    /// The eligible endpoints, or the destination itself if it is not a Service.
    pub endpoints: Vec<(IpAddr, u16)>,
    /// Whether SNAT applies for any of the endpoints.
    pub masquerade: bool,
    /// The drop reason, as used in counters.
    pub drop: Option<Reason>,
    /// A human-readable explanation.
    pub reason: String,
}

/// Predicts how the client's node would handle the packet. `tables` must be that node's tables.
pub fn explain(tables: &Tables, question: &Question) -> Explanation {
    explain_as(tables, Class::of(tables, question.from), question)
}

/// Like [`explain`], for a packet that arrives as that of a client of `class`.
pub fn explain_as(tables: &Tables, class: Class, question: &Question) -> Explanation {
    let target = Target { address: question.to, port: Some((question.protocol, question.port)) };
    match decide(tables, class, question.from, target) {
        Decision::Pass => {
            let to = (question.to, question.port);
            let prediction = predict_packet(tables, class, question, to, false);
            let ends = Explanation::ends(class, None, &prediction);
            Explanation { endpoints: if ends.drop.is_none() { vec![to] } else { vec![] }, ..ends }
        }
        Decision::HandOn => {
            let to = (question.to, question.port);
            let prediction = match tables.masquerade().for_family_of(question.to) {
                Some(_) => predict_packet(tables, class, question, to, true),
                None => Prediction::Dropped(Reason::NatPorts),
            };
            let ends = Explanation::ends(class, None, &prediction);
            let endpoints = if ends.drop.is_none() { vec![to] } else { vec![] };
            Explanation { endpoints, masquerade: true, ..ends }
        }
        Decision::Refuse(refusal) => {
            let outcome = if refusal.is_told { Outcome::Reject } else { Outcome::Drop };
            Explanation {
                class,
                outcome,
                service: name(refusal.service),
                choice: None,
                endpoints: Vec::new(),
                masquerade: false,
                drop: Some(refusal.reason),
                reason: refusal.reason.describe().to_owned(),
            }
        }
        Decision::Choose(choice) => explain_choice(tables, class, question, &choice),
    }
}

fn explain_choice(
    tables: &Tables,
    class: Class,
    question: &Question,
    choice: &Choice<'_>,
) -> Explanation {
    let Choice { service, pool, policy, kind } = *choice;
    let all = || service.members(pool).map(|endpoint| (endpoint.address, endpoint.port));
    let masquerades = |(address, port): (IpAddr, u16)| {
        must_masquerade(tables, class, question.from, address) || choice.hides_client(class, port)
    };
    let masquerade = all().any(masquerades);
    // If no endpoint is reachable, report the reason.
    let prediction = all().map(|endpoint| {
        if masquerades(endpoint) && tables.masquerade().for_family_of(endpoint.0).is_none() {
            return Prediction::Dropped(Reason::NatPorts);
        }
        predict_packet(tables, class, question, endpoint, true)
    });
    let best = prediction.min_by_key(|prediction| !matches!(prediction, Prediction::Forwarded(_)));
    let best = best.unwrap_or(Prediction::Dropped(Reason::NoEndpoint));
    let mut made = Explanation {
        choice: Some((kind, policy)),
        endpoints: all().collect(),
        masquerade,
        ..Explanation::ends(class, name(Some(service)), &best)
    };
    if made.drop.is_none() {
        made.reason = describe_endpoints(choice);
    }
    made
}

/// Describes the eligible endpoints and why others are excluded.
fn describe_endpoints(choice: &Choice<'_>) -> String {
    let Choice { service, pool, policy, .. } = choice;
    let known = &service.spec().endpoints;
    let of_state = |state| known.iter().filter(|endpoint| endpoint.state == state).count();
    let is_draining = |endpoint: &Endpoint| endpoint.state == EndpointState::Draining;
    let (scope, location) = match policy {
        TrafficPolicy::Cluster => ("in the cluster", ""),
        TrafficPolicy::Local => ("on this node", " on this node"),
    };
    let why = if service.members(pool).all(is_draining) {
        format!(", terminating because none is ready{location}")
    } else if *policy == TrafficPolicy::Cluster && pool.len() < of_state(EndpointState::Ready) {
        ", preferred by topology".to_owned()
    } else {
        String::new()
    };
    let (count, known) = (pool.len(), known.len());
    let endpoints = if count == 1 { "the only eligible endpoint" } else { "any eligible endpoint" };
    format!("{endpoints} {scope}{why} ({count} of {known} known)")
}

impl Explanation {
    fn ends(class: Class, service: Option<String>, prediction: &Prediction) -> Self {
        let (outcome, drop, reason) = match prediction {
            Prediction::Forwarded(description) => {
                (Outcome::Forward, None, (*description).to_owned())
            }
            Prediction::Refused(reason) => {
                (Outcome::Reject, Some(*reason), reason.describe().to_owned())
            }
            Prediction::Dropped(reason) => {
                (Outcome::Drop, Some(*reason), reason.describe().to_owned())
            }
        };
        let (choice, endpoints, masquerade) = (None, Vec::new(), false);
        Self { class, outcome, service, choice, endpoints, masquerade, drop, reason }
    }
}

fn name(service: Option<&Service>) -> Option<String> {
    service.map(|service| service.name().to_owned())
}

fn predict_packet(
    tables: &Tables,
    class: Class,
    question: &Question,
    (address, port): (IpAddr, u16),
    is_translated: bool,
) -> Prediction {
    let kind = match class {
        Class::Pod => PortKind::Pod,
        Class::Node | Class::Outside | Class::Peer => PortKind::Host,
    };
    let (source, destination) = (ANY_PORT, port);
    let transport = match question.protocol {
        Protocol::Tcp => Transport::Tcp { source, destination, header_len: 20 },
        Protocol::Udp => Transport::Udp { source, destination },
        Protocol::Sctp => Transport::Sctp { source, destination },
    };
    let ip = Ip {
        source: question.from,
        destination: address,
        ttl: 64,
        traffic_class: 0,
        len: 0,
        fragment: Fragment::Whole,
        dont_fragment: true,
        protocol: question.protocol.number(),
        transport_offset: 0,
        transport,
    };
    predict(tables, kind, &ip, is_translated)
}

/// The client's port does not affect the result.
const ANY_PORT: u16 = 40_000;
