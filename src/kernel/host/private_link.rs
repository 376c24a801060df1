//! Detection of a local machine that has the same private address as a node at another site.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};

use anyhow::Result;
use cni::link::Netlink;
use plan::inputs::attributes::PrivateLink;
use plan::inputs::host::Subnet;

/// Maximum number of MAC addresses that a node advertises.
const MACS_MAX: usize = 16;

/// The destination port of the datagram that makes the kernel resolve an address (RFC 863).
const DISCARD: u16 = 9;

/// Describes this host, which is attached to `subnets`.
pub fn read(address: IpAddr, subnets: &[Subnet]) -> Result<PrivateLink> {
    let links = Netlink::open()?.links()?.into_iter();
    let attached = links.filter(|link| subnets.iter().any(|subnet| subnet.interface == link.name));
    Ok(PrivateLink { address, macs: attached.filter_map(|link| link.mac).take(MACS_MAX).collect() })
}

/// Returns the private addresses of the `peers` for which another machine answers on one of `subnets`.
/// The first call only starts to resolve them.
pub fn find_conflicts<'a>(
    peers: impl Iterator<Item = &'a PrivateLink>,
    subnets: &[Subnet],
) -> Result<BTreeSet<IpAddr>> {
    let on_link = Vec::from_iter(peers.filter_map(|peer| {
        let subnet = subnets
            .iter()
            .find(|subnet| subnet.mac.is_some() && subnet.address.contains(peer.address))?;
        Some((peer, subnet.address))
    }));
    if on_link.is_empty() {
        return Ok(BTreeSet::new());
    }
    let neighbors = Netlink::open()?.neighbors()?;
    let mut conflicts = BTreeSet::new();
    for (peer, subnet) in on_link {
        let mac = neighbors.get(&peer.address);
        if mac.is_some_and(|mac| peer.macs.contains(mac)) {
            continue;
        }
        // This also refreshes an outdated entry.
        let socket = UdpSocket::bind((subnet.ip(), 0))?;
        if let Err(error) = socket.send_to(&[], (peer.address, DISCARD)) {
            tracing::debug!("cannot resolve {}: {error}", peer.address);
        }
        // With proxy ARP, as in some clouds, one MAC address answers for every machine.
        let holders = neighbors
            .iter()
            .filter(|(address, other)| subnet.contains(**address) && Some(*other) == mac);
        if holders.count() == 1 {
            conflicts.insert(peer.address);
        }
    }
    Ok(conflicts)
}
