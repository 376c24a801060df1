//! The further addresses of nodes, which pods reach through the tunnel.
//!
//! A node advertises them if it encrypts, or if pods would send to them without masquerading: it
//! drops pod addresses that arrive beside the tunnel. With `require`, anything else that is known
//! to be a node's is withheld from pods.

mod ledger;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use conf::cluster::ClusterState;
use conf::cluster::names::reachable_address;
use conf::{EncryptionMode, ObjectSource, Settings};
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::{Member, SubnetMap};
use vswitch::tables::Awaited;

use self::ledger::{KnownNode, Ledger};
use self::saved::SavedAddresses;
use super::attributes::{Attributes, NodeAttributes};
use super::context::Context;
use super::encryption::{ENCRYPTS, REMOVED};
use super::{Control, Topic};

/// Maximum number of addresses that a node advertises besides its underlay address.
const ADVERTISED_MAX: usize = 256;

/// How long an address or a prefix stays withheld after its node has stopped advertising it. It may
/// be moving to another node, or the node's daemon may be restarting.
const LINGER: Duration = Duration::from_secs(15);

/// Maximum number of addresses and prefixes that stay withheld for longer, because a node is down.
const KEPT_MAX: usize = 65_536;

/// The release that encrypts and advertises no addresses.
const WITHOUT_ADDRESSES: &str = "weft/0.1.1+";

/// Maximum number of nodes that a problem names.
const NODES_NAMED: usize = 5;

/// Whether a node with these settings advertises any address.
pub(super) fn are_advertised(config: &Settings) -> bool {
    config.encryption.mode != EncryptionMode::Off
        || !config.host.masquerade
        || !config.routing.no_masquerade.is_empty()
}

pub(super) fn is_unmasqueraded(config: &Settings, address: IpAddr) -> bool {
    !config.host.masquerade || config.routing.no_masquerade.iter().any(|it| it.contains(address))
}

fn is_external(config: &Settings, address: IpAddr) -> bool {
    config.encryption.external.iter().any(|range| range.contains(address))
}

/// Whether every live peer that encrypts has advertised its addresses. They arrive after the peer.
pub(super) fn are_known(cx: &Context, map: &SubnetMap) -> bool {
    let mut encrypting = map.reachable(cx.identity.id).filter(|it| it.software.contains(ENCRYPTS));
    encrypting.all(|peer| cx.attributes.others.contains_key(&peer.id))
}

/// Returns the further addresses of the `absent` nodes. Connections to them wait for the tunnel too.
pub(super) fn of_absent(
    cx: &Context,
    map: &SubnetMap,
    absent: &[IpNetwork],
    awaited: Awaited,
) -> Vec<IpNetwork> {
    if awaited == Awaited::All && !are_known(cx, map) {
        return saved::everything();
    }
    let members = map
        .members
        .values()
        .filter(|it| !it.state.is_active() && absent.contains(&it.underlay.into()));
    let known = members.filter_map(|member| Some((member, cx.attributes.others.get(&member.id)?)));
    known
        .flat_map(|(member, attributes)| tunnelled(&cx.config, member, attributes))
        .map(IpNetwork::from)
        .collect()
}

/// Returns the further addresses of `peer` that pods reach through the tunnel.
fn tunnelled(
    config: &Settings,
    peer: &Member,
    attributes: &Attributes,
) -> impl Iterator<Item = IpAddr> {
    let encrypts =
        config.encryption.mode != EncryptionMode::Off && peer.software.contains(ENCRYPTS);
    let all = attributes.addresses.iter().copied().take(ADVERTISED_MAX);
    all.filter(move |it| (encrypts && !is_external(config, *it)) || is_unmasqueraded(config, *it))
}

/// What pods must not reach through the host while encryption is required.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    saved: SavedAddresses,
    /// What the ledger's file has, once it has been read.
    ledger: Option<Ledger>,
    /// The nodes that have not been removed, including those that gossip has forgotten.
    known: BTreeMap<NodeId, KnownNode>,
    /// What each node has advertised, with the end of its [`LINGER`] time.
    advertised: BTreeMap<(NodeId, IpNetwork), Instant>,
    /// The former identities of nodes that have been reinstalled at their address.
    superseded: BTreeSet<NodeId>,
    /// The nodes that are down or do not encrypt, and have not been removed.
    down: BTreeSet<NodeId>,
}

