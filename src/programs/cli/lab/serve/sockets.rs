//! Sockets in a lab's namespaces, and ports that are forwarded to them.

use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context as _, Result};
use lab::Namespace;
use socket2::Socket;

/// The most connections through one forwarded port.
const CONNECTIONS_MAX: usize = 1024;

/// The arguments are those of socket(2).
pub(super) fn open(namespace: &Namespace, domain: i32, kind: i32, protocol: i32) -> Result<Socket> {
    let socket =
        namespace.run(|| Socket::new(domain.into(), kind.into(), Some(protocol.into())))?;
    socket.context("cannot open the socket")
}

/// Listens on a free local port, whose connections reach `port` from within the namespace. No fault affects them.
pub(super) fn forward(namespace: Namespace, own: &[IpAddr], port: u16) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let local = listener.local_addr()?;
    let addresses = own.iter().copied().chain([Ipv4Addr::LOCALHOST.into()]);
    let targets = Vec::from_iter(addresses.map(|address| SocketAddr::new(address, port)));
    let target = Arc::new(Target { namespace, targets });

    thread::Builder::new().name("forward".to_owned()).spawn(move || {
        for client in listener.incoming() {
            let relayed = client.and_then(|client| Target::accept(&target, client));
            if let Err(error) = relayed {
                eprintln!("weft: cannot forward a connection to port {port}: {error}");
            }
        }
    })?;
    Ok(local)
}

struct Target {
    namespace: Namespace,
    /// In the order in which they are tried.
    targets: Vec<SocketAddr>,
}

impl Target {
    fn accept(this: &Arc<Self>, client: TcpStream) -> io::Result<()> {
        if Arc::strong_count(this) > CONNECTIONS_MAX {
            return Err(io::Error::other(format!("it has {CONNECTIONS_MAX} connections")));
        }

        let this = Arc::clone(this);
        thread::Builder::new().spawn(move || {
            // The client learns of a refusal or a reset as it would directly.
            if this.relay(&client).is_err() {
                _ = socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO));
            }
        })?;
        Ok(())
    }

    fn relay(&self, client: &TcpStream) -> io::Result<()> {
        let server = &self.namespace.run(|| TcpStream::connect(&self.targets[..]))??;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;

        thread::scope(|scope| {
            let requests = thread::Builder::new().spawn_scoped(scope, || pass(client, server))?;
            let responses = pass(server, client);
            let requests = requests.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            responses.and(requests)
        })
    }
}

fn pass(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    match io::copy(&mut from, &mut to) {
        Ok(_) => to.shutdown(Shutdown::Write),
        // This ends the other direction too.
        Err(error) => to.shutdown(Shutdown::Read).and(Err(error)),
    }
}
