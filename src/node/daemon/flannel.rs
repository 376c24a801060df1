//! The flannel-compatible mode, in which this node is a peer of flannel nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use cni::link::{Link, Netlink};
use conf::NodeConfig;
use conf::source::kubernetes::{Api, mirror};
use http::Method;
use ipnetwork::IpNetwork;
use kernel::host::flannel_rules;
use overlay::node_id::NodeId;
use overlay::state_file;
use overlay::underlay::{UnderlaySelector, source_towards};
use plan::inputs::flannel::{self, Endpoint, Mark};
use serde::{Deserialize, Serialize};
use share::tasks::run_blocking;
use tokio::sync::mpsc;

use super::recovery;
use crate::control::{SharedControl, Subject};

/// The flannel nodes in the state directory, for a start without the API server.
const FILE: &str = "flannel-nodes.json";

/// Interval for publishing this node's state where it differs.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Saved {
    version: u32,
    nodes: Vec<Endpoint>,
}

fn device(settings: &NodeConfig) -> Result<Option<Link>> {
    Ok(Netlink::open()?.find_link(&format!("flannel.{}", settings.overlay.vni))?)
}

/// Gives a new node the ID from which the MAC address of flannel's device derives, so that its
/// peers need no update.
pub(super) fn adopt_mac(settings: &NodeConfig) -> Result<()> {
    let path = settings.paths.state.join(recovery::NODE_ID);
    if let Some(mac) = device(settings)?.and_then(|link| link.mac).filter(|_| !path.exists()) {
        let mut id = NodeId::generate()?;
        id.0[..mac.len()].copy_from_slice(&mac);
        state_file::write(&path, format!("{id}\n").as_bytes())?;
    }
    Ok(())
}

/// Deletes flannel's device, which holds the UDP port.
pub(super) fn delete_device(settings: &NodeConfig) -> Result<()> {
    if let Some(link) = device(settings)? {
        Netlink::open()?.delete_link(link.index)?;
        tracing::info!("deleted flannel's device {}", link.name);
    }
    Ok(())
}

/// Deletes flannel's firewall rules, and restores the saved peers.
pub(super) async fn take_over(settings: &NodeConfig, control: &SharedControl) -> Result<()> {
    let ranges = settings.lease.ranges.clone();
    let removed = run_blocking(move || flannel_rules::remove(&ranges)).await?;
    // The rules do what Weft's own do, unless some traffic is exempt.
    let matters = !settings.host.masquerade || !settings.routing.no_masquerade.is_empty();
    let error = removed.err().filter(|why| matters || why.kind() != ErrorKind::NotFound);
    let problem = error.map(|why| format!("cannot remove flannel's firewall rules (FLANNEL-POSTRTG): {why}. Remove them, and restart weftd"));
    control.with(|control| control.set_problem(Subject::FlannelRules, problem)).await?;
    let nodes = saved_nodes(settings);
    control.update(|control| control.foreign().set_flannel_nodes(nodes)).await
}

/// Returns the flannel nodes of the last run with `--flannel`.
pub(super) fn saved_nodes(settings: &NodeConfig) -> Vec<Endpoint> {
    let path = settings.paths.state.join(FILE);
    let saved = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Saved::default()),
        read => {
            read.map_err(anyhow::Error::from).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        }
    };
    let saved = saved.inspect_err(|error| tracing::warn!("ignoring {}: {error}", path.display()));
    saved.unwrap_or_default().nodes
}

