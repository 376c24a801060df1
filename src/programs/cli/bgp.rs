//! `weft bgp`: BGP sessions and announced routes.

use std::io::Write;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use node::route_expiry::Expiry;

use super::args::ViewArgs;
use super::table::Table;
use super::text::short_duration;

/// Show the BGP sessions and the routes that this node announces
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo weft bgp\n  sudo weft bgp -o json | jq .routes")]
pub(super) struct BgpArgs {
    #[command(flatten)]
    view: ViewArgs,
    #[command(subcommand)]
    command: Option<BgpCommand>,
}

#[derive(Debug, Subcommand)]
enum BgpCommand {
    /// Empty a kernel table once standard input has ended, unless a daemon starts in time
    #[command(hide = true)]
    Expire { interface: String, table: u32, delay_s: u64 },
}

pub(super) fn run(arguments: &BgpArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.view.target.admin()?;
    if let Some(BgpCommand::Expire { interface, table, delay_s }) = &arguments.command {
        let expiry = Expiry {
            socket: admin.socket().to_owned(),
            interface: interface.clone(),
            table: *table,
            delay: Duration::from_secs(*delay_s),
        };
        return expiry.run();
    }

    let status = admin.bgp()?;
    let mut sessions = Table::new(["ROUTER", "AS", "STATE", "SINCE", "ROUTES", "NOTE"]).right([4]);
    for session in &status.sessions {
        let restart =
            if session.graceful_restart { "graceful restart" } else { "no graceful restart" };
        sessions.row([
            session.router.to_string(),
            session.asn.to_string(),
            if session.established { "established" } else { "down" }.to_owned(),
            short_duration(session.since_s),
            session.announced.to_string(),
            session.error.as_deref().unwrap_or(restart).to_owned(),
        ]);
    }
    let mut routes = Table::new(["PREFIX"]);
    status.routes.iter().for_each(|prefix| routes.row([prefix.to_string()]));
    arguments.view.output.print(&status, out, |out| {
        if status.sessions.is_empty() && status.kernel_table.is_none() {
            return writeln!(
                out,
                "No BGP sessions: no router under [bgp] applies, or the node is not ready."
            );
        }
        if !status.sessions.is_empty() {
            writeln!(out, "{sessions}")?;
        }
        if let Some(table) = status.kernel_table {
            writeln!(out, "Exported to the kernel routing table {table}.\n")?;
        }
        write!(out, "{routes}")
    })
}
