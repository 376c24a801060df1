//! The faults of a lab's workloads. The lab keeps the list, and each node applies it to the packets that it delivers.

mod selector;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use api::faults::{Counters, Effect, FAULTS_MAX, Fault, FaultStatus, FaultsRequest};
use faults::Wire;
use ipnetwork::IpNetwork;
use node::admin::client::Admin;
use serde::{Deserialize, Serialize};

pub use self::selector::{OTHERS, OTHERS_IN_CLUSTER};
use self::selector::{Places, parse_filter};
use super::cluster::Lab;
use super::process::ProcessId;
use super::sites::Sites;
use super::state::{LabState, NodeState};
use super::{daemon, plugin};

/// Only a lab with `faults = "workloads"` has this file.
const FILE: &str = "faults.json";

/// A fault as its user describes it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FaultRule {
    /// It affects the packets between different groups of pods, nodes, sites and `world`, or [`OTHERS`].
    /// Without groups, it affects all.
    pub groups: Vec<Vec<String>>,
    /// Whether it affects only those that the first group sends.
    pub one_way: bool,
    /// Selects among them, as in `tcp port 80`.
    pub only: String,
    /// What happens to them.
    pub effect: Effect,
}

impl FaultRule {
    /// Checks all but the names.
    ///
    /// # Errors
    /// Says what is wrong.
    pub fn check(&self) -> Result<(), String> {
        if self.groups.len() == 1 || self.groups.iter().any(Vec::is_empty) {
            return Err("a fault needs two or more groups, each with a name".to_owned());
        }
        if self.one_way && self.groups.is_empty() {
            return Err("a one-way fault needs its senders".to_owned());
        }
        parse_filter(&self.only)?;
        self.effect.problem().map_or(Ok(()), Err)
    }

    /// Describes it, as in `a > b, tcp: loss 5%`.
    pub fn title(&self) -> String {
        let groups = Vec::from_iter(self.groups.iter().map(|group| group.join(",")));
        let mut title = groups.join(if self.one_way { " > " } else { " | " });
        if title.is_empty() {
            title.push_str("all");
        }
        if !self.only.is_empty() {
            title = format!("{title}, {}", self.only);
        }

        let effect = &self.effect;
        let values = [
            ("loss", effect.loss * 100.0, "%"),
            ("duplicate", effect.duplicate * 100.0, "%"),
            ("reorder", effect.reorder * 100.0, "%"),
            ("corrupt", effect.corrupt * 100.0, "%"),
            ("delay", effect.delay_us as f64 / 1e3, "ms"),
            ("jitter", effect.jitter_us as f64 / 1e3, "ms"),
            ("rate", effect.rate_bps.unwrap_or(0) as f64 / 1e6, "mbit"),
        ];
        let mut parts = Vec::new();
        for (name, value, unit) in values.into_iter().filter(|(_, value, _)| *value > 0.0) {
            parts.push(format!("{name} {}{unit}", (value * 1e6).round() / 1e6));
        }
        parts.extend(effect.hold.then(|| "hold".to_owned()));
        parts.extend(effect.reset.then(|| "reset".to_owned()));
        parts.extend(effect.first.map(|first| format!("first {first}")));
        format!("{title}: {}", if parts.is_empty() { "count".to_owned() } else { parts.join(", ") })
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Saved {
    last_id: u64,
    rules: BTreeMap<u64, FaultRule>,
    /// By node. They are known even while its daemon is down.
    subnets: BTreeMap<String, Vec<IpNetwork>>,
}

impl Saved {
    fn read(dir: &Path) -> Result<Option<Self>> {
        match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes?).context("reading the lab's faults"),
        }
    }

    fn require(dir: &Path) -> Result<Self> {
        Self::read(dir)?.context("this needs `faults = \"workloads\"` in the lab file")
    }

    fn write(&self, dir: &Path) -> Result<()> {
        Ok(overlay::state_file::write_volatile(&dir.join(FILE), &serde_json::to_vec(self)?)?)
    }
}

/// Marks the lab in `dir` as one whose faults affect workloads.
pub(super) fn enable(dir: &Path) -> Result<()> {
    Saved::default().write(dir)
}

/// Lists the faults of the lab in `dir`, with the counters of all nodes.
///
/// # Errors
/// Fails if a running daemon does not answer.
pub fn fault_status(dir: &Path, state: &LabState) -> Result<Vec<FaultStatus>> {
    let rules = Saved::read(dir)?.unwrap_or_default().rules;
    if rules.is_empty() {
        return Ok(Vec::new());
    }

    let mut of_nodes = Vec::new();
    for node in &state.nodes {
        of_nodes.extend(NodeFaults::of(dir, node)?.status()?);
    }
    Ok(add_up(&rules, &of_nodes))
}

/// Where a node's faults are kept.
enum NodeFaults {
    Daemon(Admin),
    /// The next daemon reads them from its run directory before it delivers a packet.
    Stored {
        wire: Wire,
        run: PathBuf,
    },
}

