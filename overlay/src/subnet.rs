//! The subnet map: cluster members and the addresses routed to each.
//!
//! The map is an immutable snapshot built from the replicated records and member liveness. Derived
//! state (routes, peers, tables) is always rebuilt from the whole map, never patched.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::{HashSet, HashSetExt};
use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::tables::Peer;

use crate::node_id::NodeId;
use crate::seal::KeyId;
use crate::span::{self, Span};

/// One node's view of all nodes, including itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubnetMap {
    /// Snapshot number, increasing within this process.
    pub generation: u64,
    /// All known nodes, including dead and departed ones until their leases expire.
    pub members: BTreeMap<NodeId, Member>,
    /// Current conflicts, sorted.
    pub conflicts: Vec<Conflict>,
    /// Exceptions that are not granted, or not yet, as (address, holder, requester).
    pub(crate) refused: Vec<(IpAddr, NodeId, NodeId)>,
}

/// A node's record combined with its failure detector state. Dereferences to [`Profile`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's advertised properties.
    pub profile: Arc<Profile>,
    /// The subnets that it holds or claims.
    pub leases: Arc<[Lease]>,
    /// The addresses in [`Profile::asked`] that are routed to it; see [`SubnetMap::requests`].
    pub exceptions: Vec<IpAddr>,
    /// Liveness state.
    pub state: MemberState,
    /// When the local node saw it enter this state.
    pub since: Instant,
    /// Whether another node with the same underlay address takes precedence. A shadowed node is not
    /// a peer; see [`Conflict::Address`].
    pub shadowed: bool,
}

/// A node's advertised properties. Each version is shared by all maps that contain it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// Node ID.
    pub id: NodeId,
    /// Human-readable name, not necessarily unique.
    pub name: String,
    /// Underlay address.
    pub underlay: IpAddr,
    /// UDP port for VXLAN.
    pub vxlan_port: u16,
    /// UDP port for gossip.
    pub gossip_port: u16,
    /// MAC address of the tunnel endpoint.
    pub vtep_mac: Mac,
    /// MTU of the underlay interface.
    pub underlay_mtu: u16,
    /// Daemon name and version. Empty if the node does not run a Weft daemon.
    pub software: String,
    /// Founder of the node's cluster, if known.
    pub origin: Option<NodeId>,
    /// Accepted keys, active key first. Empty if the node gossips in plaintext.
    pub keys: Vec<KeyId>,
    /// Requested exceptions, sorted: addresses of its pods in subnets that it no longer holds.
    pub asked: Vec<IpAddr>,
    /// Addresses in its leases that it grants to pods on other nodes.
    pub grants: BTreeMap<IpAddr, NodeId>,
    /// Version of its record.
    pub version: u64,
}

impl Deref for Member {
    type Target = Profile;

    fn deref(&self) -> &Profile {
        &self.profile
    }
}

/// Liveness of a node, as seen locally.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The node responds to probes.
    Alive,
    /// The node missed a probe and can still refute the suspicion. It counts as alive.
    Suspect,
    /// The node is unreachable.
    Dead,
    /// The node left gracefully.
    Left,
}

impl MemberState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Alive, Self::Suspect, Self::Dead, Self::Left];

    /// Returns whether traffic is sent to a node in this state.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// The state's name, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        }
    }
}

/// A subnet that a node holds or claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The subnet.
    pub prefix: IpNetwork,
    /// State of the claim.
    pub claim: Claim,
    /// Higher than the epoch of every earlier holder known to the claimant.
    pub epoch: u64,
    /// Whether the holder's configuration pins this subnet.
    pub fixed: bool,
    /// Whether an overlapping claim by another node wins; see [`judge`].
    pub contested: bool,
}

/// State of a lease claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// Announced, so that other nodes can contest it.
    Claiming,
    /// In use.
    Held,
}

