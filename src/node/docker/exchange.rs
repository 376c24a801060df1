//! DNS sockets and exchanges inside a container's network namespace.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;

use anyhow::Result;
use cni::netns;
use dns::PORT;
use kernel::host::container_dns::{EMBEDDED, FORWARDER, OWN_MARK};
use share::tasks::run_blocking;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use crate::control::DnsPorts;

pub(super) const DATAGRAM_LEN_MAX: usize = 4096;

/// What a server sends to itself to keep the interception active. It is too short for a query.
pub(super) const OWN_DATAGRAM: &[u8] = &[0];

const BACKLOG: i32 = 128;

#[derive(Debug, Clone, Copy)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The sockets of a server at the address of Docker's resolver.
pub(super) struct Listeners {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
}

impl Listeners {
    pub(super) async fn bind(sandbox: &Path, ports: DnsPorts) -> Result<Self> {
        let udp = bound(sandbox, Type::DGRAM, SocketAddrV4::new(EMBEDDED, ports.udp)).await?;
        let tcp = bound(sandbox, Type::STREAM, SocketAddrV4::new(EMBEDDED, ports.tcp)).await?;
        tcp.listen(BACKLOG)?;

        Ok(Self { udp: UdpSocket::from_std(udp.into())?, tcp: TcpListener::from_std(tcp.into())? })
    }

    pub(super) fn ports(&self) -> Result<DnsPorts> {
        Ok(DnsPorts { udp: self.udp.local_addr()?.port(), tcp: self.tcp.local_addr()?.port() })
    }

    pub(super) async fn renew_interception(&self) -> Result<()> {
        self.udp.send_to(OWN_DATAGRAM, self.udp.local_addr()?).await?;
        Ok(())
    }
}

/// Returns the response of Docker's resolver.
pub(super) async fn ask_docker(sandbox: &Path, via: Transport, query: &[u8]) -> Result<Vec<u8>> {
    ask(sandbox, via, FORWARDER, EMBEDDED, query).await
}

pub(super) async fn ask(
    sandbox: &Path,
    via: Transport,
    source: Ipv4Addr,
    server: Ipv4Addr,
    query: &[u8],
) -> Result<Vec<u8>> {
    let source = SocketAddrV4::new(source, 0);
    let server = SocketAddr::from((server, PORT));
    let kind = match via {
        Transport::Udp => Type::DGRAM,
        Transport::Tcp => Type::STREAM,
    };

    let socket = bound(sandbox, kind, source).await?;
    if server.ip() == EMBEDDED {
        socket.set_mark(OWN_MARK.get())?;
    }

    match via {
        Transport::Udp => {
            let socket = UdpSocket::from_std(socket.into())?;
            socket.connect(server).await?;
            socket.send(query).await?;

            let mut response = Vec::with_capacity(DATAGRAM_LEN_MAX);
            socket.recv_buf(&mut response).await?;
            Ok(response)
        }
        Transport::Tcp => {
            let mut stream = TcpSocket::from_std_stream(socket.into()).connect(server).await?;
            write_message(&mut stream, query).await?;
            read_message(&mut stream).await
        }
    }
}

pub(super) async fn inside<T: Send + 'static>(
    sandbox: &Path,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let sandbox = sandbox.to_owned();
    run_blocking(move || netns::run_in(&sandbox, work)).await??
}

/// Binds even while the loopback interface is still down, or connections of a previous server linger.
async fn bound(sandbox: &Path, kind: Type, address: SocketAddrV4) -> Result<Socket> {
    inside(sandbox, move || {
        let socket = Socket::new(Domain::IPV4, kind.nonblocking(), None)?;
        rustix::net::sockopt::set_ip_freebind(&socket, true)?;
        socket.set_reuse_address(kind == Type::STREAM)?;
        socket.bind(&address.into())?;
        Ok(socket)
    })
    .await
}

pub(super) async fn read_message(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn write_message(stream: &mut TcpStream, message: &[u8]) -> Result<()> {
    let len = u16::try_from(message.len())?.to_be_bytes();
    Ok(stream.write_all(&[&len, message].concat()).await?)
}
