//! All nodes. Static peers, flannel nodes and kernels without a daemon do not gossip, so they are added to gossip's map.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use aws_lc_rs::digest::{SHA256, digest};
use conf::NodeConfig;
use ipnetwork::IpNetwork;
use overlay::config::overlaps;
use overlay::node_id::NodeId;
use overlay::subnet::{Claim, Lease, Member, MemberState, Profile, SubnetMap};
use vswitch::mac::Mac;

use crate::inputs::Inputs;
use crate::inputs::flannel::Endpoint;

const STATIC: &str = "static peer";

/// Maximum number of ignored peers that the problem names.
const CONFLICTS_NAMED: usize = 5;

/// The nodes of the network.
#[derive(Debug, Default)]
pub struct Nodes {
    /// All of them. This is the previous plan's `Arc` unless one has changed.
    pub map: Arc<SubnetMap>,
    /// The underlay addresses of those that do not run Weft.
    pub foreign: BTreeSet<IpAddr>,
    /// Those of them that run flannel.
    pub flannel: BTreeSet<IpAddr>,
    /// Why other foreign peers are left out.
    pub(crate) problem: Option<String>,
}

impl Nodes {
    /// An absent Weft node is replaced if it has returned to flannel.
    pub(crate) fn merge<'a>(
        inputs: &Inputs<'_>,
        restored: impl Iterator<Item = &'a Member>,
        previous: &Self,
    ) -> Self {
        let is_unlisted = |member: &&Member| !inputs.gossip.members.contains_key(&member.id);
        let restored = Vec::from_iter(restored.filter(is_unlisted));
        let (peers, conflicts) = usable_peers(inputs);
        let problem = (!conflicts.is_empty()).then(|| conflicts.join("; "));
        if peers.is_empty() && restored.is_empty() {
            return Self { map: Arc::clone(inputs.gossip), problem, ..Self::default() };
        }

        let foreign = BTreeSet::from_iter(peers.iter().map(|peer| peer.address.ip()));
        let unmigrated = inputs.flannel.iter().filter(|node| node.weft.is_none());
        let flannel = &unmigrated.map(|node| node.address.ip()).collect() & &foreign;

        let mut map = SubnetMap::clone(inputs.gossip);
        map.members.extend(restored.into_iter().map(|member| (member.id, member.clone())));
        map.members.retain(|_, member| !foreign.contains(&member.underlay));
        let members = peers.into_iter().map(|peer| member(inputs, peer));
        map.members.extend(members.map(|member| (member.id, member)));
        let map = if map == *previous.map { Arc::clone(&previous.map) } else { Arc::new(map) };

        Self { map, foreign, flannel, problem }
    }
}

fn static_peers(config: &NodeConfig) -> impl Iterator<Item = Endpoint> {
    let mut peers = BTreeMap::new();
    for peer in &config.peers.vxlan {
        let address = SocketAddr::new(peer.address, peer.port.unwrap_or(config.overlay.vxlan_port));
        let new = || Endpoint::new(&peer.address.to_string(), address, peer.mac, Vec::new());
        peers.entry(peer.address).or_insert_with(new).subnets.push(peer.subnet);
    }
    peers.into_values()
}

/// Returns the peers, and why others are ignored. A live Weft node takes precedence over one with
/// the same address or subnet, and so does an earlier peer with the same address or MAC address.
fn usable_peers(inputs: &Inputs<'_>) -> (Vec<Endpoint>, Vec<String>) {
    let Inputs { gossip, flannel, .. } = *inputs;
    if flannel.is_empty() && inputs.config.peers.vxlan.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let live = || gossip.members.values().filter(|member| member.state.is_active());
    // Weft nodes have flannel's annotations too.
    let names: HashSet<_> =
        live().map(|member| &*member.name).chain([&*inputs.identity.name]).collect();
    // One whose daemon is down has no tunnel, and its host is reached beside that.
    let members: HashSet<_> = gossip.members.values().map(|member| &*member.name).collect();
    let is_down = |peer: &Endpoint| peer.weft.is_some() && members.contains(&*peer.name);
    let flannel =
        flannel.iter().filter(|peer| !names.contains(&*peer.name) && !is_down(peer)).cloned();
    let all = static_peers(inputs.config).map(|peer| (STATIC, peer));
    let mut addresses: HashMap<_, _> =
        live().map(|member| (member.underlay, member.name.clone())).collect();
    let subnets: HashMap<_, _> =
        live().flat_map(|member| member.routes().map(|net| (net, &member.name))).collect();
    let mut macs: HashMap<_, _> =
        live().map(|member| (member.vtep_mac, member.name.clone())).collect();
    let encrypts = inputs.encrypts();
    let mut peers = Vec::new();
    let mut conflicts = Vec::new();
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
        } else if inputs.underlay_address().is_some_and(|own| own.is_ipv4() != address.is_ipv4()) {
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
            conflicts.push(format!("the {kind} {} is unreachable, because {conflict}", peer.name));
        }
    }
    (peers, conflicts)
}

fn member(inputs: &Inputs<'_>, peer: Endpoint) -> Member {
    let hash = digest(&SHA256, peer.address.ip().to_string().as_bytes());
    let id = NodeId(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"));
    let mtu = inputs.host.underlay.as_ref().map_or(u16::MAX, |underlay| underlay.mtu);
    peer.into_member(id, inputs.config, mtu, inputs.run.started)
}

impl Endpoint {
    pub(crate) fn new(name: &str, address: SocketAddr, mac: Mac, subnets: Vec<IpNetwork>) -> Self {
        let name = name.to_owned();
        Self { name, address, mac, subnets, weft: None, chosen: None, is_overwritten: false }
    }

    /// Returns the endpoint as a live node that does not run Weft.
    pub(crate) fn into_member(
        self,
        id: NodeId,
        config: &NodeConfig,
        underlay_mtu: u16,
        since: Instant,
    ) -> Member {
        let Self { name, address, mac, subnets, .. } = self;
        let profile = Profile {
            id,
            name,
            underlay: address.ip(),
            vxlan_port: address.port(),
            gossip_port: config.overlay.gossip_port,
            vtep_mac: mac,
            underlay_mtu,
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
            since,
            shadowed: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Subject;
    use crate::testing::Node;

    #[test]
    fn a_live_node_takes_precedence_over_a_static_peer() {
        let settings = "lease.reserved = ['10.244.8.0/23']\n\
                        peers.vxlan = ['10.244.8.0/24 via 192.0.2.2 mac 02:00:00:00:00:08', \
                        '10.244.9.0/24 via 192.0.2.9 mac 02:00:00:00:00:09']";
        let mut node = Node::new(settings).with_peer(2, "weft/0.1.3");
        let plan = node.plan();

        let names = BTreeSet::from_iter(plan.nodes.map.members.values().map(|node| &*node.name));
        assert_eq!(names, ["192.0.2.9", "n1", "n2"].into());
        assert!(plan.problems.contains_key(&Subject::ForeignPeers));
    }
}
