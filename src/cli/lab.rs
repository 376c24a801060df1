//! `weft lab`: local test clusters.
//!
//! Each command loads the lab's state from disk, enters the lab's namespaces if it has its own,
//! performs one operation and exits.

use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand, ValueEnum};

use super::args::OutputArgs;
use super::signals;
use super::table::Table;
use super::text::join;
use crate::lab::{
    Family, Interrupt, Lab, LabConfig, LabState, Labs, Namespace, ProcessId, hosts, namespace_in,
    resolv_conf, sandbox,
};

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
    /// Name of the lab
    #[arg(long, global = true, default_value = "lab", value_name = "NAME")]
    lab: String,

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
  weft lab up --lab big --nodes 10 --pods 5
  weft lab up --underlay v6 --mtu 9000")]
    Up(LabUpArgs),

    /// Remove a lab with its daemons, pods, namespaces and files
    #[command(after_help = "Examples:\n  weft lab down\n  weft lab down --all")]
    Down {
        /// Remove all labs of the current user
        #[arg(long, conflicts_with = "lab")]
        all: bool,
    },

    /// List the labs of the current user
    #[command(after_help = "Example:\n  weft lab list")]
    List {
        #[command(flatten)]
        output: OutputArgs,
    },

    /// Show the nodes, pods, addresses, faults and log directory of a lab
    #[command(
        after_help = "Examples:\n  weft lab show\n  weft lab show -o json | jq -r '.nodes[].pods[].name'"
    )]
    Show {
        #[command(flatten)]
        output: OutputArgs,
    },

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

    #[command(flatten)]
    Change(LabChange),

    /// Keep the namespaces of an unprivileged lab alive
    #[command(hide = true)]
    Hold,
}

/// Changes to a running lab.
#[derive(Debug, Subcommand)]
pub(super) enum LabChange {
    /// Add a node
    #[command(after_help = "Example:\n  weft lab add-node")]
    AddNode,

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

    /// Reconnect a node's underlay link
    #[command(after_help = "Example:\n  weft lab heal n2")]
    Heal {
        /// Node name
        node: String,
    },

    /// Set the MTU of a node's underlay link
    #[command(after_help = "Example:\n  weft lab set-mtu n2 1400")]
    SetMtu {
        /// Node name
        node: String,
        /// MTU in bytes
        mtu: u16,
    },

    /// Kill a node's daemon with SIGKILL
    #[command(after_help = "Example:\n  weft lab kill n2 ; weft nodes --node n1")]
    Kill {
        /// Node name
        node: String,
    },

    /// Stop a node's daemon gracefully, so that it announces its departure
    #[command(after_help = "Example:\n  weft lab stop n2")]
    Stop {
        /// Node name
        node: String,
    },

