//! `lab.toml`: a lab's nodes, sites, clusters, pods, programs, segments and manifests.

mod addresses;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use conf::cluster::{ClusterState, names};
use conf::source::scan::Found;
use ipnetwork::IpNetwork;
use serde::Deserialize;
use toml::Spanned;

use super::cluster::{Lab, NewPod};
use super::clusters::{Cluster, Clusters};
use super::config::{Family, LabConfig};
use super::daemon;
use super::programs::{Check, Program, Runtime, Words};
use super::sites::{Nat, Sites, is_reserved};
use super::testing::{FaultScope, Testing};
use crate::names::NAMESPACE;

const FILE_LEN_MAX: u64 = 1 << 20;
const NODES_MAX: u8 = 50;
const PODS_PER_NODE_MAX: usize = 250;
const READY_TIMEOUT_S: u16 = 60;
const ATTACH_PATIENCE: Duration = Duration::from_secs(30);

/// A validated lab file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LabFile {
    nodes: Spanned<u8>,
    mtu: Option<Spanned<u16>>,
    ipv6: Option<bool>,
    #[serde(default)]
    underlay: Family,
    faults: Option<FaultScope>,
    offloads: Option<bool>,
    /// Sections for every node's `weft.toml`.
    config: Option<Spanned<String>>,
    #[serde(default)]
    manifests: Vec<Spanned<PathBuf>>,
    #[serde(default)]
    pods: BTreeMap<Spanned<String>, Pod>,
    #[serde(default)]
    segments: BTreeMap<Spanned<String>, Members>,
    #[serde(default)]
    sites: BTreeMap<Spanned<String>, Site>,
    #[serde(default)]
    clusters: BTreeMap<Spanned<String>, OwnCluster>,
    /// The contents of the manifests.
    #[serde(skip)]
    texts: Vec<String>,
    #[serde(skip)]
    warnings: Vec<String>,
    /// The directory of the file, in which programs run.
    #[serde(skip)]
    dir: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Site {
    nodes: Vec<Spanned<String>>,
    #[serde(default)]
    nat: Nat,
}

