//! The prefixes to announce over BGP.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::LeasePhase;
use ipnetwork::IpNetwork;

use super::Announcement;
use super::Routes;
use crate::draft::Draft;

/// Returns `None` if the routes from `before`, or those of the previous run, have to stay.
pub(super) fn routes(
    draft: &Draft<'_>,
    list: &[Announcement],
    is_in_grace: bool,
    before: Option<&Routes>,
) -> Option<Routes> {
    let config = &draft.config.bgp;
    let underlay = draft.underlay_address().filter(|_| config.is_enabled())?;
    if !draft.compiled.is_synced() || draft.phase == LeasePhase::Returning {
        return None;
    }

    let routers = routers(draft, underlay);
    let mut routes =
        Routes { underlay, prefixes: BTreeSet::new(), metrics: BTreeMap::new(), routers };
    if draft.phase != LeasePhase::Held {
        return Some(routes);
    }

    // A router keeps the route of a crashed holder for a while, so a later claim must beat it.
    let is_on_link = |address| draft.own.pool_subnets.iter().any(|subnet| subnet.contains(address));
    for (address, term) in draft.own.egress.iter().filter(|(address, _)| !is_on_link(**address)) {
        routes.metrics.insert(IpNetwork::from(*address), (u32::MAX - 1).saturating_sub(*term));
    }
    routes.prefixes.extend(routes.metrics.keys());
    routes.prefixes.extend(draft.lease.subnets().into_iter().filter(|_| config.announce_pods));

    for wanted in list.iter().filter(|wanted| wanted.bgp && wanted.eligible.contains(&draft.id())) {
        let prefix = IpNetwork::from(wanted.address);
        let can_serve = draft.host.has_interface && wanted.serving.contains(&draft.id());
        // While this node or another restarts, gossip may lack the endpoints for a moment. Only the
        // routers know what the previous run has announced.
        if can_serve || (is_in_grace && before?.prefixes.contains(&prefix)) {
            routes.prefixes.insert(prefix);
        }
    }
    Some(routes)
}

/// Returns the indexes of the configured routers that are for this node.
fn routers(draft: &Draft<'_>, underlay: IpAddr) -> BTreeSet<usize> {
    let all = &draft.config.bgp.routers;
    let name = &draft.identity.name;
    let labels = draft.state.node(name).map(|node| &node.labels);

    let mut routers = BTreeSet::<usize>::new();
    for (ix, router) in all.iter().enumerate() {
        let is_repeated = routers.iter().any(|earlier| all[*earlier].is_same_peer(router));
        routers.extend((router.is_for(name, underlay, labels) && !is_repeated).then_some(ix));
    }
    routers
}
