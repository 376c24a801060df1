//! How far the namespaces of Docker containers are prepared for their first packets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use plan::inputs::membership::IPV4_ONLY;
use plan::{Plan, recursion};
use serde::{Deserialize, Serialize};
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
    /// The pod addresses whose interfaces and lines in `/etc/hosts` are complete.
    pub(crate) completed: BTreeSet<IpAddr>,
}

/// The ports to which a container's DNS queries are diverted. The default stands for any free ones.
#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct DnsPorts {
    pub(crate) udp: u16,
    pub(crate) tcp: u16,
}

/// What the relay needs to serve a container's DNS while the daemon is down.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Interception {
    pub(crate) sandbox: PathBuf,
    pub(crate) ports: DnsPorts,
    /// The number of its Weft networks.
    pub(crate) endpoints: usize,
    pub(crate) cluster_dns: Ipv4Addr,
    /// Whether its queries must not get to Docker's resolver.
    #[serde(default)]
    pub(crate) is_restricted: bool,
}

/// Docker's file behind a container's `/etc/hosts`.
#[derive(Debug, Default)]
pub(crate) struct HostsFile {
    pub(crate) path: PathBuf,
    /// The container's pod addresses that Docker has written there.
    pub(crate) addresses: Vec<IpAddr>,
    /// The others, which it would not have on a bridge.
    pub(crate) spare: Vec<IpAddr>,
}

impl DockerEndpoint {
    /// Whether its policies forbid some queries that Docker would send upstream. Docker itself keeps
    /// those of an internal network on the host.
    pub(crate) fn restricts_names(&self, plan: &Plan) -> bool {
        let is_restricted = |client: &IpAddr| !recursion::allows_all_names(plan, *client);
        !self.is_internal && self.addresses.first().is_some_and(is_restricted)
    }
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
        // The subscribers read the files when the endpoints change.
        self.0.docker.endpoints.send_modify(|_| ());
    }

    /// Returns the file of each namespace.
    pub(crate) fn hosts_files(&self) -> BTreeMap<PathBuf, HostsFile> {
        let mut files = BTreeMap::<_, HostsFile>::new();
        let Some(root) = &self.0.docker.root else { return files };

        for held in endpoints(self.0.pods.ipam()) {
            let endpoint = DockerEndpoint::of(held);
            let (Some(sandbox), Some(id)) = (endpoint.sandbox, endpoint.container) else {
                continue;
            };
            let file = files.entry(sandbox).or_default();
            file.path = root.join("containers").join(id).join("hosts");

            for address in endpoint.addresses {
                if address.is_ipv6() && held.record.labels.contains_key(IPV4_ONLY) {
                    file.spare.push(address);
                } else if endpoint.is_placed {
                    file.addresses.push(address);
                }
            }
        }
        files
    }

    pub(crate) fn preparations(&self) -> watch::Sender<Preparations> {
        self.0.docker.preparations.clone()
    }

    /// Records the result of intercepting DNS in a namespace, or `None` once that is unused.
    pub(crate) fn set_dns_result(&mut self, sandbox: PathBuf, result: Option<Result<(), String>>) {
        self.0.docker.dns_ports.remove(&sandbox);

        let preparations = &self.0.docker.preparations;
        preparations.send_modify(|all| match result {
            Some(result) => drop(all.dns.insert(sandbox, result)),
            None => drop(all.dns.remove(&sandbox)),
        });

        let problem = preparations.borrow().dns_problem();
        self.0.cx.diagnostics.set_problem(Subject::DockerDns, problem);
    }

    /// Lets the relay stand in for the DNS server in `sandbox`, until that has another result.
    pub(crate) fn set_dns_ports(&mut self, sandbox: PathBuf, ports: DnsPorts) {
        self.0.docker.dns_ports.insert(sandbox, ports);
    }

    pub(crate) fn interceptions(&self) -> Vec<Interception> {
        let addresses = self.0.cluster.dns_addresses().borrow().clone();
        let Some(IpAddr::V4(cluster_dns)) = addresses.into_iter().find(IpAddr::is_ipv4) else {
            return Vec::new();
        };

        let endpoints = self.0.docker.endpoints.borrow();
        let all = self.0.docker.dns_ports.iter().map(|(sandbox, ports)| {
            let own = || endpoints.iter().filter(|endpoint| endpoint.is_in(sandbox));
            Interception {
                sandbox: sandbox.clone(),
                ports: *ports,
                endpoints: own().count(),
                cluster_dns,
                is_restricted: own().any(|endpoint| endpoint.restricts_names(&self.0.cx.plan)),
            }
        });
        all.collect()
    }
}
