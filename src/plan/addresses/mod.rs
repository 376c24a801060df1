//! Whose address is this?
//!
//! A node has addresses in several [`Role`]s, and each feature needs some of them. The methods of
//! [`Addresses`] are the only place that says which.
//!
//! An address may also be classified as possibly a node's, and required encryption blocks it then. A new kind
//! of node address needs a decision only here, as in `public.rs`.

mod forgotten;
mod host_ports;
mod local_ranges;
mod own;
mod prefixes;
mod public;
mod reused;
mod saved;
mod site_problems;
mod sites;
mod withheld;

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use conf::{EncryptionMode, NodeConfig};
use ipnetwork::IpNetwork;
use overlay::alias::is_alias;
use overlay::node_id::NodeId;
use overlay::subnet::{Claim, Member};
use vswitch::mac::Mac;

use self::forgotten::{Forgotten, Remembered};
use self::host_ports::HostPorts;
pub(crate) use self::own::ethernet_subnets;
pub use self::own::{Nat, are_tunnelled, include_local_routes};
pub use self::prefixes::PREFIXES_MAX;
use self::reused::Reused;
use self::sites::Sites;
use self::withheld::Withheld;
use crate::draft::{Draft, Subject};
use crate::inputs::attributes::HostPortRange;
use crate::inputs::gateway;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::stored::Ledger;
use crate::paths::tunnels;

/// Maximum number of addresses that a node advertises besides its underlay address.
pub(crate) const ADVERTISED_MAX: usize = 256;

/// Maximum number of MAC addresses that a node advertises.
const MACS_MAX: usize = 16;

/// How long news take at most to reach a node that gossip does not suspect.
pub(crate) const NEWS_TIME: Duration = Duration::from_secs(5);

/// How a node has an address, and how that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It is in the node's gossip record. Behind NAT, that is a public address or an alias.
    Underlay,
    /// It is the first address of one of the node's subnets.
    Gateway,
    /// The node advertises it, and it does not mean another machine at this site.
    Further,
    /// Only the Node object has it.
    Declared,
}

/// The answer of [`Addresses::owner`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner<'a> {
    /// A node's host.
    Node {
        /// The node.
        name: &'a str,
        /// How it has the address.
        role: Role,
    },
    /// Not known to be a node, but required encryption must assume so.
    PossiblyNode,
    /// No node.
    Other,
}

/// The addresses of all nodes, as they count at this node's site.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    nodes: BTreeMap<NodeId, NodeAddresses>,
    /// The addresses in the Node objects, by name.
    declared: BTreeMap<Arc<str>, Box<[IpAddr]>>,
    /// Those, the `underlays` and the `forgotten` ones.
    official: BTreeSet<IpAddr>,
    /// The underlay addresses in gossip, and this host's.
    underlays: BTreeSet<IpAddr>,
    /// The addresses to which tunnels have led, of the nodes that gossip has just forgotten.
    pub(crate) forgotten: BTreeSet<IpAddr>,
    /// All addresses of each node that gossip has or has just forgotten.
    by_name: BTreeMap<Arc<str>, BTreeSet<IpAddr>>,
    /// Those, and the `official` ones.
    all: BTreeSet<IpAddr>,
    /// The addresses at which only this node's pods reach its host.
    pub unadvertised: BTreeSet<IpAddr>,
    /// The MAC addresses of the other nodes' hosts. Any address that they answer for is possibly a node's.
    pub(crate) macs: BTreeSet<Mac>,
    /// The pod and Service ranges.
    ranges: Vec<IpNetwork>,
    /// This node's addresses, if it advertises another than its host's.
    pub nat: Option<Nat>,
    /// Its public address, if a NAT gateway has one for it alone.
    pub(crate) translated: Option<Nat>,
    /// The prefixes that are routed to the guests of other nodes.
    pub guest_prefixes: Vec<GuestPrefix>,
    /// What may be another node's, so that pods must not reach it unencrypted. Empty unless
    /// encryption is required.
    pub(crate) withheld: BTreeSet<IpNetwork>,
    /// Those of them that are the public addresses of nodes behind NAT.
    pub(crate) withheld_sites: BTreeSet<IpAddr>,
    /// What has lately stopped being withheld.
    pub(crate) released: BTreeSet<IpNetwork>,
    /// The ranges that other nodes' hosts accept as a whole, if encryption is required.
    pub(crate) local_ranges: BTreeSet<IpNetwork>,
    /// The host ports of other nodes, if encryption is required or any policy exists.
    pub(crate) host_ports: BTreeSet<HostPortRange>,
    /// The local pods' addresses that the nodes with these VTEP addresses may take for those of former pods.
    pub(crate) reused: BTreeMap<IpAddr, BTreeSet<Mac>>,
}

