//! The subnets of container networks that the host reaches, as it would on a bridge.
//!
//! Unlike a bridge's, such a subnet may be in use elsewhere. The host then keeps what it had.

use std::collections::BTreeMap;

use overlay::config::overlaps;

use crate::compile::container_view::HostView;
use crate::draft::Draft;

pub(super) fn plan(draft: &Draft<'_>) -> Vec<HostView> {
    let mut all = draft.ports.subnets.clone();
    all.retain(|view| !view.members.is_empty());
    let in_use = || draft.ports.subnets.iter().map(|view| view.subnet);

    // The host refuses the packets for these.
    let idle =
        draft.ports.idle_subnets.iter().filter(|idle| !in_use().any(|it| overlaps(it, **idle)));
    let idle = Vec::from_iter(idle.copied());
    all.extend(idle.iter().map(|subnet| HostView {
        subnet: *subnet,
        gateway: None,
        members: BTreeMap::new(),
        added: BTreeMap::new(),
        local: BTreeMap::new(),
    }));

    let is_unambiguous = |view: &&HostView| {
        let subnet = view.subnet;
        let networks =
            in_use().chain(idle.clone()).filter(|other| overlaps(*other, subnet)).count();
        let services = draft.compiled.service_tables.ranges();
        let nodes = draft.map.members.values().map(|member| member.underlay);
        let mut machines = nodes.chain(draft.host.addresses.iter().copied());

        networks == 1
            && !services.iter().any(|range| overlaps(*range, subnet))
            && !machines.any(|address| subnet.contains(address))
    };

    all.iter().filter(is_unambiguous).cloned().collect()
}
