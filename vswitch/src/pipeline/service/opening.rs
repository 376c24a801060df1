//! The first packet of a flow: the choice of its endpoint and of its NAT.

use std::net::IpAddr;

use super::{Rejection, Stage, drop, is_direct, refused, target_of};
use crate::flows::{
    self, APART, BESIDE_TUNNEL, Direction, FlowProtocol, HANDED_ON, Hit, Last, NewFlow, Refused,
    SERVICE_MIN, Ticks, Tuple, VIA_HOST,
};
use crate::service::{
    Choice, Class, Decision, FrontendKind, Pick, Service, TrafficPolicy, decide, is_left_to_peer,
    must_masquerade,
};
use crate::tables::{EgressPath, PortKind, Route};
use crate::verdict::Reason;
use crate::wire::tcp;

impl Stage<'_> {
    /// Inserts the flow for a client's first packet, or returns `None` if it needs no NAT. `former`
    /// is the translated tuple of the flow that it replaces.
    pub(super) fn begin(
        &self,
        tuple: &Tuple,
        mark: u8,
        former: Option<Tuple>,
    ) -> Result<Option<Hit>, Rejection> {
        let opens = flows::opens(tuple.protocol, mark);
        let class = self.class(tuple.source.0);
        let client = tuple.source.0;
        let may_be_first = opens || tuple.protocol == FlowProtocol::Udp;
        let decision = decide(self.tables, class, client, target_of(tuple));
        let (service, endpoint) = match decision {
            Decision::Pass if self.is_via_host(client, tuple.destination.0) => {
                (VIA_HOST, tuple.destination)
            }
            Decision::Pass
                if opens
                    && class == Class::Pod
                    && self.tables.is_absent_node(tuple.destination.0) =>
            {
                (BESIDE_TUNNEL, tuple.destination)
            }
            Decision::Pass
                if may_be_first
                    && class == Class::Pod
                    && self.tables.is_flannel_node(tuple.destination.0) =>
            {
                (BESIDE_TUNNEL, tuple.destination)
            }
            // The pod's replies must not be taken for the above.
            Decision::Pass
                if may_be_first && class == Class::Peer && self.tables.is_flannel_node(client) =>
            {
                (APART, tuple.destination)
            }
            Decision::Pass if may_be_first && self.is_mistakable(tuple) => {
                (APART, tuple.destination)
            }
            Decision::Pass if opens && self.is_from_frontend(tuple) => (APART, tuple.destination),
            // This node must not choose an endpoint for it when the traffic policy changes.
            Decision::Pass if opens && is_left_to_peer(self.tables, class, target_of(tuple)) => {
                (APART, tuple.destination)
            }
            Decision::Pass => return Ok(None),
            Decision::Refuse(refusal) => return Err(refused(&refusal)),
            // The pod has connected through its own node, and would reset a reply from the SNAT address.
            Decision::HandOn
                if tuple.protocol == FlowProtocol::Tcp && mark & tcp::flag::SYN != 0 && !opens =>
            {
                return Err(drop(Reason::ForeignSource));
            }
            Decision::HandOn => (HANDED_ON, tuple.destination),
            Decision::Choose(choice) => {
                (choice.service.id(), self.choose(&choice, tuple).map_err(drop)?)
            }
        };
        if class == Class::Outside && self.tables.is_unprepared_host(client, endpoint, may_be_first)
        {
            return Err(drop(Reason::Awaited));
        }

        // A local pod that is still being attached will need no SNAT.
        let awaits_pod =
            is_for_local_endpoint(&decision) && self.tables.route(endpoint.0) == Route::Nobody;
        let is_forwarded_pod = self.is_forwarded_pod(client);
        let hides_client =
            matches!(&decision, Decision::Choose(choice) if choice.hides_client(class, endpoint.1));
        let needs_snat = (is_forwarded_pod && client == endpoint.0)
            || hides_client
            || (!is_direct(service)
                && !awaits_pod
                && must_masquerade(self.tables, class, client, endpoint.0));
        let masquerade = if needs_snat {
            let address = self.tables.masquerade().for_family_of(endpoint.0);
            Some(address.ok_or_else(|| drop(Reason::NatPorts))?)
        } else {
            None
        };
        // With the former flow's reply tuple, a stray reply is a late one of that flow. With any
        // other, it reveals a direct connection.
        let is_repeated = former == Some(Tuple { destination: endpoint, ..*tuple });
        // A stray reset, like a request, must not take the ports of a direct connection.
        let is_reset = tuple.protocol == FlowProtocol::Tcp && mark & tcp::flag::RST != 0;
        let new = NewFlow {
            original: *tuple,
            endpoint,
            masquerade,
            service,
            opens: opens && !is_repeated && !matches!(service, VIA_HOST | BESIDE_TUNNEL),
            generation: self.tables.services().generation(),
            admitted: None,
        };
        let mut hit =
            self.flows.insert_with(&new, new.opens || is_reset, self.now).map_err(|refused| {
                match refused {
                    Refused::Full => drop(Reason::FlowsFull),
                    Refused::NoPort => drop(Reason::NatPorts),
                }
            })?;
        if self.is_tunnelled_host(client) {
            self.flows.set_tunnelled(&mut hit);
        }
        if is_forwarded_pod && service >= SERVICE_MIN {
            self.flows.set_forwarded(&mut hit);
        }
        if opens && self.tables.is_absent_node(endpoint.0) {
            self.flows.set_detoured(&mut hit);
        }
        Ok(Some(hit))
    }

    /// Tracks the connection that a server's `reply` continues, if this node holds the egress address of its pod.
    /// As an external client's packet it would get SNAT, and the pod would reset the connection.
    pub(super) fn resume_egress(&self, reply: &Tuple) -> Option<Hit> {
        let (server, pod) = (reply.source.0, reply.destination.0);
        let is_relayed = self.client == Some(PortKind::Host)
            && self.tables.is_pod_elsewhere(pod)
            && self.tables.egress_path(pod, server) == Some(EgressPath::Host);
        if !is_relayed || reply.protocol != FlowProtocol::Tcp {
            return None;
        }

        self.flows.adopt_at(&reply.inverse(), self.now);
        self.flows.find(reply, self.now)
    }

    /// Replaces the flow in `hit` with the direct connection that the reply `tuple` belongs to.
    /// When the Service's client retransmits, it gets another source port. Returns `None` if the
    /// table is full; the packet then passes unchanged and the next one retries.
    pub(super) fn track_direct(&self, hit: &Hit, tuple: &Tuple) -> Option<Hit> {
        self.flows.remove(hit);
        let generation = self.tables.services().generation();
        self.flows.set_apart(&tuple.inverse(), generation, self.now)?;
        self.flows.find(tuple, self.now)
    }

    /// Whether replies to `tuple` would match a translated flow, because the client has reached the
    /// same endpoint from the same port through a Service.
    fn is_mistakable(&self, tuple: &Tuple) -> bool {
        let reply = self.flows.find(&tuple.inverse(), self.now);
        reply.is_some_and(|hit| hit.direction == Direction::Reply && !hit.is_plain())
    }

    /// Whether a pod's replies to `tuple` would be load balanced, because a node connects
    /// from a port that is also a NodePort or host port.
    fn is_from_frontend(&self, tuple: &Tuple) -> bool {
        let (reply, pod) = (tuple.inverse(), tuple.destination.0);
        let is_from_node = match self.tables.route(pod) {
            Route::Port(_) => self.tables.is_node(tuple.source.0),
            Route::Node(_) => self.tables.route(tuple.source.0) == Route::Host,
            Route::Host | Route::Router | Route::Nobody | Route::Outside => false,
        };
        is_from_node
            && !matches!(decide(self.tables, Class::Pod, pod, target_of(&reply)), Decision::Pass)
    }

    /// Selects an endpoint, applying session affinity.
    fn choose(&self, choice: &Choice<'_>, tuple: &Tuple) -> Result<(IpAddr, u16), Reason> {
        let Choice { service, pool, policy, .. } = *choice;
        let timeout = service.spec().affinity.map(Ticks::from_duration);
        let client = tuple.source.0;
        let last = timeout
            .map(|timeout| self.flows.affinity().find(service.id(), client, timeout, self.now));
        let chosen = match last {
            Some(Last::Has(had)) if service.is_member(pool, had.0, had.1) => had,
            // It may also have been removed, so the client has to wait until that is known.
            Some(Last::Has(had))
                if policy == TrafficPolicy::Cluster
                    && self.may_be_unknown(had.0)
                    && service.endpoint(had.0, had.1).is_none() =>
            {
                return Err(Reason::Awaited);
            }
            Some(Last::Has(_) | Last::Unknown) => self.choose_anew(choice, tuple, true)?,
            None | Some(Last::Over) => self.choose_anew(choice, tuple, false)?,
        };
        if timeout.is_some() {
            self.flows.affinity().note(service.id(), client, chosen, self.now);
        }
        Ok(chosen)
    }

    /// Runs the balancing algorithm. With `by_address`, Maglev hashes only the client's address.
    fn choose_anew(
        &self,
        choice: &Choice<'_>,
        tuple: &Tuple,
        by_address: bool,
    ) -> Result<(IpAddr, u16), Reason> {
        let service: &Service = choice.service;
        let pick = Pick {
            client: tuple.source,
            frontend: tuple.destination,
            by_address,
            chance: self.flows.chance(tuple, self.chance),
        };
        let connections = |endpoint: &crate::service::Endpoint| {
            self.flows.connections((endpoint.address, endpoint.port))
        };
        let endpoint = service.choose(choice.pool, &pick, connections).ok_or(Reason::NoEndpoint)?;
        Ok((endpoint.address, endpoint.port))
    }
}

fn is_for_local_endpoint(decision: &Decision<'_>) -> bool {
    matches!(decision, Decision::Choose(choice)
        if choice.kind == FrontendKind::HostPort || choice.policy == TrafficPolicy::Local)
}
