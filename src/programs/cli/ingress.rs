//! `weft ingress`, and `weft explain --url`.

use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use ingress::process::{self, ServeArgs};
use ingress::{Offline, RouteArgs, admin};
use proxy::explain::{Explanation, UrlQuery, Verdict};
use proxy::report::{Finding, ObjectReport, Report, RouteReport, Support};

use super::args::OutputArgs;
use super::offline::configuration;
use super::table::{Table, sanitize};

/// Serve Ingresses and Gateway API routes, and check their manifests
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft ingress check manifests/
  sudo weft ingress serve --attach
  sudo weft ingress list")]
pub(super) struct IngressArgs {
    #[command(subcommand)]
    command: IngressCommand,
}

#[derive(Debug, Subcommand)]
enum IngressCommand {
    Serve(Box<ServeArgs>),
    /// Report what Weft does with each Gateway API object, each annotation of an Ingress, and each key of ingress-nginx's ConfigMap
    #[command(after_help = "\
Examples:
  weft ingress check manifests/
  kubectl get ingress,ingressclass,configmap -A -o yaml > all.yaml && weft ingress check all.yaml

Exit codes: 0 nothing is rejected, 1 an annotation, a key or an object is rejected, 2 usage error.")]
    Check {
        /// A directory of manifests, or one file
        #[arg(value_name = "DIR")]
        path: PathBuf,
        /// Configuration file with the address ranges [default: built-in defaults]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        routes: RouteArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List the routes of the running proxy, and their problems
    #[command(after_help = "\
Examples:
  sudo weft ingress list
  kubectl -n weft-ingress exec deploy/weft-ingress -- weft ingress list")]
    List {
        /// Path of the proxy's admin socket
        #[arg(long, value_name = "PATH", default_value = admin::DEFAULT_SOCKET)]
        socket: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
}

pub(super) fn run(arguments: &IngressArgs, out: &mut impl Write) -> Result<ExitCode> {
    match &arguments.command {
        IngressCommand::Serve(arguments) => process::run(arguments)?,
        IngressCommand::List { socket, output } => {
            let report = admin::list(socket)?;
            output.print(&report, out, |out| show_routes(&report, out))?;
        }
        IngressCommand::Check { path, config, routes, output } => {
            let report = read(path, config.as_deref(), routes)?.report();
            output.print(&report, out, |out| show_findings(&report, |_| true, out))?;
            if report.has_rejections() {
                return Ok(ExitCode::FAILURE);
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn read(path: &Path, config: Option<&Path>, routes: &RouteArgs) -> Result<Offline> {
    Offline::read(path, &configuration(config)?, routes).map_err(anyhow::Error::msg)
}

fn show_findings(
    report: &Report,
    is_shown: fn(Support) -> bool,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut line = |text: String| writeln!(out, "{}", sanitize(&text));
    for finding in report.configmap.iter().filter(|finding| is_shown(finding.status)) {
        line(format!("ConfigMap: {}", describe(finding, "all routes for ingress-nginx")))?;
    }
    for ingress in &report.ingresses {
        let name = &ingress.name;
        for finding in ingress.annotations.iter().filter(|finding| is_shown(finding.status)) {
            line(format!("{name}: {}", describe(finding, "its routes")))?;
        }
        ingress.errors.iter().try_for_each(|error| line(format!("{name}: error: {error}")))?;
        ingress
            .warnings
            .iter()
            .try_for_each(|warning| line(format!("{name}: warning: {warning}")))?;
    }
    for ObjectReport { kind, name, status } in &report.gateway_api {
        let faults = status.faults();
        if faults.is_empty()
            && is_shown(Support::Supported)
            && !(status.conditions.is_empty() && status.parents.is_empty())
        {
            line(format!("{kind} {name}: accepted"))?;
        }
        for (level, texts) in [
            ("error", &faults[..]),
            ("warning", &status.warnings),
            ("skipped", status.skipped.as_slice()),
        ] {
            texts.iter().try_for_each(|text| line(format!("{kind} {name}: {level}: {text}")))?;
        }
    }
    report.skipped.iter().try_for_each(|skipped| {
        line(format!("{}: skipped: the class {} is not served", skipped.name, skipped.class))
    })?;
    report.errors.iter().try_for_each(|error| line(format!("error: {error}")))?;
    report.warnings.iter().try_for_each(|warning| line(format!("warning: {warning}")))?;
    let is_gateway =
        |object: &&ObjectReport| object.kind == "Gateway" && object.status.skipped.is_none();
    let gateways = match &report.gateway_api[..] {
        [] => String::new(),
        all => format!(", Gateways: {}", all.iter().filter(is_gateway).count()),
    };
    line(format!(
        "Ingresses: {}{gateways}, routes: {}",
        report.ingresses.len(),
        report.routes.len()
    ))
}

/// Returns what `weft ingress check` has against the Ingress `NAMESPACE/NAME`.
pub(super) fn complaints(report: &Report, name: &str) -> Vec<String> {
    let mut all = Vec::new();
    for ingress in report.ingresses.iter().filter(|ingress| ingress.name == name) {
        all.extend(unsupported(&ingress.annotations, "its routes"));
        all.extend(ingress.errors.iter().chain(&ingress.warnings).cloned());
    }
    let skipped = report.skipped.iter().filter(|skipped| skipped.name == name);
    all.extend(skipped.map(|skipped| format!("the class {} is not served", skipped.class)));
    all
}

pub(super) fn unsupported(findings: &[Finding], closed: &str) -> Vec<String> {
    findings
        .iter()
        .filter(|finding| finding.status != Support::Supported)
        .map(|finding| describe(finding, closed))
        .collect()
}

/// `closed` names what a blocking finding closes.
fn describe(finding: &Finding, closed: &str) -> String {
    let Finding { annotation, status, reason, blocks } = finding;
    let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    let effect = if *blocks { format!("; {closed} return 503") } else { String::new() };
    format!("{annotation}: {status}{reason}{effect}")
}

fn show_routes(report: &Report, out: &mut impl Write) -> io::Result<()> {
    let mut table = Table::new(["HOST", "PATH", "MATCH", "TLS", "INGRESS", "SERVICE", "ENDPOINTS"]);
    for route in report.routes.iter().filter(|route| route.gateway.is_none()) {
        let endpoints = endpoints(route, "none: 503");
        let host = if route.host.is_empty() { "*" } else { &route.host };
        let tls = if route.tls { "yes" } else { "no" };
        table.row(
            [host, &route.path, &route.kind, tls, &route.route, &route.service, &endpoints]
                .map(str::to_owned),
        );
        route.canary.iter().for_each(|canary| table.below(5, format!("{canary} (canary)")));
    }
    if !report.ingresses.is_empty() || report.gateway_api.is_empty() {
        writeln!(out, "{table}")?;
    }
    if !report.gateway_api.is_empty() {
        show_rules(report, out)?;
    }
    show_findings(report, |status| status == Support::Rejected, out)
}

fn endpoints(route: &RouteReport, if_closed: &str) -> String {
    match (&route.error, route.ejected.len()) {
        (Some(_), _) => if_closed.to_owned(),
        (None, 0) => route.endpoints.len().to_string(),
        (None, ejected) => format!("{} ({ejected} ejected)", route.endpoints.len()),
    }
}

fn show_rules(report: &Report, out: &mut impl Write) -> io::Result<()> {
    let mut table =
        Table::new(["LISTENER", "PORT", "HOST", "MATCH", "ROUTE", "RULE", "SERVICE", "ENDPOINTS"]);
    for (route, rule) in
        report.routes.iter().filter_map(|route| Some((route, route.gateway.as_ref()?)))
    {
        let service = match (route.service.as_str(), rule.weight) {
            ("", _) => "-".to_owned(),
            (name, (weight, total)) if weight < total => format!("{name} ({weight} of {total})"),
            (name, _) => name.to_owned(),
        };
        let host = if route.host.is_empty() { "*" } else { &route.host };
        let path = if route.path.is_empty() {
            "all".to_owned()
        } else {
            format!("{} {}", route.kind, route.path)
        };
        let endpoints = match &route.error {
            None if route.service.is_empty() => "redirect".to_owned(),
            why => endpoints(route, &format!("none: {}", why.as_deref().unwrap_or_default())),
        };
        table.row([
            rule.listener.clone(),
            rule.port.to_string(),
            host.into(),
            path,
            route.route.clone(),
            rule.rule.clone(),
            service,
            endpoints,
        ]);
        rule.conditions.iter().for_each(|condition| table.below(3, condition.clone()));
    }
    writeln!(out, "{table}")
}

/// Where `weft explain --url` takes the routes from.
pub(super) enum Routes<'a> {
    Manifests { path: &'a Path, config: Option<&'a Path>, flags: &'a RouteArgs },
    Socket(&'a Path),
}

pub(super) fn explain(
    routes: &Routes<'_>,
    query: UrlQuery,
    from: Option<&str>,
) -> Result<Explanation> {
    let query = |pod_address: &dyn Fn(&str) -> Option<IpAddr>| -> Result<UrlQuery> {
        let address = |from: &str| from.parse().ok().or_else(|| pod_address(from));
        let from = from.map(|from| {
            address(from)
                .context("--from must be an IP address, or with --manifests a NAMESPACE/POD")
        });
        Ok(UrlQuery { from: from.transpose()?, ..query })
    };
    let (path, config, flags) = match routes {
        Routes::Socket(socket) => return admin::explain(socket, &query(&|_| None)?),
        Routes::Manifests { path, config, flags } => (path, *config, flags),
    };
    let offline = read(path, config, flags)?;
    if !offline.report().errors.is_empty() {
        eprintln!(
            "weft: some manifests are invalid; run `weft ingress check {}` for details",
            path.display()
        );
    }
    let pod_address = |pod: &str| {
        let (namespace, name) = pod.split_once('/')?;
        offline.state().pod(namespace, name)?.addresses.first().copied()
    };
    offline.explain(&query(&pod_address)?).map_err(anyhow::Error::msg)
}

pub(super) fn show_explanation(answer: &Explanation, out: &mut impl Write) -> io::Result<()> {
    let verdict = match answer.verdict {
        Verdict::Forward => "forward",
        Verdict::Redirect => "redirect",
        Verdict::Reject => "reject",
    };
    writeln!(out, "verdict   {verdict}")?;
    let status = answer.status.map(|status| status.to_string());
    for (name, values) in [
        ("status", status.as_slice()),
        ("location", answer.location.as_slice()),
        ("why", answer.reason.as_slice()),
        ("listener", answer.listener.as_slice()),
        ("route", answer.route.as_slice()),
        ("rule", answer.rule.as_slice()),
        ("service", answer.service.as_slice()),
        ("path", answer.path.as_slice()),
        ("endpoint", &answer.endpoints),
        ("note", &answer.notes),
    ] {
        values.iter().try_for_each(|value| writeln!(out, "{name:<10}{}", sanitize(value)))?;
    }
    Ok(())
}
