//! `weft cni install`: the plugin and the network list, for container runtimes to find.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use cni::args::is_name;
use cni::config::{CAPABILITIES, DEFAULT_NAME, PLUGIN, PORT_MAPPINGS};
use serde_json::{Value, json};

use super::args::TargetArgs;
use crate::admin::client::Admin;
use crate::api::Status;

/// How often a node that is not ready yet is looked at again.
const LOOK: Duration = Duration::from_millis(200);

/// Writes the plugin and the network list to where container runtimes look for them
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft cni install
  sudo weft cni install --wait 60      as the last step of setting a node up
  sudo weft cni install --bin-dir /usr/lib/cni --cni-version 0.4.0")]
pub(super) struct CniArgs {
    #[command(subcommand)]
    command: CniCommand,

    #[command(flatten)]
    target: TargetArgs,
}

/// What to do about container runtimes.
#[derive(Debug, Subcommand)]
pub(super) enum CniCommand {
    /// Writes the plugin, then the network list, once the node can attach pods
    ///
    /// A runtime takes a node with a network list for ready. Each file is replaced whole; nothing is written as long
    /// as the daemon does not run, or has no subnet.
    ///
    /// The list of a secondary network has its name, and a file behind the others: a runtime's default network is the
    /// first.
    #[command(after_help = "\
Examples:
  sudo weft cni install --wait 60
  sudo weft cni install --network blue")]
    Install(CniInstallArgs),
}

/// `weft cni install`.
#[derive(Debug, Args)]
pub(super) struct CniInstallArgs {
    /// Where runtimes look for plugins
    #[arg(long, value_name = "DIR", default_value = "/opt/cni/bin")]
    bin_dir: PathBuf,

    /// Where runtimes look for network lists
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    conf_dir: PathBuf,

    /// The list's file; runtimes take the first one in the order of the names [default: 10-weft.conflist, or
    /// 90-weft-NAME.conflist for a list with another name]
    #[arg(long, value_name = "NAME")]
    file: Option<String>,

    /// The list's name; each runtime of a node needs one of its own [default: weft, or the secondary network's]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// Speaks no other version of the specification, for plugins of the list that know none [default: 1.0.0, and 1.1.0
    /// with runtimes that know it]
    #[arg(long, value_name = "VERSION")]
    #[arg(value_parser = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"])]
    cni_version: Option<String>,

    /// Waits so long for the node to become ready
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=3600))]
    wait: u16,
}

pub(super) fn run(arguments: &CniArgs, out: &mut impl Write) -> Result<()> {
    let CniCommand::Install(install) = &arguments.command;
    if let Some(name) = install.name.as_deref().filter(|name| !is_name(name)) {
        bail!(
            "--name {name:?} cannot name a list: start with a letter or digit, then letters, digits, `_`, `.` and `-`"
        );
    }
    let admin = arguments.target.admin()?;
    let status = wait_until_ready(&admin, Duration::from_secs(install.wait.into()))?;
    let program = std::env::current_exe().context("cannot find this program's file")?;
    let plugin = install.bin_dir.join(PLUGIN);
    // The list last: a runtime that sees it takes the node for ready and calls the plugin.
    let file =
        File::open(&program).with_context(|| format!("cannot read {}", program.display()))?;
    replace(&plugin, 0o755, file)?;
    let content = network_list(install, &status.network, status.secondary, admin.socket());
    let file = install.file.clone().unwrap_or_else(|| file_of(&content));
    let list = install.conf_dir.join(file);
    replace(&list, 0o644, format!("{content:#}\n").as_bytes())?;
    writeln!(out, "{} and {} are written", plugin.display(), list.display())?;
    Ok(())
}

/// Only a node that can attach pods is offered to a runtime.
fn wait_until_ready(admin: &Admin, patience: Duration) -> Result<Status> {
    let deadline = Instant::now() + patience;
    loop {
        let why = match admin.status() {
            Ok(status) if status.ready => return Ok(status),
            Ok(status) => {
                let problems: Vec<_> = status.problems.iter().map(|one| one.text.clone()).collect();
                let lease = format!("the lease is {}", status.lease_state.name());
                let texts = if problems.is_empty() { vec![lease] } else { problems };
                format!("the node is not ready: {}", texts.join("; "))
            }
            Err(error) => format!("{error:#}"),
        };
        if Instant::now() >= deadline {
            bail!("nothing was written: {why} (--wait SECONDS waits for it)");
        }
        pause();
    }
}

/// Another process's state can only be looked at again and again.
#[allow(clippy::disallowed_methods)]
fn pause() {
    std::thread::sleep(LOOK);
}

