//! The published ports of Docker containers.
//!
//! As with bridges, the endpoint with the default route has all of them, so the host's rules see that network.

use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use ipam::{Allocation, HostPort};
use plan::inputs::membership::{self, ON_IPV6_LOOPBACK};
use vswitch::service::Protocol;

use super::Containers;
use super::docker::{Docker, endpoints};
use super::published::{PortRequest, RESERVED_MAX, drop_spare_ipv6};
use crate::control::diagnostics::Subject;
use crate::control::pods::host_ports;

impl Docker<'_> {
    /// Publishes a container's ports at `endpoint`, unless one of its endpoints has them.
    pub(crate) fn publish(&mut self, endpoint: &str, requests: &[PortRequest]) -> Result<()> {
        let mut held = self.find(endpoint).context("unknown endpoint")?;
        // Docker also asks for an internal network, once that is the container's last.
        let is_closed = requests.is_empty() || membership::is_internal(&held);
        if is_closed || self.publisher(&held).is_some() {
            return Ok(());
        }
        let mut taken = Vec::from_iter(
            self.0.pods.ipam().iter().flat_map(|held| &held.record.extras.host_ports).copied(),
        );
        let of_others = taken.len();
        let mut requests = requests.to_vec();
        self.0.docker.config.take();
        let default_ip = self.0.docker.config().map_err(anyhow::Error::msg)?.default_binding;
        for PortRequest { first, .. } in &mut requests {
            first.host_ip = first.host_ip.or(default_ip);
        }
        if held.v6.is_none() {
            if requests.iter().any(|port| port.first.host_ip == Some(Ipv6Addr::LOCALHOST.into())) {
                held.record.labels.insert(ON_IPV6_LOOPBACK.to_owned(), String::new());
            }
            drop_spare_ipv6(&mut requests, |port| {
                (port.first.host_ip, (port.first.protocol, port.last))
            });
        }
        let source_ports = self.0.node.source_ports();
        for request in requests {
            taken.push(request.choose(&taken, &source_ports)?);
        }
        self.set_ports(held, taken.split_off(of_others))
    }

    /// Gives a container's ports to its interface `chosen`.
    pub(super) fn move_ports(&mut self, mut chosen: Allocation) -> Result<()> {
        let former = self.publisher(&chosen).filter(|held| held.attachment != chosen.attachment);
        let Some(former) = former.filter(|_| !membership::is_internal(&chosen)) else {
            return Ok(());
        };

        let ports = former.record.extras.host_ports.clone();
        let marker = former.record.labels.get_key_value(ON_IPV6_LOOPBACK);
        chosen.record.labels.extend(marker.map(|(key, value)| (key.clone(), value.clone())));

        self.set_ports(former, Vec::new())?;
        self.set_ports(chosen, ports)
    }

    /// Returns the endpoint that has the ports of the container of `held`.
    fn publisher(&self, held: &Allocation) -> Option<Allocation> {
        self.beside(held).into_iter().find(|own| !own.record.extras.host_ports.is_empty())
    }

    /// Returns the TCP ports that are published on all addresses or on `::1` for containers without IPv6. The
    /// relay serves them on `::1`, and has had this `failure` with the previous list.
    pub(crate) fn loopback_ports(&mut self, failure: Option<String>) -> Vec<u16> {
        self.0.cx.diagnostics.set_problem(Subject::DockerLoopback, failure);

        let of_ipv4 = endpoints(self.0.pods.ipam()).filter(|held| held.v6.is_none());
        let all = of_ipv4.flat_map(on_ipv6_loopback);
        let open = all.filter(|port| port.protocol == Protocol::Tcp.number());
        open.map(|port| port.host_port).take(RESERVED_MAX).collect()
    }

    /// Withdraws a container's ports, because a bridge takes them over or the endpoint is leaving.
    pub(crate) fn revoke(&mut self, endpoint: &str) -> Result<()> {
        let Some(held) = self.find(endpoint).and_then(|held| self.publisher(&held)) else {
            return Ok(());
        };
        self.0
            .docker
            .revoked_ports
            .insert(endpoint.to_owned(), held.record.extras.host_ports.clone());
        self.set_ports(held, Vec::new())
    }

    fn set_ports(&mut self, mut held: Allocation, ports: Vec<HostPort>) -> Result<()> {
        held.record.extras.host_ports = ports;
        let Containers { pods, cx, node, cluster, .. } = &mut self.0;
        pods.check_host_ports(cx, node, cluster, &held.attachment, &held.record)?;
        let held = self.save(held)?;
        host_ports::apply(self.0.cluster, &held)?;
        self.0.cx.dirty.pods = true;
        Ok(())
    }

    /// Gives the ports of a detached endpoint to the next one of its container.
    pub(super) fn pass_on_ports(&mut self, held: Allocation) -> Result<()> {
        let others = self.beside(&held);
        let Some(heir) = others.iter().find(|other| !membership::is_internal(other)) else {
            // An earlier release has given them to the first endpoint, even if that is internal.
            return self.publisher(&held).map_or(Ok(()), |own| self.set_ports(own, Vec::new()));
        };
        let ports = held.record.extras.host_ports.into_iter();
        let requests = ports.map(|first| PortRequest { first, last: first.host_port });
        // A bridge of the container may be serving them.
        let source_ports = self.0.node.source_ports();
        let free =
            Vec::from_iter(requests.filter(|request| request.choose(&[], &source_ports).is_ok()));
        self.publish(&heir.attachment.container_id, &free)
    }
}

fn on_ipv6_loopback(held: &Allocation) -> impl Iterator<Item = &HostPort> {
    let has_both = held.record.labels.contains_key(ON_IPV6_LOOPBACK);
    let all = held.record.extras.host_ports.iter();
    all.filter(move |port| port.host_ip.is_none_or(|ip| has_both && ip == Ipv4Addr::LOCALHOST))
}
