//! The demo's result, as JSON and as tables.

use std::io::{self, Write};

use api::NodeStatus;
use api::fast_path::FastPathStatus;
use serde::Serialize;

use super::ingress::Routed;
use super::measure::{Account, Pair, Seen, Speed};
use super::policy::Denied;
use super::service::ServiceShown;
use crate::nodes::nodes_table;
use crate::table::Table;

/// Maximum number of rows and columns of a ping matrix. Larger ones are summarized.
const MATRIX_MAX: usize = 12;

/// All results of a demo run.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// Whether no check failed.
    pub(super) passed: bool,
    /// Failed checks.
    pub(super) failures: Vec<String>,
    /// Steps that could not run on this machine, each with the reason.
    pub(super) skipped: Vec<String>,
    /// Total run time.
    pub(super) elapsed_ms: u64,
    /// Version of this program.
    pub(super) version: &'static str,
    /// The nodes, as the first node sees them.
    pub(super) nodes: Vec<NodeStatus>,
    /// Pods, then nodes.
    #[serde(skip)]
    pub(super) names: Vec<String>,
    /// Every ordered pair, IPv4.
    pub(super) pings_v4: Vec<Pair>,
    /// Every ordered pair, IPv6.
    pub(super) pings_v6: Vec<Pair>,
    /// Source addresses seen inside the cluster.
    pub(super) seen: Vec<Seen>,
    /// Source addresses seen by an external host.
    pub(super) seen_by_world: Vec<Seen>,
    /// The result of the Service step.
    pub(super) service: Option<ServiceShown>,
    /// TCP throughput.
    pub(super) speeds: Vec<Speed>,
    /// The result of the Ingress step.
    pub(super) ingress: Vec<Routed>,
    /// The result of the NetworkPolicy step.
    pub(super) denied: Option<Denied>,
    /// The first node's data path.
    pub(super) fast_path: Option<FastPathStatus>,
    /// The result of the node failure steps.
    pub(super) failure: Option<NodeFailure>,
    /// Each node's packet counters.
    pub(super) accounts: Vec<Account>,
}

/// Timings of a node's failure and recovery.
#[derive(Debug, Clone, Serialize)]
pub(super) struct NodeFailure {
    /// The node.
    pub(super) node: String,
    /// Time from the failure until every other node had removed it.
    pub(super) gone_after_ms: u64,
    /// Time from the restart until its pods reached each other. Absent with one pod per node.
    pub(super) local_after_ms: Option<u64>,
    /// Time from the restart until every node listed it again.
    pub(super) back_after_ms: u64,
    /// Whether it kept its subnet lease.
    pub(super) same_lease: bool,
}

impl Report {
    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        if !self.nodes.is_empty() {
            writeln!(
                out,
                "\nNODES\n{}",
                nodes_table(&self.nodes, &Default::default(), &Default::default())
            )?;
        }
        for (title, pairs) in [("IPv4", &self.pings_v4), ("IPv6", &self.pings_v6)] {
            if !pairs.is_empty() {
                self.print_pings(title, pairs, out)?;
            }
        }
        if !self.seen.is_empty() {
            let rewritten = self.seen.iter().filter(|seen| seen.rewritten).count();
            writeln!(
                out,
                "SOURCE ADDRESSES\n{} TCP connections between all pairs, {rewritten} with SNAT.",
                self.seen.len()
            )?;
            for seen in &self.seen_by_world {
                writeln!(
                    out,
                    "Outside the cluster, {} ({}) is masqueraded to {}.",
                    seen.source, seen.own, seen.seen
                )?;
            }
            writeln!(out)?;
        }
        if !self.speeds.is_empty() {
            let heading = ["TCP THROUGHPUT", "FROM", "TO", "ADDRESS", "GBIT/S"];
            let mut table = Table::new(heading).right([4]);
            for speed in &self.speeds {
                table.row([
                    speed.path.to_owned(),
                    speed.source.clone(),
                    speed.target.clone(),
                    speed.address.to_string(),
                    format!("{:.2}", speed.bits_per_s / 1e9),
                ]);
            }
            writeln!(out, "{table}")?;
        }
        if let Some(service) = &self.service {
            print_service(service, out)?;
        }
        if !self.ingress.is_empty() {
            let mut table = Table::new(["REQUEST", "ROUTED BY", "ANSWERED BY"]);
            self.ingress.iter().for_each(|request| {
                table.row([request.url.clone(), request.kind.to_owned(), request.pod.clone()]);
            });
            writeln!(out, "{table}")?;
        }
        if let Some(denied) = &self.denied {
            writeln!(
                out,
                "POLICY\n{} connected to {}, which a policy isolates. The node logged:\n  {}\n",
                denied.source, denied.target, denied.told
            )?;
        }
        if let Some(failure) = &self.failure {
            print_failure(failure, out)?;
        }
        if !self.accounts.is_empty() {
            print_accounts(&self.accounts, out)?;
        }
        for failure in &self.failures {
            writeln!(out, "FAILED: {failure}")?;
        }
        for step in &self.skipped {
            writeln!(out, "SKIPPED: {step}")?;
        }
        let verdict = if self.passed { "passed" } else { "failed" };
        write!(out, "Demo {verdict} in {:.1} s", seconds(self.elapsed_ms))?;
        match self.skipped.len() {
            0 => writeln!(out, "."),
            1 => writeln!(out, "; 1 step was skipped."),
            count => writeln!(out, "; {count} steps were skipped."),
        }
    }

    fn print_pings(&self, title: &str, pairs: &[Pair], out: &mut impl Write) -> io::Result<()> {
        let lost = pairs.iter().map(|pair| u64::from(pair.ping.lost())).sum::<u64>();
        let sent = pairs.iter().map(|pair| u64::from(pair.ping.sent)).sum::<u64>();
        writeln!(
            out,
            "PING {title}: mean round trip in ms, from row to column; {lost} of {sent} lost, {} pairs",
            pairs.len()
        )?;
        if self.names.len() > MATRIX_MAX {
            let times = || pairs.iter().filter(|pair| pair.ping.received > 0);
            let min = times().map(|pair| pair.ping.rtt_us_min).min().unwrap_or(0);
            let max = times().map(|pair| pair.ping.rtt_us_max).max().unwrap_or(0);
            writeln!(out, "from {} to {} ms; use `-o json` to list every pair", ms(min), ms(max))?;
            for pair in pairs.iter().filter(|pair| !pair.ping.is_ok()) {
                let why = pair.ping.error.as_deref().unwrap_or_default();
                writeln!(out, "{} to {}: {} {why}", pair.source, pair.target, cell(pair))?;
            }
            return writeln!(out);
        }
        let mut heading = vec![String::new()];
        heading.extend(self.names.iter().cloned());
        heading[0] = "FROM".to_owned();
        let mut table = Table::wide(heading).right(1..=self.names.len());
        for source in &self.names {
            let mut row = vec![source.clone()];
            for target in &self.names {
                let pair =
                    pairs.iter().find(|pair| pair.source == *source && pair.target == *target);
                row.push(pair.map(cell).unwrap_or_default());
            }
            table.row(row);
        }
        writeln!(out, "{table}")
    }
}

