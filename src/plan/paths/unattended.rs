//! Nodes whose kernel forwards without a daemon. They remain peers although gossip has lost them.
//!
//! Only the fast path can probe them. A few nodes therefore tell the peers that lack it.
//!
//! The answers to the fast path's probes are not authenticated, and a node that a key rotation has
//! evicted looks just like one without a daemon. No node is therefore kept across the removal of a key.

mod known;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use overlay::node_id::NodeId;
use overlay::seal::KeyId;
use overlay::subnet::{Claim, Member, MemberState, SubnetMap, inner_mtu};
use vswitch::mac::Mac;
use vswitch::tables::Peer;

use self::known::Known;
use super::tunnels::is_encrypted;
use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::stored::Ledger;

/// How long after the removal of its key a node may still be reported as alive.
const EVICTION_MAX: Duration = Duration::from_secs(60);

/// Time for the first probes of a node that leaves. One that dies is probed while it is suspected.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(3);

/// How long a daemon that was stopped may take to restart before that is a problem.
const RESTART_MAX: Duration = Duration::from_mins(2);

/// Maximum number of nodes that are kept. Each is compared with all others whenever the map changes.
const WATCHED_MAX: usize = 500;

/// Number of nodes that advertise which kernels answer them, and how many of those each lists at most.
const WITNESSES: usize = 3;
const ADVERTISED_MAX: usize = 32;

/// Maximum number of nodes that the problem names.
const NAMED_MAX: usize = 5;

#[derive(Debug, Clone, Default)]
pub(super) struct Unattended {
    /// The map that was followed last.
    map: Arc<SubnetMap>,
    known: Known,
    /// The known nodes that gossip does not list.
    forgotten: BTreeMap<NodeId, Member>,
    /// The nodes whose tunnel is encrypted, and thus ends with their daemon.
    encrypted: BTreeSet<NodeId>,
    /// The path MTUs of the watched nodes that answer.
    answering: BTreeMap<Mac, u16>,
    /// The path MTUs of the peers whose kernels can be probed, as of the last tables.
    mtus: BTreeMap<Mac, u16>,
    /// The nodes that have just left, with their path MTUs and the time by which they have to answer.
    presumed: BTreeMap<Mac, (u16, Instant)>,
    own_keys: Vec<KeyId>,
    key_removed: Option<Instant>,
    /// The nodes that are suspected or gone, and that may be kept.
    watched: BTreeSet<Mac>,
    /// Those of them that are gone, without their MTU.
    gone: BTreeMap<NodeId, Peer>,
    /// The nodes that are gone, and that a key rotation may have evicted.
    pub(super) evicted: BTreeSet<Mac>,
}

impl Unattended {
    /// Follows the nodes and the answers of their kernels. `peers` are the live ones.
    pub(super) fn follow(&mut self, draft: &mut Draft<'_>, peers: &[Peer]) {
        let has_plaintext = !draft.config.encryption.mode.ignores_addresses();
        let can_probe = draft.host.has_fast_path && has_plaintext;
        let forgotten = if can_probe { self.known.forgotten(draft) } else { BTreeMap::new() };
        if !Arc::ptr_eq(&self.map, draft.map) || forgotten != self.forgotten {
            self.map = Arc::clone(draft.map);
            self.forgotten = forgotten;
            let members = draft.map.members.values().chain(self.forgotten.values());
            let encrypted = members.filter(|member| is_encrypted(draft, member));
            self.encrypted = encrypted.map(|member| member.id).collect();
            self.set_map(draft.map, draft.id(), draft.now);
        }
        self.set_answering(draft.probes.answering.clone(), draft.now);

        if can_probe {
            let is_evicting = self.key_removed.is_some_and(|at| draft.now < at + EVICTION_MAX);
            let is_trusted = |member: &Member| match member.state.is_active() {
                true => !is_evicting && !self.encrypted.contains(&member.id),
                false => self.watched.contains(&member.vtep_mac),
            };
            self.known.follow(draft, is_trusted);

            self.mtus = peers.iter().map(|peer| (peer.vtep_mac, peer.mtu)).collect();
        }

        let answering =
            self.gone.iter().filter(|(_, it)| self.answering.contains_key(&it.vtep_mac));
        let advertised = answering.take(ADVERTISED_MAX).filter(|_| is_witness(draft));
        draft.own.unattended = advertised.map(|(id, _)| *id).collect();

        if has_plaintext && !can_probe {
            self.follow_witnesses(draft);
        }
    }