/// Follows the Nodes' annotations, and publishes this node's.
pub(super) async fn run(settings: NodeConfig, api: Api, control: SharedControl) -> Result<()> {
    let (sender, mut events) = mpsc::channel(16);
    let watch = mirror::run(api.clone(), ("/api/v1/nodes".to_owned(), ""), sender, |batch| batch);
    let mut nodes = Nodes {
        settings,
        api,
        control,
        known: BTreeMap::new(),
        ready: BTreeSet::new(),
        underlay: None,
        cleared: None,
        applied: None,
        saved: None,
    };
    let follow = async {
        let (mut interval, mut is_synced) = (tokio::time::interval(PUBLISH_INTERVAL), false);
        loop {
            tokio::select! {
                Some(batch) = events.recv() => {
                    is_synced |= nodes.update(batch);
                    if is_synced {
                        nodes.apply().await?;
                    }
                }
                _ = interval.tick(), if is_synced => nodes.publish_and_report().await?,
            }
        }
    };
    tokio::select! {
        () = watch => anyhow::bail!("the watch of flannel's nodes ended"),
        failed = follow => failed,
    }
}

struct Nodes {
    settings: NodeConfig,
    api: Api,
    control: SharedControl,
    /// The annotated Nodes by name, or why they are unusable.
    known: BTreeMap<String, Result<Endpoint>>,
    /// The names of the Nodes whose kubelet reports.
    ready: BTreeSet<String>,
    underlay: Option<IpAddr>,
    /// The subnet whose blackhole route has been removed.
    cleared: Option<IpNetwork>,
    applied: Option<Vec<Endpoint>>,
    saved: Option<Vec<Endpoint>>,
}

impl Nodes {
    /// Returns whether the batch completes a list.
    fn update(&mut self, batch: Vec<mirror::Event>) -> bool {
        let mut is_synced = false;
        for event in batch {
            match event {
                mirror::Event::Set(id, node) => {
                    let before = self.known.remove(&*id.name).and_then(Result::ok);
                    self.ready.remove(&*id.name);
                    let is_ready = matches!(node.condition("Ready"), "True" | "False" | "");
                    self.ready.extend(is_ready.then(|| id.name.to_string()));
                    let found = flannel::endpoint(&node, &self.settings).transpose();
                    // flannel keeps its routes to a Node that loses its annotations. Weft restores its own.
                    let found =
                        found.or_else(|| before.filter(|known| known.weft.is_none()).map(Ok));
                    let missing = || {
                        Err(anyhow::anyhow!(
                            "it has no flannel annotations; restart flanneld there"
                        ))
                    };
                    let found = found.or_else(|| (node.condition("Ready") == "True").then(missing));
                    self.known.extend(found.map(|found| (id.name.to_string(), found)));
                }
                mirror::Event::Deleted(id) => {
                    self.known.remove(&*id.name);
                    self.ready.remove(&*id.name);
                }
                mirror::Event::Synced => is_synced = true,
                // The daemon's main watch of the Nodes reports an outage.
                mirror::Event::Failed(failure) => {
                    tracing::debug!(%failure, "cannot watch flannel's nodes");
                }
            }
        }
        is_synced
    }

    async fn apply(&mut self) -> Result<()> {
        let mut nodes = Vec::from_iter(self.known.values().flatten().cloned());
        // Of two Nodes with one address, the first counts, and the other is probably a leftover.
        nodes.sort_by_key(|node| !self.ready.contains(&node.name));
        if self.applied.replace(nodes.clone()).is_some_and(|before| before == nodes) {
            return Ok(());
        }
        self.control.update(|control| control.foreign().set_flannel_nodes(nodes)).await
    }

    async fn publish_and_report(&mut self) -> Result<()> {
        let failed = self.publish().await.err().map(|why| format!("{why:#}. Retrying"));
        let unusable = self.known.iter().filter_map(|(name, found)| {
            Some(format!("the flannel node {name} is unreachable: {:#}", found.as_ref().err()?))
        });
        let problems = Vec::from_iter(
            failed.into_iter().chain(self.interface_problem()).chain(unusable).take(5),
        );
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        self.control.with(|control| control.set_problem(Subject::Flannel, problem)).await
    }

