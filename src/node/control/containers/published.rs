//! The choice and reservation of host ports for `docker run -p`.
//!
//! # Limits
//!
//! - A container that uses a published port is seen at its own address, not as the gateway or its host. The
//!   exception is a UDP peer to whose published port the server has sent datagrams within 3 minutes.
//! - A server must listen on IPv6 itself, because Docker's proxy would hide the client from policies and firewalls.
//!   `weft status` reports a server that does not.
//! - `weft status` reports an ipset of banned clients in `INPUT`, and a DNAT or `REDIRECT` rule in iptables that
//!   leads to a published port. Beyond the number of rules that Weft reads, it drops what they do not decide.
//!   Beyond 256 ranges of ports, the rules also apply to the gaps.
//! - A client that an nftables input chain has passed is admitted for 10 minutes, or until the firewall changes. Up
//!   to 65,535 clients are admitted per family.
//! - The tunnel binds some UDP ports above 61000. podman and Docker's bridges cannot publish a range that contains
//!   one.
//! - A podman container, like a pod, can publish 20,000 ports. Docker's request for a container's ports must fit in
//!   2 MB. Up to 512 published ports are reserved against programs that start later. Without an IPv6 pod range, as
//!   many of Docker's TCP ports also work on `::1`, a second after the start and for 4096 connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Result, bail};
use ipam::HostPort;
use socket2::{Domain, Socket, Type};
use vswitch::service::Protocol;

/// How many of the kernel's choices are tried for a port that was left open.
const ATTEMPTS: usize = 100;

/// Maximum number of reserved ports, each of which takes a file descriptor.
pub(super) const RESERVED_MAX: usize = 512;

/// A port to publish: on any free one from `first` to `last`, or on an ephemeral one if those are 0.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PortRequest {
    pub(crate) first: HostPort,
    pub(crate) last: u16,
}

impl PortRequest {
    /// Returns a port that no process of the host holds. If there is a choice, it also avoids `taken`.
    /// The `source_ports` of the tunnel count as free.
    pub(super) fn choose(
        self,
        taken: &[HostPort],
        source_ports: &BTreeSet<u16>,
    ) -> Result<HostPort> {
        let Self { first, last } = self;
        let address = address_of(&first);
        let candidates =
            if last == 0 { vec![0; ATTEMPTS] } else { Vec::from_iter(first.host_port..=last) };
        let is_taken = |port| {
            taken.iter().any(|other| (other.protocol, other.host_port) == (first.protocol, port))
        };
        for candidate in &candidates {
            let is_of_tunnel =
                first.protocol == Protocol::Udp.number() && source_ports.contains(candidate);
            let bound = if is_of_tunnel {
                Ok(None)
            } else {
                bind(first.protocol, (address, *candidate).into())
            };
            let local =
                bound.and_then(|socket| socket.map(|socket| socket.local_addr()).transpose());
            match local.map(|bound| {
                bound.and_then(|bound| bound.as_socket()).map_or(*candidate, |bound| bound.port())
            }) {
                Ok(port) if candidates.len() > 1 && is_taken(port) => {}
                Ok(host_port) => return Ok(HostPort { host_port, ..first }),
                Err(error) if candidates.len() > 1 && error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => {
                    bail!("cannot publish {}: {error}", SocketAddr::new(address, *candidate))
                }
            }
        }
        bail!("no host port is free for the container's port {}", first.container_port)
    }
}

/// The sockets that keep other programs from binding published ports. They receive nothing.
#[derive(Debug, Default)]
pub(super) struct Reservations(BTreeMap<(u8, SocketAddr), Socket>);

impl Reservations {
    pub(super) fn update<'a>(&mut self, ports: impl Iterator<Item = &'a HostPort>) {
        let wanted = ports
            .take(RESERVED_MAX)
            .map(|port| (port.protocol, SocketAddr::new(address_of(port), port.host_port)));
        let mut wanted = BTreeSet::from_iter(wanted);
        self.0.retain(|port, _| wanted.remove(port));
        for (protocol, address) in wanted {
            match bind(protocol, address) {
                Ok(socket) => self.0.extend(socket.map(|socket| ((protocol, address), socket))),
                // The previous daemon may still have it. The next update retries.
                Err(error) => tracing::debug!("cannot reserve {address}: {error}"),
            }
        }
    }
}

/// Removes the IPv6 copy of a port that is listed for both families, for a cluster without IPv6.
/// `split` returns a port's address, and what its copies have in common.
pub(super) fn drop_spare_ipv6<P, K: Ord>(
    ports: &mut Vec<P>,
    split: impl Fn(&P) -> (Option<IpAddr>, K),
) {
    let is_ipv4 = |port: &P| split(port).0.is_none_or(|ip| ip.is_ipv4());
    let of_ipv4 =
        BTreeSet::from_iter(ports.iter().filter(|port| is_ipv4(port)).map(|port| split(port).1));
    ports.retain(|port| is_ipv4(port) || !of_ipv4.contains(&split(port).1));
}

fn address_of(port: &HostPort) -> IpAddr {
    port.host_ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
}

pub(super) fn bind(protocol: u8, address: SocketAddr) -> io::Result<Option<Socket>> {
    let kind = match Protocol::from_number(protocol) {
        Some(Protocol::Udp) => Type::DGRAM,
        // An SCTP socket would load the kernel's module.
        Some(Protocol::Sctp) | None if address.port() != 0 => return Ok(None),
        Some(Protocol::Tcp | Protocol::Sctp) | None => Type::STREAM,
    };
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    // The host does not have the gateway of a subnet. The driver has checked the address.
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
        socket.set_freebind_v6(true)?;
    } else {
        socket.set_freebind_v4(true)?;
    }
    if socket.bind(&address.into()).is_err() {
        // Connections in TIME-WAIT do not hold a port.
        socket.set_reuse_address(kind == Type::STREAM)?;
        socket.bind(&address.into())?;
        socket.set_reuse_address(false)?;
    }
    Ok(Some(socket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_port_is_dropped_only_beside_its_ipv4_copy() {
        let port = |ip: &str, number| (ip.parse().ok(), number);
        let mut ports = vec![port("::", 81), port("0.0.0.0", 81), port("::", 82)];
        drop_spare_ipv6(&mut ports, |port| *port);
        assert_eq!(ports, [port("0.0.0.0", 81), port("::", 82)]);
    }
}
