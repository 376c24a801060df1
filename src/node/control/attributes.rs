//! The attributes that nodes share through the replicated table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clusterset::gateway::LinkState;
use clusterset::link::LinkId;
use ipnetwork::IpNetwork;
use overlay::agent::Sharing;
use overlay::entries::{Entries, Key};
use overlay::node_id::NodeId;
use overlay::subnet::{Member, SubnetMap};
use serde::{Deserialize, Serialize};

use kernel::host::detour::HostPortRange;
use kernel::host::private_link::PrivateLink;

/// What a node advertises besides its record. Readers ignore unknown fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Attributes {
    /// The L2 segments in which it has members, and the port that carries them.
    pub(super) segments: BTreeSet<String>,
    pub(super) segment_port: u16,
    /// The prefixes that are routed to its ports.
    pub(super) prefixes: Vec<IpNetwork>,
    /// The digests of the applied objects that it has stored, and of its manifest files.
    pub(super) objects: u64,
    pub(super) manifests: u64,
    /// Why the pod at each of these addresses fails its readiness probe.
    pub(super) unready: BTreeMap<IpAddr, String>,
    /// Its WireGuard public key in Base64, if it encrypts.
    pub(super) tunnel_key: String,
    /// The host's addresses besides the one in its record: see [`super::node_addresses`].
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Those of them that serve NodePorts.
    pub(super) node_port_addresses: BTreeSet<IpAddr>,
    /// The host ports on all its addresses, if it encrypts.
    pub(super) host_ports: Vec<HostPortRange>,
    /// Its place on its own network, if it is behind NAT.
    pub(super) private_link: Option<PrivateLink>,
    /// The public address of its NAT router, if it has an alias.
    pub(super) site: Option<IpAddr>,
    /// The addresses that this node has taken out of `addresses`: see [`super::sites`].
    #[serde(skip)]
    pub(super) set_aside: BTreeSet<IpAddr>,
    /// Some of the live nodes to which its data path is down, and whether those are all of them.
    pub(super) unreachable: BTreeSet<NodeId>,
    pub(super) is_isolated: bool,
    /// Its addresses in the subnets on which it announces addresses.
    pub(super) pool_subnets: Vec<IpNetwork>,
    /// The interfaces that announcements name, and that it lacks or that are down.
    pub(super) missing_interfaces: BTreeSet<String>,
    /// The digest of its LoadBalancer pools.
    pub(super) pools: u64,
    /// The egress addresses that it holds, each with the term of its claim.
    pub(super) egress: BTreeMap<IpAddr, u32>,
    /// Why it could not carry the traffic of some, as in `has no BGP session`.
    pub(super) egress_obstacles: BTreeMap<IpAddr, String>,
    /// Whether it cannot hold any, because its nftables table does not load.
    pub(super) lacks_nftables: bool,
    /// The state of the links of which it is a gateway.
    pub(super) links: BTreeMap<LinkId, LinkState>,
    /// Whether its daemon is being replaced, so that ARP requests go unanswered for a moment.
    pub(super) is_handing_over: bool,
}

impl Attributes {
    /// Returns the attributes on which announcements depend.
    fn reach(&self) -> impl PartialEq {
        let links = (&self.pool_subnets, &self.missing_interfaces, self.pools);
        (&self.unreachable, self.is_isolated, links, self.is_handing_over)
    }
}

/// This node's attributes and those of the others.
#[derive(Debug, Default)]
pub(super) struct NodeAttributes {
    pub(super) channels: Sharing,
    pub(super) own: Attributes,
    seen: Entries,
    pub(super) others: BTreeMap<NodeId, Attributes>,
}

impl NodeAttributes {
    /// Changes this node's attributes, and advertises them if they differ.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Attributes)) {
        let before = self.own.clone();
        change(&mut self.own);
        if self.own != before {
            let text = serde_json::to_string(&self.own).expect("attributes have only string keys");
            self.channels.own.send_modify(|own| own.attributes = text);
        }
    }

    /// Returns the attributes of any node. `own` is this one.
    pub(super) fn of(&self, id: NodeId, own: NodeId) -> Option<&Attributes> {
        if id == own { Some(&self.own) } else { self.others.get(&id) }
    }

    /// Iterates over the reachable peers that have attributes.
    pub(super) fn peers<'a>(
        &'a self,
        map: &'a SubnetMap,
        own: NodeId,
    ) -> impl Iterator<Item = (&'a Member, &'a Attributes)> {
        let has_any = !self.others.is_empty();
        let peers = has_any.then(|| map.reachable(own)).into_iter().flatten();
        peers.filter_map(|member| Some((member, self.others.get(&member.id)?)))
    }

    /// Returns whether the reach of any node has changed.
    pub(super) fn update(&mut self, entries: &Entries) -> bool {
        let mut has_changed = false;
        self.others.retain(|id, _| entries.get(&Key::Node(*id)).is_some());
        for entry in entries.differing(&self.seen) {
            let Key::Node(id) = entry.key() else { continue };
            let text = entry.value().filter(|text| !text.is_empty()).unwrap_or("{}");
            let mut attributes: Attributes = serde_json::from_str(text).unwrap_or_else(|error| {
                tracing::warn!(node = %id, "ignoring a node's attributes: {error}");
                Attributes::default()
            });
            // A successor advertises before it has looked at its links.
            if attributes.is_handing_over
                && attributes.pool_subnets.is_empty()
                && attributes.missing_interfaces.is_empty()
                && let Some(old) = self.others.get(id)
            {
                attributes.pool_subnets.clone_from(&old.pool_subnets);
                attributes.missing_interfaces.clone_from(&old.missing_interfaces);
            }
            let old = self.others.remove(id).unwrap_or_default();
            has_changed |= attributes.reach() != old.reach();
            self.others.insert(*id, attributes);
        }
        self.seen = entries.clone();
        has_changed
    }
}
