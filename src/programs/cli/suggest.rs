//! `weft policy suggest`: policies for the traffic in the flow log.

use std::io::Write;

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use flowlog::Query;
use flowlog::suggest::{Options, suggest};

use super::args::{OutputArgs, TargetArgs};
use super::flow_log::{fetch, seconds};

/// Print the least policies that allow the traffic in the flow log
///
/// Applies nothing. The comments at the top say what was left out, and what the observation may have missed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft policy suggest -n shop > policies.yaml
  sudo weft policy suggest --since 1h -o json | jq .notes")]
pub(super) struct SuggestArgs {
    /// Write policies for this namespace; repeatable [default: all except kube-* and weft-*]
    #[arg(long = "namespace", short = 'n', value_name = "NAMESPACE")]
    namespaces: Vec<String>,

    /// Use this much of the flow log
    #[arg(long, value_name = "DURATION", value_parser = seconds, default_value = "7d")]
    since: u32,

    /// Also allow ICMP and other protocols without ports, which opens all ports between those peers
    #[arg(long)]
    portless: bool,

    /// Continue if a node does not answer or the log has overflowed; the policies then deny that traffic
    #[arg(long)]
    partial: bool,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(arguments: &SuggestArgs, out: &mut impl Write) -> Result<()> {
    let (admin, mut query, mut options) =
        (arguments.target.admin()?, Query::default(), Options::default());
    (query.edges, query.since_s) = (true, arguments.since);
    query.archived = true;
    let report = fetch(&admin, &query, true)?;
    report.gaps().iter().for_each(|gap| eprintln!("weft: {}", conf::text::escape_line(gap)));
    ensure!(
        arguments.partial || report.missing.is_empty(),
        "the policies would cut off the pods of those nodes; --partial prints them anyway"
    );
    (options.namespaces, options.portless) = (arguments.namespaces.clone(), arguments.portless);
    options.existing =
        admin.policy_list()?.into_iter().map(|policy| (policy.namespace, policy.name)).collect();
    options.services = admin.workloads_of_services()?;
    let suggestion = suggest(&report, &admin.workloads()?, &options);
    ensure!(
        arguments.partial || !(suggestion.is_partial || report.more),
        "the policies would deny traffic that exceeds the flow log's limits; --partial prints them anyway, and their comments name it"
    );
    let yaml = suggestion.yaml().map_err(|why| anyhow!("cannot write the policies: {why}"))?;
    arguments.output.print(&suggestion, out, |out| write!(out, "{yaml}"))?;
    let hint = "see `weft flows --cluster --edges`";
    for namespace in &arguments.namespaces {
        let has_any =
            suggestion.policies.iter().any(|policy| policy["metadata"]["namespace"] == **namespace);
        ensure!(
            has_any,
            "the flow log has no traffic to allow in the namespace {namespace}; {hint}"
        );
    }
    ensure!(!suggestion.policies.is_empty(), "the flow log has no traffic to allow; {hint}");
    Ok(())
}
