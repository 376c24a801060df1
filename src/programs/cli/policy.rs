//! `weft policies` and `weft policy`: policy listing, reachability matrix, tests and diffs.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, bail};
use api::policy::{DirectionStatus, PolicyStatus};
use clap::{Args, Subcommand, ValueEnum};
use plan::compile::policies::Scope;
use plan::policy::diff::{self, Difference};
use plan::policy::expect::{self, Report};
use plan::policy::matrix::{Matrix, Probe, ProbePort};
use plan::policy::{Evaluator, Manifests, Pods, read_manifests};
use vswitch::service::Protocol;

use super::args::{OutputArgs, TargetArgs};
use super::offline::{OfflineArgs, configuration, warn_of_refused};
use super::suggest;
use super::table::Table;

/// Maximum number of selected pods listed per policy.
const PODS_SHOWN: usize = 3;

/// Maximum number of pods for which the matrix is printed as a table.
const COLUMNS_MAX: usize = 30;

/// List network policies, the pods they select and their unused rules
///
/// Shows the node's NetworkPolicies and cluster-wide policy.networking.k8s.io policies with their
/// counters. With --manifests, shows the policies in a directory instead.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft policies
  weft policies --manifests manifests/ --namespace default
  sudo weft policies --unused         rules that never matched on this node
  sudo weft policies -o json | jq -r '.[] | select(.pods == []) | .name'")]
pub(super) struct PoliciesArgs {
    /// Show only policies in this Kubernetes namespace
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    namespace: Option<String>,

    /// Show only policies that select no pod or have rules that never matched
    #[arg(long, conflicts_with = "manifests")]
    unused: bool,

    #[command(flatten)]
    offline: OfflineArgs,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// Show pod reachability, test it against expectations, compare policy sets, or suggest policies
///
/// Uses the same evaluation code as the switch. Run `weft explain` for details on one pair.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft policy matrix --port 80
  weft policy test expectations.yaml --manifests manifests/
  weft policy diff manifests.old/ manifests/")]
pub(super) struct PolicyArgs {
    #[command(subcommand)]
    command: PolicyCommand,
}

/// Subcommands of `weft policy`.
#[derive(Debug, Subcommand)]
pub(super) enum PolicyCommand {
    /// Show reachability for every ordered pair of pods
    ///
    /// If --port is a name, pods without that named port are unreachable. Two dual-stack pods count
    /// as reachable only if both address families are allowed. With --manifests, each workload is
    /// represented by one pod.
    #[command(after_help = "\
Examples:
  sudo weft policy matrix --port 80
  sudo weft policy matrix --proto ICMP
  weft policy matrix --port http --manifests manifests/ -o json | jq '.\"default/web\"'")]
    Matrix(PolicyMatrixArgs),

    /// Check reachability against the expectations in a file
    ///
    /// The file is YAML: `checks:` is a list of `from`, `to`, `port`, `protocol` and `reachable`.
    /// `from` and `to` are addresses or pods (NAMESPACE/NAME, with * as a wildcard). See
    /// docs/policy.md for the full format.
    #[command(after_help = "\
Examples:
  weft policy test expectations.yaml --manifests manifests/
  weft policy test expectations.yaml -o json | jq -r '.failures[].reason'

Exit codes: 0 all checks passed, 1 failure, 2 usage error.")]
    Test(PolicyTestArgs),

    /// Show the pod pairs and ports whose reachability differs between two sets of manifests
    #[command(after_help = "\
Examples:
  weft policy diff manifests.old/ manifests/
  weft policy diff --exit-code main/ branch/    fails if anything changes")]
    Diff(PolicyDiffArgs),

    Suggest(suggest::SuggestArgs),
}

/// `weft policy matrix`.
#[derive(Debug, Args)]
pub(super) struct PolicyMatrixArgs {
    /// Destination port: a number or a container port name
    #[arg(long, value_name = "PORT")]
    port: Option<String>,

