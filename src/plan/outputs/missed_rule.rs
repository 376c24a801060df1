//! Firewall rules for traffic that stays in the switch.

use overlay::config::overlaps;

use crate::addresses::Addresses;
use crate::draft::Draft;
use crate::inputs::host::Restriction;

/// Describes a rule that is meant to keep pods from other pods or nodes. It would work under flannel.
pub(super) fn problem(draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
    let ranges = &draft.config.lease.ranges;
    let is_missed = |Restriction { source, destination, .. }: &&Restriction| {
        let is_from_pods = ranges
            .iter()
            .any(|range| range.contains(source.ip()) && range.prefix() <= source.prefix());
        let is_to_cluster = destination.is_none_or(|destination| {
            let mut others =
                addresses.tunnel_ends().filter(|node| !draft.host.addresses.contains(node));
            ranges.iter().any(|range| overlaps(*range, destination))
                || others.any(|node| destination.contains(node))
        });
        is_from_pods && is_to_cluster
    };
    let rule = &draft.host.firewall.restrictions.iter().find(is_missed)?.rule;

    let interface = &draft.config.host.interface;
    Some(format!(
        "the firewall rule `{rule}` does not stop the pods' traffic to pods and nodes, which stays in the switch. \
         Close that with a network policy, and add `! -o {interface}` to the rule"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Subject;
    use crate::testing::Node;

    fn is_reported(source: &str, destination: &str) -> bool {
        let mut node = Node::new("").with_peer(2, "weft/9");
        let source = source.parse().unwrap();
        let destination = destination.parse().ok();
        node.host.firewall.restrictions =
            vec![Restriction { rule: String::new(), source, destination }];
        node.plan().problems.contains_key(&Subject::MissedRule)
    }

    #[test]
    fn a_rule_is_missed_if_it_keeps_pods_from_pods_or_other_nodes() {
        assert!(is_reported("10.244.1.2/32", "any"));
        assert!(is_reported("10.244.1.2/32", "10.244.2.0/24"));
        assert!(is_reported("10.244.0.0/16", "192.0.2.0/24"));

        assert!(!is_reported("10.244.0.0/16", "169.254.169.254/32"));
        assert!(!is_reported("10.0.0.0/8", "any"), "it may be meant for other networks");
        assert!(!is_reported("198.51.100.7/32", "10.244.1.2/32"));
    }
}
