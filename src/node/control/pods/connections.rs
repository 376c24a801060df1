//! The TCP connections of a pod, read from its network namespace.
//!
//! Policy enforcement depends on which side opened a connection. The switch tracks that only for
//! pods with policies. For a connection that predates the pod's first policy or this process, the
//! pod's socket table is the only source.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use kernel::sockets::{Socket, parse};
use vswitch::flows::{FlowProtocol, FlowTable, Tuple};
use vswitch::pipeline::connections;
use vswitch::policy::Subject;
use vswitch::tables::Tables;

use super::LocalPods;

/// Maximum number of sockets read per pod and address family.
const SOCKETS_MAX: usize = 65_536;

/// Time limit for reading the sockets of all pods. It blocks the control plane, and a pod can
/// create sockets that the kernel lists very slowly.
const TIME_MAX: Duration = Duration::from_secs(1);

/// States of a socket (`include/net/tcp_states.h`).
pub(super) const LISTEN: u8 = 10;
/// The states from SYN_SENT to CLOSING, in which the next segment would otherwise decide the direction.
const CONNECTED: &[u8] = &[1, 2, 3, 4, 5, 8, 9, 11];
const ESTABLISHED: &[u8] = &[1];

/// The open socket tables of one network namespace.
#[derive(Debug)]
pub(in crate::control) struct Connections {
    lists: Vec<File>,
}

impl Connections {
    /// Opens the socket tables of the calling thread's network namespace.
    ///
    /// # Errors
    /// Fails if they cannot be opened in `/proc`.
    pub(super) fn open() -> io::Result<Self> {
        let mut lists = vec![File::open("/proc/thread-self/net/tcp")?];
        match File::open("/proc/thread-self/net/tcp6") {
            Ok(list) => lists.push(list),
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(Self { lists })
    }

    /// Returns the connections in these `states` as client-to-server tuples. Fails if `deadline` passes.
    pub(super) fn read(&self, states: &[u8], deadline: Instant) -> io::Result<Vec<Tuple>> {
        let mut sockets = Vec::new();
        for mut list in &self.lists {
            list.rewind()?;
            for line in BufReader::new(list).lines().skip(1).take(SOCKETS_MAX) {
                sockets.extend(parse(&line?));
                if Instant::now() >= deadline {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        }
        Ok(clients(&sockets, states))
    }
}

/// Orients the connections: the local end is the server if its port has a listener.
fn clients(sockets: &[Socket], states: &[u8]) -> Vec<Tuple> {
    let listeners = sockets.iter().filter(|socket| socket.state == LISTEN);
    let served: HashSet<u16> = listeners.map(|socket| socket.local.1).collect();
    let connected = sockets.iter().filter(|socket| states.contains(&socket.state));
    let tuple = |socket: &Socket| {
        let sent =
            Tuple { source: socket.local, destination: socket.remote, protocol: FlowProtocol::Tcp };
        if served.contains(&socket.local.1) { sent.inverse() } else { sent }
    };
    connected.map(tuple).collect()
}

impl LocalPods {
    /// Returns the server of each of the pods' open TCP connections.
    pub(in crate::control) fn servers(&self) -> HashSet<(IpAddr, u16)> {
        let (deadline, mut servers) = (Instant::now() + TIME_MAX, HashSet::new());
        for (attachment, pod) in &self.attached {
            match pod.device.connections(CONNECTED, deadline).transpose() {
                Ok(all) => {
                    servers.extend(all.iter().flatten().map(|connection| connection.destination));
                }
                Err(error) => {
                    tracing::debug!(%attachment, "the flow log guesses the direction of the pod's open connections: {error}");
                }
            }
        }
        servers
    }

    /// Returns the pods' established TCP connections with other addresses.
    pub(in crate::control) fn established(&self) -> Vec<Tuple> {
        let deadline = Instant::now() + TIME_MAX;
        let mut all = Vec::new();
        for (attachment, pod) in &self.attached {
            let is_own = |end: (IpAddr, u16)| pod.addresses.contains(&end.0);
            let leaves =
                |connection: &Tuple| is_own(connection.source) != is_own(connection.destination);
            match pod.device.connections(ESTABLISHED, deadline).transpose() {
                Ok(own) => all.extend(own.into_iter().flatten().filter(leaves)),
                Err(error) => {
                    tracing::warn!(%attachment, "the flow log may miss the pod's idle connections: {error}");
                }
            }
        }
        all
    }

    /// Adds the existing connections of pods that get policies or an egress address in `tables` to
    /// the flow table. Call this before publishing the tables.
    pub(in crate::control) fn adopt_connections(&mut self, tables: &Tables, flows: &FlowTable) {
        let deadline = Instant::now() + TIME_MAX;
        for (attachment, pod) in &mut self.attached {
            let has_policies = |address: &IpAddr| {
                tables
                    .policies()
                    .subject(*address)
                    .is_some_and(|subject| Subject::is_judged(subject))
            };
            let is_judged =
                pod.addresses.iter().any(|ip| has_policies(ip) || tables.has_egress_rules(*ip));
            if std::mem::replace(&mut pod.is_judged, is_judged) || !is_judged {
                continue;
            }
            if let Some(connections) = pod.device.connections(CONNECTED, deadline) {
                match connections {
                    Ok(connections) => {
                        let own = connections.into_iter().filter(|connection| {
                            let ends = [connection.source.0, connection.destination.0];
                            ends.iter().any(|end| pod.addresses.contains(end))
                        });
                        connections::adopt(tables, flows, own, Instant::now());
                    }
                    Err(error) => tracing::warn!(
                        %attachment,
                        "cannot list the pod's connections, so those that predate its policies \
                         may break: {error}"
                    ),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connections_are_oriented_from_client_to_server() {
        for address in ["127.0.0.1:0", "[::1]:0", "[::]:0"] {
            let listener = TcpListener::bind(address).unwrap();
            let mut server = listener.local_addr().unwrap();
            if server.ip().is_unspecified() {
                server.set_ip([127, 0, 0, 1].into());
            }
            let client = TcpStream::connect(server).unwrap();
            let _accepted = listener.accept().unwrap();
            let client = client.local_addr().unwrap();
            let expected = Tuple {
                source: (client.ip(), client.port()),
                destination: (server.ip(), server.port()),
                protocol: FlowProtocol::Tcp,
            };
            let found =
                Connections::open().unwrap().read(CONNECTED, Instant::now() + TIME_MAX).unwrap();
            let of_this = |tuple: &&Tuple| **tuple == expected || **tuple == expected.inverse();
            let found: Vec<_> = found.iter().filter(of_this).collect();
            assert_eq!(found, [&expected, &expected], "both ends yield the same tuple");
        }
    }
}
