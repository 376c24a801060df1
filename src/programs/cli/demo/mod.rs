//! `weft demo`: a temporary cluster on this machine, with connectivity and failure checks.

mod encryption;
mod ingress;
mod measure;
mod policy;
mod progress;
mod report;
mod service;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use ::lab::{Family, Interrupt, Lab, LabConfig, Labs, Plan, sandbox};
use anyhow::{Context, Result};
use api::ProblemTopic;
use clap::Args;
use measure::Endpoint;
use progress::{Outcome, Progress};
use report::{NodeFailure, Report};

use super::args::OutputArgs;
use super::{lab, signals};

/// Deadline for every state that the demo waits for. It only detects a hang: the demo reports how
/// long each step takes, but does not fail because a machine is slow.
const DEADLINE: Duration = Duration::from_secs(120);

/// Name of the lab that `--keep` leaves running, and prefix of temporary labs.
const LAB_NAME: &str = "demo";

/// Create a temporary cluster on this machine, test it, and remove it
///
/// Each node is a network namespace that runs weftd, and the CNI plugin attaches the pods. Run it as
/// root, or as an ordinary user if the machine permits user namespaces. The demo changes nothing
/// outside its namespaces and cleans up after itself, even after Ctrl-C.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft demo
  weft demo --nodes 5 --pods 4
  weft demo -o json > report.json     write the results as JSON
  weft demo --keep                    keep the cluster for `weft lab --lab demo ...`")]
pub(super) struct DemoArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=50))]
    nodes: u8,

    /// Number of pods on each node
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=50))]
    pods: u8,

    /// Leave the cluster running as the lab `demo`
    #[arg(long)]
    keep: bool,

    /// Short for `-o json`
    #[arg(long, conflicts_with = "output")]
    json: bool,

    #[command(flatten)]
    output: OutputArgs,
}

impl DemoArgs {
    fn is_json(&self) -> bool {
        self.json || self.output.is_json()
    }
}

pub(super) fn run(arguments: &DemoArgs) -> Result<ExitCode> {
    let start = Instant::now();
    let labs = Labs::of_user();
    let interrupt = Interrupt::default();
    let is_json = arguments.is_json();
    let mut progress = Progress::new(is_json);
    let mut report = Report { version: env!("CARGO_PKG_VERSION"), ..Report::default() };

    // Private namespaces disappear with this process, even if it is killed.
    if !arguments.keep {
        sandbox::enter_own()?;
        signals::install(&interrupt)?;
        remove_abandoned(&labs)?;
    }
    progress.title(&format!(
        "{} nodes with {} pods each, on this machine",
        arguments.nodes, arguments.pods
    ));
    let done = run_steps(arguments, &labs, &interrupt, &mut progress, &mut report);
    if let Err(error) = &done
        && progress.failures().is_empty()
    {
        progress.note(format!("{error:#}"));
    }
    report.failures = progress.failures().to_vec();
    report.skipped = progress.skipped().to_vec();
    report.passed = report.failures.is_empty();
    report.elapsed_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
    let kept = arguments.keep && done.is_ok();
    let written = write(&report, is_json, kept);
    // A closed output pipe must not turn a failed demo into a success.
    if report.passed { written.map(|()| ExitCode::SUCCESS) } else { Ok(ExitCode::FAILURE) }
}

fn write(report: &Report, is_json: bool, kept: bool) -> Result<()> {
    let mut out = io::stdout();
    if is_json {
        serde_json::to_writer_pretty(&mut out, report)?;
        writeln!(out)?;
    } else {
        report.print(&mut out)?;
        if kept {
            writeln!(out, "\nShow the cluster: `weft lab show --lab {LAB_NAME}`")?;
            writeln!(out, "Remove it:        `weft lab down --lab {LAB_NAME}`")?;
        }
    }
    Ok(out.flush()?)
}

