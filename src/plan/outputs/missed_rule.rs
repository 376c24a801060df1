//! Firewall rules that miss the traffic that they are meant for.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use overlay::config::overlaps;

use super::container_subnets;
use crate::addresses::Addresses;
use crate::draft::Draft;
use crate::inputs::host::Restriction;

/// Describes the first such rule.
pub(super) fn problem(draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
    for_switch(draft, addresses)
        .or_else(|| for_pod_address(draft))
        .or_else(|| for_unseen_subnet(draft))
}

/// Describes a rule for the pod address of a container that the firewall sees in its subnet, unless
/// another rule shows that the operator has taken care of that subnet.
fn for_pod_address(draft: &Draft<'_>) -> Option<String> {
    let rules = &draft.host.firewall.restrictions;
    container_subnets::plan(draft).into_iter().find_map(|view| {
        let is_covered = |fixed: IpAddr| rules.iter().any(|rule| names(rule, fixed));
        let (real, _) = view.local.into_iter().find(|(real, fixed)| {
            rules.iter().any(|rule| names(rule, *real)) && !is_covered(*fixed)
        })?;

        Some(format!(
            "the firewall rule `{}` misses the containers in {}, which the host sees at their addresses in that \
             subnet. Add a rule for it",
            rules.iter().find(|rule| names(rule, real))?.rule,
            view.subnet
        ))
    })
}

/// Describes a rule for a subnet whose containers the firewall sees only at their pod addresses.
fn for_unseen_subnet(draft: &Draft<'_>) -> Option<String> {
    let seen = container_subnets::plan(draft);
    let mut unseen = draft.ports.subnets.iter().filter(|view| !seen.contains(view));

    unseen.find_map(|view| {
        let is_missed = |rule: &&Restriction| {
            view.local.iter().any(|(real, fixed)| names(rule, *fixed) && !names(rule, *real))
        };
        Some(format!(
            "the firewall rule `{}` misses the containers in {}, because that subnet overlaps another network, \
             the Service range or a node's address. Give their network another subnet",
            draft.host.firewall.restrictions.iter().find(is_missed)?.rule,
            view.subnet
        ))
    })
}

/// Whether `address` is among a rule's sources or destinations.
fn names(rule: &Restriction, address: IpAddr) -> bool {
    rule.source.contains(address) || rule.destination.is_some_and(|it| it.contains(address))
}

/// Describes a rule that is meant to keep pods from other pods or nodes. It would work under flannel,
/// or for the subnet of a bridge.
fn for_switch(draft: &Draft<'_>, addresses: &Addresses) -> Option<String> {
    let ranges = &draft.config.lease.ranges;
    let subnets = container_subnets::plan(draft);
    let has_other_node = |destination: Option<IpNetwork>| {
        let mut others =
            addresses.tunnel_ends().filter(|node| !draft.host.addresses.contains(node));
        others.any(|node| destination.is_none_or(|range| range.contains(node)))
    };

    let is_missed = |Restriction { source, destination, .. }: &&Restriction| {
        let is_from_pods = ranges.iter().any(|range| is_within(*source, *range));
        let is_to_cluster = destination.is_none_or(|destination| {
            ranges.iter().any(|range| overlaps(*range, destination))
                || has_other_node(Some(destination))
        });

        // Without a destination, a rule for a wider range may be meant for other networks.
        let is_from_subnet = subnets.iter().any(|view| {
            is_within(*source, view.subnet)
                || (destination.is_some() && overlaps(view.subnet, *source))
        });
        let is_between_members = subnets.iter().any(|view| {
            is_within(*source, view.subnet)
                && destination.is_some_and(|it| is_within(it, view.subnet))
        });

        (is_from_pods && is_to_cluster)
            || (is_from_subnet && has_other_node(*destination))
            || is_between_members
    };
    let rule = &draft.host.firewall.restrictions.iter().find(is_missed)?.rule;

    let interface = &draft.config.host.interface;
    Some(format!(
        "the firewall rule `{rule}` does not stop the pods' traffic to pods and nodes, which stays in the switch. \
         Close that with a network policy, and add `! -o {interface}` to the rule"
    ))
}

fn is_within(part: IpNetwork, whole: IpNetwork) -> bool {
    whole.contains(part.ip()) && whole.prefix() <= part.prefix()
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
