//! Static peers and flannel nodes. They do not gossip, so they are added to gossip's map.

mod problems;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use aws_lc_rs::digest::{SHA256, digest};
use conf::Settings;
use overlay::config::overlaps;
use overlay::node_id::NodeId;
use overlay::subnet::{Claim, Lease, Member, MemberState, Profile, SubnetMap};

use super::cluster::ClusterView;
use super::context::Context;
use super::diagnostics::Subject;
use super::host::HostNetwork;
use super::node::NodeState;
use plan::inputs::flannel::Endpoint;

const STATIC: &str = "static peer";

/// Maximum number of ignored peers that the problem names.
const CONFLICTS_NAMED: usize = 5;

/// Maximum number of gossip seeds that are taken from flannel's annotations.
const SEEDS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ForeignPeers {
    /// The map without them.
    pub(super) gossip: Arc<SubnetMap>,
    flannel: Vec<Endpoint>,
    /// The flannel nodes that were known when the migration ended.
    former: Vec<Endpoint>,
    /// The last flannel node whose SNAT address a policy has denied, and when.
    denied: Option<(String, Instant)>,
    /// The address that flannel has used on this node. It outlasts the Node object.
    own_choice: Option<IpAddr>,
    /// The underlay addresses of those that are in use.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Those of them that run flannel.
    pub(super) flannel_addresses: BTreeSet<IpAddr>,
}

fn static_peers(config: &Settings) -> impl Iterator<Item = Endpoint> {
    let mut peers = BTreeMap::new();
    for peer in &config.peers.vxlan {
        let address = SocketAddr::new(peer.address, peer.port.unwrap_or(config.overlay.vxlan_port));
        let new = || Endpoint {
            name: peer.address.to_string(),
            address,
            mac: peer.mac,
            subnets: Vec::new(),
            weft: None,
            chosen: None,
            is_overwritten: false,
        };
        peers.entry(peer.address).or_insert_with(new).subnets.push(peer.subnet);
    }
    peers.into_values()
}

/// The foreign peers, with the parts that decide which of them are usable.
pub(crate) struct Foreign<'a> {
    pub(super) foreign: &'a mut ForeignPeers,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) host: &'a HostNetwork,
    pub(super) started: &'a Instant,
}

