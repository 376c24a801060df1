//! The file of known nodes and what they have advertised. Gossip forgets a node that is down when
//! all other daemons restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use ipnetwork::IpNetwork;
use overlay::node_id::NodeId;
use overlay::state_file;
use serde::{Deserialize, Serialize};

use kernel::host::detour::HostPortRange;

/// Its name in the state directory.
pub(super) const FILE: &str = "withheld.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownNode {
    pub(super) name: String,
    pub(super) underlay: IpAddr,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Ledger {
    version: u32,
    pub(super) nodes: Vec<(NodeId, KnownNode)>,
    pub(super) advertised: BTreeSet<(NodeId, IpNetwork)>,
    pub(super) host_ports: BTreeSet<(NodeId, HostPortRange)>,
}

impl Ledger {
    pub(super) fn new(
        nodes: &BTreeMap<NodeId, KnownNode>,
        advertised: BTreeSet<(NodeId, IpNetwork)>,
        host_ports: BTreeSet<(NodeId, HostPortRange)>,
    ) -> Self {
        Self { version: 1, nodes: nodes.clone().into_iter().collect(), advertised, host_ports }
    }

    pub(super) fn read(path: &Path) -> Result<Self> {
        match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    pub(super) fn write(&self, path: &Path) -> Result<()> {
        Ok(state_file::write(path, &serde_json::to_vec(self)?)?)
    }
}
