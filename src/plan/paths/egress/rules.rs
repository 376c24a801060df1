//! The source addresses that a host must give to the traffic of pods.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

/// The rules of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EgressRules {
    /// The first match applies.
    pub rules: Vec<Rule>,
    /// The addresses of all nodes.
    pub exempt: BTreeSet<IpAddr>,
}

/// The traffic of one family from some pods to some destinations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The sources.
    pub pods: BTreeSet<IpAddr>,
    /// Not empty.
    pub destinations: Vec<IpNetwork>,
    /// The address that it must leave with.
    pub address: Option<IpAddr>,
    /// Whether this node holds the address. Otherwise the traffic must not leave here.
    pub is_held: bool,
}

impl Rule {
    /// Returns the address if this node holds it.
    pub fn held(&self) -> Option<IpAddr> {
        self.address.filter(|_| self.is_held)
    }

    fn has_shape_of(&self, other: &Self) -> bool {
        (self.address, &self.destinations) == (other.address, &other.destinations)
    }
}

impl EgressRules {
    /// Whether the two differ only in their pods, exemptions and holders.
    pub fn has_shape_of(&self, other: &Self) -> bool {
        self.rules.len() == other.rules.len()
            && self.rules.iter().zip(&other.rules).all(|(one, other)| one.has_shape_of(other))
    }

    /// Iterates over the sources of all rules.
    pub fn pods(&self) -> impl Iterator<Item = IpAddr> {
        self.rules.iter().flat_map(|rule| &rule.pods).copied()
    }

    /// Returns the pods whose conntrack entries may be wrong after the change from `before`. Those that
    /// are no longer selected count only if they are in the node's `subnets`.
    pub fn pods_to_clean(&self, before: &Self, subnets: &[IpNetwork]) -> BTreeSet<IpAddr> {
        let mut pods = self.changed_pods(before);
        let selected = BTreeSet::from_iter(self.pods());
        pods.retain(|pod| {
            selected.contains(pod) || subnets.iter().any(|subnet| subnet.contains(*pod))
        });
        pods
    }

    fn changed_pods(&self, before: &Self) -> BTreeSet<IpAddr> {
        if !self.has_shape_of(before) || self.exempt != before.exempt {
            return self.pods().chain(before.pods()).collect();
        }
        let pairs = self.rules.iter().zip(&before.rules);
        let changed = pairs.map(|(new, old)| match new.is_held == old.is_held {
            true => &new.pods ^ &old.pods,
            false => &new.pods | &old.pods,
        });
        changed.flatten().collect()
    }

    /// Iterates over the addresses of all rules.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.rules.iter().filter_map(|rule| rule.address)
    }

    /// Whether a connection may leave with `source`, or `None` if no rule applies to it.
    pub fn allows(&self, pod: IpAddr, destination: IpAddr, source: IpAddr) -> Option<bool> {
        Some(self.rule_for(pod, destination)?.held() == Some(source))
    }

    /// Whether a connection with `source` may keep its conntrack entry, or `None` if no rule names an address
    /// for it. A rule without one drops its packets, but it may go on once the real objects are known.
    pub fn keeps(&self, pod: IpAddr, destination: IpAddr, source: IpAddr) -> Option<bool> {
        let rule = self.rule_for(pod, destination).filter(|rule| rule.address.is_some())?;
        Some(rule.held() == Some(source))
    }

    fn rule_for(&self, pod: IpAddr, destination: IpAddr) -> Option<&Rule> {
        let applies = |rule: &&Rule| {
            rule.pods.contains(&pod)
                && rule.destinations.iter().any(|range| range.contains(destination))
        };
        self.rules.iter().find(applies).filter(|_| !self.exempt.contains(&destination))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_with_an_address_contradicts_a_connection() {
        let pod = IpAddr::from([10, 244, 1, 2]);
        let server = IpAddr::from([203, 0, 113, 1]);
        let node = IpAddr::from([192, 0, 2, 1]);
        let keeps_with = |address| {
            let destinations = vec!["0.0.0.0/0".parse().unwrap()];
            let rule = Rule { pods: [pod].into(), destinations, address, is_held: false };
            EgressRules { rules: vec![rule], ..EgressRules::default() }.keeps(pod, server, node)
        };

        assert_eq!(keeps_with(Some([192, 0, 2, 250].into())), Some(false));
        assert_eq!(keeps_with(None), None);
    }
}
