//! The published ports of a Docker container whose server has no IPv6 socket or address.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::IpAddr;
use std::path::Path;

use cni::link::{ExistingInterface, LinkError};
use cni::netns;
use conf::cluster::Labels;
use ipam::{Allocation, Attachment, HostPort};
use kernel::sockets::parse;
use vswitch::service::Protocol;

use super::connections::LISTEN;
use super::{LocalPods, device};

/// The state of a UDP socket without a peer.
const UNCONNECTED: u8 = 7;

/// Maximum number of sockets read per protocol and address family.
const SOCKETS_MAX: usize = 256;

/// Whether a container's interface lacks the IPv6 address that it was given.
pub(super) fn has_ipv6_disabled(
    held: &Allocation,
    interface: &mut ExistingInterface,
) -> Result<bool, LinkError> {
    let is_container = held.record.labels.contains_key(Labels::CONTAINER);
    let should_have = is_container && held.v6.is_some() && interface.link().is_up;
    Ok(should_have && !interface.addresses()?.iter().any(IpAddr::is_ipv6))
}

/// Returns the first such port that is published in both families. `path` is the container's namespace.
pub(super) fn ipv4_only(
    held: &Allocation,
    path: &Path,
    has_ipv6_disabled: bool,
) -> Result<Option<HostPort>, LinkError> {
    let mut ports = held.record.extras.host_ports.clone();
    ports.retain(|port| port.host_ip.is_none_or(|ip| ip.is_ipv6()));
    if ports.is_empty() || held.v6.is_none() || !device::is_docker(held) {
        return Ok(None);
    }

    // Sockets of IPv6 exist despite `disable_ipv6`.
    if has_ipv6_disabled {
        return Ok(ports.first().copied());
    }

    let found = netns::run_in(path, || first_without_ipv6(&ports))?;
    Ok(found.unwrap_or_else(|error| {
        tracing::debug!(attachment = %held.attachment, "cannot list the container's servers: {error}");
        None
    }))
}

fn first_without_ipv6(ports: &[HostPort]) -> io::Result<Option<HostPort>> {
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let is_of_protocol = |port: &&HostPort| port.protocol == protocol.number();
        let mut published = ports.iter().filter(is_of_protocol).peekable();
        if published.peek().is_none() {
            continue;
        }

        let table = if protocol == Protocol::Tcp { "tcp" } else { "udp" };
        let of_ipv4 = served(table, IpAddr::is_ipv4)?;
        let of_ipv6 = served(&format!("{table}6"), IpAddr::is_ipv6)?;

        let lacks_ipv6 = |port: &&HostPort| {
            of_ipv4.contains(&port.container_port) && !of_ipv6.contains(&port.container_port)
        };
        if let Some(port) = published.find(lacks_ipv6) {
            return Ok(Some(*port));
        }
    }
    Ok(None)
}

/// Returns the ports of the servers in a socket table of this thread's namespace, apart from loopback.
fn served(table: &str, is_of_family: fn(&IpAddr) -> bool) -> io::Result<BTreeSet<u16>> {
    let file = File::open(format!("/proc/thread-self/net/{table}"))?;
    let mut ports = BTreeSet::new();

    for line in BufReader::new(file).lines().skip(1).take(SOCKETS_MAX) {
        let Some(socket) = parse(&line?) else { continue };
        let (address, port) = socket.local;
        let is_server = [LISTEN, UNCONNECTED].contains(&socket.state);

        if is_server && is_of_family(&address) && !address.is_loopback() {
            ports.insert(port);
        }
    }
    Ok(ports)
}

impl LocalPods {
    /// Returns the port that [`ipv4_only`] has last found for an interface.
    pub(in crate::control) fn ipv4_only_port(&self, attachment: &Attachment) -> Option<HostPort> {
        self.attached.get(attachment)?.ipv4_only
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    fn published(protocol: Protocol, port: u16) -> [HostPort; 1] {
        let protocol = protocol.number();
        [HostPort { protocol, host_port: 80, container_port: port, host_ip: None }]
    }

    #[test]
    fn only_a_wildcard_socket_of_ipv4_lacks_ipv6() {
        for address in ["0.0.0.0:0", "[::]:0", "127.0.0.1:0"] {
            let tcp = TcpListener::bind(address).unwrap();
            let udp = UdpSocket::bind(address).unwrap();
            let tcp_port = published(Protocol::Tcp, tcp.local_addr().unwrap().port());
            let udp_port = published(Protocol::Udp, udp.local_addr().unwrap().port());

            for ports in [tcp_port, udp_port] {
                let found = first_without_ipv6(&ports).unwrap();
                assert_eq!(found.is_some(), address == "0.0.0.0:0", "{address} {ports:?}");
            }
        }
    }
}
