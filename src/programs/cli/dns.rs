//! `weft dns`: DNS server status, test queries and the query log.

use std::io::{self, Write};
use std::path::Path;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use dns::report::{DnsAnswer, DnsRecord, DnsStatus};
use dns::stats::{LogLine, Part, QueryLine};
use jiff::tz::TimeZone;
use plan::policy::{Manifests, read_with_replicas};

use super::args::{OutputArgs, TargetArgs, ViewArgs};
use super::lines::{self, Lines};
use super::offline::{OfflineArgs, configuration, warn_of_refused};
use super::table::{Table, sanitize};
use super::text::join;

/// Inspect and query the node's DNS server
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft dns status
  sudo weft dns query web.default.svc.cluster.local
  sudo weft dns query _http._tcp.web.default.svc.cluster.local SRV -o json
  sudo weft dns query example.org --from default/client    query as that pod
  weft dns query web.default.svc.cluster.local --manifests manifests/    offline
  sudo weft dns log                   stream queries with their client pods")]
pub(super) struct DnsArgs {
    #[command(subcommand)]
    command: DnsCommand,
}

/// Subcommands of `weft dns`.
#[derive(Debug, Subcommand)]
pub(super) enum DnsCommand {
    /// Show record counts, upstream resolvers and response statistics
    #[command(after_help = "Example:\n  sudo weft dns status")]
    Status(ViewArgs),

    /// Resolve a name as a pod would
    ///
    /// With --manifests, the same resolver code answers from the manifests and no daemon is needed.
    /// Upstream resolvers are not queried then, so a CNAME that points outside the cluster is
    /// returned unresolved.
    #[command(after_help = "\
Examples:
  sudo weft dns query web.default.svc.cluster.local AAAA
  weft dns query web.default.svc.cluster.local --manifests manifests/ -o json
  weft dns query 7.0.96.10.in-addr.arpa PTR --manifests manifests/")]
    Query(DnsQueryArgs),

    /// Stream queries and their client pods; queries are not logged otherwise
    #[command(after_help = "\
Examples:
  sudo weft dns log
  sudo weft dns log --client default/web-0
  sudo weft dns log -o json | jq -r 'select(.rcode == \"NXDOMAIN\") | .name'")]
    Log(DnsLogArgs),
}

/// `weft dns query`.
#[derive(Debug, Args)]
pub(super) struct DnsQueryArgs {
    /// Fully qualified name; search domains are not applied
    name: String,

    /// Record type
    #[arg(default_value = "A")]
    kind: String,

    /// Client pod, as NAMESPACE/NAME or an address
    #[arg(long, value_name = "POD")]
    from: Option<String>,

    #[command(flatten)]
    offline: OfflineArgs,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// `weft dns log`.
#[derive(Debug, Args)]
pub(super) struct DnsLogArgs {
    /// Show only queries from this pod (NAMESPACE/NAME) or address
    #[arg(long, value_name = "WHO")]
    client: Option<String>,

