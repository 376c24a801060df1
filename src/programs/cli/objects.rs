//! `weft objects` and `weft validate`: cluster objects and their validation errors.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use conf::source::{self, Listing};

use super::args::{OutputArgs, ViewArgs};
use super::offline::configuration;
use super::table::Table;

/// List accepted, refused and ignored cluster objects, with reasons
///
/// Objects come from the Kubernetes API server or, without one, from `weft apply` and the manifests
/// in the directory `[objects] dir`, by default /etc/weft/manifests.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft objects
  sudo weft objects -o json | jq -r '.refused[] | \"\\(.file):\\(.line): \\(.field): \\(.reason)\"'")]
pub(super) struct ObjectsArgs {
    #[command(flatten)]
    view: ViewArgs,
}

/// Validate manifests and report each error with its file, line and field
///
/// Loads a directory or file the same way as the daemon, but offline. Also detects conflicts
/// between objects, such as two Services with the same address or a duplicate name.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft validate manifests/
  weft validate --config weft.toml manifests/    use the address ranges in weft.toml
  weft validate -o json web.yaml | jq .refused

Exit codes: 0 valid, 1 invalid, 2 usage error.")]
pub(super) struct ValidateArgs {
    /// Manifest directory or file
    path: PathBuf,

    /// Configuration file with the Service ranges [default: built-in defaults]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn objects(arguments: &ObjectsArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.view.target.admin()?;
    let listing = admin.objects()?;
    let rejected = if listing.refused.is_empty() { 0 } else { admin.status()?.objects.refused };
    arguments.view.output.print(&listing, out, |out| print_listing(&listing, rejected, out))
}

pub(super) fn validate(arguments: &ValidateArgs, out: &mut impl Write) -> Result<ExitCode> {
    let config = configuration(arguments.config.as_deref())?;
    let (directory, state, _) =
        source::load_into(&arguments.path, config.cluster_state()).map_err(anyhow::Error::msg)?;
    let mut listing = directory.listing(&state);
    listing.problems.extend(directory.foreign_policies());
    let rejected = directory.counts(&state).refused;
    arguments.output.print(&listing, out, |out| print_listing(&listing, rejected, out))?;
    out.flush()?;
    let is_valid = listing.refused.is_empty() && listing.problems.is_empty();
    Ok(if is_valid { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints a listing. It has one entry per error, so `rejected` gives the number of objects.
fn print_listing(listing: &Listing, rejected: usize, out: &mut impl Write) -> io::Result<()> {
    let Listing { accepted, refused, ignored, problems } = listing;
    for problem in problems {
        writeln!(out, "{problem}\n")?;
    }
    let title = |kind: &str, namespace: &str, name: &str| match (namespace, name) {
        (_, "") => kind.to_owned(),
        ("", name) => format!("{kind} {name}"),
        (namespace, name) => format!("{kind} {namespace}/{name}"),
    };
    let mut table = Table::new(["ACCEPTED", "AT", "BUT"]);
    for object in accepted {
        table.row([
            title(&object.kind, &object.namespace, &object.name),
            location(&object.file, object.line),
            object.notes.join("; "),
        ]);
    }
    if !accepted.is_empty() {
        writeln!(out, "{table}")?;
    }
    let mut table = Table::new(["IGNORED", "AT", "WHY"]);
    for object in ignored {
        table.row([
            title(&object.kind, &object.namespace, &object.name),
            location(&object.file, object.line),
            object.reason.clone(),
        ]);
    }
    if !ignored.is_empty() {
        writeln!(out, "{table}")?;
    }
    // Use the compiler diagnostic format so that editors can jump to the location.
    for object in refused {
        let title = title(&object.kind, &object.namespace, &object.name);
        // An error without a file already starts with the object's name.
        let is_named = title.is_empty() || object.file.is_empty();
        let text = if is_named { object.to_string() } else { format!("{object} ({title})") };
        writeln!(out, "{}", text.replace(char::is_control, "\u{fffd}"))?;
    }
    if !refused.is_empty() {
        writeln!(out)?;
    }
    writeln!(out, "{} accepted, {rejected} refused, {} ignored", accepted.len(), ignored.len())
}

/// Formats the file and line of an object. Objects from an API server have neither.
fn location(file: &str, line: usize) -> String {
    if file.is_empty() { "API server".to_owned() } else { format!("{file}:{line}") }
}
