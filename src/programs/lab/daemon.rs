//! Configuration, startup and logs of a lab node's daemon.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use overlay::seal::KeyFile;
use toml::{Table, Value};

use super::clusters::{self, Clusters};
use super::config::{Family, LabConfig, Plan};
use super::namespace::Namespace;
use super::sites::Sites;
use super::state::{LabState, NodeState};

/// Number of log lines shown when a daemon fails.
const TAIL_LINES: usize = 25;

/// Starts the daemon of `node`. Unless the lab is kept, it is killed when the calling thread exits.
pub(super) fn launch(
    lab: &Path,
    state: &LabState,
    node: &NodeState,
    namespace: &Namespace,
) -> Result<Child> {
    let dir = dir(lab, &node.name);
    for name in ["run", "state", "bin", "cni"] {
        fs::create_dir_all(dir.join(name))?;
    }
    let file = dir.join("weft.toml");
    let clusters = Clusters::read(lab)?;
    give_keys(lab, &clusters, node)?;
    let text = config_text(lab, state, (&Sites::read(lab)?, &clusters), node);
    fs::write(&file, text.map_err(anyhow::Error::msg)?)
        .with_context(|| format!("writing {}", file.display()))?;
    let log = File::options().create(true).append(true).open(dir.join("weftd.log"))?;
    let mut command = Command::new(lab.join("bin/weftd"));
    command
        .arg("--config")
        .arg(&file)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .env("PATH", std::env::join_paths(kernel::host::command::search_dirs())?)
        .env_remove("NOTIFY_SOCKET")
        // Cargo sets this, and it would affect library lookup in programs that the daemon runs.
        .env_remove("LD_LIBRARY_PATH")
        // Ctrl-C must reach only the lab command, which then stops the daemons.
        .process_group(0);
    namespace.start_inside(&mut command, !state.config.keep)?;
    Ok(command.spawn()?)
}

/// The directory of a node.
pub(super) fn dir(lab: &Path, node: &str) -> PathBuf {
    lab.join("nodes").join(node)
}

/// The admin socket of a node.
pub fn socket(lab: &Path, node: &str) -> PathBuf {
    dir(lab, node).join("run/weftd.sock")
}

/// The last lines of a log, indented.
pub(super) fn log_tail(path: &Path) -> String {
    let text = match fs::read(path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => format!("(cannot be read: {error})"),
    };
    let lines: Vec<&str> = text.lines().collect();
    let tail = &lines[lines.len().saturating_sub(TAIL_LINES)..];
    if tail.is_empty() {
        "    (nothing)".to_owned()
    } else {
        format!("    {}", tail.join("\n    "))
    }
}

/// The directory of manifests, which all nodes of a lab share.
pub(super) const MANIFESTS: &str = "manifests";

/// The node's `weft.toml`.
fn config_text(
    lab: &Path,
    state: &LabState,
    (sites, clusters): (&Sites, &Clusters),
    node: &NodeState,
) -> Result<String, String> {
    let config = clusters.of(&node.name).map(|(_, cluster)| cluster.config(&state.config));
    let mut seeds = seeds(state, (sites, clusters), node);
    // A node that lists itself does not wait for the others, which may never run a daemon.
    if !seeds.is_empty() && state.nodes.iter().all(|other| other.daemon.is_none()) {
        seeds.push(node.underlay.to_string());
    }

    settings_text(
        lab,
        config.as_ref().unwrap_or(&state.config),
        (&node.name, node.underlay),
        &seeds,
    )
}

/// Returns the settings that a node of such a lab would have, or the first error in them.
pub(super) fn check_extra(config: &LabConfig) -> Result<conf::NodeConfig, String> {
    let node = ("n1", Plan::node(config.underlay, 1).ip());
    let text = settings_text(Path::new("/lab"), config, node, &[])?;
    conf::parse(Path::new("weft.toml"), &text)
        .map_err(|errors| errors.to_string().replace('\n', "; "))
}

