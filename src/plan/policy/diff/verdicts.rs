//! Memoized policy verdicts.
//!
//! Peers that match the same selectors and address blocks of a pod's policies get the same verdicts
//! from that pod. Only the first peer of each such class is evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use conf::cluster::policy::{NamespaceSelection, PodSelection, PolicyPeer, PolicyPort, PolicyRule};
use conf::cluster::{ClusterState, Labels, PodView};
use ipnetwork::IpNetwork;
use vswitch::policy::{Direction, Question, Traffic, evaluate_egress, evaluate_ingress};

use super::Ends;
use crate::policy::{Evaluator, is_own_node};

/// Whether each probe passes in one direction.
pub(super) type Passes = Rc<[bool]>;

/// The verdicts of one set of manifests for a list of pods.
pub(super) struct Verdicts<'e> {
    evaluator: &'e Evaluator,
    probes: &'e [Traffic],
    peers: Vec<Peer<'e>>,
    /// The egress and ingress classes of each pod.
    classes: Vec<[Classes<'e>; 2]>,
    /// Number of single-direction evaluations so far.
    pub(super) evaluations: usize,
}

/// The attributes of a pod that rules can match.
struct Peer<'e> {
    view: &'e PodView,
    namespace_labels: Labels,
    /// Equal for pods with the same container ports.
    ports: usize,
    /// Whether the pod shares no address with a node or another pod. Other pods have no class.
    owns_addresses: bool,
}

/// The peer classes of one pod in one direction.
#[derive(Default)]
struct Classes<'e> {
    conditions: Vec<Condition<'e>>,
    /// Whether an egress rule refers to a port of the peer by name.
    uses_port_names: bool,
    /// Keyed by the peer's ports and the indices of the conditions that it meets.
    known: BTreeMap<(usize, Vec<usize>), Passes>,
}

enum Condition<'e> {
    Pods(&'e PodSelection),
    Block(IpNetwork),
}

impl<'e> Verdicts<'e> {
    pub(super) fn new(
        evaluator: &'e Evaluator,
        pods: &[&'e PodView],
        probes: &'e [Traffic],
    ) -> Self {
        let (state, table) = (evaluator.state(), evaluator.tables().table());
        let of_nodes: BTreeSet<IpAddr> =
            state.known_nodes().flat_map(|node| node.addresses.iter().copied()).collect();
        let mut port_lists = BTreeMap::new();
        let peer = |view: &&'e PodView| {
            let (name, next) = (view.id.to_string(), port_lists.len());
            let ports: Vec<_> =
                view.ports().iter().map(|port| (&*port.name, port.protocol, port.port)).collect();
            let owns = |address: &IpAddr| {
                !of_nodes.contains(address)
                    && table.subject(*address).is_some_and(|subject| *subject.name == name)
            };
            Peer {
                view,
                namespace_labels: state.namespace_labels(&view.id.namespace),
                ports: *port_lists.entry(ports).or_insert(next),
                owns_addresses: view.addresses.iter().all(owns),
            }
        };
        let peers: Vec<Peer<'e>> = pods.iter().map(peer).collect();
        let classes = peers.iter().map(|pod| pod.classes(state)).collect();
        Self { evaluator, probes, peers, classes, evaluations: 0 }
    }

    /// Returns the egress and ingress verdicts between two different pods, given by index.
    pub(super) fn between(&mut self, from: usize, to: usize, ends: Ends) -> [Passes; 2] {
        [
            self.side(Direction::Egress, from, to, ends),
            self.side(Direction::Ingress, to, from, ends),
        ]
    }

    fn side(&mut self, direction: Direction, own: usize, peer: usize, (from, to): Ends) -> Passes {
        let [egress, ingress] = &mut self.classes[own];
        let (classes, address) = match direction {
            Direction::Egress => (egress, to),
            Direction::Ingress => (ingress, from),
        };
        let mut evaluate = || -> Passes {
            self.evaluations += self.probes.len();
            let table = self.evaluator.tables().table();
            let is_own_node = is_own_node(self.evaluator.state(), from, to);
            let passes = |traffic: &Traffic| {
                let question = Question { from, to, traffic: *traffic, is_own_node };
                match direction {
                    Direction::Egress => evaluate_egress(table, &question).passes(),
                    Direction::Ingress => evaluate_ingress(table, &question).passes(),
                }
            };
            self.probes.iter().map(passes).collect()
        };
        let peer = &self.peers[peer];
        if !(self.peers[own].owns_addresses && peer.owns_addresses) {
            return evaluate();
        }
        let met = (0..classes.conditions.len()).filter(|ix| match classes.conditions[*ix] {
            Condition::Pods(selection) => peer.is_in(selection),
            Condition::Block(block) => block.contains(address),
        });
        let class = (if classes.uses_port_names { peer.ports } else { 0 }, met.collect());
        Rc::clone(classes.known.entry(class).or_insert_with(evaluate))
    }
}

impl Peer<'_> {
    fn is_in(&self, selection: &PodSelection) -> bool {
        selection.pods.selects(&self.view.labels)
            && match &selection.namespaces {
                NamespaceSelection::Own(name) => *name == self.view.id.namespace,
                NamespaceSelection::Selected(selector) => selector.selects(&self.namespace_labels),
            }
    }

    /// Collects the conditions of the policies that select this pod, for egress and ingress.
    fn classes<'e>(&self, state: &'e ClusterState) -> [Classes<'e>; 2] {
        let (mut egress, mut ingress) = (Classes::default(), Classes::default());
        for policy in state.network_policies() {
            if policy.id.namespace == self.view.id.namespace
                && policy.pods.selects(&self.view.labels)
            {
                egress.add(policy.egress.as_deref().unwrap_or_default());
                ingress.add(policy.ingress.as_deref().unwrap_or_default());
            }
        }
        for policy in state.cluster_policies().filter(|policy| self.is_in(&policy.subject)) {
            egress.add(&policy.egress);
            ingress.add(&policy.ingress);
        }
        // In an ingress rule, a port name refers to this pod.
        ingress.uses_port_names = false;
        [egress, ingress]
    }
}

impl<'e> Classes<'e> {
    fn add(&mut self, rules: &'e [PolicyRule]) {
        for rule in rules {
            self.uses_port_names |=
                rule.ports.iter().any(|port| !matches!(port, PolicyPort::Numbers { .. }));
            for peer in rule.peers.as_deref().unwrap_or_default() {
                match peer {
                    PolicyPeer::Pods(selection) => self.conditions.push(Condition::Pods(selection)),
                    PolicyPeer::Block(block) => {
                        let blocks = block.except.iter().copied().chain([block.cidr]);
                        self.conditions.extend(blocks.map(Condition::Block));
                    }
                    // A peer with a node's address has no class.
                    PolicyPeer::Nodes(_) => {}
                }
            }
        }
    }
}
