//! The tasks that follow the network namespaces of Docker containers.
//!
//! Before version 28, Docker makes no call to the driver between creating a namespace and starting the
//! container's process. Each task therefore polls for its namespace, and intercepts DNS while Docker is
//! still setting up its own resolver and moving the interface. Later versions wait for [`prepared`] and [`completed`].

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use ::dns::resolver::Resolver;
use anyhow::Result;
use cni::link::{ExistingInterface, bypass_vpn, set_ipv6};
use cni::netns;
use kernel::host::container_networks;
use share::tasks::run_blocking;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::dns;
use super::engine::Engine;
use super::exchange::inside;
use crate::control::{DockerEndpoint, Preparations, SharedControl};

const POLL_MIN: Duration = Duration::from_millis(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long a starting container waits for its names and addresses.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The least time between two reactions to a container's routing changes, which bounds their cost.
const REACTION_INTERVAL: Duration = Duration::from_millis(100);

type Endpoints = watch::Receiver<Vec<DockerEndpoint>>;

pub(crate) async fn run(control: SharedControl) -> Result<()> {
    let (mut endpoints, resolver) =
        control.with(|control| (control.docker().subscribe(), control.dns().cloned())).await?;
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::new());
    loop {
        let paths = BTreeSet::from_iter(
            endpoints.borrow_and_update().iter().filter_map(|endpoint| endpoint.sandbox.clone()),
        );
        for path in paths {
            running.entry(path.clone()).or_insert_with(|| {
                let sandbox =
                    Sandbox { control: control.clone(), endpoints: endpoints.clone(), path };
                tasks.spawn(sandbox.follow(resolver.clone()))
            });
        }
        tokio::select! {
            changed = endpoints.changed() => changed?,
            Some(ended) = tasks.join_next() => drop(running.remove(&ended??)),
        }
    }
}

/// Waits until an endpoint's container can use Weft's names and its network's addresses, if its
/// namespace exists. `weft status` reports what fails, and the container then starts without it.
pub(super) async fn prepared(control: &SharedControl, endpoint: &str, path: &Path) -> Result<()> {
    if !netns::is_netns(path) {
        return Ok(());
    }

    let endpoints = control.with(|control| control.docker().subscribe()).await?;
    let mac = endpoints.borrow().iter().find(|own| own.id == endpoint).map(|own| own.mac.0);
    let views = control.with(|control| control.containers().views()).await?;
    let translated = mac.filter(|_| views.contains_key(path));
    let has_dns = control.with(|control| control.dns().is_some()).await?;

    let is_prepared = |all: &Preparations| {
        (!has_dns || all.has_tried_dns(path))
            && translated.is_none_or(|mac| all.translating.contains(&mac))
    };
    let mut all = control.with(|control| control.docker().preparations().subscribe()).await?;
    if timeout(PREPARATION_TIMEOUT, all.wait_for(is_prepared)).await.is_err() {
        tracing::warn!(endpoint, "a Docker container starts before its names and addresses work");
    }
    Ok(())
}

/// Waits until an endpoint's interface has its addresses, and its container's own name resolves to them,
/// if Docker has already moved the interface.
pub(super) async fn completed(control: &SharedControl, id: &str) -> Result<()> {
    let endpoints = control.with(|control| control.docker().subscribe()).await?;
    let endpoint = endpoints.borrow().iter().find(|own| own.id == id).cloned();
    let Some(DockerEndpoint { sandbox: Some(path), mac, addresses, .. }) = endpoint else {
        return Ok(());
    };

    let interface = run_blocking({
        let path = path.clone();
        move || is_up(&path, mac)
    });
    if !interface.await? {
        return Ok(());
    }
    keep_ipv6_disabled(control, &path, mac).await?;

    let files = control.with(|control| control.docker().hosts_files()).await?;
    if !files.contains_key(&path) {
        return Ok(());
    }

    let is_complete = |all: &Preparations| addresses.iter().any(|own| all.completed.contains(own));
    let mut all = control.with(|control| control.docker().preparations().subscribe()).await?;
    if timeout(PREPARATION_TIMEOUT, all.wait_for(is_complete)).await.is_err() {
        tracing::warn!(id, "a Docker container starts before it knows its own addresses");
    }
    Ok(())
}

/// Docker 28 enables IPv6 on an interface that has such an address, whatever the container's `sysctls`.
/// Earlier versions apply those later, and use the same setting for their own default.
async fn keep_ipv6_disabled(control: &SharedControl, path: &Path, mac: ipam::Mac) -> Result<()> {
    // The file is missing if the kernel has no IPv6.
    let read = || Ok(fs::read_to_string("/proc/sys/net/ipv6/conf/all/disable_ipv6").ok());
    let is_disabled = inside(path, read).await?.is_some_and(|value| value.trim() == "1");
    if !is_disabled || Engine::of(control).await?.major_version().await? < 28 {
        return Ok(());
    }

    let own = path.to_owned();
    inside(path, move || {
        let Some(interface) = ExistingInterface::find(&own, mac.0)? else { return Ok(()) };
        Ok(set_ipv6(&interface.link().name, false)?)
    })
    .await
}

