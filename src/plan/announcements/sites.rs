//! The sites that announce an address. A private one needs a choice if several sites have its subnet.
//!
//! Nothing says which site a pool is meant for, and all nodes have to agree. The site of the node that has had
//! its address longest wins, so that neither a new site nor a travelling laptop takes addresses away.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay::alias::is_private;
use overlay::node_id::NodeId;

use crate::draft::Draft;
use crate::inputs::attributes::Attributes;

const EXCLUSION: &str = "exclude the other sites' nodes with the label \
    node.kubernetes.io/exclude-from-external-load-balancers, or with an EgressAddress's `nodeSelector`";

/// Whether a NAT router keeps the clients of a public `address` from the node `id`.
pub(super) fn is_hidden(draft: &Draft<'_>, id: NodeId, address: IpAddr) -> bool {
    // Behind 1:1 NAT, a node has the address of its site.
    let has_router = |node: &Attributes| node.site.is_some_and(|ip| !node.addresses.contains(&ip));

    address.is_ipv4() && !is_private(address) && draft.attributes_of(id).is_some_and(has_router)
}

/// Describes an `address` outside all nodes' subnets, if its `candidates` are at several sites. Only one of
/// those has a route for it.
pub(super) fn describe_unplaced(
    draft: &Draft<'_>,
    address: IpAddr,
    candidates: &BTreeSet<NodeId>,
) -> Option<String> {
    let site_of = |id: &NodeId| Some(draft.attributes_of(*id)?.site);
    let sites = BTreeSet::from_iter(candidates.iter().filter_map(site_of));

    (sites.len() > 1).then(|| {
        format!(
            "{address} may be announced at the wrong site, because no node has its subnet. Give the nodes of its \
             site an address in that subnet, or {EXCLUSION}"
        )
    })
}

/// Removes the `candidates` at all sites but one, if those that are attached to the subnet of `address` are
/// at several. Returns that as a problem.
pub(super) fn keep_one(
    draft: &Draft<'_>,
    address: IpAddr,
    candidates: &mut BTreeSet<NodeId>,
    is_attached: impl Fn(&NodeId) -> bool,
) -> Option<String> {
    let site_of = |id: &NodeId| draft.attributes_of(*id)?.site;
    let attached = candidates.iter().filter(|id| is_private(address) && is_attached(id));
    let sited = Vec::from_iter(attached.copied().filter(|id| site_of(id).is_some()));

    let is_split = sited.iter().any(|id| site_of(id) != site_of(&sited[0]));
    if !is_split {
        return None;
    }

    let settled_s = |id: &NodeId| draft.attributes_of(*id)?.settled_s;
    let senior = sited.into_iter().min_by_key(|id| settled_s(id).unwrap_or(u64::MAX))?;
    candidates.retain(|id| site_of(id).is_none() || site_of(id) == site_of(&senior));

    let name = draft.live_nodes().find(|node| node.id == senior)?.name;
    Some(format!(
        "several sites have the subnet of {address}, so it is announced only at that of {name}. Give the sites \
         different ranges, or {EXCLUSION}"
    ))
}
