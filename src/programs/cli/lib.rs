//! The `weft` command line, which also runs as `weftd`, `weft-cni` or `weft-podman` under those
//! names.

mod apply;
mod args;
mod bench;
mod bgp;
mod capture;
mod check;
mod cni;
mod containers;
mod counters;
mod demo;
mod dns;
mod explain;
mod flow_log;
mod flows;
mod generate;
mod get;
mod help;
mod ingress;
mod ipam;
mod key;
mod lab;
mod leases;
mod lines;
mod link;
mod nodes;
mod objects;
mod offline;
mod pcapng;
mod podman;
mod pods;
mod policy;
mod port;
mod proxy_health;
mod report;
mod segments;
mod services;
mod setup;
mod signals;
mod status;
mod suggest;
mod table;
mod text;
mod trace;
mod ui;
mod uninstall;
mod watch;

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use conf::text::escape_lines;

use self::text::Escaped;

/// A userspace virtual switch that implements the Kubernetes networking model.
///
/// `weft demo` runs a 30-second demonstration on this machine, and `weft lab` creates a persistent
/// local test cluster. Most other commands inspect or manage a node that runs the daemon, weftd.
/// Some need no daemon, such as `weft validate`, `weft policy test` and `weft explain --manifests`.
#[derive(Debug, Parser)]
#[command(name = "weft", version, max_term_width = help::WIDTH_MAX)]
#[command(after_help = "\
Examples:
  weft demo                                   see pods on three nodes reach each other
  weft lab up && weft lab exec n1-p1 -- bash  open a shell in a pod of a test cluster
  sudo weft init                              make this host the first node of a network
  sudo weft status                            check the health of this node
  sudo weft counters -o json                  print packet counters as JSON

Run `weft help COMMAND` for the options and examples of a command.

Exit codes: 0 success, 1 failure, 2 usage error.")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// Subcommands. The help text of each is on its argument struct, and its group is in [`help`].
#[derive(Debug, Subcommand)]
enum Command {
    Demo(demo::DemoArgs),
    Lab(lab::LabArgs),
    Init(setup::InitArgs),
    Join(setup::JoinArgs),
    Status(status::StatusArgs),
    Check(check::CheckArgs),
    Report(report::ReportArgs),
    Nodes(nodes::NodesArgs),
    Leases(leases::LeasesArgs),
    Watch(watch::WatchArgs),
    Pods(pods::PodsArgs),
    Containers(containers::ContainersArgs),
    Cni(cni::CniArgs),
    Ipam(ipam::IpamArgs),
    Counters(counters::CountersArgs),
    Services(services::ServicesArgs),
    Endpoints(services::EndpointsArgs),
    Flows(flows::FlowsArgs),
    Ui(ui::UiArgs),
    Explain(Box<explain::ExplainArgs>),
    Trace(trace::TraceArgs),
    Capture(capture::CaptureArgs),
    Dns(dns::DnsArgs),
    Ingress(ingress::IngressArgs),
    Apply(apply::ApplyArgs),
    Get(get::GetArgs),
    Diff(apply::DiffArgs),
    Delete(apply::DeleteArgs),
    Objects(objects::ObjectsArgs),
    Validate(objects::ValidateArgs),
    Policies(policy::PoliciesArgs),
    Policy(policy::PolicyArgs),
    Key(key::KeyArgs),
    Port(port::PortArgs),
    Segments(segments::SegmentsArgs),
    Bgp(bgp::BgpArgs),
    Link(link::LinkArgs),
    Bench(bench::BenchArgs),
    Uninstall(uninstall::UninstallArgs),
    Completion(generate::CompletionArgs),

    /// Write the man pages of weft and weftd, for packaging
    #[command(hide = true)]
    Man {
        /// Output directory
        directory: PathBuf,
    },

    /// Run the daemon (same as weftd)
    #[command(hide = true, disable_help_flag = true)]
    Daemon {
        /// Arguments for weftd
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },

    /// Print the version
    #[command(after_help = "Example:\n  weft version")]
    Version,
}

/// Runs `weft`, the daemon or a plugin, depending on the name the program was invoked by.
pub fn main() -> ExitCode {
    let name = std::env::args_os().next().unwrap_or_default();
    match Path::new(&name).file_name().and_then(|name| name.to_str()) {
        Some("weftd") => node::daemon::main(std::env::args_os()),
        Some("weft-cni") => ::cni::plugin::main(),
        Some(podman::PLUGIN) => podman::main(),
        Some(_) | None => weft(),
    }
}

fn command() -> clap::Command {
    help::with_groups(Cli::command())
}

