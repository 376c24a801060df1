//! The program `nft`, which loads the rulesets that `plan` returns.

use std::process::Command;
use std::time::Duration;

use conf::NodeConfig;
use plan::outputs::ruleset::Ruleset;

use super::command;

/// Name of the primary network's table, in the `inet` family.
pub const TABLE: &str = "weft";

/// How long `nft` may be idle, which is well below the 30 s after which the watchdog ends the daemon.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The oldest `nft` that is known to accept all rules.
pub(super) const VERSION_MIN: &str = "1.0.6";

/// Returns the table name of a network. Each network has its own table.
pub fn table_of(config: &NodeConfig) -> String {
    match config.secondary {
        true => format!("{TABLE}-{}", config.network),
        false => TABLE.to_owned(),
    }
}

/// An error from running `nft`.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `nft` is not installed.
    #[error(
        "the program `nft` was not found: pods can reach pods and nodes but not external hosts, and \
         node ports, host ports and external IPs are reachable only from pods. Install the nftables \
         package, or set `masquerade = false` under [host] to run without these features"
    )]
    Missing,
    /// `nft` did not run.
    #[error("running `nft` failed: {cause}")]
    Run {
        /// The underlying I/O error.
        cause: std::io::Error,
    },
    /// `nft` exited with an error.
    #[error("`nft` refused table `inet {table}`: {why}")]
    Refused {
        /// The table's name.
        table: String,
        /// The error output of `nft`.
        why: String,
    },
}

/// Runs a script in one transaction.
///
/// # Errors
/// Fails if `nft` is missing or rejects the script. The table is then unchanged.
pub fn change(script: &str) -> Result<(), Error> {
    run(TABLE, script)
}

/// Removes the table, if it exists.
///
/// # Errors
/// Fails if `nft` is missing or fails.
pub fn remove(table: &str) -> Result<(), Error> {
    run(table, &removal(table))
}

/// Returns the commands that delete a table. Declaring it first makes them valid when there is none.
pub(super) fn removal(table: &str) -> String {
    format!("table inet {table}\ndelete table inet {table}\n")
}

/// Returns the commands that fill an empty table.
pub(super) fn declaration(family: &str, table: &str, ruleset: &Ruleset) -> String {
    format!("table {family} {table} {{\n{ruleset}}}\n")
}

/// Joins the elements of a set.
pub(super) fn list(items: impl IntoIterator<Item: ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

pub(super) fn run(table: &str, script: &str) -> Result<(), Error> {
    execute(table, &["-f", "-"], script).map(drop)
}

/// Asks the kernel whether it would accept a script.
pub(super) fn check(script: &str) -> Result<(), Error> {
    execute(TABLE, &["--check", "-f", "-"], script).map(drop)
}

/// Returns the output of `nft --json list chains`.
pub(super) fn list_chains() -> Result<Vec<u8>, Error> {
    execute(TABLE, &["--json", "list", "chains"], "")
}

/// Returns a table's rules with their handles, and without the values of counters.
pub(super) fn list_table(family: &str, table: &str) -> Result<String, Error> {
    let output = execute(table, &["--handle", "--stateless", "list", "table", family, table], "")?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// Returns the version of `nft` if that is older than [`VERSION_MIN`].
pub(super) fn outdated_version() -> Result<Option<String>, Error> {
    let output = execute(TABLE, &["--version"], "")?;
    let output = String::from_utf8_lossy(&output);
    let version = output.split(' ').find_map(|word| word.strip_prefix('v'));

    let numbers = |text: &str| Vec::from_iter(text.split('.').map(|part| part.parse::<u32>().ok()));
    Ok(version.filter(|version| numbers(version) < numbers(VERSION_MIN)).map(str::to_owned))
}

fn execute(table: &str, arguments: &[&str], input: &str) -> Result<Vec<u8>, Error> {
    match command::run(Command::new("nft").args(arguments), input.to_owned(), TIMEOUT) {
        Ok(output) if output.status.success() => Ok(output.stdout),
        Ok(output) => {
            Err(Error::Refused { table: table.to_owned(), why: command::stderr_line(&output) })
        }
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => Err(Error::Missing),
        Err(cause) => Err(Error::Run { cause }),
    }
}
