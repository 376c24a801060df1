//! What a host must know about the subnets of its containers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use conf::cluster::ClusterState;
use ipam::Ipam;
use ipnetwork::IpNetwork;

use super::members::{Local, networks};
use crate::inputs::membership::{gateway_of, subnets_of};

/// A network with a subnet and a container on this host, which is then its gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostView {
    /// The network's subnet.
    pub subnet: IpNetwork,
    /// The address that stands for the host there.
    pub gateway: Option<IpAddr>,
    /// The real address behind each member's address in it, on all nodes.
    pub members: BTreeMap<IpAddr, IpAddr>,
    /// Likewise for only those that programs have added, in all subnets of its network and family.
    pub added: BTreeMap<IpAddr, IpAddr>,
    /// The address in it of each local member, by its real address.
    pub local: BTreeMap<IpAddr, IpAddr>,
}

/// Returns the subnets of the local containers' networks.
pub fn of_host(ipam: &Ipam, state: &ClusterState) -> Vec<HostView> {
    let mut local = Local::all(ipam);
    local.retain(|interface| !interface.own.subnets.is_empty());
    if local.is_empty() {
        return Vec::new();
    }

    let networks = networks(&local, state, &[]);
    let mut views = BTreeMap::new();
    for interface in &local {
        let Some(members) = networks.get(&interface.own.network) else { continue };
        for subnet in interface.subnets() {
            let view = views.entry((&interface.own.network, subnet)).or_insert_with(|| {
                let mut added = members.added.clone();
                added.retain(|address, _| {
                    address.is_ipv4() == subnet.is_ipv4() && !members.fixed.contains_key(address)
                });

                let mut all = added.clone();
                all.extend(&members.fixed);
                all.retain(|fixed, _| subnet.contains(*fixed));
                let mut gateways = subnets_of(&interface.own).filter_map(gateway_of);
                let gateway = gateways.find(|gateway| subnet.contains(*gateway));
                HostView { subnet, gateway, members: all, added, local: BTreeMap::new() }
            });

            let own = interface.paired(interface.own.fixed.clone()).into_iter();
            let inside = own.filter(|(fixed, real)| view.members.get(fixed) == Some(real));
            let inside = Vec::from_iter(inside.map(|(fixed, real)| (real, fixed)));
            view.local.extend(inside);
        }
    }
    views.into_values().collect()
}
