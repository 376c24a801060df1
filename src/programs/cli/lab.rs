//! `weft lab`: local test clusters.
//!
//! Each command loads the lab's state from disk, enters the lab's namespaces if it has its own,
//! performs one operation and exits.

mod exec;
mod faults;
mod machines;
mod report;
mod run;
mod serve;
mod workloads;

use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use api::fault_rules::ChangedFaults;
use clap::{Args, Subcommand, ValueEnum};
use cni::config::DEFAULT_SOCKET;
use lab::{
    Admin, Family, FaultScope, Interrupt, Lab, LabConfig, LabFile, LabState, Labs, ProcessId,
    ProgramAction, Testing, emulate, sandbox,
};
use serde_json::json;

use self::report::{Report, show};
use super::args::{OutputArgs, default_lab};
use super::signals;
use super::table::Table;
use super::text::join;

/// Create local test clusters, inject faults and remove them
///
/// Nodes are named n1, n2, ... and the pods of n1 are n1-p1, n1-p2, ... Each is a network
/// namespace, as are `underlay` (the bridge and router between the nodes) and `world` (an external
/// host).
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft lab up --nodes 3 --pods 2
  weft lab exec n1-p1 -- ping n2-p1
  weft lab cut n2 ; weft nodes --node n1      watch n1 detect the failure
  weft lab heal n2
  weft lab down")]
pub(super) struct LabArgs {
    /// Name of the lab [default: $WEFT_LAB, or else lab]
    #[arg(long, global = true, value_name = "NAME")]
    lab: Option<String>,
    /// Address the cluster of this host instead of a lab: for impair, partition, heal and show
    #[arg(long, global = true, conflicts_with = "lab")]
    machines: bool,
    /// With --machines, the path of the daemon's admin socket
    #[arg(long, global = true, value_name = "PATH", requires = "machines")]
    socket: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,

    #[command(subcommand)]
    command: LabCommand,
}

/// Subcommands of `weft lab`.
#[derive(Debug, Subcommand)]
pub(super) enum LabCommand {
    /// Create a lab that runs until `weft lab down`
    #[command(after_help = "\
Examples:
  weft lab up
  weft lab up -f lab.toml
  weft lab up --lab big --nodes 10 --pods 5
  weft lab up --underlay v6 --mtu 9000")]
    Up(LabUpArgs),
    /// Create a lab, run a command, remove the lab and return the command's exit code
    ///
    /// The command runs outside the lab's namespaces, and its `weft` commands use this lab. The exit
    /// code is 125 if the lab cannot be created or removed, and 127 if the command cannot be started.
    #[command(after_help = "Example:\n  weft lab run -f lab.toml -- pytest")]
    Run(run::RunArgs),

    /// Check a lab file and its manifests
    #[command(after_help = "Example:\n  weft lab validate lab.toml")]
    Validate {
        /// Lab file
        file: PathBuf,
    },
    /// Print the JSON schema of lab files
    #[command(after_help = "Example:\n  weft lab schema > lab.schema.json")]
    Schema,
    /// Answer a test client, whose Unix socket is standard input
    #[command(after_help = "Example:\n  weft lab serve -f lab.toml <&3")]
    Serve(serve::ServeArgs),

    /// Remove a lab with its daemons, pods, namespaces and files
    #[command(after_help = "Examples:\n  weft lab down\n  weft lab down --all")]
    Down {
        /// Remove all labs of the current user
        #[arg(long, conflicts_with = "lab")]
        all: bool,
    },

    /// List the labs of the current user
    #[command(after_help = "Example:\n  weft lab list")]
    List,

    /// Show the nodes, pods, addresses, faults and log directory of a lab
    #[command(
        after_help = "Examples:\n  weft lab show\n  weft lab show -o json | jq -r '.nodes[].pods[].name'"
    )]
    Show,

    /// Run a command in a pod, a node, `underlay` or `world`
    ///
    /// The command sees the lab's /etc/hosts, so all these names resolve.
    #[command(after_help = "\