    /// Keeps the nodes that answer a witness.
    fn follow_witnesses(&mut self, draft: &Draft<'_>) {
        let lists = draft.advertising_peers().map(|(_, witness)| &witness.unattended);
        let heard = lists.flat_map(|list| list.iter().take(ADVERTISED_MAX));

        for id in heard.filter(|id| self.gone.contains_key(id)) {
            let mtu = self.path_mtu(draft, *id);
            self.answering.extend(mtu.map(|mtu| (self.gone[id].vtep_mac, mtu)));
        }
    }

    /// Returns the nodes that are gone but may answer again, as after an outage of their link.
    pub(super) fn gone(&self, draft: &Draft<'_>) -> Vec<Peer> {
        let gone = self.gone.iter().filter(|_| draft.phase.may_reach_peers());
        gone.filter_map(|(id, peer)| Some(Peer { mtu: self.path_mtu(draft, *id)?, ..peer.clone() }))
            .collect()
    }

    /// Returns the MTU for the pods of the node `id`, as far as the two underlays tell it.
    fn path_mtu(&self, draft: &Draft<'_>, id: NodeId) -> Option<u16> {
        let own = draft.host.underlay.as_ref()?;
        let member = draft.map.members.get(&id).or_else(|| self.forgotten.get(&id))?;
        Some(inner_mtu(own.mtu.min(member.underlay_mtu), member.underlay))
    }

    fn set_map(&mut self, map: &SubnetMap, own: NodeId, now: Instant) {
        if let Some(keys) = map.members.get(&own).map(|member| &member.keys) {
            if !self.own_keys.iter().all(|key| keys.contains(key)) {
                self.key_removed = Some(now);
            }
            self.own_keys.clone_from(keys);
        }

        let inactive = map.members.values().filter(|member| !member.state.is_active());
        let evicted = inactive.filter(|member| self.may_be_evicted(member));
        self.evicted = evicted.map(|member| member.vtep_mac).collect();

        let unlisted = self.forgotten.values().filter(|it| !map.members.contains_key(&it.id));
        let silent = map.members.values().chain(unlisted).filter(|member| {
            member.id != own
                && member.state != MemberState::Alive
                && PeerCapabilities::of(member).has_fast_path
                && !self.encrypted.contains(&member.id)
                && !self.may_be_evicted(member)
        });
        let watched = Vec::from_iter(
            silent
                .take(WATCHED_MAX)
                .filter(|member| !map.members.values().any(|other| replaces(other, member))),
        );
        self.watched = watched.iter().map(|member| member.vtep_mac).collect();
        for member in watched.iter().filter(|member| member.state == MemberState::Left) {
            if let Some(mtu) = self.mtus.remove(&member.vtep_mac) {
                self.presumed.insert(member.vtep_mac, (mtu, now + FIRST_ANSWER_MAX));
            }
        }
        let gone = watched.into_iter().filter(|member| !member.state.is_active());
        self.gone = gone.map(|member| (member.id, peer(member))).collect();
    }

    fn may_be_evicted(&self, member: &Member) -> bool {
        let shares_key =
            self.own_keys.is_empty() || self.own_keys.iter().any(|key| member.keys.contains(key));
        !shares_key || self.key_removed.is_some_and(|removed| member.since < removed + EVICTION_MAX)
    }

    /// The VTEP addresses of the nodes to probe.
    pub(super) fn watched(&self) -> &BTreeSet<Mac> {
        &self.watched
    }

