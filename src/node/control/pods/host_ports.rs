//! The host ports (`hostPort`) of local pods, from the CNI request to the Service table.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};

use api::HostPortStatus;
use api::containers::PODMAN;
use ipam::{AddressRequest, Allocation, Attachment, Record};
use overlay::interfaces::interfaces;
use plan::compile::host_ports::{HostPort, HostPortError, Owner};
use vswitch::service::Protocol;

use super::{AttachError, LocalPods, device};
use crate::control::cluster::ClusterView;
use crate::control::context::Context;
use crate::control::node::NodeState;

impl LocalPods {
    /// Checks that the host ports in `record` are available, before anything is created. Reclaims
    /// them from vanished pods and from this pod's previous sandbox.
    pub(in crate::control) fn check_host_ports(
        &mut self,
        cx: &Context,
        node: &NodeState,
        cluster: &mut ClusterView,
        attachment: &Attachment,
        record: &Record,
    ) -> Result<(), AttachError> {
        if record.extras.host_ports.is_empty() {
            return Ok(());
        }
        if cx.config.secondary {
            return Err(HostPortError::Secondary(cx.config.network.clone()).into());
        }
        // Before allocation only the address families matter, so use the gateways.
        let known = self.ipam.get(attachment);
        let addresses = known.map_or_else(|| node.gateways(), |known| known.addresses().collect());
        let ports = host_ports(record, &addresses)?;
        self.reclaim(cluster, attachment, record, &ports)?;
        cluster.service_tables().check_host_ports(&owner(attachment, record), &ports)?;
        check_host_addresses(cx, record, &ports)
    }

    /// Takes the host ports that `ports` need from attachments whose pod is gone or is this one.
    fn reclaim(
        &mut self,
        cluster: &mut ClusterView,
        attachment: &Attachment,
        record: &Record,
        ports: &[HostPort],
    ) -> Result<(), AttachError> {
        let is_superseded = |held: &Allocation| {
            let is_other = held.attachment.container_id != attachment.container_id;
            let is_former = record.pod.is_some()
                && held.record.pod.as_ref().map(name) == record.pod.as_ref().map(name);
            is_other && (is_former || !device::may_be_alive(held))
        };
        let holds = |held: &Allocation| {
            let addresses: Vec<_> = held.addresses().collect();
            let theirs = host_ports(&held.record, &addresses).unwrap_or_default();
            theirs.iter().any(|their| ports.iter().any(|port| port.meets(their)))
        };
        let held = self.ipam.iter().filter(|held| holds(held) && is_superseded(held));
        for former in held.cloned().collect::<Vec<_>>() {
            let Allocation { attachment: theirs, mut record, .. } = former;
            tracing::info!(from = %theirs, to = %attachment, "reclaiming host ports from a pod that is gone");
            record.extras.host_ports.clear();
            let former = self.ipam.allocate(&theirs, record, &AddressRequest::default())?;
            apply(cluster, &former)?;
        }
        Ok(())
    }

    /// Restores the host ports of the previous run. CHECK and `weft pods` report those that conflict.
    pub(in crate::control) fn restore_host_ports(&self, cluster: &mut ClusterView) {
        for held in self.ipam.iter().filter(|held| !held.record.extras.host_ports.is_empty()) {
            let addresses: Vec<_> = held.addresses().collect();
            let owner = owner(&held.attachment, &held.record);
            match host_ports(&held.record, &addresses) {
                Ok(ports) if ports == cluster.service_tables().host_ports_of(&owner.id) => {}
                Ok(ports) => cluster.restore_host_ports(&owner, ports),
                Err(error) => tracing::warn!(attachment = %held.attachment, "{error}"),
            }
        }
    }
}

/// Forwards the host ports of an allocation to it, in place of its previous ones.
pub(in crate::control) fn apply(
    cluster: &mut ClusterView,
    allocation: &Allocation,
) -> Result<(), HostPortError> {
    let owner = owner(&allocation.attachment, &allocation.record);
    let addresses: Vec<_> = allocation.addresses().collect();
    let ports = host_ports(&allocation.record, &addresses)?;
    if cluster.service_tables().host_ports_of(&owner.id) == ports {
        return Ok(());
    }
    cluster.set_host_ports(&owner, ports)
}

/// Removes the host ports of an attachment.
pub(in crate::control) fn remove(cluster: &mut ClusterView, attachment: &Attachment) {
    let id = attachment.to_string();
    if !cluster.service_tables().host_ports_of(&id).is_empty() {
        cluster.restore_host_ports(&Owner { name: id.clone(), id }, Vec::new());
    }
}

