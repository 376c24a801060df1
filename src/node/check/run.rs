//! One run as its coordinator sees it: the next steps, and the findings with their fixes. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use api::NodeStatus;
use api::check::{Finding, NO_PRIORITY, NO_REWRITES, Outcome, REJECTED_OBJECTS, Test};
use api::flow_log::Health;

use super::messages::{BUSY, Endpoint, Probed, Served, Step, Targets};
use super::probes::in_family;

/// The number of following nodes that each node probes.
const TARGETS_MAX: usize = 6;

/// By the index of the node.
type Responses<T> = BTreeMap<usize, Result<T, String>>;

pub(crate) struct Run<'a> {
    nodes: &'a [NodeStatus],
    egress: Option<SocketAddr>,
    /// The server pod of each node.
    ring: BTreeMap<usize, Endpoint>,
    /// The nodes that have failed a step.
    failed: BTreeSet<usize>,
    findings: Vec<Finding>,
}

impl<'a> Run<'a> {
    pub(crate) fn new(
        nodes: &'a [NodeStatus],
        egress: Option<SocketAddr>,
        untested: usize,
    ) -> Self {
        let mut run = Self {
            nodes,
            egress,
            ring: BTreeMap::new(),
            failed: BTreeSet::new(),
            findings: Vec::new(),
        };
        if untested > 0 {
            run.add(
                0,
                Test::Node,
                Outcome::Note,
                format!("{untested} more nodes were not tested; choose nodes with --on"),
            );
        }
        run
    }

    pub(crate) fn for_all(&self, step: &Step) -> Vec<(usize, Step)> {
        (0..self.nodes.len()).map(|ix| (ix, step.clone())).collect()
    }

    pub(crate) fn attached(&mut self, responses: Responses<Endpoint>) -> Vec<(usize, Step)> {
        self.ring = self.successes(responses);
        self.ring.keys().map(|ix| (*ix, Step::Serve(self.next(*ix).1.clone()))).collect()
    }

    pub(crate) fn served(&mut self, responses: Responses<Served>) -> Vec<(usize, Step)> {
        let served = self.successes(responses);
        for (ix, why) in
            served.iter().filter_map(|(ix, served)| Some((ix, served.policy_obstacle.clone()?)))
        {
            self.add(*ix, Test::Policy, Outcome::Skipped, why);
        }
        let node_port = |ix: usize| {
            let address = served.get(&ix)?.node_port?;
            Some((address, in_family(&self.next(ix).1.addresses, address.ip())?))
        };
        let targets = |ix: usize| {
            let next = self.next(ix).0;
            // Only a node itself is sure to reach its address behind NAT.
            let is_reachable = |ix: usize| {
                node_port(ix).is_some_and(|(address, _)| address.ip() == self.nodes[ix].underlay)
            };
            Targets {
                pods: self.following(ix).flat_map(|(_, pod)| &pod.addresses).copied().collect(),
                has_policy: served
                    .get(&next)
                    .is_some_and(|served| served.policy_obstacle.is_none()),
                node_port: node_port(if is_reachable(next) { next } else { ix }),
                egress: self.egress,
            }
        };
        served.keys().map(|ix| (*ix, Step::Probe(targets(*ix)))).collect()
    }

    pub(crate) fn probed(&mut self, responses: Responses<Vec<Probed>>) {
        let all = self.successes(responses);
        let failures =
            all.iter().flat_map(|(ix, results)| results.iter().map(move |result| (*ix, result)));
        let failures = failures
            .filter(|(_, result)| (result.test, result.outcome) == (Test::Pod, Outcome::Failed));
        let broken = BTreeSet::from_iter(
            failures.filter_map(|(ix, result)| Some((ix, self.owner(result.target?)?))),
        );
        for (ix, results) in all {
            for Probed { test, target, mut outcome, mut detail, fix: own_fix } in results {
                let owner = target.and_then(|target| self.owner(target));
                let entry = owner.filter(|_| test == Test::NodePort).unwrap_or(ix);
                let path = match test {
                    Test::FullSize => owner.map(|owner| (ix, owner)),
                    Test::Service | Test::NodePort => Some((entry, self.next(entry).0)),
                    Test::Node | Test::Pod | Test::Dns | Test::Egress | Test::Policy => None,
                };
                if outcome == Outcome::Failed && path.is_some_and(|path| broken.contains(&path)) {
                    (outcome, detail) = (
                        Outcome::Skipped,
                        "it needs a connection between pods that has failed".to_owned(),
                    );
                }
                let (from, to) = (&self.nodes[ix], owner.map(|owner| &self.nodes[owner]));
                let finding = self.add(ix, test, outcome, detail);
                finding.fix = (outcome == Outcome::Failed)
                    .then(|| own_fix.unwrap_or_else(|| fix(test, from, to.unwrap_or(from))));
                finding.target = match (to, target) {
                    (Some(to), Some(target)) => format!("{} ({target})", to.name),
                    (_, target) => target.map(|target| target.to_string()).unwrap_or_default(),
                };
            }
        }
    }

