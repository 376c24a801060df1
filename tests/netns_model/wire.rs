//! An eavesdropper on all links of a router.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use etherparse::{LaxNetSlice, LaxSlicedPacket, TransportSlice};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;

use crate::addresses::on_underlay;
use crate::probes;
use crate::testbed::Shared;

const VXLAN_PORT: u16 = 4789;

/// It covers the headers of a tunnel packet and a probe's number.
const SNAPSHOT_LEN: usize = 200;

/// It holds the packets of several seconds.
const BUFFER_LEN: usize = 32 << 20;

/// Opens a socket for all frames in the current namespace.
pub(crate) fn open() -> io::Result<Socket> {
    let all = u16::try_from(libc::ETH_P_ALL).unwrap().to_be();
    let socket =
        Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(Protocol::from(i32::from(all))))?;
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_LEN)?;
    Ok(socket)
}

pub(crate) async fn observe(socket: Socket, router: &'static str, shared: Arc<Shared>) {
    let mut eavesdropper = Eavesdropper { router, shared, announcers: BTreeMap::new() };

    // Tokio has no type for packet sockets, and `recv` is the same for all.
    let socket = UdpSocket::from_std(socket.into()).unwrap();
    let mut frame = [0; SNAPSHOT_LEN];
    loop {
        let len = socket.recv(&mut frame).await.unwrap();
        eavesdropper.inspect(&frame[..len]);
    }
}

/// Whether the packet is a tunnel's datagram, or an ICMP error that quotes one.
fn is_of_tunnel(packet: &LaxSlicedPacket<'_>) -> bool {
    let quoted = match &packet.transport {
        Some(TransportSlice::Udp(udp)) => return udp.destination_port() == VXLAN_PORT,
        Some(TransportSlice::Icmpv4(icmp)) => icmp.payload(),
        _ => return false,
    };
    LaxSlicedPacket::from_ip(quoted).is_ok_and(|quoted| is_of_tunnel(&quoted))
}

struct Eavesdropper {
    router: &'static str,
    shared: Arc<Shared>,
    /// The MAC address that has last claimed each announced address.
    announcers: BTreeMap<IpAddr, Vec<u8>>,
}

impl Eavesdropper {
    fn inspect(&mut self, frame: &[u8]) {
        let Ok(packet) = LaxSlicedPacket::from_ethernet(frame) else { return };
        let [source, destination]: [IpAddr; 2] = match &packet.net {
            Some(LaxNetSlice::Ipv4(ip)) => {
                [ip.header().source_addr().into(), ip.header().destination_addr().into()]
            }
            Some(LaxNetSlice::Ipv6(ip)) => {
                [ip.header().source_addr().into(), ip.header().destination_addr().into()]
            }
            Some(LaxNetSlice::Arp(arp)) => {
                return self.note_announcer(arp.sender_protocol_addr(), arp.sender_hw_addr());
            }
            None => return,
        };
        let place = || format!("at the router {}, from {source} to {destination}", self.router);

        if self.shared.addresses.read().unwrap().is_internal(source) {
            let protocol = packet.ip_payload().map(|payload| payload.ip_number);
            self.shared.judge.lock().unwrap().leaked(format!("{protocol:?} {}", place()));
        }

        let is_in_tunnel = is_of_tunnel(&packet);
        if let Some(id) = (0..frame.len())
            .filter(|at| frame[*at] == b'W')
            .find_map(|at| probes::parse(&frame[at..]))
        {
            self.shared.judge.lock().unwrap().readable(id, is_in_tunnel, place());
        }
    }

    fn note_announcer(&mut self, address: &[u8], mac: &[u8]) {
        let Ok(address) = <[u8; 4]>::try_from(address).map(IpAddr::from) else { return };
        let is_announced = (on_underlay(240)..=on_underlay(250)).contains(&address);

        if is_announced
            && self.announcers.insert(address, mac.to_vec()).is_some_and(|former| former != mac)
        {
            self.shared.judge.lock().unwrap().failed_over();
        }
    }
}
