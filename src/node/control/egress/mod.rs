//! Egress addresses: their holders, and the rules that follow for the host and the switch.

mod claims;
mod obstacles;
mod report;
mod routes;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::ObjectSource;
use conf::cluster::{ClusterState, EgressAddress};
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::subnet::MemberState;
use vswitch::tables::{EgressPath, EgressTable};

use self::claims::{Claim, Evidence, Tenure};
use self::saved::Saved;
use super::cluster::{Announcement, ClusterView, live_nodes};
use super::context::{Context, now_unix_s};
use super::diagnostics::Subject;
use super::host::HostNetwork;
use super::node::NodeState;
use announce::Incumbents;
use announce::bgp::Speaker;
use kernel::host::egress::{EgressRules, Rule};
use plan::compile::egress::{Attached, Selection, node_labels};
use plan::inputs::peer_capabilities::PeerCapabilities;

/// Maximum number of addresses in the cluster. One node may have to advertise all of them.
const ADDRESSES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct EgressState {
    addresses: BTreeMap<IpAddr, Address>,
    /// The local pods as of `selection`.
    attached: Vec<Attached>,
    selection: Selection,
    /// The other inputs of `table`.
    surroundings: Surroundings,
    table: Arc<EgressTable>,
    /// Since when this node has had an obstacle for each address.
    obstructed_since: BTreeMap<IpAddr, Instant>,
    bypasses: routes::Bypasses,
    /// The contents of the file.
    saved: Saved,
}

/// The state of one egress address.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Address {
    /// The oldest object that has it, whose `nodeSelector` applies.
    object: Arc<str>,
    /// Why it cannot be used, if so.
    conflict: Option<&'static str>,
    /// The live nodes that may hold it, and those of them that can carry its traffic.
    eligible: BTreeSet<NodeId>,
    serving: BTreeSet<NodeId>,
    tenure: Tenure,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Surroundings {
    /// The path for each address that has a holder.
    paths: BTreeMap<IpAddr, EgressPath>,
    node_addresses: BTreeSet<IpAddr>,
    host_addresses: BTreeSet<IpAddr>,
    has_nftables: bool,
}

impl EgressState {
    pub(super) fn table(&self) -> Arc<EgressTable> {
        Arc::clone(&self.table)
    }

    pub(super) fn announcements(&self) -> Vec<Announcement> {
        let usable = self.addresses.iter().filter(|(_, state)| state.conflict.is_none());
        let announcement = |(address, state): (&IpAddr, &Address)| Announcement {
            address: *address,
            eligible: state.eligible.clone(),
            serving: state.serving.clone(),
            interfaces: Vec::new(),
            layer2: true,
            // Only the holder announces it, which the speaker learns from the claims.
            bgp: false,
        };
        usable.map(announcement).collect()
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = (IpAddr, NodeId)> {
        self.addresses
            .iter()
            .filter_map(|(address, state)| Some((*address, state.tenure.holder()?)))
    }
}

/// The egress addresses, with the parts that they depend on.
pub(crate) struct Egress<'a> {
    pub(super) state: &'a mut EgressState,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) host: &'a mut HostNetwork,
    pub(super) ipam: &'a ipam::Ipam,
    pub(super) speaker: &'a Speaker,
}

