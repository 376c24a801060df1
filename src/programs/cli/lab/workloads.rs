//! The faults of workloads, as the commands and the test clients change them.

use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use api::fault_rules::{ChangedFaults, FaultChange, FaultRule, OTHERS, OTHERS_IN_CLUSTER, Rules};
use api::faults::{Effect, FaultStatus};
use lab::Lab;

use crate::table::Table;

/// How long nodes may take to find each other again.
const RECONNECT_LIMIT: Duration = Duration::from_secs(60);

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
pub(super) fn impair(rules: &Rules, new: FaultRule) -> FaultChange {
    let ending = ids(rules, |rule| {
        rule.groups == new.groups && rule.one_way == new.one_way && rule.only == new.only
    });
    FaultChange { ending, beginning: Some(new), discard: false }
}

/// Ends the faults between `groups` in both directions, or without groups all but a partition.
pub(super) fn clear(rules: &Rules, groups: &[Vec<String>]) -> FaultChange {
    let ending = ids(rules, |rule| {
        !is_partition(rule) && groups.iter().all(|group| rule.groups.contains(group))
    });
    FaultChange { ending, ..FaultChange::default() }
}

/// Replaces the partition.
pub(super) fn partition(rules: &Rules, lists: &[String]) -> FaultChange {
    let groups = lists.iter().map(String::as_str).chain([OTHERS_IN_CLUSTER]).map(names).collect();
    let effect = Effect { loss: 1.0, ..Effect::default() };
    let beginning = Some(FaultRule { groups, effect, ..FaultRule::default() });
    FaultChange { ending: ids(rules, is_partition), beginning, discard: false }
}

/// Ends the fault with the ID `which`, those that name it, or all.
pub(super) fn end(rules: &Rules, which: Option<&str>) -> FaultChange {
    let ending = match which {
        None => ids(rules, |_| true),
        Some(text) if let Ok(id) = text.parse() => {
            Vec::from_iter(rules.contains_key(&id).then_some(id))
        }
        Some(name) => ids(rules, |rule| rule.groups.iter().flatten().any(|own| own == name)),
    };
    FaultChange { ending, ..FaultChange::default() }
}

/// Fails if the user has asked for a fault that does not exist.
pub(super) fn check_found(which: Option<&str>, is_found: bool) -> Result<()> {
    match which {
        Some(which) if !is_found => {
            bail!("no fault has the ID {which} or names it: see `weft lab show`")
        }
        Some(_) | None => Ok(()),
    }
}

/// Like [`end`], and also for nodes that are cut. Returns when traffic flows.
pub(super) fn heal(lab: &mut Lab, rules: &Rules, which: Option<&str>) -> Result<ChangedFaults> {
    let change = end(rules, which);
    let is_meant = |name: &String| which.is_none_or(|which| which == name);
    let cut = lab.nodes().iter().filter(|node| node.cut && is_meant(&node.name));
    let cut = Vec::from_iter(cut.map(|node| node.name.clone()));

    check_found(which, !change.ending.is_empty() || !cut.is_empty())?;
    let changed = lab.change_faults(change)?;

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
