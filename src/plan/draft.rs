//! What all stages of planning share: the inputs, and the attributes and problems so far.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use api::LeasePhase;
use conf::EncryptionMode;
use ipnetwork::IpNetwork;
use overlay::alias::is_alias;
use overlay::node_id::NodeId;
use overlay::subnet::{Member, SubnetMap};
use vswitch::policy::Enforcement;

use crate::inputs::Inputs;
use crate::inputs::attributes::Attributes;
use crate::inputs::membership::ISOLATION_PREFIX;
use crate::inputs::peer_capabilities::PeerCapabilities;

/// What a problem is about. Each subject has at most one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The switch's tables are full.
    Tables,
    /// The data path to the node at this address is down.
    PathDown(IpAddr),
    /// The path MTU to the node at this address is below the MTU at both ends.
    PathNarrow(IpAddr),
    /// An address has no link to be announced on.
    AnnouncerLinks,
    /// Domain names in policies cannot work.
    DomainNames,
    /// Required encryption makes addresses unreachable, or cannot cover them.
    EncryptedNodes,
    /// A pod reaches other nodes beside the tunnel, although encryption is required.
    UnencryptedPod,
    /// A Service's endpoints are all on nodes without Weft.
    ForeignEndpoints,
    /// A static peer or a flannel node is ignored.
    ForeignPeers,
    /// A Service lacks a working LoadBalancer IP.
    PoolAddresses,
    /// The nodes have different LoadBalancer pools.
    PoolsDiffer,
    /// A pod has no network, because it has no Pod object.
    Orphans,
    /// A Service range is ignored.
    Ranges,
    /// No node can serve all Services that share an address.
    SharedAddress,
    /// The Service range contains the underlay address.
    UnderlayOverlap,
    /// A rule of the host's firewall names traffic that never passes it.
    MissedRule,
    /// The rules of kube-proxy are on the host.
    KubeProxy,
    /// The pods' MTU cannot carry IPv6.
    Mtu,
    /// A node forwards without its daemon.
    Unattended,
    /// A node behind NAT is unreachable, or its address is ambiguous.
    Sites,
    /// A Service translates an SCTP port.
    SctpPorts,
    /// A host port takes the traffic of a NodePort.
    HiddenNodePort,
    /// An address of a pool is not announced where its clients may be.
    Unannounced,
}

/// A node that can announce addresses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LiveNode<'a> {
    pub(crate) id: NodeId,
    pub(crate) name: &'a str,
    pub(crate) underlay: IpAddr,
}

/// A plan in progress. Dereferences to its [`Inputs`].
pub(crate) struct Draft<'a> {
    inputs: &'a Inputs<'a>,
    /// All nodes, including those that do not gossip.
    pub(crate) map: &'a Arc<SubnetMap>,
    /// The addresses of the local pods whose Pod object is still that of a predecessor.
    pub(crate) awaiting_object: &'a BTreeSet<IpAddr>,
    pub(crate) now: Instant,
    /// This node's attributes, as far as they are planned.
    pub(crate) own: Attributes,
    pub(crate) problems: BTreeMap<Subject, String>,
}

impl<'a> Deref for Draft<'a> {
    type Target = Inputs<'a>;

    fn deref(&self) -> &Inputs<'a> {
        self.inputs
    }
}

impl<'a> Draft<'a> {
    pub(crate) fn new(
        inputs: &'a Inputs<'a>,
        map: &'a Arc<SubnetMap>,
        awaiting_object: &'a BTreeSet<IpAddr>,
        now: Instant,
    ) -> Self {
        Self {
            inputs,
            map,
            awaiting_object,
            now,
            own: Attributes {
                prefix_guests: inputs.ports.prefix_guests(),
                ..inputs.attributes.own.clone()
            },
            problems: BTreeMap::new(),
        }
    }

    pub(crate) fn report(&mut self, subject: Subject, problem: Option<String>) {
        self.problems.extend(problem.map(|text| (subject, text)));
    }

    pub(crate) fn id(&self) -> NodeId {
        self.identity.id
    }

    /// Iterates over the other nodes that are alive.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &'a Member> + use<'a> {
        self.map.reachable(self.id())
    }

    /// Iterates over those of them that have attributes.
    pub(crate) fn advertising_peers(
        &self,
    ) -> impl Iterator<Item = (&'a Member, &'a Attributes)> + use<'a> {
        self.attributes.peers(self.map, self.id())
    }

    pub(crate) fn attributes_of(&self, id: NodeId) -> Option<&Attributes> {
        if id == self.id() { Some(&self.own) } else { self.attributes.others.get(&id) }
    }

    /// Iterates over the nodes that can announce addresses, including this one.
    pub(crate) fn live_nodes(&self) -> impl Iterator<Item = LiveNode<'a>> + use<'a> {
        let others = self.peers().filter(|member| PeerCapabilities::of(member).runs_weft);
        let others = others.map(|member| LiveNode {
            id: member.id,
            name: &member.name,
            underlay: member.underlay,
        });

        // A node without a subnet may not have joined the cluster.
        let identity = self.identity;
        let underlay = self.underlay_address().filter(|_| self.phase == LeasePhase::Held);
        let own =
            underlay.map(|underlay| LiveNode { id: identity.id, name: &identity.name, underlay });

        others.chain(own)
    }

    /// Returns the underlay address in this node's record. Behind NAT, it is not the host's.
    pub(crate) fn advertised_address(&self) -> Option<IpAddr> {
        Some(self.map.members.get(&self.id())?.underlay)
    }

    pub(crate) fn has_alias(&self) -> bool {
        self.advertised_address().is_some_and(is_alias)
    }

    /// Whether `address` is in one of the pod or Service ranges.
    pub(crate) fn is_in_cluster(&self, address: IpAddr) -> bool {
        self.cluster_ranges().any(|range| range.contains(address))
    }

    pub(crate) fn cluster_ranges(&self) -> impl Iterator<Item = IpNetwork> + use<'a> {
        self.config.lease.ranges.iter().chain(self.compiled.service_tables.ranges()).copied()
    }

    /// Whether any policy exists, or may exist because the objects are not loaded.
    pub(crate) fn has_policies(&self) -> bool {
        self.compiled.policies().enforcement() != Enforcement::Off
    }

    /// Whether any policy exists besides those of container networks and of `weft check`.
    pub(crate) fn has_declared_policies(&self) -> bool {
        let mut cluster_wide = self.state.cluster_policies();
        let mut namespaced = self.state.network_policies();
        namespaced.any(|policy| *policy.id.namespace != *flowlog::TEST_NAMESPACE)
            || cluster_wide.any(|policy| !policy.name.starts_with(ISOLATION_PREFIX))
    }

    pub(crate) fn requires_encryption(&self) -> bool {
        self.config.encryption.mode == EncryptionMode::Require
    }
}
