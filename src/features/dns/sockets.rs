//! The sockets from which upstreams are queried.

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

type Open = dyn Fn(Domain, Type) -> io::Result<Socket> + Send + Sync;

/// The network namespace in which they are opened.
#[derive(Clone)]
pub enum Sockets {
    /// That of this process.
    Host,
    /// The one that this function uses. It may block.
    Of(Arc<Open>),
}

impl fmt::Debug for Sockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sockets")
    }
}

impl Sockets {
    pub(crate) async fn connect_udp(&self, server: SocketAddr) -> io::Result<UdpSocket> {
        let socket = self.open(server, Type::DGRAM).await?;
        socket.connect(&server.into())?;
        UdpSocket::from_std(socket.into())
    }

    pub(crate) async fn connect_tcp(&self, server: SocketAddr) -> io::Result<TcpStream> {
        let socket = self.open(server, Type::STREAM).await?;
        TcpSocket::from_std_stream(socket.into()).connect(server).await
    }

    async fn open(&self, server: SocketAddr, kind: Type) -> io::Result<Socket> {
        let domain = Domain::for_address(server);
        let kind = kind.nonblocking();

        match self.clone() {
            Self::Host => Socket::new(domain, kind, None),
            Self::Of(open) => tokio::task::spawn_blocking(move || open(domain, kind)).await?,
        }
    }
}
