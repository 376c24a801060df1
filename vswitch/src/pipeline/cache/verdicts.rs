//! The policy stage's verdicts on connections that have yet to be opened.

use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::{Checker, has_same_rules, zones};
use crate::flows::FlowProtocol;
use crate::pipeline::policy::{Ends, Stage};
use crate::policy::{Direction, Enforcement, Subject};
use crate::tables::{EgressPath, Route};

/// A connection without its source port, which no policy looks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    /// The source before SNAT.
    pub client: IpAddr,
    /// The destination after DNAT.
    pub endpoint: (IpAddr, u16),
    /// The protocol.
    pub protocol: FlowProtocol,
    /// Whether this node translates it for a pod of another node.
    pub is_translated: bool,
    /// Whether this node applies SNAT.
    pub is_masqueraded: bool,
}

/// What a verdict rests on. The default is that of a question that has yet to be answered.
#[derive(Debug, Clone, Default)]
pub struct Basis {
    /// The local ends' policies when it was last confirmed.
    subjects: Option<[Option<Arc<Subject>>; 2]>,
    is_inherited: bool,
}

impl Basis {
    /// The basis of a verdict that a previous daemon gave.
    pub const INHERITED: Self = Self { subjects: None, is_inherited: true };
}

impl Checker<'_> {
    /// Whether the switch would let `attempt` pass, in which case `basis` is updated. Nothing is counted.
    pub fn would_allow(&self, attempt: &Attempt, basis: &mut Basis) -> bool {
        self.tables.egress_path(attempt.client, attempt.endpoint.0).is_none()
            && self.would_allow_any(attempt, basis)
    }

    /// Like [`Checker::would_allow`] for a local pod's connection with an egress address. Returns its path.
    pub fn would_allow_egress(&self, attempt: &Attempt, basis: &mut Basis) -> Option<EgressPath> {
        let client = attempt.client;
        let path = self.tables.egress_path(client, attempt.endpoint.0)?;
        let is_cached = match path {
            EgressPath::Host => true,
            EgressPath::Node(holder) => self.tables.first_egress_holder(client) == Some(holder),
            EgressPath::NoHolder | EgressPath::Pending | EgressPath::NoAddress => false,
        };

        let is_local = matches!(self.tables.route(client), Route::Port(_));
        (is_cached && is_local && self.would_allow_any(attempt, basis)).then_some(path)
    }

    fn would_allow_any(&self, attempt: &Attempt, basis: &mut Basis) -> bool {
        let ends = [attempt.client, attempt.endpoint.0];
        let allows = zones::is_client(self.tables, attempt.client, attempt.endpoint.0)
            && zones::is_end(self.tables, attempt.endpoint.0)
            && self.rules_allow(attempt);
        if allows {
            *basis = Basis { subjects: Some(self.subjects(ends)), is_inherited: false };
        }
        allows
    }

    /// Whether a verdict between a local pod and the `absent` one holds although that pod's node has no
    /// daemon. If its labels are unknown, the verdict stays as long as the local pod's rules do.
    pub fn still_allows(&self, attempt: &Attempt, absent: IpAddr, basis: &Basis) -> bool {
        let ends = [attempt.client, attempt.endpoint.0];
        let is_known = self.tables.policies().subject(absent).is_some();
        // The previous daemon knew that pod, and this one is about to.
        if basis.is_inherited && self.tables.is_incomplete() {
            let is_present = |end| end == absent || zones::is_end(self.tables, end);
            return ends.into_iter().all(is_present) && (!is_known || self.rules_allow(attempt));
        }
        let has_local_pod = ends
            .into_iter()
            .any(|end| matches!(self.tables.route(end), Route::Port(port) if !self.is_shut(port)));
        // With NAT, this node may have to apply the absent pod's rules too.
        if !has_local_pod || attempt.is_translated || attempt.is_masqueraded {
            return false;
        }
        if is_known {
            return self.rules_allow(attempt);
        }
        basis.subjects.as_ref().is_some_and(|before| {
            before
                .iter()
                .zip(self.subjects(ends))
                .all(|(old, new)| has_same_rules(old.as_deref(), new.as_deref()))
        })
    }

    fn rules_allow(&self, attempt: &Attempt) -> bool {
        let Attempt { client: from, endpoint: (to, port), protocol, is_translated, is_masqueraded } =
            *attempt;
        let stage = Stage { tables: self.tables, flows: self.flows, now: self.ticks() };
        self.tables.policies().enforcement() == Enforcement::Off
            || stage.would_allow(&Ends {
                from,
                to,
                protocol,
                port,
                frontend: None,
                is_translated,
                is_masqueraded,
            })
    }

    /// Returns the largest prefix around `peer` whose external addresses the rules of `pod` treat
    /// like `peer`. It keeps the host bits.
    pub fn scope(&self, pod: IpAddr, direction: Direction, peer: IpAddr) -> IpNetwork {
        let policies = self.tables.policies();
        let rules = policies.subject(pod).and_then(|subject| subject.rules(direction));
        // A pod of another network may have an external address, and its labels then matter.
        let is_anonymous = self.tables.route(peer) == Route::Outside
            && !self.tables.is_own(peer)
            && policies.subject(peer).is_none()
            && !(direction == Direction::Egress && self.tables.has_egress_rules(pod))
            && !rules.is_some_and(|rules| rules.needs_labels());
        let ranges = rules.into_iter().flat_map(|rules| rules.ranges());
        is_anonymous.then(|| largest_prefix(peer, ranges)).flatten().unwrap_or_else(|| peer.into())
    }

    /// Whether the switch allows all connections of the local `pod` in this direction.
    pub fn is_free(&self, pod: IpAddr, direction: Direction) -> bool {
        let subject = self.tables.policies().subject(pod);
        subject.is_some_and(|subject| subject.rules(direction).is_none())
            && zones::is_end(self.tables, pod)
            && !self.tables.is_reused(pod)
            && !self.tables.has_egress_rules(pod)
    }

    /// Whether `pod` accepts every client on every port.
    pub fn is_unguarded(&self, pod: IpAddr) -> bool {
        let policies = self.tables.policies();
        policies.enforcement() == Enforcement::Off
            || policies.subject(pod).is_some_and(|subject| subject.ingress.is_none())
    }
}

/// Returns the largest prefix around `address` that is entirely inside or outside each range.
fn largest_prefix<'r>(
    address: IpAddr,
    ranges: impl Iterator<Item = &'r IpNetwork>,
) -> Option<IpNetwork> {
    let needed = |range: &IpNetwork| {
        let common = match (address, range.ip()) {
            (IpAddr::V4(one), IpAddr::V4(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(one), IpAddr::V6(other)) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return 0,
        };
        (common + 1).min(range.prefix().into())
    };
    IpNetwork::new(address, ranges.map(needed).max().unwrap_or(0).try_into().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_ends_at_the_nearest_boundary() {
        let ranges = ["10.0.0.0/8", "10.1.0.0/16", "fd00::/64"].map(|range| range.parse().unwrap());
        for expected in [
            "192.0.2.1/1",
            "11.0.0.1/8",
            "10.200.0.1/9",
            "10.0.0.1/16",
            "10.1.2.3/16",
            "fd00::1/64",
        ] {
            let expected: IpNetwork = expected.parse().unwrap();
            assert_eq!(largest_prefix(expected.ip(), ranges.iter()), Some(expected));
        }
    }
}
