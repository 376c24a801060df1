//! What a frame between two lab nodes carries. No I/O.

use std::net::IpAddr;

use overlay::vxlan;
use serde::{Deserialize, Serialize};
use vswitch::flows::Tuple;
use vswitch::wire::{self, ETHERNET_LEN, Ip, Network};

const UDP_HEADER_LEN: usize = 8;

/// The EtherType of path probes: see [`overlay::path::message`].
const PROBE: [u8; 2] = [0x88, 0xb5];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Gossip or a path probe.
    Control,
    /// The source and destination of a packet, inside the tunnel if it has one.
    Packet(IpAddr, IpAddr),
    Other,
}

/// The UDP ports of the lab's daemons.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Ports {
    pub(super) vxlan: u16,
    pub(super) gossip: u16,
}

impl Ports {
    pub(super) fn classify(self, frame: &[u8]) -> Traffic {
        let Some(outer) = packet(frame) else { return Traffic::Other };
        let udp = Tuple::of(&outer).filter(|_| outer.protocol == wire::udp::PROTOCOL);
        match udp.map(|tuple| tuple.destination.1) {
            Some(port) if port == self.gossip => Traffic::Control,
            Some(port) if port == self.vxlan => {
                let inner = frame
                    .get(outer.transport_offset + UDP_HEADER_LEN + vxlan::HEADER_LEN..)
                    .unwrap_or_default();
                if inner.get(..ETHERNET_LEN).is_some_and(|header| header.ends_with(&PROBE)) {
                    return Traffic::Control;
                }
                packet(inner)
                    .map_or(Traffic::Other, |ip| Traffic::Packet(ip.source, ip.destination))
            }
            Some(_) | None => Traffic::Packet(outer.source, outer.destination),
        }
    }
}

fn packet(frame: &[u8]) -> Option<Ip> {
    match wire::parse(frame).ok()?.network {
        Network::Ip(ip) => Some(ip),
        Network::Arp => None,
    }
}
