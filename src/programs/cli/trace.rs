//! `weft trace`: the way of a real probe through the switches.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use api::observe::{Hop, Trace};
use clap::Args;
use plan::explain::Query;
use vswitch::verdict::Reason;

use super::args::ViewArgs;
use super::table::Table;
use super::text::join;

/// Send a probe from a pod and show what each node does with it
///
/// The probe is a TCP connection that is closed at once, or one UDP datagram. Run this on the
/// pod's node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft trace --from default/client --to default/web --port 80
  weft trace --node n1 --from lab/n1-p1 --to 10.96.0.10 --port 53 --proto UDP

Exit codes: 0 the probe arrived, 1 it did not or the query is invalid, 2 usage error.")]
pub(super) struct TraceArgs {
    /// Source: NAMESPACE/POD or the address of a local pod
    #[arg(long, value_name = "POD")]
    from: String,
    /// Destination: an address, NAMESPACE/SERVICE, NAMESPACE/POD or a node name
    #[arg(long, value_name = "TARGET")]
    to: String,
    /// Destination port: a number, or a port name of the Service or pod
    #[arg(long, value_name = "PORT")]
    port: String,
    /// TCP or UDP [default: TCP, or the protocol of the named port]
    #[arg(long = "proto", value_name = "PROTOCOL")]
    protocol: Option<String>,
    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(arguments: &TraceArgs, out: &mut impl Write) -> Result<ExitCode> {
    let TraceArgs { from, to, port, protocol, view } = arguments;
    let query = Query {
        from: from.clone(),
        to: to.clone(),
        port: port.clone(),
        protocol: protocol.clone(),
        node: None,
    };
    let trace = view.target.admin()?.trace(&query)?;
    view.output.print(&trace, out, |out| show(&trace, out))?;
    Ok(if trace.success { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(trace: &Trace, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{} {} > {}\n", trace.protocol, trace.ends[0], trace.ends[1])?;
    let mut table = Table::new(["PACKET", "NODE", "STEP"]);
    for (packet, hops) in [("probe", &trace.request), ("reply", &trace.reply)] {
        for (node, hop) in hops {
            steps(hop)
                .into_iter()
                .for_each(|step| table.row([packet.to_owned(), node.clone(), step]));
        }
    }
    writeln!(out, "{table}")?;
    if let Some((_, hop)) = trace.request.last() {
        let reason =
            Reason::ALL.iter().find(|reason| Some(reason.as_str()) == hop.dropped.as_deref());
        reason.map_or(Ok(()), |reason| writeln!(out, "{}", reason.describe()))?;
        if let Some(node) = hop.to.as_deref().filter(|to| to.starts_with("node ")) {
            writeln!(
                out,
                "No report from {node}: the probe or the report was lost, or the node runs too many captures."
            )?;
        }
    }
    if !trace.silent_nodes.is_empty() {
        writeln!(out, "No report from: {}", join(&trace.silent_nodes))?;
    }
    if trace.request.iter().any(|(_, hop)| {
        hop.has_policy || hop.dropped.as_ref().is_some_and(|reason| reason.starts_with("policy"))
    }) {
        trace
            .policies
            .iter()
            .try_for_each(|(direction, reason)| writeln!(out, "Policy, {direction}: {reason}"))?;
    }
    writeln!(out, "Result: {}", trace.result)
}

/// Describes a hop as a list of steps.
pub(super) fn steps(hop: &Hop) -> Vec<String> {
    let mut steps = vec![format!("received from {}", hop.from)];
    if let (Some(before), Some(after)) = (hop.before, hop.after) {
        let changes = ["source", "destination"].into_iter().zip(before.into_iter().zip(after));
        let changes = changes.filter(|(_, (old, new))| old != new);
        steps.extend(
            changes.map(|(end, (old, new))| format!("translated the {end} {old} to {new}")),
        );
    }
    steps.extend((hop.has_policy && hop.dropped.is_none()).then(|| "allowed by policy".to_owned()));
    steps.push(match (hop.to.as_deref(), &hop.dropped) {
        (_, Some(reason)) => format!("dropped: {reason}"),
        (Some("the switch") | None, None) => "answered by the switch".to_owned(),
        (Some(to), None) if to.starts_with("node ") => format!("sent through the tunnel to {to}"),
        (Some(to), None) => format!("delivered to {to}"),
    });
    steps
}
