//! `weft init` and `weft join`: write a host's configuration and key file, and start the daemon.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use api::NodeStatus;
use clap::Args;
use conf::text::escape_line;
use conf::{NodeConfig, Seed};
use ipnetwork::IpNetwork;
use lab::{Interrupt, Wait};
use node::admin::client::Admin;
use overlay::alias::is_private;
use overlay::seal::{ClusterKey, FileError, KeyFile};
use overlay::state_file;
use overlay::underlay::{self, UnderlaySelector};
use serde_json::json;

use super::key;

/// How long `join` waits for contact with another node. That outlasts a try in each IP family.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Offset of the cluster DNS address in a Service range, as in kubeadm clusters.
const DNS_OFFSET: u8 = 10;

/// Create a network with this host as its first node
///
/// Writes the configuration, generates the cluster key, starts weftd through systemd, and prints
/// the command to run on the other hosts. An existing key is kept.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft init
  sudo weft init --network prod --underlay eth1 --pod-range 10.200.0.0/16")]
pub(super) struct InitArgs {
    /// Address, subnet or interface that other hosts reach this one on; `auto` uses the default
    /// route
    #[arg(long, value_name = "SELECTOR", default_value = "auto")]
    underlay: UnderlaySelector,

    #[command(flatten)]
    common: CommonArgs,
}

/// Add this host to an existing network
///
/// Reads the cluster key, writes the configuration, starts weftd through systemd, and waits for
/// contact with another node. `weft init` prints the complete command.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ssh root@192.168.10.11 weft key list --secret | sudo weft join 192.168.10.11
  sudo weft join 192.168.10.11 192.168.10.12 --network prod --secret-file keys.secret")]
pub(super) struct JoinArgs {
    /// Addresses or DNS names of existing nodes
    #[arg(required = true, value_name = "SEED")]
    seeds: Vec<Seed>,

    /// File with the output of `weft key list --secret` [default: standard input]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,

    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// Name of the network; the same on all hosts
    #[arg(long, value_name = "NAME", default_value = "weft")]
    network: String,

    /// Range of pod addresses; repeat for dual stack [default: 10.244.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pod_range: Vec<IpNetwork>,

    /// Range of ClusterIPs; repeat for dual stack [default: 10.96.0.0/12]
    #[arg(long, value_name = "CIDR")]
    service_range: Vec<IpNetwork>,

    /// Require encryption between the hosts, which also lets them join from behind NAT
    #[arg(long)]
    encrypt: bool,

    /// Configuration file to write. For any other than the default, the key file is written to the
    /// same directory and weftd is not started
    #[arg(long, value_name = "FILE", default_value = conf::DEFAULT_PATH)]
    config: PathBuf,

    /// Write the files but do not start weftd
    #[arg(long)]
    no_start: bool,

    /// Replace a different existing configuration and, for `join`, a different key file
    #[arg(long)]
    force: bool,
}

pub(super) fn init(arguments: &InitArgs, out: &mut impl Write) -> Result<()> {
    let common = &arguments.common;
    let underlay = underlay::choose(&arguments.underlay, &[]).map_err(|error| {
        if let overlay::error::Error::NoUnderlay { why, .. } = &error {
            return anyhow!(
                "cannot choose this host's address ({why}); select one with --underlay"
            );
        }
        error.into()
    })?;
    let underlay = match arguments.underlay == UnderlaySelector::Auto {
        true => node::daemon::avoid_shared_guest_address(underlay)?,
        false => underlay,
    };
    let seed = Seed { host: underlay.address.to_string(), port: None };
    let (text, config) = common.configuration(std::slice::from_ref(&seed))?;
    let key_path = &config.overlay.key_file;
    let _lock = key::lock(key_path)?;
    let keys = match KeyFile::load(key_path) {
        Err(FileError::Missing { .. }) => {
            KeyFile::new(ClusterKey::generate()?, &key::comment_or_host(None))
        }
        existing => existing?,
    };
    common.write_files(&text, &config, &keys, out)?;
    if common.force && common.uses_default_path() && arguments.underlay != UnderlaySelector::Auto {
        forget_underlay(&config)?;
    }
    writeln!(out, "This host's address is {seed} on {}.", underlay.interface)?;
    common.start_daemon(out)?;

    let ports = (config.overlay.vxlan_port, config.overlay.gossip_port);
    writeln!(out, "\nAllow UDP ports {} and {} between the hosts.", ports.0, ports.1)?;
    writeln!(out, "Then run on each other host:\n")?;
    let mut list = "weft key list --secret".to_owned();
    if !common.uses_default_path() {
        // The path is parsed twice, by the local shell and by the remote one.
        list += &format!(" --file {}", quote(&quote(&key_path.to_string_lossy())));
    }
    writeln!(out, "  ssh root@{seed} {list} | sudo weft join {seed}{}", common.shared_flags())?;
    if common.encrypt && is_private(underlay.address) {
        writeln!(
            out,
            "\n{seed} is a private address. On hosts at other sites, replace it with this host's public address or name."
        )?;
    }
    writeln!(
        out,
        "\nWithout SSH access, run `weft key list --secret` here and paste its output into `weft join`."
    )?;
    Ok(())
}