    /// Start a node's daemon
    #[command(after_help = "Example:\n  weft lab start n2")]
    Start {
        /// Node name
        node: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct LabUpArgs {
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

pub(super) fn run(arguments: LabArgs, out: &mut impl Write) -> Result<ExitCode> {
    // Must precede entering the user namespace, where every user appears as root.
    let labs = Labs::of_user();
    let name = arguments.lab;
    match arguments.command {
        LabCommand::Up(arguments) => up(&labs, &name, arguments, out)?,
        LabCommand::Down { all: true } => down_all(&labs, out)?,
        LabCommand::Down { all: false } => down(&labs, &name, out)?,
        LabCommand::List { output } => list(&labs, &output, out)?,
        LabCommand::Show { output } => {
            let state = labs.read(&name)?;
            output.print(&state, out, |out| show(&labs, &state, out))?;
        }
        LabCommand::Exec { place, command } => {
            let state = labs.read(&name)?;
            enter(&state)?;
            let (program, arguments) = command.split_first().context("no command")?;
            let mut command = std::process::Command::new(program);
            command.args(arguments);
            let dir = labs.dir(&name);
            namespace_in(&dir, &state, &place)?.start_inside(&mut command, false)?;
            if state.pod(&place).is_ok() {
                Namespace::show_resolv_conf(&mut command, &resolv_conf(&dir))?;
            }
            if let Err(error) = sandbox::mount_hosts(&hosts(&dir)) {
                eprintln!("weft: node and pod names will not resolve: {error:#}");
            }
            // `exec` returns only on failure.
            let error = command.exec();
            return Err(error).with_context(|| format!("cannot run {}", program.to_string_lossy()));
        }
        LabCommand::Hold => sandbox::hold()?,
        LabCommand::Change(change) => apply(&labs, &name, change, out)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn apply(labs: &Labs, name: &str, change: LabChange, out: &mut impl Write) -> Result<()> {
    enter(&labs.read(name)?)?;
    let mut lab = Lab::open(labs, name)?;
    match change {
        LabChange::AddNode => writeln!(out, "added {}", lab.add_node()?)?,
        LabChange::RemoveNode { node } => {
            lab.remove_node(&node)?;
            writeln!(out, "removed {node}")?;
        }
        LabChange::AddPod { node } => {
            let pod = lab.add_pod(&node)?;
            let (_, pod) = lab.state().pod(&pod)?;
            writeln!(out, "added {}: {}", pod.name, join(&pod.addresses))?;
        }
        LabChange::RemovePod { pod } => {
            lab.remove_pod(&pod)?;
            writeln!(out, "removed {pod}")?;
        }
        LabChange::Cut { node } => {
            lab.cut(&node)?;
            writeln!(out, "disconnected {node}")?;
        }
        LabChange::Heal { node } => {
            lab.heal(&node)?;
            writeln!(out, "reconnected {node}")?;
        }
        LabChange::SetMtu { node, mtu } => {
            lab.set_mtu(&node, mtu)?;
            writeln!(out, "set the link MTU of {node} to {mtu}")?;
        }
        LabChange::Kill { node } => {
            lab.kill(&node)?;
            writeln!(out, "killed the daemon of {node}")?;
        }
        LabChange::Stop { node } => {
            lab.stop(&node)?;
            writeln!(out, "stopped the daemon of {node}")?;
        }
        LabChange::Start { node } => {
            lab.start(&node)?;
            writeln!(out, "started the daemon of {node}")?;
        }
    }
    Ok(())
}

fn up(labs: &Labs, name: &str, arguments: LabUpArgs, out: &mut impl Write) -> Result<()> {
    if labs.names()?.iter().any(|other| other == name) {
        bail!("lab `{name}` already exists: remove it with `weft lab down --lab {name}`");
    }
    let extra = match &arguments.extra {
        Some(path) => {
            fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?
        }
        None => String::new(),
    };
    let config = LabConfig {
        nodes: arguments.nodes,
        pods_per_node: arguments.pods,
        ipv6: !arguments.no_ipv6,
        underlay_mtu: arguments.mtu,
        underlay: match arguments.underlay {
            UnderlayFamily::V4 => Family::V4,
            UnderlayFamily::V6 => Family::V6,
        },
        extra,
        log: arguments.log,
        keep: true,
        ..LabConfig::new(name)
    };
    let mut lab = make_kept(labs, config, &Interrupt::default())?;
    lab.add_nodes(arguments.nodes)?;
    let nodes: Vec<String> = lab.nodes().iter().map(|node| node.name.clone()).collect();
    for node in &nodes {
        for _ in 0..arguments.pods {
            lab.add_pod(node)?;
        }
    }
    lab.finish_up()?;
    show(labs, lab.state(), out)?;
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
        Some(sandbox::start_holder(&program, &["lab", "hold"])?)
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

fn down(labs: &Labs, name: &str, out: &mut impl Write) -> Result<()> {
    let state = labs.read(name);
    // If the holder is dead, the namespaces are already gone and the files can be removed from
    // outside.
    if let Some(holder) =
        state.ok().and_then(|state| state.holder).filter(|holder| holder.is_alive())
    {
        sandbox::join(holder)?;
    }
    Lab::remove(labs, name)?;
    writeln!(out, "removed lab {name}")?;
    Ok(())
}

fn down_all(labs: &Labs, out: &mut impl Write) -> Result<()> {
    let program = std::env::current_exe().context("cannot locate the weft executable")?;
    let mut failed = Vec::new();
    for name in labs.names()? {
        // Use one process per lab: a process cannot leave a lab's namespaces once it has entered
        // them.
        let status = std::process::Command::new(&program)
            .args(["lab", "down", "--lab", &name])
            .stdout(std::process::Stdio::null())
            .status()
            .context("cannot run `weft lab down`")?;
        if status.success() {
            writeln!(out, "removed lab {name}")?;
        } else {
            failed.push(name);
        }
    }
    if !failed.is_empty() {
        bail!("cannot remove labs: {}", failed.join(", "));
    }
    Ok(())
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

fn show(labs: &Labs, state: &LabState, out: &mut impl Write) -> std::io::Result<()> {
    let mut table = Table::new(["NODE", "UNDERLAY", "MTU", "LINK", "DAEMON", "PODS"]).right([2]);
    for node in &state.nodes {
        let daemon = match node.daemon {
            Some(daemon) if daemon.is_alive() => format!("running, pid {}", daemon.pid),
            Some(_) => "died".to_owned(),
            None => "stopped".to_owned(),
        };
        table.row([
            node.name.clone(),
            node.underlay.to_string(),
            node.mtu.to_string(),
            if node.cut { "CUT" } else { "up" }.to_owned(),
            daemon,
            node.pods.len().to_string(),
        ]);
    }
    writeln!(out, "{table}")?;
    let mut table = Table::new(["POD", "NODE", "ADDRESSES"]);
    for (node, pod) in state.pods() {
        table.row([pod.name.clone(), node.name.clone(), join(&pod.addresses)]);
    }
    writeln!(out, "{table}")?;
    let dir = labs.dir(&state.config.name);
    writeln!(out, "Files, logs and sockets: {}/nodes/NODE", dir.display())
}
