//! The pools of a network without a `subnet`.
//!
//! `docker network inspect` shows them, and operators build firewall rules from that. Before version 27,
//! Docker requests such a pool again for ever while it overlaps a route of the host, as the pod range does.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Result;
use cni::link::Netlink;
use ipnetwork::{IpNetwork, Ipv4Network};
use share::tasks::run_blocking;

use super::engine::Engine;
use crate::control::SharedControl;

/// The first major version that accepts the pod range.
const ANY_POOL_SINCE: u32 = 27;

/// The dummy address of RFC 7600. A rule for it admits no client.
const DUMMY: IpNetwork = network(Ipv4Addr::new(192, 0, 0, 8), 32);

/// The only pool that earlier versions do not compare with the routes.
const EVERYTHING: IpNetwork = network(Ipv4Addr::UNSPECIFIED, 0);

const fn network(address: Ipv4Addr, prefix: u8) -> IpNetwork {
    IpNetwork::V4(Ipv4Network::new_checked(address, prefix).expect("it is a prefix length"))
}

pub(super) async fn automatic(control: &SharedControl) -> Result<IpNetwork> {
    let pod_range = control.with(|control| control.docker().ipv4_range()).await?;
    let routes = run_blocking(|| Netlink::open()?.routes()).await??;
    let routed = Vec::from_iter(routes.iter().map(|route| route.destination));

    // The network that is being created may be the first to name the Engine's socket.
    let version = async { Engine::of(control).await?.major_version().await }.await;
    let version = version.inspect_err(|why| tracing::debug!("assuming an old Docker: {why:#}"));

    Ok(choose(version.ok(), pod_range, &routed))
}

/// Returns the gateway that marks a pool as Weft's choice: the last address, which nobody declares.
/// Docker keeps a pool after the pod range has changed, and it must not count as a `subnet` then.
pub(super) fn mark(pool: IpNetwork) -> IpAddr {
    match pool {
        IpNetwork::V4(pool) => (pool.network() | !pool.mask()).into(),
        IpNetwork::V6(pool) => (pool.network() | !pool.mask()).into(),
    }
}

fn choose(version: Option<u32>, pod_range: Option<IpNetwork>, routed: &[IpNetwork]) -> IpNetwork {
    let accepts_any = version.is_some_and(|version| version >= ANY_POOL_SINCE);
    let hides_dummy = |route: &IpNetwork| route.prefix() > 0 && route.contains(DUMMY.ip());

    match pod_range {
        Some(range) if accepts_any => range,
        _ if routed.iter().any(hides_dummy) => EVERYTHING,
        _ => DUMMY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_is_the_narrowest_that_docker_accepts() {
        let pods = "10.244.0.0/16".parse().unwrap();
        let plain = [EVERYTHING, pods];
        let with_vpn = [EVERYTHING, pods, "128.0.0.0/1".parse().unwrap()];

        assert_eq!(choose(Some(27), Some(pods), &with_vpn), pods);
        for version in [Some(26), None] {
            assert_eq!(choose(version, Some(pods), &plain), DUMMY);
            assert_eq!(choose(version, Some(pods), &with_vpn), EVERYTHING);
        }
    }
}
