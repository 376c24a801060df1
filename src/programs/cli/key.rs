//! `weft key`: management of the gossip keys in the node's key file.
//!
//! Only `list --secret` and `generate --stdout` print secret material. Before a change, the command
//! asks the daemon which keys each node accepts and uses, and rejects changes that would disconnect
//! nodes.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::NodeStatus;
use clap::{Args, Subcommand};
use lab::{self, Interrupt, Wait};
use overlay::seal::{ClusterKey, FileError, KeyFile, KeyId, KeyLine};
use overlay::subnet::MemberState;
use rustix::fs::{FlockOperation, flock};
use serde::Serialize;

use super::args::{OutputArgs, TargetArgs};
use super::table::Table;
use super::text::join;

/// Time allowed for the local daemon to reload the key file and discover all nodes.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Minimum daemon uptime before its node list is trusted.
const UPTIME_MIN_S: u64 = 10;

/// Minimum length of a key ID prefix.
const PREFIX_LEN_MIN: usize = 4;

/// Maximum number of bytes of keys that are read from a file or standard input.
const INPUT_LEN_MAX: u64 = 64 * 1024;

/// Manage the keys that encrypt and authenticate gossip
///
/// Any host with a key can join the cluster. A node encrypts with one key and accepts every key in
/// its key file, which the daemon reloads without a restart. To rotate keys without downtime, add
/// the new key on all nodes, then use it on all nodes, then remove the old key from all nodes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft key generate              create the key on the first node
  sudo weft key list --secret | ssh NODE sudo weft key add    copy the keys to another node
  sudo weft key list                  show which nodes accept and use each key
  weft key list --node n1             node n1 of the lab `lab`")]
pub(super) struct KeyArgs {
    #[command(subcommand)]
    command: KeyCommand,

