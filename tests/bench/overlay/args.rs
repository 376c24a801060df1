//! Command-line arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use super::lines::Job;
use super::topology::Contestant;
use super::wire::Wire;

/// Compare Weft with the kernel's bridge and vxlan device on this machine.
///
/// Needs root and an otherwise idle machine.
#[derive(Debug, Parser)]
#[command(name = "overlay", bin_name = "cargo bench --bench overlay --", max_term_width = 100)]
pub(crate) struct Args {
    /// Run only these measurements.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "NAME,...")]
    pub(crate) only: Vec<Job>,

    /// Use these underlay types [default: all].
    #[arg(long, value_enum, value_delimiter = ',', value_name = "WIRE,...")]
    pub(crate) wire: Vec<Wire>,

    /// Number of interleaved rounds per contestant [default: 5].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: Option<u16>,

    /// Duration of each measurement in seconds, excluding warm-up [default: 2].
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,

    /// Run one short round on the wires `ideal` and `1500`: a smoke test of about a minute.
    #[arg(long)]
    pub(crate) quick: bool,

    /// Also measure wireguard-go, Nebula and Open vSwitch, if installed.
    #[arg(long)]
    pub(crate) all: bool,

    /// Also measure this build with policies that isolate every pod and allow the test traffic.
    #[arg(long)]
    pub(crate) policies: bool,

    /// Also measure this build with direct routing.
    #[arg(long)]
    pub(crate) direct: bool,

    /// Also measure this build with encrypted tunnels.
    #[arg(long)]
    pub(crate) encrypted: bool,

    /// Also measure another build of Weft in userspace, given the path of its `weft` binary.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) against: Option<PathBuf>,

    /// Leave out these implementations.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "NAME,...")]
    pub(crate) skip: Vec<Contestant>,

    /// Enable ufw with its default rules on every node.
    #[arg(long)]
    pub(crate) ufw: bool,

    /// Add this TOML file to the `weft.toml` of every node, to compare settings.
    #[arg(long, value_name = "FILE")]
    pub(crate) weft_toml: Option<PathBuf>,

    /// Merge and print results saved with `--json` instead of measuring, for machines that are only
    /// idle for short periods. If several files have a figure, the last one wins.
    #[arg(long, value_delimiter = ',', value_name = "FILE,...", conflicts_with_all = ["only", "quick", "all", "policies", "direct", "encrypted", "against"])]
    pub(crate) join: Vec<PathBuf>,

    /// Write all values to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Write charts of the results to this directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) charts: Option<PathBuf>,

    /// Passed by cargo; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Args {
    pub(crate) fn rounds(&self) -> usize {
        let default = if self.quick { 1 } else { 5 };
        self.rounds.map_or(default, usize::from)
    }

    pub(crate) fn duration(&self) -> Duration {
        let default = if self.quick { Duration::from_millis(700) } else { Duration::from_secs(2) };
        self.seconds.unwrap_or(default)
    }

    pub(crate) fn warm_up(&self) -> Duration {
        Duration::from_millis(if self.quick { 200 } else { 500 })
    }

    pub(crate) fn wires(&self) -> Vec<Wire> {
        match (self.wire.as_slice(), self.quick) {
            ([], true) => vec![Wire::Ideal, Wire::Mtu1500],
            ([], false) => Wire::ALL.to_vec(),
            (wires, _) => wires.to_vec(),
        }
    }

    /// Whether the job is selected.
    pub(crate) fn wants(&self, job: Job) -> bool {
        if self.only.is_empty() { !(self.quick && job.is_long()) } else { self.only.contains(&job) }
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|_| format!("`{text}` is not a number of seconds"))?;
    if !(0.1..=600.0).contains(&seconds) {
        return Err("the duration must be 0.1 to 600 seconds".to_owned());
    }
    Ok(Duration::from_secs_f64(seconds))
}
