//! `weft link`: links to other clusters.

use std::io::{self, IsTerminal as _, Read as _, Write};
use std::time::Duration;

use admin_client::Admin;
use anyhow::{Context as _, Result, bail};
use api::links::{
    GatewaySpec, ImportStatus, LinkCommand, LinkPhase, LinkRequest, LinkStatus, LinkedRange,
    LinksStatus,
};
use clap::{Args, Subcommand};
use ipnetwork::IpNetwork;
use lab::{Interrupt, Wait};

use super::args::{OutputArgs, TargetArgs};
use super::table::Table;
use super::text::join;

/// How long `accept` waits for the other cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const INVITATION_LEN_MAX: u64 = 4096;

/// Link this cluster to others, and show the Services that they share
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft link invite --name east > invitation    on a node of one cluster
  sudo weft link accept --name west < invitation    on a node of the other
  sudo weft link list")]
pub(super) struct LinkArgs {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print an invitation, with which one cluster can link to this one within 24 hours
    #[command(
        after_help = "Example:\n  sudo weft link invite --name east --gateway n1=203.0.113.7 --gateway n2=203.0.113.8"
    )]
    Invite(SideArgs),
    /// Accept another cluster's invitation, and wait for the link
    #[command(
        after_help = "Example:\n  ssh east sudo weft link invite --name east | sudo weft link accept --name west"
    )]
    Accept {
        /// Output of `weft link invite` [default: read from standard input]
        invitation: Option<String>,
        #[command(flatten)]
        side: SideArgs,
    },
    /// List the links and the open invitations
    #[command(after_help = "Example:\n  sudo weft link list")]
    List(OutputArgs),
    /// List the exported and imported Services
    #[command(after_help = "Example:\n  sudo weft link services")]
    Services(OutputArgs),
    /// Replace this cluster's gateways of a link
    #[command(after_help = "Example:\n  sudo weft link gateways west n1 n3=203.0.113.9")]
    Gateways {
        /// Name of the linked cluster
        cluster: String,
        /// Nodes that carry the link
        #[arg(required = true, value_name = "NODE[=ADDRESS[:PORT]]")]
        gateways: Vec<GatewaySpec>,
    },
    /// Remove a link, or withdraw an invitation
    #[command(after_help = "Example:\n  sudo weft link remove west")]
    Remove {
        /// Name of the linked cluster, or ID from `weft link list`
        cluster: String,
    },
}

#[derive(Debug, Args)]
struct SideArgs {
    /// Name of this cluster, which its first link needs
    #[arg(long)]
    name: Option<String>,
    /// Node that carries the link, with its public address if that differs (repeatable) [default: two nodes]
    #[arg(long, value_name = "NODE[=ADDRESS[:PORT]]")]
    gateway: Vec<GatewaySpec>,
    /// Reach the other cluster's pods in this range, which may be their own (repeatable) [default: a reserved range]
    #[arg(long, value_name = "CIDR")]
    alias: Vec<IpNetwork>,
}

impl SideArgs {
    fn request(&self) -> LinkRequest {
        LinkRequest {
            name: self.name.clone(),
            gateways: self.gateway.clone(),
            aliases: self.alias.clone(),
        }
    }
}

pub(super) fn run(arguments: &LinkArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.target.admin()?;
    match &arguments.command {
        Command::Invite(side) => {
            writeln!(out, "{}", admin.change_links(&LinkCommand::Invite(side.request()))?)?;
        }
        Command::Accept { invitation, side } => {
            let invitation =
                invitation.clone().filter(|text| text != "-").map_or_else(read_invitation, Ok)?;
            let link = connect(
                &admin,
                &admin.change_links(&LinkCommand::Accept(side.request(), invitation))?,
            )?;
            writeln!(
                out,
                "linked to {}; its pods: {}",
                link.cluster.as_deref().unwrap_or_default(),
                join(&ranges(&link))
            )?;
        }
        Command::List(output) => {
            let status = admin.links()?;
            output.print(&status, out, |out| show_links(&status, out))?;
        }
        Command::Services(output) => {
            let imports = admin.imports()?;
            output.print(&imports, out, |out| show_imports(&imports, out))?;
        }
        Command::Gateways { cluster, gateways } => {
            admin.change_links(&LinkCommand::Gateways(cluster.clone(), gateways.clone()))?;
            writeln!(out, "replaced the gateways of the link to {cluster}")?;
        }
        Command::Remove { cluster } => {
            admin.change_links(&LinkCommand::Remove(cluster.clone()))?;
            writeln!(out, "removed {cluster}; a linked cluster has to remove its end too")?;
        }
    }
    Ok(())
}

