//! Which private addresses of the nodes behind NAT count at this site.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use conf::ObjectSource;
use ipnetwork::IpNetwork;
use overlay::alias::{is_alias, is_private};
use overlay::node_id::NodeId;
use overlay::sites::PeerPath;
use overlay::subnet::Member;

use super::{Addresses, is_external};
use crate::draft::Draft;
use crate::inputs::stored::{Ledger, Place};

/// What the probes between sites have shown.
#[derive(Debug, Clone, Default)]
pub(super) struct Sites {
    /// The peers' own addresses at which they have answered. An outage must not make them external,
    /// because pods would then reach them in plaintext.
    proven: BTreeSet<(NodeId, IpAddr)>,
    /// Where this node was at that time.
    place: Place,
    /// Since when each peer has lacked a path.
    pub(super) missing: BTreeMap<NodeId, Instant>,
}

impl Sites {
    pub(super) fn resume(ledger: &Ledger) -> Self {
        Self { proven: ledger.proven.clone(), place: ledger.place, missing: BTreeMap::new() }
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        ledger.proven.clone_from(&self.proven);
        ledger.place = self.place;
    }

    /// `is_remembered` says whether a node still counts although gossip lacks its addresses.
    pub(super) fn follow(&mut self, draft: &Draft<'_>, is_remembered: impl Fn(NodeId) -> bool) {
        let report = &draft.probes.sites;

        // A daemon that starts has yet to learn where it is.
        let private = draft.underlay_address().or(self.place.private);
        let place = Place { private, public: report.public.or(self.place.public) };
        if place != self.place {
            self.proven.clear();
            self.place = place;
        }

        for member in draft.map.members.values() {
            if let Some(PeerPath::Local(endpoint) | PeerPath::Direct(endpoint)) =
                report.paths.get(&member.underlay)
            {
                self.proven.insert((member.id, endpoint.ip()));
            }
        }
        self.proven.extend(&draft.probes.on_link);
        self.proven.retain(|(id, address)| {
            let attributes = draft.attributes.others.get(id);
            attributes.map_or_else(|| is_remembered(*id), |node| node.addresses.contains(address))
        });
    }

    /// Whether a node is at another site, as far as that is known.
    pub(super) fn is_elsewhere(&self, draft: &Draft<'_>, member: &Member) -> bool {
        let report = &draft.probes.sites;
        let attributes = draft.attributes.others.get(&member.id);

        let is_beyond_own_nat = draft.own.site.is_some()
            && !is_alias(member.underlay)
            && !draft.host.subnets.is_on_link(member.underlay);
        let site = attributes.and_then(|attributes| attributes.site);
        let has_other_site = site.is_some() && site != report.public;

        let link = attributes.and_then(|attributes| attributes.private_link.as_ref());
        let underlay = link.map_or(member.underlay, |link| link.address);
        let has_answered_here = (is_private(underlay)
            && self.proven.contains(&(member.id, underlay)))
            || matches!(report.paths.get(&member.underlay), Some(PeerPath::Local(_)));

        draft.requires_encryption() && (is_beyond_own_nat || has_other_site) && !has_answered_here
    }

    /// Whether an address of a node at another site belongs to a machine at this one, which uses the same
    /// range. Kubernetes needs the nodes' addresses, so there this holds only in the host's subnets.
    pub(super) fn is_local_here(&self, draft: &Draft<'_>, id: NodeId, address: IpAddr) -> bool {
        let is_kubernetes = draft.config.objects.source == ObjectSource::Kubernetes;
        !self.proven.contains(&(id, address))
            && (draft.host.subnets.is_on_link(address) || (!is_kubernetes && is_private(address)))
    }
}

/// The nodes at other sites that have one private address.
#[derive(Debug, Default)]
pub(super) struct Kubelets<'a> {
    pub(super) names: Vec<&'a str>,
    /// Whether the address means several machines.
    pub(super) is_ambiguous: bool,
}

impl Addresses {
    /// Returns the private addresses at which the API server expects the kubelets of other sites.
    pub(super) fn kubelets(&self, draft: &Draft<'_>) -> BTreeMap<IpAddr, Kubelets<'_>> {
        let mut all = BTreeMap::<_, Kubelets<'_>>::new();
        if draft.config.objects.source != ObjectSource::Kubernetes {
            return all;
        }

        for node in self.nodes.values().filter(|node| node.is_live && node.is_elsewhere) {
            let Some(address) = node.private else { continue };
            let kubelets = all.entry(address).or_default();
            kubelets.names.push(&node.name);
            kubelets.is_ambiguous =
                kubelets.names.len() > 1 || draft.host.subnets.is_on_link(address);
        }
        all
    }

    /// Returns those of them that the host itself reaches through the tunnel.
    pub(crate) fn reachable_kubelets(&self, draft: &Draft<'_>) -> BTreeSet<IpAddr> {
        let unique = self.kubelets(draft).into_iter().filter(|(_, nodes)| !nodes.is_ambiguous);
        unique.map(|(address, _)| address).filter(|ip| !is_external(draft.config, *ip)).collect()
    }

    /// Returns the underlay address of each node whose site uses a subnet of this host, with that subnet.
    pub(crate) fn shared_subnets(&self, draft: &Draft<'_>) -> Vec<(IpAddr, IpNetwork)> {
        let mut shared = Vec::new();
        for node in self.nodes.values().filter(|node| node.is_live && node.is_elsewhere) {
            let subnets = draft.host.subnets.shared.iter().map(|subnet| subnet.address);
            let used =
                subnets.filter(|subnet| node.set_aside.iter().any(|ip| subnet.contains(*ip)));
            shared.extend(used.map(|subnet| (node.underlay, subnet)));
        }
        shared
    }
}