fn weft() -> ExitCode {
    // These exit the process with 0 for --help and 2 for a usage error.
    let matches = command().get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    match run(cli) {
        Ok(code) => code,
        Err(error) if is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("weft: {}", escape_lines(&format!("{error:#}")));
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli) -> Result<ExitCode> {
    let mut out = Escaped(io::stdout());
    match cli.command {
        Command::Demo(arguments) => return demo::run(&arguments),
        Command::Lab(arguments) => return lab::run(arguments, &mut out),
        Command::Init(arguments) => setup::init(&arguments, &mut out)?,
        Command::Join(arguments) => setup::join(&arguments, &mut out)?,
        Command::Status(arguments) => status::run(&arguments, &mut out)?,
        Command::Nodes(arguments) => nodes::run(&arguments, &mut out)?,
        Command::Leases(arguments) => leases::run(&arguments, &mut out)?,
        Command::Watch(arguments) => watch::run(&arguments, &mut out)?,
        Command::Pods(arguments) => pods::run(&arguments, &mut out)?,
        Command::Cni(arguments) => cni::run(&arguments, &mut out)?,
        Command::Ipam(arguments) => ipam::run(&arguments, &mut out)?,
        Command::Counters(arguments) => counters::run(&arguments, &mut out)?,
        Command::Key(arguments) => key::run(&arguments, &mut out)?,
        Command::Apply(arguments) => apply::apply(&arguments, &mut out)?,
        Command::Get(arguments) => get::run(&arguments, &mut out)?,
        Command::Diff(arguments) => return Ok(apply::diff(&arguments, &mut out)),
        Command::Delete(arguments) => apply::delete(&arguments, &mut out)?,
        Command::Containers(arguments) => containers::run(&arguments, &mut out)?,
        Command::Objects(arguments) => objects::objects(&arguments, &mut out)?,
        Command::Policies(arguments) => policy::policies(&arguments, &mut out)?,
        Command::Policy(arguments) => return policy::run(&arguments, &mut out),
        Command::Validate(arguments) => return objects::validate(&arguments, &mut out),
        Command::Port(arguments) => port::run(&arguments, &mut out)?,
        Command::Services(arguments) => services::services(&arguments, &mut out)?,
        Command::Endpoints(arguments) => services::endpoints(&arguments, &mut out)?,
        Command::Flows(arguments) => flows::run(&arguments, &mut out)?,
        Command::Ui(arguments) => ui::run(&arguments, &mut out)?,
        Command::Check(arguments) => return check::run(&arguments, &mut out),
        Command::Report(arguments) => report::run(&arguments)?,
        Command::Explain(arguments) => explain::run(&arguments, &mut out)?,
        Command::Trace(arguments) => return trace::run(&arguments, &mut out),
        Command::Capture(arguments) => capture::run(&arguments, &mut out)?,
        Command::Bgp(arguments) => bgp::run(&arguments, &mut out)?,
        Command::Link(arguments) => link::run(&arguments, &mut out)?,
        Command::Segments(arguments) => segments::run(&arguments, &mut out)?,
        Command::Dns(arguments) => dns::run(&arguments, &mut out)?,
        Command::Ingress(arguments) => return ingress::run(&arguments, &mut out),
        Command::Bench(arguments) => bench::run(&arguments, &mut out)?,
        Command::Uninstall(arguments) => uninstall::run(&arguments, &mut out)?,
        Command::Completion(arguments) => {
            generate::completion(&arguments, Cli::command(), &mut out)?;
        }
        Command::Man { directory } => {
            generate::man_pages([Cli::command(), node::daemon::command()], &directory)?;
        }
        Command::Daemon { arguments } => {
            let name = std::iter::once(OsString::from("weftd"));
            return Ok(node::daemon::main(name.chain(arguments)));
        }
        Command::Version => writeln!(out, "weft {}", env!("CARGO_PKG_VERSION"))?,
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

/// Returns whether the reader closed the output pipe, as in `weft pods | head -1`.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let io = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        let json =
            cause.downcast_ref::<serde_json::Error>().and_then(serde_json::Error::io_error_kind);
        io.or(json) == Some(io::ErrorKind::BrokenPipe)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definitions_are_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn help_has_at_most_100_columns() {
        fn check(command: &mut clap::Command) {
            let help = command.render_long_help().to_string();
            if let Some(line) = help.lines().find(|line| line.chars().count() > 100) {
                panic!("`{}`: {line}", command.get_name());
            }
            command.get_subcommands_mut().for_each(check);
        }
        let mut command = command().term_width(100);
        command.build();
        check(&mut command);
    }

    #[test]
    fn every_visible_command_has_an_example() {
        fn check(command: &clap::Command) {
            for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
                let help = subcommand.get_after_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.contains("Example"), "`{}` has no example", subcommand.get_name());
                check(subcommand);
            }
        }
        check(&Cli::command());
    }

    #[test]
    fn help_examples_parse() {
        fn examples(command: &clap::Command, found: &mut Vec<String>) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            found
                .extend(help.lines().filter_map(|line| line.strip_prefix("  ")).map(str::to_owned));
            command.get_subcommands().for_each(|command| examples(command, found));
        }
        let mut lines = Vec::new();
        examples(&Cli::command(), &mut lines);
        let mut tried = 0;
        for line in lines {
            // Strip the explanation after two spaces, and anything after a pipe or redirection.
            let line = line.split("  ").next().unwrap_or_default();
            for command in line.split(" && ").flat_map(|part| part.split(" ; ")) {
                let command = command.split(['|', '>', '<']).next().unwrap_or_default();
                let Some(start) = command.find("weft ") else { continue };
                let words = command[start..].split_whitespace();
                if let Err(error) = Cli::try_parse_from(words) {
                    panic!("`{command}`: {error}");
                }
                tried += 1;
            }
        }
        assert!(tried > 30, "only {tried} examples were found");
    }
}
