//! What commands have in common: whom to ask, and how to write the answer.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{Args, ValueEnum};
use conf::PathsConfig;
use serde::Serialize;

use crate::admin::client::Admin;
use crate::lab::{self, Labs};

/// A question to a daemon, and nothing besides.
#[derive(Debug, Args)]
pub(super) struct ViewArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,

    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Which daemon to ask.
#[derive(Debug, Args)]
pub(super) struct TargetArgs {
    /// The daemon's admin socket
    #[arg(long, global = true, value_name = "PATH", default_value = cni::config::DEFAULT_SOCKET)]
    #[arg(conflicts_with_all = ["lab", "node"])]
    socket: PathBuf,

    /// Asks the daemon of this secondary network, and not that of the node's own
    #[arg(long, global = true, value_name = "NAME", conflicts_with_all = ["socket", "lab", "node"])]
    network: Option<String>,

    /// Looks at a node of this lab [default with --node: lab]
    #[arg(long, global = true, value_name = "NAME", requires = "node")]
    pub(super) lab: Option<String>,

    /// Looks at this node of a lab, such as n1
    #[arg(long, global = true, value_name = "NODE")]
    pub(super) node: Option<String>,
}

impl TargetArgs {
    /// The daemon that the user has named.
    pub(super) fn admin(&self) -> Result<Admin> {
        Ok(match self.lab_node()? {
            Some((lab, node)) => Admin::new(lab::socket(&lab, node)),
            None => admin_of(&self.socket, self.network.as_deref()),
        })
    }

    /// The node of a lab that the user has named, behind the lab's directory.
    pub(super) fn lab_node(&self) -> Result<Option<(PathBuf, &str)>> {
        let Some(node) = &self.node else { return Ok(None) };
        let labs = Labs::of_user();
        labs.read(self.lab_name())?.node(node)?;
        Ok(Some((labs.dir(self.lab_name()), node)))
    }

    /// The lab that a node is of.
    pub(super) fn lab_name(&self) -> &str {
        self.lab.as_deref().unwrap_or("lab")
    }
}

/// The daemon at `socket`, or that of a secondary network.
pub(super) fn admin_of(socket: &Path, network: Option<&str>) -> Admin {
    match network {
        Some(network) => Admin::new(PathsConfig::of_secondary(network).socket()),
        None => Admin::new(socket),
    }
}

#[derive(Debug, Args)]
pub(super) struct OutputArgs {
    /// How to write the result
    #[arg(short, long, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    output: Format,
}

/// How results are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Tables for people.
    Table,
    /// JSON for programs.
    Json,
}

impl OutputArgs {
    pub(super) fn is_json(&self) -> bool {
        self.output == Format::Json
    }

    /// Writes `value` as JSON, or as `table` does.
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