Examples:
  weft lab exec n1-p1 -- bash
  weft lab exec n1-p1 -- ping -c3 n2-p1
  weft lab exec underlay -- tcpdump -ni br0 udp port 4789")]
    Exec {
        /// Namespace to run in: n1-p1, n1, underlay, world, ...
        place: String,
        /// The command and its arguments
        #[arg(trailing_var_arg = true, required = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },

    /// Print the output of the program that the lab file runs in a pod
    #[command(after_help = "Example:\n  weft lab logs web")]
    Logs {
        /// Pod name
        pod: String,
    },

    #[command(flatten)]
    Change(LabChange),

    /// Keep the namespaces of an unprivileged lab alive
    #[command(hide = true)]
    Hold,
    /// Apply the faults of the lab in a directory
    #[command(hide = true)]
    Emulate { dir: PathBuf },
}

/// Changes to a running lab.
#[derive(Debug, Subcommand)]
pub(super) enum LabChange {
    /// Add a node
    #[command(after_help = "Example:\n  weft lab add-node")]
    AddNode {
        /// Cluster to join, if the lab file has `[clusters]`
        #[arg(long, value_name = "NAME")]
        cluster: Option<String>,
    },

    /// Remove a node and its pods, as if it were powered off
    #[command(after_help = "Example:\n  weft lab remove-node n3")]
    RemoveNode {
        /// Node name
        node: String,
    },

    /// Add a pod to a node
    #[command(after_help = "Example:\n  weft lab add-pod n1")]
    AddPod {
        /// Node name
        node: String,
    },

    /// Remove a pod
    #[command(after_help = "Example:\n  weft lab remove-pod n1-p2")]
    RemovePod {
        /// Pod name
        pod: String,
    },

    /// Disconnect a node's underlay link
    #[command(after_help = "Example:\n  weft lab cut n2")]
    Cut {
        /// Node name
        node: String,
    },

    /// End all faults and cuts, those that name a place, or the fault with an ID
    ///
    /// With faults = "links", reconnects a node's underlay link, or ends a partition.
    #[command(after_help = "Examples:\n  weft lab heal n2\n  weft lab heal")]
    Heal {
        /// Place or fault ID [default: all]
        node: Option<String>,
    },
    /// Add loss, delay and other faults between pods, nodes and other places
    ///
    /// Replaces the earlier faults between those places, in both directions unless --one-way is
    /// given. FROM and TO are comma-separated lists of any pods, nodes, sites and `world`. With
    /// faults = "links", they are two nodes or two pods.
    #[command(after_help = "\
Examples:
  weft lab impair --loss 5% --delay 20ms --seed 7
  weft lab impair n1 n2 --cut --one-way
  weft lab impair n1-p1 n2-p1 --rate 64kbit
  weft lab impair client web --cut --only tcp --first 1
  weft lab impair --clear
  sudo weft lab impair --machines n1 n2 --delay 50ms")]
    Impair(faults::ImpairArgs),
    /// Split the nodes into groups that cannot reach each other
    #[command(after_help = "Example:\n  weft lab partition n1,n2 n3")]
    Partition {
        /// Comma-separated node names. Nodes in no group form one more group
        #[arg(required = true, value_name = "GROUP")]
        groups: Vec<String>,
    },
    /// Set the MTU of a node's underlay link
    #[command(after_help = "Example:\n  weft lab set-mtu n2 1400")]
    SetMtu {
        /// Node name
        node: String,
        /// MTU in bytes
        mtu: u16,
    },

    /// Kill a node's daemon, or all processes of a pod, with SIGKILL
    #[command(after_help = "Example:\n  weft lab kill n2 ; weft nodes --node n1")]
    Kill {
        /// Node or pod name
        node: String,
    },

    /// Stop a node's daemon or a pod's program gracefully
    #[command(after_help = "Example:\n  weft lab stop n2")]
    Stop {
        /// Node or pod name
        node: String,
    },

