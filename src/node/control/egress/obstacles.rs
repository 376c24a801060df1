//! What keeps this node from carrying the traffic of an egress address. Nodes without an obstacle
//! are preferred as its holder.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use conf::cluster::EgressAddress;
use ipnetwork::IpNetwork;

use super::Egress;
use crate::control::pod_routes::source_for;

/// How long an obstacle must last before it moves an address.
const PATIENCE: Duration = Duration::from_secs(2);

/// It may be intended, on a site whose external hosts are all nearby.
pub(super) const NO_DEFAULT_ROUTE: &str = "has no default route";

impl Egress<'_> {
    /// Advertises the obstacles that have lasted.
    pub(super) fn check_obstacles(&mut self, objects: &[EgressAddress], now: Instant) {
        // After a restart, the BGP sessions may not have begun.
        if self.cx.plan.tunnels.is_in_grace {
            return;
        }
        let (mut since, mut lasting) = (BTreeMap::new(), BTreeMap::new());
        for (address, state) in &self.cx.plan.egress.addresses {
            let object = objects.iter().find(|object| object.name == state.object);
            let Some(obstacle) = object.and_then(|object| self.obstacle(object, *address)) else {
                continue;
            };
            let first = self.state.obstructed_since.get(address).copied().unwrap_or(now);
            since.insert(*address, first);
            lasting.extend((now >= first + PATIENCE).then_some((*address, obstacle)));
        }
        self.state.obstructed_since = since;
        self.cx.attributes.edit(|own| own.egress_obstacles = lasting);
    }

    fn obstacle(&self, object: &EgressAddress, address: IpAddr) -> Option<String> {
        let (links, bgp) = (self.host.links(), &self.cx.config.bgp);
        let around =
            Vec::from_iter(links.shared.iter().filter(|own| own.address.contains(address)));
        if let Some(first) = around.first() {
            if !around.iter().any(|own| links.up.contains(&own.interface)) {
                return Some(format!("has no carrier on {}", first.interface));
            }
        } else if bgp.is_enabled()
            && bgp.kernel_table.is_none()
            && !self.speaker.sessions().iter().any(|session| session.established)
        {
            return Some("has no BGP session".to_owned());
        }
        let mut checked = object.destinations_of(address.is_ipv4()).into_iter();
        let range = checked.find(|range| lacks_route(*range))?;
        Some(if range.prefix() == 0 {
            NO_DEFAULT_ROUTE.to_owned()
        } else {
            format!("has no route to {range}")
        })
    }
}

fn lacks_route(range: IpNetwork) -> bool {
    source_for(range).is_err_and(|error| {
        matches!(error.kind(), ErrorKind::NetworkUnreachable | ErrorKind::HostUnreachable)
    })
}
