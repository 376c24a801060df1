//! The pod addresses that other nodes may still take for those of former pods.
//!
//! Such a node would apply the former pod's policies to its successor, for example while its kernel forwards
//! without a daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use conf::cluster::PodView;
use overlay::alias::is_alias;
use overlay::node_id::NodeId;
use overlay::subnet::MemberState;
use vswitch::mac::Mac;

use super::NEWS_TIME;
use crate::draft::Draft;
use crate::inputs::membership::short_digest;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::inputs::stored::Ledger;

/// Maximum number of released addresses that are remembered for the nodes that are down.
const RELEASED_MAX: usize = 4096;

/// The identity of an address that has had several. No pod has it.
const SEVERAL: &str = "several";

#[derive(Debug, Clone, Default)]
pub(super) struct Reused {
    /// The local pods by address.
    holders: BTreeMap<IpAddr, Holder>,
    released: BTreeMap<IpAddr, Release>,
    /// While there are any of those: when each node was last known to be up to date, if it was in this run.
    informed: BTreeMap<NodeId, Option<Instant>>,
    /// When gossip last suspected any node, which may mean that this one is cut off.
    last_suspicion: Option<Instant>,
    /// Whether the next daemon has to know them.
    is_lasting: bool,
}

#[derive(Debug, Clone, Default)]
struct Holder {
    /// A container without a name has none.
    view: Option<Arc<PodView>>,
    /// The ID of a container. Its labels differ while it starts and stops, as its ports and networks do.
    container: Option<String>,
}

#[derive(Debug, Clone)]
struct Release {
    /// A digest of what policies knew about the pod.
    identity: String,
    container: Option<String>,
    /// A node that is up to date at this time has heard of it.
    known_by: Instant,
    /// The same for the last release by another pod, until all nodes have heard of that.
    earlier: Option<Instant>,
}

impl Release {
    /// Returns when a node must have been up to date to know no other pod than `holder`.
    fn of_others_than(&self, holder: &Holder) -> Option<Instant> {
        let is_restart = self.container.is_some() && self.container == holder.container;
        let is_alike = self.identity == identity(holder.view.as_deref());
        if is_restart || is_alike { self.earlier } else { Some(self.known_by) }
    }

    fn saved_identity(&self) -> String {
        if self.earlier.is_some() { SEVERAL.to_owned() } else { self.identity.clone() }
    }
}

impl Reused {
    pub(super) fn resume(draft: &Draft<'_>) -> Self {
        let ledger = &draft.stored.ledger;
        let released = ledger.released.iter().map(|(address, identity)| {
            let release = Release {
                identity: identity.clone(),
                container: ledger.released_containers.get(address).cloned(),
                known_by: draft.run.caught_up,
                earlier: None,
            };
            (*address, release)
        });

        Self {
            released: released.collect(),
            informed: ledger.uninformed.iter().map(|id| (*id, None)).collect(),
            ..Self::default()
        }
    }

    pub(super) fn save(&self, ledger: &mut Ledger) {
        if !self.is_lasting {
            return;
        }

        let latest = self.released.values().map(|release| release.known_by).max();
        ledger.uninformed = latest.into_iter().flat_map(|time| self.unaware_of(time)).collect();
        ledger.released =
            self.released.iter().map(|(address, it)| (*address, it.saved_identity())).collect();

        let of_one_pod = self.released.iter().filter(|(_, release)| release.earlier.is_none());
        let containers =
            of_one_pod.filter_map(|(address, it)| Some((*address, it.container.clone()?)));
        ledger.released_containers = containers.collect();
    }

