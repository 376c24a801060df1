//! How far the namespaces of Docker containers are prepared for their first packets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// What the daemon's tasks have set up in the containers.
#[derive(Debug, Default)]
pub(crate) struct Preparations {
    /// The result of intercepting DNS in each namespace.
    pub(crate) dns: BTreeMap<PathBuf, Result<(), String>>,
    /// The MAC addresses of the interfaces for which the addresses in their subnets are translated.
    pub(crate) translating: BTreeSet<[u8; 6]>,
}

impl Preparations {
    /// Whether the attempt to intercept DNS in `sandbox` has ended.
    pub(crate) fn has_tried_dns(&self, sandbox: &Path) -> bool {
        self.dns.contains_key(sandbox)
    }

    pub(super) fn dns_problem(&self) -> Option<String> {
        let why = self.dns.values().find_map(|result| result.as_ref().err())?;
        Some(format!(
            "a Docker container cannot resolve Services or containers on other hosts: {why}"
        ))
    }
}
