//! Static peers and flannel nodes. They do not gossip, so they are added to gossip's map.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use conf::Settings;
use overlay::node_id::NodeId;
use overlay::subnet::{Claim, Lease, Member, MemberState, Profile, SubnetMap};

use super::Control;
use crate::flannel::Endpoint;

#[derive(Debug, Default)]
pub(super) struct ForeignPeers {
    /// The map without them.
    pub(super) gossip: Arc<SubnetMap>,
    flannel: Vec<Endpoint>,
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
        };
        peers.entry(peer.address).or_insert_with(new).subnets.push(peer.subnet);
    }
    peers.into_values()
}

impl Control {
    /// Replaces the nodes that have flannel's annotations.
    pub(crate) fn set_flannel_nodes(&mut self, nodes: Vec<Endpoint>) {
        self.foreign.flannel = nodes;
        self.set_map(Arc::clone(&self.foreign.gossip));
    }

    /// Returns gossip's map with the foreign peers. A live Weft node takes precedence over one with
    /// the same address or subnet. An absent one is replaced: it may have returned to flannel.
    pub(super) fn map_with_foreign_peers(&self) -> Arc<SubnetMap> {
        let ForeignPeers { gossip, flannel } = &self.foreign;
        let mut peers =
            Vec::from_iter(static_peers(&self.cx.config).chain(flannel.iter().cloned()));
        if peers.is_empty() {
            return Arc::clone(gossip);
        }
        let live = || gossip.members.values().filter(|member| member.state.is_active());
        let mut addresses: HashSet<_> = live().map(|it| it.underlay).collect();
        let subnets: HashSet<_> = live().flat_map(Member::routes).collect();
        peers.retain(|peer| {
            peer.name != self.cx.identity.name
                && !peer.subnets.iter().any(|subnet| subnets.contains(subnet))
                && addresses.insert(peer.address.ip())
        });
        let mut map = SubnetMap::clone(gossip);
        let replaced: HashSet<_> = peers.iter().map(|peer| peer.address.ip()).collect();
        map.members.retain(|_, member| !replaced.contains(&member.underlay));
        map.members.extend(peers.into_iter().map(|peer| self.member(peer)).map(|it| (it.id, it)));
        Arc::new(map)
    }

    fn member(&self, Endpoint { name, address, mac, subnets }: Endpoint) -> Member {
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
            since: self.started,
            shadowed: false,
        }
    }
}
