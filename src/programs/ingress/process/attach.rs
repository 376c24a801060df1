//! The proxy's attachment to a node without Kubernetes. As a pod, it is subject to NetworkPolicies
//! and can be selected by them.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use api::applied::{self, AppliedList};
use api::containers::{DRAIN_PATH, UNREADY_PATH};
use api::links::{self, ImportObjects};
use api::{MapPod, Status};
use cni::args::{Command, Environment};
use cni::link::{LinkError, Netlink};
use cni::netns::Netns;
use cni::rpc::{Client, CniRequest, CniResponse};
use conf::NodeConfig;
use conf::source::manifests::APPLIED;
use conf::source::scan::Found;
use dns::lookup::Resolver;
use dns::report::DnsStatus;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::json;
use tokio::sync::watch;

/// The pod's namespace, its container ID and the value of its label.
const NAME: &str = "weft-ingress";

const INTERFACE: &str = "eth0";

/// Interval at which the daemon is asked for its pods.
const POLL: Duration = Duration::from_millis(250);

/// How long the other nodes get to stop sending new connections to a proxy that is stopping.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(1);

/// What the daemon reports.
#[derive(Debug, Clone)]
pub(super) struct Network {
    pub(super) pods: Arc<[MapPod]>,
    pub(super) resolver: Resolver,
    /// The applied objects as manifest files, and their digest.
    applied: Arc<BTreeMap<String, String>>,
    digest: String,
    /// The same for the Services of linked clusters.
    imported: Arc<BTreeMap<String, String>>,
    imports_version: u64,
    /// The addresses of the pods that fail a readiness probe.
    pub(super) unready: BTreeMap<IpAddr, String>,
}

impl Network {
    /// Returns how its files differ from those `before`.
    pub(super) fn files_since(&self, before: Option<&Self>) -> Vec<Found> {
        let (none, mut found) = (Arc::default(), Vec::new());
        let old = before.map_or([&none; 2], |before| [&before.applied, &before.imported]);
        for (new, old) in [&self.applied, &self.imported].into_iter().zip(old) {
            let changed = new.iter().filter(|(file, text)| old.get(*file) != Some(text));
            found.extend(
                changed.map(|(file, text)| Found::Text { file: file.clone(), text: text.clone() }),
            );
            let gone = old.keys().filter(|file| !new.contains_key(*file));
            found.extend(gone.map(|file| Found::Gone { file: file.clone() }));
        }
        found
    }
}

#[derive(Debug, Clone)]
pub(super) struct Attachment {
    daemon: Client,
    run_directory: PathBuf,
    /// The lock on that directory, which only the node's attached proxy has.
    lock: Arc<OnceLock<File>>,
}

impl Attachment {
    /// Moves the main thread, and with it all later children, into a new network namespace.
    pub(super) fn enter(config: &NodeConfig) -> Result<Self> {
        let netns =
            Netns::create().context("cannot create a network namespace; --attach needs root")?;
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(Self {
            daemon: Client::new(config.paths.socket()).with_answer_timeout(Duration::from_secs(10)),
            run_directory: config.paths.run.clone(),
            lock: Arc::default(),
        })
    }

    /// Keeps the namespace attached and `network` current. While the daemon is down or starting,
    /// the last known pods stay in use.
    pub(super) async fn maintain(self, network: watch::Sender<Option<Network>>) {
        let (mut seen, mut logged) = (None, String::new());
        loop {
            let problem = self
                .poll(&network, &mut seen)
                .await
                .err()
                .map(|error| format!("{error:#}"))
                .unwrap_or_default();
            if problem != logged && !problem.is_empty() {
                tracing::warn!("waiting for the daemon: {problem}");
            }
            logged = problem;
            tokio::time::sleep(POLL).await;
        }
    }

