//! Messages to routers and other nodes, which would otherwise wait for this node's return.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use conf::{EncryptionMode, ObjectSource, Settings};
use overlay::agent::{Agent, AgentConfig, AgentOptions};
use overlay::gossip::{GossipConfig, LocalNode, PersistedState};
use overlay::interfaces::interfaces;
use overlay::node_id::NodeId;
use overlay::underlay::{UnderlaySelector, select, source_towards};
use overlay::underlay_pin::{self, Pin};
use plan::inputs::peer_capabilities::removed_software;
use tokio::time::timeout;

use crate::control::had_encrypted_tunnels;
use crate::route_expiry::empty_table;
use crate::sites;

/// Name of the node ID's file in the state directory.
pub(crate) const NODE_ID: &str = "node-id";

/// Name of the gossip state in the state directory.
pub(crate) const GOSSIP_STATE: &str = "gossip.json";

/// Time limit for reaching another node, and for leaving again. Nodes behind NAT have to call this one.
const GOSSIP_MAX: Duration = Duration::from_secs(6);

/// How long the node stays in the cluster, so that its record spreads.
const SPREAD_TIME: Duration = Duration::from_secs(1);

/// Withdraws the node's BGP routes, and has other nodes release its addresses. Returns a
/// description of each failure.
pub(super) fn send(settings: &Settings) -> Vec<String> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return vec![format!("cannot notify routers and other nodes: {error}")],
    };
    let name = settings.name.as_ref().map(ToString::to_string);
    let mut failures =
        runtime.block_on(announce::bgp::withdraw_all(&settings.bgp, name.as_deref()));
    let emptied = empty_kernel_table(settings).err();
    failures.extend(emptied.map(|error| format!("cannot withdraw the exported routes: {error:#}")));
    // On Kubernetes, the deletion of the Node object says the same.
    if settings.objects.source == ObjectSource::Manifests
        && settings.paths.state.join(GOSSIP_STATE).exists()
        && let Err(error) = runtime.block_on(announce_removal(settings))
    {
        failures.push(format!("pods on other nodes may be unable to reach this host: {error:#}"));
    }
    failures
}

/// The kernel would delete the IPv4 routes with the interface, but send no notification.
fn empty_kernel_table(settings: &Settings) -> Result<()> {
    let Some(table) = settings.bgp.kernel_table else { return Ok(()) };
    Ok(empty_table(&settings.host.interface, table)?)
}

/// Joins the cluster once more, with a record that says that the node is removed, if other nodes
/// would otherwise withhold its addresses from their pods.
async fn announce_removal(settings: &Settings) -> Result<()> {
    let is_withheld = settings.encryption.mode == EncryptionMode::Require
        || had_encrypted_tunnels(&settings.paths.state)?;
    if !is_withheld {
        return Ok(());
    }

    let (state, all) = (&settings.paths.state, interfaces()?);
    let pin = Pin::load(&state.join(underlay_pin::FILE))?;
    let underlay = match pin.filter(|_| settings.underlay.address == UnderlaySelector::Auto) {
        Some(pin) => pin.select(&[], &all, source_towards).context("the underlay is down")?,
        None => select(&settings.underlay.address, &[], &all, source_towards)?,
    };
    let id = NodeId::load_or_create(&state.join(NODE_ID))?;
    let local = LocalNode {
        id,
        name: format!("removed-{}", underlay.address).replace([':', '.'], "-"),
        underlay: settings.advertise.address.unwrap_or(underlay.address),
        gossip_port: settings.overlay.gossip_port,
        vxlan_port: settings.overlay.vxlan_port,
        underlay_mtu: underlay.mtu,
        software: removed_software(),
        has_seeds: true,
        memory: PersistedState::default(),
    };
    let mut gossip = GossipConfig::new(&settings.network, settings.lease.clone());
    gossip.nodes_max = usize::try_from(settings.overlay.nodes_max)?;
    gossip.preset = settings.overlay.preset;
    let config = AgentConfig {
        gossip,
        local,
        seeds: settings.seeds.iter().map(ToString::to_string).collect(),
        state_file: state.join(GOSSIP_STATE),
        key_file: Some(settings.overlay.key_file.clone()),
    };
    let mut options = AgentOptions { address: Some(underlay.address), ..AgentOptions::default() };
    let Some(sites) = sites::open(settings) else {
        return join_and_leave(config, &options).await;
    };

    options.sites = Some(sites::options(settings, &sites, settings.advertise.address.is_some()));
    let port = SocketAddr::new(underlay.address, settings.overlay.vxlan_port);
    tokio::select! {
        biased;
        failed = sites.listen(port) => failed.with_context(|| format!("cannot listen on {port}")),
        done = join_and_leave(config, &options) => done,
    }
}

async fn join_and_leave(config: AgentConfig, options: &AgentOptions) -> Result<()> {
    let id = config.local.id;
    let agent = Agent::spawn_with(config, options).await?;
    let mut map = agent.map();
    let joined = timeout(GOSSIP_MAX, map.wait_for(|map| map.reachable(id).next().is_some())).await;
    joined.context("no other node answers")?.map(drop)?;
    tokio::time::sleep(SPREAD_TIME).await;
    timeout(GOSSIP_MAX, agent.leave()).await.context("cannot leave the cluster")
}
