//! The static routes of `podman network create --route`.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use cni::link::{Netlink, Route};
use ipnetwork::IpNetwork;
use serde::Deserialize;
use serde_json::Value;

/// netavark's metric for a route without one.
const METRIC: u32 = 100;

#[derive(Debug, Deserialize)]
pub(super) struct StaticRoute {
    destination: IpNetwork,
    gateway: IpAddr,
    metric: Option<u32>,
}

/// Returns the routes of a network. A default route is an error, because Weft's own would precede it.
pub(super) fn of(network: &Value) -> Result<Vec<StaticRoute>> {
    let routes = Option::<Vec<StaticRoute>>::deserialize(&network["routes"]);
    let routes = routes.context("invalid --route")?.unwrap_or_default();

    ensure!(
        routes.iter().all(|route| route.destination.prefix() > 0),
        "Weft does not support a default route in --route: give its two halves, as in 0.0.0.0/1 and 128.0.0.0/1"
    );
    Ok(routes)
}

/// Adds them to a container's interface.
pub(super) fn add(netns: &Path, interface: &str, routes: &[StaticRoute]) -> Result<()> {
    let mut netlink = Netlink::open_in(netns)?;
    let index = netlink.link(interface)?.index;

    for StaticRoute { destination, gateway, metric } in routes {
        // The gateway is a member too.
        if netlink.is_local(*gateway)? {
            continue;
        }

        let route = Route::via(*destination, *gateway, index);
        netlink.set_route(&Route { onlink: true, metric: metric.unwrap_or(METRIC), ..route })?;
    }
    Ok(())
}