/// Describes missing or unserved host ports. `asked` lists those that the runtime expects.
pub(in crate::control) fn differences(
    cluster: &ClusterView,
    allocation: &Allocation,
    asked: &[ipam::HostPort],
) -> Vec<String> {
    let record = &allocation.record.extras.host_ports;
    let lost = asked.iter().filter(|port| !record.contains(port));
    let mut broken: Vec<String> =
        lost.map(|port| format!("host port {}: expected, found none", text(port))).collect();
    let id = allocation.attachment.to_string();
    let unserved = cluster.service_tables().unserved_host_ports(&id);
    broken.extend(unserved.into_iter().map(|(_, why)| format!("host port: {why}")));
    broken
}

/// Returns the host ports of an attachment for the admin API.
pub(in crate::control) fn statuses(
    cluster: &ClusterView,
    allocation: &Allocation,
) -> Vec<HostPortStatus> {
    if allocation.record.extras.host_ports.is_empty() {
        return Vec::new();
    }
    let id = allocation.attachment.to_string();
    let unserved = cluster.service_tables().unserved_host_ports(&id);
    let status = |port: &ipam::HostPort| {
        // Other protocols are rejected and reported when the port is applied.
        let protocol = Protocol::from_number(port.protocol)?;
        let is_it = |found: &HostPort| {
            (found.protocol, found.port, found.address) == (protocol, port.host_port, port.host_ip)
        };
        let problem = unserved.iter().find(|(found, _)| is_it(found));
        Some(HostPortStatus {
            protocol: match protocol {
                Protocol::Tcp => conf::cluster::Protocol::Tcp,
                Protocol::Udp => conf::cluster::Protocol::Udp,
                Protocol::Sctp => conf::cluster::Protocol::Sctp,
            },
            host_ip: port.host_ip,
            host_port: port.host_port,
            container_port: port.container_port,
            problem: problem.map(|(_, why)| why.clone()),
        })
    };
    allocation.record.extras.host_ports.iter().filter_map(status).collect()
}

/// Checks that the requested host IPs are local, so that a pod cannot capture traffic to other
/// hosts.
fn check_host_addresses(
    cx: &Context,
    record: &Record,
    ports: &[HostPort],
) -> Result<(), AttachError> {
    let asked = ports.iter().filter_map(HostPort::only);
    let asked: Vec<IpAddr> = asked.filter(|address| !address.is_loopback()).collect();
    // Docker's driver checks its own, which may also be the gateways of its networks.
    if asked.is_empty() || record.network == device::DOCKER {
        return Ok(());
    }
    let all = interfaces()?;
    // Exclude Weft's interfaces, which have the cluster DNS address.
    let wefts = [cx.config.host.interface.as_str(), kernel::host::dns_device::NAME];
    let own = all.iter().filter(|found| !wefts.contains(&found.interface.as_str()));
    let own: BTreeSet<IpAddr> = own.map(|found| found.address).collect();

    // With `ip_nonlocal_bind`, podman publishes at a floating address that is elsewhere for now.
    let is_container = record.network == PODMAN;
    let is_allowed = |address: &IpAddr| {
        own.contains(address) || (is_container && UdpSocket::bind((*address, 0)).is_ok())
    };
    match asked.into_iter().find(|address| !is_allowed(address)) {
        Some(address) => Err(HostPortError::Foreign(address).into()),
        None => Ok(()),
    }
}

/// Returns an attachment as an owner of host ports, named after its pod if it has one.
fn owner(attachment: &Attachment, record: &Record) -> Owner {
    let pod = record.pod.as_ref().map(|pod| format!("{}/{}", pod.namespace, pod.name));
    let id = attachment.to_string();
    Owner { name: pod.unwrap_or_else(|| id.clone()), id }
}

fn name(pod: &ipam::Pod) -> (&str, &str) {
    (&pod.namespace, &pod.name)
}

fn host_ports(record: &Record, addresses: &[IpAddr]) -> Result<Vec<HostPort>, HostPortError> {
    let mut ports = Vec::new();
    for port in &record.extras.host_ports {
        let ipam::HostPort { protocol: number, host_port, container_port, host_ip } = *port;
        let protocol = Protocol::from_number(number).ok_or(HostPortError::Protocol(number))?;
        let pair = (host_port, container_port);
        ports.extend(HostPort::of_pod(host_ip, protocol, pair, addresses)?);
    }
    Ok(ports)
}

/// Formats a host port, as in `192.0.2.1:8080/TCP`.
fn text(port: &ipam::HostPort) -> String {
    let protocol = Protocol::from_number(port.protocol)
        .map_or_else(|| format!("protocol {}", port.protocol), |protocol| protocol.to_string());
    match port.host_ip {
        Some(ip) => format!("{}/{protocol}", std::net::SocketAddr::new(ip, port.host_port)),
        None => format!("{}/{protocol}", port.host_port),
    }
}