/// The properties that determine a claim's precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// Whether the claimant's configuration pins this subnet.
    pub fixed: bool,
    /// State of the claim.
    pub claim: Claim,
    /// Epoch of the claim.
    pub epoch: u64,
    /// The claimant.
    pub id: NodeId,
}

/// Compares two overlapping claims. The greater one wins on every node, regardless of the order in
/// which updates arrive.
///
/// Pinned beats dynamic, because the operator chose it. Then held beats claiming. Then the higher
/// epoch wins, because its claimant knew of the other claim or of a later holder. The lower node ID
/// breaks ties.
pub fn rank(one: Standing, other: Standing) -> Ordering {
    let fixed = one.fixed.cmp(&other.fixed);
    let claim = fixed.then(one.claim.cmp(&other.claim));
    claim.then(one.epoch.cmp(&other.epoch)).then(other.id.cmp(&one.id))
}

/// A claim to a subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bid {
    /// The subnet.
    pub prefix: IpNetwork,
    /// Precedence of the claim.
    pub standing: Standing,
}

/// Resolves overlapping claims, returning each with the node that beats it, if any.
///
/// Claims are processed in descending [`rank`], and each wins unless it overlaps an earlier winner.
/// A losing claim therefore displaces no other, winners are disjoint, and all nodes that know the
/// same claims reach the same result.
pub fn judge(mut bids: Vec<Bid>) -> Vec<(Bid, Option<NodeId>)> {
    bids.sort_by(|one, other| rank(other.standing, one.standing));
    let mut won: BTreeMap<(bool, u128), (Span, NodeId)> = BTreeMap::new();
    let judged = bids.into_iter().map(|bid| {
        let (v6, span) = (bid.prefix.is_ipv6(), Span::of(bid.prefix));
        // Winners are disjoint, so only the last one starting at or before `span.last` can overlap.
        let nearest = won.range(..=(v6, span.last)).next_back();
        let winner = nearest
            .filter(|((family, _), (other, _))| *family == v6 && other.overlaps(span))
            .map(|(_, (_, id))| *id);
        if winner.is_none() {
            won.insert((v6, span.first), (span, bid.standing.id));
        }
        (bid, winner)
    });
    judged.collect()
}

/// Returns the bids that overlap another bid, usually none.
fn overlapping(bids: Vec<Bid>) -> Vec<Bid> {
    let spans = bids.iter().map(|bid| (bid.prefix.is_ipv6(), Span::of(bid.prefix), bid));
    let mut spans: Vec<_> = spans.collect();
    // Subnets are disjoint or nested, so this order puts each directly before those it contains.
    spans.sort_unstable_by_key(|(v6, span, _)| (*v6, span.first, Reverse(span.last)));
    let (mut rest, mut found) = (spans.as_slice(), Vec::new());
    while let Some((v6, outer, _)) = rest.first() {
        let inside = rest.iter().take_while(|(its, span, _)| its == v6 && span.overlaps(*outer));
        let (group, after) = rest.split_at(inside.count());
        if group.len() > 1 {
            found.extend(group.iter().map(|(_, _, bid)| **bid));
        }
        rest = after;
    }
    found
}

/// A node ID, address or subnet that is used by more than one node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conflict {
    /// One ID is in use at two addresses, because a disk was cloned. The node that was running
    /// first keeps the ID. The other gives up its leases until it gets a new ID.
    Identity {
        /// The id.
        id: NodeId,
        /// The addresses, the lower one first.
        addresses: [SocketAddr; 2],
    },
    /// Two nodes have one underlay address. Traffic for both goes to the one with the lower id.
    Address {
        /// The address.
        address: IpAddr,
        /// The nodes, the lower id first.
        nodes: [NodeId; 2],
        /// Their names, in the same order.
        names: [String; 2],
    },
    /// A pod has an address in a subnet that its node lost, and the new holder does not grant it
    /// because it assigned the address to a local pod during the partition. The holder's pod keeps
    /// the address; the other pod loses connectivity.
    Exception {
        /// The address.
        address: IpAddr,
        /// The node that holds the subnet.
        holder: NodeId,
        /// The node that runs the other pod.
        claimant: NodeId,
    },
    /// Two nodes hold overlapping subnets. Traffic goes to the winner, and the loser releases its
    /// subnet as soon as it learns of the conflict.
    Lease {
        /// The loser's subnet.
        prefix: IpNetwork,
        /// The node that keeps its subnet.
        winner: NodeId,
        /// The node that releases its subnet.
        loser: NodeId,
    },
}