/// The user's settings replace the lab's own, key by key.
fn settings_text(
    lab: &Path,
    config: &LabConfig,
    (name, underlay): (&str, IpAddr),
    seeds: &[String],
) -> Result<String, String> {
    let dir = dir(lab, name);
    let seeds: Vec<String> = seeds.iter().map(|seed| quote(seed)).collect();
    let lease = match (&config.lease, config.ipv6) {
        (Some(lease), _) => lease,
        (None, true) => r#"ranges = ["10.244.0.0/16", "fd00:10:244::/56"]"#,
        (None, false) => r#"ranges = ["10.244.0.0/16"]"#,
    };
    let shared = || format!("dir = {}", quote_path(&lab.join(MANIFESTS)));
    let objects = config.objects.clone().unwrap_or_else(shared);
    let mut settings = parse(&format!(
        "network = {}\nname = {}\nseeds = [{}]\n\n\
         [underlay]\naddress = {}\n\n\
         [lease]\n{lease}\n\n\
         [objects]\n{}\n\n\
         [paths]\nstate = {}\nrun = {}\n\n\
         [metrics]\nlisten = \"127.0.0.1:9144\"\n\n\
         [log]\nlevel = {}\n\n",
        quote(&format!("lab-{}", config.name)),
        quote(name),
        seeds.join(", "),
        quote(&underlay.to_string()),
        objects,
        quote_path(&dir.join("state")),
        quote_path(&dir.join("run")),
        quote(&config.log),
    ))?;

    let mut extra = parse(&config.extra)?;
    merge(&mut extra, parse(config.extra_of_node.get(name).map_or("", String::as_str))?);
    if let Some(key) = ["name", "paths"].into_iter().find(|key| extra.contains_key(*key)) {
        return Err(format!("the lab sets `{key}` for each node: remove it"));
    }

    if !extra.contains_key("dns") {
        // The host's resolvers are unreachable from a lab.
        merge(&mut settings, parse("dns.resolv_conf = '/dev/null'")?);
    }
    let is_set = |key| extra.get("overlay").and_then(|overlay| overlay.get(key)).is_some();
    if !is_set("insecure") {
        let keys = format!("overlay.key_file = {}", quote_path(&key_file(lab, name)));
        merge(&mut settings, parse(&keys)?);
    }

    merge(&mut settings, extra);
    Ok(settings.to_string())
}

/// Returns `extra` with the keys of `more`, which replace its own.
pub(super) fn merged(extra: &str, more: &str) -> Result<String, String> {
    let mut table = parse(extra)?;
    merge(&mut table, parse(more)?);
    Ok(table.to_string())
}

fn parse(text: &str) -> Result<Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        let start = error.span().map_or(0, |span| span.start);
        let start = text[..start].rfind('\n').map_or(0, |end| end + 1);
        let line = text[start..].lines().next().unwrap_or_default();
        format!("{} in `{line}`", error.message())
    })
}

fn merge(table: &mut Table, more: Table) {
    for (key, value) in more {
        match (table.get_mut(&key), value) {
            (Some(Value::Table(section)), Value::Table(more)) => merge(section, more),
            (_, value) => _ = table.insert(key, value),
        }
    }
}

/// Returns the path of a node's key file.
pub fn key_file(lab: &Path, node: &str) -> PathBuf {
    dir(lab, node).join("keys")
}

/// Copies the lab's keys to a new node. An existing node keeps its key file.
fn give_keys(lab: &Path, clusters: &Clusters, node: &NodeState) -> Result<()> {
    let own = key_file(lab, &node.name);
    if !own.exists() {
        KeyFile::load(&clusters::keys(lab, clusters.of(&node.name).map(|(name, _)| name)))?
            .save(&own)?;
    }
    Ok(())
}

