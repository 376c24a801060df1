//! Host ports as entries of the Service table.

use std::collections::BTreeSet;
use std::net::IpAddr;

use conf::cluster::Labels;
use ipam::Ipam;

use super::{ClusterView, SELECTED_MAX};
use crate::control::context::Context;
use plan::compile::host_ports::{Everywhere, HostPort, HostPortError, Owner};

impl ClusterView {
    /// Serves the published ports of containers on all addresses of the host, as their runtimes do.
    pub(in crate::control) fn publish_everywhere(
        &mut self,
        cx: &mut Context,
        ipam: &Ipam,
        of_host: &BTreeSet<IpAddr>,
    ) {
        let owners = ipam.iter().filter(|held| {
            !held.record.extras.host_ports.is_empty()
                && held.record.labels.contains_key(Labels::CONTAINER)
        });
        let owners = BTreeSet::from_iter(owners.map(|held| held.attachment.to_string()));
        let addresses = of_host.iter().copied().filter(|address| {
            !owners.is_empty()
                && self.can_serve(cx, *address)
                && !self.service_tables.names().contains(address)
        });
        let everywhere = Everywhere { addresses: addresses.take(SELECTED_MAX).collect(), owners };
        let table = self.service_tables.set_everywhere(&self.shared.read(), everywhere);
        if let Some(table) = table {
            self.set_services(cx, table);
        }
    }

    /// Replaces the host ports of `owner`, unless one of `ports` is taken.
    pub(in crate::control) fn set_host_ports(
        &mut self,
        cx: &mut Context,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) -> Result<(), HostPortError> {
        let table = self.service_tables.set_host_ports(&self.shared.read(), owner, ports)?;
        self.set_services(cx, table);
        Ok(())
    }

    /// Replaces the host ports of `owner`. Conflicting ports are recorded but not served.
    pub(in crate::control) fn restore_host_ports(
        &mut self,
        cx: &mut Context,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) {
        let table = self.service_tables.restore_host_ports(&self.shared.read(), owner, ports);
        self.set_services(cx, table);
    }
}