impl Conflict {
    /// Describes the conflict and its resolution, using `name` to format node IDs.
    pub fn describe(&self, name: impl Fn(NodeId) -> String) -> String {
        match self {
            Self::Identity { id, addresses: [low, high] } => format!(
                "node id {id} is in use at {low} and at {high}: the node that started later is \
                 suspended until its file node-id is removed and its daemon restarted"
            ),
            Self::Address { address, nodes: [low, high], names: [low_name, high_name] } => format!(
                "underlay address {address} is used by {low_name} ({low}) and by {high_name} ({high}): \
                 choose another address for one of them; until then traffic goes to {low_name} only"
            ),
            Self::Exception { address, holder, claimant } => {
                let (holder, claimant) = (name(*holder), name(*claimant));
                format!(
                    "address {address} is used by a pod on {holder}, which holds the subnet, and by \
                     a pod on {claimant}, which held it earlier: the pod on {holder} keeps it; \
                     delete the one on {claimant} so that it is recreated with a new address"
                )
            }
            Self::Lease { prefix, winner, loser } => {
                let (winner, loser) = (name(*winner), name(*loser));
                format!(
                    "subnet {prefix} is held by {winner} and by {loser}: {winner} keeps it, {loser} takes \
                     another"
                )
            }
        }
    }
}

impl std::fmt::Display for Conflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.describe(|id| id.to_string()))
    }
}

impl Lease {
    /// Returns the precedence of this lease when claimed by `id`.
    pub fn standing(&self, id: NodeId) -> Standing {
        Standing { fixed: self.fixed, claim: self.claim, epoch: self.epoch, id }
    }
}

impl Member {
    /// The prefixes that are routed to this node.
    pub fn routes(&self) -> impl Iterator<Item = IpNetwork> {
        let active = self.state.is_active() && !self.shadowed;
        let held =
            self.leases.iter().filter(|lease| lease.claim == Claim::Held && !lease.contested);
        held.filter(move |_| active).map(|lease| lease.prefix)
    }

    /// Returns the subnets and exception addresses routed to this node.
    pub fn prefixes(&self) -> impl Iterator<Item = IpNetwork> {
        self.routes().chain(self.exceptions.iter().map(|address| IpNetwork::from(*address)))
    }

    /// Returns whether a pod on this node may use `address`: it must be routed to the node or, for
    /// a host-network pod, be the node's underlay address.
    pub fn owns(&self, address: IpAddr, host_network: bool) -> bool {
        (host_network && address == self.underlay)
            || self.prefixes().any(|prefix| prefix.contains(address))
    }
}

impl SubnetMap {
    /// Returns the member that `address` is routed to by a lease or an exception.
    pub fn holder(&self, address: IpAddr) -> Option<&Member> {
        let mut members = self.members.values();
        let exception = members.find(|member| member.exceptions.contains(&address));
        exception.or_else(|| {
            let mut members = self.members.values();
            members.find(|member| member.routes().any(|prefix| prefix.contains(address)))
        })
    }

