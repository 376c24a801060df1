//! `weft lab impair` and `weft lab partition`.

use std::collections::BTreeSet;
use std::io::{self, Write};

use anyhow::{Result, bail, ensure};
use api::fault_rules::{FaultChange, FaultRule, Rules};
use api::faults::Effect;
use clap::{ArgGroup, Args};
use lab::{Impairment, Impairments, Lab, LinkRule, impairments};

use super::workloads;
use crate::table::Table;

const WORKLOADS: &str = "Not with faults = \"links\"";

const FAULTS: [&str; 10] =
    ["loss", "delay", "jitter", "reorder", "duplicate", "rate", "cut", "corrupt", "reset", "hold"];

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").args(FAULTS).arg("clear").multiple(true).required(true))]
#[command(override_usage = "weft lab impair [OPTIONS] [FROM] [TO]")]
pub(crate) struct ImpairArgs {
    /// Only the links of this node or site [default: all nodes]
    from: Option<String>,
    /// Only the link to this node. FROM and TO may also be two pods on different nodes
    to: Option<String>,
    /// Share of frames that are lost, such as 5%
    #[arg(long, value_name = "PERCENT", value_parser = share)]
    loss: Option<f64>,
    /// Delay in each direction, such as 20ms
    #[arg(long, value_name = "TIME", value_parser = microseconds)]
    delay: Option<u64>,
    /// Maximum additional delay, uniformly distributed
    #[arg(long, value_name = "TIME", value_parser = microseconds)]
    jitter: Option<u64>,
    /// Share of frames that are held back for 10 ms
    #[arg(long, value_name = "PERCENT", value_parser = share)]
    reorder: Option<f64>,
    /// Share of frames that arrive twice
    #[arg(long, value_name = "PERCENT", value_parser = share)]
    duplicate: Option<f64>,
    /// Rate limit of each link and direction, such as 10mbit
    #[arg(long, value_parser = bits_per_second)]
    rate: Option<u64>,
    /// Lose all frames
    #[arg(long)]
    cut: bool,
    /// Share of packets with a flipped bit
    #[arg(long, value_name = "PERCENT", value_parser = share, help_heading = WORKLOADS)]
    corrupt: Option<f64>,
    /// Reset TCP connections at their next segment
    #[arg(long, help_heading = WORKLOADS)]
    reset: bool,
    /// Keep the packets, and deliver them when the fault ends
    #[arg(long, help_heading = WORKLOADS)]
    hold: bool,
    /// Only the packets that match, such as "udp" or "tcp dst port 80"
    #[arg(long, value_name = "FILTER", conflicts_with = "clear", help_heading = WORKLOADS)]
    only: Option<String>,
    /// Only the first N packets from each sender to each receiver
    #[arg(long, value_name = "N", conflicts_with = "clear", help_heading = WORKLOADS)]
    first: Option<u64>,
    /// Impair only the frames that FROM sends
    #[arg(long, requires = "from")]
    one_way: bool,
    /// Seed of the random choices
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Remove the faults
    #[arg(long, conflicts_with_all = FAULTS, conflicts_with = "seed")]
    clear: bool,
}

/// Parses a number with one of `units`, and checks the scaled value.
fn quantity(
    text: &str,
    units: &[(&str, f64)],
    (min, max): (f64, f64),
    expected: &str,
) -> Result<f64, String> {
    let scaled = units
        .iter()
        .find_map(|(unit, scale)| Some(text.strip_suffix(unit)?.parse::<f64>().ok()? * scale));
    scaled.filter(|value| (min..=max).contains(value)).ok_or_else(|| format!("expected {expected}"))
}

