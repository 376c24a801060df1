//! The use of the tunnel's listening port for the peers behind NAT.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::routes::Way;
use super::shared::Sites;
use crate::send_offload::SendOffload;
use crate::udp::{Marked, ReceiveSocket, SendSocket, Sent};
use crate::wireguard::{Links, OVERHEAD, Scratch, Sealed};

#[derive(Debug)]
pub(crate) struct ListeningPort {
    sites: Arc<Sites>,
    socket: SendSocket,
    /// The sockets on the host's further networks.
    lans: Vec<(IpAddr, SendSocket)>,
}

impl ListeningPort {
    /// Sends through the sockets that listen on `port`: the underlay's, and those of further networks.
    pub(crate) fn new(
        sites: Arc<Sites>,
        (receiver, lans): (&ReceiveSocket, &[(IpAddr, ReceiveSocket)]),
        port: u16,
    ) -> io::Result<Self> {
        let share = |lan, receiver| {
            let socket = SendSocket::sharing(receiver, port)?;
            sites.set_socket(lan, socket.probe_socket());
            io::Result::Ok(socket)
        };
        let socket = share(None, receiver)?;
        let lans = lans.iter().map(|(lan, receiver)| Ok((*lan, share(Some(*lan), receiver)?)));
        let lans = lans.collect::<io::Result<_>>()?;
        Ok(Self { sites, socket, lans })
    }

    fn socket_for(&self, to: SocketAddr) -> &SendSocket {
        if self.lans.is_empty() {
            return &self.socket;
        }
        let source = self.sites.source_for(to);
        let lan = self.lans.iter().find(|(lan, _)| Some(*lan) == source);
        lan.map_or(&self.socket, |(_, socket)| socket)
    }

    /// Encrypts and sends the datagrams of `stride` bytes in `bytes`. Returns `None` if they belong on
    /// the tunnel's ordinary sockets.
    pub(crate) fn send(
        &self,
        offload: &mut SendOffload,
        (links, scratch): (&Links, &mut Scratch),
        (peer, traffic_class): (IpAddr, u8),
        (stride, bytes): (usize, &[u8]),
    ) -> Option<Sent> {
        let refused = Sent { refused: bytes.len().div_ceil(stride) as u64, ..Sent::default() };
        let hop = match self.sites.way(peer, refused.refused) {
            Way::Plain => return None,
            Way::Unknown => return Some(refused),
            Way::Via(hop) => hop,
        };
        let Sealed::Encrypted(sealed) = links.seal(peer, (stride, bytes), scratch) else {
            return Some(refused);
        };
        let (len, stride) = (sealed.len(), stride + usize::from(OVERHEAD));
        let sealed = scratch.sealed_mut(len);
        hop.leg.stamp(stride, sealed);
        let sent = self.socket_for(hop.endpoint).send_marked(
            offload,
            (hop.endpoint, traffic_class),
            stride,
            sealed,
            Instant::now,
        );
        Some(Sent { bytes: sent.bytes - sent.taken * u64::from(OVERHEAD), ..sent })
    }

    /// Relays what is for other nodes, and passes the tunnel's own datagrams to `deliver` with their
    /// sender.
    pub(crate) fn receive(
        &self,
        offload: &mut SendOffload,
        message: Marked<'_>,
        deliver: impl FnMut(SocketAddr, &mut [u8]),
    ) {
        let Marked { from, traffic_class, stride, bytes } = message;
        self.sites.receive(from, (stride, bytes), deliver, |to, run| {
            self.socket_for(to).send_marked(offload, (to, traffic_class), stride, run, Instant::now)
        });
    }
}

impl Sites {
    /// Serves the listening port for a gossip agent that runs without a tunnel. Relays nothing.
    ///
    /// # Errors
    /// Returns only if the socket fails.
    pub async fn listen(&self, address: SocketAddr) -> io::Result<()> {
        let mut socket = ReceiveSocket::bind(address)?;
        self.set_socket(None, SendSocket::sharing(&socket, address.port())?.probe_socket());
        let watched = UdpSocket::from_std(socket.fd().try_clone_to_owned()?.into())?;
        let serve = || {
            while let Some(Marked { from, stride, bytes, .. }) = socket.receive_marked()? {
                self.receive(from, (stride, bytes), |_, _| {}, |_, _| Sent::default());
            }
            Err(io::ErrorKind::WouldBlock.into())
        };
        watched.async_io(Interest::READABLE, serve).await
    }
}