/// The daemon would otherwise stay on the interface that it chose before.
fn forget_underlay(config: &NodeConfig) -> Result<()> {
    let path = config.paths.state.join(overlay::underlay_pin::FILE);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", path.display())),
    }
}

pub(super) fn join(arguments: &JoinArgs, out: &mut impl Write) -> Result<()> {
    let common = &arguments.common;
    let (text, config) = common.configuration(&arguments.seeds)?;
    let is_own = |seed: &Seed| {
        seed.ip().is_some_and(|ip| underlay::choose(&UnderlaySelector::Address(ip), &[]).is_ok())
    };
    ensure!(
        !arguments.seeds.iter().all(is_own),
        "the seed is this host; name another node, or run `weft init` to create a network. To restore \
         a network's only seed, first save its key as {} with mode 0600",
        config.overlay.key_file.display()
    );
    let (source, secret) = key::read_secret(arguments.secret_file.as_deref())?;
    let keys = KeyFile::parse(&source, &secret.text())?;
    let key_path = &config.overlay.key_file;
    let lock = key::lock(key_path)?;
    if !common.force {
        match KeyFile::load(key_path) {
            Err(FileError::Missing { .. }) => {}
            existing => ensure!(
                existing?.keys().all(|old| keys.keys().any(|new| new.key == old.key)),
                "{} contains a different key; use --force to replace it",
                key_path.display()
            ),
        }
    }
    common.write_files(&text, &config, &keys, out)?;
    drop(lock);
    if common.start_daemon(out)? {
        let peer = wait_for_peer(&config)?;
        writeln!(out, "Joined network {}: in contact with node {}.", config.network, peer.name)?;
        let is_in_range =
            |lease: &&IpNetwork| config.lease.ranges.iter().any(|range| range.contains(lease.ip()));
        if let Some(lease) = peer.leases.iter().find(|lease| !is_in_range(lease)) {
            eprintln!(
                "warning: node {} uses {lease}, which is outside this host's pod ranges; if that is \
                 unintended, repeat this command with the network's --pod-range and --force",
                escape_line(&peer.name)
            );
        }
    }
    Ok(())
}

impl CommonArgs {
    fn uses_default_path(&self) -> bool {
        self.config == Path::new(conf::DEFAULT_PATH)
    }