    pub(crate) fn finish(mut self, responses: Responses<Health>) -> Vec<Finding> {
        for (ix, Health { mut problems, mut notes, .. }) in self.successes(responses) {
            let is_note = |problem: &mut String| {
                [REJECTED_OBJECTS, NO_PRIORITY, NO_REWRITES]
                    .iter()
                    .any(|it| problem.starts_with(it))
            };
            notes.extend(problems.extract_if(.., is_note));
            if problems.is_empty() && !self.failed.contains(&ix) {
                self.add(ix, Test::Node, Outcome::Passed, String::new());
            }
            for (outcome, texts) in [(Outcome::Failed, problems), (Outcome::Note, notes)] {
                texts.into_iter().for_each(|text| _ = self.add(ix, Test::Node, outcome, text));
            }
        }
        self.findings.sort();
        self.findings
    }

    /// Returns the next pods of the ring. A sole node follows itself.
    fn following(&self, ix: usize) -> impl Iterator<Item = (usize, &Endpoint)> {
        let count = (self.ring.len() - 1).clamp(1, TARGETS_MAX);
        let nodes = self.ring.range(ix + 1..).chain(&self.ring).take(count);
        nodes.map(|(ix, pod)| (*ix, pod))
    }

    fn next(&self, ix: usize) -> (usize, &Endpoint) {
        self.following(ix).next().expect("the ring has the node itself")
    }

    /// Returns the node that has this pod or this address.
    fn owner(&self, target: SocketAddr) -> Option<usize> {
        let is_owner = |(ix, pod): &(&usize, &Endpoint)| {
            self.nodes[**ix].underlay == target.ip() || pod.addresses.contains(&target.ip())
        };
        self.ring.iter().find(is_owner).map(|(ix, _)| *ix)
    }

    /// Reports each node's first error, and returns the other responses.
    fn successes<T>(&mut self, responses: Responses<T>) -> BTreeMap<usize, T> {
        let mut successes = BTreeMap::new();
        for (ix, response) in responses {
            match response {
                Ok(value) => drop(successes.insert(ix, value)),
                Err(why) if self.failed.insert(ix) => {
                    let node = &self.nodes[ix];
                    let advice = if why == BUSY {
                        "Try again in a minute".to_owned()
                    } else {
                        fix(Test::Node, node, node)
                    };
                    self.add(ix, Test::Node, Outcome::Failed, why).fix = Some(advice);
                }
                Err(_reported) => {}
            }
        }
        successes
    }

    fn add(&mut self, ix: usize, test: Test, outcome: Outcome, detail: String) -> &mut Finding {
        let node = self.nodes[ix].name.clone();
        self.findings.push_mut(Finding {
            test,
            node,
            target: String::new(),
            outcome,
            detail,
            fix: None,
        })
    }
}

fn fix(test: Test, from: &NodeStatus, to: &NodeStatus) -> String {
    let (node, other) = (&from.name, &to.name);
    let [first, second] = [node.min(other), node.max(other)];
    match test {
        Test::Node => format!(
            "Run `weft status` on {node}. If weftd runs there, allow the gossip port (UDP 7946 by default), or repeat the check when the node is less busy. Start weftd otherwise. A removed node stays listed until its lease ends; leave it out with --on"
        ),
        Test::Pod => format!(
            "Allow the tunnel's port (UDP 4789 by default) between {first} and {second}, in both directions. If it is open, `weft counters` on both shows the drops"
        ),
        Test::FullSize => format!(
            "The network between {first} and {second} drops long packets. Give their underlay interfaces the MTU that it carries"
        ),
        Test::Service => format!(
            "Run `weft counters` and `weft services` on {node}. With `flows_full`, raise `flows_max` under [switch]"
        ),
        Test::Dns => format!(
            "Run `weft dns status` on {node}, and let its firewall accept input from Weft's interface"
        ),
        Test::NodePort => format!(
            "Install nftables on {other}, and allow the NodePort range in its firewall, in its forward chain too, and in the network in front of it"
        ),
        Test::Egress => format!(
            "The host reaches it. Let the firewall of {node} forward from and to Weft's interface. Without nftables, or with `masquerade = false`, the router needs a route to the pods"
        ),
        Test::Policy => format!(
            "Policies are not enforced on {other}. Restart weftd there, and report the fault with the archive of `weft report`"
        ),
        _ => format!("Run `weft status` on {node}"),
    }
}
