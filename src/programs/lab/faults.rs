//! The faults of a lab's workloads. The lab keeps the list, and each node applies it to the packets that it delivers.

mod places;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use admin_client::Admin;
use anyhow::{Context as _, Result, anyhow, ensure};
use api::fault_rules::{ChangedFaults, FaultChange, Rules, add_up};
use api::faults::{FAULTS_MAX, FaultStatus, FaultsRequest, Member};
use faults::{Places, Wire};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use super::cluster::Lab;
use super::daemon;
use super::process::ProcessId;
use super::state::{LabState, NodeState};

/// The number of [`Sender`]s that are remembered.
const SENDERS_MAX: usize = 256;

/// Only a lab with `faults = "workloads"` has this file.
const FILE: &str = "faults.json";

#[derive(Debug, Default, Serialize, Deserialize)]
struct Saved {
    last_id: u64,
    rules: Rules,
    /// By node. They are known even while its daemon is down.
    subnets: BTreeMap<String, Vec<IpNetwork>>,
    /// The pods that have sent from other MAC addresses than their own, the latest last.
    #[serde(default)]
    senders: Vec<Sender>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Sender {
    mac: Mac,
    pod: String,
}

impl Saved {
    fn read(dir: &Path) -> Result<Option<Self>> {
        match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes?).context("reading the lab's faults"),
        }
    }

    fn require(dir: &Path) -> Result<Self> {
        Self::read(dir)?.context("this does not work in a lab with `faults = \"links\"`")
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

impl Lab {
    /// Returns the faults by their IDs, or `None` if the lab's faults affect links.
    pub fn fault_rules(&self) -> Result<Option<Rules>> {
        Ok(Saved::read(self.dir())?.map(|saved| saved.rules))
    }

    /// Applies a change to all nodes.
    pub fn change_faults(&self, change: FaultChange) -> Result<ChangedFaults> {
        let mut saved = Saved::require(self.dir())?;
        let ending = saved.rules.extract_if(.., |id, _| change.ending.contains(id)).collect();

        let mut begun = None;
        if let Some(rule) = change.beginning {
            self.places(&saved)?.check(&rule).map_err(|why| anyhow!(why))?;
            ensure!(saved.rules.len() < FAULTS_MAX, "a lab has at most {FAULTS_MAX} faults");

            saved.last_id += 1;
            saved.rules.insert(saved.last_id, rule);
            begun = Some(saved.last_id);
        }

        let ended = self.push_faults(&saved, change.discard)?;
        saved.write(self.dir())?;
        Ok(ChangedFaults { begun, ended: add_up(&ending, &ended) })
    }

    /// Makes the frames from `mac` in segments count as those of `pod`.
    pub fn note_sender(&self, pod: &str, mac: Mac) -> Result<()> {
        let sender = Sender { mac, pod: pod.to_owned() };
        let saved = Saved::read(self.dir())?.filter(|saved| !saved.senders.contains(&sender));
        let Some(mut saved) = saved else { return Ok(()) };

        saved.senders.retain(|other| other.mac != mac);
        if saved.senders.len() == SENDERS_MAX {
            saved.senders.remove(0);
        }
        saved.senders.push(sender);
        saved.write(self.dir())?;
        self.update_faults()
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
            request.faults.push(places.fault(*id, rule).map_err(|why| anyhow!(why))?);
        }

        let mut ended = Vec::new();
        for node in self.nodes() {
            ended.extend(NodeFaults::of(self.dir(), node)?.replace(&request)?);
        }
        Ok(ended)
    }

    fn places(&self, saved: &Saved) -> Result<Places> {
        let mut places = places::of_lab(self.dir(), self.state(), &saved.subnets)?;
        for pod in places.nodes.iter_mut().flat_map(|node| &mut node.pods) {
            let own = saved.senders.iter().filter(|sender| sender.pod == pod.name);
            pod.members.extend(own.map(|sender| Member { mac: sender.mac, device: String::new() }));
        }
        Ok(places)
    }
}
