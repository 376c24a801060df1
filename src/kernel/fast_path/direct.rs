//! Direct routing for the switch's frames: an uplink that skips the tunnel where probes allow it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ipnetwork::IpNetwork;
use vswitch::frame::Frame;
use vswitch::port::{Context, NodeIx, Sink, Uplink};
use vswitch::tables::{Route, Tables};
use vswitch::wire::{self, Fragment, Ip, Network, Transport};

use super::abi::PEERS_MAX;

/// One flag per node index. A stale flag is harmless, because the program encapsulates after all.
#[derive(Debug, Clone)]
pub(super) struct DirectNodes(Arc<[AtomicBool]>);

impl DirectNodes {
    pub(super) fn new() -> Self {
        Self((0..PEERS_MAX).map(|_| AtomicBool::new(false)).collect())
    }

    /// Flags the peers that have a subnet in `up`, and returns their names.
    pub(super) fn set(&self, tables: &Tables, up: &BTreeSet<IpNetwork>) -> Vec<String> {
        let mut names = Vec::new();
        for (flag, peer) in self.0.iter().zip(tables.peers()) {
            let is_direct = peer.leases.iter().any(|lease| up.contains(lease));
            // The program sends the other subnets' frames by the vxlan device, which has one port.
            let is_sendable = peer.underlay.port() == tables.node.vxlan_port
                || peer.leases.iter().all(|lease| up.contains(lease));
            flag.store(is_direct && is_sendable, Ordering::Relaxed);
            names.extend(is_direct.then(|| peer.name.clone()));
        }
        names
    }
}

/// An uplink that passes frames for directly reachable nodes to the tunnel's TAP.
#[derive(Debug)]
pub(super) struct DirectUplink {
    pub(super) tunnel: Box<dyn Uplink>,
    pub(super) tap: Box<dyn Sink>,
    pub(super) nodes: DirectNodes,
}

impl Uplink for DirectUplink {
    fn send(&mut self, context: &mut Context<'_>, node: NodeIx, frame: Frame) {
        let is_direct =
            self.nodes.0.get(node.ix()).is_some_and(|flag| flag.load(Ordering::Relaxed));
        let may_go_direct =
            |tables: &Tables| match wire::parse(frame.data()).map(|headers| headers.network) {
                Ok(Network::Ip(ip)) => is_like_probes(tables, &ip),
                Ok(Network::Arp) | Err(_) => false,
            };
        if is_direct && may_go_direct(context.tables) {
            self.tap.send(context, frame);
        } else {
            self.tunnel.send(context, node, frame);
        }
    }

    fn flush(&mut self, context: &mut Context<'_>) {
        self.tap.flush(context);
        self.tunnel.flush(context);
    }
}

/// Whether a packet is whole TCP or UDP between pod subnets. Networks may drop anything else, and
/// a packet from or to any other address would bypass the receiving switch.
fn is_like_probes(tables: &Tables, ip: &Ip) -> bool {
    let is_of_pods = |address| {
        tables.route(address) != Route::Outside
            && !tables.is_node(address)
            && !tables.is_in_routed_prefix(address)
    };
    matches!(ip.transport, Transport::Tcp { .. } | Transport::Udp { .. })
        && ip.fragment == Fragment::Whole
        && is_of_pods(ip.source)
        && is_of_pods(ip.destination)
}
