//! Ports that a router forwards past its DMZ host, which has taken the router's public address.
//!
//! Pods reach the node there, and everyone else another machine. This is only reported, because anyone on
//! the path can answer the test, and must not be able to switch the encryption off.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use kernel::host::{nft, site_ports};
use plan::inputs::attributes::HostPortRange;
use plan::outputs::ruleset::site_ports::{PORTS_MAX, PROBE_MSS};
use socket2::{Domain, Socket, Type};
use vswitch::service::Protocol;

use super::Sites;
use crate::control::diagnostics::Subject;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// Maximum number of ports that are tested on all peers.
const PROBES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct ForwardedPorts(BTreeMap<SocketAddr, Probe>);

#[derive(Debug, Default)]
struct Probe {
    started: Option<Instant>,
    connection: Option<Socket>,
    /// Whether another machine has answered.
    is_answered: bool,
}

impl Probe {
    fn poll(&mut self, port: SocketAddr, now: Instant) -> io::Result<()> {
        let Some(started) = self.started.filter(|started| now < *started + REPEAT_INTERVAL) else {
            self.started = Some(now);
            self.connection = Some(connect(port)?);
            return Ok(());
        };

        let is_open = self.connection.as_ref().is_some_and(|socket| socket.peer_addr().is_ok());
        if self.connection.take_if(|_| is_open || now >= started + ANSWER_TIMEOUT).is_some() {
            self.is_answered = is_open;
        }
        Ok(())
    }
}

fn connect(port: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(port), Type::STREAM.nonblocking(), None)?;
    socket.set_tcp_mss(PROBE_MSS)?;

    match socket.connect(&port.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        Ok(()) | Err(_) => Ok(socket),
    }
}

impl Sites<'_> {
    /// Lists the ports that pods use or publish at this node's public address, and tests those of its peers.
    pub(super) fn check_forwarded_ports(&mut self, now: Instant) {
        match self.used_ports() {
            Ok(ports) => self.cx.attributes.edit(|attributes| attributes.used_site_ports = ports),
            Err(error) => tracing::debug!("cannot list the ports of the public address: {error}"),
        }

        let refuses = self.host.refuses_at_site();
        self.cx.attributes.edit(|attributes| attributes.refuses_at_site = refuses);

        let mut ports = Vec::new();
        for (_, peer) in self.cx.attributes.peers(self.node.map(), self.cx.identity.id) {
            let used = peer.used_site_ports.iter().take(PORTS_MAX);
            ports.extend(used.filter_map(|port| Some(SocketAddr::new(peer.site?, *port))));
        }
        ports.truncate(PROBES_MAX);

        let probes = &mut self.state.forwarded_ports.0;
        probes.retain(|port, _| ports.contains(port));
        for port in ports {
            if let Err(error) = probes.entry(port).or_default().poll(port, now) {
                tracing::debug!("cannot test {port} from the outside: {error}");
            }
        }

        let problem = probes.iter().find(|(_, probe)| probe.is_answered).map(|(port, _)| {
            format!(
                "pods that connect to {port} reach the node behind that address, but its router forwards \
                 the port to another machine. List the address in `external` under [encryption] on all nodes"
            )
        });
        let problem = problem.or_else(|| self.refusing_peer());
        self.cx.diagnostics.set_problem(Subject::ForwardedPorts, problem);
    }

    /// A UDP port cannot be tested from the outside, so the node's refusals are the only sign.
    fn refusing_peer(&self) -> Option<String> {
        let mut peers = self.cx.attributes.peers(self.node.map(), self.cx.identity.id);
        let (member, peer) = peers.find(|(_, peer)| peer.refuses_at_site)?;
        Some(format!(
            "pods that connect to {} reach the node {}, which refuses them. If its router forwards the port to \
             another machine, list the address in `external` under [encryption] on all nodes",
            peer.site?, member.name
        ))
    }

    fn used_ports(&self) -> io::Result<BTreeSet<u16>> {
        let host = self.cx.plan.host.table.as_ref().and_then(|table| table.host.as_ref());
        let Some(public) = host.and_then(|host| host.assumed_address) else {
            return Ok(BTreeSet::new());
        };
        let mut ports = site_ports::used(&nft::table_of(&self.cx.config))?;

        // The switch serves the published ports, so the host does not see their use.
        for &HostPortRange(address, protocol, first, last) in &self.cx.attributes.own.host_ports {
            if address == public && protocol == Protocol::Tcp.number() {
                let room = PORTS_MAX.saturating_sub(ports.len());
                ports.extend((first..=last).take(room));
            }
        }
        Ok(ports)
    }
}