/// The addresses of one member of the map.
#[derive(Debug, PartialEq, Eq)]
struct NodeAddresses {
    name: Arc<str>,
    /// Whether it is this node, or a peer that traffic is sent to.
    is_live: bool,
    /// Whether it was uninstalled.
    is_removed: bool,
    /// Whether it is at another site, as far as that is known.
    is_elsewhere: bool,
    underlay: IpAddr,
    gateways: Vec<IpAddr>,
    further: BTreeSet<IpAddr>,
    /// Those of them that pods reach through the tunnel.
    tunnelled: Vec<IpAddr>,
    /// What it advertises, but means another machine at this site.
    set_aside: BTreeSet<IpAddr>,
    /// The address of its host's underlay, if it is behind NAT.
    private: Option<IpAddr>,
}

/// A prefix behind a guest of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuestPrefix {
    /// The prefix.
    pub prefix: IpNetwork,
    /// The underlay address of that node.
    pub(crate) node: IpAddr,
}

/// What the next plan has to know about addresses.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    remembered: Remembered,
    /// The further addresses that this node advertises.
    own: BTreeSet<IpAddr>,
    /// `None` before the first plan.
    sites: Option<Sites>,
    /// Whether this node was last known to be the only one at its site.
    is_alone: bool,
    withheld: Option<Withheld>,
    host_ports: HostPorts,
    reused: Option<Reused>,
}

impl Memory {
    /// The addresses to store for the next daemon, unless their file has to stay as it is.
    pub fn node_addresses(&self) -> Option<&BTreeSet<IpAddr>> {
        self.withheld.as_ref()?.saved()
    }

    /// Its part of the ledger.
    pub(crate) fn ledger(&self) -> Ledger {
        let mut ledger = self.withheld.as_ref().map(Withheld::ledger).unwrap_or_default();
        ledger.own.clone_from(&self.own);
        self.remembered.save(&mut ledger);
        self.host_ports.save(&mut ledger);
        self.reused.iter().for_each(|reused| reused.save(&mut ledger));
        self.sites.iter().for_each(|sites| sites.save(&mut ledger));
        ledger
    }
}

