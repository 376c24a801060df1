//! The `weftd` program: arguments, logging and exit codes. The main loop is in [`run`].

pub mod cluster;
mod container_networks;
mod echo;
mod executor;
mod fast_path;
mod flannel;
mod flow_log;
mod foreign_paths;
mod gossip;
mod health_file;
mod imports;
mod links;
mod names;
mod node_names;
mod objects;
mod own_lookups;
mod probes;
mod recovery;
mod routed_machines;
mod run;
mod seeds;
mod servers;
mod services;
mod sharing;
mod source;
mod startup;
mod succession;
mod underlay;
mod watchdog;
pub mod writer;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use api;
use clap::Parser;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use conf::text::{escape_line, escape_lines};
use conf::{FastPathMode, NodeConfig, NodeName};
use overlay::seal::KeyFile;

pub use self::seeds::avoid_shared_guest_address;

use self::source::Source;
use self::succession::Handover;
use crate::control::guard_host;
use crate::networks::Collision;
use crate::reload::Origin;
use crate::uninstall;

/// How long shutdown waits for requests in progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Run the Weft node daemon.
///
/// The daemon creates pod network interfaces, carries pod traffic between nodes over VXLAN,
/// and learns each node's subnet through gossip.
#[derive(Debug, Parser)]
#[command(name = "weftd", version, verbatim_doc_comment, after_help = EXAMPLES)]
struct Options {
    /// Read the configuration from FILE.
    #[arg(long, value_name = "FILE", default_value = "/etc/weft/weft.toml")]
    config: PathBuf,

    /// Override `name` in the configuration file. In Kubernetes, use the name of the Node object.
    #[arg(long, value_name = "NAME")]
    node_name: Option<NodeName>,

    /// Override `fast_path.mode` in the configuration file.
    #[arg(long, value_name = "MODE", value_parser = fast_path_modes())]
    fast_path: Option<FastPathMode>,

    /// Use this `fast_path.mode` unless the configuration file sets one.
    #[arg(long, value_name = "MODE", value_parser = fast_path_modes())]
    default_fast_path: Option<FastPathMode>,

    /// Be a peer of flannel nodes, with the network of flannel's net-conf.json in FILE.
    #[arg(long, value_name = "FILE")]
    flannel: Option<PathBuf>,

    /// Take over from a running daemon in a fraction of a second, for an update. The old daemon
    /// stands by and resumes if this one exits.
    #[arg(long)]
    take_over: bool,

    /// Wait for the running daemon to exit, then take its place.
    #[arg(long, conflicts_with = "take_over")]
    stand_by: bool,

    /// With --stand-by: use the configuration that was saved in FILE at the handover.
    #[arg(long, value_name = "FILE", requires = "stand_by", hide = true)]
    in_force: Option<PathBuf>,

    /// Write this daemon's state to FILE for health probes: `ready`, `not ready`, or `standby`
    /// after a handover. During an update a node has two daemons, and only one answers requests.
    /// The file `alive` in the same directory is touched every few seconds.
    #[arg(long, value_name = "FILE")]
    health_file: Option<PathBuf>,

    /// Validate the configuration file and exit. A key file that is missing or unreadable is only a warning.
    #[arg(long)]
    check: bool,

    /// With required encryption: drop the host's packets for the NodePorts and host ports of other
    /// nodes until a daemon encrypts them, and exit. weft-guard.service runs this at boot.
    #[arg(long, conflicts_with_all = ["check", "uninstall"])]
    guard: bool,

    /// Remove pods' interfaces, weft0, routes and the nftables table, and exit. Stop the daemon first.
    #[arg(long, conflicts_with = "check")]
    uninstall: bool,

    /// With --uninstall: also remove the node's identity, lease and allocations.
    #[arg(long, requires = "uninstall")]
    files: bool,
}

fn fast_path_modes() -> impl clap::builder::TypedValueParser<Value = FastPathMode> {
    PossibleValuesParser::new(FastPathMode::NAMES)
        .try_map(|name| FastPathMode::of_name(&name).ok_or("unknown mode"))
}