impl Site {
    fn nodes(&self) -> Vec<&str> {
        self.nodes.iter().map(|node| node.get_ref().as_str()).collect()
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OwnCluster {
    nodes: Vec<Spanned<String>>,
    ranges: Option<Vec<IpNetwork>>,
}

impl OwnCluster {
    fn cluster(&self) -> Cluster {
        let lease =
            self.ranges.as_ref().map(|ranges| format!("ranges = {}", serde_json::json!(ranges)));
        Cluster {
            nodes: self.nodes.iter().map(|node| node.get_ref().clone()).collect(),
            lease,
            objects: None,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pod {
    node: Spanned<String>,
    namespace: Option<Spanned<String>>,
    #[serde(default)]
    addresses: Vec<Spanned<IpAddr>>,
    #[serde(default)]
    labels: BTreeMap<Spanned<String>, String>,
    command: Option<Words>,
    image: Option<String>,
    runtime: Option<Runtime>,
    #[serde(default)]
    run_options: Vec<String>,
    #[serde(default)]
    env: BTreeMap<String, String>,
    ready: Option<Check>,
    ready_timeout_s: Option<u16>,
    /// The pods whose programs must be ready first.
    #[serde(default)]
    after: Vec<Spanned<String>>,
}

impl Pod {
    fn named<'a>(&'a self, name: &'a str) -> NewPod<'a> {
        let labels = self.labels.iter().map(|(key, value)| (key.get_ref().clone(), value.clone()));
        NewPod {
            node: self.node.get_ref(),
            name,
            namespace: self.namespace(),
            labels: labels.collect(),
            addresses: self.addresses.iter().map(|address| *address.get_ref()).collect(),
        }
    }

    fn namespace(&self) -> &str {
        self.namespace.as_ref().map_or(NAMESPACE, |namespace| namespace.get_ref())
    }

    fn has_program(&self) -> bool {
        self.command.is_some() || self.image.is_some()
    }

    fn check_program(&self) -> Result<(), &'static str> {
        let is_empty = |words: &Words| words.to_vec().is_empty();
        let has_settings = self.ready.is_some()
            || self.ready_timeout_s.is_some()
            || !self.env.is_empty()
            || !self.after.is_empty();
        if has_settings && !self.has_program() {
            Err("`ready`, `env` and `after` need a `command` or an `image`")
        } else if self.image.is_none() && (self.runtime.is_some() || !self.run_options.is_empty()) {
            Err("`runtime` and `run_options` need an `image`")
        } else if self.command.as_ref().is_some_and(is_empty)
            || matches!(&self.ready, Some(Check::Command(it)) if is_empty(it))
        {
            Err("a command needs a program")
        } else if self.env.keys().any(|key| key.is_empty() || key.contains('=')) {
            Err("a name in `env` is empty or contains `=`")
        } else {
            Ok(())
        }
    }

    fn program(&self, name: &str, working_dir: &Path) -> Result<Program> {
        let image = self
            .image
            .as_ref()
            .map(|image| anyhow::Ok((Runtime::with_image(self.runtime, image)?, image.clone())));
        Ok(Program {
            pod: name.to_owned(),
            words: self.command.iter().flat_map(Words::to_vec).map(str::to_owned).collect(),
            image: image.transpose()?,
            options: self.run_options.clone(),
            env: self.env.clone(),
            check: self.ready.clone(),
            timeout: Duration::from_secs(self.ready_timeout_s.unwrap_or(READY_TIMEOUT_S).into()),
            working_dir: std::path::absolute(working_dir)?,
            creator: std::process::id(),
        })
    }
}

/// The addresses of each pod in a segment.
type Members = BTreeMap<Spanned<String>, Vec<Spanned<String>>>;

/// An error and its byte offset.
type Fault = (usize, String);

fn check<T>(value: &Spanned<T>, result: Result<(), impl ToString>) -> Result<(), Fault> {
    result.map_err(|why| (value.span().start, why.to_string()))
}

fn require<T>(value: &Spanned<T>, holds: bool, why: &str) -> Result<(), Fault> {
    check(value, if holds { Ok(()) } else { Err(why) })
}

impl LabFile {
    /// The JSON schema of lab files, for editors.
    pub const SCHEMA: &str = include_str!("../../../conf/lab/lab.schema.json");

    /// Sets what faults affect, unless the file does.
    pub fn default_faults(&mut self, scope: Option<FaultScope>) {
        self.faults = self.faults.or(scope);
    }

    /// Reads a lab file and its manifests.
    ///
    /// # Errors
    /// Names the file and line of the first error.
    pub fn load(path: &Path) -> Result<Self> {
        let (mut bytes, name) = (Vec::new(), path.display());
        let read =
            File::open(path).and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes));
        ensure!(
            read.with_context(|| format!("cannot read {name}"))? as u64 <= FILE_LEN_MAX,
            "{name} exceeds 1 MiB"
        );
        let text = conf::text::decode(&bytes)
            .map_err(|error| anyhow!("{name}:{}: invalid {}", error.line, error.encoding))?;
        let text = text.replace("\r\n", "\n");
        let mut file = Self::parse(path, &text)?;
        for manifest in file.manifests.clone() {
            let read = read_manifests(&path.with_file_name(manifest.get_ref()), &file);
            let read = read.map_err(|why| at(path, &text, (manifest.span().start, why)))?;
            file.texts.extend(read.texts);
            file.warnings.extend(read.warnings);
        }
        Ok(file)
    }

    /// Describes the objects in the manifests that cannot select any pod of this file.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Validates the text of the lab file at `path`, without reading its manifests.
    ///
    /// # Errors
    /// Names the file and line of the first error.
    pub fn parse(path: &Path, text: &str) -> Result<Self> {
        // A shell would take the carriage returns of a multi-line command for text.
        let text = &text.replace("\r\n", "\n");
        let parsed = toml::from_str::<Self>(text);
        let parsed = parsed.map_err(|error| {
            (error.span().map_or(0, |span| span.start), error.message().to_owned())
        });
        parsed
            .and_then(|file| {
                file.validate().map(|()| Self { dir: path.with_file_name("."), ..file })
            })
            .map_err(|fault| at(path, text, fault))
    }

    /// Returns the settings of the lab `name`, which has no pods yet.
    pub fn config(&self, name: &str) -> LabConfig {
        let written = self.written_config(name);
        let mut config = written.clone();
        let testing = Testing { faults: self.faults, offloads: self.offloads };
        // Only settings that `validate` rejects can fail.
        if testing.apply(&mut config).is_err() {
            return written;
        }

        config.extra_of_node = self.subnet_settings(&written);
        config
    }

    fn written_config(&self, name: &str) -> LabConfig {
        let default = LabConfig::new(name);
        LabConfig {
            nodes: *self.nodes.get_ref(),
            pods_per_node: 0,
            ipv6: self.ipv6.unwrap_or(default.ipv6),
            underlay_mtu: self.mtu.as_ref().map_or(default.underlay_mtu, |mtu| *mtu.get_ref()),
            underlay: self.underlay,
            extra: self.config.as_ref().map(|table| table.get_ref().clone()).unwrap_or_default(),
            ..default
        }
    }

    fn validate(&self) -> Result<(), Fault> {
        let (config, count) = (self.config("lab"), *self.nodes.get_ref());
        require(&self.nodes, (1..=NODES_MAX).contains(&count), "nodes: expected 1 to 50")?;
        self.mtu.as_ref().map_or(Ok(()), |mtu| check(mtu, config.check()))?;
        if let Some(extra) = &self.config {
            let settings = daemon::check_extra(&config);
            check(extra, settings.map(drop).map_err(|why| format!("config: {why}")))?;
        }
        let mut pods_on = BTreeMap::from_iter((1..=count).map(|number| (format!("n{number}"), 0)));
        for (name, pod) in &self.pods {
            check(
                name,
                names::dns1123_label(name.get_ref()).map_err(|why| format!("pod name: {why}")),
            )?;
            require(
                name,
                !is_reserved(name.get_ref()),
                "this name is reserved: use one that is not `world`, `underlay` or `localhost`, and does \
                 not begin with `n` and a digit",
            )?;
            let pods = pods_on.get_mut(pod.node.get_ref());
            let pods = pods
                .ok_or_else(|| (pod.node.span().start, format!("node: expected n1 to n{count}")))?;
            *pods += 1;
            require(name, *pods <= PODS_PER_NODE_MAX, "a node has at most 250 pods")?;
            if let Some(namespace) = &pod.namespace {
                check(
                    namespace,
                    names::dns1123_label(namespace.get_ref())
                        .map_err(|why| format!("namespace: {why}")),
                )?;
            }
            check(name, pod.check_program())?;
            for other in &pod.after {
                let exists = self.pods.get(other).is_some_and(Pod::has_program);
                require(other, exists, "after: there is no such pod with a program")?;
            }
            for (key, value) in &pod.labels {
                check(key, overlay::pods::label_fault(key.get_ref(), value).map_or(Ok(()), Err))?;
            }
        }
        for (name, members) in &self.segments {
            check(
                name,
                names::dns1123_label(name.get_ref()).map_err(|why| format!("segment name: {why}")),
            )?;
            let is_free =
                name.get_ref().len() < 16 && !["lo", "eth0"].contains(&name.get_ref().as_str());
            require(
                name,
                is_free,
                "a segment names an interface: use at most 15 characters, and not `lo` or `eth0`",
            )?;
            let mut used = Vec::new();
            for (pod, addresses) in members {
                require(pod, self.pods.contains_key(pod), "there is no such pod under [pods]")?;
                let mut families = Vec::new();
                for text in addresses {
                    let address = text
                        .get_ref()
                        .parse::<IpNetwork>()
                        .ok()
                        .filter(|_| text.get_ref().contains('/'));
                    require(
                        text,
                        address.is_some(),
                        "expected an address with a prefix length, such as 192.168.50.2/24",
                    )?;
                    let family = address.map(|address| address.is_ipv4());
                    require(
                        text,
                        !families.contains(&family),
                        "a pod has at most one address per family",
                    )?;
                    families.push(family);
                    let ip = address.map(|address| address.ip());
                    require(text, !used.contains(&ip), "another member has this address")?;
                    used.push(ip);
                }
            }
        }
        let mut clusters = Clusters::default();
        for (name, cluster) in &self.clusters {
            for node in &cluster.nodes {
                require(
                    node,
                    pods_on.contains_key(node.get_ref()),
                    &format!("nodes: expected n1 to n{count}"),
                )?;
            }
            let own = cluster.cluster().config(&self.written_config("lab"));
            check(name, daemon::check_extra(&own).map(drop))?;
            check(name, clusters.add(name.get_ref(), cluster.cluster()))?;
        }
        self.validate_sites(&config, &clusters)?;
        self.validate_addresses()?;
        self.start_order().map(drop)
    }

    fn validate_sites(&self, config: &LabConfig, clusters: &Clusters) -> Result<(), Fault> {
        let nodes = Vec::from_iter((1..=config.nodes).map(|number| format!("n{number}")));
        let mut sites = Sites::default();
        for (name, site) in &self.sites {
            for node in &site.nodes {
                require(
                    node,
                    nodes.contains(node.get_ref()),
                    &format!("nodes: expected n1 to n{}", config.nodes),
                )?;
            }
            check(name, sites.add(name.get_ref(), site.nat, &site.nodes()).map(drop))?;
            let is_taken = sites.routers().any(|router| self.pods.contains_key(router.as_str()));
            require(name, !is_taken, "a pod has this name")?;
        }
        let Some(first) = self.sites.keys().next() else { return Ok(()) };
        let is_encrypted = daemon::check_extra(config)
            .is_ok_and(|settings| settings.encryption.mode == conf::EncryptionMode::Require);
        require(
            first,
            is_encrypted,
            "sites need `mode = \"require\"` under [encryption] in `config`",
        )?;
        let has_seed = |node: &String| {
            let mut members = nodes.iter().filter(|other| clusters.are_together(node, other));
            members.clone().all(|other| sites.are_together(node, other))
                || members.any(|other| sites.reachable_at(other, [0; 4].into()).is_some())
        };
        require(
            first,
            nodes.iter().all(has_seed),
            "leave one node of each cluster outside the sites, or give a site `nat = \"static\"`",
        )
    }

    /// Returns the pods with programs, in groups that start once the earlier groups are ready.
    fn start_order(&self) -> Result<Vec<Vec<&Spanned<String>>>, Fault> {
        let mut waiting =
            BTreeMap::from_iter(self.pods.iter().filter(|(_, pod)| pod.has_program()));
        let mut groups = Vec::new();
        while let Some(first) = waiting.keys().next() {
            let free = waiting
                .iter()
                .filter(|(_, pod)| !pod.after.iter().any(|name| waiting.contains_key(name)));
            let group = Vec::from_iter(free.map(|(name, _)| *name));
            require(first, !group.is_empty(), "after: the programs wait for each other")?;
            waiting.retain(|name, _| !group.contains(name));
            groups.push(group);
        }
        Ok(groups)
    }

    /// Adds the manifests, nodes, pods and segments to an empty lab, and starts the programs.
    ///
    /// # Errors
    /// Fails if a node or a pod cannot be created, or a program does not become ready.
    pub fn build(&self, lab: &mut Lab) -> Result<()> {
        let has_images = self.pods.values().any(|pod| pod.image.is_some());
        ensure!(!has_images || lab.state().holder.is_none(), "a lab with an `image` needs root");
        let mut groups = Vec::new();
        for names in self.start_order().map_err(|(_, why)| anyhow!(why))? {
            let programs =
                names.into_iter().map(|name| self.pods[name].program(name.get_ref(), &self.dir));
            groups.push(programs.collect::<Result<Vec<_>>>()?);
        }
        groups.iter().flatten().try_for_each(|program| program.prepare_namespace(lab))?;
        self.build_network(lab)?;
        for group in &groups {
            lab.wait_for_pods()?;
            group.iter().try_for_each(|program| program.start(lab))?;
            group.iter().try_for_each(|program| program.wait_until_ready(lab))?;
        }
        groups.iter().flatten().try_for_each(|program| program.check_status(lab))
    }

    fn build_network(&self, lab: &mut Lab) -> Result<()> {
        for (number, text) in self.texts.iter().enumerate() {
            fs::write(lab.manifests().join(format!("lab-{number:04}.yaml")), text)?;
        }
        for (name, site) in &self.sites {
            lab.add_site(name.get_ref(), site.nat, &site.nodes())?;
        }
        for (name, cluster) in &self.clusters {
            lab.add_cluster(name.get_ref(), cluster.cluster())?;
        }
        lab.add_nodes(*self.nodes.get_ref())?;

        // No other pod may get a fixed address first.
        let mut pods =
            Vec::from_iter(self.pods.iter().map(|(name, pod)| pod.named(name.get_ref())));
        pods.sort_by_key(|pod| std::cmp::Reverse(pod.addresses.len()));
        lab.add_named_pods(pods, ATTACH_PATIENCE)?;

        for (segment, members) in &self.segments {
            for (pod, addresses) in members {
                let addresses: Result<Vec<_>, _> =
                    addresses.iter().map(|address| address.get_ref().parse()).collect();
                lab.join_segment(pod.get_ref(), segment.get_ref(), &addresses?)?;
            }
        }
        Ok(())
    }
}

struct Manifests {
    texts: Vec<String>,
    warnings: Vec<String>,
}

/// Reads a manifest file or directory, if all of its objects are valid.
fn read_manifests(path: &Path, file: &LabFile) -> Result<Manifests, String> {
    let (directory, state, _) =
        conf::source::load_into(path, daemon::check_extra(&file.config("lab"))?.cluster_state())?;
    if let Some(refused) = directory.refused(&state).first() {
        return Err(refused.to_string());
    }
    let texts = conf::source::read(path)?.into_iter();
    let texts = texts
        .filter_map(|found| if let Found::Text { text, .. } = found { Some(text) } else { None });
    Ok(Manifests { texts: texts.collect(), warnings: misplaced(&state, file) })
}

/// An object without a namespace is in `default`, whereas a pod without one is in [`NAMESPACE`].
fn misplaced(state: &ClusterState, file: &LabFile) -> Vec<String> {
    let has_pod_in = |namespace| file.pods.values().any(|pod| pod.namespace() == namespace);
    if has_pod_in("default") || !has_pod_in(NAMESPACE) {
        return Vec::new();
    }

    let services = state.services().map(|view| &view.service);
    let services = services.filter(|it| !it.selector.is_empty()).map(|it| ("Service", &it.id));
    let policies = state.network_policies().map(|policy| ("NetworkPolicy", &policy.id));
    let in_default = services.chain(policies).filter(|(_, id)| &*id.namespace == "default");
    let warnings = in_default.map(|(kind, id)| {
        format!("the {kind} {id} selects no pod of this lab: give it `namespace: {NAMESPACE}`")
    });
    warnings.collect()
}

fn at(path: &Path, text: &str, (offset, why): Fault) -> anyhow::Error {
    let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let source = text.lines().nth(line - 1).unwrap_or_default().trim();
    anyhow!("{}:{line}: {why:.500}\n    {source:.200}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_file_and_line() {
        for (rest, expected) in [
            ("node = 1", "lab.toml:2: unknown field"),
            ("mtu = 100", "lab.toml:2: the underlay's MTU"),
            ("config = '[nonsense]'", "lab.toml:2: config:"),
            ("config = '[paths]'", "lab.toml:2: config:"),
            ("[clusters.a]\nnodes = ['n3']", "lab.toml:3: nodes: expected n1 to n2"),
            (
                "[clusters]\na.nodes = ['n1']\nb.nodes = ['n1']",
                "lab.toml:4: n1 is already in a cluster",
            ),
            ("[pods.a]\nnode = 'n3'", "lab.toml:3: node: expected n1 to n2"),
            ("[pods.n1]\nnode = 'n1'", "lab.toml:2: this name is reserved"),
            ("[pods.'../a']\nnode = 'n1'", "lab.toml:2: pod name"),
            ("[pods.a]\nnode = 'n1'\nlabels = { a = 'b c' }", "lab.toml:4: label a"),
            ("[pods.a]\nnode = 'n1'\ncommand = 1", "lab.toml:4: expected a shell command"),
            ("[pods.a]\nnode = 'n1'\ncommand = []", "lab.toml:2: a command needs"),
            ("[pods.a]\nnode = 'n1'\nready.port = 80", "lab.toml:2: `ready`"),
            (
                "[pods.a]\nnode = 'n1'\ncommand = 'x'\nafter = ['b']",
                "lab.toml:5: after: there is no",
            ),
            (
                "[pods.a]\nnode = 'n1'\ncommand = 'x'\nafter = ['a']",
                "lab.toml:2: after: the programs wait",
            ),
            (
                "[pods.a]\nnode = 'n2'\naddresses = ['10.244.1.5']",
                "lab.toml:4: addresses: choose one in the subnets of n2, 10.244.2.0/24 and fd00:10:244:2::/64\n    addresses = ['10.244.1.5']",
            ),
            (
                "[pods.a]\nnode = 'n2'\naddresses = ['10.244.2.1']",
                "lab.toml:4: addresses: the node",
            ),
            (
                "faults = 'pods'",
                "lab.toml:2: unknown variant `pods`, expected `links` or `workloads`",
            ),
            ("[segments.lan]\na = []", "lab.toml:3: there is no such pod"),
            (
                "[pods.a]\nnode = 'n1'\n[segments.lan]\na = ['10.0.0.1']",
                "lab.toml:5: expected an address",
            ),
        ] {
            let error =
                LabFile::parse(Path::new("lab.toml"), &format!("nodes = 2\n{rest}")).unwrap_err();
            assert!(error.to_string().starts_with(expected), "{error}");
        }
    }

    #[test]
    fn the_schema_has_the_keys_that_the_parser_knows() {
        let schema: serde_json::Value = serde_json::from_str(LabFile::SCHEMA).unwrap();
        for table in ["", "pods", "sites", "clusters"] {
            let (header, object) = match table {
                "" => (String::new(), &schema),
                _ => (format!("[{table}.a]"), &schema["properties"][table]["additionalProperties"]),
            };
            let error = toml::from_str::<LabFile>(&format!("{header}\nunknown = 1")).unwrap_err();
            let mut known = Vec::from_iter(error.message().split('`').skip(3).step_by(2));
            known.sort_unstable();

            let mut keys = Vec::from_iter(object["properties"].as_object().unwrap().keys());
            keys.sort_unstable();
            assert_eq!(keys, known);
        }
    }

    #[test]
    fn commands_lose_windows_line_ends() {
        let text = "nodes = 1\r\n[pods.a]\r\nnode = 'n1'\r\ncommand = '''a\r\nb'''";
        let file = LabFile::parse(Path::new("lab.toml"), text).unwrap();
        let command = file.pods.values().next().unwrap().command.as_ref();
        assert_eq!(command.unwrap().to_vec(), ["sh", "-c", "a\nb"]);
    }

    #[test]
    fn a_lab_is_made_for_tests_unless_its_file_says_otherwise() {
        let settings = |text: &str| {
            let file = LabFile::parse(Path::new("lab.toml"), &format!("nodes = 1\n{text}"));
            daemon::check_extra(&file.unwrap().config("lab")).unwrap()
        };

        let plain = settings("");
        assert!(plain.testing.faults && !plain.testing.offloads && plain.flow_log.enabled);

        assert!(!settings("faults = 'links'").testing.faults);
        assert!(settings("offloads = true").testing.offloads);
        assert!(!settings("config = 'flow_log.enabled = false'").flow_log.enabled);
    }

    #[test]
    fn the_first_node_may_be_in_a_cluster_with_other_ranges() {
        let text = "nodes = 2\nclusters.west = { nodes = ['n1'], ranges = ['10.10.0.0/16'] }";
        let config = LabFile::parse(Path::new("lab.toml"), text).unwrap().config("lab");

        let lease = daemon::check_extra(&config).unwrap().lease;
        assert_eq!(lease.fixed, ["10.10.1.0/24".parse().unwrap()]);
    }

    #[test]
    fn each_cluster_needs_a_node_that_its_others_reach() {
        let parse = |sites: &str| {
            let text = format!(
                "nodes = 3\nconfig = \"[encryption]\\nmode = 'require'\"\nclusters.west.nodes = ['n2', 'n3']\n[sites]\n{sites}"
            );
            LabFile::parse(Path::new("lab.toml"), &text)
        };
        parse("a.nodes = ['n2', 'n3']").unwrap();
        let error = parse("a.nodes = ['n2']\nb.nodes = ['n3']").unwrap_err();
        assert!(error.to_string().contains("leave one node of each cluster"), "{error}");
    }
}