fn run_steps(
    arguments: &DemoArgs,
    labs: &Labs,
    interrupt: &Interrupt,
    progress: &mut Progress,
    report: &mut Report,
) -> Result<()> {
    let mut lab = build(arguments, labs, interrupt, progress)?;
    let shown = show(&mut lab, interrupt, progress, report);
    if arguments.keep && shown.is_ok() {
        return lab.finish_up();
    }
    let removed = progress.step("cluster removed", |_| lab.down());
    shown.and(removed)
}

fn build(
    arguments: &DemoArgs,
    labs: &Labs,
    interrupt: &Interrupt,
    progress: &mut Progress,
) -> Result<Lab> {
    let name = match arguments.keep {
        true => LAB_NAME.to_owned(),
        false => format!("{LAB_NAME}-{}", std::process::id()),
    };
    let config = LabConfig {
        nodes: arguments.nodes,
        pods_per_node: arguments.pods,
        keep: arguments.keep,
        ..LabConfig::new(name)
    };
    let mut lab = progress.step("underlay network created", |_| match arguments.keep {
        true => lab::make_kept(labs, config, interrupt),
        false => Lab::create(labs, config, interrupt.clone(), None),
    })?;
    progress.step("daemons started, leases claimed", |outcome| {
        let names = lab.add_nodes(arguments.nodes)?;
        outcome.detail = names.join(" ");
        Ok(())
    })?;
    progress.step("nodes discovered through gossip", |_| {
        lab.wait_for_map(&node_names(&lab), DEADLINE)
    })?;
    progress.step("pods attached by the CNI plugin", |outcome| {
        let nodes: Vec<String> = lab.nodes().iter().map(|node| node.name.clone()).collect();
        for node in &nodes {
            for _ in 0..arguments.pods {
                lab.add_pod(node)?;
            }
        }
        outcome.detail = format!("{} pods", lab.state().pods().count());
        Ok(())
    })?;
    Ok(lab)
}