    /// Protocol; ICMP represents all protocols without ports
    #[arg(long = "proto", value_enum, ignore_case = true, default_value_t = ProbeProtocol::Tcp)]
    #[arg(value_name = "PROTOCOL")]
    protocol: ProbeProtocol,

    #[command(flatten)]
    offline: OfflineArgs,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// A protocol selectable with `--proto`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "UPPER")]
pub(super) enum ProbeProtocol {
    /// TCP
    Tcp,
    /// UDP
    Udp,
    /// SCTP
    Sctp,
    /// Any protocol without ports
    Icmp,
}

/// `weft policy test`.
#[derive(Debug, Args)]
pub(super) struct PolicyTestArgs {
    /// File with the expectations
    file: PathBuf,

    /// Manifest directory [default: `manifests:` in the expectations file]
    #[arg(long, value_name = "DIR")]
    manifests: Option<PathBuf>,

    /// Configuration file with the address ranges [default: built-in defaults]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    #[command(flatten)]
    output: OutputArgs,
}

/// `weft policy diff`.
#[derive(Debug, Args)]
pub(super) struct PolicyDiffArgs {
    /// Old manifest directory or file
    old: PathBuf,

    /// New manifest directory or file
    new: PathBuf,

    /// Exit with 1 if any pair changes
    #[arg(long)]
    exit_code: bool,