    /// Returns the validated configuration as text and parsed. Fails if the text would replace a
    /// different file.
    fn configuration(&self, seeds: &[Seed]) -> Result<(String, NodeConfig)> {
        let text = self.render(seeds)?;
        let config = conf::parse(&self.config, &text).context("invalid options")?;
        let ranges =
            [("--pod-range", &config.lease.ranges), ("--service-range", &config.services.ranges)];
        for address in seeds.iter().filter_map(Seed::ip) {
            for (flag, ranges) in ranges {
                if let Some(range) = ranges.iter().find(|range| range.contains(address)) {
                    bail!("{range} contains the host address {address}; choose another {flag}");
                }
            }
        }
        let path = self.config.display();
        ensure!(
            !self.uses_default_path() || rustix::process::geteuid().is_root(),
            "writing {path} needs root; use sudo"
        );
        match std::fs::read(&self.config) {
            Ok(existing) => ensure!(
                self.force || existing == text.as_bytes(),
                "{path} already exists with different settings; use --force to replace it"
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read {path}")),
        }
        Ok((text, config))
    }

    /// Renders the configuration file. JSON strings and arrays are also valid TOML.
    fn render(&self, seeds: &[Seed]) -> Result<String> {
        let seeds: Vec<String> = seeds.iter().map(Seed::to_string).collect();
        let mut text = format!("network = {}\nseeds = {}\n", json!(self.network), json!(seeds));
        if !self.uses_default_path() {
            let key_file = std::path::absolute(&self.config)?.with_file_name("keys");
            let key_file = key_file.to_str().context("--config is not valid UTF-8")?;
            text += &format!("\n[overlay]\nkey_file = {}\n", json!(key_file));
        }
        if !self.pod_range.is_empty() {
            text += &format!("\n[lease]\nranges = {}\n", json!(self.pod_range));
        }
        if !self.service_range.is_empty() {
            let mut addresses = Vec::new();
            for range in &self.service_range {
                let address = range.iter().nth(DNS_OFFSET.into());
                addresses.push(address.with_context(|| format!("{range} is too small"))?);
            }
            text += &format!("\n[services]\nranges = {}\n", json!(self.service_range));
            text += &format!("\n[dns]\naddresses = {}\n", json!(addresses));
        }
        if self.encrypt {
            text += "\n[encryption]\nmode = \"require\"\n";
        }
        Ok(text + "\n[fast_path]\nmode = \"auto\"\n")
    }

    /// Returns the flags that every host of the network needs.
    fn shared_flags(&self) -> String {
        let network = format!(" --network {}", quote(&self.network));
        let pods = self.pod_range.iter().map(|range| format!(" --pod-range {range}"));
        let services = self.service_range.iter().map(|range| format!(" --service-range {range}"));
        let encrypt = self.encrypt.then(|| " --encrypt".to_owned());
        std::iter::once(network).chain(pods).chain(services).chain(encrypt).collect()
    }

    fn write_files(
        &self,
        text: &str,
        config: &NodeConfig,
        keys: &KeyFile,
        out: &mut impl Write,
    ) -> Result<()> {
        let key_path = &config.overlay.key_file;
        keys.save(key_path)?;
        state_file::write_with_mode(&self.config, text.as_bytes(), 0o644)?;
        if self.uses_default_path() {
            let manifests = &config.objects.dir;
            std::fs::create_dir_all(manifests)
                .with_context(|| format!("cannot create {}", manifests.display()))?;
        }
        Ok(writeln!(out, "Wrote {} and {}.", self.config.display(), key_path.display())?)
    }

    /// Enables and starts the systemd service, or prints how to start the daemon. Returns whether
    /// it was started.
    fn start_daemon(&self, out: &mut impl Write) -> Result<bool> {
        // This directory exists only if systemd is the init system; see sd_booted(3).
        let has_unit = self.uses_default_path() && Path::new("/run/systemd/system").is_dir();
        if !has_unit {
            let config = quote(&self.config.to_string_lossy());
            writeln!(out, "Start the daemon with: weftd --config {config}")?;
            return Ok(false);
        }
        if self.no_start {
            writeln!(out, "Start the daemon with: systemctl enable --now weftd")?;
            return Ok(false);
        }
        for action in ["enable", if self.force { "restart" } else { "start" }] {
            let status = Command::new("systemctl").args([action, "weftd"]).status();
            ensure!(
                status.context("cannot run systemctl")?.success(),
                "`systemctl {action} weftd` failed; see `journalctl -u weftd` for the cause, then \
                 run this command again"
            );
        }
        writeln!(out, "weftd is running.")?;
        Ok(true)
    }
}

/// Waits until the local daemon knows another live node, and returns that node.
fn wait_for_peer(config: &NodeConfig) -> Result<NodeStatus> {
    let admin = Admin::new(config.paths.socket());
    let peer = Interrupt::default().wait_for(JOIN_TIMEOUT, || {
        let nodes = admin.nodes()?;
        let peer = nodes
            .into_iter()
            .find(|node| !node.this_node && node.state.is_active() && !node.software.is_empty());
        Ok(peer.map_or_else(|| Wait::NotYet("no seed answered".to_owned()), Wait::Done))
    });
    peer.with_context(|| {
        format!(
            "weftd is running and keeps trying, but has not joined. Check the seed address, the key, \
             --network and UDP port {}, and see `weft counters` on the seed. Behind NAT, all hosts need \
             --encrypt, and the seed's UDP port {} must be open. To correct a setting, \
             repeat this command with --force",
            config.overlay.gossip_port,
            config.overlay.vxlan_port
        )
    })
}

/// Quotes `word` for a POSIX shell if necessary.
fn quote(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
