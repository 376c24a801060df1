//! Which private addresses of the nodes behind NAT count at this site.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use conf::ObjectSource;
use ipnetwork::IpNetwork;
use overlay::alias::{is_alias, is_private};
use overlay::node_id::NodeId;
use overlay::sites::{Neighbor, PeerPath};
use overlay::subnet::Member;

use super::Sites;

impl Sites<'_> {
    /// Returns the nodes that are at another site, as far as that is known.
    fn elsewhere(&self) -> BTreeSet<NodeId> {
        let is_elsewhere = |member: &&Member| {
            let site =
                self.cx.attributes.others.get(&member.id).and_then(|attributes| attributes.site);
            let is_beyond_own_nat = self.cx.attributes.own.site.is_some()
                && !is_alias(member.underlay)
                && !self.is_on_link(member.underlay);
            (is_beyond_own_nat || site.is_some_and(|site| Some(site) != self.state.report.public))
                && !matches!(
                    self.state.report.paths.get(&member.underlay),
                    Some(PeerPath::Local(_))
                )
        };
        self.node.map().members.values().filter(is_elsewhere).map(|member| member.id).collect()
    }

    /// Returns the private underlay addresses of the nodes with an alias, where they count at this site.
    pub(in crate::control) fn private_addresses(&self) -> BTreeMap<NodeId, IpAddr> {
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let peers =
            peers.filter(|(peer, _)| is_alias(peer.underlay)).filter_map(|(peer, attributes)| {
                let address = attributes.private_link.as_ref()?.address;
                (!attributes.set_aside.contains(&address)).then_some((peer.id, address))
            });
        let own = self.node.underlay_address().filter(|_| self.alias().is_some());
        peers.chain(own.map(|address| (self.cx.identity.id, address))).collect()
    }

    /// A private address belongs to a machine at this site, and not to a node at another site that uses the
    /// same range. Kubernetes needs the nodes' addresses, so there this holds only in the host's subnets.
    pub(super) fn set_remote_addresses_aside(&mut self) {
        let (elsewhere, subnets) = (self.elsewhere(), self.host.subnets());
        let is_kubernetes = self.cx.config.objects.source == ObjectSource::Kubernetes;
        for (id, attributes) in &mut self.cx.attributes.others {
            if !elsewhere.contains(id) && attributes.set_aside.is_empty() {
                continue;
            }
            let is_local_here = |address: &IpAddr| {
                let is_on_link = subnets.iter().any(|subnet| subnet.address.contains(*address));
                elsewhere.contains(id) && (is_on_link || (!is_kubernetes && is_private(*address)))
            };
            let (aside, kept) =
                attributes.addresses.union(&attributes.set_aside).copied().partition(is_local_here);
            self.cx.dirty.tables |= attributes.addresses != kept;
            self.cx.dirty.peers |= attributes.addresses != kept;
            (attributes.set_aside, attributes.addresses) = (aside, kept);
        }
    }

    /// Returns the live nodes at other sites by their private underlay address.
    pub(super) fn by_private_address(&self) -> BTreeMap<IpAddr, Vec<&Member>> {
        let (mut all, elsewhere) = (BTreeMap::<_, Vec<_>>::new(), self.elsewhere());
        for (peer, attributes) in self.cx.attributes.peers(self.node.map(), self.cx.identity.id) {
            if let Some(link) =
                attributes.private_link.as_ref().filter(|_| elsewhere.contains(&peer.id))
            {
                all.entry(link.address).or_default().push(peer);
            }
        }
        all
    }

    pub(super) fn is_ambiguous(&self, address: IpAddr, nodes: &[&Member]) -> bool {
        nodes.len() > 1 || self.is_on_link(address)
    }

    fn is_on_link(&self, address: IpAddr) -> bool {
        self.host.subnets().iter().any(|subnet| subnet.address.contains(address))
    }

    /// Returns the underlay address of each node whose site uses a subnet of this host, with that subnet.
    pub(super) fn shared_subnets(&self) -> Vec<(IpAddr, IpNetwork)> {
        let elsewhere = self.elsewhere();
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let peers = peers.filter(|(peer, _)| elsewhere.contains(&peer.id));
        let shared = peers.flat_map(|(peer, attributes)| {
            let subnets = self.host.subnets().iter().map(|subnet| subnet.address);
            subnets
                .filter(|subnet| attributes.set_aside.iter().any(|own| subnet.contains(*own)))
                .map(|subnet| (peer.underlay, subnet))
        });
        shared.collect()
    }

    /// Returns the peers behind NAT that have an address in one of this host's subnets, if it is behind NAT too.
    /// Two nodes that have only their underlays there find each other without this.
    pub(super) fn neighbors(&self) -> Vec<Neighbor> {
        let may_roam = self.alias().is_some() && self.node.tunnel_device().is_none();
        let Some(underlay) = self.node.underlay_address().filter(|_| may_roam) else {
            return Vec::new();
        };
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let aliased = peers.filter(|(peer, _)| is_alias(peer.underlay));
        let neighbors = aliased.filter_map(|(peer, attributes)| {
            let theirs = attributes.private_link.as_ref()?.address;
            // Both nodes choose the lowest such subnet.
            attributes.addresses.union(&attributes.set_aside).find_map(|address| {
                if address.is_ipv4() != underlay.is_ipv4()
                    || self.host.addresses().contains(address)
                {
                    return None;
                }
                let subnets = self.host.subnets().iter().map(|subnet| subnet.address);
                let around = subnets.filter(|subnet| subnet.contains(*address));
                let own =
                    around.map(|subnet| subnet.ip()).min_by_key(|own| (*own != underlay, *own))?;
                let (own, endpoint) =
                    ((own != underlay).then_some(own), (*address, peer.vxlan_port));
                (own.is_some() || *address != theirs)
                    .then(|| Neighbor::new(peer.underlay, endpoint.into(), own))
            })
        });
        neighbors.collect()
    }

    /// The API server connects to each kubelet at its private address.
    pub(super) fn tunnelled(&self) -> BTreeSet<IpAddr> {
        let is_kubernetes = self.cx.config.objects.source == ObjectSource::Kubernetes;
        let private = is_kubernetes.then(|| self.by_private_address()).into_iter().flatten();
        let unique = private.filter(|(address, nodes)| !self.is_ambiguous(*address, nodes));
        let external = &self.cx.config.encryption.external;
        unique
            .map(|(address, _)| address)
            .filter(|address| !external.iter().any(|range| range.contains(*address)))
            .collect()
    }
}
