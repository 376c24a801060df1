//! Conflict detection between the networks on one node.
//!
//! Each network has its own daemon, and daemons share no resources. Conflicts are detected before
//! the second daemon starts.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use cni::netns;
use cni::rpc::Client;
use conf::{MetricsListen, NodeConfig};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// Timeout for querying another daemon, so that a hung one cannot block startup.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The node resources that a network uses exclusively.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint {
    /// Name of the network.
    pub network: String,
    /// Whether this is a secondary network.
    pub secondary: bool,
    /// Inode of the network namespace in which its ports are bound.
    pub netns: u64,
    /// VXLAN network identifier.
    pub vni: u32,
    /// The VXLAN and gossip UDP ports.
    pub udp_ports: [u16; 2],
    /// The metrics listen address.
    pub metrics: Option<SocketAddr>,
    /// The persistent state directory.
    pub state: PathBuf,
}

/// A resource conflict between two networks on one node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("network {network:?} conflicts with network {other:?} running on this node: both {what}")]
pub struct Collision {
    /// The network being started.
    pub network: String,
    /// The network already running.
    pub other: String,
    /// The conflicting resources and how to fix the conflict.
    pub what: String,
}

impl Footprint {
    /// Returns the resources used by a daemon with this configuration.
    ///
    /// # Errors
    /// If the current network namespace cannot be identified.
    pub fn of(config: &NodeConfig) -> Result<Self> {
        let netns = netns::identity(Path::new("/proc/self/ns/net"));
        Ok(Self {
            network: config.network.clone(),
            secondary: config.secondary,
            netns: netns.context("cannot identify the current network namespace")?.inode,
            vni: config.overlay.vni,
            udp_ports: [config.overlay.vxlan_port, config.overlay.gossip_port],
            metrics: match config.metrics.listen {
                MetricsListen::At(address) => Some(address),
                MetricsListen::Off => None,
            },
            state: config.paths.state.clone(),
        })
    }

    /// Checks that this network can run alongside `other`.
    ///
    /// # Errors
    /// A [`Collision`] listing the conflicting resources.
    pub fn check_beside(&self, other: &Self) -> Result<(), Collision> {
        let collision = |what| {
            Err(Collision { network: self.network.clone(), other: other.network.clone(), what })
        };
        if self.netns != other.netns {
            return Ok(());
        }
        if !self.secondary && !other.secondary {
            return collision(
                "are primary networks, which own the node's interface, routes and Services. Set \
                 `secondary = true` at the top of one configuration file"
                    .to_owned(),
            );
        }
        let mut same = Vec::new();
        if self.network == other.network {
            same.push("the name (`network`)".to_owned());
        }
        if self.vni == other.vni {
            same.push(format!("VNI {} (`vni`)", self.vni));
        }
        let ports = self.udp_ports.iter().filter(|port| other.udp_ports.contains(port));
        same.extend(ports.map(|port| format!("UDP port {port} (`vxlan_port`, `gossip_port`)")));
        if let (Some(own), Some(theirs)) = (self.metrics, other.metrics) {
            let is_everywhere = own.ip().is_unspecified() || theirs.ip().is_unspecified();
            if own.port() == theirs.port() && (is_everywhere || own.ip() == theirs.ip()) {
                same.push(format!("TCP port {} for metrics (`listen`)", own.port()));
            }
        }
        if self.state == other.state {
            same.push(format!("the directory {} (`state`)", self.state.display()));
        }
        match same.is_empty() {
            true => Ok(()),
            false => collision(format!("use {}. Change this in one of them", same.join(", "))),
        }
    }
}

/// Checks this configuration against the running daemons whose runtime directories are siblings of
/// its own.
///
/// Unresponsive daemons are skipped; the kernel still refuses to bind a port twice.
///
/// # Errors
/// A [`Collision`] if another network uses the same resources.
pub async fn check(config: &NodeConfig) -> Result<()> {
    let own = Footprint::of(config)?;
    for socket in sibling_sockets(&config.paths.run) {
        let is_same_place = socket == config.paths.socket();
        let client = Client::new(socket);
        match timeout(QUERY_TIMEOUT, client.get::<Footprint>("/v1/network")).await {
            // The state directory lock reports a second instance of the same network.
            Ok(Ok(other)) if is_same_place && other.network == own.network => {}
            Ok(Ok(other)) => own.check_beside(&other)?,
            Ok(Err(error)) => tracing::debug!("cannot query another network's daemon: {error}"),
            Err(_elapsed) => {
                let socket = client.socket().display();
                tracing::warn!("daemon at {socket} timed out; skipping its conflict check");
            }
        }
    }
    Ok(())
}

/// Returns the admin sockets in `run` and its sibling directories.
fn sibling_sockets(run: &Path) -> Vec<PathBuf> {
    let beside = run.parent().and_then(|parent| fs::read_dir(parent).ok());
    let sockets = beside.into_iter().flatten().flatten();
    let sockets = sockets.map(|entry| entry.path().join("weftd.sock"));
    let mut sockets: Vec<PathBuf> = sockets.filter(|socket| socket.exists()).collect();
    sockets.sort();
    sockets
}

#[cfg(test)]
mod tests {
    use super::*;

    fn footprint(text: &str) -> Footprint {
        let text = format!("seeds = []\n{text}");
        Footprint::of(&conf::parse(Path::new("weft.toml"), &text).unwrap()).unwrap()
    }

    fn blue(rest: &str) -> Footprint {
        footprint(&format!("network = \"blue\"\nsecondary = true\noverlay.vni = 2\n{rest}"))
    }

    #[test]
    fn disjoint_networks_coexist() {
        let (own, blue) = (footprint("network = \"prod\""), blue(""));
        assert_eq!(blue.check_beside(&own), Ok(()));
        assert_eq!(own.check_beside(&blue), Ok(()));
    }

    #[test]
    fn collision_names_both_networks_and_all_conflicts() {
        let own = footprint("network = \"prod\"");
        let second = footprint("network = \"test\"").check_beside(&own).unwrap_err().to_string();
        assert!(second.contains("\"test\"") && second.contains("\"prod\""), "{second}");
        assert!(second.contains("secondary = true"), "{second}");

        let same = "overlay.gossip_port = 4789\nmetrics.listen = \"0.0.0.0:9144\"\npaths.state = \"/var/lib/weft\"";
        let same = blue(same).check_beside(&own).unwrap_err();
        assert_eq!(
            same.what,
            "use UDP port 4789 (`vxlan_port`, `gossip_port`), TCP port 9144 for metrics (`listen`), the directory \
             /var/lib/weft (`state`). Change this in one of them"
        );
        let green = Footprint { network: "green".to_owned(), ..blue("") };
        let same = green.check_beside(&blue("")).unwrap_err().what;
        assert!(same.starts_with("use VNI 2 (`vni`), UDP port 20004"), "{same}");
        let elsewhere = Footprint { netns: 0, ..green };
        assert_eq!(elsewhere.check_beside(&blue("")), Ok(()), "in another namespace");
    }
}
