//! What the eBPF programs need to know besides the switch's tables, and the routes that follow from both.

mod forms;
mod host_routes;
pub mod route;
mod route_table;
mod routes;
mod view;

use std::collections::{BTreeMap, BTreeSet};

use conf::Bypass;
use ipnetwork::IpNetwork;
use vswitch::mac::Mac;
use vswitch::observe::Observer;
use vswitch::port::PortIx;
use vswitch::tables::{Peer, Route, Tables};

use crate::draft::Draft;
use crate::inputs::peer_capabilities::PeerCapabilities;
use crate::paths::tunnels::{self, Tunnels};

pub use self::forms::PacketForms;
pub use self::host_routes::external;
pub use self::route_table::RouteTable;
pub use self::routes::observation;
pub use self::view::View;

/// How the kernel reaches each port and peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KernelRoutes {
    /// The host end of each pod that the programs may forward for.
    pub veths: BTreeMap<PortIx, u32>,
    /// The peers whose tunnel is encrypted, by VTEP address. Only the switch reaches them.
    pub encrypted_peers: BTreeSet<Mac>,
    /// The other peers that run the fast path.
    pub fast_peers: BTreeSet<Mac>,
    /// Those of them that have direct routing enabled.
    pub direct_peers: BTreeSet<Mac>,
    /// The peers whose path through the host's stack is down. An unknown rule may be the reason.
    pub blocked_peers: BTreeSet<Mac>,
    /// The nodes that may be forwarding without their daemon.
    pub watched_nodes: BTreeSet<Mac>,
    /// Those of them that gossip has lost. They are probed even if they have no routes.
    pub gone_nodes: Vec<Peer>,
    /// The peers that now encrypt or require it, or have lost the cluster key. Their routes get no grace period.
    pub refusing_peers: BTreeSet<Mac>,
    /// The ports whose traffic a capture, a bandwidth limit or a test needs in the switch, for as long as the daemon runs.
    pub observed: BTreeSet<PortIx>,
    /// This node's subnets.
    pub subnets: Vec<IpNetwork>,
}

impl KernelRoutes {
    pub(crate) fn plan(draft: &Draft<'_>, tunnels: &Tunnels, tables: &Tables) -> Option<Self> {
        if !draft.host.has_fast_path {
            return None;
        }

        let peers_with = |has: fn(PeerCapabilities) -> bool| -> BTreeSet<Mac> {
            let plaintext = draft.peers().filter(|peer| !tunnels::is_encrypted(draft, peer));
            let peers = plaintext.filter(|peer| has(PeerCapabilities::of(peer)));
            peers.map(|peer| peer.vtep_mac).collect()
        };
        let is_cautious = draft.config.fast_path.bypass != Bypass::Always;
        let blocked = draft.peers().filter(|peer| is_cautious && tunnels.down.contains(&peer.id));
        let blocked_peers = BTreeSet::from_iter(blocked.map(|peer| peer.vtep_mac));

        let encrypted = draft.map.members.values().filter(|it| tunnels::is_encrypted(draft, it));
        let encrypted = encrypted.filter(|member| member.id != draft.id());
        let encrypted_peers = BTreeSet::from_iter(encrypted.map(|member| member.vtep_mac));

        let refusing = tunnels::refusing(draft).map(|peer| peer.vtep_mac);
        let without_grace = tunnels.evicted() | &encrypted_peers;

        let ports = draft.ports.veths.keys().copied().chain([PortIx::HOST]);
        let is_observed = |port: &PortIx| {
            draft.config.testing.is_active()
                || draft.ports.rate_limited.contains(port)
                || draft
                    .ports
                    .observers
                    .iter()
                    .any(|observer| needs_in_switch(observer, tables, *port))
        };

        Some(Self {
            veths: draft.ports.veths.clone(),
            fast_peers: peers_with(|peer| peer.has_fast_path),
            direct_peers: &peers_with(|peer| peer.routes_directly) - &blocked_peers,
            blocked_peers,
            watched_nodes: tunnels.watched().clone(),
            gone_nodes: tunnels.gone(draft),
            refusing_peers: refusing.chain(without_grace).collect(),
            encrypted_peers,
            observed: ports.filter(is_observed).collect(),
            subnets: draft.lease.subnets(),
        })
    }
}

/// Whether a capture may want packets of `port`, which the fast path must then leave to the switch.
fn needs_in_switch(observer: &Observer, tables: &Tables, port: PortIx) -> bool {
    let routes = Vec::from_iter(observer.filter().pod.iter().map(|ip| tables.route(*ip)));
    let is_local = routes.iter().any(|route| matches!(route, Route::Port(_)));
    // The kernel passes every packet that would be dropped to the switch anyway.
    !observer.filter().is_dropped && (!is_local || routes.contains(&Route::Port(port)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Node;

    #[test]
    fn peers_are_reached_as_they_advertise() {
        for (software, expected) in [
            ("weft/0.1.3", [0, 0, 0]),
            ("weft/0.1.3+ebpf", [1, 0, 0]),
            ("weft/0.1.3+ebpf.direct", [1, 1, 0]),
            ("weft/0.1.3+wg.only", [0, 0, 1]),
        ] {
            let mut node = Node::new("").with_peer(2, software);
            node.host.has_fast_path = true;
            let KernelRoutes { fast_peers, direct_peers, refusing_peers, .. } =
                node.plan().kernel.as_ref().unwrap();
            assert_eq!(
                [fast_peers, direct_peers, refusing_peers].map(BTreeSet::len),
                expected,
                "{software}"
            );
        }
    }
}
