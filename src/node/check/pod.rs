//! A test pod: a network namespace with servers.

use std::io;
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cni::netns::Netns;
use futures_util::FutureExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Sends [`GREETING`] over TCP, and echoes UDP.
pub(super) const OPEN_PORT: u16 = 8080;
/// Like the other, but closed by the policy.
pub(super) const CLOSED_PORT: u16 = 8081;
pub(super) const GREETING: &[u8] = b"weft check\n";

/// Dropping it ends the servers and the namespace.
#[derive(Debug)]
pub(crate) struct TestPod {
    pub(crate) netns: Arc<Netns>,
    /// A server that fails shows as a failed probe.
    servers: JoinSet<io::Result<()>>,
}

impl TestPod {
    pub(crate) fn create() -> Result<Self> {
        Ok(Self { netns: Arc::new(Netns::create()?), servers: JoinSet::new() })
    }

    /// The next daemon finds no such namespace there, and releases the addresses.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.netns.as_fd().as_raw_fd()).into()
    }

    pub(crate) fn listen(&mut self, address: IpAddr) -> Result<()> {
        let bind = || {
            (
                [OPEN_PORT, CLOSED_PORT].map(|port| TcpListener::bind((address, port))),
                UdpSocket::bind((address, OPEN_PORT)),
            )
        };
        let (listeners, socket) = self.netns.run(bind)?;
        for listener in listeners {
            self.servers.spawn(greet(listener?).boxed());
        }
        self.servers.spawn(echo(socket?).boxed());
        Ok(())
    }
}

async fn greet(listener: TcpListener) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        let _seen_by_the_client = timeout(Duration::from_secs(1), stream.write_all(GREETING)).await;
    }
}

async fn echo(socket: UdpSocket) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let (socket, mut datagram) = (tokio::net::UdpSocket::from_std(socket)?, vec![0; 1 << 16]);
    loop {
        let (len, client) = socket.recv_from(&mut datagram).await?;
        // Two of these must not echo each other.
        if client.port() != OPEN_PORT {
            let _seen_by_the_client = socket.send_to(&datagram[..len], client).await;
        }
    }
}
