//! How far the namespaces of Docker containers are prepared for their first packets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tokio::sync::watch;

use super::docker::{Docker, DockerEndpoint, endpoints};
use crate::control::diagnostics::Subject;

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

impl Docker<'_> {
    pub(crate) fn knows_root(&self) -> bool {
        self.0.docker.root.is_some()
    }

    pub(crate) fn set_root(&mut self, root: PathBuf) {
        self.0.docker.root = Some(root);
    }

    /// Returns the file behind `/etc/hosts` for each namespace.
    pub(crate) fn hosts_files(&self) -> BTreeMap<PathBuf, PathBuf> {
        let file = |endpoint: DockerEndpoint| {
            let all = self.0.docker.root.as_ref()?.join("containers");
            Some((endpoint.sandbox?, all.join(endpoint.container?).join("hosts")))
        };
        endpoints(self.0.pods.ipam()).map(DockerEndpoint::of).filter_map(file).collect()
    }

    pub(crate) fn preparations(&self) -> watch::Sender<Preparations> {
        self.0.docker.preparations.clone()
    }

    /// Records the result of intercepting DNS in a namespace, or `None` once that is unused.
    pub(crate) fn set_dns_result(&mut self, sandbox: PathBuf, result: Option<Result<(), String>>) {
        let preparations = &self.0.docker.preparations;
        preparations.send_modify(|all| match result {
            Some(result) => drop(all.dns.insert(sandbox, result)),
            None => drop(all.dns.remove(&sandbox)),
        });

        let problem = preparations.borrow().dns_problem();
        self.0.cx.diagnostics.set_problem(Subject::DockerDns, problem);
    }
}
