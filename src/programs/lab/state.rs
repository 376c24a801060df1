//! On-disk state of labs, shared between commands.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use vswitch::mac::Mac;

use super::config::LabConfig;
use super::process::ProcessId;

/// The directory of all labs of a user.
///
/// Create it before entering a user namespace, where the process always appears to be root.
#[derive(Debug, Clone)]
pub struct Labs {
    base: PathBuf,
}

/// The contents of `lab.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LabState {
    /// The configuration that the lab was created with.
    pub config: LabConfig,
    /// The process that removes the lab on exit. `None` if the lab stays until `weft lab down`.
    pub owner: Option<ProcessId>,
    /// The process that keeps the lab's namespaces alive. `None` if they are the host's.
    pub holder: Option<ProcessId>,
    /// The next node number. Numbers are not reused, so a new node never resembles a removed one.
    pub next_number: u8,
    /// The lab's nodes.
    pub nodes: Vec<NodeState>,
}

/// A node of a lab.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// Name of the node and of its network namespace, such as `n1`.
    pub name: String,
    /// The node number, starting at 1.
    pub number: u8,
    /// Underlay address that its daemon uses.
    pub underlay: IpAddr,
    /// MTU of its link.
    pub mtu: u16,
    /// Whether its link is cut.
    pub cut: bool,
    /// Its daemon; absent while stopped.
    pub daemon: Option<ProcessId>,
    /// The number of the next pod.
    pub next_pod: u16,
    /// Its pods.
    pub pods: Vec<PodState>,
}

/// A pod of a lab.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodState {
    /// Name of the pod and of its network namespace, such as `n1-p1`.
    pub name: String,
    /// Its Kubernetes namespace.
    #[serde(default = "lab_namespace")]
    pub namespace: String,
    /// Labels in addition to the default ones.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Its container id.
    pub container_id: String,
    /// The addresses from the CNI result.
    pub addresses: Vec<IpAddr>,
    /// The MAC address from the CNI result.
    pub mac: Option<Mac>,
}

fn lab_namespace() -> String {
    super::names::NAMESPACE.to_owned()
}

impl Labs {
    /// Uses the default: `/run/weft-lab` for root, `$XDG_RUNTIME_DIR/weft-lab` for others, else
    /// `/tmp/weft-lab-UID`. `$WEFT_LAB_DIR` overrides it.
    pub fn of_user() -> Self {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let base = if let Some(dir) = variable("WEFT_LAB_DIR") {
            dir.into()
        } else if geteuid().is_root() {
            "/run/weft-lab".into()
        } else if let Some(dir) = variable("XDG_RUNTIME_DIR") {
            Path::new(&dir).join("weft-lab")
        } else {
            format!("/tmp/weft-lab-{}", geteuid()).into()
        };
        Self { base }
    }

    /// Labs under `base`.
    pub fn under(base: impl Into<PathBuf>) -> Self {
        Self { base: base.into() }
    }

    /// The directory of the lab `name`.
    pub fn dir(&self, name: &str) -> PathBuf {
        self.base.join(name)
    }

    /// Reads the state of the lab `name`.
    ///
    /// # Errors
    /// Fails if the lab does not exist or its state is unreadable.
    pub fn read(&self, name: &str) -> Result<LabState> {
        let path = self.dir(name).join("lab.json");
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                bail!(
                    "there is no lab `{name}` (see `weft lab list`, or create it with `weft lab up --lab {name}`)"
                )
            }
            read => read.with_context(|| format!("reading {}", path.display()))?,
        };
        serde_json::from_slice(&text).with_context(|| {
            let dir = self.dir(name);
            format!("{} is damaged; remove the lab: `weft lab down --lab {name}`", dir.display())
        })
    }

    /// The names of all labs, sorted.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn names(&self) -> Result<Vec<String>> {
        let entries = match fs::read_dir(&self.base) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("reading {}", self.base.display()))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            names.extend(entry?.file_name().into_string().ok());
        }
        names.sort();
        Ok(names)
    }

    /// Creates the directory of the lab `name`.
    pub(super) fn create(&self, name: &str) -> Result<PathBuf> {
        loop {
            self.create_base()?;
            let dir = self.dir(name);
            match DirBuilder::new().mode(0o700).create(&dir) {
                Ok(()) => return Ok(dir),
                // Another lab's teardown just removed the empty base directory. Retry.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    bail!(
                        "there is a lab `{name}` already: remove it with `weft lab down --lab {name}`"
                    )
                }
                result => result.with_context(|| format!("creating {}", dir.display()))?,
            }
        }
    }

    fn create_base(&self) -> Result<()> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.base);
        created.with_context(|| format!("creating {}", self.base.display()))?;
        // In /tmp, another user could have created it first and would control all files below it.
        let metadata = fs::symlink_metadata(&self.base)?;
        if metadata.uid() != geteuid().as_raw() || !metadata.is_dir() {
            bail!(
                "{} is not a directory owned by this user; set WEFT_LAB_DIR to one",
                self.base.display()
            );
        }
        Ok(())
    }
}

