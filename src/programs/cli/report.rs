//! `weft report`: an archive of one node's state, for a bug report.
//!
//! It has only what is listed here. No key file, state file, manifest or applied object is read.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use admin_client::Admin;
use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use kernel::host::command;
use lab::{self, Labs, Namespace};

use super::args::TargetArgs;

const ROUTES: [&str; 23] = [
    "status",
    "settings",
    "network",
    "nodes",
    "leases",
    "pods",
    "ipam",
    "counters",
    "fast-path",
    "encryption",
    "sites",
    "links",
    "bgp",
    "egress",
    "segments",
    "faults",
    "dns",
    "services",
    "endpoints",
    "objects",
    "policies",
    "policy/list",
    "log",
];

/// The alternatives are for the container image, which has only `busybox` and `iptables-nft`.
const COMMANDS: [(&str, &str); 15] = [
    ("kernel", "uname -a"),
    ("addresses", "ip address"),
    ("links", "ip -d -s link || ip link"),
    ("link-counters", "cat /proc/net/dev"),
    ("neighbors", "ip neigh"),
    ("routes", "ip route show table all"),
    ("routes6", "ip -6 route show table all"),
    ("rules", "ip rule"),
    ("rules6", "ip -6 rule"),
    ("qdiscs", "tc -s qdisc || tc qdisc show"),
    ("nftables", "nft list ruleset"),
    ("iptables", "iptables-save -c || iptables-nft -v -S"),
    ("ip6tables", "ip6tables-save -c || ip6tables-nft -v -S"),
    // Other sysctls hold the keys of TCP Fast Open and of stable addresses.
    (
        "sysctls",
        "sysctl -e net.ipv4.conf net.ipv6.conf.all.forwarding net.ipv6.conf.all.disable_ipv6 \
         net.netfilter.nf_conntrack_max net.netfilter.nf_conntrack_count \
         net.core.rmem_max net.core.wmem_max",
    ),
    ("journal", "journalctl --no-pager -n 5000 -u weftd*"),
];

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Write an archive of this node's status, configuration, log, routes and rules for a bug report
///
/// The archive has names and addresses, but no key and no Secret. It also works while the daemon is down.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft report
  sudo weft report - > report.tar.gz")]
pub(super) struct ReportArgs {
    /// Archive to create, or - for standard output [default: weft-report-TIME.tar.gz]
    file: Option<PathBuf>,

    /// Configuration file, which is read if the daemon does not answer
    #[arg(long, value_name = "FILE", default_value = conf::DEFAULT_PATH)]
    config: PathBuf,

    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(arguments: &ReportArgs) -> Result<()> {
    let (admin, now) = (arguments.target.admin()?, Timestamp::now());
    let (mut config, mut namespace) = (arguments.config.clone(), None);
    let mut files = vec![(
        "version.txt".to_owned(),
        Ok(format!("weft {}, {now:.0}\n", env!("CARGO_PKG_VERSION"))),
    )];
    let name = format!("weft-report-{}", now.strftime("%Y%m%d-%H%M%S"));
    let path = arguments.file.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    let output: Box<dyn Write> = match path == Path::new("-") {
        true => Box::new(std::io::stdout()),
        false => Box::new(create_private(&path)?),
    };
    if let Some((dir, node)) = arguments.target.lab_node()? {
        let state = Labs::of_user().read(arguments.target.lab_name())?;
        super::lab::enter(&state)?;
        (config, namespace) =
            (lab::config_file(&dir, node), Some(lab::namespace_in(&dir, &state, node)?));
    }
    match admin.status() {
        Ok(_) => files.extend(of_daemon(&admin)),
        Err(error) => files.extend([
            ("status.json".to_owned(), Err(error)),
            ("settings.json".to_owned(), settings(&config)),
        ]),
    }
    files.extend(COMMANDS.map(|(name, line)| {
        (format!("host/{name}.txt"), output_of(line, namespace.as_ref()).context(line))
    }));
    let errors = files
        .iter()
        .filter_map(|(name, text)| Some(format!("{name}: {:#}\n", text.as_ref().err()?)));
    let errors = Vec::from_iter(errors);
    files.push(("errors.txt".to_owned(), Ok(errors.concat())));
    let present =
        files.into_iter().filter_map(|(file, text)| Some((format!("{name}/{file}"), text.ok()?)));
    write_archive(output, present, now)
        .with_context(|| format!("cannot write {}", path.display()))?;
    eprintln!(
        "wrote {} (missing parts: {}; its errors.txt has the reasons)",
        path.display(),
        errors.len()
    );
    Ok(())
}

/// Creates a file that only this user can read. An existing one is an error.
pub(super) fn create_private(path: &Path) -> Result<File> {
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("cannot create {}", path.display()))
}

fn of_daemon(admin: &Admin) -> Vec<(String, Result<String>)> {
    let responses =
        ROUTES.iter().map(|route| (route.replace('/', "-"), admin.get(&format!("/v1/{route}"))));
    let of_cluster = admin.node_reports().and_then(|reports| Ok(serde_json::to_value(reports)?));
    let responses = responses.chain([("cluster".to_owned(), of_cluster)]);
    responses
        .map(|(name, response)| {
            (format!("{name}.json"), response.map(|value| format!("{value:#}\n")))
        })
        .collect()
}

/// Comments and the lines that an error quotes could contain anything, so only valid settings are included.
fn settings(file: &Path) -> Result<String> {
    fs::metadata(file).with_context(|| format!("cannot read {}", file.display()))?;
    let settings = conf::load_settings(file)
        .map_err(|_quoting| anyhow!("{} is invalid; see `weftd --check`", file.display()))?;
    Ok(serde_json::to_string_pretty(&settings)?)
}

fn output_of(line: &str, namespace: Option<&Namespace>) -> Result<String> {
    if let Some((preferred, alternative)) = line.split_once(" || ") {
        return output_of(preferred, namespace)
            .or_else(|error| output_of(alternative, namespace).context(error));
    }
    let words = Vec::from_iter(line.split(' '));
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).env("PATH", std::env::join_paths(command::search_dirs())?);
    if let Some(namespace) = namespace {
        namespace.start_inside(&mut command, false)?;
    }
    let output = command::run(&mut command, String::new(), COMMAND_TIMEOUT)?;
    // A command may fail after most of its output, as sysctl does for one missing key.
    ensure!(
        output.status.success() || !output.stdout.is_empty(),
        "{}",
        command::stderr_line(&output)
    );
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn write_archive(
    output: impl Write,
    files: impl Iterator<Item = (String, String)>,
    now: Timestamp,
) -> Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(output, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now.as_second().try_into()?);
        archive.append_data(&mut header, name, text.as_bytes())?;
    }
    Ok(archive.into_inner()?.finish()?.flush()?)
}
