//! Which nodes can serve a LoadBalancer IP. BGP, the kernel table and ARP all use this answer.
//!
//! Nodes advertise their broken paths, so each one reaches the same result for every other.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use conf::cluster::ClusterState;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use vswitch::mac::Mac;
use vswitch::tables::{Route, Tables};

use crate::control::context::Context;
use crate::control::diagnostics::Topic;
use crate::control::node::NodeState;
use api::ProblemTopic;

/// The state that decides it.
pub(super) struct Serving<'a> {
    cx: &'a Context,
    tables: &'a Tables,
    own_subnets: Vec<IpNetwork>,
    by_vtep: HashMap<Mac, NodeId>,
    /// The nodes that are marked for deletion.
    pub(super) leaving: BTreeSet<NodeId>,
    /// The addresses of the absent nodes, if this node's own underlay is why they are absent.
    cut_off: BTreeSet<IpAddr>,
}

/// Where the endpoints of a Service are.
#[derive(Debug, Default)]
pub(super) struct Places {
    nodes: BTreeSet<NodeId>,
    is_outside: bool,
}

impl<'a> Serving<'a> {
    /// The nodes that `were_leaving` still are once their Node object is gone.
    pub(super) fn new(
        cx: &'a Context,
        node: &NodeState,
        state: &ClusterState,
        tables: &'a Tables,
        were_leaving: &BTreeSet<NodeId>,
    ) -> Self {
        let members = || node.map().members.values();
        let leaving = members().filter(|member| {
            state
                .node(&member.name)
                .map_or_else(|| were_leaving.contains(&member.id), |node| node.leaving)
        });
        let is_cut_off = cx.diagnostics.is_open(Topic::Node(ProblemTopic::Underlay));
        Self {
            cut_off: members().filter(|_| is_cut_off).map(|member| member.underlay).collect(),
            cx,
            tables,
            own_subnets: node.leases(),
            by_vtep: members().map(|member| (member.vtep_mac, member.id)).collect(),
            leaving: leaving.map(|member| member.id).collect(),
        }
    }

    /// Locates endpoints. Those on absent nodes have no place.
    pub(super) fn places<'e>(&self, endpoints: impl Iterator<Item = &'e IpAddr>) -> Places {
        let mut places = Places::default();
        for address in endpoints {
            let is_here = || self.own_subnets.iter().any(|subnet| subnet.contains(*address));
            places.nodes.extend(match self.tables.route(*address) {
                Route::Port(_) | Route::Host => Some(self.cx.identity.id),
                Route::Node(ix) => {
                    self.tables.peer(ix).and_then(|peer| self.by_vtep.get(&peer.vtep_mac)).copied()
                }
                Route::Nobody | Route::Router => is_here().then_some(self.cx.identity.id),
                Route::Outside => {
                    places.is_outside |= !self.cut_off.contains(address);
                    None
                }
            });
        }
        places
    }

    /// Whether a node should get the traffic of a Service that may use the endpoints of any node.
    pub(super) fn can_serve(&self, id: NodeId, places: &Places) -> bool {
        let attributes = &self.cx.attributes;
        let of_node = if id == self.cx.identity.id {
            Some(&attributes.own)
        } else {
            attributes.others.get(&id)
        };
        // Path probes go unanswered during a handover, which must not move any address.
        let is_handing_over = |other: NodeId| {
            attributes.of(other, self.cx.identity.id).is_some_and(|node| node.is_handing_over)
        };
        let reaches = |other: &NodeId| {
            *other == id
                || is_handing_over(*other)
                || of_node.is_none_or(|attributes| {
                    !attributes.is_isolated && !attributes.unreachable.contains(other)
                })
        };
        !self.leaving.contains(&id) && (places.is_outside || places.nodes.iter().any(reaches))
    }
}
