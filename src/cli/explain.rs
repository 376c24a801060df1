//! `weft explain`: what becomes of a connection, asked of the daemon or of manifests.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;

use super::args::{OutputArgs, admin_of};
use super::offline::{configuration, warn_of_refused};
use super::table::{Table, sanitize};
use crate::admin::client::Admin;
use crate::explain::world::World;
use crate::explain::{self, Answer, Details, Explained, Known, Query, Verdict};
use crate::lab::{self, Labs};
use crate::policy::{Manifests, Pods, read_manifests};

/// Says what becomes of a connection before anybody makes it, and why
///
/// Answers with the tables and the code that the switch itself decides with: forwarded and to which
/// endpoints, rejected, or dropped. Asks the daemon, or, with --manifests, nobody: a directory of
/// manifests is enough. The sender's own node decides; for senders outside of the cluster, the node whose
/// address is the destination, or --node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft explain --from default/client --to default/web --port http
  sudo weft explain --from 203.0.113.9 --to 192.168.10.11 --port 30080
  weft explain --manifests manifests/ --from worker-1 --to default/web --port 80
  weft explain --lab lab --from default/n1-p1 --to 10.96.0.10 --port 53 --proto UDP
  sudo weft explain --from default/client --to default/db --port 5432 -o json | jq -r .verdict

Exit codes: 0 there is an answer, whatever it is, 1 the question makes no sense, 2 wrong usage.")]
pub(super) struct ExplainArgs {
    /// Who sends: an address, NAMESPACE/POD, or a node's name
    #[arg(long, value_name = "WHO")]
    from: String,

    /// Where to: an address, NAMESPACE/SERVICE, NAMESPACE/POD, or a node's name
    ///
    /// Where a Service and a pod have the same name, the Service is meant; `pod/NAMESPACE/POD` and
    /// `service/NAMESPACE/SERVICE` say which.
    #[arg(long, value_name = "WHERE")]
    to: String,

    /// The port: a number, or its name at the Service or the pod
    #[arg(long, value_name = "PORT")]
    port: String,

    /// TCP, UDP or SCTP [default: TCP, or that of the named port]
    #[arg(long = "proto", value_name = "PROTOCOL")]
    protocol: Option<String>,

    /// The node whose switch decides [default: the sender's]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,

    /// Asks no daemon: what these manifests declare is there, and nothing else
    #[arg(long, value_name = "DIR", conflicts_with_all = ["socket", "network", "lab"])]
    manifests: Option<PathBuf>,

    /// With --manifests: the node file whose ranges hold [default: the defaults of all fields]
    #[arg(long, value_name = "FILE", requires = "manifests")]
    config: Option<PathBuf>,

    /// The daemon's admin socket
    #[arg(long, value_name = "PATH", default_value = cni::config::DEFAULT_SOCKET)]
    #[arg(conflicts_with = "lab")]
    socket: PathBuf,

    /// Asks the daemon of this secondary network, and not that of the node's own
    #[arg(long, value_name = "NAME", conflicts_with_all = ["socket", "lab"])]
    network: Option<String>,

    /// Asks a daemon of this lab: that of --node, or else of its first node
    #[arg(long, value_name = "NAME")]
    lab: Option<String>,

    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(arguments: &ExplainArgs, out: &mut impl Write) -> Result<()> {
    let query = Query {
        from: arguments.from.clone(),
        to: arguments.to.clone(),
        port: arguments.port.clone(),
        protocol: arguments.protocol.clone(),
        node: arguments.node.clone(),
    };
    let explained = match &arguments.manifests {
        Some(manifests) => of_manifests(manifests, arguments.config.as_deref(), &query)?,
        None => ask(arguments, &query)?,
    };
    arguments.output.print(&explained.answer, out, |out| show(&explained, out))
}

fn ask(arguments: &ExplainArgs, query: &Query) -> Result<Explained> {
    let Some(name) = &arguments.lab else {
        let admin = admin_of(&arguments.socket, arguments.network.as_deref());
        return match &arguments.node {
            // Elsewhere `--node` alone means a node of the lab; who types it by habit is told.
            Some(node) if !admin.socket().exists() => admin.explain(query).with_context(|| {
                format!("is {node} a node of a lab? Then say --lab lab --node {node}")
            }),
            Some(_) | None => admin.explain(query),
        };
    };
    let labs = Labs::of_user();
    let state = labs.read(name)?;
    let node = match &arguments.node {
        Some(node) => &state.node(node)?.name,
        None => &state.nodes.first().context("the lab has no nodes")?.name,
    };
    Admin::new(lab::socket(&labs.dir(name), node)).explain(query)
}

fn of_manifests(manifests: &Path, config: Option<&Path>, query: &Query) -> Result<Explained> {
    let config = configuration(config)?;
    let Manifests { state, listing, .. } =
        read_manifests(manifests, &config, Pods::OfWorkloads).map_err(anyhow::Error::msg)?;
    warn_of_refused(&listing, manifests);
    let world = World::declared(&state);
    let known = Known { config: &config, state: &state, world: &world, own: None };
    explain::explain(&known, query).map_err(anyhow::Error::msg)
}

fn show(explained: &Explained, out: &mut impl Write) -> io::Result<()> {
    let Explained { answer, details } = explained;
    let Answer { verdict, service, endpoints, reason, egress, ingress, .. } = answer;
    let Details { from, to, node, rule, source, notes, candidates } = details;
    let mut line = |name: &str, value: &str| writeln!(out, "{name:<10}{}", sanitize(value));
    let verdict = match verdict {
        Verdict::Forward => "forward",
        Verdict::Reject => "reject: the sender is told at once",
        Verdict::Drop => "drop: the sender is told nothing",
    };
    line("verdict", verdict)?;
    line("why", reason)?;
    line("from", from)?;
    line("to", to)?;
    line("service", service.as_deref().unwrap_or("none"))?;
    if let Some(node) = node {
        line(
            "decided",
            &format!("by the switch of {}", if node.is_empty() { "the node" } else { node }),
        )?;
    }
    if let Some(rule) = rule {
        line("rule", rule)?;
    }
    if let Some(source) = source {
        line("source", source)?;
    }
    for (direction, side) in [("egress", egress), ("ingress", ingress)] {
        if let Some(side) = side {
            line(direction, &format!("{}: {}", side.verdict.as_str(), side.reason))?;
            for miss in &side.misses {
                line("", &miss.to_string())?;
            }
        }
    }
    for note in notes {
        line("note", note)?;
    }
    if candidates.is_empty() {
        for endpoint in endpoints {
            line("endpoint", endpoint)?;
        }
        return Ok(());
    }
    let mut table = Table::new(["ENDPOINT", "POD", "NODE", "STATE", "MAY BE CHOSEN"]);
    for candidate in candidates {
        let chosen = match (candidate.chosen, candidate.why.as_str()) {
            (true, "") => "yes".to_owned(),
            (true, why) => format!("yes, {why}"),
            (false, "") => "no".to_owned(),
            (false, why) => format!("no: {why}"),
        };
        table.row([
            candidate.endpoint.clone(),
            candidate.pod.clone().unwrap_or_default(),
            candidate.node.clone().unwrap_or_default(),
            candidate.state.clone(),
            chosen,
        ]);
    }
    write!(out, "\n{table}")
}