impl Foreign<'_> {
    /// Replaces the nodes that have flannel's annotations.
    pub(crate) fn set_flannel_nodes(&mut self, nodes: Vec<Endpoint>) {
        if let Some(own) = nodes.iter().find(|node| node.name == self.cx.identity.name) {
            self.foreign.own_choice = own.chosen;
        }
        self.foreign.flannel = nodes;
        self.cx.dirty.map = true;
    }

    /// Returns the other nodes that have moved from flannel. The usual seeds may all still run it.
    pub(crate) fn migrated_nodes(&self) -> Vec<IpAddr> {
        let others = self.foreign.flannel.iter().filter(|node| node.name != self.cx.identity.name);
        others
            .filter(|node| node.weft.is_some())
            .take(SEEDS_MAX)
            .map(|node| node.address.ip())
            .collect()
    }

    /// Returns the address that this node's Node object prescribes, by its label or through flannel.
    pub(crate) fn prescribed_address(&self) -> Option<IpAddr> {
        let name = &self.cx.identity.name;
        let labelled =
            self.cluster.shared().read().node(name).and_then(|node| node.labelled_address());
        labelled.or_else(|| {
            let chosen = self.foreign.own_choice?;
            // Another address in one of the host's subnets is its former one, and not a NAT gateway's.
            let subnet = self.host.subnets().iter().find(|subnet| subnet.address.contains(chosen));
            let successor = subnet.filter(|_| !self.host.addresses().contains(&chosen));
            Some(successor.map_or(chosen, |subnet| subnet.address.ip()))
        })
    }

    /// Sets the flannel nodes of the last run with `--flannel`, in a run without it.
    pub(crate) fn set_former_flannel_nodes(&mut self, nodes: Vec<Endpoint>) {
        self.foreign.former = nodes;
    }

    /// Returns gossip's map with the foreign peers, and reports those that it has to leave out. An
    /// absent Weft node is replaced if it has returned to flannel.
    pub(super) fn map_with_foreign_peers(&mut self) -> Arc<SubnetMap> {
        let (peers, conflicts) = self.usable_peers();
        let problem = (!conflicts.is_empty()).then(|| conflicts.join("; "));
        self.cx.diagnostics.set_problem(Subject::ForeignPeers, problem);
        self.foreign.addresses = peers.iter().map(|peer| peer.address.ip()).collect();
        let of_flannel = self.foreign.flannel.iter().filter(|node| node.weft.is_none());
        let of_flannel = BTreeSet::from_iter(of_flannel.map(|node| node.address.ip()));
        self.foreign.flannel_addresses = &of_flannel & &self.foreign.addresses;
        let gossip = &self.foreign.gossip;
        if peers.is_empty() {
            return Arc::clone(gossip);
        }
        let mut map = SubnetMap::clone(gossip);
        map.members.retain(|_, member| !self.foreign.addresses.contains(&member.underlay));
        map.members.extend(
            peers.into_iter().map(|peer| self.member(peer)).map(|member| (member.id, member)),
        );
        Arc::new(map)
    }

    /// Returns the peers, and why others are ignored. A live Weft node takes precedence over one with
    /// the same address or subnet, and so does an earlier peer with the same address or MAC address.
    fn usable_peers(&self) -> (Vec<Endpoint>, Vec<String>) {
        let ForeignPeers { gossip, flannel, .. } = &self.foreign;
        if flannel.is_empty() && self.cx.config.peers.vxlan.is_empty() {
            return (Vec::new(), Vec::new());
        }
        let live = || gossip.members.values().filter(|member| member.state.is_active());
        // Weft nodes have flannel's annotations too.
        let names: HashSet<_> =
            live().map(|member| &*member.name).chain([&*self.cx.identity.name]).collect();
        // One whose daemon is down has no tunnel, and its host is reached beside that.
        let members: HashSet<_> = gossip.members.values().map(|member| &*member.name).collect();
        let is_down = |peer: &Endpoint| peer.weft.is_some() && members.contains(&*peer.name);
        let flannel =
            flannel.iter().filter(|peer| !names.contains(&*peer.name) && !is_down(peer)).cloned();
        let all = static_peers(&self.cx.config).map(|peer| (STATIC, peer));
        let mut addresses: HashMap<_, _> =
            live().map(|member| (member.underlay, member.name.clone())).collect();
        let subnets: HashMap<_, _> =
            live().flat_map(|member| member.routes().map(|net| (net, &member.name))).collect();
        let mut macs: HashMap<_, _> =
            live().map(|member| (member.vtep_mac, member.name.clone())).collect();
        let encrypts = self.node.links().is_some();
        let (mut peers, mut conflicts) = (Vec::new(), Vec::new());
        for (kind, peer) in all.chain(flannel.map(|peer| ("flannel node", peer))) {
            let address = peer.address.ip();
            let by_subnet = peer.subnets.iter().find_map(|net| {
                // Kubernetes gives all nodes subnets of one size.
                let overlapping = || subnets.iter().find(|(other, _)| overlaps(**other, *net));
                let is_static = kind == STATIC;
                let holder = subnets.get(net).or_else(|| Some(is_static.then(overlapping)??.1));
                Some((holder?, net))
            });
            let conflict = if let Some(other) = addresses.get(&address) {
                format!("the node {other} has its address {address}")
            } else if let Some((other, subnet)) = by_subnet {
                format!("the node {other} holds its subnet {subnet}")
            } else if let Some(other) = macs.get(&peer.mac) {
                format!("the node {other} has its MAC address {}", peer.mac)
            } else if self
                .node
                .underlay_address()
                .is_some_and(|own| own.is_ipv4() != address.is_ipv4())
            {
                "the underlay has another address family".to_owned()
            } else if encrypts && peer.weft.is_some_and(|mark| mark.encrypts) {
                "it runs Weft with encryption, and does not answer gossip".to_owned()
            } else {
                addresses.insert(address, peer.name.clone());
                macs.insert(peer.mac, peer.name.clone());
                peers.push(peer);
                continue;
            };
            if conflicts.len() < CONFLICTS_NAMED {
                conflicts
                    .push(format!("the {kind} {} is unreachable, because {conflict}", peer.name));
            }
        }
        (peers, conflicts)
    }

    fn member(&self, Endpoint { name, address, mac, subnets, .. }: Endpoint) -> Member {
        let hash = digest(&SHA256, address.ip().to_string().as_bytes());
        let profile = Profile {
            id: NodeId(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")),
            name,
            underlay: address.ip(),
            vxlan_port: address.port(),
            gossip_port: self.cx.config.overlay.gossip_port,
            vtep_mac: mac,
            underlay_mtu: self.node.underlay().map_or(u16::MAX, |underlay| underlay.mtu),
            software: String::new(),
            origin: None,
            keys: Vec::new(),
            asked: Vec::new(),
            grants: BTreeMap::new(),
            version: 0,
        };
        let lease =
            |prefix| Lease { prefix, claim: Claim::Held, epoch: 0, fixed: true, contested: false };
        Member {
            profile: Arc::new(profile),
            leases: subnets.into_iter().map(lease).collect(),
            exceptions: Vec::new(),
            state: MemberState::Alive,
            since: *self.started,
            shadowed: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_live_node_takes_precedence_over_a_static_peer() {
        let settings = "lease.reserved = ['10.244.8.0/23']\n\
                        peers.vxlan = ['10.244.8.0/24 via 192.0.2.2 mac 02:00:00:00:00:08', \
                        '10.244.9.0/24 via 192.0.2.9 mac 02:00:00:00:00:09']";
        let Parts { cx, node, cluster, .. } = &mut Parts::new(settings).with_peer("weft/0.1.1");
        let started = &Instant::now();
        let host = &HostNetwork::new(cx, *started);
        let foreign = &mut ForeignPeers {
            gossip: Arc::new(SubnetMap::clone(node.map())),
            ..ForeignPeers::default()
        };
        let map = Foreign { foreign, cx, node, cluster, host, started }.map_with_foreign_peers();
        let names = BTreeSet::from_iter(map.members.values().map(|member| &*member.name));
        assert_eq!(names, ["192.0.2.9", "n2"].into());
        assert!(cx.diagnostics.is_open(Subject::ForeignPeers));
    }
}