impl NodeFaults {
    fn of(dir: &Path, node: &NodeState) -> Result<Self> {
        if node.daemon.is_some_and(ProcessId::is_alive) {
            return Ok(Self::Daemon(Admin::new(daemon::socket(dir, &node.name))));
        }

        let run = daemon::dir(dir, &node.name).join("run");
        let wire = Wire::start()?;
        wire.restore(&run)?;
        Ok(Self::Stored { wire, run })
    }

    fn status(&self) -> Result<Vec<FaultStatus>> {
        match self {
            Self::Daemon(admin) => admin.faults(),
            Self::Stored { wire, .. } => Ok(wire.status()),
        }
    }

    /// Returns those that have ended.
    fn replace(&self, request: &FaultsRequest) -> Result<Vec<FaultStatus>> {
        match self {
            Self::Daemon(admin) => admin.set_faults(request),
            Self::Stored { wire, run } => {
                let ended = wire.set(request).map_err(|why| anyhow!(why))?;
                wire.save(run)?;
                Ok(ended)
            }
        }
    }
}

fn add_up(rules: &BTreeMap<u64, FaultRule>, of_nodes: &[FaultStatus]) -> Vec<FaultStatus> {
    let status = |(id, rule): (&u64, &FaultRule)| {
        let mut counters = Counters::default();
        for part in of_nodes.iter().filter(|part| part.id == *id) {
            counters += part.counters;
        }
        FaultStatus { id: *id, title: rule.title(), counters }
    };
    rules.iter().map(status).collect()
}

/// Which faults end, and what begins with that.
#[derive(Debug, Clone, Default)]
pub struct FaultChange {
    /// The IDs of the faults that end.
    pub ending: Vec<u64>,
    /// A new fault.
    pub beginning: Option<FaultRule>,
    /// Whether the delayed and held packets are lost instead of delivered.
    pub discard: bool,
}

/// The result of a [`FaultChange`].
#[derive(Debug)]
pub struct ChangedFaults {
    /// The ID of the new fault.
    pub begun: Option<u64>,
    /// The faults that have ended, with their last counters.
    pub ended: Vec<FaultStatus>,
}

#[doc(hidden)]
impl Lab {
    /// Returns the faults by their IDs, or `None` if the lab's faults affect links.
    pub fn fault_rules(&self) -> Result<Option<BTreeMap<u64, FaultRule>>> {
        Ok(Saved::read(self.dir())?.map(|saved| saved.rules))
    }

    /// Applies a change to all nodes.
    pub fn change_faults(&self, change: FaultChange) -> Result<ChangedFaults> {
        let mut saved = Saved::require(self.dir())?;
        let ending = saved.rules.extract_if(.., |id, _| change.ending.contains(id)).collect();

        let mut begun = None;
        if let Some(rule) = change.beginning {
            rule.check().map_err(|why| anyhow!(why))?;
            self.places(&saved)?.check(&rule.groups).map_err(|why| anyhow!(why))?;
            ensure!(saved.rules.len() < FAULTS_MAX, "a lab has at most {FAULTS_MAX} faults");

            saved.last_id += 1;
            saved.rules.insert(saved.last_id, rule);
            begun = Some(saved.last_id);
        }

        let ended = self.push_faults(&saved, change.discard)?;
        saved.write(self.dir())?;
        Ok(ChangedFaults { begun, ended: add_up(&ending, &ended) })
    }

    /// Gives the nodes the faults again, after one of them has started with `subnets`.
    pub(super) fn note_subnets(&self, node: &str, subnets: Vec<IpNetwork>) -> Result<()> {
        let Some(mut saved) = Saved::read(self.dir())? else { return Ok(()) };
        saved.subnets.insert(node.to_owned(), subnets);
        saved.write(self.dir())?;
        if saved.last_id > 0 {
            self.push_faults(&saved, false)?;
        }
        Ok(())
    }

    /// The same after a change of the pods. The daemons thereby also save their counters.
    pub(super) fn update_faults(&self) -> Result<()> {
        if let Some(saved) = Saved::read(self.dir())?.filter(|saved| !saved.rules.is_empty()) {
            self.push_faults(&saved, false)?;
        }
        Ok(())
    }

    /// Returns each node's counters of the faults that have ended.
    fn push_faults(&self, saved: &Saved, discard: bool) -> Result<Vec<FaultStatus>> {
        let places = self.places(saved)?;
        let mut request = FaultsRequest { faults: Vec::new(), discard };
        for (id, rule) in &saved.rules {
            request.faults.push(Fault {
                id: *id,
                title: rule.title(),
                groups: places.expand(&rule.groups),
                one_way: rule.one_way,
                filter: parse_filter(&rule.only).map_err(|why| anyhow!(why))?,
                effect: rule.effect,
            });
        }

        let mut ended = Vec::new();
        for node in self.nodes() {
            ended.extend(NodeFaults::of(self.dir(), node)?.replace(&request)?);
        }
        Ok(ended)
    }

    fn places<'a>(&'a self, saved: &'a Saved) -> Result<Places<'a>> {
        let mut members = BTreeMap::new();
        for (node, pod) in self.state().pods() {
            members.insert(pod.name.as_str(), plugin::members(self.dir(), &node.name, &pod.name)?);
        }

        let sites = Sites::read(self.dir())?;
        Ok(Places { state: self.state(), sites, subnets: &saved.subnets, members })
    }
}
