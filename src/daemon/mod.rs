//! The program `weftd`: its arguments, its log, how it ends. What it does while it runs is in [`run`].

pub mod cluster;
mod gossip;
mod health_file;
mod logging;
mod names;
mod run;
mod servers;
mod services;
mod succession;
mod underlay;
mod watchdog;
pub mod writer;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;
use conf::{NodeConfig, NodeName, Settings};
use overlay::seal::KeyFile;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::succession::Handover;
use crate::api;
use crate::networks::Collision;
use crate::reload::Origin;
use crate::uninstall;
#[doc(hidden)]
pub use crate::{api::HAND_OVER_PATH, uninstall::FORMER_CONFIG};

/// How long a stop may take for the servers to finish what they answer.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The daemon of a Weft node.
///
/// It gives pods their network interfaces, carries their traffic between nodes in VXLAN, and learns from
/// gossip which node owns which subnet.
#[derive(Debug, Parser)]
#[command(name = "weftd", version, verbatim_doc_comment, after_help = EXAMPLES)]
struct Options {
    /// The configuration file.
    #[arg(long, value_name = "FILE", default_value = "/etc/weft/weft.toml")]
    config: PathBuf,

    /// The node's name, instead of `name` in the configuration file. In a Kubernetes cluster, that of its Node
    /// object.
    #[arg(long, value_name = "NAME")]
    node_name: Option<NodeName>,

    /// Where a daemon runs already, take its place: for an update, with the next one in a fraction of a second. The
    /// former one stands by, and goes on should this one end.
    #[arg(long)]
    take_over: bool,

    /// Where a daemon runs already, wait until it ends, and take its place then.
    #[arg(long, conflicts_with = "take_over")]
    stand_by: bool,

    /// With --stand-by: the configuration that this daemon had when it handed over.
    #[arg(long, value_name = "FILE", requires = "stand_by", hide = true)]
    in_force: Option<PathBuf>,

    /// Keep in this file how this daemon is: `ready`, `not ready`, or `standby` after another one has taken over. For
    /// probes: during an update a node has two daemons, and only one of them answers. While it runs, the file `alive` beside
    /// it is never older than a few seconds.
    #[arg(long, value_name = "FILE")]
    health_file: Option<PathBuf>,

    /// Only check the configuration file and the keys that it names, and say what is wrong with them.
    #[arg(long)]
    check: bool,

    /// Remove pods' interfaces, weft0, routes and the nftables table, and exit. Stop the daemon first.
    #[arg(long, conflicts_with = "check")]
    uninstall: bool,

    /// With --uninstall: also remove the node's identity, lease and allocations.
    #[arg(long, requires = "uninstall")]
    files: bool,
}

const EXAMPLES: &str = "\
Two lines of configuration are enough:
  network = \"prod\"
  seeds = [\"192.168.10.11\"]

Examples:
  weftd --check --config weft.toml      says all that is wrong with the file
  weftd --config /etc/weft/weft.toml    runs, with its log on standard error
  weftd --uninstall                     removes every trace, once the daemon is stopped";

/// Runs the daemon with these arguments, of which the first is the program's name.
///
/// Exit codes: 0 after a clean stop, 1 when something failed, 2 when a person has to act first: the
/// arguments or the configuration are wrong, or a state file is damaged.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let options = match Options::try_parse_from(arguments) {
        Ok(options) => options,
        Err(error) => error.exit(),
    };
    let origin = Origin { file: options.config, node_name: options.node_name };
    let loaded = match &options.in_force {
        Some(file) => succession::in_force(file),
        None => origin.load_settings().map_err(anyhow::Error::from),
    };
    let config = match loaded {
        Ok(config) => config,
        Err(error) => {
            eprintln!("{error:#}");
            return ExitCode::from(2);
        }
    };
    if options.check {
        return check(&config, &origin.file);
    }
    if options.uninstall {
        return report(&uninstall::uninstall(&config, options.files));
    }
    logging::start(&config);
    let succession = match (options.take_over, options.stand_by) {
        (true, _) => Handover::TakeOver,
        (false, true) => Handover::StandBy,
        (false, false) => Handover::Refuse,
    };
    match serve(config, origin, succession, options.health_file) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            if needs_a_person(&error) { ExitCode::from(2) } else { ExitCode::FAILURE }
        }
    }
}

/// Says what is to be said of a file without errors: the seal is not only a matter of it.
fn check(config: &NodeConfig, file: &Path) -> ExitCode {
    let warning = match KeyFile::load(&config.overlay.key_file) {
        _ if config.overlay.insecure => Some(api::INSECURE.to_owned()),
        Ok(_) => None,
        // The keys may be of another machine, or of another user.
        Err(error) if error.is_out_of_sight() => Some(error.to_string()),
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(2);
        }
    };
    eprintln!("{}: no errors", file.display());
    if let Some(warning) = warning {
        eprintln!("warning: {warning}");
    }
    ExitCode::SUCCESS
}

/// Whether starting again by itself would fail again.
fn needs_a_person(error: &anyhow::Error) -> bool {
    let damaged = |cause: &(dyn std::error::Error + 'static)| {
        let overlay = cause.downcast_ref::<overlay::error::Error>().is_some_and(|error| {
            use overlay::error::Error;
            matches!(
                error,
                Error::CorruptNodeId { .. } | Error::CorruptState { .. } | Error::Keys(_)
            )
        });
        let ipam = cause.downcast_ref::<ipam::Error>().is_some_and(|error| {
            use ipam::{Error, StoreError};
            matches!(error, Error::Format { .. } | Error::Store(StoreError::Damaged { .. }))
        });
        overlay || ipam
    };
    error.chain().any(|cause| damaged(cause) || cause.is::<Collision>())
}

fn report(problems: &[String]) -> ExitCode {
    for problem in problems {
        eprintln!("not removed: {problem}");
    }
    if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn serve(
    config: Settings,
    origin: Origin,
    succession: Handover,
    health_file: Option<PathBuf>,
) -> Result<()> {
    // After a hand-over it would be `exe`, and `pidof weftd` would find nothing.
    rustix::thread::set_name(c"weftd").context("cannot name the process")?;
    raise_file_limit()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the control threads")?;
    let served = runtime.block_on(run::run(config, origin, succession, health_file));
    // A write that hangs in the kernel must not hold up the end of the process.
    runtime.shutdown_timeout(STOP_TIMEOUT);
    served
}

/// A port takes a descriptor, and the usual soft limit of 1024 is there for programs that use select(2).
fn raise_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };
    setrlimit(Resource::Nofile, raised).context("cannot raise the limit of open files")
}
