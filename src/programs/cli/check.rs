//! `weft check`: a test of the running cluster.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::ToSocketAddrs as _;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use api::check::{CheckRequest, Finding, Outcome, Test};
use axum::http::uri::Authority;
use clap::Args;

use super::args::{OutputArgs, TargetArgs};

/// The results with the same cause that are printed. JSON has all.
const PLACES_SHOWN: usize = 4;

/// Test the running cluster with temporary pods
///
/// Tests pod to pod between nodes, full-size packets, a Service, DNS, a NodePort, egress and a policy,
/// and gives a fix for each failure. It needs no image and leaves nothing behind. It takes a few seconds,
/// or up to two minutes if something fails.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft check
  sudo weft check --on worker1,worker2 --egress example.org:443

Exit codes: 0 nothing failed, 1 failure, 2 usage error.")]
pub(super) struct CheckArgs {
    /// Test only these nodes [default: all, or a sample of 64]
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    on: Vec<String>,

    /// External TCP server to connect to [default: port 53 of each node's default gateway]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    egress: Option<String>,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    let authority = text.parse::<Authority>().ok();
    let is_complete = authority.is_some_and(|it| !it.host().is_empty() && it.port_u16() > Some(0));
    is_complete.then(|| text.to_owned()).ok_or("expected HOST:PORT, such as example.org:443")
}

pub(super) fn run(arguments: &CheckArgs, out: &mut impl Write) -> Result<ExitCode> {
    let egress = arguments.egress.as_ref().map(|server| {
        server.to_socket_addrs().with_context(|| format!("cannot resolve --egress {server}"))
    });
    let egress = egress.transpose()?.and_then(Iterator::min);
    let findings =
        arguments.target.admin()?.check(&CheckRequest { nodes: arguments.on.clone(), egress })?;
    let has_failed = findings.iter().any(|finding| finding.outcome == Outcome::Failed);
    arguments.output.print(&findings, out, |out| {
        findings
            .chunk_by(|one, next| one.test == next.test)
            .try_for_each(|of_test| print_test(of_test, out))?;
        let has_skipped = findings.iter().any(|finding| finding.outcome == Outcome::Skipped);
        let result = match (has_failed, has_skipped) {
            (true, _) => "failed",
            (false, true) => "passed, but some tests were skipped",
            (false, false) => "passed",
        };
        writeln!(out, "\nThe check {result}.")
    })?;
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn print_test(findings: &[Finding], out: &mut impl Write) -> io::Result<()> {
    let counts = [Outcome::Failed, Outcome::Passed, Outcome::Skipped]
        .map(|outcome| findings.iter().filter(|finding| finding.outcome == outcome).count());
    let mark =
        counts.iter().zip(['✗', '✓']).find(|(count, _)| **count > 0).map_or('-', |(_, mark)| mark);
    let summary =
        counts.iter().zip(["failed", "passed", "skipped"]).filter(|(count, _)| **count > 0);
    let summary = Vec::from_iter(summary.map(|(count, word)| format!("{count} {word}"))).join(", ");
    writeln!(out, "{mark} {:<19}{summary}", title(findings[0].test))?;
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for Finding { node, target, outcome, detail, fix, .. } in
        findings.iter().filter(|finding| !finding.detail.is_empty())
    {
        let place = if target.is_empty() { node.clone() } else { format!("{node} to {target}") };
        causes.entry((outcome, fix, detail)).or_default().push(place);
    }
    for ((outcome, fix, detail), mut places) in causes {
        if let more @ 1.. = places.len().saturating_sub(PLACES_SHOWN) {
            places.splice(PLACES_SHOWN.., [format!("and {more} more")]);
        }
        let label = match outcome {
            Outcome::Failed => "failed",
            Outcome::Skipped => "skipped",
            Outcome::Passed | Outcome::Note => "note",
        };
        writeln!(out, "    {label:<9}{}: {detail}", places.join(", "))?;
        fix.iter().try_for_each(|fix| writeln!(out, "    fix      {fix}"))?;
    }
    Ok(())
}

fn title(test: Test) -> &'static str {
    match test {
        Test::Node => "nodes",
        Test::Pod => "pod to pod",
        Test::FullSize => "full-size packets",
        Test::Service => "Service",
        Test::Dns => "DNS",
        Test::NodePort => "NodePort",
        Test::Egress => "egress",
        Test::Policy => "policy",
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_egress_server_needs_a_host_and_a_port() {
        let is_valid = |text| host_and_port(text).is_ok();
        assert!(["a.example:443", "192.0.2.1:53", "[2001:db8::1]:80"].into_iter().all(is_valid));
        assert!(
            !["192.0.2.1", ":80", "a:0", "2001:db8::1", "https://a:1"].into_iter().any(is_valid)
        );
    }
}
