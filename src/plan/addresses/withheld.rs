//! The addresses that may be a node's, which pods must not reach unencrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use conf::ObjectSource;
use ipnetwork::IpNetwork;
use overlay::alias::{is_alias, is_private};
use overlay::node_id::NodeId;
use overlay::subnet::Member;

use super::forgotten::FORGOTTEN_FOR;
use super::local_ranges::{self, LOCAL_RANGES_MAX};
use super::public::{Unclaimed, unclaimed};
use super::saved::SavedAddresses;
use super::{Addresses, PREFIXES_MAX, are_known, everything, is_external};
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::stored::{KnownNode, Ledger, NODE_ADDRESSES, Stored};
use crate::lingering::Lingering;

/// How long an address or a prefix stays withheld after its node has stopped advertising it. It may
/// be moving to another node, or the node's daemon may be restarting.
const LINGER: Duration = Duration::from_secs(15);

/// How long TCP may go on retransmitting to such an address: Linux gives up after 15.4 minutes.
const RETRANSMISSIONS: Duration = Duration::from_secs(16 * 60);

/// Maximum number of addresses and prefixes that stay withheld for longer, because a node is down.
const KEPT_MAX: usize = 65_536;

/// Maximum number of nodes that a problem names.
const NODES_NAMED: usize = 5;

/// What pods must not reach through the host while encryption is required.
#[derive(Debug, Clone)]
pub(super) struct Withheld {
    /// `None` while their file is damaged.
    saved: Option<SavedAddresses>,
    /// The nodes that have not been removed, including those that gossip has forgotten.
    known: BTreeMap<NodeId, KnownNode>,
    advertised: Lingering<(NodeId, IpNetwork)>,
    /// The ranges that their hosts accept as a whole.
    local_ranges: Lingering<(NodeId, IpNetwork)>,
    /// What has been withheld.
    history: Lingering<IpNetwork>,
    /// The former identities of nodes that have been reinstalled at their address.
    superseded: Lingering<NodeId>,
    /// The nodes that are down or do not encrypt, and have not been removed.
    down: BTreeSet<NodeId>,
    /// The current and the recent sites of the nodes behind NAT.
    sites: Lingering<(NodeId, IpAddr)>,
}

impl Withheld {
    pub(super) fn resume(Stored { ledger, .. }: &Stored) -> Self {
        Self {
            saved: None,
            known: ledger.nodes.iter().cloned().collect(),
            advertised: ledger.advertised.iter().copied().collect(),
            local_ranges: ledger.local_ranges.iter().copied().collect(),
            history: Lingering::default(),
            superseded: ledger.superseded.iter().copied().collect(),
            down: BTreeSet::new(),
            sites: Lingering::default(),
        }
    }

    pub(super) fn ledger(&self) -> Ledger {
        let is_in_nodes = |(id, prefix): &(NodeId, IpNetwork)| {
            self.known.get(id).is_some_and(|node| IpNetwork::from(node.underlay) == *prefix)
        };

        Ledger {
            nodes: self.known.clone().into_iter().collect(),
            advertised: self.advertised.iter().filter(|entry| !is_in_nodes(entry)).collect(),
            local_ranges: self.local_ranges.iter().collect(),
            superseded: self.superseded.iter().collect(),
            ..Ledger::default()
        }
    }

    pub(super) fn saved(&self) -> Option<&BTreeSet<IpAddr>> {
        self.saved.as_ref().map(|saved| &saved.known)
    }

    pub(super) fn local_ranges(&self) -> BTreeSet<IpNetwork> {
        self.local_ranges.iter().map(|(_, range)| range).collect()
    }

    /// Returns the public IPv4 addresses that nodes with an alias have taken.
    pub(super) fn sites(&self) -> BTreeSet<IpAddr> {
        let has_alias =
            |id: &NodeId| self.known.get(id).is_some_and(|node| is_alias(node.underlay));
        let of_aliased = self.advertised.iter().filter(|(id, _)| has_alias(id));
        let addresses = of_aliased.map(|(_, prefix)| prefix.ip());
        addresses.filter(|ip| ip.is_ipv4() && !is_private(*ip) && !is_alias(*ip)).collect()
    }

