//! Which private addresses of the nodes behind NAT count at this site.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use conf::ObjectSource;
use ipnetwork::IpNetwork;
use overlay::alias::{is_alias, is_private};
use overlay::node_id::NodeId;
use overlay::sites::PeerPath;
use overlay::subnet::Member;

use super::{Addresses, is_external};
use crate::draft::Draft;
use crate::inputs::stored::{Ledger, Place};

/// How long the paths of a former place may still be reported.
const PATH_EXPIRY: Duration = Duration::from_secs(10);

/// The length of the IPv6 prefix that a home usually gets (RFC 6177).
const SITE_PREFIX_LEN: u8 = 56;

/// What the probes between sites have shown.
#[derive(Debug, Clone, Default)]
pub(super) struct Sites {
    /// The peers' own addresses at which they have answered. An outage must not make them external,
    /// because pods would then reach them in plaintext.
    proven: BTreeSet<(NodeId, IpAddr)>,
    /// Where this node was at that time.
    place: Place,
    /// Since when it has had that private address, in Unix seconds.
    pub(super) settled_s: Option<u64>,
    /// When it left the place before, until the paths from there have expired.
    moved: Option<Instant>,
    /// Since when each peer has lacked a path.
    pub(super) missing: BTreeMap<NodeId, Instant>,
}

impl Sites {
    pub(super) fn resume(ledger: &Ledger) -> Self {
        Self {
            proven: ledger.proven.clone(),
            place: ledger.place,
            settled_s: ledger.settled_s,
            ..Self::default()
        }
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        ledger.proven.clone_from(&self.proven);
        ledger.place = self.place;
        ledger.settled_s = self.settled_s;
    }