    /// Configuration file with the address ranges [default: built-in defaults]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn policies(arguments: &PoliciesArgs, out: &mut impl Write) -> Result<()> {
    let mut found = match &arguments.offline.manifests {
        Some(manifests) => {
            let config = arguments.offline.config.as_deref();
            let evaluator = evaluator(manifests, config, Pods::Declared)?;
            evaluator.tables().list(evaluator.state())
        }
        None => arguments.target.admin()?.policy_list()?,
    };
    if let Some(namespace) = &arguments.namespace {
        found.retain(|policy| policy.namespace == *namespace);
    }
    if arguments.unused {
        found.retain(|policy| policy.pods.is_empty() || !policy.unused().is_empty());
    }
    arguments.output.print(&found, out, |out| {
        if arguments.unused { show_unused(&found, out) } else { show_policies(&found, out) }
    })
}

pub(super) fn run(arguments: &PolicyArgs, out: &mut impl Write) -> Result<ExitCode> {
    match &arguments.command {
        PolicyCommand::Matrix(arguments) => matrix(arguments, out),
        PolicyCommand::Test(arguments) => test(arguments, out),
        PolicyCommand::Suggest(arguments) => {
            suggest::run(arguments, out).map(|()| ExitCode::SUCCESS)
        }
        PolicyCommand::Diff(arguments) => diff(arguments, out),
    }
}

fn matrix(arguments: &PolicyMatrixArgs, out: &mut impl Write) -> Result<ExitCode> {
    let probe = probe(arguments)?;
    let matrix = match &arguments.offline.manifests {
        Some(manifests) => {
            let config = arguments.offline.config.as_deref();
            let evaluator = evaluator(manifests, config, Pods::OfWorkloads)?;
            evaluator.matrix(&probe).map_err(anyhow::Error::msg)?
        }
        None => arguments.target.admin()?.policy_matrix(&probe)?,
    };
    arguments.output.print(&matrix, out, |out| show_matrix(&matrix, out))?;
    Ok(ExitCode::SUCCESS)
}

fn probe(arguments: &PolicyMatrixArgs) -> Result<Probe> {
    let protocol = match arguments.protocol {
        ProbeProtocol::Tcp => Some(Protocol::Tcp),
        ProbeProtocol::Udp => Some(Protocol::Udp),
        ProbeProtocol::Sctp => Some(Protocol::Sctp),
        ProbeProtocol::Icmp => None,
    };
    let port = match (&arguments.port, protocol) {
        (None, None) => ProbePort::Number(0),
        (Some(_), None) => bail!("--port: ICMP has no ports"),
        (None, Some(protocol)) => bail!("--port is required for {protocol}"),
        (Some(port), Some(_)) => {
            expect::Port::Name(port.clone()).normalize().map_err(|why| anyhow!("--port: {why}"))?;
            ProbePort::parse(port)
        }
    };
    Ok(Probe { protocol, port })
}

fn test(arguments: &PolicyTestArgs, out: &mut impl Write) -> Result<ExitCode> {
    let file = &arguments.file;
    let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let text = conf::text::decode(&bytes).map_err(|error| {
        let (file, line, encoding) = (file.display(), error.line, error.encoding);
        anyhow!("{file}:{line}: invalid {encoding}; save the file as UTF-8")
    })?;
    let expectations =
        expect::parse(&text).map_err(|error| anyhow!("{}: {error}", file.display()))?;
    let from_file = expectations
        .manifests
        .as_ref()
        .map(|path| file.parent().unwrap_or_else(|| Path::new("")).join(path));
    let Some(manifests) = arguments.manifests.clone().or(from_file) else {
        bail!("no manifests given: use --manifests, or set `manifests:` in {}", file.display());
    };
    let config = configuration(arguments.config.as_deref())?;
    let read =
        read_manifests(&manifests, &config, Pods::OfWorkloads).map_err(anyhow::Error::msg)?;
    let evaluator = Evaluator::new(read.state, Scope::All);
    need_pods(&evaluator, &manifests)?;
    let report = evaluator.check(&expectations);
    arguments.output.print(&report, out, |out| show_report(&report, out))?;
    out.flush()?;
    // Fail on invalid manifests: the results do not reflect the intended policies.
    if let Some(refused) = read.listing.refused.first() {
        let count = read.listing.refused.len();
        bail!("{count} error(s) in the manifests: {}/{refused}", manifests.display());
    }
    Ok(if report.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn diff(arguments: &PolicyDiffArgs, out: &mut impl Write) -> Result<ExitCode> {
    let config = arguments.config.as_deref();
    let of = |manifests| evaluator(manifests, config, Pods::OfWorkloads);
    let (old, new) = (of(&arguments.old)?, of(&arguments.new)?);
    let difference = diff::compare(&old, &new).map_err(anyhow::Error::msg)?;
    arguments.output.print(&difference, out, |out| show_difference(&difference, out))?;
    out.flush()?;
    let is_failure = arguments.exit_code && !difference.pairs.is_empty();
    Ok(if is_failure { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Builds an evaluator from manifests. Reports errors and placeholder addresses on standard error.
fn evaluator(manifests: &Path, config: Option<&Path>, pods: Pods) -> Result<Evaluator> {
    let config = configuration(config)?;
    let Manifests { state, listing, stand_ins } =
        read_manifests(manifests, &config, pods).map_err(anyhow::Error::msg)?;
    warn_of_refused(&listing, manifests);
    if !stand_ins.is_empty() {
        let count = stand_ins.len();
        eprintln!(
            "weft: {count} pods have no address in their manifests: using placeholders from the \
             cluster range"
        );
    }
    let evaluator = Evaluator::new(state, Scope::All);
    if pods == Pods::OfWorkloads {
        need_pods(&evaluator, manifests)?;
    }
    Ok(evaluator)
}

/// Rejects manifests without pods, for which every check would pass vacuously.
fn need_pods(evaluator: &Evaluator, manifests: &Path) -> Result<()> {
    if evaluator.pods().next().is_none() {
        bail!(
            "{} contains no pods or workloads: use manifests that include both the workloads and \
             the policies",
            manifests.display()
        );
    }
    Ok(())
}

fn show_policies(policies: &[PolicyStatus], out: &mut impl Write) -> io::Result<()> {
    let mut table =
        Table::new(["POLICY", "KIND", "TIER", "PRIORITY", "INGRESS", "EGRESS", "PODS", "FOR"])
            .right([3, 6]);
    let direction = |status: &Option<DirectionStatus>| match status {
        None => "-".to_owned(),
        Some(status) if status.rules.is_empty() => "denies all".to_owned(),
        Some(status) => match status.rules.len() {
            1 => "1 rule".to_owned(),
            count => format!("{count} rules"),
        },
    };
    for policy in policies {
        let mut pods = policy.pods.iter().take(PODS_SHOWN).cloned().collect::<Vec<_>>().join(" ");
        if policy.pods.len() > PODS_SHOWN {
            pods.push_str(" ...");
        }
        table.row([
            policy.title(),
            policy.kind.clone(),
            policy.tier.clone(),
            policy.priority.map(|priority| priority.to_string()).unwrap_or_default(),
            direction(&policy.ingress),
            direction(&policy.egress),
            policy.pods.len().to_string(),
            pods,
        ]);
    }
    write!(out, "{table}")
}

fn show_unused(policies: &[PolicyStatus], out: &mut impl Write) -> io::Result<()> {
    let mut table = Table::new(["POLICY", "KIND", "UNUSED"]);
    for policy in policies {
        let unused = if policy.pods.is_empty() {
            "selects no pods".to_owned()
        } else {
            policy.unused().join(" ")
        };
        table.row([policy.title(), policy.kind.clone(), unused]);
    }
    write!(out, "{table}")
}

fn show_matrix(matrix: &Matrix, out: &mut impl Write) -> io::Result<()> {
    let names: Vec<&String> = matrix.0.keys().collect();
    let pairs: usize = matrix.0.values().map(std::collections::BTreeMap::len).sum();
    let reached =
        matrix.0.values().flat_map(|row| row.values()).filter(|reaches| **reaches).count();
    if names.len() <= COLUMNS_MAX {
        // Number the columns: pod names would make the table too wide.
        let numbers = (1..=names.len()).map(|number| number.to_string());
        let heading = [String::new(), "FROM \\ TO".to_owned()].into_iter().chain(numbers);
        let mut table = Table::wide(heading.collect());
        for (number, (from, row)) in (1..).zip(&matrix.0) {
            let cell = |to: &&String| match row.get(*to) {
                Some(true) => "yes",
                Some(false) => ".",
                None => " ",
            };
            let cells = names.iter().map(|to| cell(to).to_owned());
            table.row([format!("{number}"), from.clone()].into_iter().chain(cells));
        }
        writeln!(out, "{table}")?;
    }
    writeln!(out, "{reached} of {pairs} pairs reach each other")
}

fn show_report(report: &Report, out: &mut impl Write) -> io::Result<()> {
    for failure in &report.failures {
        let expect::Failure { check, name, from, to, what, expected, reason } = failure;
        let name = name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        let expected = if *expected { "reachable" } else { "not reachable" };
        let line =
            format!("checks[{check}]{name}: {from} -> {to} {what} should be {expected}: {reason}");
        writeln!(out, "{}", line.replace(char::is_control, "\u{fffd}"))?;
    }
    writeln!(out, "{} passed, {} failed", report.passed, report.failed)
}

fn show_difference(difference: &Difference, out: &mut impl Write) -> io::Result<()> {
    let mut table = Table::new(["FROM", "TO", "NOW ALLOWED", "NO MORE"]);
    for pair in &difference.pairs {
        let (allowed, denied) = (pair.allowed.join(", "), pair.denied.join(", "));
        table.row([pair.from.clone(), pair.to.clone(), allowed, denied]);
    }
    if !difference.pairs.is_empty() {
        writeln!(out, "{table}")?;
    }
    for (what, pods) in [("removed", &difference.only_old), ("added", &difference.only_new)] {
        if !pods.is_empty() {
            writeln!(out, "{what}, not compared: {}", pods.join(" "))?;
        }
    }
    writeln!(out, "{} pairs change", difference.pairs.len())
}
