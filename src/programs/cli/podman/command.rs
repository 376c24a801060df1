//! podman's own commands, on the storage of the podman process that has called the plugin.

use std::fs;
use std::os::unix::process::parent_id;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The global flags that decide which containers and events podman finds.
const STORAGE_FLAGS: [&str; 12] = [
    "--cni-config-dir",
    "--db-backend",
    "--events-backend",
    "--imagestore",
    "--module",
    "--network-config-dir",
    "--root",
    "--runroot",
    "--storage-driver",
    "--storage-opt",
    "--tmpdir",
    "--transient-store",
];

/// The global flags that take no value.
const SWITCHES: [&str; 6] =
    ["--debug", "--noout", "--syslog", "--trace", "--transient-store", "-D"];

/// How far up podman can be: netavark, and a wrapper of either, may be in between.
const ANCESTORS_MAX: usize = 4;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Podman {
    program: String,
    flags: Vec<String>,
}

impl Podman {
    pub(super) fn like_caller(program: &str) -> Self {
        let flags = split(arguments_of_caller().unwrap_or_default()).storage_flags;
        Self { program: program.to_owned(), flags }
    }

    /// Returns the output of a command that has succeeded.
    pub(super) fn output(&self, arguments: &[&str]) -> Result<Vec<u8>> {
        let mut command = Command::new(&self.program);
        let output = command.args(&self.flags).args(arguments).stdin(Stdio::null()).output()?;

        ensure!(output.status.success(), "podman {arguments:?} ended with {}", output.status);
        Ok(output.stdout)
    }

    pub(super) fn query(&self, arguments: &[&str]) -> Result<Value> {
        Ok(serde_json::from_slice(&self.output(arguments)?)?)
    }
}

/// Whether the caller is `podman network reload`, which removes a container's networks and adds them again.
pub(super) fn is_reload() -> bool {
    arguments_of_caller().is_some_and(|words| {
        split(words).rest.starts_with(&["network", "reload"].map(String::from))
    })
}

fn arguments_of_caller() -> Option<Vec<String>> {
    let mut process = parent_id().to_string();

    for _ in 0..ANCESTORS_MAX {
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);

        if field("Name:")? == "podman" {
            let line = fs::read(format!("/proc/{process}/cmdline")).ok()?;
            let line = String::from_utf8_lossy(&line);
            return Some(line.split_terminator('\0').skip(1).map(str::to_owned).collect());
        }
        field("PPid:")?.clone_into(&mut process);
    }
    None
}

struct CommandLine {
    /// Those of the flags before the subcommand that select the storage, each as one word.
    storage_flags: Vec<String>,
    rest: Vec<String>,
}

fn split(arguments: Vec<String>) -> CommandLine {
    let mut arguments = arguments.into_iter().peekable();
    let mut flags = Vec::new();

    while let Some(mut flag) = arguments.next_if(|word| word.starts_with('-')) {
        if !flag.contains('=') && !SWITCHES.contains(&flag.as_str()) {
            flag = format!("{flag}={}", arguments.next().unwrap_or_default());
        }

        let name = flag.split_once('=').map_or(flag.as_str(), |(name, _)| name);
        if STORAGE_FLAGS.contains(&name) {
            flags.push(flag);
        }
    }
    CommandLine { storage_flags: flags, rest: arguments.collect() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_storage_flags_before_the_subcommand_count() {
        let line = "--log-level debug --root /a --syslog --transient-store --tmpdir=/b run image --root /c";
        let line = super::split(line.split(' ').map(str::to_owned).collect());
        assert_eq!(line.storage_flags, ["--root=/a", "--transient-store", "--tmpdir=/b"]);
        assert_eq!(line.rest, ["run", "image", "--root", "/c"]);
    }
}