    /// `seen` has the generations of the daemon's state that `network` reflects.
    async fn poll(
        &self,
        network: &watch::Sender<Option<Network>>,
        seen: &mut Option<[u64; 3]>,
    ) -> Result<()> {
        let previous = seen.take();
        let status: Status = self.daemon.get("/v1/status").await?;
        if !status.ready && (status.leases.is_empty() || previous.is_none() && status.uptime_s < 10)
        {
            bail!("it is not ready; see `weft status`");
        }
        // A remote pod of a headless Service changes neither generation, so the time counts too.
        let generations =
            Some([status.map_generation, status.tables_generation, status.uptime_s / 2]);
        let (known, applied) = network
            .borrow()
            .as_ref()
            .map(|known| (known.digest.clone(), Arc::clone(&known.applied)))
            .unwrap_or_default();
        let path = format!("{}?secrets=true&allocations=true&unless={known}", applied::PATH);
        let AppliedList { digest, objects } = self.daemon.get(&path).await?;
        let unready = self.daemon.get(UNREADY_PATH).await?;
        let is_same = network.borrow().as_ref().is_some_and(|known| known.unready == unready);
        if generations != previous || digest != known || !is_same {
            let files = objects.iter().map(|applied| {
                (format!("{APPLIED}{}", applied.id.key()), applied.object.to_string())
            });
            let applied = if digest == known { applied } else { Arc::new(files.collect()) };
            let pods: Arc<[MapPod]> = self.daemon.get("/v1/map/pods").await?;
            let is_own = |pod: &MapPod| {
                pod.namespace.as_deref() == Some(NAME)
                    && pod.name == status.name
                    && pod.node_id == status.node_id
            };
            if network.borrow().is_none() || !pods.iter().any(is_own) {
                self.lock()?;
                // A previous run that was killed has left its attachment behind.
                self.call(Command::Del, &status).await?;
                remove_interface().context("cannot remove the previous interface")?;
                self.call(Command::Add, &status).await?;
                tracing::info!("attached as the pod {NAME}/{}", status.name);
            }
            let dns: Option<DnsStatus> = self.daemon.get("/v1/dns").await?;
            let resolver = dns.map(|dns| Resolver {
                name_servers: dns.addresses.into_iter().map(|ip| SocketAddr::new(ip, 53)).collect(),
                domain: Some(dns.domain),
            });
            let resolver = resolver.unwrap_or_default();
            let (imported, imports_version) = self.imports(network).await?;
            network.send_replace(Some(Network {
                pods,
                resolver,
                applied,
                digest,
                imported,
                imports_version,
                unready,
            }));
        }
        *seen = generations;
        Ok(())
    }

    /// Returns the files of the imports with their version.
    async fn imports(
        &self,
        network: &watch::Sender<Option<Network>>,
    ) -> Result<(Arc<BTreeMap<String, String>>, u64)> {
        let known = network
            .borrow()
            .as_ref()
            .map(|known| (Arc::clone(&known.imported), known.imports_version));
        let known = known.unwrap_or_default();
        let ImportObjects { version, files } =
            self.daemon.get(&format!("{}?unless={}", links::OBJECTS_PATH, known.1)).await?;
        let files = files.into_iter().map(|(name, text)| (format!("{APPLIED}{name}"), text));
        Ok(if version == known.1 { known } else { (Arc::new(files.collect()), version) })
    }

    /// Fails while another proxy is attached, whose interface this one would take.
    fn lock(&self) -> Result<()> {
        if self.lock.get().is_none() {
            let context = || format!("cannot lock {}", self.run_directory.display());
            let directory = File::open(&self.run_directory).with_context(context)?;
            match directory.try_lock() {
                Err(TryLockError::WouldBlock) => {
                    bail!(
                        "another proxy is attached to this node; this one starts when that has stopped"
                    )
                }
                locked => locked.with_context(context)?,
            }
            self.lock.get_or_init(|| directory);
        }
        Ok(())
    }

    /// Removes the pod from its Services, and waits for that to spread.
    pub(super) async fn withdraw(&self) -> Result<()> {
        if self.lock.get().is_some() {
            self.daemon.post::<()>(DRAIN_PATH, &NAME).await?;
            tokio::time::sleep(WITHDRAWAL_TIME).await;
        }
        Ok(())
    }

    pub(super) async fn detach(&self) -> Result<()> {
        if self.lock.get().is_none() {
            return Ok(());
        }
        self.call(Command::Del, &self.daemon.get("/v1/status").await?).await
    }

    async fn call(&self, command: Command, status: &Status) -> Result<()> {
        let environment = Environment {
            command,
            container_id: NAME.into(),
            netns: own_netns(),
            ifname: INTERFACE.into(),
            args: format!("K8S_POD_NAMESPACE={NAME};K8S_POD_NAME={}", status.name),
        };
        let labels = json!([{"key": "app.kubernetes.io/name", "value": NAME}]);
        let config = json!({
            "cniVersion": "1.0.0", "name": NAME, "network": status.network, "type": "weft-cni",
            "args": {"cni": {"labels": labels}},
        });
        match self.daemon.cni(&CniRequest { environment, config, delegated: None }).await? {
            CniResponse::Result(_) => Ok(()),
            CniResponse::Error(error) => bail!("CNI {command:?} failed: {error}"),
        }
    }
}

fn own_netns() -> String {
    format!("/proc/{}/ns/net", std::process::id())
}

/// A daemon that has lost its state cannot delete the interface, whose old address would stay in use.
fn remove_interface() -> Result<(), LinkError> {
    let mut netlink = Netlink::open_in(own_netns().as_ref())?;
    netlink.find_link(INTERFACE)?.map_or(Ok(()), |link| netlink.delete_link(link.index))
}
