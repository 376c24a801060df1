//! The addresses that may be a node's, which pods must not reach unencrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use conf::Settings;
use conf::cluster::ClusterState;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::SubnetMap;

use super::ledger::{self, KnownNode, Ledger};
use super::saved::{self, SavedAddresses};
use crate::control::attributes::NodeAttributes;
use kernel::host::detour::HostPortRange;
use plan::inputs::peer_capabilities::PeerCapabilities;

/// Maximum number of addresses that a node advertises besides its underlay address.
pub(super) const ADVERTISED_MAX: usize = 256;

/// Maximum number of ranges of host ports that a node advertises.
pub(super) const PORT_RANGES_MAX: usize = 512;

/// How long an address or a prefix stays withheld after its node has stopped advertising it. It may
/// be moving to another node, or the node's daemon may be restarting.
const LINGER: Duration = Duration::from_secs(15);

/// Maximum number of addresses and prefixes that stay withheld for longer, because a node is down.
const KEPT_MAX: usize = 65_536;

/// Maximum number of nodes that a problem names.
const NODES_NAMED: usize = 5;

pub(super) fn is_external(config: &Settings, address: IpAddr) -> bool {
    config.encryption.external.iter().any(|range| range.contains(address))
}

/// What pods must not reach through the host while encryption is required.
#[derive(Debug, Default)]
pub(in crate::control) struct Withheld {
    saved: SavedAddresses,
    /// What the ledger's file has, once it has been read.
    ledger: Option<Ledger>,
    /// The nodes that have not been removed, including those that gossip has forgotten.
    known: BTreeMap<NodeId, KnownNode>,
    /// What each node has advertised, with the end of its [`LINGER`] time.
    advertised: BTreeMap<(NodeId, IpNetwork), Instant>,
    host_ports: BTreeMap<(NodeId, HostPortRange), Instant>,
    /// The former identities of nodes that have been reinstalled at their address.
    superseded: BTreeSet<NodeId>,
    /// The nodes that are down or do not encrypt, and have not been removed.
    down: BTreeSet<NodeId>,
}

/// What gossip and the API server say about the nodes.
pub(super) struct Nodes<'a> {
    pub(super) config: &'a Settings,
    pub(super) own: NodeId,
    pub(super) map: &'a SubnetMap,
    pub(super) attributes: &'a NodeAttributes,
    pub(super) state: &'a ClusterState,
    /// Whether every node has a Node object in `state`.
    pub(super) are_listed: bool,
    /// Whether every live peer that encrypts has advertised its addresses.
    pub(super) have_attributes: bool,
}

impl Withheld {
    /// Follows the nodes and saves the result. Returns a problem, if there is any.
    pub(super) fn update(
        &mut self,
        nodes: &Nodes<'_>,
        is_routable: impl Fn(IpNetwork) -> bool,
        now: Instant,
    ) -> Option<String> {
        let ledger = nodes.config.paths.state.join(ledger::FILE);
        if self.ledger.is_none() {
            self.load(&ledger, now);
        }
        let former = self.known.get(&nodes.own).map(|own| own.underlay);
        let addresses = self.follow(nodes, is_routable, now);
        self.follow_host_ports(nodes, now);
        let former = former.filter(|own| !addresses.contains(own));
        // Once a peer has answered, the map also has the nodes that are down.
        let is_complete = (nodes.map.members.len() > 1 && nodes.have_attributes)
            || (nodes.are_listed && nodes.state.nodes().count() == 1);
        let path = nodes.config.paths.state.join(saved::FILE);
        let failure = self.saved.update(&path, addresses, is_complete, now).err();
        former.into_iter().for_each(|own| self.saved.forget(own));
        let unsaved = self.store(&ledger).err().map(|why| format!("{why:#}"));
        failure
            .map(|why| format!("cannot use {}: {why:#}", path.display()))
            .or(unsaved)
            .or_else(|| nodes.strangers())
            .or_else(|| self.stranded(nodes))
    }

    fn load(&mut self, path: &Path, now: Instant) {
        let ledger = Ledger::read(path).unwrap_or_else(|error| {
            tracing::warn!("ignoring {}; {} still applies: {error:#}", path.display(), saved::FILE);
            Ledger::default()
        });
        self.known = ledger.nodes.iter().cloned().collect();
        self.advertised = ledger.advertised.iter().map(|key| (*key, now + LINGER)).collect();
        self.host_ports = ledger.host_ports.iter().map(|range| (*range, now + LINGER)).collect();
        self.ledger = Some(ledger);
    }