fn read_invitation() -> Result<String> {
    let (mut text, input) = (String::new(), io::stdin());
    let read = match input.is_terminal() {
        true => {
            eprint!("Invitation: ");
            input.read_line(&mut text)
        }
        false => input.take(INVITATION_LEN_MAX).read_to_string(&mut text),
    };
    read.context("cannot read the invitation from standard input")?;
    Ok(text)
}

/// Waits until a link is up. One that is refused is removed again.
fn connect(admin: &Admin, id: &str) -> Result<LinkStatus> {
    let waited = Interrupt::default().wait_for(CONNECT_TIMEOUT, || {
        let link = admin
            .links()?
            .links
            .into_iter()
            .find(|link| link.id == id)
            .context("the link was removed")?;
        Ok(match link.state {
            LinkPhase::Up | LinkPhase::Refused => Wait::Done(link),
            LinkPhase::Invited | LinkPhase::Connecting | LinkPhase::Down => Wait::NotYet(format!(
                "{}. The gateways keep trying",
                link.problem.unwrap_or_default()
            )),
        })
    });
    let link = waited?;
    if link.state == LinkPhase::Refused {
        admin.change_links(&LinkCommand::Remove(link.id))?;
        bail!("{}", link.problem.unwrap_or_default());
    }
    Ok(link)
}

fn ranges(link: &LinkStatus) -> Vec<String> {
    let describe = |range: &LinkedRange| match range.local == range.remote {
        true => range.remote.to_string(),
        false => format!("{} as {}", range.remote, range.local),
    };
    link.ranges.iter().map(describe).collect()
}

/// Summarizes the links, if there are any.
pub(super) fn summary(status: &LinksStatus) -> Option<String> {
    let links = status
        .links
        .iter()
        .map(|link| format!("{} {}", link.cluster.as_ref().unwrap_or(&link.id), link.state.name()));
    Some(format!("this is {}; {}", status.cluster.as_ref()?, Vec::from_iter(links).join(", ")))
}

fn show_links(status: &LinksStatus, out: &mut impl Write) -> io::Result<()> {
    if status.links.is_empty() {
        return writeln!(out, "No links. Create one with `weft link invite`.");
    }
    let mut table =
        Table::new(["CLUSTER", "ID", "STATE", "EXPORTS", "PODS", "GATEWAYS"]).right([3]);
    for link in &status.links {
        let gateways = Vec::from_iter(link.gateways.iter().map(|gateway| {
            match (gateway.via, gateway.endpoint) {
                (Some(via), _) => format!(
                    "{} to {via}{}",
                    gateway.node,
                    gateway.mtu.map(|mtu| format!(", mtu {mtu}")).unwrap_or_default()
                ),
                (None, Some(endpoint)) => format!("{} waits at {endpoint}", gateway.node),
                (None, None) => format!("{} waits behind NAT", gateway.node),
            }
        }));
        let first = [
            link.cluster.clone().unwrap_or_default(),
            link.id.clone(),
            link.state.name().to_owned(),
            link.exports.to_string(),
        ];
        let ranges = ranges(link);
        table.row(
            first.into_iter().chain(
                [&ranges, &gateways].map(|cells| cells.first().cloned().unwrap_or_default()),
            ),
        );
        for line in 1..ranges.len().max(gateways.len()) {
            table.continued(4, [&ranges, &gateways].map(|cells| cells.get(line).cloned()));
        }
    }
    write!(out, "{table}")?;
    status
        .links
        .iter()
        .filter_map(|link| link.problem.as_ref())
        .try_for_each(|problem| writeln!(out, "\n{problem}"))
}

fn show_imports(imports: &[ImportStatus], out: &mut impl Write) -> io::Result<()> {
    if imports.is_empty() {
        return writeln!(
            out,
            "No Service is exported. Create a ServiceExport with the name of one."
        );
    }
    let mut table =
        Table::new(["SERVICE", "ADDRESSES", "PORTS", "READY ENDPOINTS", "BACKEND", "NOTE"]);
    for import in imports {
        let endpoints = Vec::from_iter(
            import.endpoints.iter().map(|(cluster, count)| format!("{cluster} {count}")),
        );
        let addresses =
            if import.headless { "headless".to_owned() } else { join(&import.addresses) };
        table.row([
            import.name.clone(),
            addresses,
            join(&import.ports),
            join(&endpoints),
            import
                .derived
                .as_deref()
                .and_then(|id| id.rsplit('/').next())
                .unwrap_or_default()
                .to_owned(),
            import.note.clone().unwrap_or_default(),
        ]);
    }
    write!(out, "{table}")
}