    /// Key file [default: the path in the configuration file]
    #[arg(long, global = true, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Configuration file of the daemon
    #[arg(long, global = true, value_name = "FILE", default_value = conf::DEFAULT_PATH)]
    config: PathBuf,

    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// Generate a key: the first is used immediately, later ones are for rotation
    #[command(after_help = "\
Examples:
  sudo weft key generate
  sudo weft key generate --comment winter
  weft key generate --stdout          the first key of a network, for a secret store")]
    Generate {
        /// Print a key file with one active key, without changing the node's key file
        #[arg(long)]
        stdout: bool,
        /// Comment to store with the key [default: the host name]
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
    },
    /// List key IDs and the live nodes that accept and use each key
    #[command(after_help = "\
Examples:
  sudo weft key list
  sudo weft key list --secret > keys.secret
  sudo weft key list -o json | jq '.keys[] | select(.missing_at != [])'")]
    List {
        /// Print the secret keys in the format that `weft key add` reads
        #[arg(long, conflicts_with = "output")]
        secret: bool,
        /// With --secret: print only the key with this ID prefix
        #[arg(requires = "secret")]
        key: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Accept keys from another node, read from standard input or a file
    ///
    /// The active key does not change. If this node has no key file, one is created with the other
    /// node's active key in use.
    #[command(after_help = "\
Examples:
  sudo weft key list --secret | ssh NODE sudo weft key add
  sudo weft key add keys.secret")]
    Add {
        /// File with the output of `weft key list --secret`
        from: Option<PathBuf>,
    },
    /// Encrypt with this key; fails if a live node does not accept it
    #[command(after_help = "Example:\n  sudo weft key use 5f1c90ab")]
    Use {
        /// Key ID, or a prefix of at least four digits
        key: String,
        /// Proceed even if nodes do not accept the key or the daemon is unreachable
        #[arg(long)]
        force: bool,
    },
    /// Stop accepting a key; fails if a live node uses it
    ///
    /// Nodes that have no other key are locked out within seconds. Remove a compromised key from
    /// all nodes.
    #[command(after_help = "Example:\n  sudo weft key remove 5f1c90ab")]
    Remove {
        /// Key ID, or a prefix of at least four digits
        key: String,
        /// Proceed even if nodes use the key or the daemon is unreachable
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(arguments: &KeyArgs, out: &mut impl Write) -> Result<()> {
    if let KeyCommand::Generate { stdout: true, comment } = &arguments.command {
        let comment = comment_or_host(comment.as_deref());
        // This line is a complete key file. When added to an existing file, the key is only
        // accepted.
        let line = KeyLine { key: ClusterKey::generate()?, used: true, comment };
        writeln!(out, "{}", line.text())?;
        return Ok(());
    }
    let path = key_file_path(arguments)?;
    match &arguments.command {
        KeyCommand::Generate { comment, .. } => generate(&path, comment.as_deref(), out),
        KeyCommand::List { secret, key, output } => {
            let file = KeyFile::load(&path)?;
            if *secret {
                return reveal(&file, key.as_deref(), out);
            }
            let listing =
                listing(&path, &file, nodes(arguments).map_err(|error| format!("{error:#}")));
            output.print(&listing, out, |out| print_listing(&listing, out))
        }
        KeyCommand::Add { from } => add(&path, from.as_deref(), out),
        KeyCommand::Use { key, force } => put_in_use(arguments, &path, key, *force, out),
        KeyCommand::Remove { key, force } => remove(arguments, &path, key, *force, out),
    }
}

/// Returns the path of the key file that the daemon reads.
fn key_file_path(arguments: &KeyArgs) -> Result<PathBuf> {
    if let Some(file) = &arguments.file {
        return Ok(file.clone());
    }
    if let Some((lab, node)) = arguments.target.lab_node()? {
        return Ok(lab::key_file(&lab, node));
    }
    if !arguments.config.exists() {
        return Ok(overlay::config::Config::default().key_file);
    }
    let config = conf::load(&arguments.config).map_err(|errors| {
        anyhow::anyhow!("{errors}\nCannot find the key file: fix the configuration, or use --file")
    })?;
    Ok(config.overlay.key_file)
}

fn generate(path: &Path, comment: Option<&str>, out: &mut impl Write) -> Result<()> {
    let comment = comment_or_host(comment);
    let key = ClusterKey::generate()?;
    let id = key.id();
    let _lock = lock(path)?;
    match KeyFile::load(path) {
        Err(FileError::Missing { .. }) => {
            KeyFile::new(key, &comment).save(path)?;
            writeln!(out, "{id} is the first key and is now in use. Saved to {}.", path.display())?;
            writeln!(out, "Copy it to each other node:")?;
            writeln!(out, "  weft key list --secret | ssh NODE weft key add")?;
        }
        file => {
            let mut file = file?;
            file.add(key, &comment)?;
            file.save(path)?;
            writeln!(out, "{id} is accepted on this node but not in use yet. To rotate to it:")?;
            write_rotation(id, out)?;
        }
    }
    Ok(())
}

fn write_rotation(id: KeyId, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "  1. to each other node:  weft key list --secret {id} | ssh NODE weft key add")?;
    writeln!(out, "  2. on each node:        weft key use {id}")?;
    writeln!(out, "  3. on each node:        weft key remove OLD_KEY")
}

fn reveal(file: &KeyFile, key: Option<&str>, out: &mut impl Write) -> Result<()> {
    let chosen = key.map(|key| find(file, key)).transpose()?;
    for line in file.keys().filter(|line| chosen.is_none_or(|id| line.key.id() == id)) {
        writeln!(out, "{}", line.text())?;
    }
    Ok(())
}

/// Reads the output of `weft key list --secret` from a file or standard input. Returns the name of
/// the source and at least one key.
pub(super) fn read_secret(from: Option<&Path>) -> Result<(PathBuf, KeyFile)> {
    let name = from.map_or_else(|| PathBuf::from("standard input"), Path::to_owned);
    if from.is_none() && io::stdin().is_terminal() {
        eprintln!("paste the output of `weft key list --secret`, then press Ctrl-D:");
    }
    let mut text = String::new();
    let read = match from {
        Some(file) => {
            File::open(file).and_then(|file| file.take(INPUT_LEN_MAX).read_to_string(&mut text))
        }
        None => io::stdin().take(INPUT_LEN_MAX).read_to_string(&mut text),
    };
    read.with_context(|| format!("cannot read {}", name.display()))?;
    let given = KeyFile::parse_lines(&name, &text)?;
    ensure!(
        given.keys().next().is_some(),
        "{}: no key found; expected the output of `weft key list --secret`",
        name.display()
    );
    Ok((name, given))
}

fn add(path: &Path, from: Option<&Path>, out: &mut impl Write) -> Result<()> {
    let (_, given) = read_secret(from)?;
    let _lock = lock(path)?;
    let mut file = match KeyFile::load(path) {
        Err(FileError::Missing { .. }) => None,
        file => Some(file?),
    };
    let used = given.keys().find(|line| line.used).or_else(|| given.keys().next());
    let mut messages = Vec::new();
    for line in used.into_iter().chain(given.keys()) {
        let id = line.key.id();
        match &mut file {
            None => {
                file = Some(KeyFile::new(line.key.clone(), &line.comment));
                messages.push(format!("{id} is in use: it is the first key of this node"));
            }
            Some(file) => {
                if file.add(line.key.clone(), &line.comment)? {
                    messages.push(format!("{id} is accepted"));
                }
            }
        }
    }
    if let Some(file) = file {
        file.save(path)?;
    }
    if messages.is_empty() {
        messages.push("nothing to do: all keys are already present".to_owned());
    }
    for line in messages {
        writeln!(out, "{line}")?;
    }
    Ok(())
}

fn put_in_use(
    arguments: &KeyArgs,
    path: &Path,
    key: &str,
    force: bool,
    out: &mut impl Write,
) -> Result<()> {
    let _lock = lock(path)?;
    let mut file = KeyFile::load(path)?;
    let id = find(&file, key)?;
    if !force {
        let nodes = nodes_after_reload(arguments, id)?;
        let lacking = lacking(&nodes, id);
        ensure!(
            lacking.is_empty(),
            "cannot use key {id}: {} would lose contact with this node because {} not accept it. \
             Add it there first (`weft key list --secret {id} | ssh NODE weft key add`) and allow \
             a few seconds for gossip to report it. --force overrides",
            join(&lacking),
            if lacking.len() == 1 { "it does" } else { "they do" },
        );
        for node in offline_without(&nodes, id) {
            eprintln!(
                "note: {node} is offline and does not have this key. It can rejoin as long as its \
                 key stays in this node's key file"
            );
        }
    }
    file.put_in_use(id);
    file.save(path)?;
    writeln!(out, "{id} is in use")?;
    Ok(())
}

fn remove(
    arguments: &KeyArgs,
    path: &Path,
    key: &str,
    force: bool,
    out: &mut impl Write,
) -> Result<()> {
    let _lock = lock(path)?;
    let mut file = KeyFile::load(path)?;
    let id = find(&file, key)?;
    ensure!(
        !file.keys().any(|line| line.used && line.key.id() == id),
        "{id} is in use on this node: switch to another key first (`weft key use KEY`)"
    );
    if !force {
        let nodes = nodes_after_reload(arguments, id)?;
        let using = using(&nodes, id);
        ensure!(
            using.is_empty(),
            "{} still use{} {id} and would be locked out: run `weft key use` with another key \
             there first. --force overrides",
            join(&using),
            if using.len() == 1 { "s" } else { "" },
        );
        let left: Vec<_> =
            file.keys().map(|line| line.key.id()).filter(|left| *left != id).collect();
        for node in offline_with_none_of(&nodes, &left) {
            eprintln!(
                "note: {node} is offline and has none of the remaining keys, so it cannot rejoin"
            );
        }
    }
    file.remove(id);
    file.save(path)?;
    writeln!(out, "{id} is removed: this node now rejects gossip encrypted with it")?;
    Ok(())
}

/// Locks the key file against concurrent changes by other commands.
pub(super) fn lock(path: &Path) -> Result<File> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or_else(|| Path::new("."));
    std::fs::create_dir_all(directory)
        .with_context(|| format!("cannot create directory {}", directory.display()))?;
    let lock = File::open(directory)
        .with_context(|| format!("cannot open directory {}", directory.display()))?;
    flock(&lock, FlockOperation::LockExclusive)
        .with_context(|| format!("cannot lock {}", path.display()))?;
    Ok(lock)
}

/// Finds the key whose ID starts with `text`.
fn find(file: &KeyFile, text: &str) -> Result<KeyId> {
    let text = text.to_ascii_lowercase();
    let known: Vec<KeyId> = file.keys().map(|line| line.key.id()).collect();
    let found: Vec<_> = known.iter().filter(|id| id.to_string().starts_with(&text)).collect();
    match found[..] {
        _ if text.len() < PREFIX_LEN_MIN => {
            bail!("`{text}` is too short: use at least {PREFIX_LEN_MIN} digits of the key ID")
        }
        [id] => Ok(*id),
        [] => bail!("key `{text}` not found; known keys: {}", join(&known)),
        [..] => bail!("`{text}` is ambiguous (matches {}): use more digits", join(&found)),
    }
}

pub(super) fn comment_or_host(comment: Option<&str>) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let comment = comment.map_or_else(|| format!("made on {}", host.trim()), str::to_owned);
    comment.replace(['\n', '\r'], " ")
}

