//! Which private addresses of the nodes behind NAT count at this site.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use conf::ObjectSource;
use ipnetwork::IpNetwork;
use overlay::alias::{is_alias, is_private};
use overlay::node_id::NodeId;
use overlay::sites::PeerPath;
use overlay::subnet::Member;

use super::{Sites, SitesState};

impl Sites<'_> {
    /// Returns the nodes that are at another site, as far as that is known.
    fn elsewhere(&self) -> BTreeSet<NodeId> {
        let is_elsewhere = |member: &&Member| {
            let attributes = self.cx.attributes.others.get(&member.id);
            let site = attributes.and_then(|attributes| attributes.site);
            let link = attributes.and_then(|attributes| attributes.private_link.as_ref());
            let underlay = link.map_or(member.underlay, |link| link.address);
            let is_beyond_own_nat = self.cx.attributes.own.site.is_some()
                && !is_alias(member.underlay)
                && !self.is_on_link(member.underlay);
            (is_beyond_own_nat || site.is_some_and(|site| Some(site) != self.state.report.public))
                && !(is_private(underlay) && self.state.proven.contains(&(member.id, underlay)))
                && !matches!(
                    self.state.report.paths.get(&member.underlay),
                    Some(PeerPath::Local(_))
                )
        };
        self.node.map().members.values().filter(is_elsewhere).map(|member| member.id).collect()
    }

    /// Notes the addresses at which the peers have answered. An outage must not make them external, because
    /// pods would then reach them in plaintext.
    pub(super) fn note_proven_addresses(&mut self) {
        let place = (self.node.underlay_address(), self.state.report.public);
        if std::mem::replace(&mut self.state.place, place) != place {
            self.state.proven.clear();
        }
        let SitesState { proven, report, .. } = &mut *self.state;
        proven.extend(self.node.map().members.values().filter_map(|member| {
            let (PeerPath::Local(endpoint) | PeerPath::Direct(endpoint)) =
                report.paths.get(&member.underlay)?
            else {
                return None;
            };
            Some((member.id, endpoint.ip()))
        }));
        proven.retain(|(id, address)| {
            self.cx.attributes.others.get(id).is_some_and(|attributes| {
                attributes.addresses.contains(address) || attributes.set_aside.contains(address)
            })
        });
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
                elsewhere.contains(id)
                    && !self.state.proven.contains(&(*id, *address))
                    && (is_on_link || (!is_kubernetes && is_private(*address)))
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
