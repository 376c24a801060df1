//! Data path instruction counts per frame, compared with the committed baseline. Unlike timings,
//! the counts do not depend on machine load.
//!
//! ```console
//! $ cargo bench --bench instructions              # compare
//! $ cargo bench --bench instructions -- forward   # only the workloads with this in their name
//! $ cargo bench --bench instructions -- --bless   # rewrite the baseline
//! ```
//!
//! The workloads are those of the criterion benchmarks (`vswitch/benches`, `overlay/benches`). For
//! each one, this program runs itself under valgrind's callgrind, which counts only the
//! instructions inside [`measured_round`]. It fails when
//!
//! - a workload takes over 5 % more instructions than its baseline;
//! - a `scale` workload takes over 10 % more in a large cluster than in a small one;
//! - the baseline and the workloads do not have the same names.
//!
//! Hash tables have random seeds, so counts differ by up to 2 % from run to run.
//!
//! The counts depend on the compiler, the C library (for memory copies), the architecture, and the
//! vector instructions selected at run time under valgrind. `instructions.toml` records these. If
//! they differ, the counts are printed but only the scale check applies. With `--strict`, as in CI,
//! a baseline from another compiler or C library is also a failure, so a toolchain update must
//! rewrite it. Only a difference in vector instructions is tolerated.

#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

mod baseline;
mod callgrind;
#[path = "../../../vswitch/benches/support/mod.rs"]
mod support;
#[path = "../../../overlay/benches/support/tunnel.rs"]
mod tunnel;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::{Context, bail, ensure};
use baseline::{Baseline, Environment};
use clap::Parser;
use support::{Growth, Round, Workload};

/// Count instructions per frame and compare them with the baseline.
#[derive(Debug, Parser)]
struct Options {
    /// Run only workloads whose name contains this text
    filter: Option<String>,
    /// Rewrite the baseline
    #[arg(long, conflicts_with = "filter")]
    bless: bool,
    /// Fail when the baseline was made with another compiler or C library
    #[arg(long)]
    strict: bool,
    /// Run this workload for counting (used internally)
    #[arg(long, hide = true)]
    measure: Option<String>,
    /// Print the available vector instructions (used internally)
    #[arg(long, hide = true)]
    vectors: bool,
    /// Passed by cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    if options.vectors {
        println!("{}", baseline::vectors());
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(name) = &options.measure {
        measure(name)?;
        return Ok(ExitCode::SUCCESS);
    }
    let workloads: Vec<Workload> = workloads()
        .into_iter()
        .filter(|workload| options.filter.as_ref().is_none_or(|part| workload.name.contains(part)))
        .collect();
    ensure!(!workloads.is_empty(), "no workload has {:?} in its name", options.filter);
    let environment = Environment::find()?;
    let counts = count_all(&workloads)?;

    let mut failures = check_scale(&counts);
    if options.bless {
        Baseline { environment, instructions: counts }.save()?;
        println!("\nThe baseline was written. Commit {}", baseline::PATH);
    } else {
        failures.extend(compare(&options, &environment, &counts)?);
    }
    for failure in &failures {
        println!("FAILED: {failure}");
    }
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn workloads() -> Vec<Workload> {
    let groups = [
        support::pipeline::workloads(),
        support::offload::workloads(),
        support::checksum::workloads(),
        support::tables::workloads(),
        tunnel::workloads(),
        support::service::workloads(),
        support::policy::workloads(),
        support::scale::workloads(),
    ];
    groups.into_iter().flatten().collect()
}

/// Runs a workload for enough rounds to exercise all of it.
fn measure(name: &str) -> anyhow::Result<()> {
    let workload = workloads()
        .into_iter()
        .find(|workload| workload.name == name)
        .with_context(|| format!("unknown workload {name}"))?;
    let mut round = workload.warm();
    for _ in 0..workload.rounds {
        round.prepare();
        measured_round(&mut *round);
    }
    Ok(())
}

/// The measured function. Callgrind finds it by name; see [`callgrind::MEASURED`].
#[inline(never)]
fn measured_round(round: &mut dyn Round) {
    round.run();
    // Prevents a tail call, which would leave this function before the round starts.
    black_box(());
}

/// Returns the instructions per unit of each workload, counting one workload per CPU at a time.
fn count_all(workloads: &[Workload]) -> anyhow::Result<BTreeMap<String, f64>> {
    let next = AtomicUsize::new(0);
    let count_some = || -> anyhow::Result<Vec<(String, f64)>> {
        let mut counts = Vec::new();
        while let Some(workload) = workloads.get(next.fetch_add(1, Ordering::Relaxed)) {
            let instructions = callgrind::count(&workload.name)?;
            let units = workload.rounds * workload.units;
            // Round to a tenth of an instruction.
            let per_unit = (10.0 * instructions as f64 / units as f64).round() / 10.0;
            counts.push((workload.name.clone(), per_unit));
        }
        Ok(counts)
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(count_some)).collect();
        let mut all = BTreeMap::new();
        for thread in threads {
            let Ok(counts) = thread.join() else { bail!("a counting thread panicked") };
            all.extend(counts?);
        }
        Ok(all)
    })
}

fn check_scale(counts: &BTreeMap<String, f64>) -> Vec<String> {
    let costs = counts.iter().map(|(name, count)| (name.as_str(), *count));
    let mut failures = Vec::new();
    for growth in Growth::all(costs) {
        let (Growth { what, from, to }, ratio) = (&growth, growth.ratio());
        let line = format!(
            "{what:24} {:6.1} instructions with {:<4} {:6.1} with {:<7} ratio {ratio:.3}",
            from.1, from.0, to.1, to.0,
        );
        println!("{line}");
        if ratio > Growth::MAX {
            failures.push(format!("not flat within {:.2}: {line}", Growth::MAX));
        }
    }
    failures
}

fn compare(
    options: &Options,
    environment: &Environment,
    counts: &BTreeMap<String, f64>,
) -> anyhow::Result<Vec<String>> {
    let baseline = Baseline::load()?;
    println!(
        "\n{:44} {:>12} {:>10}",
        "instructions per frame, checksum or lookup", "now", "baseline"
    );
    for (name, now) in counts {
        match baseline.instructions.get(name) {
            Some(before) => {
                let change = 100.0 * (now / before - 1.0);
                println!("{name:44} {now:12.1} {before:10.1}  {change:+.1} %");
            }
            None => println!("{name:44} {now:12.1}          -"),
        }
    }
    println!();

    let mut failures = Vec::new();
    let differences = baseline.environment.differences(environment);
    for difference in &differences {
        if options.strict && difference.is_ours {
            failures.push(format!("{}; {}", difference.what, baseline::BLESS));
        } else {
            println!("WARNING: {}", difference.what);
        }
    }
    let is_whole = options.filter.is_none();
    failures.extend(baseline.name_differences(counts, is_whole));
    let found = baseline.changes(counts);
    if differences.is_empty() {
        failures.extend(found.worse);
    } else {
        println!("WARNING: the counts are not comparable; only the scale is checked");
        found.worse.iter().for_each(|line| println!("NOT CHECKED: {line}"));
    }
    found.better.iter().for_each(|line| println!("BETTER: {line}"));
    Ok(failures)
}
