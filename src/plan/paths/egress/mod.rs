//! Egress addresses: their holders, and the routes that follow for the host and the switch.

mod claims;
mod routes;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::Labels;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::{Member, MemberState};

pub use self::claims::Tenure;
use self::claims::{Claim, Evidence};
pub use self::routes::EgressRoutes;
pub use self::rules::{EgressRules, Rule};
use crate::addresses::Addresses;
use crate::announcements::election::Incumbents;
use crate::compile::egress::node_labels;
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;

/// Maximum number of addresses in the cluster. One node may have to advertise all of them.
const ADDRESSES_MAX: usize = 256;

/// The egress addresses of the cluster.
#[derive(Debug, Default)]
pub struct Egress {
    /// The state of each.
    pub addresses: BTreeMap<IpAddr, Address>,
    /// Whose traffic gets which of them.
    pub routes: Arc<EgressRoutes>,
    /// This node's claims. `None` until the objects are known.
    claims: Option<BTreeMap<IpAddr, u32>>,
}

/// The state of one egress address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The oldest object that has it, whose `nodeSelector` applies.
    pub object: Arc<str>,
    /// Why it cannot be used, if so.
    pub conflict: Option<&'static str>,
    /// The live nodes that may hold it.
    pub eligible: BTreeSet<NodeId>,
    /// Those of them that can carry its traffic.
    pub serving: BTreeSet<NodeId>,
    /// Who holds it.
    pub tenure: Tenure,
}

impl Egress {
    pub(crate) fn plan(draft: &mut Draft<'_>, of_nodes: &Addresses, previous: &Self) -> Self {
        // A restarting node keeps its claims while it loads the objects.
        draft.own.egress = previous.claims.as_ref().unwrap_or(&draft.stored.egress_claims).clone();
        if !draft.compiled.is_synced() || draft.config.secondary {
            return Self::default();
        }

        let is_used = !draft.state.egress_addresses().is_empty();
        let addresses = if is_used { elect(draft, of_nodes, previous) } else { BTreeMap::new() };
        let claims = addresses.iter().filter_map(|(address, state)| {
            let claim = state.tenure.claim.filter(|claim| claim.node == draft.id())?;
            Some((*address, claim.term))
        });
        draft.own.egress = claims.collect();
        draft.own.lacks_nftables = is_used && draft.host.has_rules == Some(false);

        let routes = match is_used {
            true => routes::plan(draft, of_nodes, &addresses, &previous.routes),
            false => Arc::default(),
        };
        Self { addresses, routes, claims: Some(draft.own.egress.clone()) }
    }

    /// Iterates over the addresses that have a holder.
    pub fn holders(&self) -> impl Iterator<Item = (IpAddr, NodeId)> {
        let all = self.addresses.iter();
        all.filter_map(|(address, state)| Some((*address, state.tenure.holder()?)))
    }

    /// Returns what the announcer has to know about the holders.
    pub(crate) fn incumbents(&self, draft: &Draft<'_>) -> Incumbents {
        if self.addresses.is_empty() {
            return Incumbents::default();
        }

        let holders =
            self.addresses.iter().map(|(address, state)| (*address, state.tenure.holder()));
        let members = draft.map.members.values().filter(|member| member.state != MemberState::Left);
        let (live, dead): (Vec<_>, Vec<_>) = members.partition(|member| member.state.is_active());

        // Of two equal halves, the one with the highest node ID prevails.
        let weight = |half: &[&Member]| (half.len(), half.last().map(|member| member.id));
        Incumbents { holders: holders.collect(), is_minority: weight(&live) < weight(&dead) }
    }
}

