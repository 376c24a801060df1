//! Reachability differences between two sets of manifests.
//!
//! Every pair of pods present in both sets is evaluated in each IP family they share. The probes
//! cover all traffic that the policies can distinguish: each port or range named by a rule or a
//! container, the ranges in between, and traffic without ports.

mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use conf::cluster::policy::{PolicyPort, PolicyRule};
use conf::cluster::{ClusterState, PodView};
use serde::{Deserialize, Serialize};
use vswitch::policy::Traffic;
use vswitch::service::Protocol;

use self::verdicts::{Passes, Verdicts};
use super::{Evaluator, addresses_of, family};
use crate::compile::policies::protocol_of;

/// Maximum product of pod pairs and port ranges per comparison.
const PROBES_MAX: usize = 50_000_000;

/// The result of a comparison.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// Pod pairs whose reachability changed.
    pub pairs: Vec<PairDifference>,
    /// Pods that only the old manifests have.
    pub only_old: Vec<String>,
    /// Pods that only the new manifests have.
    pub only_new: Vec<String>,
}

/// A pod pair whose reachability changed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PairDifference {
    /// The source pod.
    pub from: String,
    /// The destination pod.
    pub to: String,
    /// Newly allowed traffic.
    pub allowed: Vec<String>,
    /// Newly denied traffic.
    pub denied: Vec<String>,
}

/// Compares reachability under the old and new manifests.
///
/// # Errors
/// If there are too many pods and port ranges to compare.
pub fn compare(old: &Evaluator, new: &Evaluator) -> Result<Difference, String> {
    compare_counting(old, new).map(|(difference, _)| difference)
}

/// Like [`compare`], but also returns the number of evaluations.
fn compare_counting(old: &Evaluator, new: &Evaluator) -> Result<(Difference, usize), String> {
    let pods = |evaluator: &Evaluator| -> BTreeMap<String, Arc<PodView>> {
        evaluator.pods().map(|view| (view.id.to_string(), Arc::clone(view))).collect()
    };
    let (before, after) = (pods(old), pods(new));
    let ranges = Ranges::of([old.state(), new.state()]);
    let probes = before.len() * before.len() * (ranges.0.len() + 1);
    if probes > PROBES_MAX {
        return Err(format!(
            "cannot compare {} pods over {} port ranges: too many combinations; split the manifests",
            before.len(),
            ranges.0.len()
        ));
    }
    let mut difference = Difference {
        pairs: Vec::new(),
        only_old: before.keys().filter(|name| !after.contains_key(*name)).cloned().collect(),
        only_new: after.keys().filter(|name| !before.contains_key(*name)).cloned().collect(),
    };
    let both = before.iter().filter_map(|(name, old)| Some((name, &**old, &**after.get(name)?)));
    let (names, old_pods, new_pods): (Vec<_>, Vec<_>, Vec<_>) = both.collect();
    let probes = ranges.probes();
    let mut old = Verdicts::new(old, &old_pods, &probes);
    let mut new = Verdicts::new(new, &new_pods, &probes);
    for from in 0..names.len() {
        for to in (0..names.len()).filter(|to| *to != from) {
            let was = addresses_of(old_pods[from], old_pods[to]);
            let is = addresses_of(new_pods[from], new_pods[to]);
            let changes: Vec<Change> = same_families(&was, &is)
                .map(|(was, is)| {
                    Change::of(is, &old.between(from, to, was), &new.between(from, to, is))
                })
                .collect();
            if changes.iter().all(|change| change.allowed.is_empty() && change.denied.is_empty()) {
                continue;
            }
            let allowed = ranges.describe_all(&changes, |change| &change.allowed);
            let denied = ranges.describe_all(&changes, |change| &change.denied);
            let (from, to) = (names[from].clone(), names[to].clone());
            difference.pairs.push(PairDifference { from, to, allowed, denied });
        }
    }
    Ok((difference, old.evaluations + new.evaluations))
}

/// Source and destination addresses.
type Ends = (IpAddr, IpAddr);

/// Pairs old and new addresses by family. If no family is shared, pairs the first of each.
fn same_families<'e>(was: &'e [Ends], is: &'e [Ends]) -> impl Iterator<Item = (Ends, Ends)> + 'e {
    let same = is.iter().filter_map(|is| {
        let was = was.iter().find(|was| was.0.is_ipv4() == is.0.is_ipv4())?;
        Some((*was, *is))
    });
    let mut same = same.peekable();
    let other = same.peek().is_none().then(|| was.first().copied().zip(is.first().copied()));
    same.chain(other.flatten())
}

/// The changes for a pod pair in one IP family, as indices into [`Ranges`].
struct Change {
    family: &'static str,
    allowed: Vec<usize>,
    denied: Vec<usize>,
}