    /// Returns the addresses in the leases of `own` that pods on other nodes had first, each with
    /// the requesting node. Those not used by a local pod should be granted for as long as they are
    /// requested.
    ///
    /// If several nodes request one address, the current grantee wins, or else the lowest ID.
    pub fn requests(&self, own: NodeId) -> BTreeMap<IpAddr, NodeId> {
        let mut requests = BTreeMap::new();
        let Some(member) = self.members.get(&own) else { return requests };
        let held = member.leases.iter().filter(|l| l.claim == Claim::Held && !l.contested);
        let held: Vec<_> = held.map(|lease| lease.prefix).collect();
        if held.is_empty() {
            return requests;
        }
        for other in self.members.values().filter(|other| other.id != own) {
            for address in &other.asked {
                if held.iter().any(|prefix| prefix.contains(*address)) {
                    let granted = member.grants.get(address) == Some(&other.id);
                    let first = requests.entry(*address).or_insert(other.id);
                    *first = if granted { other.id } else { *first };
                }
            }
        }
        requests
    }

    /// Returns the addresses that pods on `own` must stop using; see [`Conflict::Exception`].
    pub fn cut_off(&self, own: NodeId) -> BTreeSet<IpAddr> {
        let conflicts = self.conflicts.iter().filter_map(|conflict| match conflict {
            Conflict::Exception { address, claimant, .. } if *claimant == own => Some(*address),
            Conflict::Exception { .. }
            | Conflict::Identity { .. }
            | Conflict::Address { .. }
            | Conflict::Lease { .. } => None,
        });
        conflicts.collect()
    }

    /// Describes a conflict and its resolution, using node names where known.
    pub fn describe(&self, conflict: &Conflict) -> String {
        conflict.describe(|id| match self.members.get(&id) {
            Some(member) => format!("{} ({id})", member.name),
            None => id.to_string(),
        })
    }

    /// Returns whether node `id` still requests `address`, or `None` if the node is unknown.
    pub fn asks(&self, id: NodeId, address: IpAddr) -> Option<bool> {
        self.members.get(&id).map(|member| member.asked.contains(&address))
    }

    /// Returns all other reachable nodes, ordered by ID.
    pub fn reachable(&self, own: NodeId) -> impl Iterator<Item = &Member> {
        let others = self.members.values().filter(move |member| member.id != own);
        others.filter(|member| member.state.is_active() && !member.shadowed)
    }

    /// Returns the reachable nodes as switch peers.
    ///
    /// `own_mtu` is the local underlay MTU. The tunnel MTU is the smaller of the two underlay MTUs
    /// minus the encapsulation overhead.
    pub fn peers(&self, own: NodeId, own_mtu: u16) -> Vec<Peer> {
        self.reachable(own)
            .map(|member| Peer {
                name: member.name.clone(),
                underlay: SocketAddr::new(member.underlay, member.vxlan_port),
                vtep_mac: member.vtep_mac,
                mtu: inner_mtu(own_mtu.min(member.underlay_mtu), member.underlay),
                leases: member.prefixes().collect(),
            })
            .collect()
    }

    /// The pod and underlay addresses of nodes that died or left less than `grace` before `now`,
    /// each with the end of its grace period.
    pub fn absent(
        &self,
        grace: Duration,
        now: Instant,
    ) -> impl Iterator<Item = (IpNetwork, Instant)> {
        let inactive = self.members.values().filter(|member| !member.state.is_active());
        inactive.filter(move |member| now < member.since + grace).flat_map(move |member| {
            let held =
                member.leases.iter().filter(|lease| lease.claim == Claim::Held && !lease.contested);
            let single = member.asked.iter().copied().chain([member.underlay]).map(IpNetwork::from);
            held.map(|lease| lease.prefix).chain(single).map(move |net| (net, member.since + grace))
        })
    }

    /// Returns the members that are missing from `other` or differ there.
    pub(crate) fn changed_since<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Member> {
        let mut others = other.members.iter().peekable();
        self.members.iter().filter_map(move |(id, member)| {
            while others.next_if(|(other, _)| *other < id).is_some() {}
            (others.peek() != Some(&(id, member))).then_some(member)
        })
    }