    fn store(&mut self, path: &Path) -> anyhow::Result<()> {
        let ledger = Ledger::new(
            &self.known,
            self.advertised.keys().copied().collect(),
            self.host_ports.keys().copied().collect(),
        );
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
        let in_use = BTreeSet::from_iter(
            all().filter(|member| member.state.is_active()).map(|member| member.underlay),
        );
        self.known.extend(all().map(|member| {
            (member.id, KnownNode { name: member.name.clone(), underlay: member.underlay })
        }));
        let live =
            |id: &NodeId| nodes.map.members.get(id).filter(|member| member.state.is_active());
        let absent = || self.known.iter().filter(|(id, _)| **id != nodes.own && live(id).is_none());
        self.superseded = absent()
            .filter(|(id, node)| in_use.contains(&node.underlay) || self.superseded.contains(id))
            .map(|(id, _)| *id)
            .collect();
        let is_removed = |(id, node): &(&NodeId, &KnownNode)| {
            nodes.map.members.get(id).is_some_and(|member| PeerCapabilities::of(member).is_removed)
                || self.superseded.contains(id)
                || is_external(nodes.config, node.underlay)
                || (nodes.are_listed && nodes.state.node(&node.name).is_none())
        };
        let removed = BTreeSet::from_iter(absent().filter(is_removed).map(|(id, _)| *id));
        self.known.retain(|id, _| !removed.contains(id));
        let others = self.known.keys().copied().filter(|id| *id != nodes.own);
        self.down = others
            .filter(|id| live(id).is_none_or(|member| !PeerCapabilities::of(member).encrypts))
            .collect();
        // An address may have moved to a node that cannot say so.
        if !self.down.is_empty() && self.advertised.len() < KEPT_MAX {
            self.advertised.values_mut().for_each(|end| *end = now + LINGER);
        }
        self.advertised.retain(|(id, prefix), end| {
            now < *end && !removed.contains(id) && !is_external(nodes.config, prefix.ip())
        });

        let mut addresses = BTreeSet::from_iter(self.known.values().map(|node| node.underlay));
        let mut complete = BTreeSet::new();
        for member in all().filter(|member| !removed.contains(&member.id)) {
            if member.id == nodes.own {
                complete.insert(&*member.name);
                continue;
            }
            let Some(attributes) = nodes.attributes.others.get(&member.id) else { continue };
            let own = attributes.addresses.iter().take(ADVERTISED_MAX);
            let own = own.filter(|address| !is_external(nodes.config, **address));
            addresses.extend(own.clone());
            let prefixes = attributes.prefixes.iter().take(ADVERTISED_MAX).copied();
            let all = own
                .map(|address| IpNetwork::from(*address))
                .chain(prefixes.filter(|prefix| is_routable(*prefix)));
            self.advertised.extend(all.map(|prefix| ((member.id, prefix), now + LINGER)));
            if !attributes.tunnel_key.is_empty() && !PeerCapabilities::of(member).hides_addresses {
                complete.insert(&*member.name);
            }
        }
        // A Node's other addresses, such as a cloud's ExternalIP, belong to a NAT gateway.
        let others = nodes.state.nodes().filter(|node| !complete.contains(&*node.name));
        addresses.extend(others.flat_map(|node| node.addresses.iter().copied()));
        addresses
    }

    /// Notes the host ports of the other nodes. A node that is down keeps those that it had.
    fn follow_host_ports(&mut self, nodes: &Nodes<'_>, now: Instant) {
        self.host_ports.retain(|(id, _), end| {
            if self.down.contains(id) {
                *end = now + LINGER;
            }
            now < *end
        });
        for (peer, attributes) in nodes.attributes.peers(nodes.map, nodes.own) {
            let ranges = attributes.host_ports.iter().take(PORT_RANGES_MAX);
            self.host_ports.extend(ranges.map(|range| ((peer.id, *range), now + LINGER)));
        }
    }

    pub(super) fn host_ports(&self) -> BTreeSet<HostPortRange> {
        self.host_ports.keys().map(|(_, range)| *range).collect()
    }

    /// Describes the addresses that are withheld because of the nodes that are down. A host
    /// outside the cluster may have taken them over.
    fn stranded(&self, nodes: &Nodes<'_>) -> Option<String> {
        let KnownNode { name, underlay } = self.known.get(self.down.first()?)?;
        let live = nodes.attributes.peers(nodes.map, nodes.own).map(|(_, attributes)| attributes);
        let mut served =
            BTreeSet::from_iter(live.chain([&nodes.attributes.own]).flat_map(|attributes| {
                attributes
                    .addresses
                    .iter()
                    .copied()
                    .map(IpNetwork::from)
                    .chain(attributes.prefixes.iter().copied())
            }));
        // A starting node also advertises its underlay address, until it has chosen that.
        served.extend(nodes.map.reachable(nodes.own).map(|peer| IpNetwork::from(peer.underlay)));
        served.insert((*underlay).into());
        let all = BTreeSet::from_iter(self.advertised.keys().map(|(_, prefix)| *prefix));
        let further = String::from_iter(
            all.difference(&served).take(NODES_NAMED).map(|prefix| format!("{prefix}, ")),
        );
        Some(format!(
            "pods cannot reach {further}{underlay}: encryption is required, and the node {name}, whose \
             daemon is down or does not encrypt, may have these addresses. Repair or remove that node, \
             or see `external` under [encryption]"
        ))
    }

    /// Lists it for a host that has the addresses `own`.
    pub(super) fn list(&self, own: &BTreeSet<IpAddr>) -> BTreeSet<IpNetwork> {
        let advertised = self.advertised.keys().map(|(_, prefix)| *prefix);
        let is_own = |prefix: &IpNetwork| {
            *prefix == IpNetwork::from(prefix.ip()) && own.contains(&prefix.ip())
        };
        advertised.filter(|prefix| !is_own(prefix)).chain(self.saved.withheld(own)).collect()
    }
}

impl Nodes<'_> {
    /// Describes the Nodes that have never run Weft.
    fn strangers(&self) -> Option<String> {
        let members = BTreeSet::from_iter(self.map.members.values().map(|member| &*member.name));
        let strangers = self.state.nodes().filter(|node| !members.contains(&*node.name));
        let names = strangers
            .filter_map(|node| Some(format!("{} ({})", node.name, node.addresses.first()?)));
        let names = Vec::from_iter(names.take(NODES_NAMED)).join(", ");
        (!names.is_empty() && !members.is_empty()).then(|| {
            format!(
                "pods cannot reach the hosts {names}, because encryption is required and no Weft \
                 daemon has joined from them"
            )
        })
    }
}