impl Change {
    fn of((from, _): Ends, was: &[Passes; 2], is: &[Passes; 2]) -> Self {
        let mut change = Self { family: family(from), allowed: Vec::new(), denied: Vec::new() };
        if was == is {
            return change;
        }
        for range in 0..was[0].len() {
            match (was[0][range] && was[1][range], is[0][range] && is[1][range]) {
                (false, true) => change.allowed.push(range),
                (true, false) => change.denied.push(range),
                (true, true) | (false, false) => {}
            }
        }
        change
    }
}

/// Port ranges within which every policy treats all ports alike.
#[derive(Debug)]
struct Ranges(Vec<Range>);

/// A protocol and an inclusive port range; `None` for traffic without ports.
type Range = Option<(Protocol, u16, u16)>;

const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

impl Ranges {
    fn of<'s>(states: impl IntoIterator<Item = &'s ClusterState>) -> Self {
        // The first port of each range. Ports start at 1.
        let mut starts: BTreeSet<(Protocol, u32)> =
            PROTOCOLS.iter().map(|protocol| (*protocol, 1)).collect();
        let mut split = |protocol, first: u16, last: u16| {
            starts.insert((protocol, u32::from(first).max(1)));
            starts.insert((protocol, u32::from(last) + 1));
        };
        for state in states {
            let network = state.network_policies().flat_map(|policy| {
                let rules = policy.ingress.iter().chain(&policy.egress);
                rules.flat_map(|rules| rules.iter())
            });
            let cluster = state
                .cluster_policies()
                .flat_map(|policy| policy.ingress.iter().chain(policy.egress.iter()));
            let ports = network.chain(cluster).flat_map(|rule: &PolicyRule| rule.ports.iter());
            for port in ports {
                if let PolicyPort::Numbers { protocol, ports } = port {
                    split(protocol_of(*protocol), ports.first, ports.last);
                }
            }
            for port in state.pods().flat_map(|view| view.ports()) {
                split(protocol_of(port.protocol), port.port, port.port);
            }
        }
        let mut ranges = vec![None];
        for protocol in PROTOCOLS {
            let starts = starts.range((protocol, 0)..=(protocol, u32::from(u16::MAX)));
            let starts: Vec<u16> =
                starts.filter_map(|(_, start)| u16::try_from(*start).ok()).collect();
            let ends = starts.iter().skip(1).map(|next| next - 1).chain([u16::MAX]);
            ranges.extend(
                starts.iter().zip(ends).map(|(first, last)| Some((protocol, *first, last))),
            );
        }
        Self(ranges)
    }

    fn probes(&self) -> Vec<Traffic> {
        let traffic = |range: &Range| match range {
            None => Traffic::Portless,
            Some((protocol, first, _)) => Traffic::Port { protocol: *protocol, port: *first },
        };
        self.0.iter().map(traffic).collect()
    }

    /// Formats the changes, adding the family name to those that do not apply to all families.
    fn describe_all(&self, changes: &[Change], of: fn(&Change) -> &Vec<usize>) -> Vec<String> {
        let Some(first) = changes.first() else { return Vec::new() };
        let is_common =
            |range: &usize| changes.iter().all(|change| of(change).binary_search(range).is_ok());
        let common: Vec<usize> = of(first).iter().copied().filter(is_common).collect();
        let mut words = self.describe(&common);
        for change in changes {
            let own =
                of(change).iter().copied().filter(|range| common.binary_search(range).is_err());
            let own = self.describe(&own.collect::<Vec<_>>());
            words.extend(own.iter().map(|range| format!("{range} ({} only)", change.family)));
        }
        words
    }

    /// Formats ranges, merging adjacent ones and abbreviating the full set as `everything`.
    fn describe(&self, found: &[usize]) -> Vec<String> {
        if found.len() == self.0.len() {
            return vec!["everything".to_owned()];
        }
        let mut joined: Vec<Range> = Vec::new();
        for range in found.iter().filter_map(|ix| self.0.get(*ix)) {
            match (joined.last_mut(), range) {
                (Some(Some((protocol, _, last))), Some((same, first, end)))
                    if protocol == same && last.checked_add(1) == Some(*first) =>
                {
                    *last = *end;
                }
                _ => joined.push(*range),
            }
        }
        let words = |range: &Range| match range {
            None => "what has no ports".to_owned(),
            Some((protocol, 1, u16::MAX)) => protocol.to_string(),
            Some((protocol, first, last)) if first == last => format!("{protocol} {first}"),
            Some((protocol, first, last)) => format!("{protocol} {first}-{last}"),
        };
        joined.iter().map(words).collect()
    }
}

#[cfg(test)]
mod tests;