    pub(super) fn is_down(&self, id: NodeId) -> bool {
        self.down.contains(&id)
    }

    /// Follows the nodes. Returns a problem, if there is any.
    pub(super) fn follow(&mut self, draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
        let former = self.known.get(&draft.id()).map(|own| own.underlay);
        let removed = self.follow_nodes(draft);
        let members = draft.gossip.members.values();
        let others = Vec::from_iter(
            members.filter(|node| node.id != draft.id() && !removed.contains(&node.id)),
        );

        self.follow_advertised(draft, addresses, &others, &removed);
        self.follow_local_ranges(draft, &others);

        // Once a peer has answered, the map also has the nodes that are down.
        let is_complete = (draft.gossip.members.len() > 1 && are_known(draft))
            || (are_listed(draft) && draft.state.nodes().count() == 1);
        let saved = match &draft.stored.damage {
            Some(why) if self.saved.is_none() && !is_complete => {
                return Some(format!(
                    "cannot use {}: {why}. Pods cannot reach external hosts until another node \
                     answers; on a single node, delete the file",
                    draft.config.paths.state.join(NODE_ADDRESSES).display()
                ));
            }
            Some(_) | None => self
                .saved
                .get_or_insert_with(|| SavedAddresses::resume(&draft.stored.node_addresses)),
        };

        let mut current = of_hosts(draft, addresses, &others);
        current.extend(self.known.values().map(|node| node.underlay));
        let former = former.filter(|own| !current.contains(own));
        saved.follow(current, is_complete, draft.now);
        former.into_iter().for_each(|own| saved.forget(own));

        strangers(draft)
            .or_else(|| self.stranded(draft, addresses))
            .or_else(|| unreachable_public(draft, addresses))
            .or_else(|| shared_off_link(draft, addresses))
            .or_else(|| local_ranges::problem(draft))
    }

    /// Notes which nodes are down, and returns those that have been removed.
    fn follow_nodes(&mut self, draft: &Draft<'_>) -> BTreeSet<NodeId> {
        let members = &draft.gossip.members;
        self.known.extend(members.values().map(|member| {
            (member.id, KnownNode { name: member.name.clone(), underlay: member.underlay })
        }));

        let live = |id: &NodeId| members.get(id).filter(|member| member.state.is_active());
        let absent =
            || self.known.iter().filter(|(id, _)| **id != draft.id() && live(id).is_none());
        let in_use = BTreeSet::from_iter(members.keys().filter_map(live).map(|node| node.underlay));
        let location = |id: &NodeId| Location::of(draft, members.get(id)?);
        let occupied = members.keys().filter(|id| live(id).is_some()).filter_map(location);
        let occupied = BTreeSet::from_iter(occupied);

        let is_superseded = |(id, node): &(&NodeId, &KnownNode)| {
            self.superseded.contains(id)
                || in_use.contains(&node.underlay)
                || location(id).is_some_and(|former| occupied.contains(&former))
        };
        let superseded = Vec::from_iter(absent().filter(is_superseded).map(|(id, _)| *id));
        self.superseded.follow(superseded, FORGOTTEN_FOR, draft.now);
        self.superseded.retain(|id| live(id).is_none());

        let is_removed = |(id, node): &(&NodeId, &KnownNode)| {
            members.get(id).is_some_and(|member| PeerCapabilities::of(member).is_removed)
                || self.superseded.contains(id)
                || is_external(draft.config, node.underlay)
                || (are_listed(draft) && draft.state.node(&node.name).is_none())
        };
        let removed = BTreeSet::from_iter(absent().filter(is_removed).map(|(id, _)| *id));
        self.known.retain(|id, _| !removed.contains(id));

        let others = self.known.keys().copied().filter(|id| *id != draft.id());
        self.down = others
            .filter(|id| live(id).is_none_or(|member| !PeerCapabilities::of(member).encrypts))
            .collect();

        removed
    }