/// Returns the state of each address.
fn elect(draft: &Draft<'_>, of_nodes: &Addresses, previous: &Egress) -> BTreeMap<IpAddr, Address> {
    let own = draft.id();
    let own_labels = node_labels(draft.state, &draft.identity.name);
    let candidates = draft.live_nodes().filter(|node| can_hold(draft, node.id));
    let candidates: BTreeMap<NodeId, Labels> =
        candidates.map(|node| (node.id, node_labels(draft.state, node.name))).collect();
    let rivals = rivals(draft);

    // The clock makes a term exceed those that gossip has forgotten.
    let terms = draft.attributes.others.values().flat_map(|node| node.egress.values());
    let later_terms = terms.map(|term| term.saturating_add(1));
    let next_term = later_terms.chain(u32::try_from(draft.unix_s)).max().unwrap_or_default();

    let mut addresses = BTreeMap::new();
    for object in draft.state.egress_addresses() {
        for address in &object.addresses {
            if addresses.contains_key(address) {
                continue;
            }

            let conflict = conflict(draft, of_nodes, *address, addresses.len());
            let evidence = Evidence {
                own,
                own_term: draft.own.egress.get(address).copied(),
                rival: rivals.get(address).copied().filter(|_| conflict.is_none()),
                // A restarting node is not live yet, and keeps its claims.
                is_eligible: conflict.is_none()
                    && can_hold(draft, own)
                    && object.nodes.selects(&own_labels),
                is_elected: draft.probes.holders.get(address) == Some(&Some(own)),
                next_term,
            };
            let before = previous.addresses.get(address).map(|state| state.tenure);
            let mut tenure = before.unwrap_or(Tenure { claim: None, since: draft.now });
            tenure.update(&evidence, draft.now);

            let eligible = candidates.iter().filter(|(_, labels)| object.nodes.selects(labels));
            let eligible = BTreeSet::from_iter(eligible.map(|(id, _)| *id));
            let serving =
                eligible.iter().copied().filter(|id| can_serve(draft, *id, *address)).collect();

            let object = Arc::clone(&object.name);
            addresses.insert(*address, Address { object, conflict, eligible, serving, tenure });
        }
    }
    addresses
}

/// Returns the greatest claim of the other live nodes to each address.
fn rivals(draft: &Draft<'_>) -> BTreeMap<IpAddr, Claim> {
    let mut rivals = BTreeMap::new();
    for (member, attributes) in draft.advertising_peers() {
        for (address, term) in attributes.egress.iter().filter(|_| can_hold(draft, member.id)) {
            let claim = Claim { term: *term, node: member.id };
            let best = rivals.entry(*address).or_insert(claim);
            *best = claim.max(*best);
        }
    }
    rivals
}

fn can_hold(draft: &Draft<'_>, id: NodeId) -> bool {
    if id == draft.id() {
        return draft.host.has_rules != Some(false);
    }
    let member = draft.map.members.get(&id);
    member.is_some_and(|member| PeerCapabilities::of(member).has_egress_addresses)
        && draft.attributes_of(id).is_none_or(|node| !node.lacks_nftables)
}

fn can_serve(draft: &Draft<'_>, id: NodeId, address: IpAddr) -> bool {
    let node = draft.attributes_of(id);
    node.is_none_or(|node| !node.is_isolated && !node.egress_obstacles.contains_key(&address))
}

/// Says why an address cannot be used. `earlier` is the number of addresses that precede it.
fn conflict(
    draft: &Draft<'_>,
    of_nodes: &Addresses,
    address: IpAddr,
    earlier: usize,
) -> Option<&'static str> {
    if draft.is_in_cluster(address) {
        Some("is in the cluster's pod or Service range")
    } else if draft.state.pools().of(address).is_some() {
        Some("is in a pool of LoadBalancer IPs")
    } else if of_nodes.is_official(address) || draft.host.addresses.contains(&address) {
        Some("is assigned to a node")
    } else if draft.host.subnets.shared.iter().any(|own| is_reserved(own.address, address)) {
        Some("is the network or broadcast address of a subnet")
    } else {
        (earlier >= ADDRESSES_MAX).then_some("exceeds the limit of 256 egress addresses")
    }
}

fn is_reserved(subnet: IpNetwork, address: IpAddr) -> bool {
    subnet.is_ipv4()
        && subnet.prefix() < 31
        && [subnet.network(), subnet.broadcast()].contains(&address)
}
