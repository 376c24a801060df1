//! The attributes that nodes share through the replicated table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clusterset::gateway::LinkState;
use clusterset::link::LinkId;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::{Member, SubnetMap};
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

/// What a node advertises besides its record. Readers ignore unknown fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attributes {
    /// The L2 segments in which it has members.
    pub segments: BTreeSet<String>,
    /// The port that carries them.
    pub segment_port: u16,
    /// The prefixes that are routed to its ports.
    pub prefixes: Vec<IpNetwork>,
    /// The address of the guest whose policies apply to each of them. Release 0.1.3 does not say.
    pub prefix_guests: BTreeMap<IpNetwork, IpAddr>,
    /// The digest of the applied objects that it has stored.
    pub objects: u64,
    /// The digest of its manifest files.
    pub manifests: u64,
    /// Why the pod at each of these addresses fails its readiness probe.
    pub unready: BTreeMap<IpAddr, String>,
    /// Its WireGuard public key in Base64, if it encrypts.
    pub tunnel_key: String,
    /// The host's addresses besides the one in its record.
    pub addresses: BTreeSet<IpAddr>,
    /// Those of them that serve NodePorts.
    pub node_port_addresses: BTreeSet<IpAddr>,
    /// Those of them that pods must reach through the tunnel, so that policies see the real client of a
    /// NodePort or a host port. Release 0.1.3 does not say, and does not follow it.
    pub guarded_addresses: Option<BTreeSet<IpAddr>>,
    /// The ranges that the host accepts as a whole, if it requires encryption.
    pub local_ranges: BTreeSet<IpNetwork>,
    /// The MAC addresses that answer for the host on its networks.
    pub macs: BTreeSet<Mac>,
    /// The host ports on all its addresses.
    pub host_ports: Vec<HostPortRange>,
    /// Its place on its own network, if it is behind NAT.
    pub private_link: Option<PrivateLink>,
    /// The public address of its NAT router, if it has an alias.
    pub site: Option<IpAddr>,
    /// Since when it has had its private address there, in Unix seconds.
    pub settled_s: Option<u64>,
    /// A UDP port at that address to which peers should send, to find out whether all ports lead to it.
    pub site_port: Option<u16>,
    /// The TCP ports that pods use at that address, which peers should check for another machine.
    pub used_site_ports: BTreeSet<u16>,
    /// Whether its host keeps refusing pods at that address, as it would if they meant another machine.
    pub refuses_at_site: bool,
    /// Whether its host ignores the pings that look for another machine at its private addresses.
    pub ignores_probes: bool,
    /// Some of the live nodes to which its data path is down.
    pub unreachable: BTreeSet<NodeId>,
    /// Whether it is down to all of them.
    pub is_isolated: bool,
    /// Some of the nodes without a daemon whose kernels answer its probes. Only a few nodes list them.
    pub unattended: BTreeSet<NodeId>,
    /// Its addresses in the subnets on which it announces addresses.
    pub pool_subnets: Vec<IpNetwork>,
    /// The interfaces that announcements name, and that it lacks or that are down.
    pub missing_interfaces: BTreeSet<String>,
    /// Some of the LoadBalancer IPs that it announces although another node ranks first.
    pub kept: BTreeSet<IpAddr>,
    /// The digest of its LoadBalancer pools.
    pub pools: u64,
    /// The ranges from which it gives Services their cluster IPs and NodePorts, in words.
    pub service_ranges: String,
    /// The namespaces whose policies it only audits, or `*` for all.
    pub audited: Option<BTreeSet<String>>,
    /// The egress addresses that it holds, each with the term of its claim.
    pub egress: BTreeMap<IpAddr, u32>,
    /// Why it could not carry the traffic of some, as in `has no BGP session`.
    pub egress_obstacles: BTreeMap<IpAddr, String>,
    /// Whether it cannot hold any, because its nftables table does not load.
    pub lacks_nftables: bool,
    /// The state of the links of which it is a gateway.
    pub links: BTreeMap<LinkId, LinkState>,
    /// Whether its daemon is being replaced, so that ARP requests go unanswered for a moment.
    pub is_handing_over: bool,
}

impl Attributes {
    /// Whether `address` is one of the [`Self::guarded_addresses`].
    pub(crate) fn guards(&self, address: IpAddr) -> bool {
        self.guarded_addresses.as_ref().is_some_and(|guarded| guarded.contains(&address))
    }
}

/// The attributes of all nodes.
#[derive(Debug, Clone, Default)]
pub struct Advertised {
    /// This node's.
    pub own: Attributes,
    /// Those that gossip has received.
    pub others: BTreeMap<NodeId, Attributes>,
}

impl Advertised {
    /// Returns the attributes of any node. `own` is this one.
    pub fn of(&self, id: NodeId, own: NodeId) -> Option<&Attributes> {
        if id == own { Some(&self.own) } else { self.others.get(&id) }
    }

    /// Iterates over the reachable peers that have attributes.
    pub fn peers<'a>(
        &'a self,
        map: &'a SubnetMap,
        own: NodeId,
    ) -> impl Iterator<Item = (&'a Member, &'a Attributes)> + use<'a> {
        let has_any = !self.others.is_empty();
        let peers = has_any.then(|| map.reachable(own)).into_iter().flatten();
        peers.filter_map(|member| Some((member, self.others.get(&member.id)?)))
    }
}

/// The private address of a node behind NAT.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateLink {
    /// The address.
    pub address: IpAddr,
    /// The MAC addresses that may answer for it.
    pub macs: BTreeSet<[u8; 6]>,
}

/// Consecutive host ports: their address, IP protocol number, first port and last port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPortRange(pub IpAddr, pub u8, pub u16, pub u16);

impl HostPortRange {
    /// Merges single ports, each with its address and protocol.
    pub(crate) fn merge(ports: BTreeSet<(IpAddr, u8, u16)>) -> Vec<Self> {
        let mut ranges = Vec::<Self>::new();
        for (address, protocol, port) in ports {
            match ranges.last_mut() {
                Some(Self(at, of, _, last))
                    if (*at, *of) == (address, protocol) && port - *last == 1 =>
                {
                    *last = port;
                }
                Some(_) | None => ranges.push(Self(address, protocol, port, port)),
            }
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_ports_of_one_address_and_protocol_merge() {
        let [one, two] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let ports = [(one, 6, 80), (one, 6, 81), (one, 6, 83), (one, 17, 84), (two, 17, 53)];
        let expected = [
            HostPortRange(one, 6, 80, 81),
            HostPortRange(one, 6, 83, 83),
            HostPortRange(one, 17, 84, 84),
            HostPortRange(two, 17, 53, 53),
        ];
        assert_eq!(HostPortRange::merge(ports.into()), expected);
    }
}