    /// Notes the addresses of the `others`, and the prefixes of their guests.
    fn follow_advertised(
        &mut self,
        draft: &Draft<'_>,
        addresses: &Addresses,
        others: &[&Member],
        removed: &BTreeSet<NodeId>,
    ) {
        let site_of = |id: NodeId| draft.attributes.others.get(&id)?.site;
        let sites = others.iter().filter_map(|member| Some((member.id, site_of(member.id)?)));
        self.sites.follow(sites, 2 * LINGER, draft.now);
        let has_moved = |id: &NodeId| site_of(*id).is_some() && !self.down.contains(id);
        let moved = BTreeSet::from_iter(self.sites.gone().map(|(id, _)| id).filter(has_moved));

        // An address may have moved to a node that cannot say so, unless its own node has left it behind.
        let is_kept = !self.down.is_empty() && self.advertised.iter().len() < KEPT_MAX;
        self.advertised.renew(|(id, _)| is_kept && !moved.contains(id));

        let current = others.iter().flat_map(|member| {
            let attributes = draft.attributes.others.get(&member.id);
            let prefixes =
                attributes.into_iter().flat_map(|node| &node.prefixes).take(PREFIXES_MAX);
            let prefixes =
                prefixes.copied().filter(|prefix| addresses.prefix_fault(*prefix).is_none());
            let hosts = addresses.further_of(member.id).chain([member.underlay]);
            let all = hosts.map(IpNetwork::from).chain(prefixes);
            all.map(|prefix| (member.id, prefix))
        });
        self.advertised.follow(current, LINGER, draft.now);
        self.advertised.retain(|(id, prefix)| {
            !removed.contains(id) && !is_external(draft.config, prefix.ip())
        });
    }

    /// Notes the ranges of the `others`. Those of a node that is down or has yet to describe itself stay.
    fn follow_local_ranges(&mut self, draft: &Draft<'_>, others: &[&Member]) {
        let described = &draft.attributes.others;
        self.local_ranges.renew(|(id, _)| self.down.contains(id) || !described.contains_key(id));

        let current = others.iter().flat_map(|member| {
            let ranges = described.get(&member.id).into_iter().flat_map(|node| &node.local_ranges);
            ranges.take(LOCAL_RANGES_MAX).map(|range| (member.id, *range))
        });
        self.local_ranges.follow(current, LINGER, draft.now);
        self.local_ranges.retain(|(id, _)| self.known.contains_key(id));
    }

    /// Describes the addresses that are withheld because of the nodes that are down. A host
    /// outside the cluster may have taken them over.
    fn stranded(&self, draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
        let KnownNode { name, underlay } = self.known.get(self.down.first()?)?;

        // A starting node also advertises its underlay address, until it has chosen that.
        let of_peers =
            draft.peers().flat_map(|peer| addresses.further_of(peer.id).chain([peer.underlay]));
        let hosts = of_peers.chain(draft.own.addresses.iter().copied()).chain([*underlay]);
        let of_guests = addresses.guest_prefixes.iter().map(|guest| guest.prefix);
        let prefixes = of_guests.chain(draft.own.prefixes.iter().copied());
        let served = BTreeSet::from_iter(hosts.map(IpNetwork::from).chain(prefixes));

        let all = BTreeSet::from_iter(self.advertised.iter().map(|(_, prefix)| prefix));
        let further = String::from_iter(
            all.difference(&served).take(NODES_NAMED).map(|prefix| format!("{prefix}, ")),
        );
        Some(format!(
            "pods cannot reach {further}{underlay}: encryption is required, and the node {name}, whose \
             daemon is down or does not encrypt, may have these addresses. NodePorts and host ports \
             may refuse their connections. Repair or remove that node, or see `external` under [encryption]"
        ))
    }

