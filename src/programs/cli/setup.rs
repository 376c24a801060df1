//! `weft init` and `weft join`: write a host's configuration and key file, and start the daemon.

mod contact;
mod file;
mod ranges;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use conf::text::escape_line;
use conf::{EncryptionMode, NodeConfig, Seed};
use ipnetwork::IpNetwork;
use overlay::alias::is_private;
use overlay::seal::{ClusterKey, FileError, KeyFile};
use overlay::underlay::{self, Underlay, UnderlaySelector};

use self::file::ConfigFile;
use super::key;

/// The name of a network for which none is given.
const DEFAULT_NETWORK: &str = "weft";

/// Offset of the cluster DNS address in a Service range, as in kubeadm clusters.
const DNS_OFFSET: u8 = 10;

/// Create a network with this host as its first node
///
/// Writes the configuration, generates the cluster key, starts weftd through systemd, and prints
/// the command to run on the other hosts. An existing key is kept, and so are the settings that no
/// option names.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft init
  sudo weft init --network prod --underlay eth1 --pod-range 10.200.0.0/16")]
pub(super) struct InitArgs {
    /// Address, subnet or interface that other hosts reach this one on; `auto` uses the default
    /// route [default: auto]
    #[arg(long, value_name = "SELECTOR")]
    underlay: Option<UnderlaySelector>,

    #[command(flatten)]
    common: CommonArgs,
}

/// Add this host to an existing network
///
/// Reads the cluster key, writes the configuration, starts weftd through systemd, and waits until the
/// tunnel to another node works. Settings that no option names are kept. `weft init` prints the
/// complete command.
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
    /// Name of the network; the same on all hosts [default: weft]
    #[arg(long, value_name = "NAME")]
    network: Option<String>,

    /// Range of pod addresses; repeat for dual stack [default: 10.244.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pod_range: Vec<IpNetwork>,

    /// Range of ClusterIPs; repeat for dual stack [default: 10.96.0.0/12]
    #[arg(long, value_name = "CIDR")]
    service_range: Vec<IpNetwork>,

    /// Require encryption between all hosts, also on private addresses. This lets them join from
    /// behind NAT
    #[arg(long)]
    encrypt: bool,

    /// Configuration file to write. For any other than the default, the key file is written to the
    /// same directory and weftd is not started
    #[arg(long, value_name = "FILE", default_value = conf::DEFAULT_PATH)]
    config: PathBuf,

    /// Write the files but do not start weftd
    #[arg(long)]
    no_start: bool,

    /// Change the named settings in an existing configuration and, for `join`, replace a different
    /// key file
    #[arg(long)]
    force: bool,
}

