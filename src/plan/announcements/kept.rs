//! The LoadBalancer IPs that are not with the first node in rank. Only the nodes that hear their announcer
//! would know where they are, so it tells the others.

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay::node_id::NodeId;

use super::Announcements;
use super::election::rank;
use crate::draft::Draft;

/// Maximum number of such addresses that a node advertises.
const KEPT_MAX: usize = 128;

/// Advertises this node's, and returns the announcers of the others'.
pub(super) fn exchange(draft: &mut Draft<'_>, all: &Announcements) -> BTreeMap<IpAddr, NodeId> {
    let own = draft.id();
    let elections = all.plans.values().flat_map(|plan| &plan.wanted.addresses);
    let kept = elections.filter(|(address, candidates)| {
        draft.probes.holders.get(address) == Some(&Some(own))
            && !all.incumbents.holders.contains_key(address)
            && rank(**address, candidates).first() != Some(&own)
    });
    draft.own.kept = kept.map(|(address, _)| *address).take(KEPT_MAX).collect();

    let mut announcers = BTreeMap::new();
    for peer in draft.peers() {
        let addresses = draft.attributes_of(peer.id).into_iter().flat_map(|node| &node.kept);
        let not_own =
            addresses.filter(|address| draft.probes.holders.get(address) != Some(&Some(own)));
        announcers.extend(not_own.map(|address| (*address, peer.id)));
    }
    announcers
}