    /// Start a node's daemon or a pod's program, and wait until it is ready
    #[command(after_help = "Example:\n  weft lab start n2")]
    Start {
        /// Node or pod name
        node: String,
    },

    /// Freeze a pod's program
    #[command(after_help = "Example:\n  weft lab pause web")]
    Pause {
        /// Pod name
        pod: String,
    },

    /// Let a frozen program go on
    #[command(after_help = "Example:\n  weft lab resume web")]
    Resume {
        /// Pod name
        pod: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct LabUpArgs {
    /// Lab file that declares the nodes, pods, segments and manifests
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["nodes", "pods", "mtu", "underlay", "no_ipv6", "extra", "offloads", "no_offloads"])]
    file: Option<PathBuf>,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=50))]
    nodes: u8,

    /// Number of pods per node
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=100))]
    pods: u8,

    /// MTU of the underlay in bytes
    #[arg(long, default_value_t = 1500)]
    mtu: u16,

    /// IP version of the underlay
    #[arg(long, value_enum, default_value_t = UnderlayFamily::V4)]
    underlay: UnderlayFamily,

    /// Disable IPv6 for pods
    #[arg(long)]
    no_ipv6: bool,

    /// What faults affect, unless the lab file says so [default: workloads]
    #[arg(long, value_enum)]
    faults: Option<FaultsArg>,

    /// Let the nodes merge packets and leave checksums unfinished, which is faster
    #[arg(long, overrides_with = "no_offloads")]
    offloads: bool,

    /// Deliver packets as they were sent, which is the default
    #[arg(long)]
    no_offloads: bool,

    /// File with extra sections for every node's weft.toml
    #[arg(long, value_name = "FILE")]
    extra: Option<PathBuf>,

    /// Log level of the daemons
    #[arg(long, default_value = "info", value_parser = ["error", "warn", "info", "debug", "trace"])]
    log: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum UnderlayFamily {
    /// IPv4
    V4,
    /// IPv6
    V6,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FaultsArg {
    /// Every frame between nodes, including gossip
    Links,
    /// Only the packets of pods
    Workloads,
}

impl FaultsArg {
    fn scope(self) -> FaultScope {
        match self {
            Self::Links => FaultScope::Links,
            Self::Workloads => FaultScope::Workloads,
        }
    }

    fn flag(self) -> &'static str {
        match self {
            Self::Links => "--faults=links",
            Self::Workloads => "--faults=workloads",
        }
    }
}

pub(super) fn run(arguments: LabArgs, out: &mut impl Write) -> Result<ExitCode> {
    let is_json = arguments.output.is_json();
    let result = run_command(arguments, out);
    if is_json && let Err(error) = &result {
        writeln!(out, "{}", json!({ "error": format!("{error:#}") }))?;
    }
    result
}