fn show(
    lab: &mut Lab,
    interrupt: &Interrupt,
    progress: &mut Progress,
    report: &mut Report,
) -> Result<()> {
    let first = lab.nodes().first().context("the lab has no nodes")?.name.clone();
    report.nodes = lab.admin(&first)?.nodes()?;
    let endpoints = measure::endpoints(lab)?;
    report.names = endpoints.iter().map(|endpoint| endpoint.name.clone()).collect();
    let families = measure::families(&endpoints);
    if !families.contains(&Family::V6) {
        progress.step("IPv6 checks", |outcome| {
            outcome.skipped = Some("the pods have no IPv6 addresses".to_owned());
            Ok(())
        })?;
    }
    for family in &families {
        progress.step(&format!("ping between all pairs, {}", name_of(*family)), |outcome| {
            measure::wait_for_tunnels(&endpoints, *family, interrupt)?;
            let pairs = measure::ping_all(&endpoints, *family, interrupt)?;
            outcome.detail = format!("{} pairs, none lost", pairs.len());
            for pair in pairs.iter().filter(|pair| !pair.ping.is_ok()) {
                let why = pair.ping.error.clone().unwrap_or_default();
                let lost = pair.ping.lost();
                outcome.failures.push(format!(
                    "{} to {} ({}): {lost} of {} lost {why}",
                    pair.source, pair.target, pair.address, pair.ping.sent
                ));
            }
            match family {
                Family::V4 => report.pings_v4 = pairs,
                Family::V6 => report.pings_v6 = pairs,
            }
            Ok(())
        })?;
    }
    progress.step("source addresses are preserved", |outcome| {
        for family in &families {
            report.seen.extend(measure::see_all(&endpoints, *family, interrupt)?);
        }
        *outcome = Outcome::new(format!("{} TCP connections, no NAT", report.seen.len()));
        for seen in report.seen.iter().filter(|seen| seen.rewritten) {
            outcome.failures.push(format!(
                "{} connected to {} from {}, but the server saw {}",
                seen.source, seen.target, seen.own, seen.seen
            ));
        }
        Ok(())
    })?;
    progress.step("pods reach an external host", |outcome| {
        reach_external_host(lab, &endpoints, &families, outcome, report)
    })?;
    for family in &families {
        progress.step(&format!("TCP throughput, {}", name_of(*family)), |outcome| {
            interrupt.check()?;
            let speeds = measure::speeds(&endpoints, *family)?;
            let text = speeds
                .iter()
                .map(|speed| format!("{} {:.2} Gbit/s", speed.path, speed.bits_per_s / 1e9));
            outcome.detail = text.collect::<Vec<_>>().join(", ");
            outcome.require(speeds.iter().all(|speed| speed.bytes > 0), || {
                "no data was received".to_owned()
            });
            report.speeds.extend(speeds);
            Ok(())
        })?;
    }
    progress.step("Service reached by its DNS name", |outcome| {
        report.service = Some(service::show(lab, &endpoints, interrupt, outcome)?);
        Ok(())
    })?;
    progress.step("NetworkPolicy denies and logs", |outcome| {
        let denied = report.denied.insert(policy::show(lab, &endpoints, interrupt)?);
        let (closed, open) = (denied.closed_after_ms, denied.open_after_ms);
        outcome.detail = format!("enforced after {closed} ms, lifted after {open} ms");
        Ok(())
    })?;
    progress.step("HTTPS routed by host and path", |outcome| {
        report.ingress = ingress::show(lab, &endpoints, interrupt)?;
        outcome.detail = format!("{} routes through the Ingress proxy", report.ingress.len());
        Ok(())
    })?;
    progress.step("data path", |outcome| {
        let fast_path = report.fast_path.insert(lab.admin(&first)?.fast_path()?);
        outcome.detail = super::status::data_path(fast_path);
        outcome.require(!fast_path.active || fast_path.packets > 0, || {
            "the fast path is active but has forwarded nothing".to_owned()
        });
        Ok(())
    })?;
    fail_a_node(lab, &endpoints, interrupt, progress, report)?;
    progress.step("every packet is accounted for", |outcome| {
        report.accounts = measure::accounts(lab, interrupt)?;
        let packets: u64 = report.accounts.iter().map(|account| account.counters.received).sum();
        outcome.detail = format!("{packets} packets");
        for account in report.accounts.iter().filter(|account| account.counters.queued != 0) {
            outcome.failures.push(format!(
                "{}: {} packets were neither delivered nor dropped",
                account.node, account.counters.queued
            ));
        }
        Ok(())
    })?;
    progress.step("encryption turned on", |outcome| {
        outcome.detail = encryption::show(lab, &endpoints, interrupt)?;
        Ok(())
    })
}

/// The external host has no route to pods, so replies arrive only if the node masquerades.
fn reach_external_host(
    lab: &Lab,
    endpoints: &[Endpoint],
    families: &[Family],
    outcome: &mut Outcome,
    report: &mut Report,
) -> Result<()> {
    let pod = endpoints.iter().find(|endpoint| endpoint.is_pod).context("the lab has no pods")?;
    let number = lab.state().node(&pod.node)?.number;
    let problems = lab.admin(&pod.node)?.status()?.problems;
    if let Some(problem) = problems.iter().find(|p| p.topic == ProblemTopic::Masquerade) {
        outcome.skipped = Some(match is_installed("nft") {
            true => problem.text.clone(),
            false => "masquerading needs `nft`; install the package nftables".to_owned(),
        });
        return Ok(());
    }
    for family in families {
        match measure::seen_by_world(lab, pod, *family) {
            Ok(seen) => {
                let node = Plan::node(*family, number).ip();
                outcome.require(seen.seen == node, || {
                    format!("{} was masqueraded to {} instead of {node}", seen.own, seen.seen)
                });
                report.seen_by_world.push(seen);
            }
            Err(error) => outcome.failures.push(format!("{error:#}")),
        }
    }
    let seen = report.seen_by_world.iter().map(|seen| seen.seen.to_string());
    outcome.detail = format!("masqueraded to {}", seen.collect::<Vec<_>>().join(", "));
    Ok(())
}