fn print_service(service: &ServiceShown, out: &mut impl Write) -> io::Result<()> {
    let ServiceShown { name, address, port, client, served, rewritten } = service;
    writeln!(out, "SERVICE\n{client} resolved {name} to {address}")?;
    let count: usize = served.values().sum();
    let served: Vec<String> =
        served.iter().map(|(pod, count)| format!("{count} to {pod}")).collect();
    writeln!(
        out,
        "{count} connections to {address}:{port}: {}; {rewritten} with SNAT.\n",
        served.join(", ")
    )
}

fn print_failure(failure: &NodeFailure, out: &mut impl Write) -> io::Result<()> {
    let node = &failure.node;
    writeln!(out, "NODE FAILURE\n{node}: daemon killed, link disconnected")?;
    let mut table = Table::new(["", "AFTER"]).right([1]);
    let mut row =
        |text: &str, ms: u64| table.row([text.to_owned(), format!("{:.2} s", seconds(ms))]);
    row("removed by every other node", failure.gone_after_ms);
    if let Some(ms) = failure.local_after_ms {
        row("restarted: its pods reach each other", ms);
    }
    row("restarted: listed by every node", failure.back_after_ms);
    write!(out, "{table}")?;
    let lease =
        if failure.same_lease { "the same subnet lease" } else { "a DIFFERENT subnet lease" };
    writeln!(out, "rejoined with {lease}\n")
}

fn print_accounts(accounts: &[Account], out: &mut impl Write) -> io::Result<()> {
    let heading = [
        "PACKETS",
        "RECEIVED",
        "+ORIGINATED",
        "=DELIVERED",
        "+ANSWERED",
        "+DROPPED",
        "+QUEUED",
        "REASONS",
    ];
    let mut table = Table::new(heading).right(1..7);
    for Account { node, counters } in accounts {
        let reasons = counters.dropped.iter().map(|(reason, count)| format!("{reason} {count}"));
        table.row([
            node.clone(),
            counters.received.to_string(),
            counters.originated.to_string(),
            counters.delivered.to_string(),
            counters.answered.to_string(),
            counters.dropped.values().sum::<u64>().to_string(),
            counters.queued.to_string(),
            reasons.collect::<Vec<_>>().join(", "),
        ]);
    }
    writeln!(out, "{table}")
}

/// The mean round-trip time, or the number of lost pings.
fn cell(pair: &Pair) -> String {
    if pair.ping.is_ok() {
        return ms(pair.ping.rtt_us_mean);
    }
    format!("LOST {}/{}", pair.ping.lost(), pair.ping.sent)
}

fn ms(us: u64) -> String {
    format!("{}.{:02}", us / 1000, us % 1000 / 10)
}

fn seconds(ms: u64) -> f64 {
    std::time::Duration::from_millis(ms).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use lab::probe::PingReport;

    use super::*;

    #[test]
    fn a_matrix_shows_times_and_losses() {
        let pair = |source: &str, target: &str, received| Pair {
            source: source.to_owned(),
            target: target.to_owned(),
            address: [10, 244, 1, 2].into(),
            ping: PingReport {
                sent: 5,
                received,
                rtt_us_min: 100,
                rtt_us_mean: 1234,
                rtt_us_max: 2000,
                gap_max: 0,
                error: None,
            },
        };
        let report = Report {
            names: vec!["a".to_owned(), "b".to_owned()],
            pings_v4: vec![pair("a", "b", 5), pair("b", "a", 3)],
            failures: vec!["ping".to_owned()],
            skipped: vec!["egress".to_owned()],
            ..Report::default()
        };
        let mut text = Vec::new();
        report.print(&mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains("2 of 10 lost, 2 pairs"), "{text}");
        assert!(text.contains("\na            -  1.23\nb     LOST 2/5     -\n"), "{text}");
        assert!(
            text.ends_with(
                "FAILED: ping\nSKIPPED: egress\nDemo failed in 0.0 s; 1 step was skipped.\n"
            ),
            "{text}"
        );
    }
}
