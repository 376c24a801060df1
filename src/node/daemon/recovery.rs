//! Checks of the state directory at startup: damaged files, and copies from another machine.
//!
//! A damaged file is renamed to `NAME.damaged` if the node can do without it. `machine.json`
//! records the machine and the boot in which a daemon last started.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result};
use aws_lc_rs::digest::{SHA256, digest};
use cni::link::Netlink;
use conf::NodeConfig;
use ipam::{Ipam, StoreError};
use overlay::error::Error;
use overlay::node_id::NodeId;
use overlay::{memory_file, state_file, underlay_pin};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::gossip;
use crate::kubernetes::placement;
use crate::uninstall::ALLOCATIONS;
pub(super) use crate::uninstall::NODE_ID;

const MACHINE: &str = "machine.json";

/// The JSON files whose content the node learns again from its peers, the API server or the host.
const RELEARNED: [&str; 3] = [gossip::STATE_FILE, placement::FILE, underlay_pin::FILE];

/// The content of `machine.json`. Readers ignore unknown fields.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Machine {
    format: u32,
    boot_id: String,
    /// A hash of the firmware's UUID, which hypervisors change in a clone.
    product_uuid: Option<String>,
    /// A hash of `/etc/machine-id`.
    machine_id: Option<String>,
}

impl Machine {
    fn current() -> Result<Self> {
        // Either file may be missing or unreadable, for example in a container.
        let hash = |path| {
            let text = fs::read_to_string(path).ok().filter(|text| !text.trim().is_empty())?;
            let hash = digest(&SHA256, format!("weft {}", text.trim().to_lowercase()).as_bytes());
            Some(hash.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect())
        };
        Ok(Self {
            format: 1,
            boot_id: boot_id()?,
            product_uuid: hash("/sys/class/dmi/id/product_uuid"),
            machine_id: hash("/etc/machine-id"),
        })
    }

    /// Returns `None` if the file is missing, as with release 0.1.0, or damaged.
    fn saved(state: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(state.join(MACHINE)).ok()?).ok()
    }

    /// Whether the two are known to be different machines. Some hosts generate a machine ID at each
    /// boot, so it counts only without a UUID.
    fn differs_from(&self, other: &Self) -> bool {
        let uuids = self.product_uuid.as_ref().zip(other.product_uuid.as_ref());
        let ids = || self.machine_id.as_ref().zip(other.machine_id.as_ref());
        uuids.or_else(ids).is_some_and(|(own, other)| own != other)
    }
}

pub(super) fn boot_id() -> Result<String> {
    let path = "/proc/sys/kernel/random/boot_id";
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    Ok(text.trim().to_owned())
}

/// Whether a daemon has run since the boot, so that pods may be using their addresses.
fn may_have_pods(config: &NodeConfig) -> Result<bool> {
    let boot_id = boot_id()?;
    let has_run = Machine::saved(&config.paths.state).is_some_and(|saved| saved.boot_id == boot_id);
    Ok(has_run
        || (!config.secondary && Netlink::open()?.find_link(&config.host.interface)?.is_some()))
}

/// Opens and locks the allocations. Returns `Ok(Err(..))` if another daemon has the lock.
///
/// # Errors
/// Fails if the file is damaged while pods may be running, because starting without it could
/// allocate their addresses again.
pub(super) fn open_allocations(config: &NodeConfig) -> Result<Result<Ipam, ipam::Error>> {
    let path = config.paths.state.join(ALLOCATIONS);
    match Ipam::open(&path) {
        Err(locked @ ipam::Error::Store(StoreError::Locked { .. })) => Ok(Err(locked)),
        Err(ipam::Error::Store(StoreError::Damaged { .. })) if !may_have_pods(config)? => {
            set_aside(&path)?;
            Ok(Ok(Ipam::open(&path)?))
        }
        opened => Ok(Ok(opened?)),
    }
}

/// Sets damaged files aside and discards the identity of a cloned machine. Needs the lock.
pub(super) fn repair(config: &NodeConfig) -> Result<()> {
    let state = &config.paths.state;
    let (saved, current) = (Machine::saved(state), Machine::current()?);
    if saved.as_ref().is_some_and(|saved| saved.differs_from(&current)) && !may_have_pods(config)? {
        tracing::warn!(
            "{} was copied from another machine, so this node joins with a new ID",
            state.display()
        );
        for name in RELEARNED.into_iter().chain([NODE_ID]) {
            rename(&state.join(name), "cloned")?;
        }
    }
    for path in RELEARNED.map(|name| state.join(name)) {
        // Other errors are reported by the file's reader. Valid JSON may be from a newer release.
        if fs::read(&path).is_ok_and(|text| serde_json::from_slice::<IgnoredAny>(&text).is_err()) {
            set_aside(&path)?;
        }
    }
    repair_node_id(state)?;
    if saved.as_ref() != Some(&current)
        && let Err(error) = state_file::write(&state.join(MACHINE), &serde_json::to_vec(&current)?)
    {
        // A full disk must not prevent a start.
        tracing::warn!("{error}");
    }
    Ok(())
}

/// Replaces a damaged node ID with the copy in the gossip state. Without one, the node gets a new ID.
fn repair_node_id(state: &Path) -> Result<()> {
    let path = state.join(NODE_ID);
    if !path.exists() || !matches!(NodeId::load_or_create(&path), Err(Error::CorruptNodeId { .. }))
    {
        return Ok(());
    }
    set_aside(&path)?;
    let copy = state.join(gossip::STATE_FILE);
    if let Ok(text) = fs::read(&copy) {
        let (id, _) = memory_file::decode(&copy, &text)?;
        state_file::write(&path, format!("{id}\n").as_bytes())?;
    }
    Ok(())
}

/// Describes the damaged files that were set aside and still exist.
pub(super) fn problem(state: &Path) -> Option<String> {
    let names = [ALLOCATIONS, NODE_ID].into_iter().chain(RELEARNED);
    let found = names.map(|name| with_suffix(&state.join(name), "damaged"));
    let found: Vec<_> =
        found.filter(|path| path.exists()).map(|path| path.display().to_string()).collect();
    (!found.is_empty()).then(|| {
        format!(
            "damaged state was set aside and this node started without it. Check the disk, then \
             clear this problem by removing {}",
            found.join(" ")
        )
    })
}

fn set_aside(path: &Path) -> Result<()> {
    tracing::warn!("{} is damaged; starting without it", path.display());
    rename(path, "damaged")
}

/// Appends `suffix` to the name of a file, if it exists.
fn rename(path: &Path, suffix: &str) -> Result<()> {
    match fs::rename(path, with_suffix(path, suffix)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed.with_context(|| format!("cannot set {} aside", path.display())),
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    format!("{}.{suffix}", path.display()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firmware_uuid_takes_precedence_over_the_machine_id() {
        let machine = |uuid: Option<&str>, id: Option<&str>| Machine {
            format: 1,
            boot_id: String::new(),
            product_uuid: uuid.map(str::to_owned),
            machine_id: id.map(str::to_owned),
        };
        let own = machine(Some("a"), Some("1"));
        assert!(own.differs_from(&machine(Some("b"), Some("1"))));
        assert!(own.differs_from(&machine(None, Some("2"))));
        assert!(!own.differs_from(&machine(Some("a"), Some("2"))));
        assert!(!own.differs_from(&machine(None, None)));
    }
}
