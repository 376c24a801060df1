//! The routes that `podman network create` sets with `--route` and `--opt metric`.

use std::net::IpAddr;
use std::num::NonZeroU32;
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

    if !routes.is_empty() {
        netlink.copy_gateway_routes(index)?;
    }
    Ok(())
}

/// Returns the metric that a network gives its default route.
pub(super) fn metric(network: &Value) -> Result<Option<NonZeroU32>> {
    let given = network["options"]["metric"].as_str();
    given.map(str::parse).transpose().context("the option `metric` must be a positive number")
}

/// Orders a container's default routes by their metrics, if one of its networks has that option. `result`
/// is that of the new interface.
pub(super) fn rank_default(
    netns: &Path,
    interface: &str,
    network: &Value,
    result: &Value,
) -> Result<()> {
    if network["internal"] == true {
        return Ok(());
    }

    let metric = metric(network)?;
    let mut netlink = Netlink::open_in(netns)?;
    let index = netlink.link(interface)?.index;
    for ip in result["ips"].as_array().into_iter().flatten() {
        netlink.rank_default_route(index, IpAddr::deserialize(&ip["gateway"])?, metric, METRIC)?;
    }
    Ok(())
}
