//! The sockets for the ports of Gateways.
//!
//! In a cluster the proxy binds them itself. Otherwise it asks the supervisor, which has the
//! privilege and the node's network namespace, and gives a new child the same sockets as the old one.
//! A request is `[is_open, is_udp, port (2 bytes)]`. The reply is an error number, with the sockets.

use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use cni::netns::Netns;
use proxy::Port;
use proxy::sockets::{Binder, PORTS_MAX};

use super::{descriptors, listeners};

/// Binds ports on all addresses of the pod.
#[derive(Debug)]
pub(super) struct InPod;

impl Binder for InPod {
    fn open(&mut self, port: Port) -> io::Result<Vec<OwnedFd>> {
        Ok(vec![listeners::bind_port(Ipv6Addr::UNSPECIFIED.into(), port)?])
    }

    fn close(&mut self, _: Port) -> io::Result<()> {
        Ok(())
    }
}

/// The child's end.
#[derive(Debug)]
pub(super) struct Remote(pub(super) UnixStream);

impl Remote {
    fn call(&self, is_open: bool, port: Port) -> io::Result<Vec<OwnedFd>> {
        let mut socket = &self.0;
        let [high, low] = port.number.to_be_bytes();
        socket.write_all(&[is_open.into(), port.is_udp.into(), high, low])?;
        match descriptors::receive(socket)? {
            (0, sockets) => Ok(sockets),
            (code, _) => Err(io::Error::from_raw_os_error(code.into())),
        }
    }
}

impl Binder for Remote {
    fn open(&mut self, port: Port) -> io::Result<Vec<OwnedFd>> {
        self.call(true, port)
    }

    fn close(&mut self, port: Port) -> io::Result<()> {
        self.call(false, port).map(drop)
    }
}

/// The supervisor's end.
#[derive(Debug)]
pub(super) struct OnNode {
    address: IpAddr,
    /// The node's namespace, if the supervisor has moved into a pod.
    node: Option<Netns>,
    /// The ports that any child has.
    open: Mutex<HashMap<Port, Weak<[OwnedFd]>>>,
}

impl OnNode {
    pub(super) fn new(address: IpAddr, node: Option<Netns>) -> Self {
        Self { address, node, open: Mutex::default() }
    }

    /// Answers a child until it closes the socket, and then releases its ports.
    pub(super) fn serve(&self, mut socket: &UnixStream) -> io::Result<()> {
        let (mut held, mut request) = (HashMap::new(), [0; 4]);
        while socket.read_exact(&mut request).is_ok() {
            let [is_open, is_udp, high, low] = request;
            let port = Port { number: u16::from_be_bytes([high, low]), is_udp: is_udp != 0 };
            held.remove(&port);
            let result = match is_open {
                0 => Ok(Arc::default()),
                _ if held.len() == PORTS_MAX => Err(io::Error::from_raw_os_error(libc::EMFILE)),
                _ => self
                    .sockets(port)
                    .inspect(|sockets| drop(held.insert(port, Arc::clone(sockets)))),
            };
            let code =
                result.as_ref().err().map_or(0, |error| error.raw_os_error().unwrap_or(libc::EIO));
            let sockets = result.iter().flat_map(|sockets| sockets.iter()).map(OwnedFd::as_fd);
            descriptors::send(socket, u8::try_from(code).unwrap_or(u8::MAX), sockets)?;
        }
        Ok(())
    }

    fn sockets(&self, port: Port) -> io::Result<Arc<[OwnedFd]>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, sockets| sockets.strong_count() > 0);
        if let Some(sockets) = open.get(&port).and_then(Weak::upgrade) {
            return Ok(sockets);
        }
        let bind = || listeners::bind_port(self.address, port);
        let sockets: Arc<[OwnedFd]> = match &self.node {
            Some(node) => InPod
                .open(port)?
                .into_iter()
                .chain([node.run(bind).map_err(io::Error::other)??])
                .collect(),
            None => [bind()?].into(),
        };
        open.insert(port, Arc::downgrade(&sockets));
        Ok(sockets)
    }
}
