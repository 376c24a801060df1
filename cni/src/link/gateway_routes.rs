//! A container's own routes through a gateway on one of its later interfaces.
//!
//! All packets from that interface's addresses use [its table](super::rules), which would send them past
//! the gateway. The table therefore gets copies of those routes:
//!
//! ```text
//! main   default via 172.22.1.50 dev eth1
//! 4099   default via 10.244.1.1,  0.0.0.0/1 and 128.0.0.0/1 via 172.22.1.50,  10.244.0.0/16 via 10.244.1.1
//! ```

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::pod::own_table;
use super::rules::{Matched, Rule};
use super::{ExistingInterface, LinkError, Netlink, Route};

impl ExistingInterface {
    /// See [`Netlink::copy_gateway_routes`].
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn copy_gateway_routes(&mut self) -> Result<(), LinkError> {
        self.netlink.copy_gateway_routes(self.link.index)
    }
}

impl Netlink {
    /// Makes the copies in the table of an interface match the main table.
    ///
    /// # Errors
    /// Fails if the kernel rejects a request.
    pub fn copy_gateway_routes(&mut self, index: u32) -> Result<(), LinkError> {
        let table = own_table(index);
        let main = self.routes()?;
        let rules = self.rules()?;
        let mut wanted = BTreeSet::from_iter(self.routes_in(table)?);
        wanted.retain(|route| route.index == index);

        let defaults = wanted.iter().filter(|route| route.destination.prefix() == 0);
        let routers = Vec::from_iter(defaults.filter_map(|route| route.gateway));
        wanted.retain(|route| route.gateway.is_none_or(|gateway| routers.contains(&gateway)));

        for router in routers {
            let is_selected = |rule: &Rule| {
                rule.table == table
                    && matches!(rule.matched, Matched::From(own) if own.is_ipv4() == router.is_ipv4())
            };
            let copies = copies(&main, index, router);
            if copies.is_empty() || !rules.iter().any(is_selected) {
                continue;
            }

            let of_cluster = cluster_ranges(&main, &rules, router);
            let is_covered = |range: &IpNetwork| {
                let is_wider = |copy: &Route| copy.destination.prefix() < range.prefix();
                copies.iter().any(|copy| is_wider(copy) && copy.destination.contains(range.ip()))
            };
            let kept = of_cluster.into_iter().filter(is_covered);
            wanted.extend(kept.map(|range| Route::via(range, router, index)));
            wanted.extend(copies);
        }
        self.replace_routes(table, index, &wanted)
    }
}

/// Returns the copies in the family of Weft's `router`. A default route is split, to precede the table's own.
fn copies(main: &[Route], index: u32, router: IpAddr) -> Vec<Route> {
    let mut copies = Vec::new();
    for route in main.iter().filter(|route| route.index == index) {
        let is_other =
            |gateway: &IpAddr| *gateway != router && gateway.is_ipv4() == router.is_ipv4();
        let Some(gateway) = route.gateway.filter(is_other) else { continue };
        let precedes =
            |other: &Route| other.destination == route.destination && other.metric < route.metric;
        if main.iter().any(precedes) {
            continue;
        }

        let parts = match route.destination.prefix() {
            0 => halves(router.is_ipv4()),
            _ => vec![route.destination],
        };
        let copy = |part| Route { onlink: true, ..Route::via(part, gateway, index) };
        copies.extend(parts.into_iter().map(copy));
    }
    copies
}

fn halves(is_ipv4: bool) -> Vec<IpNetwork> {
    let starts: [IpAddr; 2] = match is_ipv4 {
        true => [0, 0x80].map(|first| [first, 0, 0, 0].into()),
        false => [0, 0x8000].map(|first| [first, 0, 0, 0, 0, 0, 0, 0].into()),
    };
    starts.into_iter().flat_map(|start| IpNetwork::new(start, 1)).collect()
}

/// Returns the ranges that Weft routes. Docker's containers have rules for them, and podman's have routes.
fn cluster_ranges(main: &[Route], rules: &BTreeSet<Rule>, router: IpAddr) -> BTreeSet<IpNetwork> {
    let routed = main.iter().filter(|route| route.gateway == Some(router));
    let mut ranges = BTreeSet::from_iter(routed.map(|route| route.destination));

    for rule in rules {
        if let Matched::To(range) = rule.matched {
            ranges.insert(range);
        }
    }
    ranges
}