/// Fetches the node list from the daemon.
fn nodes(arguments: &KeyArgs) -> Result<Vec<NodeStatus>> {
    arguments.target.admin()?.nodes()
}

/// Fetches the node list once the local daemon has loaded key `id` and has had time to discover all
/// other nodes.
fn nodes_after_reload(arguments: &KeyArgs, id: KeyId) -> Result<Vec<NodeStatus>> {
    let seen = Interrupt::default().wait_for(RELOAD_TIMEOUT, || {
        let up_s = arguments.target.admin()?.status()?.uptime_s;
        if up_s < UPTIME_MIN_S {
            let text = format!("the daemon started {up_s} s ago and may not know all nodes yet");
            return Ok(Wait::NotYet(text));
        }
        let nodes = nodes(arguments)?;
        let has = nodes.iter().any(|node| node.this_node && node.keys.contains(&id));
        if has {
            return Ok(Wait::Done(nodes));
        }
        Ok(Wait::NotYet(format!("the local daemon has not loaded {id}: see `weft status`")))
    });
    seen.context(
        "cannot determine which keys other nodes accept and use (--force skips this check, but \
         may disconnect nodes)",
    )
}

/// Whether a node is alive, and neither a static peer nor a flannel node. Those have no record.
fn gossips(node: &NodeStatus) -> bool {
    node.state.is_active() && !(node.software.is_empty() && node.version == 0)
}

