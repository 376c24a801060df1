//! `weft uninstall`: removal of everything the daemon created on the host.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use clap::Args;

/// Remove the devices, routes, tables and pod interfaces that weftd created on this host
///
/// Stop weftd first. Pods lose network connectivity. IP forwarding is disabled again if only Weft has enabled it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo systemctl stop weftd && sudo weft uninstall
  sudo weft uninstall --files         also delete the node's identity and lease")]
pub(super) struct UninstallArgs {
    /// Configuration file of the daemon
    #[arg(long, value_name = "FILE", default_value = "/etc/weft/weft.toml")]
    config: PathBuf,

    /// Also delete the daemon's state files: identity, lease and pod addresses
    #[arg(long)]
    files: bool,
}

pub(super) fn run(arguments: &UninstallArgs, out: &mut impl Write) -> Result<()> {
    let config = conf::load(&arguments.config).map_err(|errors| anyhow!("{errors}"))?;
    let mut warnings = Vec::new();
    let problems = node::uninstall::uninstall_node(&config, arguments.files, |warning| {
        warnings.push(warning);
    });
    warnings.iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))?;
    if problems.is_empty() {
        writeln!(out, "removed")?;
        return Ok(());
    }
    bail!("uninstall is incomplete: {}", problems.join("; "))
}