    fn set_answering(&mut self, answering: BTreeMap<Mac, u16>, now: Instant) {
        self.presumed.retain(|_, (_, end)| now < *end);
        self.answering = answering;
    }

    /// Returns the nodes that are kept.
    pub(super) fn peers(&self) -> impl Iterator<Item = (NodeId, Peer)> {
        self.gone.iter().filter_map(|(id, peer)| {
            let presumed = self.presumed.get(&peer.vtep_mac).map(|(mtu, _)| mtu);
            Some((
                *id,
                Peer { mtu: *self.answering.get(&peer.vtep_mac).or(presumed)?, ..peer.clone() },
            ))
        })
    }

    /// Returns those of them that gossip does not list.
    pub(super) fn restored(&self) -> impl Iterator<Item = &Member> {
        self.peers().filter_map(|(id, _)| self.forgotten.get(&id))
    }

    pub(super) fn may_be_kept(&self, id: NodeId) -> bool {
        self.gone.contains_key(&id) || self.known.contains(id)
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        self.known.save(ledger);
    }

    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let may_be_restarting = |id: &NodeId| {
            let member = self.map.members.get(id);
            member.is_some_and(|it| it.state == MemberState::Left && now < it.since + RESTART_MAX)
        };
        let answering = self.peers().filter(|(id, peer)| {
            self.answering.contains_key(&peer.vtep_mac) && !may_be_restarting(id)
        });
        let names = Vec::from_iter(answering.take(NAMED_MAX).map(|(_, peer)| peer.name));
        (!names.is_empty()).then(|| {
            format!(
                "weftd does not answer on {}, where the kernel still forwards by the last known \
                 Services and policies, but no LoadBalancer IP is announced. Start weftd there, check that \
                 the gossip port is open on both nodes, or remove the node with `weft uninstall`",
                names.join(", ")
            )
        })
    }
}

/// Whether this node is among the first by ID that can probe.
fn is_witness(draft: &Draft<'_>) -> bool {
    let earlier = draft.peers().filter(|peer| peer.id < draft.id() && !is_encrypted(draft, peer));
    let mut probing = earlier.filter(|peer| PeerCapabilities::of(peer).has_fast_path);
    probing.nth(WITNESSES - 1).is_none()
}

/// Whether `other` has taken the address or a subnet of `member`.
fn replaces(other: &Member, member: &Member) -> bool {
    let mut pairs = other
        .leases
        .iter()
        .flat_map(|one| member.leases.iter().map(|two| (one.prefix, two.prefix)));
    other.id != member.id
        && (other.state.is_active() || other.since > member.since)
        && (other.underlay == member.underlay
            || pairs.any(|(one, two)| one.contains(two.ip()) || two.contains(one.ip())))
}

fn peer(member: &Member) -> Peer {
    let held = member.leases.iter().filter(|lease| lease.claim == Claim::Held && !lease.contested);
    Peer {
        name: member.name.clone(),
        underlay: SocketAddr::new(member.underlay, member.vxlan_port),
        vtep_mac: member.vtep_mac,
        mtu: 0,
        leases: held.map(|lease| lease.prefix).collect(),
    }
}

#[cfg(test)]
mod tests {
    use overlay::subnet::Lease;

    use super::*;
    use crate::draft::Subject;
    use crate::testing::{Node, epoch, member};

    fn node(number: u8, state: MemberState, subnet: &str, keys: &[KeyId]) -> Member {
        let lease = Lease {
            prefix: subnet.parse().unwrap(),
            claim: Claim::Held,
            epoch: 1,
            fixed: false,
            contested: false,
        };
        let mut node =
            Member { state, leases: [lease].into(), ..member(number, "weft/0.1.3+ebpf") };
        Arc::make_mut(&mut node.profile).keys = keys.to_vec();
        node
    }