fn network_list(
    install: &CniInstallArgs,
    network: &str,
    is_secondary: bool,
    socket: &Path,
) -> Value {
    // No port of the node leads to a secondary network.
    let is_served = |name: &&&str| !is_secondary || **name != PORT_MAPPINGS;
    let capabilities = CAPABILITIES.iter().filter(is_served);
    let capabilities: serde_json::Map<_, _> =
        capabilities.map(|name| ((*name).to_owned(), Value::Bool(true))).collect();
    let mut plugin = json!({ "type": PLUGIN, "capabilities": capabilities });
    if socket != Path::new(cni::config::DEFAULT_SOCKET) {
        plugin["socket"] = json!(socket);
    }
    let default = if is_secondary { network } else { DEFAULT_NAME };
    let name = install.name.as_deref().unwrap_or(default);
    if ![DEFAULT_NAME, network].contains(&name) {
        plugin["network"] = json!(network);
    }
    let mut list = json!({ "cniVersion": "1.0.0", "name": name, "plugins": [plugin] });
    match &install.cni_version {
        Some(only) => list["cniVersion"] = json!(only),
        // A runtime takes the newest that it knows, and calls GC and STATUS from 1.1.0 on. Older ones do not look here.
        None => list["cniVersions"] = json!(["1.0.0", "1.1.0"]),
    }
    list
}

/// Each list has a file of its own. A runtime's default network is the first one.
fn file_of(list: &Value) -> String {
    match list["name"].as_str() {
        None | Some(DEFAULT_NAME) => "10-weft.conflist".to_owned(),
        Some(name) => format!("90-weft-{name}.conflist"),
    }
}

/// Writes a file so that at every moment the old one or the whole new one is there.
fn replace(path: &Path, mode: u32, mut content: impl Read) -> Result<()> {
    let directory = path.parent().unwrap_or_else(|| Path::new("/"));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let new = directory.join(format!(".{name}.{}.new", std::process::id()));
    let written = fs::create_dir_all(directory).and_then(|()| {
        let mut options = OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(mode).open(&new)?;
        io::copy(&mut content, &mut file)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        File::open(directory)?.sync_all()
    });
    if written.is_err() {
        // It may not have been made at all.
        let _ = fs::remove_file(&new);
    }
    written.with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_replaced_whole_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/10-weft.conflist");
        for text in ["a long first text", "short"] {
            replace(&path, 0o644, text.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        struct Broken;
        impl Read for Broken {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::Error::other("no"))
            }
        }
        assert!(replace(&path, 0o644, Broken).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "short");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1, "nothing is left");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
    }

    #[test]
    fn the_list_is_one_that_the_plugin_takes() {
        let mut install = CniInstallArgs {
            bin_dir: "/opt/cni/bin".into(),
            conf_dir: "/etc/cni/net.d".into(),
            file: None,
            name: None,
            cni_version: None,
            wait: 0,
        };
        let list = network_list(&install, "prod", false, Path::new("/run/other/weftd.sock"));
        let mut config = list["plugins"][0].clone();
        config["cniVersion"] = list["cniVersion"].clone();
        config["name"] = list["name"].clone();
        let conf = cni::config::NetConf::read(&config, cni::config::Strictness::Strict).unwrap();
        assert_eq!(conf.socket, Path::new("/run/other/weftd.sock"));
        let default = Path::new(cni::config::DEFAULT_SOCKET);
        let list = network_list(&install, "prod", false, default);
        assert_eq!(list["name"], "weft");
        let shipped = include_str!("../../conf/cni/10-weft.conflist");
        assert_eq!(list, serde_json::from_str::<Value>(shipped).unwrap());
        install.cni_version = Some("0.4.0".into());
        let old = network_list(&install, "prod", false, default);
        assert_eq!((&old["cniVersion"], old.get("cniVersions")), (&json!("0.4.0"), None));
        install.name = Some("podman".into());
        let named = network_list(&install, "prod", false, default);
        assert_eq!(named["plugins"][0]["network"], "prod");
        assert_eq!(file_of(&list), "10-weft.conflist");
        assert_eq!(file_of(&named), "90-weft-podman.conflist", "the other one stays");
        assert_eq!(
            list["plugins"][0]["capabilities"],
            json!({ "ips": true, "mac": true, "dns": true, "bandwidth": true, "portMappings": true })
        );

        install.name = None;
        let blue = network_list(&install, "blue", true, Path::new("/run/weft-blue/weftd.sock"));
        assert_eq!(blue["name"], "blue");
        assert_eq!(file_of(&blue), "90-weft-blue.conflist");
        assert_eq!(
            blue["plugins"][0],
            json!({
                "type": "weft-cni",
                "socket": "/run/weft-blue/weftd.sock",
                "capabilities": { "ips": true, "mac": true, "dns": true, "bandwidth": true },
            })
        );
    }
}
