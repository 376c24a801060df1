//! The grace periods after a daemon restart, and for nodes that just disappeared.
//!
//! During one, packets to the missing destinations do not cause ICMP unreachable errors.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use api::LeasePhase;
use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::tables::{Awaited, Peer};

use crate::addresses::{Addresses, everything};
use crate::draft::Draft;
use crate::inputs::Run;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::lingering::Lingering;

/// Length of a grace period.
pub const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// How long established Service connections wait for a node that died or left. After that they are
/// reset, so that clients of a node that never returns reconnect to another endpoint.
const ABSENCE_MAX: Duration = Duration::from_secs(60);

/// How long after a restart the clients with session affinity wait for nodes that have yet to be heard.
const REJOINING_MAX: Duration = Duration::from_secs(30);

/// How long after its record the pods of a node may arrive.
const ARRIVAL_MAX: Duration = Duration::from_secs(3);

/// The peers that have been lost.
#[derive(Debug, Clone, Default)]
pub(crate) struct Grace {
    /// The end of the grace period for the last one.
    until: Option<Instant>,
    /// When the last peer was added.
    grown: Option<Instant>,
    /// The number of peers in the tables.
    count: usize,
    /// The subnets and underlay addresses of current and recent peers. The map does not suffice,
    /// because it starts empty whenever gossip is restarted.
    prefixes: Lingering<IpNetwork>,
    /// The last underlay address of each of those peers, by its VTEP address.
    hosts: BTreeMap<Mac, IpAddr>,
}

/// Whether the grace period of a restart lasts, which also covers the local pods.
pub(super) fn awaits_all(run: Run) -> bool {
    run.is_restart && (run.is_starting || run.caught_up < run.started + GRACE_PERIOD)
}

impl Grace {
    /// Notes the peers. Fewer than before begin a grace period.
    pub(super) fn follow(&mut self, draft: &Draft<'_>, peers: &[Peer]) {
        self.until.take_if(|until| *until <= draft.run.caught_up);
        if peers.len() < self.count {
            self.until = Some(draft.now + GRACE_PERIOD);
        }

        if peers.len() > self.count {
            self.grown = Some(draft.now);
        }

        self.count = peers.len();

        // A node that is back at another address will not return to its former one.
        for peer in peers {
            let former = self.hosts.insert(peer.vtep_mac, peer.underlay.ip());
            if let Some(former) = former.filter(|former| *former != peer.underlay.ip()) {
                self.prefixes.retain(|prefix| *prefix != former.into());
            }
        }

        let subnets = peers.iter().flat_map(|peer| &peer.leases).copied();
        let hosts = peers.iter().map(|peer| peer.underlay.ip().into());
        self.prefixes.follow(subnets.chain(hosts), ABSENCE_MAX, draft.now);

        let own = draft.lease.subnets();
        self.prefixes.retain(|prefix| !own.contains(prefix));
        self.hosts.retain(|_, host| self.prefixes.contains(&(*host).into()));
    }

    /// Whether this daemon has just restarted, or a peer has just disappeared.
    pub(super) fn lasts(&self, run: Run) -> bool {
        awaits_all(run) || self.until.is_some()
    }

    /// Returns the destinations in their grace period. Without a lease, that includes all nodes.
    pub(super) fn awaited(&self, draft: &Draft<'_>) -> Awaited {
        if awaits_all(draft.run) {
            Awaited::All
        } else if self.until.is_some() || !draft.phase.may_reach_peers() {
            Awaited::Nodes
        } else {
            Awaited::Nobody
        }
    }

    /// Whether a restarted daemon still misses nodes or their pods. Those behind NAT have to call it,
    /// which can outlast the grace period.
    pub(super) fn is_rejoining(&self, draft: &Draft<'_>, addresses: &Addresses) -> bool {
        let misses_nodes = draft.phase != LeasePhase::Held || !addresses.forgotten.is_empty();
        let misses_pods = self.grown.is_some_and(|grown| draft.now < grown + ARRIVAL_MAX);
        let is_recent = draft.run.is_restart && draft.now < draft.run.started + REJOINING_MAX;
        is_recent && (misses_nodes || misses_pods)
    }

