//! `cargo bench --bench overlay`: Weft and the kernel's own overlay, side by side.
//!
//! Builds the same nodes and pods for every contestant, interleaves their measurements, and prints
//! medians, ranges and ratios. `tests/bench/README.md` defines the figures.

// The benchmark prints its results to standard output.
#![allow(clippy::print_stdout)]

mod args;
mod chart;
mod cpu;
mod json;
mod lines;
mod measure;
mod mesh;
mod results;
mod schedule;
mod signals;
mod statistics;
mod table;
mod tools;
mod topology;
mod wire;

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use lab::{Interrupt, Labs, sandbox};

use args::Args;
use results::Results;
use schedule::Schedule;
use topology::Site;

fn main() -> ExitCode {
    match run() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("overlay: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<ExitCode> {
    let own_arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [what, cpu] = &own_arguments[..]
        && what == cpu::ARGUMENT
    {
        return cpu::spin(cpu).map(|()| ExitCode::SUCCESS);
    }
    let args = Args::parse();
    if !args.join.is_empty() {
        let mut results = Results::default();
        for path in &args.join {
            json::read(path, &mut results)?;
        }
        show(&args, &results)?;
        return Ok(code(&results));
    }
    let weft_extra = match &args.weft_toml {
        Some(path) => {
            std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?
        }
        None => String::new(),
    };
    let labs = Labs::of_user();
    // The benchmark has its own namespaces, so nothing outlives it, even after a crash.
    sandbox::enter_own()?;
    let interrupt = Interrupt::default();
    signals::install(&interrupt)?;
    topology::remove_abandoned(&labs)?;
    let site =
        Site { labs, interrupt, other_weft: args.against.clone(), weft_extra, has_ufw: args.ufw };

    let mut results = Results::default();
    let schedule = Schedule::new(&args, &mut results)?;
    eprintln!("{schedule}");
    let done = schedule.run(&site, &mut results);
    // Results from before a failure or Ctrl-C are still valid.
    show(&args, &results)?;
    done?;
    Ok(code(&results))
}

/// Prints the table and writes the requested files.
fn show(args: &Args, results: &Results) -> Result<()> {
    print!("{}", table::text(results, &args.wires()));
    if let Some(path) = &args.json {
        json::write(path, results, &args.wires())?;
    }
    if let Some(dir) = &args.charts {
        let count = chart::draw(dir, results)?;
        eprintln!("wrote {count} charts to {}", dir.display());
    }
    Ok(())
}

fn code(results: &Results) -> ExitCode {
    if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