/// Whether `program` is in `PATH` or in an sbin directory.
fn is_installed(program: &str) -> bool {
    kernel::host::command::search_dirs().iter().any(|dir| dir.join(program).is_file())
}

/// Disconnects and kills the last node, then restarts it.
fn fail_a_node(
    lab: &mut Lab,
    endpoints: &[Endpoint],
    interrupt: &Interrupt,
    progress: &mut Progress,
    report: &mut Report,
) -> Result<()> {
    let victim = lab.nodes().last().context("the lab has no nodes")?.name.clone();
    let leases = lab.admin(&victim)?.status()?.leases;
    let survivors: Vec<Endpoint> =
        endpoints.iter().filter(|endpoint| endpoint.node != victim).cloned().collect();

    let gone = progress.step(&format!("{victim} killed, failure detected"), |outcome| {
        lab.cut(&victim)?;
        lab.kill(&victim)?;
        let others: Vec<&str> =
            node_names(lab).into_iter().filter(|name| *name != victim).collect();
        let gone = lab.wait_for_map(&others, DEADLINE)?;
        outcome.detail = format!("after {:.1} s", gone.as_secs_f64());
        Ok(gone)
    })?;
    progress.step("other nodes keep working", |outcome| {
        let pairs = measure::ping_all(&survivors, Family::V4, interrupt)?;
        outcome.detail = format!("{} pairs, none lost", pairs.len());
        for pair in pairs.iter().filter(|pair| !pair.ping.is_ok()) {
            let lost = pair.ping.lost();
            outcome.failures.push(format!("{} to {}: {lost} lost", pair.source, pair.target));
        }
        Ok(())
    })?;
    let (local, back) = progress.step(&format!("{victim} restarted and rejoined"), |outcome| {
        lab.heal(&victim)?;
        lab.launch(&victim)?;
        let start = Instant::now();
        let mut pods = endpoints.iter().filter(|pod| pod.is_pod && pod.node == victim);
        let local = match (pods.next(), pods.next()) {
            (Some(one), Some(other)) => {
                Some(measure::first_reply(one, other, Family::V4, interrupt)?)
            }
            _ => None,
        };
        lab.wait_until_ready(&victim)?;
        lab.wait_for_map(&node_names(lab), DEADLINE)?;
        let back = start.elapsed();
        outcome.detail = format!("after {:.1} s", back.as_secs_f64());
        Ok((local, back))
    })?;
    let same_lease = lab.admin(&victim)?.status()?.leases == leases;
    progress.step("same subnet lease, pods reachable", |outcome| {
        outcome.require(same_lease, || format!("{victim} has a different lease after the restart"));
        let pods = || endpoints.iter().filter(|endpoint| endpoint.is_pod);
        let near = pods().find(|pod| pod.node != victim).context("the lab has only one node")?;
        for far in pods().filter(|pod| pod.node == victim) {
            measure::first_reply(near, far, Family::V4, interrupt)?;
            measure::first_reply(far, near, Family::V4, interrupt)?;
        }
        outcome.detail = leases.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        Ok(())
    })?;
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    report.failure = Some(NodeFailure {
        node: victim,
        gone_after_ms: ms(gone),
        local_after_ms: local.map(ms),
        back_after_ms: ms(back),
        same_lease,
    });
    Ok(())
}

/// Removes the files of earlier demos that were killed before they could clean up.
fn remove_abandoned(labs: &Labs) -> Result<()> {
    let prefix = format!("{LAB_NAME}-");
    for name in labs.names()?.iter().filter(|name| name.starts_with(&prefix)) {
        if labs.read(name).is_ok_and(|state| state.is_abandoned()) {
            Lab::remove(labs, name)?;
        }
    }
    Ok(())
}

fn node_names(lab: &Lab) -> Vec<&str> {
    lab.nodes().iter().map(|node| node.name.as_str()).collect()
}

fn name_of(family: Family) -> &'static str {
    match family {
        Family::V4 => "IPv4",
        Family::V6 => "IPv6",
    }
}
