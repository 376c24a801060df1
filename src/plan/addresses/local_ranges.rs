//! The ranges that hosts accept as a whole, by a prefix on `lo` or a `local` route.
//!
//! The tunnel does not carry them, because such a prefix is often a slip, which would then attract another
//! network's traffic. Required encryption closes them to the pods of other nodes instead.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;

use crate::draft::Draft;

/// Maximum number of ranges of one family that a node advertises.
const PER_FAMILY_MAX: usize = 64;

/// Maximum number of ranges that are read from another node.
pub(super) const LOCAL_RANGES_MAX: usize = 2 * PER_FAMILY_MAX;

/// Returns prefixes that cover this host's ranges, except those that are declared `external`.
pub(super) fn own(draft: &Draft<'_>) -> BTreeSet<IpNetwork> {
    let is_external = |range: &IpNetwork| {
        let mut external = draft.config.encryption.external.iter();
        external.any(|wider| wider.contains(range.ip()) && wider.prefix() <= range.prefix())
    };

    let ranges = draft.host.subnets.local_ranges.iter().copied();
    let (v4, v6) = ranges.filter(|range| !is_external(range)).partition(IpNetwork::is_ipv4);
    &cover(v4) | &cover(v6)
}

/// Widens the narrowest of one family's `ranges` until all are within the limit.
fn cover(mut ranges: BTreeSet<IpNetwork>) -> BTreeSet<IpNetwork> {
    let mut length = ranges.iter().map(IpNetwork::prefix).max().unwrap_or_default();

    while ranges.len() > PER_FAMILY_MAX {
        length -= 1;
        let wider = ranges.iter().flat_map(|it| IpNetwork::new(it.ip(), it.prefix().min(length)));
        ranges = wider.flat_map(|it| IpNetwork::new(it.network(), it.prefix())).collect();
    }
    ranges
}

/// Describes what this node has closed to the pods of others.
pub(super) fn problem(draft: &Draft<'_>) -> Option<String> {
    let range = draft.own.local_ranges.first()?;

    Some(format!(
        "this host accepts all of {range} by a `local` route, but encryption is required, so the pods of other \
         nodes reach only its single addresses there. Add each address that they use to `lo`, or list the range \
         in `external` under [encryption]"
    ))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::testing::{ENCRYPTING, Node, REQUIRE};

    fn range(text: &str) -> IpNetwork {
        text.parse().unwrap()
    }

    #[test]
    fn ranges_beyond_the_limit_are_covered_by_wider_ones() {
        let mut node = Node::new(REQUIRE);
        let many = (0..200).map(|n| IpNetwork::new(Ipv4Addr::new(172, 30, n, 0).into(), 25));
        node.host.subnets.local_ranges = many.flatten().chain([range("fd77::/120")]).collect();

        let advertised = node.plan().attributes.local_ranges.clone();
        assert!(advertised.len() <= PER_FAMILY_MAX + 1);
        assert!(advertised.contains(&range("fd77::/120")));
        for own in &node.host.subnets.local_ranges {
            assert!(advertised.iter().any(|wider| wider.contains(own.broadcast())), "{own}");
        }
        assert!(!advertised.iter().any(|wider| wider.contains([172, 30, 200, 0].into())));
    }

    #[test]
    fn only_a_range_that_is_external_as_a_whole_is_left_out() {
        let mut node = Node::new("[encryption]\nmode = 'require'\nexternal = ['172.30.0.0/24']");
        node.host.subnets.local_ranges = [range("172.30.0.0/16"), range("172.30.0.0/25")].into();

        assert_eq!(node.plan().attributes.local_ranges, [range("172.30.0.0/16")].into());
    }

    #[test]
    fn a_range_stays_closed_after_a_restart_while_its_node_is_down() {
        let closed = BTreeSet::from([range("172.30.12.0/24")]);
        let mut node = Node::new(REQUIRE).with_peer(2, ENCRYPTING);
        node.attributes_of(2).local_ranges.clone_from(&closed);
        let ledger = node.plan().ledger();

        let mut node = Node::new(REQUIRE);
        node.stored.ledger = ledger;
        node.wait(100);
        node.wait(100);
        assert_eq!(node.plan().addresses.local_ranges, closed);

        let mut node = node.with_peer(2, ENCRYPTING);
        node.attributes_of(2);
        node.wait(1);
        node.wait(15);
        assert!(node.plan().addresses.local_ranges.is_empty());
    }
}