    /// Marks losing claims and shadowed nodes, and records lease conflicts.
    pub(crate) fn settle(&mut self) {
        let contested = self.contested();
        for (loser, prefix, _) in &contested {
            let Some(member) = self.members.get_mut(loser) else { continue };
            let leases = Arc::make_mut(&mut member.leases).iter_mut();
            leases.filter(|lease| lease.prefix == *prefix).for_each(|lease| lease.contested = true);
        }
        let held = |id: &NodeId, prefix: &IpNetwork| {
            let member = self.members.get(id);
            member.is_some_and(|member| {
                member.leases.iter().any(|l| l.prefix == *prefix && l.claim == Claim::Held)
            })
        };
        for (loser, prefix, winner) in contested.iter().filter(|(id, prefix, _)| held(id, prefix)) {
            let (prefix, winner, loser) = (*prefix, *winner, *loser);
            self.conflicts.push(Conflict::Lease { prefix, winner, loser });
        }

        let mut addresses = HashSet::with_capacity(self.members.len());
        for member in self.members.values_mut().filter(|member| member.state.is_active()) {
            member.shadowed = !addresses.insert(member.underlay);
        }
        if self.members.values().any(|member| !member.asked.is_empty()) {
            self.settle_exceptions();
        }
    }

    /// Selects the active exceptions so that no address is routed to two nodes.
    ///
    /// If the subnet has a holder, the holder must grant the address: only it knows whether a local
    /// pod uses the address, and it keeps the address reserved afterwards. If no live node holds
    /// the subnet, the first requester wins.
    fn settle_exceptions(&mut self) {
        let mut holders: BTreeMap<(bool, u128), (Span, NodeId)> = BTreeMap::new();
        for member in self.members.values() {
            for prefix in member.routes() {
                let span = Span::of(prefix);
                holders.insert((prefix.is_ipv6(), span.first), (span, member.id));
            }
        }
        let holder_of = |address: IpAddr| {
            let (v6, number) = (address.is_ipv6(), span::number(address));
            let ((family, _), (span, id)) = holders.range(..=(v6, number)).next_back()?;
            (*family == v6 && span.last >= number).then_some(*id)
        };
        let mut stand: BTreeMap<IpAddr, NodeId> = BTreeMap::new();
        let mut refused = Vec::new();
        let reachable = |member: &&Member| member.state.is_active() && !member.shadowed;
        for member in self.members.values().filter(reachable) {
            for address in &member.asked {
                let granted = match holder_of(*address) {
                    Some(holder) if holder == member.id => continue,
                    Some(holder) => {
                        let grants = self.members.get(&holder).map(|holder| &holder.grants);
                        let granted =
                            grants.is_some_and(|grants| grants.get(address) == Some(&member.id));
                        if !granted {
                            refused.push((*address, holder, member.id));
                        }
                        granted
                    }
                    None => match stand.get(address) {
                        Some(first) => {
                            refused.push((*address, *first, member.id));
                            false
                        }
                        None => true,
                    },
                };
                if granted {
                    stand.insert(*address, member.id);
                }
            }
        }
        for (address, id) in stand {
            if let Some(member) = self.members.get_mut(&id) {
                member.exceptions.push(address);
            }
        }
        self.refused = refused;
    }

    /// Returns (loser, prefix, winner) for every losing claim of an active node.
    fn contested(&self) -> Vec<(NodeId, IpNetwork, NodeId)> {
        let active = self.members.values().filter(|member| member.state.is_active());
        let bids = active.flat_map(|member| {
            member
                .leases
                .iter()
                .map(|lease| Bid { prefix: lease.prefix, standing: lease.standing(member.id) })
        });
        let judged = judge(overlapping(bids.collect()));
        let losers = judged
            .into_iter()
            .filter_map(|(bid, winner)| winner.map(|winner| (bid.standing.id, bid.prefix, winner)));
        losers.collect()
    }
}

