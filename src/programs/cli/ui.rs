//! `weft ui`: the service map in a browser.
//!
//! The page is one document without dependencies, whether it is served or exported.

mod page;
mod server;

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;

use self::server::Server;
use super::args::TargetArgs;
use super::flow_log::seconds;
use super::report::create_private;

/// Serve a read-only web page with the service map, the nodes and the policies
///
/// The page listens on loopback, and needs the token in the printed URL. The map needs the flow log.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft ui
  ssh -t -L 9147:127.0.0.1:9147 NODE sudo weft ui
  sudo weft ui --since 7d --export map.html")]
pub(super) struct UiArgs {
    /// TCP port on 127.0.0.1, or 0 for any free one
    #[arg(long, default_value_t = 9147)]
    port: u16,

    /// Write the page with its data to a new file, or - for standard output, and exit
    #[arg(long, value_name = "FILE", conflicts_with = "port")]
    export: Option<PathBuf>,

    /// Period to show
    #[arg(long, value_name = "DURATION", value_parser = seconds, default_value = "1h")]
    since: u32,

    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(arguments: &UiArgs, out: &mut impl Write) -> Result<()> {
    let (admin, port) = (arguments.target.admin()?, arguments.port);
    if let Some(path) = &arguments.export {
        let page = page::export(&admin, arguments.since)?;
        let written = match path.as_os_str() == "-" {
            true => std::io::stdout().write_all(page.as_bytes()),
            false => create_private(path)?.write_all(page.as_bytes()),
        };
        return written.with_context(|| format!("cannot write {}", path.display()));
    }
    let server = Server::new(admin, arguments.since)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
    writeln!(out, "http://{}/#token={}", listener.local_addr()?, server.token())?;
    out.flush()?;
    eprintln!("Open this address in a browser. Ctrl-C ends the server.");
    server.run(listener)
}