    /// flannel and the kubelet may have chosen different interfaces, and Weft follows the kubelet.
    fn interface_problem(&self) -> Option<String> {
        let (underlay, nodes) = (self.underlay?, self.applied.as_ref()?);
        let own = |node: &&Endpoint| {
            source_towards(node.address).is_ok_and(|source| source == node.address.ip())
        };
        let peer = nodes.iter().find(|node| !own(node))?;
        let source = source_towards(peer.address).ok()?;
        let all = overlay::interfaces::interfaces().ok()?;
        let interface_of = |ip| {
            all.iter()
                .find(|interface| interface.address == ip)
                .map(|interface| &interface.interface)
        };
        let (used, routed) = (interface_of(underlay)?, interface_of(source)?);
        (used != routed).then(|| {
            format!(
                "the flannel node {} is reached from {source} on {routed}, but the underlay is \
                 {underlay} on {used}, so it may drop this node's packets. Set `address = \"{routed}\"` \
                 under [underlay], and list addresses of that network in `seeds`",
                peer.name
            )
        })
    }

    async fn publish(&mut self) -> Result<()> {
        let (status, settings) =
            (self.control.with(|control| control.status()).await?, &self.settings);
        let (Some(&IpNetwork::V4(subnet)), Some(underlay), Some(mtu)) =
            (status.leases.first(), status.underlay, status.pod_mtu)
        else {
            return Ok(());
        };
        self.underlay = Some(underlay);
        if self.cleared != Some(subnet.into()) {
            // flanneld adds it with --ip-blackhole-route.
            Netlink::open()?.delete_blackhole(subnet.into())?;
            self.cleared = Some(subnet.into());
        }
        let prescribed =
            self.control.with(|control| control.foreign().prescribed_address()).await?;
        // The underlay follows a prescribed address shortly, unless the configuration selects it.
        let local = overlay::interfaces::interfaces()?;
        let prescribed = prescribed.filter(|address| {
            settings.underlay.address == UnderlaySelector::Auto
                || !local.iter().any(|interface| interface.address == *address)
        });
        let address = settings.advertise.address.or(prescribed).unwrap_or(underlay);
        anyhow::ensure!(address.is_ipv4(), "flannel nodes need an IPv4 underlay, not {address}");
        let own = self.known.get(&status.name).and_then(|found| found.as_ref().ok());
        let mark = Mark {
            encrypts: settings.encryption.mode.ignores_addresses(),
            keeps_address: settings.advertise.address.is_none()
                && prescribed.is_some()
                && own.is_none_or(|own| own.chosen.is_some() && !own.is_overwritten),
        };
        let wanted = (address, status.vtep_mac, Some(mark));
        if own.is_none_or(|own| (own.address.ip(), own.mac, own.weft) != wanted) {
            let patch = flannel::annotations(address, status.vtep_mac, settings.overlay.vni, mark);
            let patch = patch.to_string();
            let path = format!("/api/v1/nodes/{}/status", status.name);
            let sent = self
                .api
                .send(Method::PATCH, &path, "application/merge-patch+json", patch.into())
                .await;
            sent.map_err(|failure| anyhow::anyhow!("cannot set flannel's annotations: {failure}"))?;
        }
        let env = flannel::subnet_env(settings, subnet, mtu).context("the subnet is too small")?;
        let env_file = settings.paths.run.with_file_name("flannel").join("subnet.env");
        let (file, nodes) = (settings.paths.state.join(FILE), self.applied.clone());
        let unsaved = nodes.clone().filter(|_| self.saved != nodes);
        let write = move || -> Result<()> {
            if !fs::read_to_string(&env_file).is_ok_and(|found| found == env) {
                state_file::write(&env_file, env.as_bytes())?;
            }
            let Some(nodes) = unsaved else { return Ok(()) };
            Ok(state_file::write(&file, &serde_json::to_vec(&Saved { version: 1, nodes })?)?)
        };
        run_blocking(write).await??;
        self.saved = nodes;
        Ok(())
    }
}
