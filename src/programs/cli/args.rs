//! Arguments shared by commands: daemon selection and output format.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use admin_client::Admin;
use anyhow::Result;
use clap::{Args, ValueEnum};
use conf::PathsConfig;
use lab::{self, Labs};
use serde::Serialize;

/// Arguments of a read-only command with no options of its own.
#[derive(Debug, Args)]
pub(super) struct ViewArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,

    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Selection of the daemon to query.
#[derive(Debug, Args)]
pub(super) struct TargetArgs {
    /// Path of the daemon's admin socket
    #[arg(long, global = true, value_name = "PATH", default_value = cni::config::DEFAULT_SOCKET)]
    #[arg(conflicts_with_all = ["lab", "node"])]
    socket: PathBuf,

    /// Query the daemon of this secondary network instead of the primary one
    #[arg(long, global = true, value_name = "NAME", conflicts_with_all = ["socket", "lab", "node"])]
    network: Option<String>,

    /// Query a node of this lab [default with --node: lab]
    #[arg(long, global = true, value_name = "NAME", requires = "node")]
    pub(super) lab: Option<String>,

    /// Query this lab node, such as n1
    #[arg(long, global = true, value_name = "NODE")]
    pub(super) node: Option<String>,
}

impl TargetArgs {
    /// Returns a client for the selected daemon.
    pub(super) fn admin(&self) -> Result<Admin> {
        Ok(match self.lab_node()? {
            Some((lab, node)) => Admin::new(lab::socket(&lab, node)),
            None => admin_of(&self.socket, self.network.as_deref()),
        })
    }

    /// Whether this selects the primary daemon of this host.
    pub(super) fn is_default(&self) -> bool {
        self.node.is_none()
            && self.network.is_none()
            && self.socket == Path::new(cni::config::DEFAULT_SOCKET)
    }

    /// Returns the lab directory and node name, if a lab node is selected.
    pub(super) fn lab_node(&self) -> Result<Option<(PathBuf, &str)>> {
        let Some(node) = &self.node else { return Ok(None) };
        let labs = Labs::of_user();
        labs.read(self.lab_name())?.node(node)?;
        Ok(Some((labs.dir(self.lab_name()), node)))
    }

    /// Returns the name of the selected lab.
    pub(super) fn lab_name(&self) -> &str {
        self.lab.as_deref().unwrap_or_else(|| default_lab())
    }
}

/// Returns the lab that commands use without `--lab`.
pub(super) fn default_lab() -> &'static str {
    lab_of_environment().unwrap_or("lab")
}

/// Returns the lab that `$WEFT_LAB` names. `weft lab run` sets it.
pub(super) fn lab_of_environment() -> Option<&'static str> {
    static NAME: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("WEFT_LAB").ok());
    NAME.as_deref().filter(|name| !name.is_empty())
}

/// Returns a client for the daemon of the secondary `network` if given, otherwise for `socket`.
pub(super) fn admin_of(socket: &Path, network: Option<&str>) -> Admin {
    match network {
        Some(network) => Admin::new(PathsConfig::of_secondary(network).socket()),
        None => Admin::new(socket),
    }
}

#[derive(Debug, Args)]
pub(super) struct OutputArgs {
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    output: Format,
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Human-readable tables
    Table,
    /// Machine-readable JSON
    Json,
}

impl OutputArgs {
    pub(super) fn is_json(&self) -> bool {
        self.output == Format::Json
    }

    /// Writes `value` as JSON, or calls `table` for table output.
    pub(super) fn print<W: Write>(
        &self,
        value: &impl Serialize,
        out: &mut W,
        table: impl FnOnce(&mut W) -> io::Result<()>,
    ) -> Result<()> {
        if self.is_json() {
            serde_json::to_writer_pretty(&mut *out, value)?;
            writeln!(out)?;
        } else {
            table(out)?;
        }
        Ok(())
    }
}
