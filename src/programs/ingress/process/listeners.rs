//! The listening sockets.

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context as _, Result};
use proxy::Port;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use super::options::ServeArgs;
use crate::admin::DEFAULT_SOCKET;

/// Length of the queue of connections that wait to be accepted.
const BACKLOG: i32 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Role {
    Http,
    Https,
    Metrics,
    Admin,
}

pub(super) type Listeners = Vec<(Role, OwnedFd)>;

/// Opens the listeners that the arguments name. Must be called within a tokio runtime.
pub(super) fn open(arguments: &ServeArgs) -> Result<Listeners> {
    let mut listeners = Listeners::new();
    for (role, flag, listen) in [
        (Role::Http, "--http", arguments.http),
        (Role::Https, "--https", arguments.https),
        (Role::Metrics, "--metrics", arguments.metrics),
    ] {
        let Some(address) = listen.0 else { continue };
        listeners.push((
            role,
            bind(address).with_context(|| format!("cannot listen on {address} (see {flag})"))?,
        ));
    }
    let path = &arguments.socket;
    match bind_admin(path) {
        Ok(socket) => listeners.push((Role::Admin, socket)),
        Err(error) if path == Path::new(DEFAULT_SOCKET) => {
            tracing::warn!(
                "cannot open {DEFAULT_SOCKET}: {error}. To use `weft ingress list`, choose a path with --socket"
            );
        }
        Err(error) => return Err(error).with_context(|| format!("cannot open {}", path.display())),
    }
    Ok(listeners)
}

/// Opens the HTTP and HTTPS ports on all addresses of the current network namespace.
pub(super) fn open_in_pod(arguments: &ServeArgs) -> io::Result<Listeners> {
    let ports = [(Role::Http, arguments.http), (Role::Https, arguments.https)].into_iter();
    let ports = ports.filter_map(|(role, listen)| Some((role, listen.0?.port())));
    ports.map(|(role, port)| Ok((role, bind((Ipv6Addr::UNSPECIFIED, port).into())?))).collect()
}

fn bind(address: SocketAddr) -> io::Result<OwnedFd> {
    bind_socket(address, Type::STREAM)
}

pub(super) fn bind_port(address: IpAddr, port: Port) -> io::Result<OwnedFd> {
    bind_socket((address, port.number).into(), if port.is_udp { Type::DGRAM } else { Type::STREAM })
}

fn bind_socket(address: SocketAddr, kind: Type) -> io::Result<OwnedFd> {
    let socket = match Socket::new(Domain::for_address(address), kind, None) {
        Err(error)
            if error.raw_os_error() == Some(libc::EAFNOSUPPORT)
                && address.ip() == Ipv6Addr::UNSPECIFIED =>
        {
            return bind_socket((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind);
        }
        result => result?,
    };
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // For UDP, this would take the datagrams of another program on the port.
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    if kind == Type::STREAM {
        socket.listen(BACKLOG)?;
    }
    Ok(socket.into())
}

fn bind_admin(path: &Path) -> io::Result<OwnedFd> {
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(ErrorKind::AddrInUse, "another program is listening there"));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    Ok(plumbing::socket::bind(path)?.into_std()?.into())
}