fn share(text: &str) -> Result<f64, String> {
    Ok(quantity(text, &[("%", 1.0)], (0.0, 100.0), "0% to 100%")? / 100.0)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
fn microseconds(text: &str) -> Result<u64, String> {
    Ok(quantity(
        text,
        &[("us", 1.0), ("ms", 1e3), ("s", 1e6)],
        (0.0, 1e7),
        "up to 10s, in us, ms or s",
    )?
    .round() as u64)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
fn bits_per_second(text: &str) -> Result<u64, String> {
    let units = [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)];
    Ok(quantity(
        &text.to_ascii_lowercase(),
        &units,
        (1e3, 1e11),
        "1kbit to 100gbit, in kbit, mbit or gbit",
    )?
    .round() as u64)
}

pub(super) fn impair_workloads(rules: &Rules, arguments: &ImpairArgs) -> FaultChange {
    let groups = workloads::between(arguments.from.as_deref(), arguments.to.as_deref());
    if arguments.clear {
        let named = usize::from(arguments.from.is_some()) + usize::from(arguments.to.is_some());
        return workloads::clear(rules, &groups[..named]);
    }

    let effect = Effect {
        loss: if arguments.cut { 1.0 } else { arguments.loss.unwrap_or(0.0) },
        duplicate: arguments.duplicate.unwrap_or(0.0),
        reorder: arguments.reorder.unwrap_or(0.0),
        corrupt: arguments.corrupt.unwrap_or(0.0),
        delay_us: arguments.delay.unwrap_or(0),
        jitter_us: arguments.jitter.unwrap_or(0),
        rate_bps: arguments.rate,
        hold: arguments.hold,
        reset: arguments.reset,
        refuse: false,
        first: arguments.first,
        seed: arguments.seed,
    };
    let only = arguments.only.clone().unwrap_or_default();
    workloads::impair(rules, FaultRule { groups, one_way: arguments.one_way, only, effect })
}

pub(super) fn impair(lab: &mut Lab, arguments: &ImpairArgs) -> Result<()> {
    let ImpairArgs { corrupt, reset, hold, only, first, .. } = arguments;
    ensure!(
        corrupt.is_none() && !reset && !hold && only.is_none() && first.is_none(),
        "--corrupt, --reset, --hold, --only and --first do not work in a lab with `faults = \"links\"`"
    );

    let (from, to) = (arguments.from.as_deref(), arguments.to.as_deref());
    ensure!(from.is_none() || from != to, "name two different nodes or pods");
    match [from, to].map(|name| lab.state().pod(name?).ok()) {
        [None, None] => from.iter().chain(&to).try_for_each(|name| check_link(lab, name))?,
        [Some((one, _)), Some((other, _))] => ensure!(
            one.name != other.name,
            "both pods are on {}, so their packets cross no link: put them on different nodes",
            one.name
        ),
        [Some(_), None] | [None, Some(_)] => bail!("name either two pods, or nodes only"),
    }
    let impairment = Impairment {
        loss: arguments.loss.unwrap_or(0.0),
        duplicate: arguments.duplicate.unwrap_or(0.0),
        reorder: arguments.reorder.unwrap_or(0.0),
        delay_us: arguments.delay.unwrap_or(0),
        jitter_us: arguments.jitter.unwrap_or(0),
        rate_bps: arguments.rate,
        cut: arguments.cut,
        seed: arguments.seed,
    };

    let pods = BTreeSet::from_iter(lab.state().pods().map(|(_, pod)| pod.name.clone()));
    lab.impair(|all| {
        // New faults for all links leave those between pods in place.
        let stays = |rule: &mut LinkRule| {
            from.is_none()
                && !arguments.clear
                && rule.from.as_ref().is_some_and(|name| pods.contains(name))
        };
        let of_pods = Vec::from_iter(all.rules.extract_if(.., stays));
        all.set(from, to, impairment);
        if !arguments.one_way {
            all.set(to, from, impairment);
        }
        all.rules.extend(of_pods);
    })
}

pub(super) fn partition(lab: &mut Lab, groups: &[String]) -> Result<()> {
    let groups = Vec::from_iter(
        groups.iter().map(|group| Vec::from_iter(group.split(',').map(str::to_owned))),
    );
    let mut seen = BTreeSet::new();
    for node in groups.iter().flatten() {
        check_link(lab, node)?;
        ensure!(seen.insert(node), "{node} is named twice");
    }
    ensure!(
        groups.len() > 1 || seen.len() < lab.nodes().len(),
        "a partition needs at least two groups"
    );
    lab.impair(|all| all.groups = groups)
}

/// Fails unless `name` is a node or a site.
fn check_link(lab: &Lab, name: &str) -> Result<()> {
    let is_site = lab.underlay_ports()?.iter().any(|(_, port)| port == name);
    if is_site { Ok(()) } else { lab.state().node(name).map(drop) }
}

/// Ends the partition. Without one, ends the cuts.
pub(super) fn heal_all(lab: &mut Lab) -> Result<String> {
    if !impairments(lab.dir())?.groups.is_empty() {
        lab.impair(|all| all.groups.clear())?;
        return Ok("ended the partition".to_owned());
    }

    let cut = lab.nodes().iter().filter(|node| node.cut);
    for node in Vec::from_iter(cut.map(|node| node.name.clone())) {
        lab.heal(&node)?;
    }
    lab.impair(|all| all.rules.iter_mut().for_each(|rule| rule.impairment.cut = false))?;
    Ok("ended all cuts".to_owned())
}

/// Takes the node's link up. If it is up, ends the partition and the node's cuts.
pub(super) fn heal_node(lab: &mut Lab, node: &str) -> Result<String> {
    if lab.state().node(node)?.cut {
        lab.heal(node)?;
    } else {
        lab.impair(|all| {
            all.groups.clear();
            let covers = |end: &Option<String>| end.as_ref().is_none_or(|name| name == node);
            for rule in all.rules.iter_mut().filter(|rule| covers(&rule.from) || covers(&rule.to)) {
                rule.impairment.cut = false;
            }
        })?;
    }
    Ok(format!("reconnected {node}"))
}

pub(super) fn show(impairments: &Impairments, out: &mut impl Write) -> io::Result<()> {
    let mut table = Table::new(["FROM", "TO", "FAULTS"]);
    for rule in &impairments.rules {
        let Impairment { loss, duplicate, reorder, delay_us, jitter_us, rate_bps, cut, .. } =
            rule.impairment;
        let values = [
            ("loss", loss * 100.0, "%"),
            ("duplicate", duplicate * 100.0, "%"),
            ("reorder", reorder * 100.0, "%"),
            ("delay", delay_us as f64 / 1e3, "ms"),
            ("jitter", jitter_us as f64 / 1e3, "ms"),
            ("rate", rate_bps.unwrap_or(0) as f64 / 1e6, "mbit"),
        ];
        let values = values.into_iter().filter(|(_, value, _)| *value > 0.0);
        let faults = values
            .map(|(name, value, unit)| format!("{name} {}{unit}", (value * 1e6).round() / 1e6));
        let faults =
            Vec::from_iter(cut.then(|| "cut".to_owned()).into_iter().chain(faults)).join(", ");
        let [from, to] =
            [&rule.from, &rule.to].map(|node| node.as_deref().unwrap_or("all").to_owned());
        table.row([from, to, if faults.is_empty() { "none".to_owned() } else { faults }]);
    }
    if !impairments.rules.is_empty() {
        writeln!(out, "{table}")?;
    }
    if !impairments.groups.is_empty() {
        let groups = Vec::from_iter(impairments.groups.iter().map(|group| group.join(",")));
        writeln!(out, "Partition: {} | any other nodes\n", groups.join(" | "))?;
    }
    Ok(())
}