const EXAMPLES: &str = "\
A minimal configuration has two lines:
  network = \"prod\"
  seeds = [\"192.168.10.11\"]

Examples:
  weftd --check --config weft.toml      validate the configuration
  weftd --config /etc/weft/weft.toml    run, logging to standard error
  weftd --uninstall                     clean up the node after stopping the daemon";

/// Returns the definition of the daemon's command line.
pub fn command() -> clap::Command {
    <Options as clap::CommandFactory>::command()
}

/// Runs the daemon with these arguments, of which the first is the program's name.
///
/// Exit codes: 0 after a clean stop, 1 on failure, and 2 if an operator must act first because the
/// arguments or configuration are invalid or a state file is corrupt.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let options = match Options::try_parse_from(arguments) {
        Ok(options) => options,
        Err(error) => error.exit(),
    };
    let origin = Origin { file: options.config, node_name: options.node_name };
    let source = Source {
        origin,
        fast_path: options.fast_path,
        default_fast_path: options.default_fast_path,
        flannel: options.flannel,
    };
    let loaded = match &options.in_force {
        Some(file) => succession::in_force(file),
        None => source.load(),
    };
    let config = match loaded {
        Ok(config) => config,
        Err(error) => {
            eprintln!("{}", escape_lines(&format!("{error:#}")));
            return ExitCode::from(2);
        }
    };
    if options.check {
        return check(&config, &source.origin.file);
    }
    if options.guard {
        return guard(&config);
    }
    if options.uninstall {
        let warn = |text: String| eprintln!("warning: {}", escape_line(&text));
        return report(&uninstall::uninstall_node(&config, options.files, warn));
    }
    plumbing::logging::start(&config);
    let succession = match (options.take_over, options.stand_by) {
        (true, _) => Handover::TakeOver,
        (false, true) => Handover::StandBy,
        (false, false) => Handover::Refuse,
    };
    match serve(config, source, succession, options.health_file) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            if needs_operator(&error) { ExitCode::from(2) } else { ExitCode::FAILURE }
        }
    }
}

/// Checks the key file of a valid configuration and prints the result.
fn check(config: &NodeConfig, file: &Path) -> ExitCode {
    let warning = match KeyFile::load(&config.overlay.key_file) {
        _ if config.overlay.insecure => Some(api::INSECURE.to_owned()),
        Ok(_) => None,
        // The key file may exist only on another machine or be readable only by another user.
        Err(error) if error.is_out_of_sight() => Some(error.to_string()),
        Err(error) => {
            eprintln!("{}", escape_lines(&error.to_string()));
            return ExitCode::from(2);
        }
    };
    eprintln!("{}: no errors", escape_line(&file.to_string_lossy()));
    if let Some(warning) = warning {
        eprintln!("warning: {}", escape_line(&warning));
    }
    ExitCode::SUCCESS
}

fn guard(config: &NodeConfig) -> ExitCode {
    let Err(error) = guard_host(config) else { return ExitCode::SUCCESS };

    eprintln!("{}", escape_lines(&format!("{error:#}")));
    ExitCode::FAILURE
}

/// Returns whether an automatic restart would fail in the same way.
fn needs_operator(error: &anyhow::Error) -> bool {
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
        eprintln!("not removed: {}", escape_line(problem));
    }
    if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn serve(
    config: NodeConfig,
    source: Source,
    succession: Handover,
    health_file: Option<PathBuf>,
) -> Result<()> {
    // After a handover the name would be `exe`, which `pidof weftd` does not find.
    rustix::thread::set_name(c"weftd").context("cannot name the process")?;
    plumbing::raise_file_limit().context("cannot raise the limit of open files")?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("cannot start the control threads")?;
    let served = runtime.block_on(run::run(config, source, succession, health_file));
    // A write that hangs in the kernel must not block the exit.
    runtime.shutdown_timeout(STOP_TIMEOUT);
    served
}