impl Egress<'_> {
    /// Resumes the previous daemon's claims, and its objects until the API server lists them.
    pub(super) fn load(&mut self) {
        let dir = &self.cx.config.paths.state;
        let saved = Saved::load(dir).unwrap_or_else(|why| {
            tracing::warn!("ignoring {}: {why:#}", dir.join(saved::FILE).display());
            Saved::default()
        });
        self.cx.attributes.edit(|own| own.egress.clone_from(&saved.claims));
        if self.cx.config.objects.source == ObjectSource::Kubernetes {
            self.cluster.load_egress_addresses(self.cx, Some(saved.objects.clone()));
        }
        self.state.saved = saved;
        self.cx.dirty.egress = true;
    }

    /// Updates the holders, the host's rules and the switch's table, as far as their inputs are dirty.
    pub(super) fn reconcile(&mut self) {
        if !self.cluster.is_synced() || self.cx.config.secondary {
            return;
        }
        let cluster = self.cluster.shared().read();
        let mut has_new_pods = mem::take(&mut self.cx.dirty.egress_pods);
        let is_dirty = mem::take(&mut self.cx.dirty.egress) || has_new_pods;
        let is_unused =
            cluster.egress_addresses().is_empty() && self.state.selection.by_object.is_empty();
        if is_unused && self.state.saved == Saved::default() {
            return;
        }
        if is_dirty || self.cx.dirty.tables {
            let attached = Vec::from_iter(self.ipam.iter().map(|held| Attached {
                addresses: held.addresses().collect(),
                awaits_object: held.addresses().any(|address| self.cluster.awaits_object(address)),
                namespace: held.record.pod.as_ref().map(|pod| pod.namespace.clone()),
            }));
            has_new_pods |= mem::replace(&mut self.state.attached, attached) != self.state.attached;
        }
        let has_nftables = self.host.has_rules() == Some(true);
        if !is_dirty && !has_new_pods && has_nftables == self.state.surroundings.has_nftables {
            return;
        }
        let claims = self.elect(&cluster, Instant::now());
        let mut has_changed = false;
        if has_new_pods || !claims.keys().eq(self.cx.attributes.own.egress.keys()) {
            let is_held =
                |object: &EgressAddress| object.addresses.iter().any(|ip| claims.contains_key(ip));
            let selection = Selection::new(&cluster, &self.state.attached, is_held);
            (self.state.selection, has_changed) = (selection, true);
        }
        let surroundings = self.surroundings(&cluster);
        if has_changed || surroundings != self.state.surroundings {
            self.state.surroundings = surroundings;
            self.apply(&cluster, &claims);
        }
        // Other nodes send their traffic once they see a claim, so the rules come first.
        self.cx.dirty.announcements |= claims != self.cx.attributes.own.egress;
        let lacks_nftables = self.host.has_rules() == Some(false);
        self.cx.attributes.edit(|own| (own.egress, own.lacks_nftables) = (claims, lacks_nftables));
        self.cluster.announcer().set_incumbents(self.incumbents());
        self.save(&cluster);
    }

    fn incumbents(&self) -> Incumbents {
        let holders =
            self.state.addresses.iter().map(|(address, state)| (*address, state.tenure.holder()));
        let members =
            self.node.map().members.values().filter(|member| member.state != MemberState::Left);
        let (live, dead): (Vec<_>, Vec<_>) = members.partition(|member| member.state.is_active());
        // Of two equal halves, the one with the highest node ID prevails.
        let [live, dead] =
            [live, dead].map(|half| (half.len(), half.last().map(|member| member.id)));
        Incumbents { holders: holders.collect(), is_minority: live < dead }
    }

    /// Updates the state of each address, and returns this node's claims.
    fn elect(&mut self, cluster: &ClusterState, now: Instant) -> BTreeMap<IpAddr, u32> {
        let (cx, map, own) = (&*self.cx, self.node.map(), self.cx.identity.id);
        let others = &cx.attributes.others;
        let can_hold = |id: &NodeId| match map.members.get(id) {
            _ if *id == own => self.host.has_rules() != Some(false),
            member => {
                member.is_some_and(|member| PeerCapabilities::of(member).has_egress_addresses)
                    && others.get(id).is_none_or(|node| !node.lacks_nftables)
            }
        };
        let nodes = live_nodes(cx, self.node).filter(|(id, ..)| can_hold(id));
        let nodes = Vec::from_iter(nodes.map(|(id, name, _)| (id, node_labels(cluster, name))));
        let can_serve = |id: NodeId, address: &IpAddr| {
            let node = cx.attributes.of(id, own);
            node.is_none_or(|node| {
                !node.is_isolated && !node.egress_obstacles.contains_key(address)
            })
        };
        let mut rivals = BTreeMap::<IpAddr, Option<Claim>>::new();
        for (member, attributes) in cx.attributes.peers(map, own) {
            for (address, term) in attributes.egress.iter().filter(|_| can_hold(&member.id)) {
                let best = rivals.entry(*address).or_default();
                *best = Some(Claim { term: *term, node: member.id }).max(*best);
            }
        }
        // The clock makes a term exceed those that gossip has forgotten.
        let terms = others
            .values()
            .flat_map(|node| node.egress.values())
            .map(|term| term.saturating_add(1));
        let next_term = terms.chain(u32::try_from(now_unix_s())).max().unwrap_or_default();
        let own_labels = node_labels(cluster, &cx.identity.name);
        let (mut addresses, mut claims) = (BTreeMap::new(), BTreeMap::new());
        for object in cluster.egress_addresses() {
            for address in &object.addresses {
                if addresses.contains_key(address) {
                    continue;
                }
                let conflict = self.conflict(cluster, *address, addresses.len());
                let eligible = nodes.iter().filter(|(_, labels)| object.nodes.selects(labels));
                let eligible = BTreeSet::from_iter(eligible.map(|(id, _)| *id));
                let before = self.state.addresses.get(address).map(|state| state.tenure);
                let mut tenure = before.unwrap_or(Tenure { claim: None, since: now });
                let evidence = Evidence {
                    own,
                    own_term: cx.attributes.own.egress.get(address).copied(),
                    rival: rivals.get(address).copied().flatten().filter(|_| conflict.is_none()),
                    // A restarting node is not live yet, and keeps its claims.
                    is_eligible: conflict.is_none()
                        && can_hold(&own)
                        && object.nodes.selects(&own_labels),
                    is_elected: self.cluster.announcer().holder(*address) == Some(Some(own)),
                    next_term,
                };
                tenure.update(&evidence, now);
                claims.extend(
                    tenure
                        .claim
                        .filter(|claim| claim.node == own)
                        .map(|claim| (*address, claim.term)),
                );
                if before.and_then(|before| before.holder()) != tenure.holder() {
                    let holder =
                        tenure.holder().map_or_else(|| "none".to_owned(), |id| self.name_of(id));
                    tracing::info!(%address, holder, "egress address holder changed");
                }
                let serving =
                    eligible.iter().copied().filter(|id| can_serve(*id, address)).collect();
                let object = Arc::clone(&object.name);
                addresses.insert(*address, Address { object, conflict, eligible, serving, tenure });
            }
        }
        self.cx.dirty.announcements |= addresses != self.state.addresses;
        self.state.addresses = addresses;
        claims
    }

    /// Says why an address cannot be used. `earlier` is the number of addresses that precede it.
    fn conflict(
        &self,
        cluster: &ClusterState,
        address: IpAddr,
        earlier: usize,
    ) -> Option<&'static str> {
        let is_in = |ranges: &[IpNetwork]| ranges.iter().any(|range| range.contains(address));
        if is_in(&self.cx.config.lease.ranges) || is_in(self.cluster.service_tables().ranges()) {
            Some("is in the cluster's pod or Service range")
        } else if cluster.pools().of(address).is_some() {
            Some("is in a pool of LoadBalancer IPs")
        } else if self.node_addresses(cluster).any(|of_node| of_node == address)
            || self.host.addresses().contains(&address)
        {
            Some("is assigned to a node")
        } else if self.host.subnets().iter().any(|own| is_reserved(own.address, address)) {
            Some("is the network or broadcast address of a subnet")
        } else {
            (earlier >= ADDRESSES_MAX).then_some("exceeds the limit of 256 egress addresses")
        }
    }

    fn node_addresses(&self, cluster: &ClusterState) -> impl Iterator<Item = IpAddr> {
        let declared = cluster.nodes().flat_map(|node| &node.addresses).copied();
        self.node.map().members.values().map(|member| member.underlay).chain(declared)
    }

    fn surroundings(&self, cluster: &ClusterState) -> Surroundings {
        let has_nftables = self.host.has_rules() == Some(true);
        let path = |id: NodeId| match id == self.cx.identity.id {
            true => has_nftables.then_some(EgressPath::Host),
            false => Some(EgressPath::Node(self.node.map().members.get(&id)?.underlay)),
        };
        Surroundings {
            paths: self
                .state
                .holders()
                .filter_map(|(address, id)| Some((address, path(id)?)))
                .collect(),
            node_addresses: self.node_addresses(cluster).collect(),
            host_addresses: self.host.addresses().clone(),
            has_nftables,
        }
    }

    /// Gives the host its rules, and prepares the switch's.
    fn apply(&mut self, cluster: &ClusterState, claims: &BTreeMap<IpAddr, u32>) {
        let EgressState { addresses, selection, surroundings, .. } = &*self.state;
        let (mut table, mut rules) =
            (EgressTable::new(surroundings.node_addresses.iter().copied()), Vec::new());
        let objects = cluster.egress_addresses();
        for any in [IpAddr::from([0; 4]), IpAddr::from([0; 16])]
            .into_iter()
            .filter(|_| !objects.is_empty())
        {
            let is_ipv4 = any.is_ipv4();
            let mut push = |pods: &BTreeSet<IpAddr>,
                            destinations: Vec<IpNetwork>,
                            address: Option<IpAddr>,
                            path| {
                if !destinations.is_empty() {
                    let pods =
                        pods.iter().copied().filter(|pod| pod.is_ipv4() == is_ipv4).collect();
                    table.push(&pods, &destinations, path);
                    let is_held = address.is_some_and(|address| claims.contains_key(&address));
                    rules.push(Rule { pods, destinations, address, is_held });
                }
            };
            push(
                &selection.pending,
                IpNetwork::new(any, 0).into_iter().collect(),
                None,
                EgressPath::Pending,
            );
            for (object, pods) in objects.iter().zip(&selection.by_object) {
                let address = object.address(is_ipv4);
                let path = match address.map(|address| surroundings.paths.get(&address)) {
                    Some(Some(path)) => *path,
                    None if !object.is_substitute() => EgressPath::NoAddress,
                    Some(None) | None => EgressPath::NoHolder,
                };
                let is_usable = |address: &IpAddr| {
                    addresses.get(address).is_some_and(|state| state.conflict.is_none())
                };
                push(pods, object.destinations_of(is_ipv4), address.filter(is_usable), path);
            }
        }
        let exempt = &surroundings.node_addresses | &surroundings.host_addresses;
        let rules =
            if rules.is_empty() { EgressRules::default() } else { EgressRules { rules, exempt } };
        self.host.set_egress(self.cx, rules, &self.node.leases());
        if *self.state.table != table {
            self.state.table = Arc::new(table);
            self.cx.dirty.tables = true;
        }
    }

    fn save(&mut self, cluster: &ClusterState) {
        let is_remote = self.cx.config.objects.source == ObjectSource::Kubernetes;
        let objects = if is_remote { cluster.egress_addresses().to_vec() } else { Vec::new() };
        let saved = Saved { claims: self.cx.attributes.own.egress.clone(), objects };
        let result = if saved == self.state.saved {
            Ok(())
        } else {
            saved.save(&self.cx.config.paths.state)
        };
        let problem = result.map(|()| self.state.saved = saved).err().map(|why| {
            format!("{why:#}. After a restart, egress addresses could move or be unknown for a moment. Retrying")
        });
        self.cx.diagnostics.set_problem(Subject::EgressFile, problem);
    }
}

fn is_reserved(subnet: IpNetwork, address: IpAddr) -> bool {
    subnet.is_ipv4()
        && subnet.prefix() < 31
        && [subnet.network(), subnet.broadcast()].contains(&address)
}
