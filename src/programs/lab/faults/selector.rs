//! The packets that a fault selects: by the names of a lab's places, and by protocol and port. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use api::faults::{End, Filter, Member, Protocol};
use ipnetwork::IpNetwork;

use crate::config::{Family, Plan};
use crate::names::WORLD;
use crate::sites::Sites;
use crate::state::{LabState, NodeState, PodState};

/// Stands for every place that a fault does not name.
pub const OTHERS: &str = "*";

/// The same without `world`.
pub const OTHERS_IN_CLUSTER: &str = "*-world";

/// Parses `[tcp|udp|sctp|icmp] [[src|dst] port NUMBER]...`.
pub(super) fn parse_filter(text: &str) -> Result<Filter, String> {
    let invalid = || {
        format!(
            "invalid filter {text:.80?}: expected one like `udp`, `tcp port 80` or `dst port 53`"
        )
    };
    let mut filter = Filter::default();
    let mut words = text.split_whitespace().peekable();

    filter.protocol = match words.peek().copied() {
        Some("tcp") => Some(Protocol::Tcp),
        Some("udp") => Some(Protocol::Udp),
        Some("sctp") => Some(Protocol::Sctp),
        Some("icmp") => Some(Protocol::Icmp),
        Some(_) | None => None,
    };
    words.next_if(|_| filter.protocol.is_some());

    while words.peek().is_some() {
        let field = match words.next_if(|word| *word != "port") {
            None => &mut filter.port,
            Some("src") => &mut filter.source_port,
            Some("dst") => &mut filter.destination_port,
            Some(_) => return Err(invalid()),
        };
        words.next_if_eq(&"port").ok_or_else(invalid)?;

        let number = words.next().and_then(|word| word.parse().ok()).ok_or_else(invalid)?;
        if field.replace(number).is_some() || filter.protocol == Some(Protocol::Icmp) {
            return Err(invalid());
        }
    }
    Ok(filter)
}

/// The pods, nodes and sites of a lab, and `world`.
pub(super) struct Places<'a> {
    pub(super) state: &'a LabState,
    pub(super) sites: Sites,
    /// By node.
    pub(super) subnets: &'a BTreeMap<String, Vec<IpNetwork>>,
    /// The interfaces in L2 segments, by pod.
    pub(super) members: BTreeMap<&'a str, Vec<Member>>,
}

impl Places<'_> {
    /// Fails for a name that is unknown or repeated.
    pub(super) fn check(&self, groups: &[Vec<String>]) -> Result<(), String> {
        let mut known = Vec::from_iter(self.state.pods().map(|(_, pod)| pod.name.as_str()));
        known.extend(self.state.nodes.iter().map(|node| node.name.as_str()));
        known.extend(self.sites.iter().map(|site| site.name.as_str()));
        known.push(WORLD);

        let mut seen = BTreeSet::new();
        for name in groups.iter().flatten().map(String::as_str) {
            let is_wildcard = [OTHERS, OTHERS_IN_CLUSTER].contains(&name);
            if !is_wildcard && !known.contains(&name) {
                return Err(format!("the lab has no {name:.80?}; available: {}", known.join(", ")));
            }
            if !seen.insert(if is_wildcard { OTHERS } else { name }) {
                return Err(format!("{name} is named twice"));
            }
        }
        Ok(())
    }

    /// Returns the ends of each group. A place that has been removed has none.
    pub(super) fn expand(&self, groups: &[Vec<String>]) -> Vec<Vec<End>> {
        let named = BTreeSet::from_iter(groups.iter().flatten().map(String::as_str));
        if groups.is_empty() {
            let all = self.others(&named).into_iter().chain([world()]);
            return all.map(|end| vec![end]).collect();
        }

        let ends = |name: &String| match name.as_str() {
            OTHERS if !named.contains(WORLD) => [self.others(&named), vec![world()]].concat(),
            OTHERS | OTHERS_IN_CLUSTER => self.others(&named),
            WORLD => vec![world()],
            name => self.ends_of(name, &named),
        };
        groups.iter().map(|group| group.iter().flat_map(ends).collect()).collect()
    }

    fn ends_of(&self, name: &str, named: &BTreeSet<&str>) -> Vec<End> {
        if let Ok((_, pod)) = self.state.pod(name) {
            return vec![self.pod(pod)];
        }

        let is_meant = |node: &&NodeState| {
            node.name == name || (self.site_of(node) == Some(name) && !named.contains(&*node.name))
        };
        let with_pods = |node: &NodeState| {
            let pods = node.pods.iter().filter(|pod| !named.contains(&*pod.name));
            End { members: pods.flat_map(|pod| self.pod(pod).members).collect(), ..self.node(node) }
        };
        self.state.nodes.iter().filter(is_meant).map(with_pods).collect()
    }

    /// Each pod is an end of its own, so that a fault does not depend on where it runs.
    fn others(&self, named: &BTreeSet<&str>) -> Vec<End> {
        let mut ends = Vec::new();
        for node in &self.state.nodes {
            let is_site_named = self.site_of(node).is_some_and(|site| named.contains(site));
            if !is_site_named && !named.contains(&*node.name) {
                let pods = node.pods.iter().filter(|pod| !named.contains(&*pod.name));
                ends.extend(pods.map(|pod| self.pod(pod)));
                ends.push(self.node(node));
            }
        }
        ends
    }

    fn site_of(&self, node: &NodeState) -> Option<&str> {
        self.sites.of(&node.name).map(|site| site.name.as_str())
    }

    fn pod(&self, pod: &PodState) -> End {
        End {
            name: pod.name.clone(),
            ranges: pod.addresses.iter().copied().map(IpNetwork::from).collect(),
            members: self.members.get(&*pod.name).cloned().unwrap_or_default(),
        }
    }

    fn node(&self, node: &NodeState) -> End {
        let mut ranges = self.subnets.get(&node.name).cloned().unwrap_or_default();
        // All sites use the same private addresses.
        if self.site_of(node).is_none() {
            let own = Family::ALL.map(|family| Plan::node(family, node.number).ip());
            ranges.extend(own.map(IpNetwork::from));
        }
        End { name: node.name.clone(), ranges, members: Vec::new() }
    }
}

fn world() -> End {
    let ranges = Family::ALL.map(|family| [Plan::world(family), Plan::router(family).ip().into()]);
    End { name: WORLD.to_owned(), ranges: ranges.concat(), members: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_read_like_those_of_tcpdump() {
        let any = Filter::default();
        assert_eq!(parse_filter(" "), Ok(any));
        assert_eq!(parse_filter("port 80"), Ok(Filter { port: Some(80), ..any }));
        assert_eq!(
            parse_filter("udp src port 1 dst port 2"),
            Ok(Filter {
                protocol: Some(Protocol::Udp),
                source_port: Some(1),
                destination_port: Some(2),
                ..any
            })
        );

        for text in
            ["tpc", "tcp udp", "port", "port 70000", "src 80", "port 1 port 2", "icmp port 1"]
        {
            assert!(parse_filter(text).is_err(), "{text}");
        }
    }
}