impl LabState {
    /// Writes the state to `dir` atomically.
    pub(super) fn write(&self, dir: &Path) -> Result<()> {
        Ok(overlay::state_file::write_volatile(
            &dir.join("lab.json"),
            &serde_json::to_vec_pretty(self)?,
        )?)
    }

    /// Whether the owning process exited without removing the lab.
    pub fn is_abandoned(&self) -> bool {
        self.owner.is_some_and(|owner| !owner.is_alive())
    }

    /// The node called `name`.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub fn node(&self, name: &str) -> Result<&NodeState> {
        let node = self.nodes.iter().find(|node| node.name == name);
        node.with_context(|| self.unknown("node", name))
    }

    pub(super) fn node_mut(&mut self, name: &str) -> Result<&mut NodeState> {
        let unknown = self.unknown("node", name);
        self.nodes.iter_mut().find(|node| node.name == name).context(unknown)
    }

    /// The pod called `name`, and its node.
    ///
    /// # Errors
    /// Fails if there is no such pod.
    pub fn pod(&self, name: &str) -> Result<(&NodeState, &PodState)> {
        self.pods().find(|(_, pod)| pod.name == name).with_context(|| self.unknown("pod", name))
    }

    /// All pods, each with its node.
    pub fn pods(&self) -> impl Iterator<Item = (&NodeState, &PodState)> {
        self.nodes.iter().flat_map(|node| node.pods.iter().map(move |pod| (node, pod)))
    }

    fn unknown(&self, kind: &str, name: &str) -> String {
        let names: Vec<&str> = match kind {
            "pod" => self.pods().map(|(_, pod)| pod.name.as_str()).collect(),
            _ => self.nodes.iter().map(|node| node.name.as_str()).collect(),
        };
        format!(
            "lab `{}` has no {kind} `{name}`; available: {}",
            self.config.name,
            names.join(", ")
        )
    }
}

/// Removes the parent of the lab directory `dir` if no labs remain in it.
pub(super) fn remove_base_if_empty(dir: &Path) -> Result<()> {
    let Some(base) = dir.parent() else { return Ok(()) };
    match fs::remove_dir(base) {
        Ok(()) => Ok(()),
        // The directory holds other labs, is already gone, is not ours to remove, or is a mount
        // point.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::DirectoryNotEmpty
                    | io::ErrorKind::NotFound
                    | io::ErrorKind::PermissionDenied
                    | io::ErrorKind::ResourceBusy
            ) =>
        {
            Ok(())
        }
        Err(error) => Err(error).with_context(|| format!("removing {}", base.display())),
    }
}

/// Locks the lab in `dir` against other commands until the returned file is dropped.
pub(super) fn lock(dir: &Path) -> Result<File> {
    let file = File::create(dir.join("lock"))
        .with_context(|| format!("opening the lock of {}", dir.display()))?;
    flock(&file, FlockOperation::LockExclusive)
        .context("waiting for another command on the lab")?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_round_trips_and_unknown_names_fail() {
        let labs =
            Labs::under(std::env::temp_dir().join(format!("weft-state-{}", std::process::id())));
        assert!(labs.names().unwrap().is_empty());
        assert!(labs.read("a").unwrap_err().to_string().contains("no lab `a`"));

        let dir = labs.create("a").unwrap();
        let state = LabState {
            config: LabConfig::new("a"),
            owner: None,
            holder: None,
            next_number: 2,
            nodes: vec![NodeState {
                name: "n1".to_owned(),
                number: 1,
                underlay: [192, 168, 77, 1].into(),
                mtu: 1500,
                cut: false,
                daemon: None,
                next_pod: 1,
                pods: Vec::new(),
            }],
        };
        state.write(&dir).unwrap();
        assert_eq!(labs.read("a").unwrap(), state);
        assert_eq!(labs.names().unwrap(), ["a"]);
        assert!(labs.create("a").unwrap_err().to_string().contains("already"));
        assert!(
            state.node("n2").unwrap_err().to_string().ends_with("has no node `n2`; available: n1")
        );

        fs::write(dir.join("lab.json"), "{").unwrap();
        assert!(labs.read("a").unwrap_err().to_string().contains("damaged"));

        remove_base_if_empty(&dir).unwrap();
        assert!(dir.is_dir(), "a lab is in it");
        fs::remove_dir_all(&dir).unwrap();
        remove_base_if_empty(&dir).unwrap();
        assert!(!labs.base.exists());
        remove_base_if_empty(&dir).unwrap();
    }
}
