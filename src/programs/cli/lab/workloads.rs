//! The faults of a lab with `faults = "workloads"`, as the commands and the test clients change them.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::faults::{Effect, FaultStatus};
use lab::{ChangedFaults, FaultChange, FaultRule, Lab, OTHERS, OTHERS_IN_CLUSTER};

use crate::table::Table;

/// How long nodes may take to find each other again.
const RECONNECT_LIMIT: Duration = Duration::from_secs(60);

pub(super) type Rules = BTreeMap<u64, FaultRule>;

/// Returns the groups for the packets between two lists of places.
pub(super) fn between(from: Option<&str>, to: Option<&str>) -> Vec<Vec<String>> {
    let Some(from) = from else { return Vec::new() };
    [from, to.unwrap_or(OTHERS)].map(names).into()
}

fn names(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

fn is_partition(rule: &FaultRule) -> bool {
    rule.groups.last().is_some_and(|group| *group == [OTHERS_IN_CLUSTER])
}

fn ids(rules: &Rules, wanted: impl Fn(&FaultRule) -> bool) -> Vec<u64> {
    rules.iter().filter(|(_, rule)| wanted(rule)).map(|(id, _)| *id).collect()
}

/// Adds a fault in place of the earlier ones for the same packets.
pub(super) fn impair(lab: &Lab, rules: &Rules, new: FaultRule) -> Result<ChangedFaults> {
    let ending = ids(rules, |rule| {
        rule.groups == new.groups && rule.one_way == new.one_way && rule.only == new.only
    });
    lab.change_faults(FaultChange { ending, beginning: Some(new), discard: false })
}

/// Ends the faults between `groups` in both directions, or without groups all but a partition.
pub(super) fn clear(lab: &Lab, rules: &Rules, groups: &[Vec<String>]) -> Result<ChangedFaults> {
    let ending = ids(rules, |rule| {
        !is_partition(rule) && groups.iter().all(|group| rule.groups.contains(group))
    });
    lab.change_faults(FaultChange { ending, ..FaultChange::default() })
}

/// Replaces the partition.
pub(super) fn partition(lab: &Lab, rules: &Rules, lists: &[String]) -> Result<ChangedFaults> {
    let groups = lists.iter().map(String::as_str).chain([OTHERS_IN_CLUSTER]).map(names).collect();
    let effect = Effect { loss: 1.0, ..Effect::default() };
    let beginning = Some(FaultRule { groups, effect, ..FaultRule::default() });
    lab.change_faults(FaultChange { ending: ids(rules, is_partition), beginning, discard: false })
}

/// Ends the fault with the ID `which`, those that name it, or all. Returns when traffic flows.
pub(super) fn heal(lab: &mut Lab, rules: &Rules, which: Option<&str>) -> Result<ChangedFaults> {
    let is_meant = |name: &String| which.is_none_or(|which| which == name);
    let ending = match which.and_then(|text| text.parse().ok()) {
        Some(id) => Vec::from_iter(rules.contains_key(&id).then_some(id)),
        None => ids(rules, |rule| which.is_none() || rule.groups.iter().flatten().any(is_meant)),
    };
    let cut = lab.nodes().iter().filter(|node| node.cut && is_meant(&node.name));
    let cut = Vec::from_iter(cut.map(|node| node.name.clone()));

    if let Some(which) = which {
        ensure!(
            !ending.is_empty() || !cut.is_empty(),
            "no fault has the ID {which} or names it: see `weft lab show`"
        );
    }
    let changed = lab.change_faults(FaultChange { ending, ..FaultChange::default() })?;

    for node in &cut {
        lab.heal(node)?;
    }
    if !cut.is_empty() {
        lab.wait_for_paths(RECONNECT_LIMIT).context("the nodes have not found each other")?;
    }
    Ok(changed)
}

pub(super) fn describe(changed: &ChangedFaults) -> String {
    let ended =
        changed.ended.iter().map(|fault| format!("ended fault {}: {}", fault.id, fault.title));
    let lines = Vec::from_iter(ended.chain(changed.begun.map(|id| format!("added fault {id}"))));
    if lines.is_empty() { "no fault has ended".to_owned() } else { lines.join("\n") }
}

pub(super) fn show(faults: &[FaultStatus], out: &mut impl Write) -> io::Result<()> {
    if faults.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(["ID", "FAULT", "MATCHED", "DROPPED"]).right([0, 2, 3]);
    for FaultStatus { id, title, counters } in faults {
        let [matched, dropped] =
            [counters.matched, counters.dropped].map(|count| count.to_string());
        table.row([id.to_string(), title.clone(), matched, dropped]);
    }
    writeln!(out, "{table}")
}