pub(super) fn init(arguments: &InitArgs, out: &mut impl Write) -> Result<()> {
    let common = &arguments.common;
    let mut file = common.open()?;
    let underlay = become_seed(&mut file, arguments.underlay.as_ref())?;
    let seed = underlay.address;
    let config = common.configure(&mut file)?;

    let key_path = &config.overlay.key_file;
    let _lock = key::lock(key_path)?;
    let keys = match KeyFile::load(key_path) {
        Err(FileError::Missing { .. }) => {
            KeyFile::new(ClusterKey::generate()?, &key::comment_or_host(None))
        }
        existing => existing?,
    };
    common.write_files(&file, &config, &keys, out)?;
    if common.force && common.uses_default_path() && arguments.underlay.is_some() {
        forget_underlay(&config)?;
    }
    writeln!(out, "This host's address is {seed} on {}.", underlay.interface)?;
    if common.start_daemon(out)? {
        contact::wait_until_ready(&config)?;
    }

    if config.encryption.mode == EncryptionMode::default() {
        writeln!(out, "\nTunnels with a public address at either end are encrypted.")?;
        writeln!(out, "Use --encrypt to encrypt all tunnels, and to join hosts from behind NAT.")?;
    }

    let ports = (config.overlay.vxlan_port, config.overlay.gossip_port);
    writeln!(out, "\nAllow UDP ports {} and {} between the hosts.", ports.0, ports.1)?;
    writeln!(out, "Then run on each other host:\n")?;
    let mut list = "weft key list --secret".to_owned();
    if !common.uses_default_path() {
        // The path is parsed twice, by the local shell and by the remote one.
        list += &format!(" --file {}", quote(&quote(&key_path.to_string_lossy())));
    }
    writeln!(out, "  ssh root@{seed} {list} | sudo weft join {seed}{}", shared_flags(&config)?)?;
    if config.encryption.mode == EncryptionMode::Require && is_private(underlay.address) {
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

/// Makes this host one of the seeds, and returns its address. The seeds on other hosts stay.
fn become_seed(file: &mut ConfigFile, flag: Option<&UnderlaySelector>) -> Result<Underlay> {
    let saved = file.saved();
    let seeds = saved.map(|saved| saved.seeds.clone()).unwrap_or_default();
    let configured = saved.map(|saved| saved.underlay.address.clone());
    let configured = configured.filter(|selector| *selector != UnderlaySelector::Auto);

    let own_seed = seeds.iter().find_map(local_address);
    let underlay = match (flag.or(configured.as_ref()), own_seed) {
        (Some(selector), _) => choose_underlay(selector)?,
        (None, Some(underlay)) => underlay,
        (None, None) => choose_underlay(&UnderlaySelector::Auto)?,
    };
    if let (Some(flag), Some(_)) = (flag, configured) {
        file.set("underlay.address", &flag.to_string());
    }

    if !seeds.iter().any(|seed| seed.ip() == Some(underlay.address)) {
        let own = Seed { host: underlay.address.to_string(), port: None };
        let others = seeds.into_iter().filter(|seed| local_address(seed).is_none());
        file.set_list("seeds", &Vec::from_iter(std::iter::once(own).chain(others)));
    }
    Ok(underlay)
}

fn choose_underlay(selector: &UnderlaySelector) -> Result<Underlay> {
    let underlay = underlay::choose(selector, &[]).map_err(|error| {
        if let overlay::error::Error::NoUnderlay { why, .. } = &error {
            return anyhow!(
                "cannot choose this host's address ({why}); select one with --underlay"
            );
        }
        error.into()
    })?;
    match *selector == UnderlaySelector::Auto {
        true => node::daemon::avoid_shared_guest_address(underlay),
        false => Ok(underlay),
    }
}

/// Returns the seed's address with its interface, if this host has it.
fn local_address(seed: &Seed) -> Option<Underlay> {
    underlay::choose(&UnderlaySelector::Address(seed.ip()?), &[]).ok()
}

/// Returns the flags that give another host the settings that all hosts share.
fn shared_flags(config: &NodeConfig) -> Result<String> {
    let defaults = conf::parse(Path::new("weft.toml"), "network = 'weft'\nseeds = []")?;
    let mut flags = format!(" --network {}", quote(&config.network));

    for (flag, ranges, default) in [
        ("--pod-range", &config.lease.ranges, &defaults.lease.ranges),
        ("--service-range", &config.services.ranges, &defaults.services.ranges),
    ] {
        if ranges != default {
            flags.extend(ranges.iter().map(|range| format!(" {flag} {range}")));
        }
    }
    if config.encryption.mode == EncryptionMode::Require {
        flags += " --encrypt";
    }
    Ok(flags)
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
    let mut file = common.open()?;
    file.set_list("seeds", &arguments.seeds);
    let config = common.configure(&mut file)?;

    ensure!(
        arguments.seeds.iter().any(|seed| local_address(seed).is_none()),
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
    common.write_files(&file, &config, &keys, out)?;
    drop(lock);
    if common.start_daemon(out)? {
        let peer = contact::wait_for_tunnel(&config)?;
        contact::wait_until_ready(&config)?;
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

    /// Opens the configuration, or begins one.
    fn open(&self) -> Result<ConfigFile> {
        ensure!(
            !self.uses_default_path() || rustix::process::geteuid().is_root(),
            "writing {} needs root; use sudo",
            self.config.display()
        );
        let mut file = ConfigFile::open(&self.config)?;
        let is_new = file.saved().is_none();

        let default = is_new.then_some(DEFAULT_NETWORK);
        if let Some(network) = self.network.as_deref().or(default) {
            file.set("network", network);
        }
        if is_new && !self.uses_default_path() {
            let key_file = std::path::absolute(&self.config)?.with_file_name("keys");
            let key_file = key_file.to_str().context("--config is not valid UTF-8")?;
            file.set("overlay.key_file", key_file);
        }
        Ok(file)
    }

    /// Applies the remaining flags, and returns the settings. Fails if they would change an existing
    /// file without `--force`, or cut the host off.
    fn configure(&self, file: &mut ConfigFile) -> Result<NodeConfig> {
        if !self.pod_range.is_empty() {
            file.set_list("lease.ranges", &self.pod_range);
        }
        if !self.service_range.is_empty() {
            self.set_service_ranges(file)?;
        }
        if self.encrypt {
            file.set("encryption.mode", "require");
        }

        let config = file.settings()?;
        let saved = file.saved();
        ranges::check(&config, saved)?;
        ensure!(
            self.force || saved.is_none_or(|saved| *saved == config),
            "{} has other values for {}; use --force to change only those",
            self.config.display(),
            file.changed().join(", ")
        );
        Ok(config)
    }

    /// Also moves each address of the cluster DNS that is outside the new ranges.
    fn set_service_ranges(&self, file: &mut ConfigFile) -> Result<()> {
        let saved = file.saved().map(|saved| saved.dns.addresses.clone()).unwrap_or_default();

        let mut addresses = Vec::new();
        for range in &self.service_range {
            let kept = saved.iter().copied().find(|address| range.contains(*address));
            let address = kept.or_else(|| range.iter().nth(DNS_OFFSET.into()));
            addresses.push(address.with_context(|| format!("{range} is too small"))?);
        }

        file.set_list("services.ranges", &self.service_range);
        file.set_list("dns.addresses", &addresses);
        Ok(())
    }

    fn write_files(
        &self,
        file: &ConfigFile,
        config: &NodeConfig,
        keys: &KeyFile,
        out: &mut impl Write,
    ) -> Result<()> {
        let key_path = &config.overlay.key_file;
        keys.save(key_path)?;
        file.save()?;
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

/// Quotes `word` for a POSIX shell if necessary.
fn quote(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