    /// Returns a node whose peer 3 says that the kernel of the dead peer 2 answers.
    fn informed(has_fast_path: bool) -> Node {
        let software = "weft/0.1.3+ebpf";
        let mut node = Node::new("").with_peer(2, software).with_peer(3, software);
        node.host.has_fast_path = has_fast_path;
        node.member(2).state = MemberState::Dead;
        assert_eq!(node.plan().tunnels.unattended().count(), 0);

        let dead = node.member(2).id;
        node.attributes_of(3).unattended.insert(dead);
        node
    }

    #[test]
    fn a_node_that_cannot_probe_follows_a_witness() {
        let mut node = informed(false);
        node.wait(100);
        assert_eq!(node.plan().tunnels.unattended().count(), 1);
        assert!(node.plan().attributes.unattended.is_empty(), "hearsay would keep itself alive");

        node.attributes_of(3).unattended.clear();
        assert_eq!(node.plan().tunnels.unattended().count(), 0);
    }

    #[test]
    fn a_stopped_daemon_has_time_to_restart_before_it_is_reported() {
        let is_reported = |node: &mut Node| node.plan().problems.contains_key(&Subject::Unattended);
        let mut node = informed(false);
        assert!(is_reported(&mut node), "it has crashed");

        node.member(2).state = MemberState::Left;
        node.member(2).since = node.now;
        assert!(!is_reported(&mut node));

        node.wait(RESTART_MAX.as_secs());
        assert!(is_reported(&mut node));
    }

    #[test]
    fn a_node_that_can_probe_needs_an_answer_of_its_own() {
        let mut node = informed(true);
        assert_eq!(node.plan().tunnels.unattended().count(), 0);

        node.wait(3600);
        assert_eq!(node.plan().kernel.as_ref().unwrap().gone_nodes.len(), 1, "it is still probed");
    }

    #[test]
    fn at_most_500_nodes_are_watched() {
        let members = (0..501_u16).map(|number| {
            let [high, low] = number.to_be_bytes();
            let mut dead = node(2, MemberState::Dead, &format!("10.{high}.{low}.0/24"), &[]);
            let profile = Arc::make_mut(&mut dead.profile);
            profile.id = NodeId(u128::from(number).to_be_bytes());
            profile.vtep_mac = Mac([2, 0, 0, 0, high, low]);
            profile.underlay = [198, 18, high, low].into();
            (dead.id, dead)
        });
        let mut map = SubnetMap::default();
        map.members.extend(members);
        let mut unattended = Unattended::default();
        unattended.set_map(&map, NodeId([1; 16]), epoch());
        assert_eq!(unattended.watched().len(), 500);
    }

    #[test]
    fn an_answering_node_is_kept_unless_it_is_evicted_or_replaced() {
        let (old, new) = (KeyId([1; 8]), KeyId([2; 8]));
        // This node's subnet, its keys in two maps, and the dead node's keys.
        let is_kept = |subnet, own_keys: [&[KeyId]; 2], keys| {
            let (mut unattended, mut map) = (Unattended::default(), SubnetMap::default());
            let dead = node(2, MemberState::Dead, "10.244.2.0/24", keys);
            for own in own_keys.map(|keys| node(1, MemberState::Alive, subnet, keys)) {
                map.members = [(own.id, own.clone()), (dead.id, dead.clone())].into();
                unattended.set_map(&map, own.id, epoch());
            }
            assert_eq!(unattended.problem(epoch()), None, "it has not answered yet");
            unattended.set_answering([(dead.vtep_mac, 1400)].into(), epoch());
            unattended.peers().map(|(id, peer)| (id, peer.mtu)).eq([(dead.id, 1400)])
        };
        let (only_old, only_new, both) = (&[old][..], &[new][..], &[old, new][..]);
        assert!(is_kept("10.244.1.0/24", [only_old, both], only_old));
        assert!(is_kept("10.244.1.0/24", [&[], &[]], &[]));
        assert!(!is_kept("10.244.2.128/25", [only_old, only_old], only_old));
        assert!(!is_kept("10.244.1.0/24", [only_new, only_new], only_old));
        assert!(
            !is_kept("10.244.1.0/24", [both, only_new], both),
            "it may only claim to have the key"
        );
    }
}