/// Live nodes that do not accept a key.
fn lacking(nodes: &[NodeStatus], id: KeyId) -> Vec<String> {
    let lacking = nodes.iter().filter(|node| gossips(node) && !node.keys.contains(&id));
    lacking.map(title).collect()
}

/// Live nodes other than this one that use a key.
fn using(nodes: &[NodeStatus], id: KeyId) -> Vec<String> {
    let using = nodes
        .iter()
        .filter(|node| node.state.is_active() && !node.this_node && node.keys.first() == Some(&id));
    using.map(title).collect()
}

/// Offline nodes that do not have this key.
fn offline_without(nodes: &[NodeStatus], id: KeyId) -> Vec<String> {
    nodes.iter().filter(|node| is_offline(node) && !node.keys.contains(&id)).map(title).collect()
}

/// Offline nodes that have none of these keys.
fn offline_with_none_of(nodes: &[NodeStatus], ids: &[KeyId]) -> Vec<String> {
    let without = |node: &&NodeStatus| !node.keys.iter().any(|id| ids.contains(id));
    nodes.iter().filter(|node| is_offline(node)).filter(without).map(title).collect()
}

fn is_offline(node: &NodeStatus) -> bool {
    matches!(node.state, MemberState::Dead | MemberState::Left)
}

fn title(node: &NodeStatus) -> String {
    format!("{} ({})", node.name, node.underlay)
}

/// The keys of this node and their distribution in the cluster.
#[derive(Debug, Serialize)]
struct Listing {
    file: PathBuf,
    keys: Vec<Listed>,
    /// The error, if the daemon could not be queried.
    daemon: Option<String>,
}

#[derive(Debug, Serialize)]
struct Listed {
    id: KeyId,
    used: bool,
    comment: String,
    /// Names of the live nodes that accept, use and lack the key.
    accepted_by: Option<Vec<String>>,
    used_by: Option<Vec<String>>,
    missing_at: Option<Vec<String>>,
}

fn listing(path: &Path, file: &KeyFile, nodes: Result<Vec<NodeStatus>, String>) -> Listing {
    let alive = nodes
        .as_ref()
        .ok()
        .map(|nodes| nodes.iter().filter(|node| gossips(node)).collect::<Vec<_>>());
    let names = |test: &dyn Fn(&NodeStatus) -> bool| {
        alive.as_ref().map(|alive| {
            alive.iter().filter(|node| test(node)).map(|node| node.name.clone()).collect()
        })
    };
    let keys = file.keys().map(|line| {
        let id = line.key.id();
        Listed {
            id,
            used: line.used,
            comment: line.comment.clone(),
            accepted_by: names(&|node| node.keys.contains(&id)),
            used_by: names(&|node| node.keys.first() == Some(&id)),
            missing_at: names(&|node| !node.keys.contains(&id)),
        }
    });
    Listing { file: path.to_owned(), keys: keys.collect(), daemon: nodes.err() }
}

