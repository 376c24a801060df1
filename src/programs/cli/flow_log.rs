//! `weft flows --since`: the recorded connections and their edges.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;

use admin_client::Admin;
use anyhow::{Result, ensure};
use api::services::ServiceStatus;
use clap::Args;
use flowlog::directory::{Backend, ServiceEntry};
use flowlog::{Connection, Edge, EdgeTotal, Kind, Party, Query, Report, Verdict};
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

use super::args::OutputArgs;
use super::table::Table;
use super::text::bytes;

#[derive(Debug, Args)]
#[command(next_help_heading = "Flow log")]
pub(super) struct LogArgs {
    /// Show this much of the flow log, such as 90s, 15m, 1h or 7d [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    since: Option<u32>,

    /// Query all nodes
    #[arg(long)]
    cluster: bool,

    /// Sum the connections by client, server, port and verdict. These sums are kept for a week
    #[arg(long)]
    edges: bool,

    /// Show only flows from or to this namespace
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    namespace: Option<String>,

    /// Show only flows to this workload, pod, node, address, CIDR or domain name, such as '*.example.org'
    #[arg(long, value_name = "NAME")]
    server: Option<String>,

    /// Show only flows to this port of the server
    #[arg(long)]
    port: Option<u16>,

    /// Show only flows with this verdict
    #[arg(long, value_parser = Verdict::ALL.map(Verdict::as_str))]
    verdict: Option<String>,

    /// Print one JSON object per line
    #[arg(long, conflicts_with = "output")]
    json_lines: bool,
}

pub(super) fn seconds(text: &str) -> Result<u32, &'static str> {
    let duration =
        text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    let seconds = duration.ok().and_then(|duration| u32::try_from(duration.as_secs()).ok());
    seconds.filter(|seconds| *seconds > 0).ok_or("expected a duration such as 90s, 15m, 1h or 7d")
}

/// Fails unless at least one node has a log.
pub(super) fn fetch(admin: &Admin, query: &Query, of_cluster: bool) -> Result<Report> {
    let report = admin.flow_log(query, of_cluster)?;
    let why = report
        .gaps()
        .into_iter()
        .next()
        .unwrap_or_else(|| "this node has not joined a network".to_owned());
    ensure!(!report.nodes.is_empty(), "there is no flow log to read: {why}");
    Ok(report)
}

impl LogArgs {
    pub(super) fn run(
        &self,
        admin: &Admin,
        mut query: Query,
        output: &OutputArgs,
        out: &mut impl Write,
    ) -> Result<()> {
        query.since_s = self.since.unwrap_or(query.since_s);
        query.verdict = Verdict::ALL
            .into_iter()
            .find(|verdict| self.verdict.as_deref() == Some(verdict.as_str()));
        (query.edges, query.port) = (self.edges, self.port);
        (query.namespace, query.server) = (self.namespace.clone(), self.server.clone());
        if query.server.is_some() || query.service.is_some() {
            name_service(&mut query, &admin.services()?);
        }
        if let Some(wanted) = &query.service {
            query.headless = headless_backends(wanted, admin.workloads_of_services()?);
        }
        let report = fetch(admin, &query, self.cluster)?;
        if self.json_lines {
            for line in report
                .edges
                .iter()
                .map(serde_json::to_string)
                .chain(report.connections.iter().map(serde_json::to_string))
            {
                writeln!(out, "{}", line?)?;
            }
        } else {
            let table = || {
                if self.edges {
                    edges_table(&report.edges)
                } else {
                    connections_table(&report.connections)
                }
            };
            output.print(&report, out, |out| write!(out, "{}", table()))?;
        }
        report.gaps().iter().for_each(|gap| eprintln!("weft: {}", conf::text::escape_line(gap)));
        let names_an_end = query.client.is_some() || query.server.is_some();
        if self.edges && names_an_end && report.edges.is_empty() {
            eprintln!(
                "weft: edges name workloads and domains; omit --edges to find a pod or an address"
            );
        }
        if report.more && query.max < Query::RECORDS_MAX {
            eprintln!("weft: raise --max to see more");
        }
        Ok(())
    }
}

