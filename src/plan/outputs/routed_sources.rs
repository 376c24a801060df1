//! The source addresses by which the host's routing rules may select a link.

use std::collections::BTreeSet;

use conf::cluster::AddressRange;
use ipnetwork::IpNetwork;

use crate::addresses::ethernet_subnets;
use crate::draft::Draft;

/// Those are the sources in the operator's rules. With several links, Weft has its own for LoadBalancer IPs.
pub(super) fn plan(draft: &Draft<'_>) -> Vec<IpNetwork> {
    let mut sources = draft.host.firewall.rule_sources.clone();

    let links = BTreeSet::from_iter(ethernet_subnets(draft).map(|subnet| &subnet.interface));
    if links.len() > 1 {
        let pools = draft.state.pools().iter().flat_map(|(_, pool)| &pool.addresses);
        sources.extend(pools.flat_map(AddressRange::networks));
    }
    sources
}
