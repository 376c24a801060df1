//! The ends that the names in a fault stand for. No I/O.

use std::collections::BTreeSet;

use api::fault_rules::{FaultRule, OTHERS, OTHERS_IN_CLUSTER};
use api::faults::{End, Fault};

/// The pods, nodes and sites of a lab or cluster, and what is outside it.
#[derive(Debug)]
pub struct Places {
    /// The nodes.
    pub nodes: Vec<NodePlace>,
    /// The external hosts.
    pub world: End,
}

/// A node and its pods.
#[derive(Debug)]
pub struct NodePlace {
    /// Its addresses and subnets.
    pub end: End,
    /// The site that it is in.
    pub site: Option<String>,
    /// Its pods.
    pub pods: Vec<End>,
}

type Named<'a> = BTreeSet<&'a str>;

impl Places {
    /// Checks a new fault.
    ///
    /// # Errors
    /// If it is invalid, or has a name that is unknown or repeated.
    pub fn check(&self, rule: &FaultRule) -> Result<(), String> {
        rule.check()?;

        let mut known = Vec::from_iter(self.pods().map(|pod| pod.name.as_str()));
        known.extend(self.nodes.iter().map(|node| node.end.name.as_str()));
        known.extend(Named::from_iter(self.nodes.iter().filter_map(|node| node.site.as_deref())));
        known.push(&self.world.name);

        let mut seen = BTreeSet::new();
        for name in rule.groups.iter().flatten().map(String::as_str) {
            let is_wildcard = [OTHERS, OTHERS_IN_CLUSTER].contains(&name);
            if !is_wildcard && !known.contains(&name) {
                let known = known.join(", ");
                return Err(format!("the lab has no {name:.80?}; available: {known:.2000}"));
            }
            if !seen.insert(if is_wildcard { OTHERS } else { name }) {
                return Err(format!("{name} is named twice"));
            }
        }
        Ok(())
    }

    /// Returns the fault for these places. One that has been removed has no end.
    ///
    /// # Errors
    /// If its filter is invalid.
    pub fn fault(&self, id: u64, rule: &FaultRule) -> Result<Fault, String> {
        Ok(Fault {
            id,
            title: rule.title(),
            groups: self.expand(&rule.groups),
            one_way: rule.one_way,
            filter: rule.filter()?,
            effect: rule.effect,
            rule: None,
        })
    }

    fn expand(&self, groups: &[Vec<String>]) -> Vec<Vec<End>> {
        let named = Named::from_iter(groups.iter().flatten().map(String::as_str));
        let world = || vec![self.world.clone()];
        if groups.is_empty() {
            let all = self.others(&named).into_iter().chain(world());
            return all.map(|end| vec![end]).collect();
        }

        let ends = |name: &String| match name.as_str() {
            OTHERS if !named.contains(&*self.world.name) => [self.others(&named), world()].concat(),
            OTHERS | OTHERS_IN_CLUSTER => self.others(&named),
            name if name == self.world.name => world(),
            name => self.ends_of(name, &named),
        };
        groups.iter().map(|group| group.iter().flat_map(ends).collect()).collect()
    }

    fn ends_of(&self, name: &str, named: &Named<'_>) -> Vec<End> {
        let pods = Vec::from_iter(self.pods().filter(|pod| pod.name == name).cloned());
        if !pods.is_empty() {
            return pods;
        }

        let is_meant = |node: &&NodePlace| {
            let is_in_site = node.site.as_deref() == Some(name);
            node.end.name == name || (is_in_site && !named.contains(&*node.end.name))
        };
        let with_pods = |node: &NodePlace| {
            let pods = node.pods.iter().filter(|pod| !named.contains(&*pod.name));
            End { members: pods.flat_map(|pod| pod.members.clone()).collect(), ..node.end.clone() }
        };
        self.nodes.iter().filter(is_meant).map(with_pods).collect()
    }

    /// Each pod is an end of its own, so that a fault does not depend on where it runs.
    fn others(&self, named: &Named<'_>) -> Vec<End> {
        let mut ends = Vec::new();
        for node in &self.nodes {
            let is_site_named = node.site.as_deref().is_some_and(|site| named.contains(site));
            if !is_site_named && !named.contains(&*node.end.name) {
                ends.extend(node.pods.iter().filter(|pod| !named.contains(&*pod.name)).cloned());
                ends.push(node.end.clone());
            }
        }
        ends
    }

    fn pods(&self) -> impl Iterator<Item = &End> {
        self.nodes.iter().flat_map(|node| &node.pods)
    }
}