/// Replaces a cluster IP and a Service's port number with the names that the records have.
fn name_service(query: &mut Query, services: &[ServiceStatus]) {
    let address = query.server.as_ref().and_then(|server| server.parse().ok());
    for ServiceStatus { namespace, name, cluster_ips, ports, .. } in services {
        if address.is_some_and(|address| cluster_ips.contains(&address)) && query.service.is_none()
        {
            (query.server, query.service) = (None, Some(format!("{namespace}/{name}")));
        }
        if let Some((service, number)) =
            query.service.as_ref().and_then(|text| text.split_once(':'))
            && service.split_once('/').unwrap_or((namespace, service)) == (namespace, name)
            && let Some(port) = ports.iter().find(|port| number.parse() == Ok(port.port))
            && !port.name.is_empty()
        {
            query.service = Some(format!("{service}:{}", port.name));
        }
    }
}

/// Returns the backends of the headless Services that `[NAMESPACE/]NAME[:PORT]` means.
fn headless_backends(wanted: &str, mut entries: Vec<ServiceEntry>) -> Vec<Backend> {
    let (name, port) =
        wanted.split_once(':').map_or((wanted, None), |(name, port)| (name, Some(port)));
    entries.retain(|entry| {
        let has_name = entry.service == name || entry.service.split('/').nth(1) == Some(name);
        entry.is_headless && has_name && port.is_none_or(|port| port == entry.port_name)
    });
    entries.into_iter().flat_map(|entry| entry.backends).collect()
}

fn connections_table(connections: &[Connection]) -> Table {
    let mut table = Table::new([
        "START", "CLIENT", "SERVER", "SERVICE", "PORT", "VERDICT", "SENT", "RECEIVED", "RULE",
    ])
    .right([6, 7]);
    let name = |party: &Party, pod: &Option<Arc<str>>, address: &SocketAddr| match pod {
        Some(pod) => format!("{}/{pod}", party.namespace),
        None if party.kind == Kind::Internet => address.ip().to_string(),
        None => party.to_string(),
    };
    for Connection {
        first, path, source, destination, answered, bytes_sent, bytes_received, ..
    } in connections
    {
        let edge = &path.edge;
        let ends = [
            local_time(*first),
            name(&edge.client, &path.client_pod, source),
            name(&edge.server, &path.server_pod, destination),
        ];
        table.row(
            [
                ends,
                outcome(edge, *answered),
                [bytes(*bytes_sent), bytes(*bytes_received), edge.rule_text()],
            ]
            .concat(),
        );
    }
    table
}

fn edges_table(edges: &[EdgeTotal]) -> Table {
    let mut table = Table::new([
        "CLIENT", "SERVER", "SERVICE", "PORT", "VERDICT", "CONNS", "SENT", "RECEIVED", "LAST",
        "RULE",
    ])
    .right([5, 6, 7]);
    for EdgeTotal { edge, answered, counts, last, .. } in edges {
        let ends = [edge.client.to_string(), edge.server.to_string()];
        let traffic = [
            counts.connections.to_string(),
            bytes(counts.bytes_sent),
            bytes(counts.bytes_received),
            local_time(*last),
            edge.rule_text(),
        ];
        table.row(ends.into_iter().chain(outcome(edge, *answered)).chain(traffic));
    }
    table
}

/// Returns the cells for the Service, the port and the verdict.
fn outcome(edge: &Edge, answered: bool) -> [String; 3] {
    let verdict = match edge.verdict.as_str() {
        _ if edge.server.kind == Kind::Service => "no endpoint".to_owned(),
        verdict if answered || edge.verdict == Verdict::Denied => verdict.to_owned(),
        verdict => format!("{verdict}, unanswered"),
    };
    [edge.service.as_deref().unwrap_or_default().to_owned(), edge.port_text(), verdict]
}

fn local_time(time: Timestamp) -> String {
    time.to_zoned(TimeZone::system()).strftime("%b %d %T").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_needs_a_unit_and_a_positive_length() {
        assert_eq!(["90s", "15m", "1h30m", "7d"].map(seconds), [90, 900, 5400, 604_800].map(Ok));
        assert!(["", "10", "0s", "-1h", "1mo", "99999d"].iter().all(|text| seconds(text).is_err()));
    }
}
