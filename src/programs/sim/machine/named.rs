//! A machine's named pods and objects. A machine without them behaves as a plain router.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use conf::cluster::Change;
use overlay::gossip::Gossip;
use overlay::pods::{LocalPod, Pod};
use vswitch::port::PortIx;
use vswitch::sim::{Host, UdpHandle};

use super::Machine;

#[derive(Debug, Default)]
pub(super) struct Named {
    pub(super) pods: BTreeMap<PortIx, LocalPod>,
    /// Whether a pod has ever been advertised.
    has_advertised: bool,
    /// The address of the DNS server, once objects have been applied.
    dns_address: Option<IpAddr>,
    /// The generation of the pod map that was compiled last.
    generation: u64,
    dns_socket: Option<UdpHandle>,
}

impl Named {
    pub(super) fn is_behind(&self, gossip: &Gossip) -> bool {
        self.dns_address.is_some() && self.generation != gossip.pods().generation
    }

    pub(super) fn dns_address(&self) -> Option<IpAddr> {
        self.dns_address
    }

    /// Binds the DNS server on a new network stack of the host.
    pub(super) fn listen(&mut self, host: &mut Host) {
        self.dns_socket =
            self.dns_address().map(|address| host.udp_bind_at(SocketAddr::new(address, 53)));
    }
}

impl Machine {
    pub(crate) fn apply_objects(&mut self, changes: Vec<Change>, now: Instant) {
        let is_first = self.named.dns_address.replace(self.config.dns.addresses[0]).is_none();
        self.objects.pending.extend(changes);
        if is_first && self.has_host_port {
            self.set_up_host(now);
        }
        self.publish(now);
    }

    pub(crate) fn name_pod(&mut self, port: PortIx, pod: Pod, now: Instant) {
        self.named.pods.insert(port, LocalPod { pod, age: Duration::ZERO });
        self.named.has_advertised = true;
        self.advertise_pods(now);
    }

    /// Passes the named pods to gossip, and publishes the tables.
    pub(super) fn advertise_pods(&mut self, now: Instant) {
        if let Some(daemon) = self.daemon.as_mut().filter(|_| self.named.has_advertised) {
            let advertised =
                daemon.gossip.set_pods(self.named.pods.values().cloned().collect(), now);
            advertised.unwrap_or_else(|error| panic!("{error}"));
        }
        self.publish(now);
    }

    pub(super) fn compile_objects(&mut self, now: Instant) {
        let (Some(_), Some(daemon)) = (self.named.dns_address, &self.daemon) else { return };
        self.named.generation = daemon.gossip.pods().generation;
        let own = Vec::from_iter(self.named.pods.values().cloned());
        self.objects.compile(&self.config, &self.local, &daemon.gossip, &own, now);
    }

    pub(super) fn serve_dns(&mut self) {
        let (Some(socket), Some(daemon)) = (self.named.dns_socket, &mut self.daemon) else {
            return;
        };
        let host = daemon.switch.host(PortIx::HOST);
        while let Some((client, query)) = host.udp_receive(socket) {
            let response = self.objects.answer(&query, client.ip());
            daemon.needs_poll |=
                response.is_some_and(|response| host.udp_send(socket, client, &response));
        }
    }
}
