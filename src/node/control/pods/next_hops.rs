//! Containers that route through another container of their network, such as a VPN client.
//!
//! The switch answers no ARP request for an address in a network's subnet, so such a route carries
//! nothing until the poll of the interface has found it and pinned its gateway.

use std::net::IpAddr;

use cni::link::{ExistingInterface, LinkError};
use ipam::{Allocation, Attachment};
use plan::inputs::membership;
use vswitch::mac::Mac;
use vswitch::port::PortIx;
use vswitch::tables::NextHop;

use super::LocalPods;
use super::advertise::KnownPods;

/// Maximum number of gateways of one interface.
const NEXT_HOPS_MAX: usize = 8;

/// Sets the neighbor entries of the gateways in a container's routes. Returns those that are containers,
/// including the `known` ones, which may have stopped.
pub(super) fn pin(
    interface: &mut ExistingInterface,
    held: &Allocation,
    pods: &KnownPods,
    known: &[IpAddr],
) -> Result<Vec<IpAddr>, LinkError> {
    let Some(own) = membership::of_interface(held) else { return Ok(Vec::new()) };
    let is_in_network = |hop: &IpAddr| {
        known.contains(hop)
            || pods.has_address(*hop)
            || own.subnets.iter().any(|subnet| subnet.contains(*hop))
    };

    let mut containers = Vec::new();
    for hop in interface.next_hops()?.into_iter().filter(is_in_network).take(NEXT_HOPS_MAX) {
        let is_host =
            membership::subnets_of(&own).any(|subnet| membership::gateway_of(subnet) == Some(hop));
        if is_host {
            interface.pin_next_hop(hop, Mac::ROUTER.0)?;
        } else {
            interface.pin_next_hop(hop, NextHop::mac_of(hop).0)?;
            containers.push(hop);
        }
    }

    if !containers.is_empty() {
        interface.copy_gateway_routes()?;
    }
    Ok(containers)
}

impl LocalPods {
    /// Returns the gateways that are on this node.
    pub(in crate::control) fn next_hops(&self) -> Vec<NextHop> {
        let mut all = Vec::new();
        for (attachment, client) in &self.attached {
            all.extend(client.next_hops.iter().filter_map(|address| {
                let gateway = self.port_of_neighbor(attachment, *address)?;
                Some(NextHop { client: client.port, address: *address, gateway })
            }));
        }
        all
    }

    /// Describes a container with a gateway that this node lacks.
    pub(in crate::control) fn next_hop_problem(&self) -> Option<String> {
        self.attached.iter().find_map(|(attachment, client)| {
            let mut hops = client.next_hops.iter();
            let missing = hops.find(|hop| self.port_of_neighbor(attachment, **hop).is_none())?;
            Some(format!(
                "the container {} has {missing} as a gateway, but no container of its network on this \
                 host has that address. Run both on one host",
                self.name_of(attachment)?
            ))
        })
    }

    /// Finds the local container that has `address` in the network of `attachment`.
    fn port_of_neighbor(&self, attachment: &Attachment, address: IpAddr) -> Option<PortIx> {
        let network = membership::network_of(self.ipam.get(attachment)?)?;
        let has_address = |held: &&Allocation| {
            held.addresses().any(|real| real == address)
                || membership::of_interface(held).is_some_and(|own| own.fixed.contains(&address))
                || membership::added_to(held).contains(&address)
        };

        let members = self.ipam.iter().filter(|held| membership::network_of(held) == Some(network));
        let mut others = members.filter(|held| held.attachment != *attachment);
        let neighbor = others.find(has_address)?;
        Some(self.attached.get(&neighbor.attachment)?.port)
    }
}
