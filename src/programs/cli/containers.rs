//! `weft containers setup`: the network `weft` in podman or Docker.

use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::symlink;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use admin_client::Admin;
use anyhow::{Context as _, Result, ensure};
use api::Status;
use clap::{Args, Subcommand, ValueEnum};
use cni::config::CAPABILITIES;
use ipnetwork::IpNetwork;
use node::docker::relay::{self, Plugin};
use plan::inputs::membership::DEFAULT_NETWORK;
use serde_json::{Value, json};

use super::args::TargetArgs;
use super::cni::replace;
use super::podman::PLUGIN;

/// How long the daemon may take to notice a new Docker plugin.
const RELAY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a new node may take to claim its subnet.
const SUBNET_TIMEOUT: Duration = Duration::from_secs(20);

const NETAVARK_PLUGINS: &str = "/usr/local/libexec/netavark";

const OLD_NETAVARK: &str = "netavark plugins need podman 4.6 and netavark 1.6. With older versions, as on Debian 12, \
    install containernetworking-plugins, stop all containers and set `network_backend = \"cni\"` under [network] in \
    /etc/containers/containers.conf";

/// Connect podman or Docker to this node
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  sudo weft containers setup podman")]
pub(super) struct ContainersArgs {
    #[command(subcommand)]
    command: ContainersCommand,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Subcommand)]
enum ContainersCommand {
    /// Install the runtime's plugin and create its network. Can be repeated
    #[command(
        after_help = "Examples:\n  sudo weft containers setup podman\n  sudo weft containers setup docker"
    )]
    Setup {
        /// The container runtime, which must run as root
        runtime: Runtime,
        /// The network's name. Containers reach each other only if they share a network
        #[arg(long, default_value = DEFAULT_NETWORK)]
        name: String,
    },
    /// Pass Docker's calls from the socket on standard input to the daemon
    #[command(hide = true)]
    Relay,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Runtime {
    Podman,
    Docker,
}

pub(super) fn run(arguments: &ContainersArgs, out: &mut impl Write) -> Result<()> {
    let ContainersCommand::Setup { runtime, name } = &arguments.command else {
        return relay::run(arguments.target.admin()?.socket());
    };
    ensure!(
        cni::args::is_name(name),
        "invalid --name {name:?}: use letters, digits, `_`, `.` and `-`"
    );
    let admin = arguments.target.admin()?;
    let example = match runtime {
        Runtime::Podman => podman(&admin, name)?,
        Runtime::Docker => docker(&admin, name, out)?,
    };

    Ok(writeln!(
        out,
        "The network {name} is ready. Start a container with:\n  {example} --name web --label app=web IMAGE"
    )?)
}

fn podman(admin: &Admin, name: &str) -> Result<String> {
    let (network, socket) = (admin.status()?.network, path::absolute(admin.socket())?);
    let search = std::env::var_os("PATH").unwrap_or_default();
    let program = std::env::split_paths(&search)
        .map(|directory| directory.join("podman"))
        .find(|path| path.is_file());
    let program = path::absolute(program.context("podman is not installed")?)?;
    let exists = driver_of(&program, name).is_some();
    if output(&program, &["info", "--format", "{{.Host.NetworkBackend}}"])? == "cni" {
        let file = PathBuf::from(format!("/etc/cni/net.d/95-{PLUGIN}-{name}.conflist"));
        ensure!(
            !exists || file.exists(),
            "podman has another network named {name}: remove it, or use --name"
        );
        link_plugin("/usr/local/libexec/cni")?;
        let capabilities: Value = CAPABILITIES
            .into_iter()
            .chain(["aliases"])
            .map(|capability| (capability, true))
            .collect();
        let options = json!({ "podman": program, "socket": socket, "network": network });
        let plugin =
            json!({ "type": PLUGIN, "capabilities": capabilities, "args": { "podman": options } });
        let list = json!({ "cniVersion": "1.0.0", "name": name, "plugins": [plugin] });
        replace(&file, 0o644, format!("{list:#}\n").as_bytes())?;
    } else {
        link_plugin(NETAVARK_PLUGINS)?;
        // Compose files name the driver `weft`. A link of that name would run the command line.
        let script = format!("#!/bin/sh\nexec {NETAVARK_PLUGINS}/{PLUGIN} \"$@\"\n");
        replace(&Path::new(NETAVARK_PLUGINS).join(DEFAULT_NETWORK), 0o755, script.as_bytes())?;
        let options = [
            format!("podman={}", program.display()),
            format!("socket={}", socket.display()),
            format!("network={network}"),
        ];
        let options = options.iter().flat_map(|option| ["--opt", option]);
        let create = Vec::from_iter(["--disable-dns"].into_iter().chain(options));
        create_network(&program, (name, PLUGIN), &create).context(OLD_NETAVARK)?;
    }
    Ok(format!("podman run --network {name}"))
}

