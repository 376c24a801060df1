//! `ports.json`: the ports and segment members that outlast a reboot.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result, ensure};
use api::ports::PortSpec;
use cni::link::{Netlink, set_ipv6};
use ipam::Attachment;
use overlay::state_file;
use serde::{Deserialize, Serialize};

const FILE: &str = "ports.json";
const FORMAT: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::control) struct SavedPort {
    /// The request, with the MAC address and the addresses that the port got.
    #[serde(flatten)]
    pub(super) spec: PortSpec,
    /// For the host end of a pod's interface, the CNI network and the attachment.
    #[serde(default)]
    pub(super) pod: Option<(String, Attachment)>,
    /// Whether IPv6 was enabled on a segment member that Weft did not create.
    #[serde(default)]
    pub(super) had_ipv6: bool,
}

/// The saved ports by device.
pub(super) type SavedPorts = BTreeMap<String, SavedPort>;

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    ports: Vec<SavedPort>,
}

fn path(state: &Path) -> PathBuf {
    state.join(FILE)
}

pub(super) fn load(state: &Path) -> Result<SavedPorts> {
    let read = || {
        let bytes = match fs::read(path(state)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(SavedPorts::new()),
            bytes => bytes?,
        };
        let Document { format, ports } = serde_json::from_slice(&bytes)?;
        ensure!(format == FORMAT, "its format {format} is from a newer release");
        Ok(ports.into_iter().map(|port| (port.spec.device.clone(), port)).collect())
    };
    read().with_context(|| format!("cannot read {}", path(state).display()))
}

pub(super) fn save(state: &Path, ports: &SavedPorts) -> Result<()> {
    let document = Document { format: FORMAT, ports: ports.values().cloned().collect() };
    Ok(state_file::write(&path(state), &serde_json::to_vec_pretty(&document)?)?)
}

impl SavedPort {
    /// Deletes the device if Weft created it, and returns a segment's other members to the host.
    pub(super) fn release_device(&self) -> Result<()> {
        let mut netlink = Netlink::open()?;
        match netlink.find_link(&self.spec.device)? {
            Some(link) if self.spec.create_for.is_some() || self.pod.is_some() => {
                netlink.delete_link(link.index)?;
            }
            Some(_) if self.had_ipv6 => set_ipv6(&self.spec.device, true)?,
            Some(_) | None => {}
        }
        Ok(())
    }
}

/// Removes the saved ports of a stopped daemon, with their devices.
pub(crate) fn remove_all(state: &Path) -> Result<()> {
    let ports = load(state)?;
    ports.values().try_for_each(SavedPort::release_device)?;
    if ports.is_empty() { Ok(()) } else { save(state, &SavedPorts::new()) }
}
