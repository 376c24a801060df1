//! The reduction of a failing scenario to the parts that its failure needs.
//!
//! A run takes many seconds and mostly waits, so candidates are tested in batches, which a driver can run in
//! parallel. The shrinkers of property testing crates try one candidate at a time.

use std::iter;

use crate::cluster::{Feature, Node, TargetKind};
use crate::operation::Operation;
use crate::scenario::Scenario;
use crate::violation::Signature;

/// A race gets this many chances to show itself with few routes, before all routes are tried.
const FOCUSED_ATTEMPTS: usize = 3;

/// Something that a scenario may do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Feature(Feature),
    Node(Node),
    Setup(usize),
    Step(usize),
}

/// Returns the smallest variant of `scenario` for which `fail` has returned true, or `scenario` itself if
/// the failure does not recur.
///
/// The scenario must end with the round that shows `signature`. `fail` returns one result for each candidate.
pub fn shrink(
    scenario: Scenario,
    signature: Signature,
    mut fail: impl FnMut(&[Scenario]) -> Vec<bool>,
) -> Scenario {
    // A violation without a route needs no probes, or it is a packet on its way out of the cluster.
    let kind = signature.target.unwrap_or(TargetKind::External);
    let mut focused = scenario.clone();
    focused.cluster.focus = Some(kind);

    let mut attempts = iter::repeat_n(focused, FOCUSED_ATTEMPTS).chain([scenario.clone()]);
    let reproduced = attempts.find_map(|attempt| {
        failing(shortcuts(&attempt), Scenario::clone, &mut fail).into_iter().next()
    });
    let Some(mut scenario) = reproduced else { return scenario };

    // A run that misses a race makes a part look needed, so the remaining ones get further chances.
    loop {
        let smaller = without_needless_parts(&scenario, &mut fail);
        if smaller == scenario {
            return scenario;
        }
        scenario = smaller;
    }
}

fn without_needless_parts(
    scenario: &Scenario,
    fail: &mut impl FnMut(&[Scenario]) -> Vec<bool>,
) -> Scenario {
    let mut removed = Vec::new();
    let mut open = parts(scenario);
    while !open.is_empty() {
        let also_without = |more: &[Part]| without(scenario, &[&removed[..], more].concat());
        open = failing(open, |part| also_without(&[*part]), fail);

        // Each of these can go alone, but some may stand in for others. Try all, half, a quarter and so on.
        let halves = iter::successors(Some(open.len()), |count| Some(count / 2));
        let counts = halves.take_while(|count| *count > 1).collect();
        let counts = failing(counts, |count| also_without(&open[..*count]), fail);

        let count = counts.first().copied().unwrap_or_else(|| open.len().min(1));
        removed.extend(open.drain(..count));
    }
    without(scenario, &removed)
}

/// Returns the choices whose scenario is supported and fails.
fn failing<T>(
    mut choices: Vec<T>,
    scenario_of: impl Fn(&T) -> Scenario,
    fail: &mut impl FnMut(&[Scenario]) -> Vec<bool>,
) -> Vec<T> {
    choices.retain(|choice| scenario_of(choice).cluster.is_supported());
    let results = fail(&Vec::from_iter(choices.iter().map(scenario_of)));
    choices.into_iter().zip(results).filter_map(|(choice, fails)| fails.then_some(choice)).collect()
}

/// Most failures need only the configuration that the earlier rounds have left, and some need no round.
fn shortcuts(scenario: &Scenario) -> Vec<Scenario> {
    let last_settle = scenario.steps.iter().rposition(|step| *step == Operation::Settle);
    let last_round = last_settle.map_or(0, |index| index + 1);

    let from_step = |first: usize| {
        let (earlier, kept) = scenario.steps.split_at(first);
        let configuration = earlier
            .iter()
            .filter(|step| step.is_configuration() && !matches!(step, Operation::Reboot(_)));
        Scenario {
            cluster: scenario.cluster.clone(),
            setup: scenario.setup.iter().chain(configuration).copied().collect(),
            steps: kept.to_vec(),
        }
    };

    let only_last_round =
        Scenario { steps: scenario.steps[last_round..].to_vec(), ..scenario.clone() };
    let candidates =
        [from_step(scenario.steps.len()), only_last_round, from_step(last_round), scenario.clone()];

    let mut candidates = Vec::from(candidates.map(Scenario::normalized));
    candidates.dedup();
    candidates
}

