//! The values that Weft assigns to Services: all nodes agree on them, no two Services share one, and they never change.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Node;
use crate::violation::{Symptom, Violation};
use crate::world::World;

/// How many tenants there can be. Their pool has as many addresses, so that they compete.
pub const TENANT_NAMES: u8 = 4;

/// The cluster IP, the NodePort and the LoadBalancer IP of each tenant.
pub type Assignments = BTreeMap<u8, [String; 3]>;

/// The values of the tenants in the settled states so far, by the operation that has added each.
#[derive(Debug, Default)]
pub struct History(BTreeMap<usize, [String; 3]>);

impl History {
    pub fn settle(&mut self, world: &World, assignments: Assignments) {
        for (name, values) in assignments {
            self.0.entry(world.tenants[&name]).or_insert(values);
        }
    }

    pub fn check(&self, world: &World, by_node: &BTreeMap<Node, Assignments>) -> Vec<Violation> {
        let faults = by_node.iter().filter_map(|(node, own)| {
            let fault = self.fault(world, own, &by_node[&Node::FIRST])?;
            Some(Violation::new(Symptom::WrongAllocation, format!("{node}: {fault}: {own:?}")))
        });
        faults.collect()
    }

    fn fault(&self, world: &World, own: &Assignments, of_first: &Assignments) -> Option<String> {
        if !own.keys().eq(world.tenants.keys()) {
            return Some(format!("the tenants are not {:?}", world.tenants.keys()));
        }
        if own != of_first {
            return Some(format!("the first node has {of_first:?}"));
        }

        let distinct = BTreeSet::from_iter(own.values().flatten());
        if distinct.len() != own.values().flatten().count() {
            return Some("a value is used twice".to_owned());
        }

        own.iter().find_map(|(name, values)| {
            let former = self.0.get(&world.tenants[name]).filter(|former| *former != values)?;
            Some(format!("tenant {name} has had {former:?}"))
        })
    }
}