impl Addresses {
    pub(crate) fn plan(draft: &mut Draft<'_>, memory: &mut Memory) -> Self {
        let nat = Nat::of(draft);
        draft.own.site = draft.probes.sites.public.filter(|_| draft.has_alias());
        memory.is_alone = public::is_alone(draft).unwrap_or(memory.is_alone);
        let takes_site = memory.is_alone && public::owns_site(draft, &memory.own);
        let translated = public::translated(draft, nat, takes_site);
        let own_problem = own::advertise(draft, nat, translated);
        memory.own.clone_from(&draft.own.addresses);

        let sites = memory.sites.get_or_insert_with(|| Sites::resume(&draft.stored.ledger));
        sites.follow(draft, |id| memory.remembered.has(id));
        draft.own.settled_s = sites.settled_s.filter(|_| draft.has_alias());

        let members = draft.map.members.values();
        let nodes = members.map(|member| (member.id, NodeAddresses::of(draft, sites, member)));
        let nodes = BTreeMap::from_iter(nodes);

        let Forgotten { tunnelled: forgotten, mut by_name } =
            memory.remembered.follow(draft, &nodes);

        // A node that is down is still a node, unless another has replaced it.
        let live = nodes.values().filter(|node| node.is_live);
        let live = BTreeSet::from_iter(live.map(|node| &node.name));
        let counts =
            |node: &&NodeAddresses| node.is_live || !(node.is_removed || live.contains(&node.name));
        for node in nodes.values().filter(counts) {
            by_name.entry(Arc::clone(&node.name)).or_default().extend(node.all());
        }

        let underlays = nodes.values().map(|node| node.underlay).chain(draft.underlay_address());
        let underlays = BTreeSet::from_iter(underlays);
        let declared = || draft.state.nodes();
        let official = declared().flat_map(|it| &it.addresses).chain(&underlays).chain(&forgotten);
        let official = BTreeSet::from_iter(official.copied());
        let all = by_name.values().flatten().chain(&official).copied().collect();

        let mut addresses = Self {
            nodes,
            declared: declared().map(|it| (Arc::clone(&it.name), it.addresses.clone())).collect(),
            official,
            by_name,
            all,
            underlays,
            forgotten,
            unadvertised: own::unadvertised(draft),
            macs: memory.remembered.macs(),
            ranges: draft.cluster_ranges().collect(),
            nat,
            translated,
            ..Self::default()
        };
        addresses.guest_prefixes = prefixes::of_peers(draft, &addresses);

        let mut problem = None;
        if draft.requires_encryption() {
            let withheld = memory.withheld.get_or_insert_with(|| Withheld::resume(draft.stored));
            problem = withheld.follow(draft, &addresses);
            addresses.withheld = withheld.list(draft);
            addresses.withheld_sites = withheld.sites();
            addresses.released = withheld.released(&addresses.withheld, draft.now);
            addresses.local_ranges = withheld.local_ranges();
        }
        draft.report(Subject::EncryptedNodes, problem.or(own_problem));

        let is_down = |id| {
            let is_described = addresses.nodes.get(&id).is_some_and(|node| node.is_live)
                && draft.attributes.others.contains_key(&id);
            (!is_described && memory.remembered.has(id))
                || memory.withheld.as_ref().is_some_and(|withheld| withheld.is_down(id))
        };
        addresses.host_ports = memory.host_ports.follow(draft, is_down);

        let reused = memory.reused.get_or_insert_with(|| Reused::resume(draft));
        addresses.reused = reused.follow(draft, |id| memory.remembered.has(id));

        let problem = site_problems::first(draft, &addresses, &mut sites.missing);
        draft.report(Subject::Sites, problem);

        addresses
    }

    /// Says whose host `address` leads to.
    pub fn owner(&self, address: IpAddr) -> Owner<'_> {
        let live_first = [true, false]
            .into_iter()
            .flat_map(|is_live| self.nodes.values().filter(move |node| node.is_live == is_live));
        for node in live_first {
            if let Some(role) = node.role(address) {
                return Owner::Node { name: &node.name, role };
            }
        }

