//! Direct routing: probes of the unencapsulated path, and an uplink that uses it.
//!
//! A probe is a UDP datagram between the SNAT addresses of two nodes, so it meets the same source
//! checks as pod traffic, such as a cloud's anti-spoofing filter. The peer's program returns it the
//! same way. Without BGP, the sending program drops the probes for a peer behind a router.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ipnetwork::IpNetwork;
use vswitch::frame::Frame;
use vswitch::mac::Mac;
use vswitch::port::{Context, NodeIx, Sink, Uplink};
use vswitch::tables::Tables;
use vswitch::wire::{self, Network, checksum, udp};

use super::abi::PEERS_MAX;

/// Number of unanswered probes in a row after which VXLAN is used.
const MISSES_MAX: u8 = 3;
/// Maximum number of probes per round. With more subnets, they take turns.
const PROBES_MAX: usize = 256;
/// The ports of `bpf/programs.c`, and the length of a datagram without payload. No checksum.
const UDP_HEADER: [u8; 8] = [0, 9, 0, 7, 0, 8, 0, 0];

/// The state of the direct path to each subnet.
#[derive(Debug, Default)]
pub(super) struct Prober {
    /// The number of unanswered probes of each subnet whose path works.
    up: BTreeMap<IpNetwork, u8>,
    /// The subnets of the last round.
    probed: Vec<IpNetwork>,
    next: usize,
}

impl Prober {
    /// Evaluates the `replies` to the last round and returns the frames of the next one.
    pub(super) fn round(
        &mut self,
        tables: &Tables,
        peers: &BTreeSet<Mac>,
        replies: &BTreeSet<IpAddr>,
    ) -> Vec<Vec<u8>> {
        for subnet in self.probed.drain(..) {
            if replies.contains(&subnet.network()) {
                self.up.insert(subnet, 0);
            } else if let Some(misses) = self.up.get_mut(&subnet) {
                *misses += 1;
            }
        }
        let peers = tables.peers().iter().filter(|peer| peers.contains(&peer.vtep_mac));
        let subnets: BTreeSet<_> = peers.flat_map(|peer| &peer.leases).collect();
        self.up.retain(|subnet, misses| *misses < MISSES_MAX && subnets.contains(subnet));
        let turn = subnets.iter().cycle().skip(self.next).take(subnets.len().min(PROBES_MAX));
        self.probed.extend(turn.copied());
        self.next = (self.next + self.probed.len()) % subnets.len().max(1);
        let targets = self.probed.iter().map(IpNetwork::network);
        targets.filter_map(|to| probe(tables.masquerade().for_family_of(to)?, to)).collect()
    }

    /// The subnets whose direct path works.
    pub(super) fn up(&self) -> BTreeSet<IpNetwork> {
        self.up.keys().copied().collect()
    }
}

fn probe(from: IpAddr, to: IpAddr) -> Option<Vec<u8>> {
    let packet = match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let start = [0x45, 0, 0, 28, 0, 0, 0x40, 0, 64, udp::PROTOCOL, 0, 0];
            let mut header = [&start[..], &from.octets(), &to.octets()].concat();
            checksum::set_ipv4_header(&mut header);
            [&[0x08, 0x00], &header[..]].concat()
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let start = [0x86, 0xdd, 0x60, 0, 0, 0, 0, 8, udp::PROTOCOL, 64];
            [&start[..], &from.octets(), &to.octets()].concat()
        }
        _ => return None,
    };
    Some([&Mac::BROADCAST.0[..], &Mac::ROUTER.0, &packet, &UDP_HEADER].concat())
}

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
            flag.store(is_direct, Ordering::Relaxed);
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
        // Packets from or to an underlay address or a routed prefix would bypass the receiving switch.
        let has_pod_addresses =
            |tables: &Tables| match wire::parse(frame.data()).map(|it| it.network) {
                Ok(Network::Ip(ip)) => [ip.source, ip.destination]
                    .iter()
                    .all(|it| !tables.is_node(*it) && !tables.is_in_routed_prefix(*it)),
                Ok(Network::Arp) | Err(_) => false,
            };
        if is_direct && has_pod_addresses(context.tables) {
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
