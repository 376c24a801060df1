//! The flows that a cache outside the switch may forward, and for how long.
//!
//! The answers come from the Service and policy stages, so that a cache needs no logic of its own.

pub mod frontends;
pub mod verdicts;
pub mod zones;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use crate::flows::{Direction, FlowProtocol, FlowTable, Hit, SavedFlow, Ticks, Tuple, VIA_HOST};
use crate::ix::PortIx;
use crate::pipeline::{policy, service};
use crate::policy::{Enforcement, Subject};
use crate::tables::{EgressPath, PortKind, Route, Tables};

/// Number of packets from which a flow is worth caching.
const PACKETS_MIN: u64 = 6;

/// A flow in a cache.
#[derive(Debug, Clone)]
pub struct CachedFlow {
    /// The tuple of the client's packets before NAT.
    pub original: Tuple,
    /// The same after NAT. Its inverse is the tuple of the replies.
    pub translated: Tuple,
    /// The local ends' policies when the flow was last checked.
    subjects: Option<[Option<Arc<Subject>>; 2]>,
}

/// The inputs for checking flows.
#[derive(Debug, Clone, Copy)]
pub struct Checker<'t> {
    /// The active tables.
    pub tables: &'t Tables,
    /// The switch's flows.
    pub flows: &'t FlowTable,
    /// The current time.
    pub now: Instant,
}

impl CachedFlow {
    /// Describes a flow that an earlier process has cached. It has yet to be checked.
    pub fn inherited(original: Tuple, translated: Tuple) -> Self {
        Self { original, translated, subjects: None }
    }

    /// The real client and endpoint.
    pub fn ends(&self) -> [IpAddr; 2] {
        [self.original.source.0, self.translated.destination.0]
    }
}

