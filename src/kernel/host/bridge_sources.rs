//! SNAT for the programs that bind a container's address on a bridge while Weft has the route.
//!
//! Between two bridges, the host would masquerade their packets. The switch accepts only pod addresses.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use cni::link::Netlink;
use plan::outputs::ruleset::Ip;

use super::container_subnets::chain;

/// An address on a bridge, and what replaces it on one of Weft's interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BridgeSource {
    /// The address on the bridge.
    pub address: IpAddr,
    interface: u32,
    pod_address: IpAddr,
}

/// Lists them for the namespace at `path`, whose pod addresses are `own`. The address of a VPN's device is
/// not among them, because programs bind it so that nothing leaves beside the tunnel.
pub fn find(path: &Path, own: &[IpAddr]) -> Result<Vec<BridgeSource>> {
    let mut netlink = Netlink::open_in(path)?;
    let links = netlink.links()?;
    let addresses = netlink.addresses(None)?;

    let of_weft = Vec::from_iter(addresses.iter().filter(|held| own.contains(&held.address.ip())));
    let is_bridged = |index: u32| {
        links.iter().any(|link| link.index == index && link.kind == "veth")
            && of_weft.iter().all(|pod| pod.index != index)
    };

    let mut sources = Vec::new();
    for held in addresses.iter().filter(|held| is_bridged(held.index)) {
        let address = held.address.ip();
        if matches!(address, IpAddr::V6(address) if address.is_unicast_link_local()) {
            continue;
        }

        for pod in of_weft.iter().filter(|pod| pod.address.is_ipv4() == address.is_ipv4()) {
            let pod_address = pod.address.ip();
            sources.push(BridgeSource { address, interface: pod.index, pod_address });
        }
    }
    Ok(sources)
}

/// Returns the chain, as part of a table's body. It is empty if the container needs none.
pub(super) fn rules<'a>(sources: impl Iterator<Item = &'a BridgeSource>) -> String {
    let mut rules = String::new();
    for BridgeSource { address, interface, pod_address } in sources {
        let ip = Ip::of(*address);
        rules += &format!("oif {interface} {ip} saddr {address} snat {ip} to {pod_address}\n");
    }
    if rules.is_empty() {
        return rules;
    }

    chain("from_bridges", "nat hook postrouting priority 112", &rules)
}
