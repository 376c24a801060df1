//! Which node holds an egress address.
//!
//! The announcer elects a node by probes that only a few nodes see. The winner therefore advertises a
//! claim, and all nodes follow the claim with the highest term.

use std::time::{Duration, Instant};

use overlay::node_id::NodeId;

/// How long the announcer may take to learn of another node's claim. It finds a node silent only later.
const SETTLING: Duration = Duration::from_millis(500);

/// A node's claim to an address. The greater one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    pub(super) term: u32,
    pub(super) node: NodeId,
}

/// The winning claim, and since when it has won.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tenure {
    pub(super) claim: Option<Claim>,
    /// When the holder last changed.
    pub since: Instant,
}

/// What a node knows about one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    pub(super) own: NodeId,
    /// The term of its own claim.
    pub(super) own_term: Option<u32>,
    /// The greatest claim of the other live nodes.
    pub(super) rival: Option<Claim>,
    /// Whether it may hold the address.
    pub(super) is_eligible: bool,
    /// Whether its announcer answers for the address.
    pub(super) is_elected: bool,
    /// A term above that of any claim so far, including those of dead nodes.
    pub(super) next_term: u32,
}

impl Tenure {
    /// Returns the node whose claim wins.
    pub fn holder(&self) -> Option<NodeId> {
        self.claim.map(|claim| claim.node)
    }

    pub(super) fn update(&mut self, evidence: &Evidence, now: Instant) {
        let Evidence { own, own_term, rival, is_eligible, is_elected, next_term } = *evidence;
        let own_claim = own_term.filter(|_| is_eligible).map(|term| Claim { term, node: own });
        self.set(own_claim.max(rival), now);
        let is_open = self.holder().is_none_or(|node| node != own && now >= self.since + SETTLING);
        if is_eligible && is_elected && is_open {
            self.set(Some(Claim { term: next_term, node: own }), now);
        }
    }

    fn set(&mut self, claim: Option<Claim>, now: Instant) {
        if self.claim != claim {
            *self = Self { claim, since: now };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_yields_to_a_later_claim_unless_its_announcer_insists() {
        let (start, [own, other]) =
            (crate::testing::epoch(), [1, 2].map(|byte| NodeId([byte; 16])));
        let mut tenure = Tenure { claim: None, since: start };
        let mut evidence = Evidence {
            own,
            own_term: None,
            rival: None,
            is_eligible: true,
            is_elected: true,
            next_term: 5,
        };
        let mut winner = |evidence: &Evidence, after| {
            tenure.update(evidence, start + after);
            tenure.claim.map(|claim| (claim.node, claim.term))
        };
        assert_eq!(winner(&evidence, Duration::ZERO), Some((own, 5)));
        (evidence.own_term, evidence.rival, evidence.next_term) =
            (Some(5), Some(Claim { term: 6, node: other }), 7);
        assert_eq!(winner(&evidence, SETTLING), Some((other, 6)));
        assert_eq!(winner(&evidence, 2 * SETTLING), Some((own, 7)));
        // A restarting node keeps its claim before its announcer runs.
        (evidence.own_term, evidence.is_elected) = (Some(7), false);
        assert_eq!(winner(&evidence, 3 * SETTLING), Some((own, 7)));
        (evidence.is_eligible, evidence.rival) = (false, None);
        assert_eq!(winner(&evidence, 4 * SETTLING), None);
    }
}