    /// Returns what is no longer `withheld`, but may still have connections that began encrypted.
    pub(super) fn released(
        &mut self,
        withheld: &BTreeSet<IpNetwork>,
        now: Instant,
    ) -> BTreeSet<IpNetwork> {
        let current = withheld.iter().copied().filter(|prefix| prefix.prefix() > 0);
        self.history.follow(current, RETRANSMISSIONS, now);
        self.history.gone().take(KEPT_MAX).collect()
    }

    /// Lists what is withheld.
    pub(super) fn list(&self, draft: &Draft<'_>) -> BTreeSet<IpNetwork> {
        let saved = self.saved().into_iter().flatten().copied().map(IpNetwork::from);
        let all = self.advertised.iter().map(|(_, prefix)| prefix).chain(saved);

        let is_own = |prefix: &IpNetwork| {
            *prefix == IpNetwork::from(prefix.ip()) && draft.host.addresses.contains(&prefix.ip())
        };
        let of_others =
            all.filter(|prefix| !is_own(prefix) && !is_external(draft.config, prefix.ip()));
        of_others.chain(everything().filter(|_| self.saved.is_none())).collect()
    }
}

/// What a node behind NAT keeps when it is reinstalled, unlike its alias. The addresses alone would be
/// ambiguous behind carrier-grade NAT.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Location<'a> {
    name: &'a str,
    public: IpAddr,
    private: IpAddr,
}

impl<'a> Location<'a> {
    fn of(draft: &Draft<'_>, member: &'a Member) -> Option<Self> {
        let attributes = draft.attributes_of(member.id)?;
        let private = attributes.private_link.as_ref()?.address;
        Some(Self { name: &member.name, public: attributes.site?, private })
    }
}

/// Whether every node has a Node object.
fn are_listed(draft: &Draft<'_>) -> bool {
    draft.config.objects.source == ObjectSource::Kubernetes && draft.compiled.is_synced()
}

/// Returns the addresses that the hosts of the `others` have besides those in their records.
fn of_hosts(draft: &Draft<'_>, addresses: &Addresses, others: &[&Member]) -> BTreeSet<IpAddr> {
    let further = others.iter().flat_map(|member| addresses.further_of(member.id));
    let further = further.filter(|address| !is_external(draft.config, *address));

    let unclaimed = unclaimed(draft, addresses).map(|unclaimed| unclaimed.address);
    further.chain(unclaimed).collect()
}

/// Describes the Nodes that have never run Weft.
fn strangers(draft: &Draft<'_>) -> Option<String> {
    let members = BTreeSet::from_iter(draft.gossip.members.values().map(|member| &*member.name));
    let strangers = draft.state.nodes().filter(|node| !members.contains(&*node.name));
    let names =
        strangers.filter_map(|node| Some(format!("{} ({})", node.name, node.addresses.first()?)));
    let names = Vec::from_iter(names.take(NODES_NAMED)).join(", ");
    (!names.is_empty() && !members.is_empty()).then(|| {
        format!(
            "pods cannot reach the hosts {names}, because encryption is required and no Weft \
             daemon has joined from them"
        )
    })
}

/// Describes a public address that its node cannot take, for example because other Nodes have it too.
fn unreachable_public(draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
    let is_withheld = |unclaimed: &Unclaimed<'_>| {
        !is_external(draft.config, unclaimed.address)
            && !draft.host.addresses.contains(&unclaimed.address)
    };
    let Unclaimed { address, node } = unclaimed(draft, addresses).find(is_withheld)?;

    (draft.peers().next().is_some() && are_known(draft)).then(|| {
        format!(
            "pods cannot reach {address}, an address of the Node {}: encryption is required, and no \
             tunnel leads there. If it belongs to a router or a load balancer, list it in `external` \
             under [encryption]",
            node.name
        )
    })
}

