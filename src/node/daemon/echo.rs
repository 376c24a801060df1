//! ICMP echo requests (RFC 792, RFC 4443) over a raw socket.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};
use vswitch::wire::checksum;

const HEADER_LEN: usize = 8;

/// What differs between ICMP and ICMPv6.
#[derive(Debug)]
struct Version {
    request_type: u8,
    reply_type: u8,
    ip_header_len: usize,
}

const V4: Version = Version { request_type: 8, reply_type: 0, ip_header_len: 20 };
const V6: Version = Version { request_type: 128, reply_type: 129, ip_header_len: 40 };

/// The sequence number of a request, which its reply repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Size {
    Small,
    /// As large as the tunnel's packets.
    Full,
}

#[derive(Debug)]
pub(super) struct Pinger {
    /// A raw socket sends and receives as this type does.
    socket: UdpSocket,
    is_ipv4: bool,
    identifier: [u8; 2],
}

impl Pinger {
    /// Opens a socket for the family of `address`.
    pub(super) fn open(address: IpAddr, identifier: u16) -> io::Result<Self> {
        let is_ipv4 = address.is_ipv4();
        let socket = if is_ipv4 {
            let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
            set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
            socket
        } else {
            let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
            set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?;
            socket
        };

        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket.into())?;
        Ok(Self { socket, is_ipv4, identifier: identifier.to_be_bytes() })
    }

    fn version(&self) -> Version {
        if self.is_ipv4 { V4 } else { V6 }
    }

    /// A full request has the length `mtu`. One that cannot be sent counts as unanswered.
    pub(super) fn send(&self, address: IpAddr, size: Size, mtu: u16) {
        let Version { request_type, ip_header_len, .. } = self.version();
        let len = match size {
            Size::Small => HEADER_LEN,
            Size::Full => usize::from(mtu).saturating_sub(ip_header_len).max(HEADER_LEN),
        };

        let mut request = vec![0; len];
        request[0] = request_type;
        request[4..6].copy_from_slice(&self.identifier);
        request[7] = size as u8;

        // The kernel computes the checksum of ICMPv6 (RFC 3542 §3.1).
        if self.is_ipv4 {
            let sum = checksum::internet(&request);
            request[2..4].copy_from_slice(&sum.to_be_bytes());
        }

        let to = SocketAddr::new(address, 0).into();
        if let Err(error) = socket2::SockRef::from(&self.socket).send_to(&request, &to) {
            tracing::debug!("cannot ping {address}: {error}");
        }
    }

    /// Returns the largest request that each address answers within `patience`.
    pub(super) async fn collect(&self, patience: Duration) -> io::Result<BTreeMap<IpAddr, Size>> {
        let deadline = Instant::now() + patience;
        let mut replies = BTreeMap::new();
        let mut buffer = [0; 128];

        while Instant::now() < deadline
            && let Ok(received) = timeout_at(deadline, self.socket.recv_from(&mut buffer)).await
        {
            let (len, from) = received?;
            if let Some(size) = self.read_reply(&buffer[..len]) {
                let largest = replies.entry(from.ip()).or_insert(size);
                *largest = size.max(*largest);
            }
        }
        Ok(replies)
    }

    /// Only an IPv4 socket includes the IP header.
    fn read_reply(&self, packet: &[u8]) -> Option<Size> {
        let header_len = usize::from(packet.first()? & 0x0f) * 4;
        let message = if self.is_ipv4 { packet.get(header_len..)? } else { packet };

        let header = message.first_chunk::<HEADER_LEN>()?;
        let is_own = header[0] == self.version().reply_type && header[4..6] == self.identifier;
        [Size::Small, Size::Full].into_iter().find(|size| is_own && header[7] == *size as u8)
    }
}
