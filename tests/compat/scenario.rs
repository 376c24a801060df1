//! The configurations from which a cluster is upgraded, and what each must preserve.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use api::NodeStatus;
use api::encryption::LinkState;
use api::sites::SitePath;
use clap::ValueEnum;
use lab::Lab;

use crate::outside;
use crate::traffic::{NODES, weft};

/// The settings and features of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// No setting is given, so each release has its own defaults.
    Defaults,
    /// The fast path is off.
    Userspace,
    /// The fast path is required.
    FastPath,
    /// Encryption is required.
    Encryption,
    /// The nodes have public addresses and the fast path, and no setting for encryption.
    Public,
    /// The objects come from `weft apply`, and one node runs the Ingress proxy.
    Applied,
    /// The same, and the proxy also serves a Gateway.
    Gateway,
    /// A linked cluster, an egress address and the flow log are in use, with the fast path.
    Links,
    /// The same features with encryption. Two nodes are behind NAT, and the third relays for them.
    Sites,
}

impl Scenario {
    /// Sections for every node's `weft.toml`.
    pub(crate) fn settings(self) -> &'static str {
        match self {
            Self::Defaults | Self::Applied | Self::Gateway => "",
            Self::Userspace => "[fast_path]\nmode = \"off\"\n",
            Self::FastPath => "[fast_path]\nmode = \"required\"\n",
            Self::Encryption => "[encryption]\nmode = \"require\"\n",
            // The external client knows the nodes by their former addresses.
            Self::Public => "[fast_path]\nmode = 'auto'\n[node_ports]\naddresses = ['0.0.0.0/0']\n",
            Self::Links => "[fast_path]\nmode = \"required\"\n[flow_log]\nenabled = true\n",
            Self::Sites => "[encryption]\nmode = \"require\"\n[flow_log]\nenabled = true\n",
        }
    }

    /// L2 segments do not reach nodes behind NAT.
    pub(crate) fn has_segment(self) -> bool {
        self != Self::Sites
    }

    /// Whether the objects come from `weft apply`.
    pub(crate) fn applies_objects(self) -> bool {
        matches!(self, Self::Applied | Self::Gateway)
    }

    /// Whether the cluster uses the features of [`crate::outside`].
    pub(crate) fn reaches_outside(self) -> bool {
        matches!(self, Self::Links | Self::Sites)
    }

    /// Checks that the feature is in use on all nodes, whichever version they run.
    pub(crate) fn check(self, lab: &Lab) -> Result<()> {
        for node in NODES {
            let admin = lab.admin(node)?;
            match self {
                Self::Defaults | Self::Userspace | Self::Applied | Self::Gateway => {}
                Self::Public => check_public(lab, node)?,
                Self::FastPath | Self::Links => {
                    let status = admin.fast_path()?;
                    let is_used = status.active && status.flows > 0 && status.packets > 0;
                    ensure!(is_used, "{node} does not forward in the kernel: {status:?}");
                }
                Self::Encryption | Self::Sites => {
                    let links = admin.encryption()?.links;
                    let encrypted =
                        links.values().filter(|link| link.state == LinkState::Encrypted);
                    ensure!(encrypted.count() == NODES.len() - 1, "{node} has the links {links:?}");
                }
            }
        }
        if self == Self::Sites {
            check_sites(lab)?;
        }
        if self.reaches_outside() {
            outside::check(lab)?;
        }
        Ok(())
    }

    /// The state of the features. The client `released` must be able to read the objects.
    pub(crate) fn state(self, lab: &Lab, node: &str, released: &Path) -> Result<String> {
        let dir = lab.dir().join("nodes").join(node);
        // A different hash would make the node look like a clone after a reboot.
        let machine = fs::read_to_string(dir.join("state/machine.json"))?;
        let encrypts = matches!(self, Self::Encryption | Self::Sites);
        let key = encrypts.then(|| fs::read(dir.join("run/tunnel-key"))).transpose()?;
        let segments = lab.admin(node)?.segments()?.into_iter();
        let segments: Vec<_> =
            segments.map(|lan| (lan.name, lan.vni, lan.members, lan.nodes)).collect();
        let objects = weft(lab, node, released, &["get", "--all-namespaces", "-o", "json"])?;
        let outside = self.reaches_outside().then(|| outside::state(lab, node)).transpose()?;
        Ok(format!("{machine} {key:?} {segments:?} {objects} {outside:?}"))
    }
}

/// Moves the tunnels and gossip of all nodes to public addresses.
pub(crate) fn move_to_public_addresses(lab: &mut Lab) -> Result<()> {
    for (number, node) in (1..).zip(NODES) {
        let address = format!("198.51.100.{number}");
        let mut ip = lab.command(node, "ip")?;
        let status =
            ip.args(["address", "add", &format!("{address}/24"), "dev", "eth0"]).status()?;
        ensure!(status.success(), "cannot add {address} to {node}");

        let settings = format!("seeds = ['198.51.100.1']\nunderlay.address = '{address}'\n");
        lab.restart_with(node, &settings)?;
    }
    Ok(())
}

/// Checks that a tunnel of `node` is encrypted if and only if both of its ends are upgraded.
fn check_public(lab: &Lab, node: &str) -> Result<()> {
    let admin = lab.admin(node)?;
    let (nodes, links) = (admin.nodes()?, admin.encryption()?.links);
    let is_upgraded = |node: &NodeStatus| !node.software.starts_with("weft/0.1.3");
    let is_own_upgraded = nodes.iter().any(|node| node.this_node && is_upgraded(node));

    for peer in nodes.iter().filter(|peer| !peer.this_node) {
        let is_encrypted = is_own_upgraded && is_upgraded(peer);
        let expected = if is_encrypted { LinkState::Encrypted } else { LinkState::Plaintext };
        let state = links.get(&peer.node_id).map(|link| link.state);
        ensure!(state == Some(expected), "the link from {node} to {} is {state:?}", peer.name);
    }
    Ok(())
}

/// Checks that the two nodes behind NAT have aliases, and reach each other through the relay.
fn check_sites(lab: &Lab) -> Result<()> {
    for node in ["n2", "n3"] {
        let status = lab.admin(node)?.sites()?;
        let mut kinds = Vec::from_iter(status.paths.values().map(SitePath::kind));
        kinds.sort_unstable();
        ensure!(status.alias.is_some() && kinds == ["direct", "relayed"], "{node}: {status:?}");
    }
    Ok(())
}