/// What gossip and the API server say about the nodes.
struct Nodes<'a> {
    config: &'a Settings,
    own: NodeId,
    map: &'a SubnetMap,
    attributes: &'a NodeAttributes,
    state: &'a ClusterState,
    /// Whether every node has a Node object in `state`.
    are_listed: bool,
}

impl Withheld {
    fn load(&mut self, path: &Path, now: Instant) {
        let ledger = Ledger::read(path).unwrap_or_else(|error| {
            tracing::warn!("ignoring {}; {} still applies: {error:#}", path.display(), saved::FILE);
            Ledger::default()
        });
        self.known = ledger.nodes.iter().cloned().collect();
        self.advertised = ledger.advertised.iter().map(|it| (*it, now + LINGER)).collect();
        self.ledger = Some(ledger);
    }

    fn store(&mut self, path: &Path) -> anyhow::Result<()> {
        let ledger = Ledger::new(&self.known, self.advertised.keys().copied().collect());
        if self.ledger.as_ref() != Some(&ledger) {
            ledger.write(path)?;
            self.ledger = Some(ledger);
        }
        Ok(())
    }

    /// Returns the addresses of the nodes that have not been removed, and notes what they advertise.
    /// `is_routable` selects the prefixes that would be routed to them.
    fn follow(
        &mut self,
        nodes: &Nodes<'_>,
        is_routable: impl Fn(IpNetwork) -> bool,
        now: Instant,
    ) -> BTreeSet<IpAddr> {
        let all = || nodes.map.members.values();
        let in_use =
            BTreeSet::from_iter(all().filter(|it| it.state.is_active()).map(|it| it.underlay));
        self.known.extend(
            all().map(|it| (it.id, KnownNode { name: it.name.clone(), underlay: it.underlay })),
        );
        let live = |id: &NodeId| nodes.map.members.get(id).filter(|it| it.state.is_active());
        let absent = || self.known.iter().filter(|(id, _)| **id != nodes.own && live(id).is_none());
        self.superseded = absent()
            .filter(|(id, node)| in_use.contains(&node.underlay) || self.superseded.contains(id))
            .map(|(id, _)| *id)
            .collect();
        let is_removed = |(id, node): &(&NodeId, &KnownNode)| {
            nodes.map.members.get(id).is_some_and(|it| it.software.ends_with(REMOVED))
                || self.superseded.contains(id)
                || is_external(nodes.config, node.underlay)
                || (nodes.are_listed && nodes.state.node(&node.name).is_none())
        };
        let removed = BTreeSet::from_iter(absent().filter(is_removed).map(|(id, _)| *id));
        self.known.retain(|id, _| !removed.contains(id));
        let others = self.known.keys().copied().filter(|id| *id != nodes.own);
        self.down =
            others.filter(|id| live(id).is_none_or(|it| !it.software.contains(ENCRYPTS))).collect();
        // An address may have moved to a node that cannot say so.
        if !self.down.is_empty() && self.advertised.len() < KEPT_MAX {
            self.advertised.values_mut().for_each(|end| *end = now + LINGER);
        }
        self.advertised.retain(|(id, prefix), end| {
            now < *end && !removed.contains(id) && !is_external(nodes.config, prefix.ip())
        });

        let mut addresses = BTreeSet::from_iter(self.known.values().map(|node| node.underlay));
        let mut complete = BTreeSet::new();
        for member in all().filter(|it| !removed.contains(&it.id)) {
            if member.id == nodes.own {
                complete.insert(&*member.name);
                continue;
            }
            let Some(attributes) = nodes.attributes.others.get(&member.id) else { continue };
            let own = attributes.addresses.iter().take(ADVERTISED_MAX);
            let own = own.filter(|it| !is_external(nodes.config, **it));
            addresses.extend(own.clone());
            let prefixes = attributes.prefixes.iter().take(ADVERTISED_MAX).copied();
            let all =
                own.map(|it| IpNetwork::from(*it)).chain(prefixes.filter(|it| is_routable(*it)));
            self.advertised.extend(all.map(|prefix| ((member.id, prefix), now + LINGER)));
            if !attributes.tunnel_key.is_empty() && !member.software.starts_with(WITHOUT_ADDRESSES)
            {
                complete.insert(&*member.name);
            }
        }
        // A Node's other addresses, such as a cloud's ExternalIP, belong to a NAT gateway.
        let others = nodes.state.nodes().filter(|node| !complete.contains(&*node.name));
        addresses.extend(others.flat_map(|node| node.addresses.iter().copied()));
        addresses
    }

