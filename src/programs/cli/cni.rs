//! `weft cni install`: installation of the CNI plugin and its conflist.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use admin_client::Admin;
use anyhow::{Context, Result, bail};
use api::Status;
use clap::{Args, Subcommand};
use cni::args::is_name;
use cni::config::{CAPABILITIES, DEFAULT_NAME, PLUGIN, PORT_MAPPINGS};
use serde_json::{Value, json};

use super::args::TargetArgs;

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Install the CNI plugin and its conflist for container runtimes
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

/// Subcommands of `weft cni`.
#[derive(Debug, Subcommand)]
pub(super) enum CniCommand {
    /// Install the plugin, then the conflist, once the node can attach pods
    ///
    /// A runtime treats the node as ready as soon as a conflist exists, so nothing is written until
    /// the daemon is running and has a subnet. Each file is replaced atomically.
    ///
    /// The conflist of a secondary network is named after the network. Its file name sorts after
    /// the others, because runtimes use the first file as the default network.
    #[command(after_help = "\
Examples:
  sudo weft cni install --wait 60
  sudo weft cni install --network blue")]
    Install(CniInstallArgs),
}

/// `weft cni install`.
#[derive(Debug, Args)]
pub(super) struct CniInstallArgs {
    /// CNI plugin directory
    #[arg(long, value_name = "DIR", default_value = "/opt/cni/bin")]
    bin_dir: PathBuf,

    /// CNI configuration directory
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    conf_dir: PathBuf,

    /// File name of the conflist; runtimes use the first in lexical order [default:
    /// 10-weft.conflist, or 90-weft-NAME.conflist for a conflist with another name]
    #[arg(long, value_name = "NAME")]
    file: Option<String>,

    /// Network name in the conflist; each runtime on a node needs its own [default: weft, or the
    /// name of the secondary network]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// CNI specification version. 1.1.0 adds GC and STATUS, and must be supported by the runtime
    /// and by all chained plugins [default: 1.0.0]
    #[arg(long, value_name = "VERSION")]
    #[arg(value_parser = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"])]
    cni_version: Option<String>,

    /// Time to wait for the node to become ready
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u16).range(0..=3600))]
    wait: u16,
}

pub(super) fn run(arguments: &CniArgs, out: &mut impl Write) -> Result<()> {
    let CniCommand::Install(install) = &arguments.command;
    if let Some(name) = install.name.as_deref().filter(|name| !is_name(name)) {
        bail!(
            "invalid --name {name:?}: start with a letter or digit, followed by letters, digits, \
             `_`, `.` or `-`"
        );
    }
    let admin = arguments.target.admin()?;
    let status = wait_until_ready(&admin, Duration::from_secs(install.wait.into()))?;
    let program = std::env::current_exe().context("cannot locate the weft executable")?;
    let plugin = install.bin_dir.join(PLUGIN);
    // Write the conflist last: once it exists, the runtime treats the node as ready and calls the
    // plugin.
    let file =
        File::open(&program).with_context(|| format!("cannot read {}", program.display()))?;
    replace(&plugin, 0o755, file)?;
    let content = conflist(install, &status.network, status.secondary, admin.socket());
    let file = install.file.clone().unwrap_or_else(|| file_of(&content));
    let list = install.conf_dir.join(file);
    replace(&list, 0o644, format!("{content:#}\n").as_bytes())?;
    writeln!(out, "installed {} and {}", plugin.display(), list.display())?;
    Ok(())
}

/// Waits until the node can attach pods, so that a runtime does not use it too early.
fn wait_until_ready(admin: &Admin, timeout: Duration) -> Result<Status> {
    let deadline = Instant::now() + timeout;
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
            bail!("nothing was written: {why} (use --wait SECONDS to wait)");
        }
        pause();
    }
}

/// Sleeps between polls: the daemon sends no readiness notification.
#[allow(clippy::disallowed_methods)]
pub(super) fn pause() {
    std::thread::sleep(POLL_INTERVAL);
}

fn conflist(install: &CniInstallArgs, network: &str, is_secondary: bool, socket: &Path) -> Value {
    // Host ports are not forwarded to secondary networks.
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
    // With `cniVersions`, Multus would answer a 1.0.0 request with a 1.1.0 result.
    let version = install.cni_version.as_deref().unwrap_or("1.0.0");
    json!({ "cniVersion": version, "name": name, "plugins": [plugin] })
}

/// Returns the default file name of a conflist. Runtimes use the first file as the default network.
fn file_of(list: &Value) -> String {
    match list["name"].as_str() {
        None | Some(DEFAULT_NAME) => "10-weft.conflist".to_owned(),
        Some(name) => format!("90-weft-{name}.conflist"),
    }
}

/// Replaces a file atomically.
pub(super) fn replace(path: &Path, mode: u32, mut content: impl Read) -> Result<()> {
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
        // The temporary file may not exist.
        let _ = fs::remove_file(&new);
    }
    written.with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn file_is_replaced_atomically() {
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
        assert_eq!(
            fs::read_dir(path.parent().unwrap()).unwrap().count(),
            1,
            "temporary file remains"
        );
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
    }

    #[test]
    fn generated_conflist_is_valid() {
        let mut install = CniInstallArgs {
            bin_dir: "/opt/cni/bin".into(),
            conf_dir: "/etc/cni/net.d".into(),
            file: None,
            name: None,
            cni_version: None,
            wait: 0,
        };
        let list = conflist(&install, "prod", false, Path::new("/run/other/weftd.sock"));
        let mut config = list["plugins"][0].clone();
        config["cniVersion"] = list["cniVersion"].clone();
        config["name"] = list["name"].clone();
        let conf = cni::config::NetConf::read(&config, cni::config::Strictness::Strict).unwrap();
        assert_eq!(conf.socket, Path::new("/run/other/weftd.sock"));
        let default = Path::new(cni::config::DEFAULT_SOCKET);
        let list = conflist(&install, "prod", false, default);
        assert_eq!(list["name"], "weft");
        let shipped = include_str!("../../../conf/cni/10-weft.conflist");
        assert_eq!(list, serde_json::from_str::<Value>(shipped).unwrap());
        install.cni_version = Some("0.4.0".into());
        let old = conflist(&install, "prod", false, default);
        assert_eq!((&old["cniVersion"], list.get("cniVersions")), (&json!("0.4.0"), None));
        install.name = Some("podman".into());
        let named = conflist(&install, "prod", false, default);
        assert_eq!(named["plugins"][0]["network"], "prod");
        assert_eq!(file_of(&list), "10-weft.conflist");
        assert_eq!(file_of(&named), "90-weft-podman.conflist", "needs a separate file");
        assert_eq!(
            list["plugins"][0]["capabilities"],
            json!({ "ips": true, "mac": true, "dns": true, "bandwidth": true, "portMappings": true })
        );

        install.name = None;
        let blue = conflist(&install, "blue", true, Path::new("/run/weft-blue/weftd.sock"));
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
