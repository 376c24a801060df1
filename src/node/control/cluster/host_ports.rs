//! Host ports as entries of the Service table.

use std::collections::BTreeSet;

use conf::cluster::Labels;
use ipam::Ipam;
use plan::compile::host_ports::{HostPort, HostPortError, Owner};

use super::ClusterView;

/// Returns the attachments of the containers that have published ports.
pub(super) fn containers(ipam: &Ipam) -> BTreeSet<String> {
    let owners = ipam.iter().filter(|held| {
        !held.record.extras.host_ports.is_empty()
            && held.record.labels.contains_key(Labels::CONTAINER)
    });
    owners.map(|held| held.attachment.to_string()).collect()
}

impl ClusterView {
    /// Replaces the host ports of `owner`, unless one of `ports` is taken.
    pub(in crate::control) fn set_host_ports(
        &mut self,
        owner: &Owner,
        ports: Vec<HostPort>,
    ) -> Result<(), HostPortError> {
        self.compiled.services =
            self.compiled.service_tables.set_host_ports(&self.shared.read(), owner, ports)?;
        Ok(())
    }

    /// Replaces the host ports of `owner`. Conflicting ports are recorded but not served.
    pub(in crate::control) fn restore_host_ports(&mut self, owner: &Owner, ports: Vec<HostPort>) {
        self.compiled.services =
            self.compiled.service_tables.restore_host_ports(&self.shared.read(), owner, ports);
    }
}