        match self.declared.iter().find(|(_, declared)| declared.contains(&address)) {
            Some((name, _)) => Owner::Node { name, role: Role::Declared },
            None if self.withheld.iter().any(|prefix| prefix.contains(address)) => {
                Owner::PossiblyNode
            }
            None => Owner::Other,
        }
    }

    /// The addresses that a node's name stands for, the primary one first.
    pub(crate) fn of_name(&self, name: &str) -> impl Iterator<Item = IpAddr> {
        let declared = self.declared.get(name).into_iter().flatten();
        let in_gossip = self
            .live(name)
            .into_iter()
            .flat_map(|node| iter::once(&node.underlay).chain(&node.gateways));
        declared.chain(in_gossip).copied().filter(|address| !address.is_unspecified())
    }

    /// The source of the packets that the host at `address` sends through the tunnel to `destination`.
    pub fn tunnel_source(&self, address: IpAddr, destination: IpAddr) -> Option<IpAddr> {
        let Owner::Node { name, .. } = self.owner(address) else { return None };
        self.live(name)?.gateways.iter().copied().find(|own| own.is_ipv4() == destination.is_ipv4())
    }

    fn live(&self, name: &str) -> Option<&NodeAddresses> {
        self.nodes.values().find(|node| node.is_live && *node.name == *name)
    }

    /// Whether the cluster names a node by `address`, in gossip or in a Node object. Such an address
    /// cannot be announced.
    pub(crate) fn is_official(&self, address: IpAddr) -> bool {
        self.official.contains(&address)
    }

    pub(crate) fn is_underlay(&self, address: IpAddr) -> bool {
        self.underlays.contains(&address)
    }

    /// The underlay addresses, and those to which tunnels have led until gossip forgot their nodes.
    pub(crate) fn tunnel_ends(&self) -> impl Iterator<Item = IpAddr> {
        self.underlays.union(&self.forgotten).copied()
    }

    /// The addresses to which a tunnel should lead, of the nodes to whose underlay address none does.
    pub(crate) fn of_absent_nodes(
        &self,
        has_tunnel: impl Fn(IpAddr) -> bool,
    ) -> impl Iterator<Item = IpAddr> {
        let absent =
            self.nodes.values().filter(move |node| !node.is_removed && !has_tunnel(node.underlay));
        let of_absent = absent.flat_map(|node| node.tunnelled.iter().chain([&node.underlay]));
        of_absent.chain(&self.forgotten).copied()
    }

    /// Every address that is known to be a node's, in any role. Egress addresses do not apply to them.
    pub fn all(&self) -> impl Iterator<Item = IpAddr> {
        self.all.iter().copied()
    }

    pub(crate) fn is_of_node(&self, address: IpAddr) -> bool {
        self.all.contains(&address)
    }

    /// Returns the pod range, the Service range or the node's address that contains `address`.
    pub(crate) fn cluster_prefix(&self, address: IpAddr) -> Option<IpNetwork> {
        let is_of_node = self.is_of_node(address) || self.unadvertised.contains(&address);
        let range = self.ranges.iter().copied().find(|range| range.contains(address));
        range.or_else(|| is_of_node.then(|| address.into()))
    }

    /// The addresses that nodes have told each other, including those that mean another machine here.
    fn claimed(&self) -> BTreeSet<IpAddr> {
        let advertised = self.nodes.values().flat_map(|node| node.further.union(&node.set_aside));
        advertised.chain(&self.underlays).copied().collect()
    }

    /// The addresses of each node that policies and the flow log add to those in its Node object.
    pub fn further(&self) -> BTreeMap<Arc<str>, BTreeSet<IpAddr>> {
        self.by_name.clone()
    }

    /// The addresses that stand beside the alias of each live node that has one.
    pub fn private(&self) -> BTreeMap<NodeId, IpAddr> {
        let aliased = self.nodes.iter().filter(|(_, node)| node.is_live && is_alias(node.underlay));
        let private = aliased.filter_map(|(id, node)| {
            Some((*id, node.private.filter(|address| !node.set_aside.contains(address))?))
        });
        private.collect()
    }

    /// The addresses of a node that are taken for those of machines at this site.
    pub fn set_aside_of(&self, id: NodeId) -> impl Iterator<Item = IpAddr> {
        self.nodes.get(&id).into_iter().flat_map(|node| &node.set_aside).copied()
    }

    /// The further addresses of a node.
    pub fn further_of(&self, id: NodeId) -> impl Iterator<Item = IpAddr> {
        self.nodes.get(&id).into_iter().flat_map(|node| &node.further).copied()
    }

    /// Those of them that pods reach through the tunnel.
    pub fn tunnelled_to(&self, id: NodeId) -> &[IpAddr] {
        self.nodes.get(&id).map_or(&[], |node| &node.tunnelled)
    }
}

