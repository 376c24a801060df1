//! A listening UDP socket that replies from the address that the client has sent to.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// The two ends of a client's datagrams. On an IPv6 socket, IPv4 addresses are in their mapped form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Flow {
    pub(super) client: SocketAddr,
    local: IpAddr,
}

pub(super) struct Datagrams(UdpSocket);

impl Datagrams {
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        match socket.local_addr()? {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        UdpSocket::from_std(socket).map(Self)
    }

    /// Calls `read` when a datagram has arrived, so that a waiting socket needs no buffer.
    pub(super) async fn when_readable(
        &self,
        read: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        self.0.async_io(Interest::READABLE, read).await
    }

    pub(super) fn receive<'b>(&self, buffer: &'b mut [u8]) -> io::Result<(Flow, &'b [u8])> {
        #[repr(align(8))]
        struct Control([u8; 64]);

        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], Control([0; 64]));
        let message = recvmsg::<SockaddrStorage>(
            self.0.as_raw_fd(),
            &mut parts,
            Some(&mut control.0),
            MsgFlags::empty(),
        )?;
        let client = message.address.and_then(|address| {
            let ipv4 = address.as_sockaddr_in().map(|ipv4| SocketAddr::from(*ipv4));
            ipv4.or_else(|| address.as_sockaddr_in6().map(|ipv6| SocketAddr::from(*ipv6)))
        });
        let local = match message.cmsgs()?.next() {
            Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
                Some(Ipv4Addr::from(info.ipi_addr.s_addr.to_ne_bytes()).into())
            }
            Some(ControlMessageOwned::Ipv6PacketInfo(info)) => Some(info.ipi6_addr.s6_addr.into()),
            Some(_) | None => None,
        };
        let ((client, local), len) =
            (client.zip(local).ok_or(io::ErrorKind::InvalidData)?, message.bytes);
        Ok((Flow { client, local }, &buffer[..len]))
    }

    pub(super) fn send(&self, flow: Flow, data: &[u8]) -> io::Result<usize> {
        let send = |source: ControlMessage<'_>| {
            let to = SockaddrStorage::from(flow.client);
            sendmsg(
                self.0.as_raw_fd(),
                &[IoSlice::new(data)],
                &[source],
                MsgFlags::empty(),
                Some(&to),
            )
        };
        Ok(match flow.local {
            IpAddr::V4(ip) => {
                let address = in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
                send(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                    ipi_ifindex: 0,
                    ipi_spec_dst: address,
                    ipi_addr: address,
                }))?
            }
            IpAddr::V6(ip) => {
                let address = in6_addr { s6_addr: ip.octets() };
                send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                    ipi6_addr: address,
                    ipi6_ifindex: 0,
                }))?
            }
        })
    }
}
