//! Which nodes can serve a LoadBalancer IP. BGP, the kernel table and ARP all use this answer.
//!
//! Nodes advertise their broken paths, so each one reaches the same result for every other.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use vswitch::mac::Mac;
use vswitch::tables::{Route, Tables};

use crate::draft::Draft;

/// The state that decides it.
pub(super) struct Serving<'a> {
    own: NodeId,
    tables: &'a Tables,
    own_subnets: Vec<IpNetwork>,
    by_vtep: HashMap<Mac, NodeId>,
    /// The nodes that are marked for deletion.
    leaving: &'a BTreeSet<NodeId>,
    /// The addresses of the absent nodes, if this node's own underlay is why they are absent.
    cut_off: BTreeSet<IpAddr>,
}

/// Where the endpoints of a Service are.
#[derive(Debug, Default)]
pub(super) struct Places {
    nodes: BTreeSet<NodeId>,
    is_outside: bool,
}

/// Returns the nodes that are marked for deletion. Those that `were` still are once their Node object is gone.
pub(super) fn leaving(draft: &Draft<'_>, were: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let leaving = draft.map.members.values().filter(|member| {
        let node = draft.state.node(&member.name);
        node.map_or_else(|| were.contains(&member.id), |node| node.leaving)
    });
    leaving.map(|member| member.id).collect()
}

impl<'a> Serving<'a> {
    pub(super) fn new(
        draft: &Draft<'_>,
        tables: &'a Tables,
        leaving: &'a BTreeSet<NodeId>,
    ) -> Self {
        let members = || draft.map.members.values();
        let cut_off = members().filter(|_| draft.host.has_lost_underlay);
        Self {
            own: draft.id(),
            tables,
            own_subnets: draft.lease.subnets(),
            by_vtep: members().map(|member| (member.vtep_mac, member.id)).collect(),
            leaving,
            cut_off: cut_off.map(|member| member.underlay).collect(),
        }
    }

    /// Locates endpoints. Those on absent nodes have no place.
    pub(super) fn places<'e>(&self, endpoints: impl Iterator<Item = &'e IpAddr>) -> Places {
        let mut places = Places::default();
        for address in endpoints {
            let is_here = || self.own_subnets.iter().any(|subnet| subnet.contains(*address));
            places.nodes.extend(match self.tables.route(*address) {
                Route::Port(_) | Route::Host => Some(self.own),
                Route::Node(ix) => {
                    self.tables.peer(ix).and_then(|peer| self.by_vtep.get(&peer.vtep_mac)).copied()
                }
                Route::Nobody | Route::Router => is_here().then_some(self.own),
                Route::Outside => {
                    places.is_outside |= !self.cut_off.contains(address);
                    None
                }
            });
        }
        places
    }

    /// Whether a node should get the traffic of a Service that may use the endpoints of any node.
    pub(super) fn can_serve(&self, draft: &Draft<'_>, id: NodeId, places: &Places) -> bool {
        let of_node = draft.attributes_of(id);
        // Path probes go unanswered during a handover, which must not move any address.
        let is_handing_over =
            |other: NodeId| draft.attributes_of(other).is_some_and(|node| node.is_handing_over);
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
