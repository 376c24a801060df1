//! The time between two settled states, in which nodes may disagree.

use crate::cluster::Feature;
use crate::operation::Operation;
use crate::route::Host;
use crate::world::World;

#[derive(Debug)]
pub(crate) struct Round {
    pub(crate) operations: Vec<Operation>,
    /// Every state that a node may believe in. Changes reach it one by one and in any order, so these are
    /// the results of all subsets of the operations. The first is the settled state.
    pub(crate) beliefs: Vec<World>,
}

pub(crate) fn beliefs(rounds: &[Round]) -> impl Iterator<Item = &World> {
    rounds.iter().flat_map(|round| &round.beliefs)
}

impl Round {
    pub(crate) fn new(settled: World) -> Self {
        Self { operations: Vec::new(), beliefs: vec![settled] }
    }

    pub(crate) fn apply(&mut self, operation: Operation, number: usize) {
        self.operations.push(operation);

        if operation.is_configuration() {
            let mut informed = self.beliefs.clone();
            informed.iter_mut().for_each(|world| world.apply(operation, number));
            self.beliefs.append(&mut informed);
        }
    }

    /// Whether nothing but the configuration changes.
    pub(crate) fn is_undisturbed(&self) -> bool {
        self.operations.iter().all(|operation| {
            operation.is_configuration()
                || matches!(operation, Operation::Wait(_) | Operation::Settle)
        })
    }

    /// Returns the host, and the former pods that had its address.
    pub(crate) fn identities(&self, host: Host) -> Vec<Host> {
        let mut identities = vec![host];
        let Host::Pod(id) = host else { return identities };

        if self.beliefs[0].cluster.has(Feature::StickyAddresses) {
            let namesakes = self.beliefs.iter().filter_map(|world| world.pods.get(&id.name));
            let neighbors = namesakes.filter(|pod| pod.id.node == id.node);
            identities.extend(neighbors.map(|pod| Host::Pod(pod.id)));
        }
        identities
    }
}