/// Describes an address outside the host's subnets that another node has too, as the backends of a load balancer
/// with direct server return do. Only one node gets the pods' packets for it.
fn shared_off_link(draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
    let is_shared = |address: &IpAddr| {
        draft.own.addresses.contains(address)
            && draft.host.addresses.contains(address)
            && !draft.host.subnets.is_on_link(*address)
            && !is_external(draft.config, *address)
    };

    draft.peers().find_map(|peer| {
        let address = addresses.further_of(peer.id).find(is_shared)?;
        Some(format!(
            "this host and {} both have the address {address}. Encryption is required, so the pods of \
             other nodes reach only one of them there. If it is a load balancer's or an anycast address, \
             list it in `external` under [encryption] on all nodes",
            peer.name
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use overlay::subnet::MemberState;
    use vswitch::tables::Route;

    use crate::Subject;
    use crate::addresses::Owner;
    use crate::inputs::attributes::PrivateLink;
    use crate::testing::{ENCRYPTING, Node, REQUIRE};

    const FORMER: [u8; 4] = [192, 0, 2, 77];

    fn is_withheld(node: &mut Node) -> bool {
        node.plan().addresses.owner(FORMER.into()) == Owner::PossiblyNode
    }

    fn waits_for_a_node(node: &mut Node) -> bool {
        let problem = node.plan().problems.get(&Subject::EncryptedNodes);
        problem.is_some_and(|text| text.contains("whose daemon is down"))
    }

    #[test]
    fn a_reinstalled_node_stays_replaced_across_a_restart() {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING).with_peer(3, ENCRYPTING);
        node.member(2).state = MemberState::Dead;
        assert!(waits_for_a_node(&mut node));

        Arc::make_mut(&mut node.member(3).profile).underlay = [192, 0, 2, 2].into();
        assert!(!waits_for_a_node(&mut node));

        // Its successor is uninstalled meanwhile.
        let mut restarted = Node::new(REQUIRE);
        restarted.stored.ledger = node.plan().ledger();
        restarted.wait(30);
        let removed = format!("{ENCRYPTING}.removed");
        let mut restarted = restarted.with_peer(2, ENCRYPTING).with_peer(3, &removed);
        restarted.member(2).state = MemberState::Dead;
        restarted.member(3).state = MemberState::Left;
        assert!(!waits_for_a_node(&mut restarted));
    }

    /// Returns a node that knows the dead peer 2 and the live peer 3, both at one address behind NAT.
    fn with_peers_behind_nat(settings: &str, successor: &str) -> Node {
        let mut node = Node::new(settings).with_peer(2, ENCRYPTING).with_peer(3, ENCRYPTING);
        for number in [2, 3] {
            Arc::make_mut(&mut node.member(number).profile).underlay = [248, 0, 0, number].into();
            let link = PrivateLink { address: [192, 168, 1, 13].into(), macs: [].into() };
            node.attributes_of(number).private_link = Some(link);
            node.attributes_of(number).site = Some([203, 0, 113, 7].into());
        }

        node.member(2).state = MemberState::Dead;
        Arc::make_mut(&mut node.member(3).profile).name = successor.to_owned();
        node
    }

    #[test]
    fn behind_nat_a_node_is_replaced_by_one_with_its_name_and_addresses() {
        assert!(!waits_for_a_node(&mut with_peers_behind_nat(REQUIRE, "n2")));
        assert!(waits_for_a_node(&mut with_peers_behind_nat(REQUIRE, "other")));
    }

    #[test]
    fn a_lost_node_is_given_up_once_its_alias_is_external() {
        let settings = format!("{REQUIRE}\nencryption.external = ['248.0.0.2/32']");
        assert!(!waits_for_a_node(&mut with_peers_behind_nat(&settings, "other")));
    }

    #[test]
    fn a_damaged_file_withholds_everything_until_the_nodes_are_known() {
        let mut node = Node::new(REQUIRE);
        node.stored.damage = Some("it is damaged".to_owned());
        assert!(is_withheld(&mut node));
        assert!(node.plan().problems[&Subject::EncryptedNodes].contains("delete the file"));
        assert_eq!(node.plan().address_memory.node_addresses(), None);

        let mut node = node.with_peer(2, ENCRYPTING);
        assert!(is_withheld(&mut node), "the peer's addresses have yet to arrive");
        node.attributes_of(2);
        assert!(!is_withheld(&mut node));
        assert_eq!(node.plan().address_memory.node_addresses().unwrap().len(), 2);
    }

    #[test]
    fn an_address_on_the_loopback_of_two_nodes_is_reported_until_it_is_external() {
        let external = "[encryption]\nmode = 'require'\nexternal = ['203.0.113.0/24']";
        for (settings, is_reported) in [(REQUIRE, true), (external, false)] {
            let balancer = [203, 0, 113, 80].into();
            let mut node = Node::new(settings).with_peer(2, ENCRYPTING);
            node.attributes_of(2).addresses.insert(balancer);
            assert_eq!(node.plan().problems.get(&Subject::EncryptedNodes), None);

            node.host.addresses.insert(balancer);
            let problem = node.plan().problems.get(&Subject::EncryptedNodes).cloned();
            assert_eq!(problem.is_some_and(|text| text.contains("203.0.113.80")), is_reported);
        }
    }

    #[test]
    fn the_former_underlay_address_of_a_peer_stays_withheld_for_a_while() {
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        node.attributes_of(2);
        for underlay in [FORMER, [192, 0, 2, 2]] {
            Arc::make_mut(&mut node.member(2).profile).underlay = underlay.into();
            node.plan();
        }

        node.wait(14);
        assert!(is_withheld(&mut node));
        node.wait(1);
        assert!(!is_withheld(&mut node));

        let released = |node: &mut Node| Vec::from_iter(node.plan().addresses.released.clone());
        assert_eq!(released(&mut node), [ipnetwork::IpNetwork::from(IpAddr::from(FORMER))]);
        node.wait(16 * 60);
        assert_eq!(released(&mut node), []);
    }

    #[test]
    fn other_clients_at_the_public_address_of_a_node_that_is_down_are_not_refused() {
        let public = IpAddr::from([203, 0, 113, 7]);
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        Arc::make_mut(&mut node.member(2).profile).underlay = [248, 0, 0, 2].into();
        node.attributes_of(2).addresses.extend([public, [192, 168, 1, 11].into()]);
        node.plan();

        node.member(2).state = MemberState::Dead;
        let plan = node.plan();
        assert_eq!(plan.tables().route(public), Route::Nobody);
        assert_eq!(plan.paths().precautions.sites, [public].into());
    }

    #[test]
    fn the_addresses_of_a_former_site_are_released_although_another_node_is_down() {
        for has_moved in [false, true] {
            let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING).with_peer(3, ENCRYPTING);
            node.attributes_of(3);
            node.member(3).state = MemberState::Left;
            let public = IpAddr::from([203, 0, 113, 7]);
            node.attributes_of(2).site = Some(public);
            node.attributes_of(2).addresses.insert(public);
            node.plan();

            node.attributes_of(2).addresses.clear();
            if has_moved {
                node.attributes_of(2).site = Some([203, 0, 113, 8].into());
            }
            for _ in 0..60 {
                node.wait(1);
            }
            assert_eq!(node.plan().addresses.owner(public) == Owner::Other, has_moved);
        }
    }

    #[test]
    fn a_saved_address_is_withheld_until_gossip_has_had_time_to_repeat_it() {
        let mut node = Node::new(REQUIRE);
        node.stored.node_addresses.insert(FORMER.into());
        node.wait(100);
        assert!(is_withheld(&mut node));

        let mut node = node.with_peer(2, ENCRYPTING);
        node.attributes_of(2);
        node.wait(14);
        assert!(is_withheld(&mut node));
        node.wait(1);
        assert!(!is_withheld(&mut node));
    }
}