impl NodeAddresses {
    fn of(draft: &Draft<'_>, sites: &Sites, member: &Member) -> Self {
        let is_own = member.id == draft.id();
        let is_elsewhere = !is_own && sites.is_elsewhere(draft, member);
        let attributes = draft.attributes_of(member.id);

        let advertised =
            attributes.into_iter().flat_map(|node| &node.addresses).take(ADVERTISED_MAX);
        let (set_aside, further): (_, BTreeSet<IpAddr>) = advertised
            .partition(|address| is_elsewhere && sites.is_local_here(draft, member.id, **address));

        let private = match is_own {
            true => draft.underlay_address().filter(|_| draft.has_alias()),
            false => attributes.and_then(|node| Some(node.private_link.as_ref()?.address)),
        };
        // Across NAT, `external` says that the address means another machine here.
        let is_across_nat = is_elsewhere || is_alias(member.underlay);
        let is_guarded = |address: IpAddr| {
            attributes.is_some_and(|node| node.guards(address))
                && !(is_across_nat && is_external(draft.config, address))
        };
        // Anyone can answer ARP, so a contested address stays withheld and leads to neither machine.
        let is_tunnelled = |address: &IpAddr| {
            let is_encrypted = tunnels::is_encrypted(draft, member);
            (needs_tunnel(draft.config, is_encrypted, *address) || is_guarded(*address))
                && !sites::is_contested(draft, member, *address)
        };

        let subnets = member
            .leases
            .iter()
            .filter(|lease| lease.claim == Claim::Held && !lease.contested && !member.shadowed);

        Self {
            name: member.name.as_str().into(),
            is_live: is_own || (member.state.is_active() && !member.shadowed),
            is_removed: PeerCapabilities::of(member).is_removed,
            is_elsewhere,
            underlay: member.underlay,
            gateways: subnets.map(|lease| gateway(lease.prefix)).collect(),
            tunnelled: further.iter().copied().filter(is_tunnelled).collect(),
            further,
            set_aside,
            private,
        }
    }

    fn all(&self) -> impl Iterator<Item = IpAddr> {
        self.further.iter().chain(&self.gateways).copied().chain([self.underlay])
    }

    fn role(&self, address: IpAddr) -> Option<Role> {
        if address == self.underlay {
            Some(Role::Underlay)
        } else if self.gateways.contains(&address) {
            Some(Role::Gateway)
        } else {
            self.further.contains(&address).then_some(Role::Further)
        }
    }
}

/// Whether pods must reach a further address of a node through the tunnel: to encrypt the packets, or
/// because the node drops pod addresses that arrive beside it.
pub(crate) fn needs_tunnel(config: &NodeConfig, node_encrypts: bool, address: IpAddr) -> bool {
    let is_encrypted = config.encryption.mode != EncryptionMode::Off && node_encrypts;
    (is_encrypted && !is_external(config, address)) || is_unmasqueraded(config, address)
}

/// Whether the operator has declared `address` not to be a node's.
pub fn is_external(config: &NodeConfig, address: IpAddr) -> bool {
    config.encryption.external.iter().any(|range| range.contains(address))
}

pub(crate) fn is_unmasqueraded(config: &NodeConfig, address: IpAddr) -> bool {
    !config.host.masquerade
        || config.routing.no_masquerade.iter().any(|range| range.contains(address))
}

/// Whether every live peer that encrypts has advertised its addresses. They arrive after the peer.
pub(crate) fn are_known(draft: &Draft<'_>) -> bool {
    let mut encrypting = draft.peers().filter(|peer| PeerCapabilities::of(peer).encrypts);
    encrypting.all(|peer| draft.attributes.others.contains_key(&peer.id))
}

/// Returns the prefixes that cover all addresses.
pub(crate) fn everything() -> impl Iterator<Item = IpNetwork> {
    let any = [IpAddr::from([0; 4]), IpAddr::from([0; 16])];
    any.into_iter().flat_map(|any| IpNetwork::new(any, 0))
}