    /// Exit after N queries
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(arguments: &DnsArgs, out: &mut impl Write) -> Result<()> {
    match &arguments.command {
        DnsCommand::Status(view) => {
            let status = view.target.admin()?.dns()?;
            let status =
                status.context("DNS is disabled on this node: enabled = false under [dns]")?;
            view.output.print(&status, out, |out| show_status(&status, out))
        }
        DnsCommand::Query(query) => {
            let answer = match &query.offline.manifests {
                Some(manifests) => query_manifests(manifests, query)?,
                None => {
                    let admin = query.target.admin()?;
                    admin.dns_query(&query.name, &query.kind, query.from.as_deref())?
                }
            };
            query.output.print(&answer, out, |out| show_answer(&answer, out))
        }
        DnsCommand::Log(log) => show_log(log, out),
    }
}

fn query_manifests(manifests: &Path, query: &DnsQueryArgs) -> Result<DnsAnswer> {
    let config = configuration(query.offline.config.as_deref())?;
    let Manifests { state, listing, stand_ins } =
        read_with_replicas(manifests, &config).map_err(anyhow::Error::msg)?;
    warn_of_refused(&listing, manifests);
    let question = (query.name.as_str(), query.kind.as_str());
    let answer = dns::answer_alone(&config, &state, question, query.from.as_deref())
        .map_err(anyhow::Error::msg)?;
    let pods = stand_ins.iter().filter_map(|id| state.pod(&id.namespace, &id.name));
    let mut placeholders = pods.flat_map(|pod| &pod.addresses).map(ToString::to_string);
    if placeholders.any(|address| answer.answer.iter().any(|record| record.data == address)) {
        eprintln!("weft: the answer has placeholders for pods without an address in the manifests");
    }
    if answer.part == Part::Forward {
        eprintln!("weft: not a cluster name: a node would forward the query to upstream resolvers");
    }
    Ok(answer)
}

fn show_log(arguments: &DnsLogArgs, out: &mut impl Write) -> Result<()> {
    let zone = TimeZone::system();
    let admin = arguments.target.admin()?;
    let mut lines = Lines::new(&arguments.output, arguments.count, out);
    let ended = admin.dns_log(arguments.client.as_deref(), lines::begun, |line| {
        lines.write(&line, || log_text(&line, &zone))
    });
    lines.finish(ended)
}

/// Formats a log line: time, client, query, result and latency.
fn log_text(line: &LogLine, zone: &TimeZone) -> String {
    let line = match line {
        LogLine::Query(line) => line,
        LogLine::Missed { missed } => return format!("{missed} queries were missed"),
    };
    let time = line.time.to_zoned(zone.clone()).strftime("%H:%M:%S%.3f").to_string();
    let client = match &line.pod {
        Some(pod) => format!("{pod} ({})", line.client),
        None => line.client.to_string(),
    };
    let QueryLine { name, kind, rcode, answers, took_us, .. } = line;
    sanitize(&format!("{time} {client} {name} {kind}: {rcode}, {answers} answers, {took_us} us"))
}

fn show_status(status: &DnsStatus, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "domain     {}", status.domain)?;
    writeln!(out, "addresses  {}", join(&status.addresses))?;
    let records = match status.synced {
        true => format!("{} services, {} pods", status.services, status.pods),
        false => "not synced yet: queries for cluster names return SERVFAIL".to_owned(),
    };
    writeln!(out, "records    {records}")?;
    writeln!(out, "cached     {} upstream responses", status.cached)?;
    if let Some((_, count)) = status.totals.iter().find(|(name, _)| name == "overload") {
        writeln!(out, "overload   {count} requests dropped or rejected at a limit")?;
    }
    if !status.upstreams.is_empty() {
        writeln!(out)?;
        let mut table = Table::new(["FOR", "SERVER", "STATE"]);
        for server in &status.upstreams {
            let state = match (server.looping, server.healthy) {
                (true, _) => "forwarding loop, not used",
                (false, true) => "healthy",
                (false, false) => "not responding",
            };
            table.row([server.zone.clone(), server.address.to_string(), state.to_owned()]);
        }
        write!(out, "{table}")?;
    }
    if !status.responses.is_empty() {
        writeln!(out)?;
        let mut table = Table::new(["ZONE", "OF", "CODE", "RESPONSES"]).right([3]);
        for line in &status.responses {
            table.row([
                line.zone.clone(),
                line.part.clone(),
                line.rcode.clone(),
                line.count.to_string(),
            ]);
        }
        write!(out, "{table}")?;
    }
    Ok(())
}

fn show_answer(answer: &DnsAnswer, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}", answer.rcode)?;
    for (section, records) in [
        ("answer", &answer.answer),
        ("authority", &answer.authority),
        ("additional", &answer.additional),
    ] {
        if records.is_empty() {
            continue;
        }
        writeln!(out, "\n{section}:")?;
        for DnsRecord { name, ttl, kind, data } in records {
            writeln!(out, "  {name} {ttl} {kind} {data}")?;
        }
    }
    Ok(())
}