    /// Returns the pod and underlay addresses of nodes that are absent but may still return.
    pub(super) fn absent(&self, draft: &Draft<'_>) -> Vec<IpNetwork> {
        let in_map = draft.map.absent(ABSENCE_MAX, draft.now).map(|(prefix, _)| prefix);
        let mut absent = Vec::from_iter(in_map.chain(self.prefixes.gone()));

        // The host of an uninstalled node is an external one.
        let members = draft.map.members.values();
        for removed in members.filter(|member| PeerCapabilities::of(member).is_removed) {
            absent.retain(|prefix| *prefix != removed.underlay.into());
        }

        // Before the first sync, any address may be a node's. Gossip may have lost its record of the lease.
        let is_alone = draft.phase != LeasePhase::Held && self.lasts(draft.run);
        // Only the stored nodes can have connections in the tunnel, but encryption must also cover new ones.
        let needs_all = draft.requires_encryption() || draft.stored.ledger.tunnelled.is_empty();
        absent.extend(everything().filter(|_| is_alone && needs_all));
        absent
    }
}

/// Returns where absent nodes and their pods may be without this daemon knowing. If all daemons
/// were down together, none of them remembers a node that is slow to return.
pub(super) fn possibly_absent(draft: &Draft<'_>, addresses: &Addresses) -> Vec<IpNetwork> {
    if !draft.run.is_restart || draft.now >= draft.run.started + ABSENCE_MAX {
        return Vec::new();
    }

    let leases = draft.lease.subnets();
    let of_others = |range: &IpNetwork| match leases.iter().find(|own| range.contains(own.ip())) {
        Some(own) => without(*range, *own),
        None => vec![*range],
    };
    let hosts = addresses.forgotten.iter().copied().map(IpNetwork::from);
    draft.config.lease.ranges.iter().flat_map(of_others).chain(hosts).collect()
}

/// Returns the prefixes that cover `range` except for its `part`.
fn without(range: IpNetwork, part: IpNetwork) -> Vec<IpNetwork> {
    let sibling = |length: u8| {
        let flipped: IpAddr = match part.ip() {
            IpAddr::V4(v4) => (v4.to_bits() ^ (1 << (32 - length))).to_be_bytes().into(),
            IpAddr::V6(v6) => (v6.to_bits() ^ (1 << (128 - length))).to_be_bytes().into(),
        };
        IpNetwork::new(IpNetwork::new(flipped, length)?.network(), length)
    };
    (range.prefix() + 1..=part.prefix()).flat_map(sibling).collect()
}

#[cfg(test)]
mod tests {
    use overlay::subnet::{Claim, Lease, MemberState};
    use vswitch::tables::Route;

    use super::*;
    use crate::testing::{ENCRYPTING, Node, REQUIRE, id};

    #[test]
    fn a_range_without_a_part_is_the_parts_siblings() {
        for prefixes in [
            ["10.0.0.0/22", "10.0.1.0/24", "10.0.2.0/23", "10.0.0.0/24"],
            ["fd00::/62", "fd00:0:0:2::/64", "fd00::/63", "fd00:0:0:3::/64"],
        ] {
            let [range, part, rest @ ..] = prefixes.map(|text| text.parse::<IpNetwork>().unwrap());
            assert_eq!(without(range, part), rest);
        }
    }

    /// Returns a restarted node with the peers 2 and 3.
    fn restarted() -> Node {
        let mut node = Node::new("").with_peer(2, "weft/9").with_peer(3, "weft/9");
        node.run.is_restart = true;
        node
    }

    fn awaited_after(node: &mut Node, seconds: u64) -> Awaited {
        node.wait(seconds);
        node.plan().paths().awaited
    }

    #[test]
    fn a_slow_startup_does_not_use_up_the_grace_period() {
        let mut node = restarted();
        node.run.is_starting = true;
        assert_eq!(awaited_after(&mut node, 10), Awaited::All);

        node.run = Run::new(true, node.now);
        assert_eq!(awaited_after(&mut node, 4), Awaited::All);
        assert_eq!(awaited_after(&mut node, 1), Awaited::Nobody);
    }

