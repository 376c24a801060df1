//! The file with which the next daemon keeps this node's egress addresses.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use conf::cluster::EgressAddress;
use overlay::state_file;
use serde::{Deserialize, Serialize};

/// The name in the state directory.
pub(super) const FILE: &str = "egress.json";

const VERSION: u32 = 1;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    /// The addresses that this node holds, each with the term of its claim.
    pub(super) claims: BTreeMap<IpAddr, u32>,
    /// The API server's objects, for which the format of its snapshot has no place.
    pub(super) objects: Vec<EgressAddress>,
}

#[derive(Serialize, Deserialize)]
struct Versioned {
    version: u32,
    #[serde(flatten)]
    saved: Saved,
}

impl Saved {
    pub(super) fn load(dir: &Path) -> Result<Self> {
        let bytes = match fs::read(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            bytes => bytes?,
        };
        let Versioned { version, saved } = serde_json::from_slice(&bytes)?;
        ensure!(version == VERSION, "unknown version {version}");
        Ok(saved)
    }

    /// Returns what stands in for a damaged file. Its objects may have selected any pod, so one without an
    /// address drops all external traffic until the API server has listed them.
    pub(super) fn closed() -> Self {
        let substitute = EgressAddress::substitute(format!("(damaged {FILE})").into());
        Self { claims: BTreeMap::new(), objects: vec![substitute] }
    }

    pub(super) fn save(&self, dir: &Path) -> Result<()> {
        let bytes = serde_json::to_vec(&Versioned { version: VERSION, saved: self.clone() })?;
        Ok(state_file::write(&dir.join(FILE), &bytes)?)
    }
}