struct Sandbox {
    control: SharedControl,
    endpoints: Endpoints,
    path: PathBuf,
}

impl Sandbox {
    /// Runs until the namespace has no endpoint, and returns its path.
    async fn follow(self, resolver: Option<Arc<Resolver>>) -> Result<PathBuf> {
        let serve = async {
            let since = Instant::now();
            while !netns::is_netns(&self.path) {
                pause(since).await;
            }
            tokio::try_join!(
                self.serve_dns(resolver),
                self.place_interfaces(),
                self.keep_out_of_vpn()
            )
        };
        let mut endpoints = self.endpoints.clone();
        let is_unused =
            |all: &Vec<DockerEndpoint>| !all.iter().any(|endpoint| endpoint.is_in(&self.path));
        tokio::select! {
            served = serve => served.map(drop)?,
            unused = async { endpoints.wait_for(is_unused).await.map(drop) } => unused?,
        }
        self.report(None).await?;
        self.return_dns().await;
        Ok(self.path)
    }

    async fn return_dns(&self) {
        if let Err(why) = dns::stop(&self.path).await {
            // The namespace is usually gone.
            tracing::debug!("cannot return DNS to Docker in {}: {why:#}", self.path.display());
        }
    }

    async fn serve_dns(&self, resolver: Option<Arc<Resolver>>) -> Result<()> {
        let Some(resolver) = resolver else {
            // The previous daemon may have served DNS.
            self.return_dns().await;
            return Ok(());
        };

        loop {
            let Err(why) = async {
                let (server, fallback) = dns::Server::start(
                    self.control.clone(),
                    &self.path,
                    Arc::clone(&resolver),
                    self.endpoints.clone(),
                )
                .await?;
                self.report(Some(Ok(()))).await?;
                tokio::try_join!(
                    Arc::clone(&server).run(),
                    server.follow_policies(fallback),
                    self.offer_to_relay(&server)
                )
            }
            .await;
            self.report(Some(Err(format!("{why:#}")))).await?;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn offer_to_relay(&self, server: &dns::Server) -> Result<()> {
        let Some(ports) = server.ports_for_relay().await? else { return Ok(()) };
        let path = self.path.clone();
        self.control.with(move |control| control.docker().set_dns_ports(path, ports)).await
    }

    async fn report(&self, result: Option<Result<(), String>>) -> Result<()> {
        let path = self.path.clone();
        self.control.with(|control| control.docker().set_dns_result(path, result)).await
    }

    async fn keep_out_of_vpn(&self) -> Result<()> {
        loop {
            let Err(why) = follow_rules(&self.path).await;
            if netns::is_netns(&self.path) {
                tracing::warn!("cannot follow the rules in {}: {why:#}", self.path.display());
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Tells the control plane about each interface that Docker has moved here.
    async fn place_interfaces(&self) -> Result<()> {
        let (mut endpoints, mut since) = (self.endpoints.clone(), Instant::now());
        loop {
            let is_awaited =
                |endpoint: &&DockerEndpoint| endpoint.is_in(&self.path) && !endpoint.is_placed;
            let awaited =
                Vec::from_iter(endpoints.borrow_and_update().iter().filter(is_awaited).cloned());
            if awaited.is_empty() {
                endpoints.changed().await?;
                since = Instant::now();
            }
            for DockerEndpoint { id, mac, .. } in awaited {
                let path = self.path.clone();
                // The first one that is placed gets the routes.
                if !run_blocking(move || is_up(&path, mac)).await? {
                    break;
                }
                if let Err(why) =
                    self.control.update(move |control| control.endpoints().place(&id)).await?
                {
                    tracing::warn!(
                        "cannot take over an interface in {}: {why:#}",
                        self.path.display()
                    );
                    sleep(RETRY_INTERVAL).await;
                }
            }
            pause(since).await;
        }
    }
}

/// Calls [`bypass_vpn`] after every routing change in the namespace.
async fn follow_rules(netns: &Path) -> Result<Infallible> {
    let path = netns.to_owned();
    let monitor = run_blocking(move || container_networks::monitor(&path)).await??;
    #[allow(unsafe_code, reason = "tokio has no safe way to register a descriptor")]
    // SAFETY: the monitor owns its descriptor, and never replaces it.
    let mut monitor = unsafe { AsyncFd::register(monitor) }.map_err(io::Error::from)?;

    loop {
        let path = netns.to_owned();
        run_blocking(move || bypass_vpn(&path)).await??;
        sleep(REACTION_INTERVAL).await;

        let mut ready = monitor.readable_mut().await?;
        ready.get_inner_mut().poll()?;
        ready.clear_ready();
    }
}

/// A namespace that cannot be read has just been removed, and its endpoints follow.
fn is_up(netns: &Path, mac: ipam::Mac) -> bool {
    matches!(ExistingInterface::find(netns, mac.0), Ok(Some(found)) if found.link().is_up)
}

/// Sleeps between two polls, and longer once a start has stalled.
pub(super) async fn pause(since: Instant) {
    sleep((since.elapsed() / 200).clamp(POLL_MIN, RETRY_INTERVAL)).await;
}