    /// `is_remembered` says whether a node still counts although gossip lacks its addresses.
    pub(super) fn follow(&mut self, draft: &Draft<'_>, is_remembered: impl Fn(NodeId) -> bool) {
        let report = &draft.probes.sites;

        // A daemon that starts has yet to learn where it is.
        let private = draft.underlay_address().or(self.place.private);
        let place = Place { private, public: report.public.or(self.place.public) };
        if private != self.place.private || self.settled_s.is_none() {
            self.settled_s = private.map(|_| draft.unix_s);
        }
        if place != self.place {
            self.proven.clear();
            self.moved = self.place.public.map(|_| draft.now);
            self.place = place;
        }
        if self.moved.take_if(|moved| draft.now >= *moved + PATH_EXPIRY).is_some() {
            self.proven.clear();
        }

        for member in draft.map.members.values() {
            self.proven.extend(answers_at(draft, member).map(|address| (member.id, address)));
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

        let is_behind_other_nat = (is_beyond_own_nat || has_other_site) && !has_answered_here;
        let has_alias = draft.has_alias() || is_alias(member.underlay);
        let is_behind_other_firewall = has_alias && has_other_prefix(draft, underlay);

        draft.requires_encryption() && (is_behind_other_nat || is_behind_other_firewall)
    }

    /// Whether an address of a node at another site belongs to a machine at this one, which uses the same
    /// range. Kubernetes needs the nodes' addresses, so there this holds only in the host's subnets.
    pub(super) fn is_local_here(&self, draft: &Draft<'_>, id: NodeId, address: IpAddr) -> bool {
        let is_kubernetes = draft.config.objects.source == ObjectSource::Kubernetes;
        !self.proven.contains(&(id, address))
            && (draft.host.subnets.is_on_link(address) || (!is_kubernetes && is_private(address)))
    }
}

/// Whether a global IPv6 `address` is outside this node's site. No NAT shows that.
fn has_other_prefix(draft: &Draft<'_>, address: IpAddr) -> bool {
    let own = draft.underlay_address().filter(IpAddr::is_ipv6);
    let site = own.and_then(|own| IpNetwork::new(own, SITE_PREFIX_LEN).ok());
    address.is_ipv6() && !is_private(address) && site.is_some_and(|site| !site.contains(address))
}

/// Returns the address to which the path to a node leads, unless that is a relay's.
fn answers_at(draft: &Draft<'_>, member: &Member) -> Option<IpAddr> {
    let path = draft.probes.sites.paths.get(&member.underlay)?;
    let (PeerPath::Local(endpoint) | PeerPath::Direct(endpoint)) = path else { return None };
    Some(endpoint.ip())
}

/// Whether a local machine answers for a node's address, and the node does not.
pub(super) fn is_contested(draft: &Draft<'_>, member: &Member, address: IpAddr) -> bool {
    draft.requires_encryption()
        && draft.probes.of_other_machines.contains(&address)
        && answers_at(draft, member) != Some(address)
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

    /// Returns the names of the nodes at other sites.
    pub fn elsewhere(&self) -> BTreeSet<Arc<str>> {
        let distant = self.nodes.values().filter(|node| node.is_elsewhere);
        distant.map(|node| Arc::clone(&node.name)).collect()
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use vswitch::tables::Route;

    use super::*;
    use crate::inputs::attributes::PrivateLink;
    use crate::testing::{ENCRYPTING, Node, REQUIRE};

    const HOME: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 7));
    const ALIAS: IpAddr = IpAddr::V4(Ipv4Addr::new(248, 0, 0, 2));
    const PRIVATE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 1, 11));

    /// Returns a node that has the same public address as its peer.
    fn at_home() -> Node {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        Arc::make_mut(&mut node.member(1).profile).underlay = [248, 0, 0, 1].into();
        Arc::make_mut(&mut node.member(2).profile).underlay = ALIAS;
        Arc::make_mut(&mut node.probes.sites).public = Some(HOME);

        let peer = node.attributes_of(2);
        peer.tunnel_key = "key".to_owned();
        peer.site = Some(HOME);
        peer.addresses.insert(PRIVATE);
        node
    }

    fn set_path(node: &mut Node, path: PeerPath) {
        Arc::make_mut(&mut node.probes.sites).paths.insert(ALIAS, path);
    }

    fn route(node: &mut Node) -> Route {
        node.plan().tables().route(PRIVATE)
    }

    #[test]
    fn a_path_from_the_former_site_proves_nothing_at_the_next() {
        let mut node = at_home();
        set_path(&mut node, PeerPath::Local((PRIVATE, 4789).into()));
        assert!(matches!(route(&mut node), Route::Node(_)));

        Arc::make_mut(&mut node.probes.sites).public = Some([198, 51, 100, 9].into());
        node.wait(3);
        set_path(&mut node, PeerPath::Direct((HOME, 4789).into()));
        for _ in 0..6 {
            node.wait(10);
        }
        assert!(!matches!(route(&mut node), Route::Node(_) | Route::Nobody));
    }

    #[test]
    fn over_ipv6_the_prefix_tells_the_sites_apart() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let alias = ip("fd77:6566:7400::2");

        for (theirs, is_here) in [("2001:db8:0:2::2", true), ("2001:db8:0:100::2", false)] {
            let mut node = at_home();
            node.host.underlay.as_mut().unwrap().address = ip("2001:db8:0:1::1");
            Arc::make_mut(&mut node.member(1).profile).underlay = ip("fd77:6566:7400::1");
            Arc::make_mut(&mut node.member(2).profile).underlay = alias;

            let report = Arc::make_mut(&mut node.probes.sites);
            report.public = None;
            report.paths.insert(alias, PeerPath::Local((ip(theirs), 4789).into()));

            let peer = node.attributes_of(2);
            peer.site = None;
            peer.private_link = Some(PrivateLink { address: ip(theirs), macs: [].into() });
            assert_eq!(route(&mut node) != Route::Outside, is_here, "{theirs}");
        }
    }

    #[test]
    fn an_address_for_which_another_machine_answers_is_withheld_unless_its_node_answers_too() {
        let mut node = at_home();
        assert!(matches!(route(&mut node), Route::Node(_)));

        node.probes.of_other_machines.insert(PRIVATE);
        assert_eq!(route(&mut node), Route::Nobody);

        set_path(&mut node, PeerPath::Local((PRIVATE, 4789).into()));
        assert!(matches!(route(&mut node), Route::Node(_)));
    }
}
