//! TFTP, whose server answers from a new port (RFC 1350 §4).
//!
//! A conntrack helper cannot follow the switch's NAT, so the switch relates that answer to the request itself.
//! It sees the answer only if the request has had SNAT.

use super::Stage;
use crate::flows::{Direction, FlowProtocol, Hit, NewFlow, TRANSFER, Tuple};
use crate::wire::udp::TFTP_PORT;

impl Stage<'_> {
    /// Inserts a flow if `answer` begins the transfer that a request with SNAT has asked for. The client sees
    /// the address that it has asked, with the server's new port.
    pub(super) fn begin_transfer(&self, answer: &Tuple) -> Option<Hit> {
        if answer.protocol != FlowProtocol::Udp || !self.is_snat_address(answer.destination.0) {
            return None;
        }

        let (server, port) = answer.source;
        let request = self.flows.find(&Tuple { source: (server, TFTP_PORT), ..*answer }, self.now);
        let request = request.filter(|hit| hit.direction == Direction::Reply && !hit.is_plain())?;

        let Tuple { source: (frontend, _), destination: client, protocol } = request.to();
        let new = NewFlow {
            original: Tuple { source: client, destination: (frontend, port), protocol },
            endpoint: answer.source,
            masquerade: Some(answer.destination.0),
            service: TRANSFER,
            opens: false,
            generation: self.tables.services().generation(),
            admitted: None,
        };
        let mut hit = self.flows.insert_answered(&new, answer, self.now)?;
        if request.is_tunnelled() {
            self.flows.set_tunnelled(&mut hit);
        }
        Some(hit)
    }
}
