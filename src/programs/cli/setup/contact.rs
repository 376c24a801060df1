//! The checks that a daemon which has just started can carry traffic.

use std::time::Duration;

use admin_client::Admin;
use anyhow::{Context as _, Result};
use api::NodeStatus;
use api::encryption::{EncryptionStatus, LinkState};
use conf::NodeConfig;
use conf::text::escape_line;
use lab::{Interrupt, Wait};
use overlay::path::probe::PathState;

/// How long each check waits. That outlasts a try in each IP family.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until the local daemon can attach pods.
pub(super) fn wait_until_ready(config: &NodeConfig) -> Result<()> {
    let admin = Admin::new(config.paths.socket());
    let ready = Interrupt::default().wait_for(TIMEOUT, || {
        let status = admin.status()?;
        if status.ready {
            return Ok(Wait::Done(()));
        }

        let problems = status.problems.iter().map(|problem| escape_line(&problem.text));
        Ok(Wait::NotYet(Vec::from_iter(problems).join("; ")))
    });
    ready.context("weftd is running, but cannot attach pods; see `weft status`")
}

/// Waits until the tunnel to another node carries traffic, and returns that node.
pub(super) fn wait_for_tunnel(config: &NodeConfig) -> Result<NodeStatus> {
    let admin = Admin::new(config.paths.socket());
    let interrupt = Interrupt::default();
    let ports = &config.overlay;

    let contact = interrupt.wait_for(TIMEOUT, || match peers(&admin)?.is_empty() {
        true => Ok(Wait::NotYet("no seed answered".to_owned())),
        false => Ok(Wait::Done(())),
    });
    contact.with_context(|| {
        format!(
            "weftd is running and keeps trying, but has not joined. Check the seed address, the key, \
             --network and UDP port {}, and see `weft counters` on the seed. Behind NAT, all hosts need \
             --encrypt, and the seed's UDP port {} must be open. To correct a setting, \
             repeat this command with --force",
            ports.gossip_port, ports.vxlan_port
        )
    })?;

    let tunnel = interrupt.wait_for(TIMEOUT, || {
        Ok(first_reachable(peers(&admin)?, &admin.encryption()?, ports.vxlan_port))
    });
    tunnel.context("weftd has found the network, but cannot exchange traffic with it")
}

fn peers(admin: &Admin) -> Result<Vec<NodeStatus>> {
    let mut nodes = admin.nodes()?;
    nodes.retain(|node| !node.this_node && node.state.is_active() && !node.software.is_empty());
    Ok(nodes)
}

/// Returns the first peer with a working tunnel, or else what the last one lacks.
fn first_reachable(
    peers: Vec<NodeStatus>,
    encryption: &EncryptionStatus,
    vxlan_port: u16,
) -> Wait<NodeStatus> {
    let mut obstacle = "no other node is alive".to_owned();
    for peer in peers {
        let link = encryption.links.get(&peer.node_id).map(|link| link.state);
        let is_up = peer.path.as_ref().is_some_and(|path| path.state == PathState::Up);
        let name = escape_line(&peer.name);

        if link == Some(LinkState::Blocked) {
            obstacle = format!(
                "only one of this host and node {name} encrypts. If the network requires encryption, \
                 repeat this command with --encrypt --force"
            );
        } else if link == Some(LinkState::Handshake) || !is_up {
            obstacle = format!(
                "node {name} does not answer through the tunnel. Allow UDP port {vxlan_port} between \
                 the hosts"
            );
        } else {
            return Wait::Done(peer);
        }
    }
    Wait::NotYet(obstacle)
}