    /// Describes the addresses that are withheld because of the nodes that are down. A host
    /// outside the cluster may have taken them over.
    fn stranded(&self, nodes: &Nodes<'_>) -> Option<String> {
        let KnownNode { name, underlay } = self.known.get(self.down.first()?)?;
        let live = nodes.attributes.peers(nodes.map, nodes.own).map(|(_, attributes)| attributes);
        let served = BTreeSet::from_iter(live.chain([&nodes.attributes.own]).flat_map(|it| {
            it.addresses.iter().copied().map(IpNetwork::from).chain(it.prefixes.iter().copied())
        }));
        let all = BTreeSet::from_iter(self.advertised.keys().map(|(_, prefix)| *prefix));
        let further = String::from_iter(
            all.difference(&served).take(NODES_NAMED).map(|it| format!("{it}, ")),
        );
        Some(format!(
            "pods cannot reach {further}{underlay}: encryption is required, and the node {name}, whose \
             daemon is down or does not encrypt, may have these addresses. Repair or remove that node, \
             or see `external` under [encryption]"
        ))
    }

    /// Lists it for a host that has the addresses `own`.
    fn list(&self, own: &BTreeSet<IpAddr>) -> BTreeSet<IpNetwork> {
        let advertised = self.advertised.keys().map(|(_, prefix)| *prefix);
        let is_own = |it: &IpNetwork| *it == IpNetwork::from(it.ip()) && own.contains(&it.ip());
        advertised.filter(|it| !is_own(it)).chain(self.saved.withheld(own)).collect()
    }
}

impl Nodes<'_> {
    /// Describes the Nodes that have never run Weft.
    fn strangers(&self) -> Option<String> {
        let members = BTreeSet::from_iter(self.map.members.values().map(|it| &*it.name));
        let strangers = self.state.nodes().filter(|node| !members.contains(&*node.name));
        let names =
            strangers.filter_map(|it| Some(format!("{} ({})", it.name, it.addresses.first()?)));
        let names = Vec::from_iter(names.take(NODES_NAMED)).join(", ");
        (!names.is_empty() && !members.is_empty()).then(|| {
            format!(
                "pods cannot reach the hosts {names}, because encryption is required and no Weft \
                 daemon has joined from them"
            )
        })
    }
}

impl Control {
    /// Advertises the host's addresses, and tracks those that pods may reach only through the tunnel.
    pub(super) fn update_node_addresses(&mut self) {
        if !are_advertised(&self.cx.config) {
            return;
        }
        let mut own = self.aliases();
        let mut problem = (own.len() > ADVERTISED_MAX).then(|| {
            format!("this host has more than {ADVERTISED_MAX} addresses; pods reach the rest beside the tunnel")
        });
        own.truncate(ADVERTISED_MAX);
        let own = BTreeSet::from_iter(own);
        self.cx.dirty.tables |= own != self.cx.attributes.own.addresses;
        self.cx.attributes.edit(|attributes| attributes.addresses = own);
        if self.cx.config.encryption.mode == EncryptionMode::Require {
            let mut withheld = std::mem::take(&mut self.withheld);
            let before = withheld.list(self.host.addresses());
            problem = self.update_withheld(&mut withheld).or(problem);
            self.cx.dirty.tables |= withheld.list(self.host.addresses()) != before;
            self.withheld = withheld;
        }
        self.cx.diagnostics.set_problem(Topic::Services("encrypted nodes"), problem);
    }