/// Returns the two oldest other nodes that are reachable. The first node of a multi-node lab gets the second node's
/// address before that node exists, so that it can rejoin after a restart.
fn seeds(
    state: &LabState,
    (sites, clusters): (&Sites, &Clusters),
    node: &NodeState,
) -> Vec<String> {
    let others = state
        .nodes
        .iter()
        .filter(|other| other.name != node.name && clusters.are_together(&other.name, &node.name));
    let mut seeds: Vec<String> = others
        .clone()
        .filter_map(|other| sites.reachable_at(&other.name, other.underlay))
        .take(2)
        .map(|seed| seed.to_string())
        .collect();
    // A cluster without a reachable node lies behind one router.
    if seeds.is_empty() && sites.reachable_at(&node.name, node.underlay).is_none() {
        let neighbors = others.filter(|other| sites.are_together(&other.name, &node.name));
        seeds.extend(neighbors.take(2).map(|other| other.underlay.to_string()));
    }
    if seeds.is_empty()
        && state.config.nodes > 1
        && sites.iter().next().is_none()
        && clusters.is_empty()
    {
        let family = if node.underlay.is_ipv4() { Family::V4 } else { Family::V6 };
        seeds.push(Plan::node(family, node.number + 1).ip().to_string());
    }
    seeds
}

/// Returns the path of a node's `weft.toml` in the directory `lab`.
pub fn config_file(lab: &Path, node: &str) -> PathBuf {
    dir(lab, node).join("weft.toml")
}

/// Quotes `text` as a TOML basic string. JSON string syntax is compatible.
fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn quote_path(path: &Path) -> String {
    quote(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LabConfig;

    #[test]
    fn config_is_valid_and_seeds_exclude_self() {
        let node = |number: u8| NodeState {
            name: format!("n{number}"),
            number,
            underlay: Plan::node(Family::V4, number).ip(),
            mtu: 1500,
            cut: false,
            daemon: None,
            next_pod: 1,
            pods: Vec::new(),
        };
        let mut state = LabState {
            config: LabConfig::new("a"),
            owner: None,
            holder: None,
            next_number: 4,
            nodes: vec![node(1)],
        };
        assert_eq!(
            seeds(&state, (&Sites::default(), &Clusters::default()), &node(1)),
            ["192.168.77.2"]
        );
        state.nodes.extend([node(2), node(3)]);
        assert_eq!(
            seeds(&state, (&Sites::default(), &Clusters::default()), &node(1)),
            ["192.168.77.2", "192.168.77.3"]
        );
        assert_eq!(
            seeds(&state, (&Sites::default(), &Clusters::default()), &node(3)),
            ["192.168.77.1", "192.168.77.2"]
        );

        let text = config_text(
            Path::new("/run/weft-lab/a"),
            &state,
            (&Sites::default(), &Clusters::default()),
            &node(2),
        )
        .unwrap();
        let file = std::env::temp_dir().join(format!("weft-lab-{}.toml", std::process::id()));
        fs::write(&file, &text).unwrap();
        let loaded = conf::load(&file);
        fs::remove_file(file).unwrap();
        assert!(loaded.is_ok(), "{}", loaded.unwrap_err());
        assert!(text.contains("run = \"/run/weft-lab/a/nodes/n2/run\""), "{text}");
        assert!(text.contains("address = \"192.168.77.2\""), "{text}");
        assert!(text.contains("key_file = \"/run/weft-lab/a/nodes/n2/keys\""), "{text}");
    }

    #[test]
    fn settings_of_the_user_replace_those_of_the_lab() {
        let settings = |extra: &str| {
            check_extra(&LabConfig { extra: extra.to_owned(), ..LabConfig::new("a") }).unwrap()
        };
        let has_keys = |extra| settings(extra).overlay.key_file.starts_with("/lab");
        assert!(has_keys("[overlay] # a comment\nvni = 7"));
        assert!(!has_keys("overlay.insecure = true"));

        let ranges = settings("[lease]\nranges = ['10.42.0.0/16']").lease.ranges;
        assert_eq!(ranges, ["10.42.0.0/16".parse::<ipnetwork::IpNetwork>().unwrap()]);
        assert!(!settings("testing.offloads = false").testing.offloads);
    }

    #[test]
    fn log_tail_returns_last_lines() {
        let path = std::env::temp_dir().join(format!("weft-tail-{}", std::process::id()));
        assert!(log_tail(&path).contains("nothing"));
        let lines: Vec<String> = (0..100).map(|ix| format!("line {ix}")).collect();
        fs::write(&path, lines.join("\n")).unwrap();
        let tail = log_tail(&path);
        assert!(tail.ends_with("line 99") && tail.contains("line 75") && !tail.contains("line 74"));
        fs::remove_file(path).unwrap();
    }
}