fn parts(scenario: &Scenario) -> Vec<Part> {
    let mut parts = Vec::from_iter(scenario.cluster.features.iter().copied().map(Part::Feature));

    // Rounds are never merged, because the beliefs of a round double with each change.
    let steps = scenario.steps.iter().enumerate();
    parts.extend(
        steps.filter(|(_, step)| **step != Operation::Settle).map(|(index, _)| Part::Step(index)),
    );

    parts.extend((0..scenario.setup.len()).map(Part::Setup));
    parts.extend(scenario.cluster.nodes().skip(1).map(Part::Node));
    parts
}

fn without(scenario: &Scenario, parts: &[Part]) -> Scenario {
    let mut cluster = scenario.cluster.clone();
    cluster.features.retain(|feature| !parts.contains(&Part::Feature(*feature)));
    if !cluster.has(Feature::RequireEncryption) {
        cluster.features.remove(&Feature::Nat);
    }

    let nodes = Vec::from_iter(cluster.nodes().filter(|node| !parts.contains(&Part::Node(*node))));
    let renumbered = |old: Node| {
        cluster.nodes().zip(&nodes).find_map(|(new, kept)| (*kept == old).then_some(new))
    };

    let remaining = |operations: &[Operation], part: fn(usize) -> Part| {
        let kept =
            operations.iter().enumerate().filter(|(index, _)| !parts.contains(&part(*index)));
        let kept = kept.filter_map(|(_, &(mut operation))| {
            if let Some(node) = operation.node_mut() {
                *node = renumbered(*node)?;
            }
            Some(operation)
        });
        Vec::from_iter(kept)
    };
    let setup = remaining(&scenario.setup, Part::Setup);
    let steps = remaining(&scenario.steps, Part::Step);

    cluster.nodes = nodes.len().try_into().expect("there are at most five nodes");
    Scenario { cluster, setup, steps }.normalized()
}

#[cfg(test)]
mod tests {
    use std::mem;

    use super::*;
    use crate::generate;
    use crate::operation::DaemonEvent;
    use crate::route::HostKind;
    use crate::violation::Symptom;

    #[test]
    fn only_what_the_failure_needs_remains() {
        let is_stop = |step: &Operation| matches!(step, Operation::Daemon(_, DaemonEvent::Stop));
        let is_pod = |step: &Operation| matches!(step, Operation::AddPod { .. });
        let fails = |scenario: &Scenario| {
            scenario.cluster.has(Feature::FastPath)
                && scenario.setup.iter().any(is_pod)
                && scenario.steps.iter().any(is_stop)
        };

        let failing = (0..100).map(|seed| generate::scenario(seed, 5)).filter(fails);
        let failing = Vec::from_iter(failing);
        assert!(failing.len() > 5);

        for scenario in failing {
            let shrunk = shrink_while(scenario, fails);
            assert!(fails(&shrunk), "{shrunk}");
            assert_eq!(shrunk.cluster.features, [Feature::FastPath].into(), "{shrunk}");
            assert_eq!([shrunk.setup.len(), shrunk.steps.len()], [1, 1], "{shrunk}");
            assert!(shrunk.cluster.nodes <= 3, "{shrunk}");
            assert_eq!(shrunk.cluster.focus, Some(TargetKind::Gateway));
        }
    }

    #[test]
    fn a_failure_that_needs_other_routes_keeps_them() {
        let has_all_routes = |scenario: &Scenario| scenario.cluster.focus.is_none();

        let shrunk = shrink_while(generate::scenario(1, 5), has_all_routes);

        assert_eq!(shrunk.to_string(), "cluster: {nodes: 2, features: []}\n");
    }

    #[test]
    fn a_part_that_only_seemed_needed_goes_later() {
        let scenario = "cluster: {nodes: 2, features: [DualStack, FlowLog]}".parse().unwrap();
        let mut has_missed = false;
        let misses_once_without_flow_log = |scenario: &Scenario| {
            scenario.cluster.has(Feature::FlowLog) || mem::replace(&mut has_missed, true)
        };

        let shrunk = shrink_while(scenario, misses_once_without_flow_log);

        assert_eq!(shrunk.cluster.features, [].into());
    }

    fn shrink_while(scenario: Scenario, mut fails: impl FnMut(&Scenario) -> bool) -> Scenario {
        let signature = Signature {
            symptom: Symptom::Unreachable,
            client: Some(HostKind::Pod),
            target: Some(TargetKind::Gateway),
        };

        shrink(scenario, signature, |candidates| candidates.iter().map(&mut fails).collect())
    }
}
