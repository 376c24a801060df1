//! The `[paths]` section.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::node::field::{Default as Omitted, Field, PATH, Section};

/// The `[paths]` section. All paths are absolute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PathsConfig {
    /// Directory for persistent state: the node ID, subnet lease and pod IP allocations.
    pub state: PathBuf,
    /// Directory for files that must not survive a reboot: the admin socket and saved flows.
    pub run: PathBuf,
}

impl PathsConfig {
    /// Returns the default paths of the secondary network `network`.
    pub fn of_secondary(network: &str) -> Self {
        let Self { state, run } = Self::default();
        let suffixed = |path: PathBuf| format!("{}-{network}", path.display()).into();
        Self { state: suffixed(state), run: suffixed(run) }
    }

    /// The daemon's Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.run.join("weftd.sock")
    }
}

impl Default for PathsConfig {
    fn default() -> Self {
        Self { state: "/var/lib/weft".into(), run: "/run/weft".into() }
    }
}

pub(crate) const SCHEMA: Section = Section {
    name: "paths",
    doc: "State and runtime directories. All paths must be absolute.",
    fields: &[
        Field {
            name: "state",
            kind: PATH,
            default: Omitted::Fixed,
            doc: "Directory for state that must survive a reboot: the node ID, subnet lease and \
                  pod IP allocations. It must be on the node's own disk. A copy on another machine \
                  [gets a new node ID](operations.md#cloned-machines).",
        },
        Field {
            name: "run",
            kind: PATH,
            default: Omitted::Fixed,
            doc: "Directory for the admin socket `weftd.sock` and the saved flow table, accessible \
                  only to root. A tmpfs is recommended.",
        },
    ],
};