fn docker(admin: &Admin, name: &str, out: &mut impl Write) -> Result<String> {
    let program = Path::new("docker");
    let host = output(program, &["context", "inspect", "--format", "{{.Endpoints.docker.Host}}"])?;
    let engine = host
        .strip_prefix("unix://")
        .with_context(|| format!("{host} is not a Docker Engine on this host"))?;
    let address = Plugin::address(&path::absolute(admin.socket())?);
    // Compose files name the driver `weft`, whichever network is set up first.
    let usual = Some(Plugin::named(DEFAULT_NETWORK)).filter(|plugin| !plugin.spec.exists());
    for plugin in usual.into_iter().chain([Plugin::named(name)]) {
        replace(&plugin.spec, 0o644, address.as_bytes())?;
    }
    // Docker keeps the address that it finds first. Without the relay, it calls the daemon directly.
    let deadline = Instant::now() + RELAY_TIMEOUT;
    while !Plugin::named(name).socket.exists() && Instant::now() < deadline {
        super::cni::pause();
    }
    let status = status_with_subnet(admin)?;
    // The network may be older than the daemon's state.
    admin.set_docker_engine(engine)?;

    let mut options = vec![format!("--opt=engine={engine}")];
    match status.addresses.iter().find(|pool| pool.prefix.is_ipv4()) {
        Some(pool) => {
            // Docker accepts `--ip` only within the subnet, and the node may get another one.
            let ranges = admin.leases()?.ranges;
            let range = ranges.into_iter().find(|range| range.contains(pool.prefix.ip()));
            let subnet = range.unwrap_or(pool.prefix);
            options.extend([format!("--ipam-driver={name}"), format!("--subnet={subnet}")]);

            if let Some(former) = subnet_of(program, name).filter(|known| *known != subnet) {
                writeln!(
                    out,
                    "Docker accepts --ip only in {former}, which this network was created with. To use \
                     {subnet}, remove its containers, run `docker network rm {name}` and repeat this command."
                )?;
            }
        }
        None => options.push("--ipam-driver=null".to_owned()),
    }
    create_network(program, (name, name), &Vec::from_iter(options.iter().map(String::as_str)))?;
    Ok(format!("docker run --network {name}"))
}

/// Waits for the node's subnet, which it lacks for a moment after `weft init` or `weft join`.
fn status_with_subnet(admin: &Admin) -> Result<Status> {
    let deadline = Instant::now() + SUBNET_TIMEOUT;
    loop {
        let status = admin.status()?;
        if !status.addresses.is_empty() {
            return Ok(status);
        }

        ensure!(Instant::now() < deadline, "this node has no subnet yet: see `weft status`");
        super::cni::pause();
    }
}

/// Returns the driver of a network, if it exists. The runtimes also take a name for the start of an ID.
fn driver_of(program: &Path, name: &str) -> Option<String> {
    let found =
        output(program, &["network", "inspect", "--format", "{{.Name}} {{.Driver}}", name]).ok()?;
    Some(found.strip_prefix(name)?.strip_prefix(' ')?.to_owned())
}

/// Returns the subnet of a Docker network that an earlier setup has created.
fn subnet_of(program: &Path, name: &str) -> Option<IpNetwork> {
    let format = "{{.Name}} {{if .Options.engine}}{{(index .IPAM.Config 0).Subnet}}{{end}}";
    let found = output(program, &["network", "inspect", "--format", format, name]).ok()?;
    found.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()
}

/// Creates a network, unless it exists with this driver.
fn create_network(program: &Path, (name, driver): (&str, &str), options: &[&str]) -> Result<()> {
    if let Some(known) = driver_of(program, name) {
        ensure!(
            known == driver || known == DEFAULT_NETWORK,
            "the network {name} exists with the driver {known}: remove it, or use --name"
        );
        return Ok(());
    }
    output(program, &[&["network", "create", "--driver", driver], options, &[name]].concat())
        .map(drop)
}

/// Links the plugin to this executable, so that it follows upgrades.
fn link_plugin(directory: &str) -> Result<()> {
    let path = Path::new(directory).join(PLUGIN);
    let link = || {
        fs::create_dir_all(directory)?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => symlink(std::env::current_exe()?, &path),
        }
    };
    link().with_context(|| format!("cannot create {}", path.display()))
}

fn output(program: &Path, arguments: &[&str]) -> Result<String> {
    let line = format!("{} {}", program.display(), arguments.join(" "));
    let output = Command::new(program)
        .args(arguments)
        .output()
        .with_context(|| format!("cannot run `{line}`"))?;
    ensure!(
        output.status.success(),
        "`{line}` failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
