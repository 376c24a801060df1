//! `weft explain`: the verdict for a connection, from the daemon or from manifests.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ::ingress::RouteArgs;
use admin_client::Admin;
use anyhow::{Context, Result, ensure};
use clap::Args;
use lab::{self, Labs};
use plan::explain::world::Topology;
use plan::explain::{self, Answer, Details, Explained, Known, Query, Verdict};
use plan::policy::{Manifests, Pods, read_manifests};
use proxy::explain::UrlQuery;

use super::args::{OutputArgs, admin_of};
use super::ingress::{self, Routes};
use super::offline::{configuration, warn_of_refused};
use super::table::{Table, sanitize};

/// Explain how a connection would be handled, without sending traffic
///
/// Uses the switch's own tables and code to show whether the connection is forwarded (and to which
/// endpoints), rejected or dropped. Queries the daemon, or evaluates a directory of manifests
/// offline with --manifests. The connection is evaluated on the source's node. For an external
/// client, it is evaluated on the node that owns the destination address, or on --node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft explain --from default/client --to default/web --port http
  sudo weft explain --from 203.0.113.9 --to 192.168.10.11 --port 30080
  sudo weft explain --from ci/runner --to api.github.com --port 443
  weft explain --manifests manifests/ --from worker-1 --to default/web --port 80
  weft explain --lab lab --from lab/n1-p1 --to 10.96.0.10 --port 53 --proto UDP
  sudo weft explain --from default/client --to default/db --port 5432 -o json | jq -r .verdict
  weft explain --manifests manifests/ --url https://shop.example.com/cart --from 203.0.113.9

Exit codes: 0 any verdict, 1 invalid query, 2 usage error.")]
pub(super) struct ExplainArgs {
    /// Source: an address, NAMESPACE/POD or a node name
    #[arg(long, value_name = "WHO", required_unless_present = "url")]
    from: Option<String>,

    /// Explain a request to an Ingress or a Gateway instead of a connection
    ///
    /// Queries the running proxy, unless --manifests is given. --socket then names its admin socket.
    #[arg(long, value_name = "URL")]
    #[arg(conflicts_with_all = ["to", "port", "protocol", "node", "network", "lab"])]
    url: Option<String>,

    /// With --url: a request header (repeatable)
    #[arg(short = 'H', long, value_name = "NAME: VALUE", conflicts_with = "to")]
    header: Vec<String>,

    /// With --url: the request method [default: GET]
    #[arg(short = 'X', long, value_name = "METHOD", conflicts_with = "to")]
    method: Option<String>,

    /// With --url: the Gateway that gets the request [default: one with a route for the host]
    #[arg(long, value_name = "NAMESPACE/NAME", conflicts_with = "to")]
    gateway: Option<String>,

    /// Destination: an address, NAMESPACE/SERVICE, NAMESPACE/POD, a node or a domain name
    ///
    /// If a Service and a pod have the same name, the Service is used. Write `pod/NAMESPACE/POD` or
    /// `service/NAMESPACE/SERVICE` to choose. A domain name is evaluated as if the source had just
    /// looked it up.
    #[arg(long, value_name = "WHERE", required_unless_present = "url")]
    to: Option<String>,

    /// Destination port: a number, or a port name of the Service or pod
    #[arg(long, value_name = "PORT", required_unless_present = "url")]
    port: Option<String>,

    /// TCP, UDP or SCTP [default: TCP, or the protocol of the named port]
    #[arg(long = "proto", value_name = "PROTOCOL")]
    protocol: Option<String>,

    /// Node on which to evaluate the connection [default: the source's node]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,

    /// Evaluate the manifests in DIR offline
    #[arg(long, value_name = "DIR", conflicts_with_all = ["socket", "network", "lab"])]
    manifests: Option<PathBuf>,

    /// With --manifests: configuration file with the address ranges [default: built-in defaults]
    #[arg(long, value_name = "FILE", requires = "manifests")]
    config: Option<PathBuf>,

    /// Path of the daemon's admin socket
    #[arg(long, value_name = "PATH", default_value = cni::config::DEFAULT_SOCKET)]
    #[arg(conflicts_with = "lab")]
    socket: PathBuf,

    /// Query the daemon of this secondary network instead of the primary one
    #[arg(long, value_name = "NAME", conflicts_with_all = ["socket", "lab"])]
    network: Option<String>,

    /// Query a daemon in this lab: the one on --node, or else on the first node
    #[arg(long, value_name = "NAME")]
    lab: Option<String>,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten, next_help_heading = "With --url and --manifests")]
    routes: RouteArgs,
}

pub(super) fn run(arguments: &ExplainArgs, out: &mut impl Write) -> Result<()> {
    ensure!(
        !arguments.routes.is_given() || (arguments.url.is_some() && arguments.manifests.is_some()),
        "--allow-snippets, --configmap, --default-backend, --ignore-foreign and --nginx-controller need --url and --manifests"
    );
    if let Some(url) = &arguments.url {
        let is_default = arguments.socket == Path::new(cni::config::DEFAULT_SOCKET);
        let routes = match &arguments.manifests {
            Some(path) => Routes::Manifests {
                path,
                config: arguments.config.as_deref(),
                flags: &arguments.routes,
            },
            None if is_default => Routes::Socket(Path::new(::ingress::admin::DEFAULT_SOCKET)),
            None => Routes::Socket(&arguments.socket),
        };
        let query = UrlQuery {
            url: url.clone(),
            headers: arguments.header.clone(),
            from: None,
            method: arguments.method.clone(),
            gateway: arguments.gateway.clone(),
        };
        let answer = ingress::explain(&routes, query, arguments.from.as_deref())?;
        return arguments.output.print(&answer, out, |out| ingress::show_explanation(&answer, out));
    }
    let query = Query {
        from: arguments.from.clone().unwrap_or_default(),
        to: arguments.to.clone().unwrap_or_default(),
        port: arguments.port.clone().unwrap_or_default(),
        protocol: arguments.protocol.clone(),
        node: arguments.node.clone(),
    };
    let explained = match &arguments.manifests {
        Some(manifests) => explain_offline(manifests, arguments.config.as_deref(), &query)?,
        None => query_daemon(arguments, &query)?,
    };
    arguments.output.print(&explained.answer, out, |out| show(&explained, out))
}

fn query_daemon(arguments: &ExplainArgs, query: &Query) -> Result<Explained> {
    // Under `weft lab run`, commands use that lab.
    let is_default =
        arguments.network.is_none() && arguments.socket.as_os_str() == cni::config::DEFAULT_SOCKET;
    let of_run = super::args::lab_of_environment().filter(|_| is_default);

    let Some(name) = arguments.lab.as_deref().or(of_run) else {
        let admin = admin_of(&arguments.socket, arguments.network.as_deref());
        return match &arguments.node {
            // In other commands `--node` alone selects a lab node, so hint at the difference.
            Some(node) if !admin.socket().exists() => admin.explain(query).with_context(|| {
                format!(
                    "if {node} is a lab node, use --lab {} --node {node}",
                    super::args::default_lab()
                )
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

fn explain_offline(manifests: &Path, config: Option<&Path>, query: &Query) -> Result<Explained> {
    let config = configuration(config)?;
    let Manifests { state, listing, .. } =
        read_manifests(manifests, &config, Pods::OfWorkloads).map_err(anyhow::Error::msg)?;
    warn_of_refused(&listing, manifests);
    let world = Topology::declared(&state);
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
        Verdict::Reject => "reject: the client gets an immediate error",
        Verdict::Drop => "drop: the client gets no response",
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