    /// Returns the reused addresses, each with the VTEP addresses of the nodes that may not know.
    /// `is_remembered` says whether a node still counts although gossip lacks it.
    pub(super) fn follow(
        &mut self,
        draft: &Draft<'_>,
        is_remembered: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<IpAddr, BTreeSet<Mac>> {
        self.follow_pods(draft);
        self.follow_nodes(draft, is_remembered);
        self.forget(draft.run.caught_up);

        let mut reused = BTreeMap::new();
        for (address, holder) in self.holders.iter().filter(|_| draft.has_policies()) {
            let Some(release) = self.released.get(address) else { continue };
            let Some(known_by) = release.of_others_than(holder) else { continue };

            let container = draft.ports.containers.get(address);
            let has_confirmed = |id: &NodeId| container.is_some_and(|it| it.informed.contains(id));
            let unaware = Vec::from_iter(self.unaware_of(known_by).filter(|id| !has_confirmed(id)));

            // The next daemon would not know of the confirmations, and wait again.
            if unaware.is_empty() && container.is_some_and(|it| !it.informed.is_empty()) {
                self.released.remove(address);
                continue;
            }

            let members = unaware.iter().filter_map(|id| draft.map.members.get(id));
            reused.insert(*address, members.map(|node| node.vtep_mac).collect());
        }

        let has_absent_node = self.informed.keys().any(|id| !is_alive(draft, *id));
        self.is_lasting = !reused.is_empty() || (draft.has_policies() && has_absent_node);
        reused
    }

    fn follow_pods(&mut self, draft: &Draft<'_>) {
        let known_by = draft.now + news_time(draft);
        let mut before = std::mem::take(&mut self.holders);

        for &address in draft.ports.allocations.iter().flat_map(|pod| &pod.addresses) {
            let is_current = !draft.awaiting_object.contains(&address);
            let view =
                draft.state.pods_at(address).max_by_key(|pod| pod.attached).filter(|_| is_current);
            let container = draft.ports.containers.get(&address).map(|it| it.id.clone());

            let last = before.remove(&address).unwrap_or_default();
            let holder = Holder { view: view.cloned().or(last.view), container };
            self.holders.insert(address, holder);
        }

        for (address, holder) in before {
            let earlier = self.released.get(&address).and_then(|it| it.of_others_than(&holder));
            let identity = identity(holder.view.as_deref());
            let release = Release { identity, container: holder.container, known_by, earlier };
            self.released.insert(address, release);
        }

        // The other nodes read the same Pod objects, so they are no further than this one.
        for address in draft.awaiting_object {
            if let Some(release) = self.released.get_mut(address) {
                release.known_by = known_by;
                release.earlier = release.earlier.and(Some(known_by));
            }
        }
    }

    fn follow_nodes(&mut self, draft: &Draft<'_>, is_remembered: impl Fn(NodeId) -> bool) {
        if self.released.is_empty() {
            self.informed.clear();
            return;
        }

        let now = draft.run.caught_up;
        let news_time = news_time(draft);
        self.informed.retain(|id, _| is_remembered(*id));
        if draft.peers().any(|peer| peer.state != MemberState::Alive) {
            self.last_suspicion = Some(now);
        }

        for node in draft.map.members.values().filter(|node| node.id != draft.id()) {
            let capabilities = PeerCapabilities::of(node);
            if !capabilities.runs_weft || capabilities.is_removed {
                self.informed.remove(&node.id);
                continue;
            }

            let informed = self.informed.entry(node.id).or_insert(Some(now));
            let since = self.last_suspicion.map_or(node.since, |at| at.max(node.since));
            if node.state == MemberState::Alive && since + news_time <= now {
                *informed = Some(now);
            }
        }
    }

    /// Drops the releases that all nodes have heard of, and the oldest beyond the limit.
    fn forget(&mut self, now: Instant) {
        let all_informed = self.informed.values().copied().fold(Some(now), Option::min);
        self.released.retain(|_, release| Some(release.known_by) > all_informed);
        for release in self.released.values_mut() {
            release.earlier.take_if(|earlier| Some(*earlier) <= all_informed);
        }

        while self.released.len() > RELEASED_MAX
            && let Some((&oldest, _)) = self.released.iter().min_by_key(|(_, it)| it.known_by)
        {
            self.released.remove(&oldest);
        }
    }

    fn unaware_of(&self, known_by: Instant) -> impl Iterator<Item = NodeId> {
        self.informed.iter().filter(move |(_, at)| **at < Some(known_by)).map(|(id, _)| *id)
    }
}

/// Gossip takes three times as long to suspect a node while any is behind NAT.
fn news_time(draft: &Draft<'_>) -> Duration {
    let is_wide = draft.has_alias() || draft.peers().any(|peer| is_alias(peer.underlay));
    if is_wide { 3 * NEWS_TIME } else { NEWS_TIME }
}

fn is_alive(draft: &Draft<'_>, id: NodeId) -> bool {
    draft.map.members.get(&id).is_some_and(|node| node.state == MemberState::Alive)
}

fn identity(pod: Option<&PodView>) -> String {
    let Some(pod) = pod else { return String::new() };
    let labels = String::from_iter(pod.labels.iter().map(|(key, value)| format!(",{key}={value}")));
    short_digest(&format!("{}{labels}", pod.id.namespace))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compile::egress::Attached;
    use crate::inputs::ports::Container;
    use crate::testing::{DENY_ALL, Node, id};

    const ADDRESS: [u8; 4] = [10, 244, 1, 2];

    /// Returns a node with the peers 2 and 3, whose only pod has just been replaced.
    fn with_successor(app: &str) -> Node {
        let mut node = Node::new("").with_peer(2, "weft/9").with_peer(3, "weft/9");
        node.apply(DENY_ALL);
        attach(&mut node, "db");
        node.wait(100);

        node.ports.allocations.clear();
        node.plan();
        attach(&mut node, app);
        node
    }

    fn attach(node: &mut Node, app: &str) {
        node.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: p, labels: {{app: {app}}}}}, \
             spec: {{containers: [{{name: c, image: i}}]}}, status: {{podIP: 10.244.1.2}}}}"
        ));
        let addresses = vec![ADDRESS.into()];
        node.ports.allocations = vec![Attached { addresses, namespace: None }];
    }

    fn unaware(node: &mut Node) -> Vec<u8> {
        let macs = node.plan().addresses.reused.get(&ADDRESS.into()).cloned().unwrap_or_default();
        [2, 3].into_iter().filter(|number| macs.contains(&id(*number).vtep_mac())).collect()
    }

    #[test]
    fn only_a_successor_with_other_labels_waits() {
        assert!(unaware(&mut with_successor("db")).is_empty());

        let mut node = with_successor("web");
        node.wait(4);
        assert_eq!(unaware(&mut node), [2, 3]);
        node.wait(1);
        assert!(unaware(&mut node).is_empty());
        assert!(node.plan().ledger().released.is_empty());
    }

    /// Replaces the pod with a container, of which the nodes `informed` know no predecessor.
    fn start(node: &mut Node, container: &str, app: &str, informed: &[u8]) {
        node.ports.allocations.clear();
        node.ports.containers.clear();
        node.plan();

        attach(node, app);
        let informed = informed.iter().copied().map(id).collect();
        let container = Container { id: container.to_owned(), informed };
        node.ports.containers.insert(ADDRESS.into(), container);
    }

    #[test]
    fn a_container_waits_only_for_the_nodes_that_have_not_confirmed() {
        let mut node = with_successor("db");
        start(&mut node, "c0ffee", "web", &[2]);
        assert_eq!(unaware(&mut node), [3]);
    }

    #[test]
    fn an_address_that_all_nodes_have_confirmed_is_not_stored() {
        let mut node = with_successor("db");
        start(&mut node, "c0ffee", "web", &[2]);
        assert_eq!(node.plan().ledger().released.len(), 1);

        start(&mut node, "c0ffee", "web", &[2, 3]);
        assert!(node.plan().ledger().released.is_empty());
    }

    #[test]
    fn a_container_that_returns_after_a_boot_waits_for_no_node() {
        let mut first = with_successor("db");
        start(&mut first, "c0ffee", "db", &[]);
        first.wait(100);
        first.member(3).state = MemberState::Dead;
        first.ports.allocations.clear();
        first.ports.containers.clear();
        let ledger = first.plan().ledger();

        for (container, expected) in [("c0ffee", vec![]), ("decade", vec![3])] {
            let mut node = Node::new("").with_peer(3, "weft/9");
            node.member(3).state = MemberState::Dead;
            node.stored.ledger = ledger.clone();
            node.apply(DENY_ALL);
            start(&mut node, container, "booted", &[]);
            assert_eq!(unaware(&mut node), expected, "{container}");
        }
    }

    #[test]
    fn restarts_of_a_container_do_not_prolong_its_wait() {
        let mut node = with_successor("db");
        start(&mut node, "c0ffee", "web", &[]);
        node.wait(4);
        start(&mut node, "c0ffee", "published", &[]);
        assert_eq!(unaware(&mut node), [2, 3]);

        node.wait(1);
        start(&mut node, "c0ffee", "web", &[]);
        assert!(unaware(&mut node).is_empty());
    }

    #[test]
    fn no_node_counts_as_informed_while_this_one_may_be_cut_off() {
        let mut node = with_successor("web");
        node.member(3).state = MemberState::Suspect;
        node.wait(100);
        assert_eq!(unaware(&mut node), [2, 3]);

        node.member(3).state = MemberState::Dead;
        node.wait(5);
        assert_eq!(unaware(&mut node), [3]);
    }

    #[test]
    fn a_node_that_is_down_is_unaware_until_after_its_return_also_across_a_restart() {
        let mut first = with_successor("web");
        first.member(3).state = MemberState::Dead;
        first.wait(100);
        assert_eq!(unaware(&mut first), [3]);

        let mut node = Node::new("").with_peer(2, "weft/9").with_peer(3, "weft/9");
        node.stored.ledger = first.plan().ledger();
        node.member(3).since = node.now;
        node.apply(DENY_ALL);
        attach(&mut node, "web");
        node.wait(4);
        assert_eq!(unaware(&mut node), [3]);
        node.wait(1);
        assert!(unaware(&mut node).is_empty());
    }
}