/// Returns the inner MTU of a tunnel to `address` over an underlay with the given `mtu`.
///
/// The overhead is 50 bytes over IPv4 (RFC 7348 §5: outer IPv4 20, UDP 8, VXLAN 8, inner Ethernet
/// 14) and 70 over IPv6.
pub fn inner_mtu(mtu: u16, address: IpAddr) -> u16 {
    mtu.saturating_sub(if address.is_ipv6() { 70 } else { 50 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u8, state: MemberState, leases: &[(&str, Claim, u64)]) -> Member {
        let id = NodeId([id; 16]);
        let leases = leases.iter().map(|(prefix, claim, epoch)| Lease {
            prefix: prefix.parse().unwrap(),
            claim: *claim,
            epoch: *epoch,
            fixed: false,
            contested: false,
        });
        let profile = Profile {
            id,
            name: id.short(),
            underlay: IpAddr::from([192, 0, 2, id.0[0]]),
            vxlan_port: 4789,
            gossip_port: 7946,
            origin: None,
            vtep_mac: id.vtep_mac(),
            underlay_mtu: 1500,
            software: String::new(),
            keys: Vec::new(),
            asked: Vec::new(),
            grants: BTreeMap::new(),
            version: 1,
        };
        Member {
            profile: Arc::new(profile),
            leases: leases.collect(),
            exceptions: Vec::new(),
            state,
            since: Instant::now(),
            shadowed: false,
        }
    }

    fn says(member: &mut Member) -> &mut Profile {
        Arc::make_mut(&mut member.profile)
    }

    fn map(members: Vec<Member>) -> SubnetMap {
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        let mut map = SubnetMap { generation: 1, members, ..SubnetMap::default() };
        map.settle();
        map
    }

    #[test]
    fn only_held_leases_of_live_nodes_are_routes() {
        let map = map(vec![
            member(1, MemberState::Alive, &[("10.244.1.0/24", Claim::Held, 1)]),
            member(2, MemberState::Suspect, &[("10.244.2.0/24", Claim::Held, 1)]),
            member(3, MemberState::Dead, &[("10.244.3.0/24", Claim::Held, 1)]),
            member(4, MemberState::Alive, &[("10.244.4.0/24", Claim::Claiming, 1)]),
            member(5, MemberState::Left, &[("10.244.5.0/24", Claim::Held, 1)]),
        ]);
        let peers = map.peers(NodeId([1; 16]), 9000);
        let names: Vec<_> =
            peers.iter().map(|peer| (peer.name.as_str(), peer.leases.len())).collect();
        assert_eq!(names, [("02020202", 1), ("04040404", 0)]);
        assert_eq!(peers[0].mtu, 1450);
        assert!(map.holder("10.244.2.9".parse().unwrap()).is_some());
        assert!(map.holder("10.244.3.9".parse().unwrap()).is_none());
    }

    #[test]
    fn rank_is_a_strict_order() {
        let standing = |number: u8| Standing {
            fixed: number & 8 != 0,
            claim: if number & 4 != 0 { Claim::Held } else { Claim::Claiming },
            epoch: u64::from(number >> 1 & 1),
            id: NodeId([number & 1; 16]),
        };
        let claims: Vec<_> = (0..16).map(standing).collect();
        for (ix, one) in claims.iter().enumerate() {
            for (other_ix, other) in claims.iter().enumerate() {
                assert_eq!(rank(*one, *other), rank(*other, *one).reverse());
                assert_eq!(rank(*one, *other) == Ordering::Equal, ix == other_ix);
            }
        }
        let best = claims.iter().copied().max_by(|a, b| rank(*a, *b));
        assert_eq!(best, Some(standing(14)), "fixed, held, the later epoch, the lower id");
    }

    #[test]
    fn losing_claim_displaces_no_other() {
        let bid = |id: u8, prefix: &str, epoch| Bid {
            prefix: prefix.parse().unwrap(),
            standing: Standing { fixed: false, claim: Claim::Held, epoch, id: NodeId([id; 16]) },
        };
        let bids = [
            bid(1, "10.244.0.0/24", 1),
            bid(2, "10.244.0.0/22", 2),
            bid(3, "10.244.3.0/24", 3),
            bid(4, "fd00::/64", 1),
        ];
        let orders = [[0, 1, 2, 3], [3, 2, 1, 0], [1, 3, 0, 2]];
        for order in orders {
            let mut judged: Vec<_> = judge(order.map(|ix: usize| bids[ix]).to_vec())
                .into_iter()
                .map(|(bid, winner)| (bid.standing.id.0[0], winner.map(|id| id.0[0])))
                .collect();
            judged.sort_unstable();
            assert_eq!(judged, [(1, None), (2, Some(3)), (3, None), (4, None)]);
        }
    }

    proptest::proptest! {
        #[test]
        fn winners_are_disjoint_and_every_loser_has_a_better_winner(
            claims in proptest::collection::vec((0_u8..12, 20_u8..27, 0_u8..64, 0_u64..4, 0_u8..4), 0..20),
        ) {
            let bids: Vec<_> = claims
                .into_iter()
                .map(|(id, len, place, epoch, kind)| {
                    let bits = u32::from_be_bytes([10, 0, 0, 0]) + (u32::from(place) << 6);
                    let mask = u32::MAX << (32 - len);
                    let network = std::net::Ipv4Addr::from_bits(bits & mask);
                    let claim = if kind & 1 == 1 { Claim::Held } else { Claim::Claiming };
                    let id = NodeId([id; 16]);
                    let standing = Standing { fixed: kind & 2 == 2, claim, epoch, id };
                    Bid { prefix: IpNetwork::new(network.into(), len).unwrap(), standing }
                })
                .collect();
            let judged = judge(bids);
            let winners: Vec<_> =
                judged.iter().filter(|(_, winner)| winner.is_none()).map(|(bid, _)| bid).collect();
            let overlap = |a: &Bid, b: &Bid| Span::of(a.prefix).overlaps(Span::of(b.prefix));
            for (ix, one) in winners.iter().enumerate() {
                assert!(winners[..ix].iter().all(|other| !overlap(one, other)));
            }
            for (loser, winner) in judged.iter().filter_map(|(bid, by)| Some((bid, (*by)?))) {
                assert!(winners.iter().any(|other| {
                    other.standing.id == winner
                        && overlap(loser, other)
                        && rank(other.standing, loser.standing) != Ordering::Less
                }));
            }
        }
    }

    #[test]
    fn only_winning_holder_is_routed() {
        let map = map(vec![
            member(1, MemberState::Alive, &[("10.244.1.0/24", Claim::Held, 1)]),
            member(2, MemberState::Alive, &[("10.244.1.0/24", Claim::Held, 2)]),
            member(3, MemberState::Alive, &[("10.244.1.0/24", Claim::Claiming, 9)]),
            member(4, MemberState::Dead, &[("10.244.1.0/24", Claim::Held, 10)]),
        ]);
        let holder = map.holder("10.244.1.1".parse().unwrap()).unwrap();
        assert_eq!(holder.id, NodeId([2; 16]));
        assert_eq!(
            map.conflicts,
            [Conflict::Lease {
                prefix: "10.244.1.0/24".parse().unwrap(),
                winner: NodeId([2; 16]),
                loser: NodeId([1; 16]),
            }]
        );
    }

    #[test]
    fn conflict_message_names_nodes_and_resolution() {
        let map = map(vec![
            member(1, MemberState::Alive, &[("10.244.1.0/24", Claim::Held, 1)]),
            member(2, MemberState::Alive, &[("10.244.1.0/24", Claim::Held, 2)]),
        ]);
        let (one, two) = (NodeId([1; 16]), NodeId([2; 16]));
        assert_eq!(
            map.describe(&map.conflicts[0]),
            format!(
                "subnet 10.244.1.0/24 is held by 02020202 ({two}) and by 01010101 ({one}): 02020202 ({two}) keeps \
                 it, 01010101 ({one}) takes another"
            )
        );
        assert!(
            map.conflicts[0].to_string().starts_with("subnet 10.244.1.0/24 is held by 0202020202")
        );
    }

    #[test]
    fn exception_requires_grant_from_holder() {
        let address = |text: &str| -> IpAddr { text.parse().unwrap() };
        let (kept, used) = (address("10.244.1.5"), address("10.244.1.6"));
        let mut winner = member(1, MemberState::Alive, &[("10.244.1.0/24", Claim::Held, 2)]);
        let mut loser = member(2, MemberState::Alive, &[("10.244.2.0/24", Claim::Held, 3)]);
        let mut thief = member(3, MemberState::Alive, &[]);
        says(&mut loser).asked = vec![kept, used, address("10.244.2.7"), address("10.244.9.9")];
        says(&mut thief).asked = vec![kept, address("10.244.9.9")];
        let asked = map(vec![winner.clone(), loser.clone(), thief.clone()]);
        assert_eq!(
            asked.members[&loser.id].exceptions,
            [address("10.244.9.9")],
            "subnet has no holder"
        );
        assert_eq!(asked.holder(kept).unwrap().id, winner.id);
        let requests = asked.requests(winner.id);
        assert_eq!(requests, BTreeMap::from([(kept, loser.id), (used, loser.id)]));

        says(&mut winner).grants = BTreeMap::from([(kept, loser.id)]);
        let granted = map(vec![winner.clone(), loser.clone(), thief.clone()]);
        let stand = &granted.members[&loser.id].exceptions;
        assert_eq!(stand, &[kept, address("10.244.9.9")]);
        assert!(granted.members[&thief.id].exceptions.is_empty());
        assert_eq!(granted.holder(kept).unwrap().id, loser.id);
        assert_eq!(granted.holder(used).unwrap().id, winner.id);
        let refused: Vec<_> =
            granted.refused.iter().map(|(a, by, id)| (*a, by.0[0], id.0[0])).collect();
        assert_eq!(refused, [(used, 1, 2), (kept, 1, 3), (address("10.244.9.9"), 2, 3)]);
        let peers = granted.peers(winner.id, 1500);
        assert_eq!(peers[0].leases.len(), 3, "the lease and two addresses");

        // A grant from a node that does not hold the subnet has no effect.
        winner.leases = Arc::default();
        thief.leases = member(3, MemberState::Alive, &[("10.244.1.0/24", Claim::Held, 9)]).leases;
        let moved = map(vec![winner, loser.clone(), thief]);
        assert_eq!(moved.holder(kept).unwrap().id, NodeId([3; 16]));
    }

    #[test]
    fn lower_id_wins_shared_underlay_address() {
        let mut twin = member(3, MemberState::Alive, &[("10.244.3.0/24", Claim::Held, 1)]);
        says(&mut twin).underlay = IpAddr::from([192, 0, 2, 2]);
        let map = map(vec![
            member(1, MemberState::Alive, &[]),
            member(2, MemberState::Alive, &[("10.244.2.0/24", Claim::Held, 1)]),
            twin,
        ]);
        let peers = map.peers(NodeId([1; 16]), 1500);
        assert_eq!(peers.len(), 1);
        assert_eq!(peers[0].name, "02020202");
        assert!(map.holder("10.244.3.1".parse().unwrap()).is_none());
    }

    #[test]
    fn inner_mtu_subtracts_encapsulation() {
        assert_eq!(inner_mtu(1500, "192.0.2.1".parse().unwrap()), 1450);
        assert_eq!(inner_mtu(1500, "2001:db8::1".parse().unwrap()), 1430);
    }
}
