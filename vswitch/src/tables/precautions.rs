//! The traffic that is held back because the nodes' views may differ.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::{Gate, Route, Tables, TablesBuilder};
use crate::mac::Mac;
use crate::policy::Enforcement;
use crate::service::{Family, Target};

/// See the module documentation. The default holds nothing back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Precautions {
    /// The local pods that have a predecessor's address, each with the VTEP addresses of the nodes that may
    /// still apply the predecessor's policies.
    pub reused: BTreeMap<IpAddr, BTreeSet<Mac>>,
    /// The addresses of the nodes without a tunnel, each with its host ports. Pods must not reach those or its
    /// NodePorts, because SNAT would hide them from the policies. The same holds for a Service's former
    /// address, which another node may still serve.
    pub absent: BTreeMap<IpAddr, Vec<PortRange>>,
    /// The endpoints of the frontends that other hosts may not know yet. `None` unless encryption is required.
    pub new_endpoints: Option<BTreeSet<SocketAddr>>,
    /// The addresses of the nodes that do not encrypt, although this one requires it.
    pub plaintext_hosts: BTreeSet<IpAddr>,
    /// The public addresses of the nodes behind NAT. Other clients may have them too, and are never refused.
    pub sites: BTreeSet<IpAddr>,
    /// The VTEP addresses of the nodes that enforce some policies which this one only audits.
    pub stricter: BTreeSet<Mac>,
}

/// Consecutive ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortRange {
    /// Their IP protocol number.
    pub protocol: u8,
    /// Their numbers.
    pub ports: RangeInclusive<u16>,
}

impl TablesBuilder {
    /// Sets the precautions.
    pub fn precautions(&mut self, precautions: Precautions) -> &mut Self {
        self.tables.precautions = precautions;
        self
    }

    pub(super) fn gate_reused_addresses(&mut self) {
        let Tables { ports, policies, precautions, .. } = &mut self.tables;
        let is_enforcing = policies.enforcement() != Enforcement::Off;
        for port in ports.iter_mut().flatten().filter(|_| is_enforcing) {
            if port.entry.addresses.iter().any(|address| precautions.reused.contains_key(address)) {
                port.gate = port.gate.and(Gate::JUDGED);
            }
        }
    }
}

impl Tables {
    /// Whether the node of `peer` may take the local `pod` for its predecessor.
    pub(crate) fn is_mistaken(&self, pod: IpAddr, peer: IpAddr) -> bool {
        self.precautions.reused.get(&pod).is_some_and(|nodes| self.is_on_any(peer, nodes))
    }

    /// Whether any node may.
    pub(crate) fn is_reused(&self, pod: IpAddr) -> bool {
        self.precautions.reused.contains_key(&pod)
    }

    pub(crate) fn is_on_stricter_node(&self, pod: IpAddr) -> bool {
        self.is_on_any(pod, &self.precautions.stricter)
    }

    fn is_on_any(&self, address: IpAddr, nodes: &BTreeSet<Mac>) -> bool {
        let Route::Node(node) = self.route(address) else { return false };
        self.peer(node).is_some_and(|node| nodes.contains(&node.vtep_mac))
    }

    #[inline]
    pub(crate) fn guards_absent_nodes(&self) -> bool {
        !self.precautions.absent.is_empty()
    }

    /// Whether `target` is a NodePort or a host port of a node without a tunnel.
    pub(crate) fn is_frontend_of_absent_node(&self, target: Target) -> bool {
        let Some(host_ports) = self.precautions.absent.get(&target.address) else { return false };
        let Some((protocol, port)) = target.port else { return false };

        let has_port =
            |range: &PortRange| range.protocol == protocol.number() && range.ports.contains(&port);
        host_ports.iter().any(has_port)
            || self.services.node_port(Family::of(target.address), port, protocol).is_some()
    }

    #[inline]
    pub(crate) fn requires_encryption(&self) -> bool {
        self.precautions.new_endpoints.is_some()
    }

    /// Whether `client` is another node's host that would have used the tunnel, had it had its rules, encryption
    /// and the frontend of `endpoint`. Unless its packet `may_be_first`, that connection has begun there.
    pub(crate) fn is_unprepared_host(
        &self,
        client: IpAddr,
        endpoint: (IpAddr, u16),
        may_be_first: bool,
    ) -> bool {
        let Some(new) = &self.precautions.new_endpoints else { return false };
        if self.precautions.plaintext_hosts.contains(&client) {
            return true;
        }

        let is_new = new.contains(&endpoint.into());
        self.is_other_host(client)
            && !self.precautions.sites.contains(&client)
            && (is_new || !may_be_first || self.route(client) == Route::Nobody)
    }
}