    #[test]
    fn the_grace_period_lasts_until_the_news_are_applied() {
        let mut node = restarted();
        node.now += 2 * GRACE_PERIOD;
        assert_eq!(node.plan().paths().awaited, Awaited::All);
        assert_eq!(awaited_after(&mut node, 0), Awaited::Nobody);
    }

    #[test]
    fn a_lost_peer_does_not_prolong_the_grace_period_of_local_pods() {
        let mut node = restarted();
        node.wait(3);
        node.member(3).state = MemberState::Dead;
        assert_eq!(awaited_after(&mut node, 2), Awaited::Nodes);
        assert_eq!(awaited_after(&mut node, 3), Awaited::Nobody);
    }

    #[test]
    fn the_subnet_of_a_peer_that_gossip_has_forgotten_is_absent_for_a_minute() {
        let mut node = Node::new("").with_peer(2, "weft/9");
        let subnet = "10.244.2.0/24".parse().unwrap();
        let lease =
            Lease { prefix: subnet, claim: Claim::Held, epoch: 1, fixed: false, contested: false };
        node.member(2).leases = [lease].into();
        node.plan();

        node.gossip = std::sync::Arc::default();
        node.wait(59);
        assert!(node.plan().paths().absent.contains(&subnet));
        node.wait(1);
        assert!(!node.plan().paths().absent.contains(&subnet));
    }

    #[test]
    fn external_addresses_are_absent_only_with_required_encryption_or_without_stored_nodes() {
        let peer = IpAddr::from([192, 0, 2, 2]);
        let external = IpAddr::from([203, 0, 113, 1]);

        for (settings, is_stored, expected) in
            [("", true, false), ("", false, true), (REQUIRE, true, true)]
        {
            let mut node = Node::new(settings);
            node.run.is_restart = true;
            node.phase = LeasePhase::Returning;
            node.stored.ledger.tunnelled.extend(is_stored.then_some((id(2), peer)));

            let absent = &node.plan().paths().absent;
            let is_absent = |address| absent.iter().any(|prefix| prefix.contains(address));
            assert!(is_absent(peer));
            assert_eq!(is_absent(external), expected, "{settings:?}, stored: {is_stored}");
        }
    }

    #[test]
    fn the_former_address_of_a_node_is_free_15_s_after_its_return() {
        let former = IpAddr::from([192, 0, 2, 2]);
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        node.attributes_of(2).tunnel_key = "key".to_owned();
        node.plan();

        std::sync::Arc::make_mut(&mut node.member(2).profile).underlay = [248, 0, 0, 2].into();
        node.wait(14);
        assert_eq!(node.plan().tables().route(former), Route::Nobody);
        node.wait(1);
        assert_eq!(node.plan().tables().route(former), Route::Outside);
    }

    #[test]
    fn a_peer_stays_absent_until_the_lease_is_confirmed() {
        let peer = IpAddr::from([192, 0, 2, 2]);
        let mut node = restarted();
        node.phase = LeasePhase::Returning;
        node.stored.ledger.tunnelled.insert((id(2), peer));
        assert!(node.plan().paths().absent.contains(&peer.into()));

        node.phase = LeasePhase::Held;
        assert!(!node.plan().paths().absent.contains(&peer.into()));
    }

    #[test]
    fn only_a_loss_or_a_missing_lease_begins_a_grace_period_on_a_new_node() {
        let mut node = Node::new("");
        assert_eq!(awaited_after(&mut node, 0), Awaited::Nobody);

        let mut node = node.with_peer(2, "weft/9");
        assert_eq!(awaited_after(&mut node, 0), Awaited::Nobody);

        node.member(2).state = MemberState::Left;
        assert_eq!(awaited_after(&mut node, 4), Awaited::Nodes);
        assert_eq!(awaited_after(&mut node, 1), Awaited::Nobody);

        node.phase = LeasePhase::Suspended;
        assert_eq!(awaited_after(&mut node, 60), Awaited::Nodes);
    }
}
