//! The configurations from which a cluster is upgraded, and what each must preserve.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use weft::api::encryption::LinkState;
use weft::lab::Lab;

use crate::traffic::{NODES, weft};

/// All but the first start from release 0.1.1, and have an L2 segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Release 0.1.0 with its defaults.
    FirstRelease,
    /// The fast path is off.
    Userspace,
    /// The fast path is required.
    FastPath,
    /// Encryption is required.
    Encryption,
    /// The objects come from `weft apply`, and one node runs the Ingress proxy.
    Applied,
}

impl Scenario {
    /// Sections for every node's `weft.toml`.
    pub(crate) fn settings(self) -> &'static str {
        match self {
            Self::FirstRelease | Self::Applied => "",
            Self::Userspace => "[fast_path]\nmode = \"off\"\n",
            Self::FastPath => "[fast_path]\nmode = \"required\"\n",
            Self::Encryption => "[encryption]\nmode = \"require\"\n",
        }
    }

    /// Checks that the feature is in use on all nodes, whichever version they run.
    pub(crate) fn check(self, lab: &Lab) -> Result<()> {
        for node in NODES {
            let admin = lab.admin(node)?;
            match self {
                Self::FirstRelease | Self::Userspace | Self::Applied => {}
                Self::FastPath => {
                    let status = admin.fast_path()?;
                    let is_used = status.active && status.flows > 0 && status.packets > 0;
                    ensure!(is_used, "{node} does not forward in the kernel: {status:?}");
                }
                Self::Encryption => {
                    let links = admin.encryption()?.links;
                    let encrypted =
                        links.values().filter(|link| link.state == LinkState::Encrypted);
                    ensure!(encrypted.count() == NODES.len() - 1, "{node} has the links {links:?}");
                }
            }
        }
        Ok(())
    }

    /// The state that release 0.1.0 lacks. The client `released` must be able to read the objects.
    pub(crate) fn state(self, lab: &Lab, node: &str, released: &Path) -> Result<String> {
        if self == Self::FirstRelease {
            return Ok(String::new());
        }
        let dir = lab.dir().join("nodes").join(node);
        // A different hash would make the node look like a clone after a reboot.
        let machine = fs::read_to_string(dir.join("state/machine.json"))?;
        let key = (self == Self::Encryption).then(|| fs::read(dir.join("run/tunnel-key")));
        let segments = lab.admin(node)?.segments()?.into_iter();
        let segments: Vec<_> =
            segments.map(|lan| (lan.name, lan.vni, lan.members, lan.nodes)).collect();
        let objects = weft(lab, node, released, &["get", "--all-namespaces", "-o", "json"])?;
        Ok(format!("{machine} {:?} {segments:?} {objects}", key.transpose()?))
    }
}
