//! What is attached to the node's switch.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use vswitch::observe::Observer;
use vswitch::port::PortIx;
use vswitch::service::Protocol;
use vswitch::tables::{Guest, NextHop};

use crate::compile::Pod;
use crate::compile::container_view::HostView;
use crate::compile::egress::Attached;
use crate::compile::successors::NamedPod;

/// The local ports.
#[derive(Debug, Clone, Default)]
pub struct Ports {
    /// The pods and guests that have a port.
    pub pods: Vec<Pod>,
    /// All allocations, including those without a port.
    pub allocations: Vec<Attached>,
    /// The addresses of the containers that their runtime has yet to identify.
    pub unidentified: BTreeSet<IpAddr>,
    /// The identified containers of podman and Docker, by address.
    pub containers: BTreeMap<IpAddr, Container>,
    /// The pods that the Kubernetes API server may know.
    pub named: Vec<NamedPod>,
    /// The pods' routes to another node that lead past the switch.
    pub bypasses: Vec<Bypass>,
    /// The pods that other machines may connect to directly, unless that is all of them.
    pub routable: Option<Vec<IpAddr>>,
    /// The subnets of the containers' networks, except those that overlap a route of the host.
    pub subnets: Vec<HostView>,
    /// Those of the networks whose containers have stopped.
    pub idle_subnets: BTreeSet<IpNetwork>,
    /// The addresses of the containers whose networks are all internal.
    pub confined: BTreeSet<IpAddr>,
    /// The published ports that the host's rules for its own ports have to protect.
    pub proxied: Vec<ProxiedPort>,
    /// The host end of each pod that the eBPF programs may forward for.
    pub veths: BTreeMap<PortIx, u32>,
    /// The pods with a bandwidth limit, which only the switch applies.
    pub rate_limited: BTreeSet<PortIx>,
    /// The containers that route through another one.
    pub next_hops: Vec<NextHop>,
    /// The virtual machines.
    pub guests: Vec<GuestPort>,
    /// The port to the linked clusters, on a gateway.
    pub link: Option<LinkPort>,
    /// Whether any L2 segment has a member here.
    pub has_segments: bool,
    /// The running captures and traces.
    pub observers: Vec<Arc<Observer>>,
}

/// A container at one of its addresses.
#[derive(Debug, Clone)]
pub struct Container {
    /// The runtime's ID, which a restart keeps.
    pub id: String,
    /// The nodes that have confirmed that they know no other pod at the address.
    pub informed: BTreeSet<NodeId>,
}

/// A published port for which a bridge would have no accept rule in `FORWARD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProxiedPort {
    /// The family of the clients.
    pub is_ipv4: bool,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number on the host.
    pub number: u16,
    /// Whether the bridge would forward it if that chain's policy allows, as podman's does. Otherwise a
    /// proxy serves it, or nothing.
    pub is_forwarded: bool,
}

/// A pod's route that leads past the switch.
#[derive(Debug, Clone)]
pub struct Bypass {
    /// The pod's namespace and name.
    pub pod: String,
    /// The owner of the destination.
    pub owner: String,
    /// The address of the pod's other interface.
    pub source: IpAddr,
}

impl Ports {
    /// Returns the first address of the guest behind each routed prefix.
    pub(crate) fn prefix_guests(&self) -> BTreeMap<IpNetwork, IpAddr> {
        let mut all = BTreeMap::new();
        for guest in self.guests.iter().filter(|guest| !guest.prefixes.is_empty()) {
            let pod = self.pods.iter().find(|pod| pod.port == guest.port);
            let Some(address) = pod.and_then(|pod| pod.addresses.first()) else { continue };
            all.extend(guest.prefixes.iter().map(|prefix| (*prefix, *address)));
        }
        all
    }
}

/// A virtual machine on the routed network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestPort {
    /// Its port.
    pub port: PortIx,
    /// What DHCP offers it.
    pub settings: Guest,
    /// The prefixes that are routed to it.
    pub prefixes: Vec<IpNetwork>,
}

/// A gateway's port to the linked clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkPort {
    /// Its number.
    pub port: PortIx,
    /// The least MTU of the links.
    pub mtu: u16,
}
