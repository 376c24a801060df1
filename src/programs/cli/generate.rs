//! `weft completion` and `weft man`: shell completions and man pages generated from the command
//! definitions.

use std::io::Write;
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::{Args, Command};
use clap_complete::Shell;

/// Print a shell completion script
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  weft completion bash > ~/.local/share/bash-completion/completions/weft")]
pub(super) struct CompletionArgs {
    /// The shell to generate the script for
    shell: Shell,
}

pub(super) fn completion(
    arguments: &CompletionArgs,
    mut weft: Command,
    out: &mut impl Write,
) -> Result<()> {
    // clap_complete panics on a write error, such as a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut weft, "weft", &mut script);
    Ok(out.write_all(&script)?)
}

/// Writes one man page for each command and visible subcommand.
pub(super) fn man_pages(commands: [Command; 2], directory: &Path) -> Result<()> {
    let written = std::fs::create_dir_all(directory).and_then(|()| {
        commands.into_iter().try_for_each(|command| clap_mangen::generate_to(command, directory))
    });
    written.with_context(|| format!("cannot write man pages to {}", directory.display()))
}
