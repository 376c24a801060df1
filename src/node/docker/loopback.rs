//! The proxy that serves published TCP ports on `::1` for containers without IPv6, as Docker's does.
//!
//! It runs in the [relay](super::relay), so that its connections outlast the daemon. Unlike on other
//! addresses, a proxy hides nothing there, because every client is the host itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Maximum number of connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 4096;

/// The pause after a failure to accept, as when the process has no free file descriptor.
const BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Proxy {
    listeners: BTreeMap<u16, JoinHandle<()>>,
    connections: Arc<Semaphore>,
    /// Why one of the ports is not served.
    pub(super) failure: Option<String>,
}

impl Proxy {
    pub(super) fn new() -> Self {
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self { listeners: BTreeMap::new(), connections, failure: None }
    }

    /// Listens on exactly these ports. Open connections stay.
    pub(super) async fn serve(&mut self, mut ports: BTreeSet<u16>) {
        let unused = Vec::from_iter(self.listeners.extract_if(.., |port, _| !ports.remove(port)));
        for (_, task) in unused {
            task.abort();
            // The task never ends by itself, so this only waits until the port is free.
            drop(task.await);
        }

        self.failure = None;
        for port in ports {
            match TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await {
                Ok(listener) => {
                    let task = accept(listener, port, Arc::clone(&self.connections));
                    self.listeners.insert(port, tokio::spawn(task));
                }
                Err(error) if lacks_ipv6(&error) => {}
                Err(error) => {
                    let failure = format!("cannot serve the published port {port} on ::1: {error}");
                    self.failure = Some(failure);
                }
            }
        }
    }
}

fn lacks_ipv6(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT))
}

async fn accept(listener: TcpListener, port: u16, connections: Arc<Semaphore>) {
    loop {
        let Ok((client, _)) = listener.accept().await else {
            sleep(BACKOFF).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else { continue };

        // The client learns of an error by the end of its connection.
        tokio::spawn(async move {
            let _permit = permit;
            pass_on(client, port).await
        });
    }
}

async fn pass_on(mut client: TcpStream, port: u16) -> io::Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}
