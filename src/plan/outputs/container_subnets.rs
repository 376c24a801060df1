//! The subnets of container networks that the host reaches, as it would on a bridge.
//!
//! Unlike a bridge's, such a subnet may be in use elsewhere. The host then keeps what it had.

use ipnetwork::IpNetwork;
use overlay::config::overlaps;

use crate::compile::container_view::HostView;
use crate::draft::Draft;

pub(super) fn plan(draft: &Draft<'_>) -> Vec<HostView> {
    let all = &draft.ports.subnets;
    let is_unambiguous = |view: &&HostView| {
        let subnet = view.subnet;
        let networks = all.iter().filter(|other| overlaps(other.subnet, subnet)).count();
        let services = draft.compiled.service_tables.ranges();
        let nodes = draft.map.members.values().map(|member| member.underlay);
        let mut machines = nodes.chain(draft.host.addresses.iter().copied());

        networks == 1
            && !services.iter().any(|range| overlaps(*range, subnet))
            && !machines.any(|address| subnet.contains(address))
    };

    let has_members = |view: &&HostView| !view.members.is_empty();
    all.iter().filter(has_members).filter(is_unambiguous).cloned().collect()
}

/// Returns the sources of the host's routing rules that concern such a subnet.
pub(super) fn with_routing_rules(draft: &Draft<'_>) -> Vec<IpNetwork> {
    let has_members = |source: &&IpNetwork| {
        draft.ports.subnets.iter().any(|view| overlaps(view.subnet, **source))
    };
    draft.host.firewall.rule_sources.iter().filter(has_members).copied().collect()
}