impl Checker<'_> {
    /// Returns the flow of a packet with `tuple` if it may be cached, and whether that includes its
    /// replies. The first reply must reach the switch.
    pub fn admit(&self, tuple: &Tuple) -> Option<(CachedFlow, bool)> {
        self.admit_any(tuple).filter(|(flow, _)| self.is_between_pods(flow))
    }

    /// Like [`Checker::admit`], also for the flows of nodes and external hosts.
    pub fn admit_any(&self, tuple: &Tuple) -> Option<(CachedFlow, bool)> {
        self.admit_from(tuple, PACKETS_MIN)
    }

    /// Like [`Checker::admit_any`], however few packets the flow has had.
    pub fn admit_idle(&self, tuple: &Tuple) -> Option<(CachedFlow, bool)> {
        self.admit_from(tuple, 0)
    }

    fn admit_from(&self, tuple: &Tuple, packets_min: u64) -> Option<(CachedFlow, bool)> {
        let found = self.find(tuple)?;
        let original = match found.direction {
            Direction::Original => *tuple,
            Direction::Reply => found.to().inverse(),
        };
        let hit = self.find(&original)?;
        let mut flow = CachedFlow::inherited(original, hit.to());
        let is_worthwhile = hit.is_settled() && self.flows.packets(&hit) >= packets_min;
        (is_worthwhile && self.holds(&mut flow)).then_some((flow, hit.is_established()))
    }

    /// Like [`Checker::holds`], only for an established flow between two pods.
    pub fn is_valid(&self, flow: &mut CachedFlow) -> bool {
        self.is_between_pods(flow)
            && self.find_cached(flow).is_some_and(|hit| hit.is_settled())
            && self.holds(flow)
    }

    /// Whether the switch would still forward the flow's packets in the same way.
    pub fn holds(&self, flow: &mut CachedFlow) -> bool {
        let Some(hit) = self.find_cached(flow) else { return false };
        let policy = policy::Stage { tables: self.tables, flows: self.flows, now: self.ticks() };
        let is_valid = flow.ends().into_iter().all(|end| zones::is_end(self.tables, end))
            && self.service_stage(flow).keeps(&hit, &flow.original)
            && self.has_egress_path(flow, &hit)
            && (self.tables.policies().enforcement() == Enforcement::Off
                || policy.allows(&hit, &flow.original));
        if is_valid {
            flow.subjects = Some(self.subjects(flow.ends()));
        }
        is_valid
    }

    /// Whether the switch would replace the flow if its client sent a connection request, as one does
    /// that reconnects from the same port.
    pub fn is_retired(&self, flow: &CachedFlow) -> bool {
        let is_replaced = |hit| !self.service_stage(flow).keeps_for_request(&hit, &flow.original);
        flow.original.protocol == FlowProtocol::Tcp
            && self.find_cached(flow).is_some_and(is_replaced)
    }

    /// Whether a flow may continue although the node of its remote end has no daemon. That node's
    /// pods are unknown, so the flow stays as long as the local pod's rules do. It moves if the switch
    /// would move it to another endpoint, unless it `has_replies`.
    pub fn survives_absence(&self, flow: &mut CachedFlow, has_replies: bool) -> bool {
        let Some(hit) = self.find_cached(flow) else { return false };

        let is_local = |address| match self.tables.route(address) {
            Route::Port(port) => !self.is_shut(port),
            Route::Host | Route::Outside => true,
            Route::Node(_) | Route::Router | Route::Nobody => false,
        };
        let moves = !has_replies
            && !hit.is_plain()
            && !self.service_stage(flow).keeps(&hit, &flow.original)
            && self.service_stage(flow).has_endpoint(&flow.original);
        let (current, has_local_end) =
            (self.subjects(flow.ends()), flow.ends().into_iter().any(is_local));
        let before = flow.subjects.get_or_insert_with(|| current.clone());
        has_local_end
            && !moves
            && before.iter().zip(&current).all(|(a, b)| has_same_rules(a.as_deref(), b.as_deref()))
    }

    /// Returns the flows for the next process, without the UDP flows that have lost their endpoint on
    /// another node. It would trust those until it has learned that node's pods.
    pub fn flows_to_save(&self) -> Vec<SavedFlow> {
        let mut flows = self.flows.save(self.now);
        flows.retain(|flow| !self.has_lost_remote_endpoint(&flow.original()));
        flows
    }

    fn has_lost_remote_endpoint(&self, original: &Tuple) -> bool {
        if original.protocol != FlowProtocol::Udp {
            return false;
        }
        let Some(hit) = self.find(original).filter(|hit| !hit.is_plain()) else { return false };

        let flow = CachedFlow::inherited(*original, hit.to());
        let route = self.tables.route(flow.translated.destination.0);
        matches!(route, Route::Node(_) | Route::Nobody)
            && !self.service_stage(&flow).keeps(&hit, original)
    }

    /// Counts packets with `tuple` that the cache has forwarded, which also keeps their flow alive.
    pub fn account(&self, tuple: &Tuple, packets: u64, bytes: u64) {
        if let Some(hit) = self.find(tuple) {
            self.flows.note_more(&hit, self.ticks(), packets, bytes);
        }
    }

    /// Whether the client's packets and the replies pass through this host. The client is then another
    /// node's host, or has reached a pod by this host's own DNAT.
    pub fn is_beside_tunnel(&self, flow: &CachedFlow) -> bool {
        self.find(&flow.translated.inverse()).is_some_and(|reply| {
            reply.service == VIA_HOST
                || (self.tables.is_other_host(flow.original.source.0)
                    && service::is_for_host(self.tables, &reply))
        })
    }

    /// Returns the flow's path, if its client has an egress address for it.
    pub fn egress_path(&self, flow: &CachedFlow) -> Option<EgressPath> {
        let [client, endpoint] = flow.ends();
        self.tables.egress_path(client, endpoint)
    }

    /// Whether the egress addresses let a cache forward the flow.
    fn has_egress_path(&self, flow: &CachedFlow, hit: &Hit) -> bool {
        let (client, tables) = (flow.original.source.0, self.tables);
        let is_relayed =
            matches!(flow.ends().map(|end| tables.route(end)), [Route::Node(_), Route::Outside]);
        match self.egress_path(flow) {
            None => !(is_relayed && hit.is_plain()),
            Some(EgressPath::Host) => true,
            Some(EgressPath::Node(holder)) => {
                !is_relayed && tables.first_egress_holder(client) == Some(holder)
            }
            Some(EgressPath::NoHolder | EgressPath::Pending | EgressPath::NoAddress) => false,
        }
    }

    fn is_between_pods(&self, flow: &CachedFlow) -> bool {
        flow.ends().into_iter().all(|end| {
            matches!(self.tables.route(end), Route::Port(_) | Route::Node(_))
                && !self.tables.is_node(end)
        }) && !self.is_beside_tunnel(flow)
    }

    fn ticks(&self) -> Ticks {
        self.flows.ticks(self.now)
    }

    fn find(&self, tuple: &Tuple) -> Option<Hit> {
        self.flows.find(tuple, self.ticks())
    }

    /// Finds a flow, unless it has another translation or takes an unusual path.
    fn find_cached(&self, flow: &CachedFlow) -> Option<Hit> {
        self.find(&flow.original).filter(|hit| {
            hit.direction == Direction::Original
                && hit.to() == flow.translated
                && !hit.is_tunnelled()
                && !hit.is_detoured()
                && (!hit.is_via_host()
                    || (hit.service == VIA_HOST && hit.to().source.0 == flow.original.source.0))
        })
    }

    fn is_shut(&self, port: PortIx) -> bool {
        self.tables.gated_port(port).is_none_or(|port| port.gate.is_shut())
    }

    fn service_stage(&self, flow: &CachedFlow) -> service::Stage<'_> {
        let client = match self.tables.route(flow.original.source.0) {
            Route::Host | Route::Outside => Some(PortKind::Host),
            _ if self.is_beside_tunnel(flow) => Some(PortKind::Host),
            Route::Port(_) => Some(PortKind::Pod),
            Route::Node(_) | Route::Router | Route::Nobody => None,
        };
        let Self { tables, flows, .. } = *self;
        service::Stage { tables, flows, now: self.ticks(), client, chance: 0 }
    }

    fn subjects(&self, ends: [IpAddr; 2]) -> [Option<Arc<Subject>>; 2] {
        ends.map(|address| {
            let is_local = matches!(self.tables.route(address), Route::Port(_));
            self.tables.policies().subject(address).filter(|_| is_local).cloned()
        })
    }
}

fn has_same_rules(one: Option<&Subject>, other: Option<&Subject>) -> bool {
    let rules = |subject: Option<&Subject>| {
        subject.map(|subject| {
            (
                [&subject.egress, &subject.ingress].map(|rules| rules.as_ref().map(Arc::as_ptr)),
                subject.audit,
            )
        })
    };
    rules(one) == rules(other)
}
