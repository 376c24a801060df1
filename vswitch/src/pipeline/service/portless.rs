//! Packets without ports: ICMP errors, later fragments and other protocols.

use super::{
    Served, Stage, Translated, drop, fragment_key, is_datagram_to_flannel_node, is_for_host,
    refused, target_of,
};
use crate::flows::{Direction, FlowProtocol, Tuple};
use crate::frame::Frame;
use crate::pipeline::nat::Quoted;
use crate::service::{Decision, Target, decide};
use crate::verdict::Reason;
use crate::wire::Ip;

impl Stage<'_> {
    /// Routes an ICMP error like a reply to the packet that it quotes.
    pub(super) fn serve_error(&self, ip: &Ip, quoted: Quoted) -> Served {
        let tuple = quoted.tuple.inverse();
        let is_its_sender = ip.destination == tuple.destination.0;
        match self.flows.find(&tuple, self.now).filter(|_| is_its_sender) {
            Some(hit) if hit.is_plain() => Served::Plain(Some(hit)),
            Some(hit) => Served::Translated(Translated::Error(quoted, hit)),
            None => self.decide_portless(ip),
        }
    }

    /// Whether `request` is that of a pod or of another node's host, and its replies go to this host.
    fn has_come_through_host(&self, request: &Tuple) -> bool {
        let is_other_host = self.tables.is_other_host(request.source.0);
        self.flows.find(request, self.now).is_some_and(|hit| {
            hit.direction == Direction::Original
                && (hit.is_via_host() || (is_other_host && !hit.is_tunnelled()))
        })
    }

    pub(super) fn serve_later_fragment(&self, frame: &Frame, ip: &Ip) -> Served {
        let found =
            fragment_key(frame, ip).and_then(|key| self.flows.fragments().find(&key, self.now));
        match found {
            Some(to) => {
                // If the flow is not translated, `to` is the packet's own tuple.
                let flow = self.flows.find(&to, self.now);
                let is_for_host = match flow {
                    Some(hit) => is_for_host(self.tables, &hit),
                    None if is_datagram_to_flannel_node(self.tables, &to) => true,
                    None => self.has_come_through_host(&to.inverse()),
                };
                Served::Translated(Translated::Fragment { to: to.packed(), is_for_host })
            }
            None => match self.decide_portless(ip) {
                Served::Refused(_) => Served::Refused(drop(Reason::FragmentUnknown)),
                Served::Plain(_) | Served::Translated(_) => Served::Plain(None),
            },
        }
    }

    /// Handles any other packet without ports. Only a ping that is handed on to another node has a flow.
    pub(super) fn serve_portless(&self, frame: &Frame, ip: &Ip) -> Served {
        let tuple = Tuple::of_portless(frame.data(), ip);
        let Some(tuple) = tuple.filter(|tuple| tuple.protocol == FlowProtocol::Echo) else {
            return self.decide_portless(ip);
        };

        let found = self.flows.find(&tuple, self.now);
        let has_nat = match found {
            Some(hit) => !hit.is_plain(),
            None => {
                let decision =
                    decide(self.tables, self.class(ip.source), ip.source, target_of(&tuple));
                ip.is_echo_request() && matches!(decision, Decision::HandOn)
            }
        };
        if has_nat { self.serve_tuple(frame, ip, tuple, found) } else { self.decide_portless(ip) }
    }

    /// Handles a packet without ports. Service addresses do not accept such packets.
    fn decide_portless(&self, ip: &Ip) -> Served {
        let class = self.class(ip.source);
        let target = Target { address: ip.destination, port: None };
        match decide(self.tables, class, ip.source, target) {
            Decision::Refuse(refusal) => Served::Refused(refused(&refusal)),
            Decision::Pass | Decision::HandOn | Decision::Choose(_) => Served::Plain(None),
        }
    }
}