fn print_listing(listing: &Listing, out: &mut impl Write) -> io::Result<()> {
    let count = |names: &Option<Vec<String>>| {
        names.as_ref().map_or_else(|| "?".to_owned(), |names| names.len().to_string())
    };
    let mut table = Table::new(["KEY", "HERE", "ACCEPTED BY", "USED BY", "MISSING AT", "COMMENT"])
        .right([2, 3]);
    for key in &listing.keys {
        let missing = key.missing_at.as_deref().map_or_else(|| "?".to_owned(), join);
        table.row([
            key.id.to_string(),
            if key.used { "in use" } else { "accepted" }.to_owned(),
            count(&key.accepted_by),
            count(&key.used_by),
            if missing.is_empty() { "-".to_owned() } else { missing },
            key.comment.clone(),
        ]);
    }
    write!(out, "{table}")?;
    match &listing.daemon {
        Some(why) => writeln!(out, "\nCannot list the keys of other nodes: {why}"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use vswitch::mac::Mac;

    use super::*;

    fn node(name: &str, state: MemberState, keys: &[KeyId]) -> NodeStatus {
        NodeStatus {
            name: name.to_owned(),
            node_id: "00ff".to_owned(),
            state,
            this_node: name == "n1",
            underlay: [192, 0, 2, 1].into(),
            underlay_mtu: 1500,
            vtep_mac: Mac([2, 0, 0, 0, 0, 1]),
            leases: Vec::new(),
            version: 1,
            since_s: 0,
            software: String::new(),
            keys: keys.to_vec(),
            path: None,
        }
    }

    fn ids() -> (KeyId, KeyId) {
        (ClusterKey::from_bytes([0; 32]).id(), ClusterKey::from_bytes([1; 32]).id())
    }

    #[test]
    fn nodes_that_would_be_disconnected_are_found() {
        let (old, new) = ids();
        let nodes = [
            node("n1", MemberState::Alive, &[old, new]),
            node("n2", MemberState::Suspect, &[old]),
            node("n3", MemberState::Alive, &[new, old]),
            node("n4", MemberState::Dead, &[old]),
        ];
        let names =
            |titles: Vec<String>| titles.iter().map(|t| t[..2].to_owned()).collect::<Vec<_>>();
        assert_eq!(names(lacking(&nodes, new)), ["n2"]);
        assert_eq!(names(using(&nodes, old)), ["n2"], "the local node is excluded");
        assert_eq!(names(offline_without(&nodes, new)), ["n4"]);
        assert_eq!(names(offline_with_none_of(&nodes, &[new])), ["n4"]);
        assert!(lacking(&nodes, old).is_empty());
    }

    #[test]
    fn key_is_found_by_id_prefix() {
        let mut file = KeyFile::new(ClusterKey::from_bytes([0; 32]), "");
        file.add(ClusterKey::from_bytes([1; 32]), "").unwrap();
        let (old, new) = ids();
        assert_eq!(find(&file, &old.to_string()[..4]).unwrap(), old);
        assert_eq!(find(&file, &new.to_string().to_uppercase()).unwrap(), new);
        assert!(find(&file, "0").unwrap_err().to_string().contains("too short"));
        let unknown = find(&file, "zzzz").unwrap_err().to_string();
        assert!(unknown.contains(&old.to_string()), "{unknown}");
    }

    #[test]
    fn listing_shows_key_distribution() {
        let (old, new) = ids();
        let mut file = KeyFile::new(ClusterKey::from_bytes([0; 32]), "first");
        file.add(ClusterKey::from_bytes([1; 32]), "second").unwrap();
        let nodes = vec![
            node("n1", MemberState::Alive, &[old, new]),
            node("n2", MemberState::Alive, &[old]),
            node("n3", MemberState::Dead, &[]),
        ];
        let mut text = Vec::new();
        let listed = listing(Path::new("/k"), &file, Ok(nodes));
        print_listing(&listed, &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let expected = format!(
            "KEY               HERE      ACCEPTED BY  USED BY  MISSING AT  COMMENT\n\
             {old}  in use              2        2  -           first\n\
             {new}  accepted            1        0  n2          second\n"
        );
        assert_eq!(text, expected);
        let mut text = Vec::new();
        print_listing(&listing(Path::new("/k"), &file, Err("it is down".into())), &mut text)
            .unwrap();
        assert!(String::from_utf8(text).unwrap().ends_with("other nodes: it is down\n"));
    }
}