fn run_command(arguments: LabArgs, out: &mut impl Write) -> Result<ExitCode> {
    if arguments.machines {
        let admin = Admin::new(arguments.socket.unwrap_or_else(|| DEFAULT_SOCKET.into()));
        machines::run(&admin, arguments.command, &arguments.output, out)?;
        return Ok(ExitCode::SUCCESS);
    }

    // Must precede entering the user namespace, where every user appears as root.
    let labs = Labs::of_user();
    let (name, output) =
        (arguments.lab.clone().unwrap_or_else(|| default_lab().to_owned()), &arguments.output);
    match arguments.command {
        LabCommand::Up(arguments) => up(&labs, &name, arguments, output, out)?,
        LabCommand::Run(run) => {
            let name = arguments.lab.unwrap_or_else(|| format!("run-{}", std::process::id()));
            let code = run::run(&labs, &name, &run);
            output.print(&json!({ "lab": name, "exit_code": code }), out, |_| Ok(()))?;
            return Ok(code.into());
        }
        LabCommand::Serve(serve) => {
            let own = serve.file.as_ref().map(|_| format!("test-{}", std::process::id()));
            serve::serve(&labs, &arguments.lab.or(own).unwrap_or(name), &serve)?;
        }
        LabCommand::Validate { file } => {
            load_and_warn(&file)?;
            let valid = json!({ "valid": true });
            output.print(&valid, out, |out| writeln!(out, "{} is valid", file.display()))?;
        }
        LabCommand::Schema => out.write_all(LabFile::SCHEMA.as_bytes())?,
        LabCommand::Emulate { dir } => emulate(&dir)?,
        LabCommand::Down { all: true } => print_removed(&down_all(&labs)?, output, out)?,
        LabCommand::Down { all: false } => {
            print_removed(&down(&labs, &name).map(|()| [name])?, output, out)?;
        }
        LabCommand::List => list(&labs, output, out)?,
        LabCommand::Show => {
            let report = Report::of(&labs, labs.read(&name)?)?;
            output.print(&report, out, |out| show(&report, out))?;
        }
        LabCommand::Exec { place, command } => {
            return exec::exec(&labs, &name, (&place, &command), output, out);
        }
        LabCommand::Logs { pod } => exec::logs(&labs, &name, &pod, output, out)?,
        LabCommand::Hold => match arguments.lab {
            Some(name) => sandbox::hold_lab(&labs.dir(&name))?,
            None => sandbox::hold()?,
        },
        LabCommand::Change(change) => apply(&labs, &name, change, output, out)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Changes the state of a pod's program or of a node's daemon, and says so.
fn control(lab: &mut Lab, place: &str, action: ProgramAction) -> Result<String> {
    let done = match action {
        ProgramAction::Kill => "killed",
        ProgramAction::Stop => "stopped",
        ProgramAction::Pause => "paused",
        ProgramAction::Resume => "resumed",
        ProgramAction::Start => "started",
    };
    let is_pod = lab.state().pod(place).is_ok();

    match action {
        ProgramAction::Kill if !is_pod => lab.kill(place)?,
        ProgramAction::Stop if !is_pod => lab.stop(place)?,
        ProgramAction::Start if !is_pod => lab.start(place)?,
        ProgramAction::Kill
        | ProgramAction::Stop
        | ProgramAction::Start
        | ProgramAction::Pause
        | ProgramAction::Resume => lab.control_program(place, action)?,
    }
    Ok(format!("{done} the {} of {place}", if is_pod { "program" } else { "daemon" }))
}

fn apply(
    labs: &Labs,
    name: &str,
    change: LabChange,
    output: &OutputArgs,
    out: &mut impl Write,
) -> Result<()> {
    enter(&labs.read(name)?)?;
    let (mut lab, mut added) = (Lab::open(labs, name)?, None);
    let rules = lab.fault_rules()?;
    let mut added_fault = None;
    let mut describe = |changed: ChangedFaults| {
        added_fault = changed.begun;
        workloads::describe(&changed)
    };

    let message = match change {
        LabChange::Heal { node } if let Some(rules) = &rules => {
            describe(workloads::heal(&mut lab, rules, node.as_deref())?)
        }
        LabChange::Impair(arguments) if let Some(rules) = &rules => {
            describe(lab.change_faults(faults::impair_workloads(rules, &arguments))?)
        }
        LabChange::Partition { groups } if let Some(rules) = &rules => {
            describe(lab.change_faults(workloads::partition(rules, &groups))?)
        }
        LabChange::AddNode { cluster } => {
            format!("added {}", added.insert(lab.add_node_to(cluster.as_deref())?))
        }
        LabChange::RemoveNode { node } => {
            lab.remove_node(&node).map(|()| format!("removed {node}"))?
        }
        LabChange::AddPod { node } => {
            let name = added.insert(lab.add_pod(&node)?);
            format!("added {name}: {}", join(&lab.state().pod(name)?.1.addresses))
        }
        LabChange::RemovePod { pod } => lab.remove_pod(&pod).map(|()| format!("removed {pod}"))?,
        LabChange::Cut { node } => lab.cut(&node).map(|()| format!("disconnected {node}"))?,
        LabChange::Heal { node: Some(node) } => faults::heal_node(&mut lab, &node)?,
        LabChange::Heal { node: None } => faults::heal_all(&mut lab)?,
        LabChange::Impair(arguments) => {
            faults::impair(&mut lab, &arguments).map(|()| "changed the links' faults".to_owned())?
        }
        LabChange::Partition { groups } => {
            faults::partition(&mut lab, &groups).map(|()| "partitioned the nodes".to_owned())?
        }
        LabChange::SetMtu { node, mtu } => {
            lab.set_mtu(&node, mtu).map(|()| format!("set the link MTU of {node} to {mtu}"))?
        }
        LabChange::Kill { node } => control(&mut lab, &node, ProgramAction::Kill)?,
        LabChange::Stop { node } => control(&mut lab, &node, ProgramAction::Stop)?,
        LabChange::Start { node } => control(&mut lab, &node, ProgramAction::Start)?,
        LabChange::Pause { pod } => control(&mut lab, &pod, ProgramAction::Pause)?,
        LabChange::Resume { pod } => control(&mut lab, &pod, ProgramAction::Resume)?,
    };
    let report = Report { added, added_fault, ..Report::of(labs, lab.state().clone())? };
    output.print(&report, out, |out| writeln!(out, "{message}"))
}

fn load_and_warn(path: &Path) -> Result<LabFile> {
    let file = LabFile::load(path)?;
    for warning in file.warnings() {
        eprintln!("warning: {warning}");
    }
    Ok(file)
}

fn up(
    labs: &Labs,
    name: &str,
    arguments: LabUpArgs,
    output: &OutputArgs,
    out: &mut impl Write,
) -> Result<()> {
    let faults = arguments.faults.map(FaultsArg::scope);
    let mut file = arguments.file.as_deref().map(load_and_warn).transpose()?;
    if let Some(file) = &mut file {
        file.default_faults(faults);
    }

    if labs.names()?.iter().any(|other| other == name) {
        bail!("lab `{name}` already exists: remove it with `weft lab down --lab {name}`");
    }
    let extra = match &arguments.extra {
        Some(path) => {
            fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?
        }
        None => String::new(),
    };
    let mut config = LabConfig {
        nodes: arguments.nodes,
        pods_per_node: arguments.pods,
        ipv6: !arguments.no_ipv6,
        underlay_mtu: arguments.mtu,
        underlay: match arguments.underlay {
            UnderlayFamily::V4 => Family::V4,
            UnderlayFamily::V6 => Family::V6,
        },
        extra,
        ..LabConfig::new(name)
    };
    let offloads = (arguments.offloads || arguments.no_offloads).then_some(arguments.offloads);
    let testing = Testing { faults, offloads };
    testing.apply(&mut config).map_err(anyhow::Error::msg)?;
    let config = file.as_ref().map_or(config, |file| file.config(name));
    let mut lab = make_kept(
        labs,
        LabConfig { log: arguments.log, keep: true, ..config },
        &Interrupt::default(),
    )?;
    match file {
        Some(file) => file.build(&mut lab)?,
        None => {
            for node in lab.add_nodes(arguments.nodes)? {
                (0..arguments.pods).try_for_each(|_| lab.add_pod(&node).map(drop))?;
            }
        }
    }
    lab.wait_for_pods()?;
    lab.finish_up()?;
    let report = Report::of(labs, lab.state().clone())?;
    output.print(&report, out, |out| show(&report, out).and_then(|()| suggest(&lab, name, out)))
}

fn suggest(lab: &Lab, name: &str, out: &mut impl Write) -> std::io::Result<()> {
    let mut pods = lab.state().pods().map(|(_, pod)| pod.name.as_str());
    if let Some(first) = pods.next() {
        let lab = if name == "lab" { String::new() } else { format!(" --lab {name}") };
        writeln!(out, "\nOpen a pod shell:  weft lab exec{lab} {first} -- sh")?;
        if let Some(last) = pods.last() {
            writeln!(out, "Ping another pod:  weft lab exec{lab} {first} -- ping {last}")?;
        }
        writeln!(out, "Remove the lab:    weft lab down{lab}")?;
    }
    Ok(())
}

/// Creates a lab that outlives this process, and enters its namespaces if it has its own.
pub(super) fn make_kept(labs: &Labs, config: LabConfig, interrupt: &Interrupt) -> Result<Lab> {
    let holder = if sandbox::is_privileged() {
        sandbox::check_tun()?;
        None
    } else {
        let program = std::env::current_exe().context("cannot locate the weft executable")?;
        Some(sandbox::start_holder(&program, &["lab", "hold", "--lab", &config.name])?)
    };
    let made = holder.map_or(Ok(()), sandbox::join).and_then(|()| {
        signals::install(interrupt)?;
        Lab::create(labs, config, interrupt.clone(), holder)
    });
    if made.is_err() {
        end_holder(holder)?;
    }
    made
}

fn end_holder(holder: Option<ProcessId>) -> Result<()> {
    match holder {
        Some(holder) => Ok(holder.signal(rustix::process::Signal::KILL)?),
        None => Ok(()),
    }
}

/// Enters the namespaces of a lab that has its own.
pub(super) fn enter(state: &LabState) -> Result<()> {
    match state.holder {
        Some(holder) => sandbox::join(holder).with_context(|| {
            let name = &state.config.name;
            format!("the lab is no longer usable; remove it with `weft lab down --lab {name}`")
        }),
        None => Ok(()),
    }
}

fn down(labs: &Labs, name: &str) -> Result<()> {
    let state = labs.read(name);
    // If the holder is dead, the namespaces are already gone and the files can be removed from
    // outside.
    if let Some(holder) =
        state.ok().and_then(|state| state.holder).filter(|holder| holder.is_alive())
    {
        sandbox::join(holder)?;
    }
    Lab::remove(labs, name)
}

fn print_removed(names: &[String], output: &OutputArgs, out: &mut impl Write) -> Result<()> {
    output.print(&json!({ "removed": names }), out, |out| {
        names.iter().try_for_each(|name| writeln!(out, "removed lab {name}"))
    })
}

fn down_all(labs: &Labs) -> Result<Vec<String>> {
    let program = std::env::current_exe().context("cannot locate the weft executable")?;
    let (mut removed, mut failed) = (Vec::new(), Vec::new());
    for name in labs.names()? {
        // Use one process per lab: a process cannot leave a lab's namespaces once it has entered
        // them.
        let status = std::process::Command::new(&program)
            .args(["lab", "down", "--lab", &name])
            .stdout(std::process::Stdio::null())
            .status()
            .context("cannot run `weft lab down`")?;
        if status.success() {
            removed.push(name);
        } else {
            failed.push(name);
        }
    }
    if !failed.is_empty() {
        bail!("cannot remove labs: {}", failed.join(", "));
    }
    Ok(removed)
}

fn list(labs: &Labs, output: &OutputArgs, out: &mut impl Write) -> Result<()> {
    let mut states = Vec::new();
    let mut table = Table::new(["LAB", "NODES", "PODS", "STATE"]).right([1, 2]);
    for name in labs.names()? {
        match labs.read(&name) {
            Ok(state) => {
                let health = match state.holder {
                    Some(holder) if !holder.is_alive() => "dead, remove it with `weft lab down`",
                    _ if state.is_abandoned() => "abandoned, remove it with `weft lab down`",
                    _ if state.owner.is_some() => "in use by a running command",
                    _ => "up",
                };
                let pods = state.pods().count();
                table.row([
                    name,
                    state.nodes.len().to_string(),
                    pods.to_string(),
                    health.to_owned(),
                ]);
                states.push(state);
            }
            Err(error) => table.row([name, String::new(), String::new(), format!("{error:#}")]),
        }
    }
    output.print(&states, out, |out| write!(out, "{table}"))
}