    /// Returns a problem, if there is any.
    fn update_withheld(&self, withheld: &mut Withheld) -> Option<String> {
        let (config, cluster) = (&self.cx.config, self.cluster());
        let state = cluster.read();
        let nodes = Nodes {
            config,
            own: self.cx.identity.id,
            map: &self.foreign.gossip,
            attributes: &self.cx.attributes,
            state: &state,
            are_listed: config.objects.source == ObjectSource::Kubernetes
                && self.cluster.is_synced(),
        };
        let ledger = config.paths.state.join(ledger::FILE);
        if withheld.ledger.is_none() {
            withheld.load(&ledger, Instant::now());
        }
        let former = withheld.known.get(&nodes.own).map(|own| own.underlay);
        let addresses =
            withheld.follow(&nodes, |it| self.prefix_fault(it).is_none(), Instant::now());
        let former = former.filter(|own| !addresses.contains(own));
        // Once a peer has answered, the map also has the nodes that are down.
        let has_attributes = are_known(&self.cx, nodes.map);
        let is_complete = (nodes.map.members.len() > 1 && has_attributes)
            || (nodes.are_listed && state.nodes().count() == 1);
        let path = config.paths.state.join(saved::FILE);
        let failure = withheld.saved.update(&path, addresses, is_complete, Instant::now()).err();
        former.into_iter().for_each(|own| withheld.saved.forget(own));
        let unsaved = withheld.store(&ledger).err().map(|why| format!("{why:#}"));
        failure
            .map(|why| format!("cannot use {}: {why:#}", path.display()))
            .or(unsaved)
            .or_else(|| nodes.strangers())
            .or_else(|| withheld.stranded(&nodes))
    }

    /// Returns the host's addresses that other nodes' pods must not reach beside the tunnel.
    fn aliases(&self) -> Vec<IpAddr> {
        let config = &self.cx.config;
        let ranges = [&config.lease.ranges, self.cluster.service_tables().ranges()].concat();
        // Behind NAT, the record in gossip does not have the underlay address.
        let known = self.foreign.gossip.members.get(&self.cx.identity.id).map(|it| it.underlay);
        let is_alias = |address: &IpAddr| {
            reachable_address(&address.to_string()).is_ok()
                && Some(*address) != known.or_else(|| self.node.underlay_address())
                && !ranges.iter().any(|range| range.contains(*address))
                && ((config.encryption.mode != EncryptionMode::Off
                    && !is_external(config, *address))
                    || is_unmasqueraded(config, *address))
        };
        self.host.public_addresses().filter(is_alias).collect()
    }

    /// Returns the underlay address of the peer to which each further address is tunnelled.
    pub(super) fn address_owners(&self) -> BTreeMap<IpAddr, IpAddr> {
        let config = &self.cx.config;
        if !are_advertised(config) {
            return BTreeMap::new();
        }
        let peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let claims = peers.flat_map(|(peer, attributes)| {
            let addresses = tunnelled(config, peer, attributes);
            addresses.filter(|it| !self.host.addresses().contains(it)).map(|it| (it, peer.underlay))
        });
        owners(claims, config.encryption.mode == EncryptionMode::Require)
    }

    /// Returns the addresses that pods must not reach through the host, which would bypass required
    /// encryption: those of the nodes that are `absent`, and all others of known nodes.
    pub(super) fn withheld(&self, absent: &[IpNetwork]) -> Vec<IpNetwork> {
        if self.cx.config.encryption.mode != EncryptionMode::Require {
            return Vec::new();
        }
        let all = absent.iter().copied().chain(self.withheld.list(self.host.addresses()));
        all.filter(|it| it.prefix() == 0 || !is_external(&self.cx.config, it.ip())).collect()
    }
}

/// Maps each address to the node that claims it. One that several nodes have, as with anycast, is
/// left to the network, unless it `must_tunnel`.
fn owners(
    claims: impl Iterator<Item = (IpAddr, IpAddr)>,
    must_tunnel: bool,
) -> BTreeMap<IpAddr, IpAddr> {
    let mut owners = BTreeMap::<_, Option<IpAddr>>::new();
    for (address, node) in claims {
        let choose =
            |owner: &mut Option<IpAddr>| *owner = (*owner).min(Some(node)).filter(|_| must_tunnel);
        owners.entry(address).and_modify(choose).or_insert(Some(node));
    }
    owners.into_iter().filter_map(|(address, owner)| Some((address, owner?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_addresses_have_an_owner_only_if_they_must() {
        let [one, two, own, shared] = [1, 2, 3, 4].map(|last| IpAddr::from([192, 0, 2, last]));
        let claims = [(shared, two), (own, two), (shared, one)];
        assert_eq!(owners(claims.into_iter(), false), [(own, two)].into());
        assert_eq!(owners(claims.into_iter(), true), [(own, two), (shared, one)].into());
    }
}
